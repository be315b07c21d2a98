"""Replicas that a node need not hold any more: deleted once the controller's leader says so, but for what it leads."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.replica_removal import ReplicaRemoval
from nebula.cluster.commands import CreateTopic, DeleteTopic, FinishReassign, Reassign, RegisterNode
from nebula.model import NebulaError
from nebula.storage import CorruptLog
from tests.broker.control.test_controller import Alone
from tests.support.simulator.calls import calls_through
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"


class ReplicaRemovalTests(SynchronousTestCase):
    """A node that is the controller's leader itself."""

    def setUp(self) -> None:
        self.alone = Alone(SimulatedDisk())
        self.alone.do(RegisterNode("n1", "disk-1", "h", 1), RegisterNode("n2", "disk-1", "h", 2))
        self.alone.do(CreateTopic("t", "t", ((0, ("n1",)),)))
        self.leaving = ReplicaRemoval(self.alone.replicas, calls_through(self.ask))

    def ask(self, name: str, method: str, params: Any) -> Deferred[Any]:
        """Stand in for a call to a peer. The cluster has no other node."""
        return fail(NebulaError(name))

    def tick(self) -> None:
        self.leaving.tick(self.alone.controller)

    def test_a_leading_replica_stays(self) -> None:
        """If this failed, the only replica could be deleted after a node with an outdated goal has moved the group back
        to it."""
        replica = self.alone.replicas.groups[1]
        self.alone.do(Reassign("t", 0, ("n2",)), FinishReassign(1, ("n2",)))
        self.tick()
        self.assertTrue(replica.leads)
        self.assertIn(1, self.alone.replicas.groups)
        replica.raft.become_follower(replica.raft.term, None)
        self.tick()
        self.assertNotIn(1, self.alone.replicas.groups)

    def test_the_schedule_of_disk_scans(self) -> None:
        """If this failed, a node would list its whole disk again and again while a topic with many
        partitions is made."""
        self.tick()
        self.leaving.applied(FinishReassign(1, ("n1", "n2")))
        self.assertFalse(self.leaving.due)
        self.leaving.applied(FinishReassign(1, ("n2",)))
        self.assertTrue(self.leaving.due)

    def test_a_replica_that_is_moved_back_stays(self) -> None:
        """If this failed, a partition that is moved back while its old replica is given up would lack one replica
        until a restart."""
        replica, controller = self.alone.replicas.groups[1], self.alone.controller
        self.alone.do(Reassign("t", 0, ("n2",)), FinishReassign(1, ("n2",)))
        replica.raft.become_follower(replica.raft.term, None)
        answer: Deferred[Any] = Deferred()
        self.leaving = ReplicaRemoval(self.alone.replicas, calls_through(lambda *_: answer))
        elsewhere: Any = SimpleNamespace(
            state=controller.state, knows_all=False, leader="n2"
        )  # another node leads the controller
        self.leaving.tick(elsewhere)
        self.alone.do(Reassign("t", 0, ("n1", "n2")))
        replica.raft.become_follower(replica.raft.term, None)
        answer.callback([1])
        self.assertIs(self.alone.replicas.groups.get(1), replica)

    def test_replicas_of_deleted_topics_are_removed(self) -> None:
        """If this failed, files of a deleted topic would stay for as long as their node leads it."""
        self.alone.controller._on_applied = lambda _command, _outcome: None
        self.alone.do(DeleteTopic("t"))
        self.assertTrue(self.alone.replicas.groups[1].leads)
        self.tick()
        self.assertNotIn(1, self.alone.replicas.groups)

    def test_corrupt_replicas_are_removed_too(self) -> None:
        """If this failed, the files of a replica that was moved away while it was repaired would stay until the
        node's next start."""
        replicas = self.alone.replicas
        replica = replicas.groups[1]
        replica.raft.become_follower(replica.raft.term, None)
        self.alone.do(Reassign("t", 0, ("n2",)), FinishReassign(1, ("n2",)))
        replicas.give_up(replica, CorruptLog("rot"))
        self.assertEqual((1 in replicas.groups, 1 in replicas.held()), (False, True))
        self.tick()
        self.assertNotIn(1, replicas.held())

    def test_only_confirmed_followers_are_deleted(self):
        """If this failed, a replica would be deleted that the controller did not name, or that leads by now."""
        replicas, answer = {group: Mock(leads=False) for group in (2, 3, 4)}, Deferred()
        self.alone.do(CreateTopic("u", "u", ((0, ("n2",)),) * 3))
        held = Mock(me=self.alone.replicas.me, groups=replicas, held=replicas.keys)
        ReplicaRemoval(held, calls_through(lambda *_: answer)).tick(
            Mock(state=self.alone.state, knows_all=False, leader="n2")
        )
        replicas[3].leads = True
        answer.callback([2, 3])
        held.delete.assert_called_once_with(2)
