"""Reassignments and added partitions, in the controller's state."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster import moves
from nebula.cluster.commands import (
    AddPartitions,
    Command,
    CreateTopic,
    DeleteTopic,
    FinishReassign,
    Reassign,
    RegisterNode,
    decode,
    encode,
)
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import PartitionPlacement
from nebula.model import Voter
from tests.support.tiers import in_tier

TIER = "quick"

NODES = ("n1", "n2", "n3", "n4", "n5")
places = st.lists(st.sampled_from(NODES), min_size=1, max_size=3, unique=True).map(tuple)


class StateTests(SynchronousTestCase):
    """The commands, applied."""

    def setUp(self) -> None:
        self.state = ClusterState()
        for name in NODES:
            self.apply(RegisterNode(name, "i", "127.0.0.1", 5001))
        self.apply(CreateTopic("t", "t", ((0, ("n1", "n2", "n3")), (0, ("n2", "n3", "n1")))))

    def apply(self, command: Command) -> dict[str, object]:
        self.assertEqual(decode(encode(command)), command)
        return self.state.apply(encode(command))

    def info(self, index: int = 0) -> PartitionPlacement:
        return self.state.topics.topics["t"].partitions[index]

    def test_a_completed_move(self) -> None:
        """If this failed, a replica that was moved would be forgotten by somebody,
        or its old files kept indefinitely."""
        self.assertEqual(self.info().founders, (Voter("n1", "i"), Voter("n2", "i"), Voter("n3", "i")))
        self.assertEqual(self.apply(Reassign("t", 0, ("n4", "n2"))), {})
        info = self.info()
        self.assertEqual((info.replicas, info.goal), (("n1", "n2", "n3"), ("n4", "n2")))
        self.assertEqual((moves.adding(info), moves.removing(info)), (("n4",), ("n1", "n3")))
        self.assertEqual(info.hosts, ("n4", "n2", "n1", "n3"))
        self.assertEqual(len(info.founders), 3, "some of them may not have made their replicas yet")
        self.assertEqual(ClusterState.decode(self.state.encode()).encode(), self.state.encode())
        self.assertEqual(self.apply(FinishReassign(info.group, ("n1", "n2", "n3")))["kind"], "NoReassignment")
        self.assertEqual(self.apply(FinishReassign(info.group, ("n4", "n2"))), {})
        self.assertEqual((self.info().replicas, self.info().hosts), (("n4", "n2"), ("n4", "n2")))
        self.assertEqual(self.info().founders, (), "a disk that comes now must not take itself for a first voter's")
        self.assertEqual(self.apply(FinishReassign(info.group, ("n4", "n2")))["kind"], "NoReassignment")

    def test_and_back(self) -> None:
        """If this failed, a reassignment could not be given up, or would leave a voter nobody asked for."""
        self.apply(Reassign("t", 0, ("n4", "n5")))
        self.assertEqual(self.apply(Reassign("t", 0, ())), {})
        info = self.info()
        self.assertEqual((info.goal, info.leaving, info.settled), (("n1", "n2", "n3"), ("n4", "n5"), False))
        self.assertEqual(self.apply(FinishReassign(info.group, ("n1", "n2", "n3"))), {})
        self.assertTrue(self.info().settled)
        self.assertEqual(self.apply(Reassign("t", 0, ()))["kind"], "NoReassignment")

    def test_another_instead(self) -> None:
        """If this failed, a second reassignment would lose track of the nodes that the first brought in."""
        self.apply(Reassign("t", 0, ("n4", "n2")))
        self.apply(Reassign("t", 0, ("n5", "n2")))
        info = self.info()
        self.assertEqual((info.leaving, set(info.hosts)), (("n4",), set(NODES)))

    def test_order_only(self) -> None:
        """If this failed, a change of the preferred leader would look like a move of data."""
        self.assertEqual(self.apply(Reassign("t", 0, ("n3", "n1", "n2"))), {})
        self.assertEqual((self.info().replicas, self.info().settled), (("n3", "n1", "n2"), True))
        self.assertNotEqual(self.info().founders, ())

    def test_refused(self) -> None:
        """If this failed, a replica could be asked for on a node that does not exist."""
        for command, kind in (
            (Reassign("nobody", 0, ("n1",)), "UnknownTopic"),
            (Reassign("t", 7, ("n1",)), "UnknownTopic"),
            (Reassign("t", -1, ("n1",)), "UnknownTopic"),
            (Reassign("t", 0, ("n9",)), "InvalidPlacement"),
            (Reassign("t", 0, ("n1", "n1")), "InvalidPlacement"),
            (FinishReassign(99, ("n1",)), "UnknownTopic"),
            (AddPartitions("nobody", 2, ((0, ("n1",)),)), "UnknownTopic"),
            (AddPartitions("t", 3, ((0, ("n1",)),)), "PartitionsChanged"),
            (AddPartitions("t", 2, ()), "PartitionsChanged"),
            (AddPartitions("t", 2, ((0, ("n9",)),)), "InvalidPlacement"),
        ):
            self.assertEqual(self.apply(command)["kind"], kind, command)

    def test_more_partitions(self) -> None:
        """If this failed, added partitions would share groups with others, or be found under no topic."""
        self.assertEqual(self.apply(AddPartitions("t", 2, ((0, ("n4",)), (0, ("n5",)))))["groups"], [3, 4])
        self.assertEqual([partition.group for partition in self.state.topics.topics["t"].partitions], [1, 2, 3, 4])
        self.assertEqual(self.state.topics.by_group[4], ("t", 3))
        self.assertEqual(len(self.state.topics.by_id["t"].partitions), 4)
        self.apply(DeleteTopic("t"))
        self.assertEqual(self.state.topics.by_group, {})

    @in_tier("gate")
    @given(st.lists(st.one_of(places, st.none(), st.just(True)), max_size=12))
    def test_no_replica_is_forgotten(self, wishes: list[tuple[str, ...] | bool | None]) -> None:
        """If this failed, some node would hold files of a replica for ever, or drop those it still needs.

        A tuple asks for replicas, None gives up, True is the group's report that it has come to the goal.
        """
        info, members = PartitionPlacement(1, ("n1", "n2", "n3")), {"n1", "n2", "n3"}
        for wish in wishes:
            if isinstance(wish, tuple):
                info = moves.asked(info, wish)
                members |= set(wish)  # the group may have got as far as that
            elif wish is None:
                info = moves.given_up(info)
            else:
                info = moves.reached(info, info.goal) or info
                members = set(info.goal) if info.settled else members
            self.assertLessEqual(members, set(info.hosts))
            self.assertLessEqual(set(info.goal), set(info.hosts))
            if info.settled:
                self.assertEqual(set(info.hosts), set(info.replicas))
