"""A leader's transactions on the fast path, compared with what Python decides for the same batches and markers."""

import random
from collections import Counter
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.replicas.fast_path import _decompress
from nebula.cluster.admission import recompressed
from nebula.cluster.producers import ProducerState
from nebula.model import NebulaError, Position
from nebula.native import reference
from nebula.native.boundary import (
    LEFTOVER_CONNECTION,
    LEFTOVER_PERMIT,
    NEVER,
    FetcherSetup,
    FetchPosition,
    MarkerRequest,
    PeerState,
    ReadableLog,
    TopicGrant,
    TransactionPermit,
)
from nebula.raft.messages import AppendReply
from nebula.records.batch import TRANSACTIONAL, read_header
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import build_batch
from tests.native.harness import ANY_BATCH, INBOUND, LEADER, OUTBOUND, Harness, framed, raft_frame
from tests.native.publishes import NOW
from tests.native.test_functions import compiled_extension
from tests.support.apis import Api

TIER = "quick"

GROUP, TERM, CLIENT = 9, 3, 5
GRANTS = {b"t": TopicGrant(b"t", (GROUP,))}


def request(api: int, version: int, body: dict[str, Any]) -> bytes:
    return b"".join(map(bytes, wire.encode_request(api, version, 1, "c", body)))


def produce_request(batch: bytes, name: str = "a") -> bytes:
    topics = [{"name": "t", "partition_data": [{"index": 0, "records": bytes(batch)}]}]
    return request(Api.Produce, 7, {"transactional_id": name, "acks": -1, "timeout_ms": 1000, "topic_data": topics})


def produce(harness: Harness, batch: bytes, name: str = "a", **limits: Any) -> bool:
    """Send a batch with the transactional ID `name`, and return whether the fast path has accepted it."""
    harness.connect(CLIENT, grants=GRANTS, identity=b"\0\1c\0\1" + name.encode())
    harness.run([{CLIENT: produce_request(batch, name)}], **limits)
    return bool(harness.release(CLIENT).produces)


class Comparison:
    """A leader with one follower. Each public method is a random step, which returns its outcome."""

    def __init__(self, extension: Any, rng: random.Random) -> None:
        self.harness, self.rng = Harness(extension), rng
        self.found, self.expected = ProducerState(), ProducerState()
        self.end = self.commit = 0
        self.epochs = Counter[int]()
        self.awaited: list[int] = []
        """The offsets of uncommitted markers, which are also the numbers of their requests."""
        self.harness.connect_leader()
        peers, last_ends = [PeerState(LEADER, OUTBOUND, True)], self.found.transactions.last_ends
        self.harness.attach(GROUP, TERM, 0, ANY_BATCH, self.found.rows, peers=peers, last_ends=last_ends)
        self._set_readable()

    def _set_readable(self) -> None:
        transactions, segment = self.found.transactions, self.harness.segment(GROUP, TERM, self.end)
        log = ReadableLog(segment, self.commit, transactions.unstable(self.commit, 0), transactions.aborted.end)
        self.harness.extension.set_readable(self.harness.handle, log)

    def _usually(self, value: Any, *others: Any) -> Any:
        return value if self.rng.random() < 0.85 else self.rng.choice(others)

    def _append(self, batch: bytearray, ended: TransactionEnd | None = None) -> None:
        header = read_header(batch)
        self.end += 1
        self.epochs[header.producer_id] = header.producer_epoch
        self.expected.append(header, Position(TERM, self.end), ended)

    def batch(self) -> bool:
        state, number = self.expected, self.rng.randrange(3)
        epoch = max(0, self.epochs[number] + self._usually(0, -1, 1))
        gap = self._usually(0, 1, -1)  # only Python can tell a retry from a reused sequence number
        who = {
            "producer_id": number,
            "producer_epoch": epoch,
            "base_sequence": state.next_sequence(number, epoch) + gap,
        }
        batch = build_batch([(None, b"v", (), NOW)], attributes=TRANSACTIONAL, **who)
        fields = self._usually(b"a", b"b"), self._usually(epoch, epoch + 1), {self._usually(GROUP, 1): 0}
        permit, holder = TransactionPermit(*fields), self._usually(number, 7)
        begins = (holder, *permit) == (number, b"a", epoch, {GROUP: 0}) and number not in state.transactions.open
        is_valid = not gap and epoch >= self.epochs[number] and (begins or state.in_transaction(number, epoch))
        assert produce(self.harness, batch, permits={holder: permit}) == is_valid
        assert any(permit.groups.values()) == (is_valid and begins)
        if is_valid:
            self._append(batch)
        return is_valid

    def marker(self) -> bool:
        number = self.rng.randrange(3)
        ended = TransactionEnd(self.rng.random() < 0.7, self.end // 4 - self._usually(0, 3))
        batch = end_batch(number, self.epochs[number] + self._usually(self.rng.randrange(2), -1), ended, NOW + 1)
        results = self.harness.run([], markers=[MarkerRequest(self.end, GROUP, bytes(batch))]).markers
        try:
            self.expected.check_end(read_header(batch), ended)
        except NebulaError:
            assert results == [(self.end, False)]
            return False
        assert results == []
        self.awaited.append(self.end)
        self._append(batch, ended)
        return True

    def reply(self) -> bool:
        self.commit = self.rng.randint(self.commit, self.end)
        frame = framed(raft_frame((GROUP, AppendReply(TERM, Position(TERM, self.commit), 0))))
        results = self.harness.run([{INBOUND: frame}]).markers
        assert results == [(offset, True) for offset in self.awaited if offset < self.commit]
        del self.awaited[: len(results)]
        return bool(results)

    def fetch(self) -> bool:
        harness, transactions, offset = self.harness, self.expected.transactions, self.rng.randint(0, self.commit)
        position = FetchPosition(b"t", 0, -1, -1, offset, 1 << 20, -1, 0, 0, TERM, 0)
        harness.connect(CLIENT, fetcher=FetcherSetup(b"c", b"", GRANTS, 0, -1, False, 1 << 20, [position]))
        topics = [{"topic": "t", "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1}]}]
        body = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20, "isolation_level": 1, "topics": topics}
        harness.sent[CLIENT] = b""
        harness.run([{CLIENT: request(Api.Fetch, 11, body)}])
        stable, is_served = transactions.first_unstable(self.commit), bool(harness.release(CLIENT).fetches)
        assert is_served == (offset >= min(stable, transactions.aborted.end))
        if is_served:
            row = wire.decode_response(Api.Fetch, 11, memoryview(harness.sent[CLIENT])[4:])[1]["responses"][0][
                "partitions"
            ][0]
            assert (row["last_stable_offset"], bool(row["records"])) == (stable, offset < stable)
        return is_served

    def refresh(self) -> bool:
        self.reply()  # so that there is progress
        progress = self.harness.progress(GROUP)
        assert progress.awaited_markers == [(offset, offset + 1) for offset in self.awaited]
        self.awaited.clear()
        self.found.rows_changed(progress.producers_grown, progress.transaction_events)
        states = [self.expected, self.found]
        for functions in reference, self.harness.extension:
            states.append(ProducerState())
            states[-1].rows_changed(*functions.remember(self.harness.files[GROUP], states[-1].rows))
        for state in states:
            state.transactions.commit(self.commit)
            assert (state.encode(), state.rows, state.size) == (states[0].encode(), states[0].rows, states[0].size)
        if self.rng.random() < 0.5:
            self._set_readable()
        return bool(progress.awaited_markers)


def compare_transactions(extension: Any, rng: random.Random, count: int = 60) -> set[tuple[str, bool]]:
    """Run random steps, and return their outcomes. :raises AssertionError: C and Python differ."""
    comparison = Comparison(extension, rng)
    steps = rng.choices(["batch", "marker", "reply", "fetch", "refresh"], [8, 4, 3, 4, 1], k=count)
    return {(step, getattr(comparison, step)()) for step in steps}


class HeldRequestTests(SynchronousTestCase):
    """A transaction's first request has arrived before its permit, and the second one has followed."""

    def setUp(self) -> None:
        self.harness = harness = Comparison(compiled_extension(), random.Random(0)).harness
        harness.connect(CLIENT, grants=GRANTS, identity=b"\0\1c\0\1a")
        who = {"attributes": TRANSACTIONAL, "producer_id": 4, "producer_epoch": 2}
        self.sent = [produce_request(build_batch([(None, b"v", (), NOW)], base_sequence=at, **who)) for at in (0, 1)]
        leftovers = [harness.run([{CLIENT: each}]).leftovers for each in self.sent]
        self.assertEqual(leftovers, [[(LEFTOVER_PERMIT, CLIENT, (b"a", 4, 2, GROUP, 7))], []])
        self.permits = {4: TransactionPermit(b"a", 2, {GROUP: 0})}

    def resume(self) -> None:
        self.harness.extension.resume(self.harness.handle, CLIENT)

    def test_a_permit_admits_both(self) -> None:
        """If this failed, each transaction's first requests would take Python's path,
        or wait for the client's next request."""
        self.resume()
        self.assertEqual(self.harness.run([{}], permits=self.permits).leftovers, [])
        self.assertEqual((self.harness.release(CLIENT).produces, self.harness.progress(GROUP).end_offset), (2, 2))

    def test_without_a_permit_python_gets_both(self) -> None:
        """If this failed, a fenced producer would never get its error."""
        self.resume()
        self.assertEqual(self.harness.run([{}]).leftovers, [(LEFTOVER_CONNECTION, CLIENT, None)])
        self.assertEqual(self.harness.release(CLIENT).received, b"".join(self.sent))

    def test_a_released_connection_is_not_resumed(self) -> None:
        """If this failed, the next wait would use a connection that is freed."""
        self.resume()
        self.assertEqual(self.harness.release(CLIENT).received, b"".join(self.sent))
        self.assertEqual(self.harness.run([{}], permits=self.permits).appended, [])

    def test_the_buffer_is_bounded(self) -> None:
        """If this failed, a client would fill the node's memory while its coordinator is unavailable."""
        self.assertEqual(self.harness.run([{CLIENT: bytes(4 << 20)}]).leftovers, [(LEFTOVER_CONNECTION, CLIENT, None)])


class TransactionTests(SynchronousTestCase):
    def test_c_decides_as_python_does(self) -> None:
        """If this failed, a late batch would open a hanging transaction,
        or a consumer would read an open or aborted one."""
        outcomes = set().union(*(compare_transactions(compiled_extension(), random.Random(seed)) for seed in range(60)))
        self.assertEqual(len(outcomes), 10)

    def test_only_an_ordinary_leader_takes_a_marker(self) -> None:
        """If this failed, a marker would enter a follower's log, take a mirrored record's offset,
        or overfill a segment."""
        harness, batch = Harness(compiled_extension()), bytes(end_batch(1, 0, TransactionEnd(True, 0), NOW))
        for group, limits in enumerate((None, ANY_BATCH._replace(max_batch_bytes=0), ANY_BATCH)):
            harness.attach(group, TERM, 0, limits, capacity=len(batch))
        markers = [MarkerRequest(number, group, batch) for number, group in enumerate((0, 1, 2, 2, 3))]
        self.assertEqual(sorted(harness.run([], markers=markers).markers), [(each, each == 2) for each in range(5)])


class CompressedKeyTests(SynchronousTestCase):
    def test_keys_are_checked_in_every_codec(self) -> None:
        """If this failed, a compressed changelog would leave the fast path,
        or a compacted topic would get a record without a key."""
        harness = Harness(compiled_extension())
        harness.attach(GROUP, TERM, 0, ANY_BATCH._replace(requires_keys=True))
        for codec in range(1, 5):
            for key, size, is_accepted in (b"k", 9, True), (None, 9, False), (b"k", 5 << 20, False):
                plain = memoryview(build_batch([(b"k", b"v", (), NOW), (key, bytes(size), (), NOW)]))
                batch = recompressed(plain, read_header(plain), codec, None, NEVER)[0]
                self.assertEqual(produce(harness, batch, decompress=_decompress), is_accepted, (codec, key, size))
