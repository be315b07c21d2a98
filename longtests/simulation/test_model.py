"""Raft's safety properties hold in every state of the model checker's scenarios: see `tests.raft.model`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.model.scenarios import SCENARIOS
from tests.raft.model.search import Search, Violation
from tests.raft.model.trace import script_of


class ModelTests(SynchronousTestCase):
    def test_every_state_is_safe_and_every_goal_is_reached(self) -> None:
        """If this failed, some order of faults would break Raft, or the model would differ from a script on the real storage."""
        for scenario in SCENARIOS.values():
            search = Search(scenario)
            try:
                search.run()
            except Violation as violation:
                self.fail(script_of(search, violation.trace))
            self.assertEqual(search.unreached, [], scenario.name)
            for trace in search.reached.values():
                script_of(search, trace)
            print(f"{len(search.visited):9,} states  {scenario.name}: {scenario.bounds}")
