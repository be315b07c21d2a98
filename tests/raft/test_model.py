"""Raft's safety properties hold in every state of the model checker's scenarios: see `tests.raft.model`."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.model.scenarios import SCENARIOS
from tests.raft.model.search import Search, Violation
from tests.raft.model.timed.scenarios import TIMED_SCENARIOS
from tests.raft.model.timed.search import search_timed
from tests.raft.model.trace import script_of
from tests.support.mutants.catchers import Model, TimedModel
from tests.support.mutants.markers import MEMBERS_IN_MARKERS
from tests.support.mutants.steady import STEADY

TIER = "gate"


class ModelTests(SynchronousTestCase):
    def test_every_state_is_safe_and_every_goal_is_reached(self) -> None:
        """If this failed, some order of faults would break Raft,
        or the model would differ from a script on the real storage."""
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

    def test_a_steady_group_recovers_in_every_timed_history(self) -> None:
        """If this failed, some order of events would leave a steady group without a leader, or a follower behind."""
        for scenario in TIMED_SCENARIOS.values():
            self.assertGreater(search_timed(scenario), len(scenario.events), scenario.name)

    def test_the_mutants_of_markers_and_steady_groups_have_a_model(self) -> None:
        """If this failed, a rule that Raft's published proofs do not cover would have no model either."""
        mutants = (*MEMBERS_IN_MARKERS, *STEADY)
        without = {
            mutant.name for mutant in mutants if not any(isinstance(by, Model | TimedModel) for by in mutant.caught_by)
        }
        self.assertEqual(without, set())
