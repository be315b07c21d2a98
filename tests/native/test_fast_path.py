"""The fast path accepts what its model in Python accepts, however the bytes are cut or corrupted.
`tests.system.simulation` has whole nodes."""

import errno
import random
import struct
from collections import defaultdict
from typing import Any
from unittest.mock import patch

from crc32c import crc32c
from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.broker.replicas.appends import ReplicaProducers
from nebula.cluster.producers import ProducerState
from nebula.model import START, Position
from nebula.native import boundary, reference
from nebula.native.boundary import (
    LEFTOVER_CONNECTION,
    LEFTOVER_FRAME,
    OUTBOUND_PEER,
    BatchLimits,
    JournalLease,
    TopicGrant,
)
from nebula.raft.messages import Append, AppendReply
from nebula.raft.runs import entries_of
from nebula.records.batch import TRANSACTIONAL, read_header, stamp, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.entries import Run
from nebula.records.record import build_batch
from nebula.storage.journal_format import ENTRY, encode_frame
from tests.native.fetching import check_fetch, fetch_request
from tests.native.harness import ANY_BATCH, INBOUND, OUTBOUND, Harness, framed, raft_frame
from tests.native.model import take
from tests.native.publishes import NOW, TOPICS, WRAPPING, Producer, open_runs, stream
from tests.native.test_functions import compiled_extension, some_run
from tests.support.apis import Api
from tests.support.tiers import in_tier

TIER = "quick"

JOURNAL = 999
LEASE = JournalLease(JOURNAL, 0, 1 << 20, 40, 77, ENTRY.pack(*range(8)), 256 << 10, 32 << 10)


def pieces(rng: random.Random, data: bytes, socket: int) -> list[dict[int, bytes]]:
    """Return turns in which these bytes arrive."""
    cuts = sorted(rng.randint(0, len(data)) for _ in range(rng.randrange(4)))
    return [{socket: data[start:end]} for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


def compare_publishes(extension: Any, rng: random.Random, data: bytes | None = None) -> int:
    """Give a client's bytes to leaders without followers, and to `take`.
    Return how many produce requests both accepted."""
    data = bytes(stream(rng)) if data is None else data
    topics, harness = open_runs(rng), Harness(extension)
    runs: list[Any] = list({id(run): run for each in topics.values() for run in each.values()}.values())
    groups, producers = {id(run): group for group, run in enumerate(runs)}, [dict(run.producers) for run in runs]
    grants = {
        key: TopicGrant(key[-16:] if key[0] == 0 else key, tuple(groups.get(id(each.get(n)), -1) for n in range(70)))
        for key, each in topics.items()
    }
    for group, run in enumerate(runs):
        limits = BatchLimits(run.most_bytes, NOW - run.oldest_ms, run.latest_ms - NOW, False)
        harness.attach(group, run.term, run.offset, limits, producers[group], run.log_start)
    rest, identity, accepted = data, b"", 0
    while True:  # once more for each client id
        harness.connect(0, grants=grants, identity=identity)
        turns = iter(pieces(rng, rest, 0))
        harness.run(turns)
        released = harness.release(0)
        rest = released.received + b"".join(turn[0] for turn in turns)
        accepted += released.produces
        if released.ungranted_identity in (None, identity):
            break
        identity = released.ungranted_identity or b""
    at, responses = take(data, topics)  # type: ignore[arg-type]
    assert (rest, harness.sent[0], harness.unsynced) == (data[at:], b"".join(responses), set()), data.hex()
    found = [(harness.files[group], list(known.items())) for group, known in enumerate(producers)]
    assert found == [(run.data[6:], list(run.producers.items())) for run in runs], data.hex()
    return accepted


def compare_appends(extension: Any, rng: random.Random) -> bool:
    """Give a follower an append, which is corrupt now and then. Return whether the fast path is to accept it."""
    run, harness = bytes(some_run(rng)), Harness(extension)
    with patch.object(reference, "_TRANSACTIONAL", 0):  # the fast path accepts these too
        size, end, newest, last, *_ = reference.follow(run, 5, 3, 0)
    append = Append(3, Position(3, 5), Run((run,), Position(3, end), len(run)), Position(3, 2), 4)
    frame, is_corrupt = bytearray(raft_frame((9, append))), rng.random() < 0.3
    if is_corrupt:
        frame[rng.randrange(min(len(frame), 100))] = rng.getrandbits(8)
    harness.connect_leader()
    harness.attach(9, 3, 5, None)
    leftovers = harness.run(pieces(rng, framed(bytes(frame)), INBOUND)).leftovers
    assert LEFTOVER_CONNECTION not in [kind for kind, *_ in leftovers] and not harness.unsynced
    is_accepted = bool(run) and size == len(run)
    if not is_corrupt and is_accepted:
        progress, reply = harness.progress(9), framed(raft_frame((9, AppendReply(3, Position(3, end), 4))))
        found = progress.end_offset, progress.newest_ms, progress.last_position, progress.nbytes, progress.commit
        assert found == (end, newest, last, size, 2), run.hex()
        assert (harness.files[9], harness.sent[OUTBOUND], leftovers) == (run, reply, []), run.hex()
    elif not is_corrupt:
        expected = b"", b"", [(LEFTOVER_FRAME, INBOUND, frame)]
        assert (harness.files[9], harness.sent[OUTBOUND], leftovers) == expected, run.hex()
    return is_accepted


def compare_fetches(extension: Any, rng: random.Random) -> bool:
    """Send a fetch. Now and then the request or the segment is corrupt. Return whether the fast path has responded."""
    data = bytearray(fetch_request(rng))
    if rng.random() < 0.3:
        return check_fetch(extension, bytes(data), rng.randrange(1 << 16))
    if rng.random() < 0.4:
        data[rng.randrange(len(data))] = rng.getrandbits(8)
        return check_fetch(extension, bytes(data))
    assert check_fetch(extension, bytes(data)), data.hex()
    return True


def one_batch(offset: int, size: int = 1) -> Append:
    """Return an append of one record in term 3."""
    batch = build_batch([(None, bytes(size), (), NOW)])
    stamp(batch, offset, 3)
    return Append(3, Position(3, offset), Run((batch,), Position(3, offset + 1), len(batch)), Position(3, 0), 4)


def appends(groups: range, offset: int, size: int = 1) -> dict[int, bytes]:
    """Return a turn with one record for each group."""
    return {INBOUND: framed(raft_frame(*((group, one_batch(offset, size)) for group in groups)))}


class FastPathTests(SynchronousTestCase):
    """Produce requests and appends, without a node."""

    def test_the_boundary(self) -> None:
        """If this failed, C would take one field of a tuple for another."""
        declared = compiled_extension().boundary_fields()
        self.assertEqual(boundary.mismatches(declared), [])
        self.assertEqual(boundary.mismatches(declared.replace("bio_in bio_out", "bio_out bio_in")), ["Endpoint"])

    def test_publishes_with_few_seeds(self) -> None:
        """If this failed, a node with the fast path would store or respond something else than one without."""
        self.test_publishes(100)

    @in_tier("gate")
    def test_publishes(self, seeds=300) -> None:
        """If this failed, a node with the fast path would store or respond something else than one without."""
        accepted = sum(compare_publishes(compiled_extension(), random.Random(seed)) for seed in range(seeds))
        self.assertGreater(accepted, seeds)

    def test_hundreds_of_partitions(self) -> None:
        """If this failed, a produce request for many partitions would go to Python, and detach them all."""
        harness = Harness(compiled_extension())
        for group in range(700):
            harness.attach(group, 1, 0, ANY_BATCH)
        parts = [{"index": index, "records": build_batch([(None, b"v", (), NOW)])} for index in range(700)]
        body = {"transactional_id": None, "acks": -1, "topic_data": [{"name": "t", "partition_data": parts}]}
        request = b"".join(map(bytes, wire.encode_request(Api.Produce, 9, 1, "c", body)))
        harness.connect(0, grants={b"t": TopicGrant(b"t", tuple(range(700)))}, identity=request[12:17])
        self.assertEqual((harness.run([{0: request}], LEASE).leftovers, harness.synced), ([], [JOURNAL]))
        rows = wire.decode_response(Api.Produce, 9, memoryview(harness.sent[0])[4:])[1]["responses"][0][
            "partition_responses"
        ]
        self.assertEqual([(row["index"], row["error_code"]) for row in rows], [(index, 0) for index in range(700)])

    def test_the_models_answers(self) -> None:
        """If this failed, batches would get other offsets than their answers say,
        or answers that clients cannot read."""
        rng = random.Random(3)
        for version in range(7, 14):
            producer, runs = Producer(-1), open_runs(random.Random(0), 0.0)
            frames = b"".join(producer.request(rng, version) for _ in range(20))
            at, answers = take(frames, runs)  # type: ignore[arg-type]
            bodies = [wire.decode_response(Api.Produce, version, memoryview(each)[4:])[1] for each in answers]
            told = [row for body in bodies for topic in body["responses"] for row in topic["partition_responses"]]
            stored = [
                (run.log_start, header.base_offset)
                for name in TOPICS
                for run in runs[name.encode()].values()
                for _at, header in walk(run.data[6:])
            ]
            self.assertEqual((at, len(answers)), (len(frames), 20))
            self.assertCountEqual([(row["log_start_offset"], row["base_offset"]) for row in told], stored)

    def test_producers_are_remembered(self) -> None:
        """If this failed, a follower that becomes the leader would store a batch twice that is sent again."""
        rng, runs, producers = (
            random.Random(4),
            open_runs(random.Random(0), 0.0),
            list(map(Producer, range(-1, WRAPPING))),
        )
        frames = b"".join(rng.choice(producers).request(rng, 9) for _ in range(100))
        self.assertEqual(take(frames, runs)[0], len(frames))  # type: ignore[arg-type]
        run = runs[b"alerts"][0]
        self.assertGreater(len(run.producers), 5)
        for functions in (reference, compiled_extension()):
            known = open_runs(random.Random(0), 0.0)[b"alerts"][0].producers
            self.assertEqual(functions.remember(bytes(run.data[6:]), known), (run.grown, b""))
            self.assertEqual(list(known.items()), list(run.producers.items()))
            self.assertRaises((ValueError, struct.error), functions.remember, b"x" * 30, known)

    def test_appends(self) -> None:
        """If this failed, a follower would acknowledge what Python refuses, or lose what it leaves to Python."""
        accepted = sum(compare_appends(compiled_extension(), random.Random(seed)) for seed in range(400))
        self.assertIn(accepted, range(30, 370))

    def test_fetches(self) -> None:
        """If this failed, a consumer would get uncommitted or wrong batches,
        or a response to a request that Python refuses."""
        served = sum(compare_fetches(compiled_extension(), random.Random(seed)) for seed in range(500))
        self.assertIn(served, range(300, 490))

    def test_transactions_that_are_followed(self) -> None:
        """If this failed, a follower that becomes the leader would know other transactions, or other producers,
        than its log has."""
        rng, harness = random.Random(5), Harness(compiled_extension())
        offset, sequences = 0, defaultdict[int, int](int)
        found, expected = (ReplicaProducers.__new__(ReplicaProducers) for _ in range(2))
        found.state, expected.state, expected.end = ProducerState(), ProducerState(), START
        harness.connect_leader()
        harness.attach(9, 3, 0, None, found.state.rows)
        for _ in range(100):
            place, batches = Position(3, offset), list[bytearray]()
            for number in rng.choices((-1, 1, 2, 3, 4), k=rng.randint(1, 6)):
                if number > 1 and rng.random() < 0.3:
                    batches.append(end_batch(number, 0, TransactionEnd(rng.random() < 0.5, offset), NOW + 1))
                else:
                    who = {"producer_id": number, "producer_epoch": 0, "base_sequence": sequences[number]}
                    batches.append(build_batch([(None, b"v", (), NOW)], attributes=TRANSACTIONAL * (number > 1), **who))
                    sequences[number] += 1
                stamp(batches[-1], offset, 3)
                offset += 1
            run = Run((b"".join(batches),), Position(3, offset), sum(map(len, batches)))
            leftovers = harness.run([{INBOUND: framed(raft_frame((9, Append(3, place, run, place, 0))))}]).leftovers
            progress = harness.progress(9)
            found.state.rows_changed(progress.producers_grown, progress.transaction_events)
            expected.wrote(entries_of(run, place))
            self.assertEqual(
                (progress.persisted, leftovers, found.state.encode()), (offset, [], expected.state.encode())
            )
            self.assertLessEqual(progress.newest_ms, NOW)
        for at in (21, 22, 26, 60, *range(61, 71), 77):
            other = end_batch(2, 0, TransactionEnd(True, 1), NOW)
            other[at] ^= 2
            other[17:21] = crc32c(other[21:]).to_bytes(4, "big")
            stamp(other, offset, 3)
            run = Run((other,), Position(3, read_header(other).end_offset), len(other))
            frame = raft_frame((9, Append(3, Position(3, offset), run, place, 0)))
            report = harness.run([{INBOUND: framed(frame)}])
            self.assertEqual((report.changed, report.leftovers), ([], [(LEFTOVER_FRAME, INBOUND, frame)]))

    def test_a_failed_sync(self) -> None:
        """If this failed, a batch would be acknowledged after a sync that failed,
        or after the next one (durability rule 3)."""
        self.fails("sync", None)
        self.fails("sync", LEASE)

    def test_a_failed_write(self) -> None:
        """If this failed, the other partitions of a turn would go on acknowledging on a disk that has failed."""
        self.fails("write", None)

    def fails(self, call: str, lease: JournalLease | None) -> None:
        """Check that nothing is sent once this I/O operation has failed."""
        harness, request = Harness(compiled_extension()), Producer(-1).request(random.Random(1), 7)
        names = [name.encode() for name in TOPICS]
        grants = {name: TopicGrant(name, tuple(range(3 * n, 3 * n + 3))) for n, name in enumerate(names)}
        for group in range(9):
            harness.attach(group, 1, 0, ANY_BATCH)
        harness.connect(0, grants=grants, identity=request[12 : 16 + request[13]])
        self.patch(harness, call, lambda *_: errno.EIO)
        report = harness.run([{0: request}] * 2, lease)
        self.assertEqual((report.fatal_errno, harness.release(0).produces, dict(harness.sent)), (errno.EIO, 1, {}))
        self.assertRaises(ValueError, harness.run, ())


class SyncTests(SynchronousTestCase):
    """Twenty followers, and the journal."""

    def setUp(self) -> None:
        self.harness = Harness(compiled_extension())
        self.harness.connect_leader()
        for group in range(20):
            self.harness.attach(group, 3, 5, None)

    def test_frames_are_pythons(self) -> None:
        """If this failed, a turn would cost a sync for each partition,
        or a replay could not read what the fast path has journaled."""
        report = self.harness.run([appends(range(20), 5), appends(range(3), 6)], LEASE)
        expected, repeated = b"", LEASE.repeated
        for turn, count in enumerate((20, 3)):
            data = bytes(one_batch(5 + turn).run.chunks[0])
            rows = (ENTRY.pack(group, 1, len(data), 3, 0, turn * len(data), 3, 6 + turn) for group in range(count))
            table = b"".join(rows)
            expected += b"".join(encode_frame(LEASE.salt, LEASE.number + turn, table, repeated, [data] * count))
            repeated = table
        self.assertEqual((self.harness.files[JOURNAL], self.harness.synced), (expected, [JOURNAL] * 2))
        self.assertEqual((report.journal_bytes, report.journal_frames, report.journal_table), (len(expected), 2, table))
        self.assertEqual((report.urgent, self.harness.progress(0).journaled_size), ([], 2 * len(data)))

    def test_large_writes_bypass_the_journal(self) -> None:
        """If this failed, large batches would be written twice."""
        self.harness.run([appends(range(2), 5, 200_000)], LEASE)
        self.assertEqual((self.harness.synced, self.harness.progress(0).persisted), ([0, 1], 6))

    def test_a_released_descriptor_gets_no_messages(self) -> None:
        """If this failed, Raft's messages would go to the next connection that gets a closed peer's descriptor."""
        self.harness.release(OUTBOUND)
        self.harness.connect(OUTBOUND, OUTBOUND_PEER)
        self.harness.run([appends(range(2), 5)], LEASE)
        self.assertEqual((self.harness.progress(0).persisted, self.harness.sent[OUTBOUND]), (6, b""))

    def assert_left_to_python(self, urgent: list[int]) -> None:
        self.assertEqual((urgent, self.harness.synced, self.harness.sent[OUTBOUND]), ([0], [], b""))

    def test_a_full_ring(self) -> None:
        """If this failed, a frame would overwrite live ones."""
        self.assert_left_to_python(self.harness.run([appends(range(1), 5)], LEASE._replace(room=4095)).urgent)

    def test_earlier_bytes_are_not_synced(self) -> None:
        """If this failed, a frame would acknowledge a log that has a hole before it after a power cut."""
        self.harness.run([appends(range(1), 5)], LEASE._replace(room=0))
        self.assert_left_to_python(self.harness.run([appends(range(1), 6)], LEASE).urgent)

    def test_a_slow_sync(self) -> None:
        """If this failed, a slow disk would keep the reactor turn after turn."""
        self.patch(self.harness, "microseconds", lambda: 2_000_000 * len(self.harness.synced))
        turns = iter([appends(range(20), 5), appends(range(20), 6)])
        self.assertEqual(self.harness.run(turns, LEASE).sync_times, [(2.0, 1)])
        self.assertEqual((len(list(turns)), self.harness.progress(19).persisted), (1, 6))
