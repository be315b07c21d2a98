"""Long polls: their wake-ups, their cost, and the effect of one failed partition on the others."""

import gc
import weakref
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.apis import fetch
from nebula.broker.kafka.apis.produce import _refuse, _row
from nebula.broker.kafka.long_poll import MAX_WAIT_MS
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.replicas.appends import Traffic
from nebula.broker.replicas.recent_records import RecentRecords
from nebula.broker.replicas.replica_state import Batches
from nebula.model import DiskFull, NotLeading, Position, TopicPartition
from nebula.storage import CorruptLog
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker

TIER = "quick"

BATCH = b"\0" * 70


class Records(list[bytes]):
    """Can be watched going away."""


class FakePartition:
    """A leader with `high` batches of one record each."""

    serving = leads = True
    stopped = False
    term = 1
    log_start = 0

    def __init__(self, group: int) -> None:
        self.group = group
        self.high = 0
        self.reads = 0
        self.replaced = False
        """Do others have another leader, of which this one does not know yet?"""
        self.error: Exception | None = None
        self.reported: list[Exception] = []
        self.watchers: list[Callable[[], None]] = []
        self.watch = self.watchers.append
        self.unwatch = self.watchers.remove
        self.log = SimpleNamespace(
            epoch_end=lambda term: (term, self.high), chain=SimpleNamespace(old_range=lambda *_: None)
        )
        self.fetched = Traffic()
        self.recent = RecentRecords()
        self.producers = SimpleNamespace(last_stable=lambda high: high)
        self.read_failed = self.reported.append

    @property
    def high_watermark(self) -> int:
        return self.high

    @property
    def end(self) -> Position:
        return Position(1, self.high)

    commit = end

    def confirmed(self) -> Deferred[None]:
        return fail(NotLeading("replaced")) if self.replaced else succeed(None)

    def batches_at(self, offset: int, max_bytes: int, _below: int) -> Batches:
        self.reads += 1
        if self.error is not None:
            raise self.error
        if offset >= self.high:
            return Batches(Records(), offset, None)
        return Batches(Records([BATCH]), offset + 1, None)

    def publish(self) -> None:
        self.high += 1
        for watcher in list(self.watchers):
            watcher()


class FetchTestCase(SynchronousTestCase):
    """A topic of four partitions at a node of nothing else."""

    def setUp(self) -> None:
        self.node = ManualBroker()
        self.node.create("t", 4)
        self.clock, self.connection = self.node.clock, self.node.client
        self.parts = [FakePartition(info.group) for info in self.node.cluster.state.topics.topics["t"].partitions]
        for number, part in enumerate(self.parts):
            self.node.replicas.by_name[TopicPartition("t", number)] = part  # type: ignore[assignment]
            self.node.replicas.groups[part.group] = part  # type: ignore[assignment]

    def ask(self, offsets: dict[int, int], **overrides: Any) -> Any:
        parts = [{"partition": n, "fetch_offset": offset, "partition_max_bytes": 1000} for n, offset in offsets.items()]
        body = {
            "max_wait_ms": 500,
            "min_bytes": 1,
            "max_bytes": 10_000,
            "isolation_level": 0,
            "topics": [{"topic": "t", "partitions": parts}] if parts else [],
            **overrides,
        }
        return self.node.ask("Fetch", 11, body)

    def rows(self, outcome: Any) -> dict[int, Any]:
        answer = self.successResultOf(outcome) if isinstance(outcome, Deferred) else outcome
        self.assertEqual(answer["error_code"], 0)
        return {row["partition_index"]: row for topic in answer["responses"] for row in topic["partitions"]}


class LargeFetchTests(FetchTestCase):
    def test_a_turn_reads_one_slice(self) -> None:
        """If this failed, a response of 50 MB would stop the node for as long as it takes to read and verify it."""
        self.patch(fetch, "SLICE_BYTES", 2 * len(BATCH))
        for part in self.parts:
            part.high = 1
        outcome = self.ask(dict.fromkeys(range(4), 0))
        self.assertEqual([part.reads for part in self.parts], [1, 1, 0, 0])
        self.clock.advance(0)
        self.assertEqual([len(row["records"]) for row in self.rows(outcome).values()], [1] * 4)


class SlicedTests(FetchTestCase):
    """A turn has time for one partition."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(fetch, "SLICE_US", 1)

    def turns(self, count: int) -> list[int]:
        """Return the number of partitions read in each of the next reactor turns, in which no time passes."""
        counts = []
        for _ in range(count):
            before = sum(part.reads for part in self.parts)
            for call in [call for call in self.clock.calls if call.time <= self.clock.seconds()]:
                self.clock.calls.remove(call)
                call.called = 1
                call.func(*call.args)
            self.node.run()
            counts.append(sum(part.reads for part in self.parts) - before)
        return counts

    def records(self, outcome: Any) -> list[int]:
        return [len(row["records"]) for row in self.rows(outcome).values()]

    def test_others_have_their_turns(self) -> None:
        """If this failed, a consumer of thousands of partitions would stop its node,
        or its requests would overtake each other."""
        for wait_ms in (500, 0, -1):
            for part in self.parts:
                part.high = 1
            outcome = self.ask(dict.fromkeys(range(4), 0), max_wait_ms=wait_ms)
            self.assertTrue(self.connection.paused)
            self.assertEqual(self.turns(5), [1, 1, 1, 0, 0])
            self.assertEqual(self.records(outcome), [1] * 4)
            self.assertEqual((self.connection.paused, self.connection.at_close, self.clock.calls), (False, set(), []))

    def test_a_record_between_two_turns(self) -> None:
        """If this failed, a record would wait until the time is over,
        because its partition had been looked at already."""
        for number in range(4):
            for turns in range(7):
                outcome = self.ask({n: part.high for n, part in enumerate(self.parts)})
                self.turns(turns)
                self.parts[number].publish()
                self.assertLessEqual(max(self.turns(12)), 2)
                self.assertEqual(self.records(outcome), [int(n == number) for n in range(4)])
                self.assertEqual([len(part.watchers) for part in self.parts], [1] * 4)

    def test_the_time_is_over_meanwhile(self) -> None:
        """If this failed, a request whose time ends in the middle of an attempt would never be answered."""
        outcome = self.ask(dict.fromkeys(range(4), 0), min_bytes=1000)
        self.turns(5)
        self.parts[0].publish()
        self.turns(2)
        self.clock.rightNow += 0.5
        self.turns(12)
        self.assertEqual(self.records(outcome), [1, 0, 0, 0])

    def test_the_client_leaves_meanwhile(self) -> None:
        """If this failed, partitions would keep the requests of clients that have gone."""
        outcome = self.ask(dict.fromkeys(range(4), 0))
        self.turns(1)
        for close in list(self.connection.at_close):
            close()
        self.turns(5)
        self.assertNoResult(outcome)
        self.assertEqual(([part.watchers for part in self.parts], self.clock.calls), ([[]] * 4, []))

    def test_the_session_changes_meanwhile(self) -> None:
        """If this failed, a client that sends its next request early would lose its connection."""
        first = self.ask({0: 0, 1: 0}, max_wait_ms=0, session_epoch=0)
        self.turns(3)
        session = self.successResultOf(first)["session_id"]
        waiting = self.ask({}, session_id=session, session_epoch=1)
        self.turns(3)
        self.parts[1].publish()
        self.turns(1)
        self.ask({2: 0}, session_id=session, session_epoch=2)
        self.turns(12)
        self.assertEqual(self.records(waiting), [1])

    def test_a_bug_in_a_later_turn(self) -> None:
        """If this failed, the connection would stay paused indefinitely."""
        self.parts[2].error = ZeroDivisionError()
        outcome = self.ask(dict.fromkeys(range(4), 0))
        self.turns(4)
        self.failureResultOf(outcome, ZeroDivisionError)
        self.assertEqual((self.connection.paused, self.parts[0].watchers), (False, []))


class PollTests(FetchTestCase):
    def test_many_commits_of_one_turn(self) -> None:
        """If this fails, a consumer of n partitions costs n * n reads when all of them are written to."""
        waiting = self.ask(dict.fromkeys(range(4), 0), min_bytes=1000)
        before = sum(p.reads for p in self.parts)
        for part in self.parts:
            part.publish()
        self.node.run()
        self.assertEqual(sum(p.reads for p in self.parts) - before, 4)
        self.assertNoResult(waiting)
        self.clock.advance(0.5)
        self.node.run()
        self.assertEqual([len(row["records"]) for row in self.rows(waiting).values()], [1, 1, 1, 1])
        self.assertEqual([len(p.watchers) for p in self.parts], [1] * 4)

    def test_more_than_fits_is_given_at_once(self) -> None:
        """If this failed, a consumer that catches up with a high fetch.min.bytes would wait half a second a
        fetch (gotcha 42)."""
        self.parts[0].high = 9
        self.assertEqual(len(self.rows(self.ask({0: 0}, min_bytes=1000))[0]["records"]), 1)
        self.assertNoResult(self.ask({0: 8}, min_bytes=1000))
        self.parts[1].high = self.parts[2].high = 1
        for limit in (100, 70):  # the second batch does not fit; there is no room left to look for it
            self.assertEqual(len(self.rows(self.ask({1: 0, 2: 0}, min_bytes=1000, max_bytes=limit))), 2)

    def test_a_closed_connection_waits_for_nothing(self) -> None:
        """If this fails, clients that connect, ask with a wait of days and go fill the node with polls."""
        waiting = self.ask({0: 0}, max_wait_ms=2**31 - 1)
        for close in list(self.connection.at_close):
            close()
        self.assertEqual(
            (self.parts[0].watchers, self.clock.getDelayedCalls(), self.connection.at_close), ([], [], set())
        )
        self.assertNoResult(waiting)

    def test_no_answer_waits_for_ever(self) -> None:
        """If this fails, a user who was removed gets records of days later, by requests that were left waiting."""
        waiting = self.ask({0: 0}, max_wait_ms=2**31 - 1)
        self.clock.advance(MAX_WAIT_MS / 1000)
        self.assertEqual(self.rows(waiting)[0]["records"], b"")

    def test_damage_stays_with_its_partition(self) -> None:
        """If this fails, one bad sector closes the connections of everybody who reads anything next to it."""
        for error in (CorruptLog("rot"), OSError(5, "Input/output error")):
            for part in self.parts:
                part.high = 1
            self.parts[1].error = error
            rows = self.rows(self.ask(dict.fromkeys(range(4), 0)))
            self.assertEqual([rows[n]["error_code"] for n in range(4)], [0, errors.KAFKA_STORAGE_ERROR, 0, 0])
            self.assertEqual(len(rows[3]["records"]), 1)
            self.assertEqual(self.parts[1].reported.pop(), error)

    def test_codes_that_older_clients_know(self) -> None:
        """If this failed, clients that speak older versions would give up where a newer one tries again."""
        self.parts[0].error = OSError(5, "Input/output error")
        self.parts[0].high = 1
        request_body = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}
        body = {
            "max_wait_ms": 0,
            "min_bytes": 1,
            "max_bytes": 9,
            "isolation_level": 0,
            "topics": [{"topic": "t", "partitions": [request_body]}],
        }
        for version, code in ((5, errors.NOT_LEADER_OR_FOLLOWER), (6, errors.KAFKA_STORAGE_ERROR)):
            self.assertEqual(self.rows(self.node.ask("Fetch", version, body))[0]["error_code"], code)
            _refuse(row := _row(0), DiskFull("full"), version - 2)
            self.assertEqual(row["error_code"], code)
        self.parts[1].serving = False
        fields = {"replica_id": -1, "topics": [{"name": "t", "partitions": [{"partition_index": 1, "timestamp": -1}]}]}
        for version, code in ((4, errors.LEADER_NOT_AVAILABLE), (5, errors.OFFSET_NOT_AVAILABLE)):
            (topic,) = self.successResultOf(self.node.ask("ListOffsets", version, {**fields, "isolation_level": 0}))[
                "topics"
            ]
            self.assertEqual(topic["partitions"][0]["error_code"], code)

    def test_a_session_reports_only_changes(self) -> None:
        """If this failed, an incremental response would repeat unchanged partitions, or omit changed ones."""
        response = self.ask(dict.fromkeys(range(4), 0), max_wait_ms=0, session_epoch=0)
        self.assertEqual(sorted(self.rows(response)), [0, 1, 2, 3])
        known = {"session_id": response["session_id"]}
        reads = sum(p.reads for p in self.parts)
        self.assertEqual(self.rows(self.ask({}, max_wait_ms=0, session_epoch=1, **known)), {})
        self.assertEqual(sum(p.reads for p in self.parts), reads, "an idle partition was read")
        waiting = self.ask({}, session_epoch=2, **known)
        self.parts[2].publish()
        self.node.run()
        self.assertEqual(list(self.rows(waiting)), [2])
        self.parts[3].publish()
        self.assertEqual(list(self.rows(self.ask({2: 1}, max_wait_ms=0, session_epoch=3, **known))), [3])

    def test_only_changed_partitions_are_examined(self) -> None:
        """If this failed, each fetch without a session, as librdkafka sends them,
        would examine all partitions of its consumer."""
        offsets = dict.fromkeys(range(4), 0)
        self.ask(offsets, max_wait_ms=0)
        for number in (2, 0, 2):
            before = [part.reads for part in self.parts]
            waiting = self.ask(offsets)
            self.parts[number].publish()
            self.node.run()
            rows = self.rows(waiting)
            self.assertEqual([len(row["records"]) for row in rows.values()], [int(n == number) for n in range(4)])
            self.assertEqual([row["high_watermark"] for row in rows.values()], [part.high for part in self.parts])
            self.assertEqual([part.reads for part in self.parts[1::2]], before[1::2])
            offsets[number] += 1
        self.ask({1: 0}, max_wait_ms=0)
        self.assertEqual([len(part.watchers) for part in self.parts], [0, 1, 0, 0])

    def test_an_error_is_repeated_until_it_ends(self) -> None:
        """If this failed, a consumer would never learn that a partition has recovered from an error."""
        response = self.successResultOf(self.ask({0: 5}, session_epoch=0))
        known = {"session_id": response["session_id"]}
        for epoch in (1, 2):
            row = self.rows(self.ask({}, session_epoch=epoch, **known))[0]
            self.assertEqual(row["error_code"], errors.OFFSET_OUT_OF_RANGE)
        self.assertEqual(self.rows(self.ask({0: 0}, max_wait_ms=0, session_epoch=3, **known))[0]["error_code"], 0)

    def test_a_leader_that_was_replaced_sends_nobody_away(self) -> None:
        """If this failed, an isolated leader would report a valid offset as out of range, and the consumer would start
        over or skip records (scenario 63)."""
        for wait in (0, 500):
            for replaced, code in ((False, errors.OFFSET_OUT_OF_RANGE), (True, errors.NOT_LEADER_OR_FOLLOWER)):
                self.parts[0].replaced = replaced
                self.assertEqual(self.rows(self.ask({0: 5}, max_wait_ms=wait))[0]["error_code"], code)
        part = {"partition": 0, "fetch_offset": 1, "partition_max_bytes": 1000, "last_fetched_epoch": 3}
        body = {"max_wait_ms": 0, "min_bytes": 1, "max_bytes": 10_000, "isolation_level": 0}
        row = self.rows(self.node.ask("Fetch", 12, {**body, "topics": [{"topic": "t", "partitions": [part]}]}))[0]
        self.assertEqual((row["error_code"], "diverging_epoch" in row), (errors.NOT_LEADER_OR_FOLLOWER, False))
        epochs = {
            "topics": [{"topic": "t", "partitions": [{"partition": 0, "leader_epoch": 3, "current_leader_epoch": -1}]}]
        }
        response = self.successResultOf(self.node.ask("OffsetForLeaderEpoch", 4, {"replica_id": -1, **epochs}))
        self.assertEqual(response["topics"][0]["partitions"][0]["error_code"], errors.NOT_LEADER_OR_FOLLOWER)

    def test_a_client_that_follows_another_leader_is_told(self) -> None:
        """If this failed, a consumer with old metadata would not notice that its records were replaced
        (scenario 63; gotcha 16)."""
        topic = self.node.cluster.topic("t")
        self.assertIs(self.node.broker.partitions.leader(topic, 0, 1), self.parts[0])
        for epoch, code in ((0, errors.FENCED_LEADER_EPOCH), (2, errors.UNKNOWN_LEADER_EPOCH)):
            refused = self.assertRaises(CallRefused, self.node.broker.partitions.leader, topic, 0, epoch)
            self.assertEqual(refused.kafka_code, code)

    def test_nobody_is_a_replica_here(self) -> None:
        """If this failed, a client that claims to be a replica would get uncommitted records."""
        for version, fields in (
            (11, {"replica_id": 2}),
            (15, {"replica_state": {"replica_id": 2, "replica_epoch": 1}}),
        ):
            response = self.node.ask("Fetch", version, {"max_wait_ms": 0, "min_bytes": 1, "topics": [], **fields})
            self.assertEqual((response["error_code"], response["responses"]), (errors.INVALID_REQUEST, []))

    def test_partitions_that_got_records_come_last(self) -> None:
        """If this fails, with a small max_bytes the first partition is read and the last one never."""
        for part in self.parts:
            part.high = 9
        response = self.ask(dict.fromkeys(range(4), 0), max_bytes=len(BATCH), session_epoch=0)
        order = [n for n, row in self.rows(response).items() if row["records"]]
        for epoch in (1, 2, 3):
            rows = self.rows(self.ask({}, max_bytes=len(BATCH), session_id=response["session_id"], session_epoch=epoch))
            order += [n for n, row in rows.items() if row["records"]]
        self.assertEqual(order, [0, 1, 2, 3])

    def test_a_sent_response_is_freed(self) -> None:
        """If this failed, fetched records would stay in memory until the next garbage collection, which is rare: a
        gigabyte for one consumer."""
        gc.disable()
        self.addCleanup(gc.enable)
        for high, extra in ((0, {}), (1, {}), (0, {"session_epoch": 0}), (1, {"session_epoch": 0})):
            self.parts[0].high = high
            outcome = self.ask({0: 0}, **extra)
            if not high:
                self.parts[0].publish()
                self.node.run()
            rows = self.rows(outcome)
            alive = weakref.ref(rows[0]["records"])
            del rows, outcome
            self.assertIsNone(alive(), (high, extra))
