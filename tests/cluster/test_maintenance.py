"""Drained nodes and recreated partitions in the cluster's state."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.commands import (
    AddPartitions,
    Command,
    CreateTopic,
    Reassign,
    RecreatePartition,
    RegisterNode,
    SetDrained,
    UnregisterNode,
)
from nebula.cluster.state import ClusterState
from nebula.levels import OLDEST
from nebula.model import Voter

TIER = "quick"


class MaintenanceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.state = ClusterState()
        for name in ("n1", "n2", "n3"):
            self.apply(RegisterNode(name, "old", "h", 1, founded=OLDEST))
        self.apply(CreateTopic("t", "1" * 32, ((0, ("n2",)), (0, ("n1", "n2")))))

    def apply(self, command: Command) -> str | None:
        """Apply a command, pass the state through a snapshot, and return the kind of refusal."""
        outcome = self.state.carry_out(command)
        self.state = ClusterState.decode(self.state.encode())
        return outcome.get("kind")

    def test_a_drained_node_gets_no_replicas(self) -> None:
        """If this failed, a node that the operator is about to stop would get replicas again,
        or stay drained after it was put back."""
        self.apply(SetDrained("n2", True))
        self.apply(RegisterNode("n2", "old", "h", 2))
        placements = (
            CreateTopic("u", "2" * 32, ((0, ("n2",)),)),
            AddPartitions("t", 2, ((0, ("n2",)),)),
            Reassign("u", 0, ("n1", "n2")),
        )
        self.assertEqual([self.apply(placement) for placement in placements[:2]], ["InvalidPlacement"] * 2)
        self.assertIsNone(self.apply(Reassign("t", 1, ("n3", "n2"))), "it may keep a replica for now")
        self.apply(SetDrained("n2", False))
        self.assertEqual([self.apply(placement) for placement in placements], [None] * 3)

    def test_one_node_stays_active(self) -> None:
        """If this failed, the controller could be left without voters, or a removed node would come back drained."""
        self.assertEqual(
            [self.apply(SetDrained(name, True)) for name in ("n1", "n2", "n3", "n4")],
            [None, None, "NodeInUse", "UnknownNode"],
        )
        self.assertEqual(self.apply(UnregisterNode("n3")), "NodeInUse")
        for command in (
            SetDrained("n1", False),
            SetDrained("n3", True),
            UnregisterNode("n3"),
            RegisterNode("n3", "new", "h", 1),
        ):
            self.assertIsNone(self.apply(command))
        self.assertEqual(self.state.active_nodes, ["n1", "n3"])

    def test_recreate(self) -> None:
        """If this failed, a repeated or outdated command would erase the records of a partition that works again."""
        self.apply(RegisterNode("n2", "new", "h", 1))
        lost, healthy = self.state.topics.topics["t"].partitions
        self.assertEqual(self.apply(RecreatePartition(lost.group, ("n1",), 50)), "InvalidPlacement")
        command = RecreatePartition(lost.group, ("n2",), 50)
        self.assertEqual([self.apply(command), self.apply(command)], [None, "UnknownTopic"])
        new, unchanged = self.state.topics.topics["t"].partitions
        self.assertEqual((new.founders, new.term, unchanged), ((Voter("n2", "new"),), 50, healthy))
