"""Groups of two voters, which need each other: how a group grows from one to two,
and shrinks when the second one dies."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.raft.node import ChangeRefused
from tests.raft.test_paper import N1, N2, N3
from tests.raft.test_scenarios import played

TIER = "quick"

MOVING = (
    "cluster n1",
    "elect n1",
    "settle",
    "propose n1 kept",
    "settle",
    "join n2",
    "change n1 voters n1 learners n2",
    "tick 1",
)


class TakenBackTests(SynchronousTestCase):
    """The leader that was alone makes a learner of the second voter again."""

    def test_it_never_confirmed_that_it_votes(self) -> None:
        """If this failed, the disk of a node that a partition moves to could take that partition's only
        replica with it."""
        script = played(*MOVING, "crash n2", "change n1 voters n1 n2", "settle")
        leader = script.members["n1"].up
        self.assertLess(leader.commit, leader.end())
        self.assertEqual(leader.members.before, (N1,))
        for command in ("change n1 voters n1 learners n2", "settle", "propose n1 more", "settle"):
            script.run(command)
        self.assertEqual((leader.commit, leader.voters), (leader.end(), (N1,)))

    def test_nobody_else_takes_a_change_back(self) -> None:
        """If this failed, two changes could be in progress at once,
        and two majorities without a common member could decide."""
        script = played(
            "cluster n1 n2",
            "elect n1",
            "settle",
            "join n3",
            "change n1 voters n1 n2 learners n3",
            "settle",
            "tick 0.2",
            "crash n2",
            "change n1 voters n1 n2 n3",
        )
        leader = script.members["n1"].up
        for voters in ((N1, N2), (N1, N3), (N1,)):
            self.assertRaises(ChangeRefused, leader.change, voters, ())


class OutliveTests(SynchronousTestCase):
    """The second voter's disk is gone for good, and nobody leads."""

    def test_the_remaining_voter_continues(self) -> None:
        """If this failed, a partition with two replicas would be lost with one disk, though the other has all of it."""
        script = played(*MOVING, "change n1 voters n1 n2", "tick 1", "propose n1 both", "settle", "crash n2", "tick 10")
        left = script.members["n1"]
        self.assertIsNone(left.up.lead)
        end = left.up.end()
        left.up.continue_without(N3)  # that is nobody here
        script.run("tick 10")
        self.assertIsNone(left.up.lead)
        left.up.continue_without(N2)
        script.run("tick 3")
        self.assertTrue(left.up.serving)
        self.assertGreater(left.up.commit, end)
        script.run("crash n1")  # and it has it on its disk
        script.run("restart n1")
        script.run("tick 10")
        self.assertEqual((left.up.voters, left.up.serving), ((N1,), True))
