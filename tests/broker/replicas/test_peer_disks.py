"""A leader refuses the batches that full disks would keep from being acknowledged."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.appends import ReplicasUnreachable
from nebula.broker.replicas.environment import CONTROLLER
from nebula.model import DiskFull, Position
from nebula.raft import messages as m
from nebula.records.control import TransactionEnd, end_batch
from tests.broker.replicas.test_pauses import N1, N2, N3, Three
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.scene import Scene
from tests.support.tiers import in_tier

TIER = "quick"


class RefusalTests(SynchronousTestCase):
    """n1 leads a group of three, and has disk space."""

    def setUp(self):
        self.node = Three()
        self.replica = self.node.elect()
        for follower in N2, N3:
            self.node.hear(follower, m.AppendReply(1, Position(1, 0), 0))
        self.node.run()
        self.disks = self.node.peer_disks

    def fill(self, *names):
        for name in names:
            self.disks.update(name, True)

    def assert_refused(self, error, call):
        refusal = self.assertRaises(error, call)
        self.assertEqual(self.replica.end, Position(1, 0))
        return str(refusal)

    def test_a_full_majority(self):
        """If this failed, each retry of a producer that times out would be stored when there is space again."""
        self.fill("n2", "n3")
        self.assertIn("n2 and n3", self.assert_refused(DiskFull, self.node.publish))

    def test_a_transaction_ends(self):
        """If this failed, an open transaction would hold its readers back for as long as the disks are full."""
        self.fill("n2", "n3")
        self.replica.appends.end_transaction(end_batch(7, 0, TransactionEnd(True, 0), 0), lambda *_outcome: None)
        self.node.run()
        self.assertEqual(self.replica.end, Position(1, 1))

    def test_one_full_follower_and_one_that_is_down(self):
        """If this failed, batches would be appended that the only running follower cannot store."""
        self.fill("n2")
        self.node.presence.died("n3")
        self.assert_refused(DiskFull, self.node.publish)

    def test_full_followers_that_are_silent(self):
        """If this failed, a pause of the followers would let a batch in, which its producer later sends again."""
        self.fill("n2", "n3")
        self.patch(self.node.presence, "reached", lambda _voter: False)
        self.assert_refused(DiskFull, self.node.publish)

    def test_a_majority_with_space(self):
        """If this failed, one full disk would stop a partition, or writes would not resume."""
        self.fill("n2", "n3", "n4")
        self.disks.update("n3", False)
        self.node.publish()
        self.assertEqual(self.replica.end, Position(1, 1))

    def test_min_insync_replicas_above_the_majority(self):
        """If this failed, batches would be committed and never acknowledged, so producers would repeat them."""
        self.replica.configure(segment_bytes=1 << 20, min_durable=3, caching=False)
        self.fill("n3")
        self.assert_refused(ReplicasUnreachable, self.node.publish)

    def test_the_controller_continues(self):
        """If this failed, no topic could be deleted to free the disks."""
        self.fill("n2", "n3")
        controller = self.node.replicas.open(CONTROLLER, "controller", (N1, N2, N3), None, 1 << 20)
        self.assertEqual(self.disks.blocking(controller), [])


@in_tier("gate")
class WholeNodeTests(SynchronousTestCase):
    def test_the_fast_path_appends_nothing(self):
        """If this failed, hellos would not reach the refusal, or the fast path would accept batches in spite of it."""
        with mock.patch.multiple(reactor, WITH_FAST_PATH=1.0, UNREST=(0.0,)), Scene() as scene:
            topic = scene.create("orders")
            leader = scene.leader_of(topic)
            for _ in range(10):
                scene.publish(topic)
                scene.run_for(0.1)
            followers = [each for each in scene.members.values() if each is not leader]
            for follower in followers:
                follower.machine.files.capacity = follower.machine.files.used()
                follower.node.space.ran_out()
            scene.run_for(1.5)
            replica = scene.replica(leader.name, topic)
            end = replica.end
            scene.writer.publish(topic)
            scene.run_for(1.0)
            self.assertEqual((replica.leads, replica.end), (True, end))
            scene.heal()
            self.assertEqual((scene.acks, replica.end.offset), (11, end.offset + 1))
