"""`ReportRounds`: the reports that the console gets from the nodes are current."""

from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.node_report import REPORT_CACHE_S
from nebula.broker.health.monitoring.partition_health import PartitionTotals
from nebula.broker.health.monitoring.report_rounds import ReportRounds
from nebula.broker.process.turns import Turns
from tests.support.simulator.calls import calls_through

TIER = "quick"


class OneNode:
    """A snapshot of one node, which keeps its last account."""

    totals = PartitionTotals()

    def __init__(self) -> None:
        self.nodes = {"n1": self}
        self.last = ""
        self.state = SimpleNamespace(topics=SimpleNamespace(by_group={}))

    def sync_nodes(self) -> list[str]:
        return ["n1"]

    def request_arguments(self) -> list[Any]:
        return []

    def apply_report(self, account: dict[str, Any], _now: float) -> None:
        self.last = account["says"]

    def reassess(self, _pace: object) -> Deferred[None]:
        return succeed(None)


class RoundTests(SynchronousTestCase):
    """Rounds on a clock of the test."""

    def test_a_change_during_a_round(self) -> None:
        """If this fails, a user changes something, and the next page shows what was before."""
        clock, snapshot, pending = Clock(), OneNode(), list[Deferred[Any]]()

        def ask(_name: str, _method: str, _params: object) -> Deferred[Any]:
            pending.append(Deferred())
            return pending[-1]

        async def after() -> bool:
            return False

        rounds = ReportRounds(
            cast(ClusterSnapshot, snapshot),
            calls_through(ask, "n0"),
            clock,
            cast(Turns, None),
            lambda _account: None,
            after,
        )
        self.addCleanup(rounds.stop)
        rounds.fresh()
        rounds.invalidate()
        page = rounds.fresh()
        pending[0].callback({"says": "before", "more": False})
        self.assertNoResult(page)
        clock.advance(REPORT_CACHE_S)
        pending[1].callback({"says": "after", "more": False})
        self.successResultOf(page)
        self.assertEqual(snapshot.last, "after")

    def start(self):
        """Rounds whose node reports the time of each request, while it `responds`."""
        self.clock, self.snapshot, self.responds, self.is_followed = Clock(), OneNode(), True, False
        calls = calls_through(
            lambda *_call: succeed({"says": self.clock.seconds(), "more": False}) if self.responds else Deferred(), "n0"
        )
        self.rounds = ReportRounds(self.snapshot, calls, self.clock, None, len, lambda: succeed(self.is_followed))

    def test_rounds_run_while_they_are_wanted(self):
        """If this failed, an old snapshot would decide whether a node is safe to stop, or polling would never end."""
        self.start()
        for self.is_followed, first, last in ((False, 0, 5), (True, 10, 20)):
            self.successResultOf(self.rounds.fresh())
            self.assertEqual(self.snapshot.last, first)
            self.clock.pump([1] * 10)
            self.assertEqual(self.snapshot.last, last)
        self.rounds.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_reader_waits_for_the_next_report(self):
        """If this failed, a page would miss a change, take a record in flight for lag, or wait for a hung node."""
        for cause in ("a change", "a replica that is behind", "a hung node"):
            self.start()
            self.snapshot.totals = SimpleNamespace(has_behind=cause == "a replica that is behind")
            self.responds = cause != "a hung node"
            if cause == "a change":
                self.rounds.fresh()
                self.rounds.invalidate()
            self.assertNoResult(page := self.rounds.fresh())
            self.clock.advance(REPORT_CACHE_S)
            self.successResultOf(page)
            self.assertEqual(self.snapshot.last, REPORT_CACHE_S if self.responds else "", cause)

    def test_the_first_round_waits_longer_in_a_large_cluster(self):
        """If this failed, the first page would call partitions leaderless whose rows are still being sent."""
        self.start()
        self.responds, self.snapshot.state.topics.by_group = False, range(1000)
        page = self.rounds.fresh()
        self.clock.advance(1.4)
        self.assertNoResult(page)
        self.clock.advance(0.2)
        self.successResultOf(page)

    def test_a_round_waits_for_every_part_of_every_node(self):
        """If this failed, health would be judged from incomplete reports."""
        snapshot, responses = OneNode(), [Deferred() for _ in range(3)]
        snapshot.nodes["n2"], snapshot.sync_nodes = snapshot, snapshot.nodes.keys
        calls, turns = calls_through(Mock(side_effect=responses), "n0"), Mock(next=lambda: succeed(None))
        page = ReportRounds(snapshot, calls, Clock(), turns, len, lambda: succeed(False)).fresh()
        for response, more in zip(responses, (False, True, False), strict=True):
            self.assertNoResult(page)
            response.callback({"says": "", "more": more})
        self.successResultOf(page)
