"""How far consumer groups are behind: what is asked of whom, and what is made of the answers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed

from nebula.broker.coordinators.lag import ROUND_S, LagWatch
from nebula.broker.network.outgoing_calls import PeerGone
from nebula.cluster.groups import Committed
from nebula.storage import CorruptLog
from tests.broker.monitoring import test_health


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
        shards = [SimpleNamespace(groups={"g": SimpleNamespace(name="g", offsets=offsets)})]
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

    def test_a_leader_of_version_0_1_0(self) -> None:
        """If this failed, no lag would be known while a cluster is upgraded, and each look for it would leave a traceback."""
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
        """Broken: a group is reported to be behind by records that retention deleted, and an alert fires that nobody can clear."""
        self.leaders[2] = "n1"
        for replica in self.replicas.values():
            replica.log_start = 10
        self.watch.rows()
        self.assertEqual([(row.records, row.seconds) for row in self.watch.rows()], [(0, 0.0), (0, 0.0)])
