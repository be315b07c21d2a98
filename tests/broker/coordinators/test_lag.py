"""How far consumer groups are behind: what is asked of whom, and what is made of the answers."""

from types import SimpleNamespace
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, fail, succeed

from nebula.broker.calls.errors import PeerGone
from nebula.broker.coordinators import lag
from nebula.broker.coordinators.lag import (
    LARGE_ROUND_S,
    MAX_MARKERS,
    MAX_SLICED_S,
    PAIRS_PER_STEP,
    ROUND_S,
    SLICE_S,
    LagWatch,
    RecentTimes,
)
from nebula.broker.health.monitoring.group_reports import _describe_stall, _with_commit
from nebula.cluster.groups import Committed
from nebula.records.batch import CONTROL
from nebula.records.committed_progress import metadata_of
from nebula.records.committed_retries import CommittedRetry, encode_retries
from nebula.records.compaction import filler_batch
from nebula.records.record import build_batch
from nebula.storage import CorruptLog
from tests.broker.health.monitoring import test_health

TIER = "quick"


class LagTests(test_health.StandIn):
    """Lag of consumer groups."""

    def setUp(self) -> None:
        super().setUp()
        offsets = {
            ("t", 0): Committed(4, 1, "", 0),
            ("t", 1): Committed(10, 1, "", 0),
            ("t", 7): Committed(1, 1, "", 0),
            ("gone", 0): Committed(1, 1, "", 0),
        }
        self.group = SimpleNamespace(name="g", offsets=offsets, members={}, since_ms=0, subscribed=lambda: {"t"})
        self.group.protocol_type = "consumer"
        self.groups = {"g": self.group}
        shards = [SimpleNamespace(watched=lambda: self.groups.values())]
        coordinators: Any = SimpleNamespace(shards=lambda: shards)
        clock: Any = self.clock
        clock.wall_ms = lambda: 100_000
        self.watch = LagWatch(coordinators, None, self.cluster, self.held, self, clock)  # type: ignore[arg-type]
        self.answer = lambda method, params: succeed(self.watch.here(params))
        for replica in self.replicas.values():
            replica.serving = True
            replica.local_start = 0

    def test_records_and_seconds(self) -> None:
        """Broken: lag is shown for a group that is at the end, or in records only."""
        self.leaders[2] = "n1"
        self.watch.rows()
        rows = {row.partition: (row.group, row.topic, row.records, row.seconds) for row in self.watch.rows()}
        self.assertEqual(rows, {0: ("g", "t", 6, 96.0), 1: ("g", "t", 0, 0.0)})
        self.assertEqual(self.calls, [("n2", "lags", [("t", 0, 4)])])

    def test_the_group_of_a_resend_has_no_age(self) -> None:
        """If this failed, dead letters that arrive after a resend would also fire NebulaGroupLag."""
        for self.group.name, expected in (("t-resent", False), ("other-resent", True)):
            self.clock.advance(ROUND_S)
            names = {name for name, _labels, _value in self.watch.samples()}
            self.assertIn("nebula_group_lag_records", names)
            self.assertEqual("nebula_group_lag_seconds" in names, expected)

    def add_groups(self, count: int, members: dict[str, None]) -> list[str]:
        """Add groups that are at offset 4 of both partitions."""
        names = [f"g{len(self.groups) + number}" for number in range(count)]
        offsets = dict.fromkeys([("t", 0), ("t", 1)], Committed(4, 1, "", 0))
        for name in names:
            self.groups[name] = SimpleNamespace(
                **{**vars(self.group), "name": name, "offsets": offsets, "members": members}
            )
        return names

    def finish_round(self) -> int:
        """Run a round, and return the number of times that it has let other work run."""
        calls, call_later = [], self.clock.callLater
        with mock.patch.object(self.clock, "callLater", lambda *args: calls.append(args) or call_later(*args)):
            self.watch.rows()
            self.clock.advance(0)
        return len(calls)

    def test_every_group_has_a_lag(self) -> None:
        """If this failed, NebulaGroupLag could not fire for some groups of a large node, or it would stall."""
        self.groups.clear()
        names = self.add_groups(5100, {}) + (active := self.add_groups(10, {"m": None}))
        self.assertGreater(self.finish_round(), 50)
        self.assertEqual(self.calls, [("n2", "lags", [("t", 0, 4), ("t", 1, 4)])] * 4)
        samples = {(name, *labels): value for name, labels, value in self.watch.samples()}
        self.assertEqual({key[1] for key in samples if key[0] == "nebula_group_lag_seconds"}, set(names))
        self.assertEqual(samples["nebula_group_lag_records", active[-1], "t", "1"], 6)
        self.assertEqual(samples["nebula_group_lag_records", names[5099], "t", ""], 12)
        self.assertEqual(samples["nebula_group_lag_seconds", names[5099], "t", ""], 96)
        self.assertEqual((list(self.watch.problems()), self.watch.round_s), ([], LARGE_ROUND_S))

    def test_groups_with_members_are_reported_first(self) -> None:
        """If this failed, a new coordinator would report no lag until it has read the records of all its groups."""
        self.patch(lag, "PAIRS_PER_PART", 3)
        active, answers = self.add_groups(1, {"m": None}), [succeed([(10, 1.0, 0)] * 2), Deferred()]
        self.answer = lambda *_: answers.pop(0)
        self.assertEqual(list(self.watch.by_group()), active)

    def test_omitted_groups_are_a_problem(self) -> None:
        """If this failed, abandoned groups would displace running ones, and nobody would be told."""
        self.patch(lag, "MAX_GROUP_PARTITIONS", 4)
        self.add_groups(2, {})
        active = self.add_groups(2, {"m": None})
        self.assertEqual(list(self.watch.by_group()), active)
        [problem] = self.watch.problems()
        self.assertIn("n1 does not measure the lag of 3 groups", problem["text"])
        for name in ("g", "g1", "g2"):
            del self.groups[name]
        self.clock.advance(ROUND_S)
        self.assertEqual((list(self.watch.by_group()), list(self.watch.problems())), (active, []))

    def test_a_leader_that_keeps_failing_is_a_problem(self) -> None:
        """If this failed, lags would vanish unnoticed behind an overloaded leader, or restarts would be reported."""
        working, counts = self.answer, []
        for self.answer in [lambda *_: fail(PeerGone("away"))] * 3 + [working]:
            self.clock.advance(ROUND_S)
            self.finish_round()
            counts.append(len(list(self.watch.problems())))
        self.assertEqual(counts, [0, 0, 1, 0])

    def test_a_waiting_record_is_read_once(self) -> None:
        """If this failed, each round would read the disk for every abandoned group, or miss a compaction."""
        replica = self.replicas[1]
        read = replica.read_records_at = mock.Mock(wraps=replica.read_records_at)
        for replica.compacted, reads in ((0, 1), (0, 1), (8, 2)):
            self.assertEqual((self.watch.here([("t", 0, 4)]), read.call_count), ([(10, 96.0, 0)], reads))

    def test_times_are_kept_while_they_are_used(self) -> None:
        """If this failed, the age of a record without a timestamp would start over, or memory would grow."""
        times = RecentTimes[str]()
        times.put("used", 1)
        times.put("unused", 2)
        for period in range(2):
            times.expire(period * times.PERIOD_S)
            self.assertEqual(times.get("used"), 1)
        self.assertIsNone(times.get("unused"))

    def test_a_leader_measures_in_slices(self) -> None:
        """If this failed, a group with many partitions would stall their leaders at each measurement,
        or a busy leader would respond too late."""
        asks = [("t", 0, number % 10) for number in range(10 * PAIRS_PER_STEP)]
        here, steps, pauses = self.watch.here, [], []

        def slowly(some):
            steps.append(len(some) // PAIRS_PER_STEP)
            self.clock.advance(0.6 * SLICE_S)
            return here(some)

        self.patch(self.watch, "here", slowly)
        self.patch(lag, "pause_for_own_turn", lambda _clock: pauses.append(Deferred()) or pauses[-1])
        result = Deferred.fromCoroutine(self.watch.measure_in_slices(asks))
        self.assertEqual(steps, [1, 1])
        pauses.pop().callback(None)
        self.clock.advance(MAX_SLICED_S)
        pauses.pop().callback(None)
        self.assertEqual(steps, [1, 1, 1, 1, 6])
        self.assertEqual(self.successResultOf(result), here(asks))

    def test_a_record_within_a_batch(self) -> None:
        """If this failed, a backfill's lag would be that of its newest record,
        or a last transaction marker would count as lag."""
        batch = bytes(build_batch([(None, b"", (), seconds * 1000) for seconds in (10, 40, 99)], codec=1))
        self.replicas[1].log = SimpleNamespace(compacted=0, read_records_at=lambda *_: [batch])
        self.assertEqual([row[1] for row in self.watch.here([("t", 0, at) for at in range(3)])], [90.0, 60.0, 1.0])
        batch = (9).to_bytes(8) + bytes(build_batch([(bytes(4), b"", (), 0)], attributes=CONTROL))[8:]
        self.assertEqual(self.watch.here([("t", 0, 9)])[0][1], 0.0)

    def test_an_offset_in_a_gap(self) -> None:
        """If this failed, a group in a gap of a mirrored or compacted topic would seem to be behind since 1970."""
        record = (5).to_bytes(8) + bytes(build_batch([(None, b"", (), 70_000)]))[8:]
        batches = [filler_batch(0, 4, 1)] * 4 + [filler_batch(4, 5, 1), record] + [filler_batch(6, 10, 1)] * 4
        self.replicas[1].log = SimpleNamespace(compacted=0, read_records_at=lambda offset, *_: [batches[offset]])
        self.assertEqual([row[1] for row in self.watch.here([("t", 0, at) for at in (2, 4, 6)])], [30.0, 30.0, 0.0])

    def test_no_timestamp(self) -> None:
        """If this failed, a record without a timestamp would seem to date from 1970,
        or a group that is stuck on it would look healthy."""
        self.clock.wall_ms = lambda: 100_000 + round(self.clock.seconds() * 1000)
        replica: Any = self.replicas[1]
        replica.records_end = 3 * MAX_MARKERS
        reads = [
            lambda *_: [bytes(build_batch([(None, b"", (), -1)]))],
            lambda *_: [bytes(build_batch([(None, b"", (), stamp) for stamp in (5, -1)]))],
            lambda offset, *_: [filler_batch(offset, offset + 1, 1)],
        ]
        for offset, read in enumerate(reads):
            replica.log = SimpleNamespace(compacted=0, read_records_at=read)
            for expected in (0.0, 7.0):
                self.assertEqual(self.watch.here([("t", 0, offset)])[0][1], expected)
                self.clock.advance(7)

    def test_an_offset_that_does_not_move(self) -> None:
        """If this failed, a consumer that is stuck on one record would look healthy,
        or one that works would look stuck."""
        self.leaders[2] = "n1"
        self.clock.wall_ms = lambda: 100_000 + round(self.clock.seconds() * 1000)

        def stalls(seconds: float) -> list[float]:
            self.clock.advance(seconds)
            return [row.stalled_s for row in self.watch.rows()]

        self.assertEqual(stalls(0), [0, 0], "it has no members")
        self.group.members = {"m": None}
        self.assertEqual([stalls(ROUND_S), stalls(170)], [[10, 0], [180, 0]])
        offsets = [value for name, _labels, value in self.watch.samples() if name == "nebula_group_stalled_offset"]
        self.assertEqual(offsets, [next(iter(self.watch.rows())).committed])
        self.assertEqual(
            _describe_stall(self.watch.rows(), self.watch.measured_ms),
            "the committed offset of t-0 has not moved for 3 minutes, since 1970-01-01 00:01:40 UTC, and the next "
            "record is at offset 4",
        )
        self.group.offsets["t", 0] = Committed(5, 1, "", self.clock.wall_ms() + 8000)
        self.assertEqual(stalls(ROUND_S), [2, 0])
        self.group.subscribed = lambda: {"other"}
        self.assertEqual(stalls(ROUND_S), [0, 0])

    def test_a_waiting_retry_is_no_stall(self) -> None:
        """If this failed, finished records would count as lag, or a retry would hide a record that is stuck."""
        self.clock.wall_ms = lambda: 100_000 + round(self.clock.seconds() * 1000)
        self.group.members = {"m": None}

        def measure(*unfinished: int) -> tuple[int, bool, bool]:
            metadata = metadata_of(unfinished, 10) + encode_retries(4, [CommittedRetry(4, 1, 0, 500_000)], 99)
            self.group.offsets["t", 0] = Committed(4, 1, metadata, 0)
            self.clock.advance(100)
            row = self.watch.rows()[0]
            return row.records, row.seconds > 0, row.stalled_s > 0

        self.assertEqual([measure(4), measure(4, 7)], [(1, False, False), (2, True, True)])
        text = _describe_stall(self.watch.rows(), self.watch.measured_ms) or ""
        self.assertRegex(text, "offset 7 of t-0 has been the next record .* offset 4 waits for its next attempt")
        del self.group.offsets["t", 7], self.group.offsets["gone", 0]
        [now, _other] = self.successResultOf(Deferred.fromCoroutine(self.watch.of_group(self.group, ())))
        self.assertEqual((now.records, now.first_retry, _with_commit(now, 7).records), (2, 4, 2))
        self.clock.advance(200)
        self.assertEqual(measure(4), (1, True, True), "the attempt is overdue")

    def test_leaders_are_asked_now_and_then(self) -> None:
        """Broken: every scrape of every Prometheus asks all leaders about all offsets."""
        for _ in range(5):
            self.watch.rows()
        self.assertEqual(len(self.calls), 1)
        self.clock.advance(ROUND_S)
        self.watch.rows()
        self.assertEqual(len(self.calls), 2)

    def test_a_leader_that_hangs(self) -> None:
        """Broken: one frozen node keeps the others' consoles waiting."""
        self.answer = lambda *_: Deferred()
        settled = self.watch.settled(0.2)
        self.assertNoResult(settled)
        self.clock.advance(0.2)
        self.successResultOf(settled)

    def test_a_partition_without_a_leader_is_left_out(self) -> None:
        """Broken: a partition that nobody leads is shown as consumed to its end."""
        self.leaders[1] = None
        self.answer = lambda *_: fail(PeerGone("away"))
        self.watch.rows()
        self.assertEqual(self.watch.rows(), [])
        self.replicas[1].serving = False
        self.assertEqual(self.watch.here([("t", 0, 4), ("t", 1, 10), ("no", 0, 0)]), [None, (10, 0.0, 0), None])

    def test_a_disk_that_does_not_read(self) -> None:
        """Broken: one partition that cannot be read hides the lag of all, and fills the log with tracebacks."""
        damaged: list[Exception] = []
        broken = CorruptLog("by this test")

        def fails(*_: Any) -> None:
            raise broken

        replica: Any = self.replicas[1]
        replica.log, replica.read_failed = SimpleNamespace(compacted=0, read_records_at=fails), damaged.append
        self.assertEqual(self.watch.here([("t", 0, 4), ("t", 1, 4)])[0], None)
        self.assertEqual(damaged, [broken])
        self.assertIsNotNone(self.watch.here([("t", 1, 4)])[0])

    def test_what_was_deleted_is_no_lag(self) -> None:
        """Broken: a group is reported to be behind by records that retention deleted,
        and an alert fires that nobody can clear."""
        self.leaders[2] = "n1"
        for replica in self.replicas.values():
            replica.log_start = 10
        self.watch.rows()
        self.assertEqual([(row.records, row.seconds) for row in self.watch.rows()], [(0, 0.0), (0, 0.0)])
