"""The six rules of `broker/health/fitness/handover.py`, for a group that n1 leads."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.fitness.handover import MAX_TRANSFERS, RETRY_S, TRANSFER_S, ClusterFitness, Handover
from nebula.broker.health.fitness.quorum import PartialFailures
from nebula.broker.health.fitness.recent_cuts import HOLD_S, RecentCuts
from nebula.broker.replicas.environment import CONTROLLER
from tests.broker.health.fitness.fakes import VOTERS, LedReplica, link, replicas_of

TIER = "quick"


def handover_of(*replicas, down=(), seconds=float, **fitness):
    handover = Handover(replicas_of(*replicas), lambda voter: voter.node not in down, seconds)
    handover.fitness = ClusterFitness(**fitness)
    return handover


def successor(group=1, behind=(), elected=True, **fitness):
    """The node to which a transfer begins; empty if none does."""
    replica = LedReplica(group)
    replica.behind, replica.elected = behind, elected
    handover_of(replica, **fitness).tick()
    return "".join(replica.transfers)


class SuccessorTests(SynchronousTestCase):
    def test_only_a_fitter_voter_takes_over(self):
        """If this failed, a leadership would stay on an unfit node, or move to one that is no better."""
        self.assertEqual(successor(), "")
        self.assertEqual(successor(unfit={"n1"}), "n3")
        self.assertEqual(successor(unfit={"n1", "n3"}), "n2")
        self.assertEqual(successor(unfit={"n1", "n2", "n3"}), "")
        self.assertEqual((successor(stalled={1}), successor(stalled={2})), ("n3", ""))
        self.assertEqual(successor(cuts={"n1": {"n3"}, "n3": {"n1"}}), "n2")
        self.assertEqual(successor(cuts={"n1": {"n3"}, "n2": {"n3"}, "n3": {"n1", "n2"}}), "")
        self.assertEqual(successor(cuts={"n1": {"n9"}}), "")
        self.assertEqual(successor(unfit={"n1"}, cuts={"n3": {"n1"}}), "n2")

    def test_the_successor_has_all_committed_entries(self):
        """If this failed, a transfer would go to a node that is down or behind, and block writes."""
        self.assertEqual(successor(unfit={"n1"}, behind={"n3"}, accepts_writes=False), "n2")
        self.assertEqual(successor(unfit={"n1"}, down={"n3"}, failures=PartialFailures(cuts=link("n1", "n3"))), "n2")
        self.assertEqual(successor(unfit={"n1"}, behind={"n2", "n3"}, elected=False), "n3")

    def test_the_successor_can_be_elected(self):
        """If this failed, a leader that still commits would give way to an election that fails."""
        hung = PartialFailures(unwritable=frozenset({"n1"}))
        for conditions, if_working, if_not_working in (
            ({"failures": hung}, "n3", "n3"),
            ({"failures": hung, "down": {"n2"}}, "", ""),
            ({"failures": hung, "behind": {"n2"}}, "", "n3"),
            ({"failures": hung._replace(cuts=link("n2", "n3"))}, "", ""),
            ({"failures": hung._replace(suspected_cuts=link("n2", "n3"))}, "", "n3"),
            ({"failures": hung._replace(unreliable=frozenset({"n2"}))}, "", "n3"),
            ({"failures": hung._replace(cuts=link("n1", "n2")), "down": {"n2"}}, "n3", "n3"),
            ({"failures": PartialFailures(unwritable=frozenset({"n3"}))}, "n2", "n2"),
            ({"down": {"n1", "n2"}}, "n3", "n3"),
        ):
            self.assertEqual(successor(unfit={"n1"}, **conditions), if_working, conditions)
            self.assertEqual(successor(unfit={"n1"}, accepts_writes=False, **conditions), if_not_working, conditions)
            self.assertEqual(
                successor(CONTROLLER, unfit={"n1"}, accepts_writes=False, **conditions), if_working, conditions
            )

    def test_the_controller_moves_behind_no_cut_link(self):
        """If this failed, a node would miss the controller's changes, and refuse its clients."""
        conditions = {"unfit": {"n1"}, "cuts": {"n2": {"n3"}, "n3": {"n2"}}}
        self.assertEqual((successor(**conditions), successor(CONTROLLER, **conditions)), ("n3", ""))
        self.assertEqual(successor(CONTROLLER, stalled={CONTROLLER}, **conditions), "n3")

    def test_a_preferred_leader_must_be_as_fit(self):
        """If this failed, leaderships would move back and forth between a fit and an unfit node."""
        for fitness, expected in (
            ({}, True),
            ({"cuts": {"n1": {"n3"}, "n2": {"n3"}}}, True),
            ({"cuts": {"n2": {"n3"}}}, False),
            ({"unfit": {"n2"}}, False),
            ({"blocked": {"n2"}}, False),
            ({"down": {"n2"}}, False),
        ):
            self.assertEqual(handover_of(**fitness).may_take_over(LedReplica(1), VOTERS[1]), expected, fitness)

    def test_learners_neither_lead_nor_vote(self):
        """If this failed, a leadership would move to a node that cannot be elected."""
        replica = LedReplica(1)
        replica.voters, replica.learners = VOTERS[:2], VOTERS[2:]
        handover_of(replica, unfit={"n1"}, failures=PartialFailures(unwritable=frozenset({"n1"}))).tick()
        handover_of(replica, unfit={"n1", "n2"}).tick()
        self.assertEqual(replica.transfers, [])
        self.assertFalse(handover_of(cuts={"n2": {"n3"}}).may_take_over(replica, VOTERS[1]))

    def test_the_worst_case_has_all_failures(self):
        """If this failed, a suspected failure would hide a confirmed one."""
        failures = PartialFailures(frozenset("b"), link("a", "c"), link("a", "d"), frozenset("e"))
        self.assertEqual(failures.at_worst().reached_by("a", "abcdef"), {"a", "f"})


class TransferTests(SynchronousTestCase):
    def test_a_transfer_that_does_not_end(self):
        """If this failed, a leader whose entries do not arrive would stay, or one that commits would step down."""
        stuck, idle, moving, reelected = replicas = [LedReplica(group) for group in range(1, 5)]
        stuck.end, moving.end, self.now = 9, 9, 0.0
        handover = handover_of(*replicas, seconds=lambda: self.now, unfit={"n1"})
        self.assertEqual((handover.tick(), handover.tick(), stuck.stepped_down_for), (True, False, ""))
        self.now, moving.commit, reelected.term = TRANSFER_S, 6, 2
        handover.tick()
        self.assertEqual([replica.stepped_down_for for replica in replicas], ["n3", "", "", ""])
        self.assertEqual([len(replica.transfers) for replica in replicas], [1, 1, 1, 2])
        self.now = RETRY_S
        handover.tick()
        self.assertEqual(len(idle.transfers), 2)

    def test_transfers_begin_in_batches(self):
        """If this failed, thousands of elections would begin at once, or idle partitions would never move."""
        replicas = [LedReplica(group) for group in range(1, MAX_TRANSFERS + 3)]
        replicas[0].leads = False
        held = replicas_of(*replicas)
        held.active = {}
        handover = Handover(held, bool, float)
        handover.fitness = ClusterFitness({"n1"})
        for held.crowded, expected in ((True, 0), (False, MAX_TRANSFERS), (False, MAX_TRANSFERS + 1)):
            handover.tick()
            self.assertEqual(sum(len(replica.transfers) for replica in replicas), expected)


class RecentCutTests(SynchronousTestCase):
    def test_the_hold(self):
        """If this failed, a flapping link would move leaderships in a loop,
        or a repaired one would count as cut indefinitely."""
        cut, both = link("n1", "n2"), {"n1", "n2"}
        for unanswered, running, now, expected in (
            ((), both, HOLD_S - 1, cut),
            ((), both, HOLD_S, set()),
            (cut, both, HOLD_S, cut),
            ((), {"n1"}, 2, set()),
        ):
            recent = RecentCuts()
            recent.tick(0, cut, link("n1", "n3"), both)
            recent.tick(1, (), unanswered, running)
            recent.tick(now, (), (), both)
            self.assertEqual(recent.links, expected, (unanswered, running, now))
