"""How far consumer groups are behind: what is asked of whom, and what is made of the answers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed

from nebula.broker.calls.errors import PeerGone
from nebula.broker.coordinators import lag
from nebula.broker.coordinators.lag import MAX_MARKERS, MAX_SLICED_S, PAIRS_PER_STEP, ROUND_S, SLICE_S, LagWatch
from nebula.broker.monitoring.group_reports import _describe_stall
from nebula.cluster.groups import Committed
from nebula.records.batch import CONTROL
from nebula.records.compaction import filler_batch
from nebula.records.record import build_batch
from nebula.storage import CorruptLog
from tests.broker.monitoring import test_health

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
        shards = [SimpleNamespace(groups={"g": self.group})]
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
        self.replicas[1].log = SimpleNamespace(read_records_at=lambda *_: [batch])
        self.assertEqual([row[1] for row in self.watch.here([("t", 0, at) for at in range(3)])], [90.0, 60.0, 1.0])
        batch = (9).to_bytes(8) + bytes(build_batch([(bytes(4), b"", (), 0)], attributes=CONTROL))[8:]
        self.assertEqual(self.watch.here([("t", 0, 9)])[0][1], 0.0)

    def test_an_offset_in_a_gap(self) -> None:
        """If this failed, a group in a gap of a mirrored or compacted topic would seem to be behind since 1970."""
        record = (5).to_bytes(8) + bytes(build_batch([(None, b"", (), 70_000)]))[8:]
        batches = [filler_batch(0, 4, 1)] * 4 + [filler_batch(4, 5, 1), record] + [filler_batch(6, 10, 1)] * 4
        self.replicas[1].log = SimpleNamespace(read_records_at=lambda offset, *_: [batches[offset]])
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
            replica.log = SimpleNamespace(read_records_at=read)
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

    def test_a_leader_of_version_0_1_0(self) -> None:
        """If this failed, no lag would be known while a cluster is upgraded,
        and each look for it would leave a traceback."""
        self.leaders[2] = "n1"
        self.answer = lambda _method, params: succeed([row and row[:2] for row in self.watch.here(params)])
        self.watch.rows()
        self.assertEqual({row.partition: row.records for row in self.watch.rows()}, {0: 6, 1: 0})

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
        replica.log, replica.read_failed = SimpleNamespace(read_records_at=fails), damaged.append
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
