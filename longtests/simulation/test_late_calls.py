"""Simulated worlds in which calls between nodes arrive late or twice."""

from __future__ import annotations

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.coordinators.share_states import CALL, RESET_CALL
from nebula.broker.coordinators.transaction_coordinators import DELEGATE_CALL, VERIFY_CALL
from nebula.broker.coordinators.transaction_markers import MARKERS_CALL
from tests.simulator.cluster.late_calls import LateCallWorld

SEEDS = 6


class LateCallTests(SynchronousTestCase):
    def test_seeds_hold(self) -> None:
        """If this failed, a late call would tear a transaction, reset a queue, or repeat an operator's change."""
        late = Counter[str]()
        for seed in range(SEEDS):
            world = LateCallWorld(seed)
            world.run()
            late += world.late
        self.assertEqual({MARKERS_CALL, VERIFY_CALL, DELEGATE_CALL, RESET_CALL, CALL, "submit"} - late.keys(), set())
