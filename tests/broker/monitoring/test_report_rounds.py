"""ReportRounds: what the console has asked the nodes is of now."""

from __future__ import annotations

from typing import Any, cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.monitoring.node_report import FRESH_S
from nebula.broker.monitoring.partition_health import Totals
from nebula.broker.monitoring.report_rounds import ReportRounds
from nebula.broker.process.turns import Turns
from tests.support.simulator.calls import calls_through

TIER = "quick"


class OneNode:
    """A snapshot of one node, which keeps its last account."""

    totals = Totals()

    def __init__(self) -> None:
        self.news = {"n1": self}
        self.last = ""

    def meet(self) -> list[str]:
        return ["n1"]

    def ask(self) -> list[Any]:
        return []

    def take(self, account: dict[str, Any], _now: float) -> None:
        self.last = account["says"]

    def settle(self, _pace: object) -> Deferred[None]:
        return succeed(None)


class RoundTests(SynchronousTestCase):
    """Rounds on a clock of the test."""

    def test_a_change_during_a_round(self) -> None:
        """Broken: somebody changes something, and the next page shows what was before."""
        clock, snapshot, asked = Clock(), OneNode(), list[Deferred[Any]]()

        def ask(_name: str, _method: str, _params: object) -> Deferred[Any]:
            asked.append(Deferred())
            return asked[-1]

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
        asked[0].callback({"says": "before", "more": False})
        self.assertNoResult(page)
        clock.advance(FRESH_S)
        asked[1].callback({"says": "after", "more": False})
        self.successResultOf(page)
        self.assertEqual(snapshot.last, "after")
