"""Scenes of whole nodes: moments that random faults rarely meet, and that a rule of the product is there for."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.host import TICK_CALM, TICK_IDLE
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.files import SYNC_S
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.cluster.users import GroupReader

TIER = "gate"

ASLEEP_S = 1.5
"""An idle partition sleeps after this time at the latest."""
SLOW_S = 0.3
"""How long a sync takes on a slow disk, about."""


class CalmTests(SynchronousTestCase):
    """Nodes tick seldom while all is well."""

    def test_a_new_data_directory_is_durable(self) -> None:
        """If this failed, a power failure could take a new node's whole data directory, with acknowledged records."""
        with Scene() as scene:
            for member in scene.members.values():
                self.assertIn("data", member.machine.files.root.durable)

    def test_few_ticks_and_a_quick_fail_over(self) -> None:
        """If this failed, idle nodes would be busy with their timers,
        or followers that tick seldom would all stand at once."""
        for seed in range(3):
            with Scene(seed) as scene:
                topic = scene.create("t")
                scene.run_for(2 * ASLEEP_S)
                nodes = [member.node for member in scene.members.values() if member.node is not None]
                self.assertEqual([(len(node.replicas.active), node.host.pause) for node in nodes], [(1, TICK_IDLE)] * 3)
                self.assertTrue(any(node.gossip.cluster.rest() > TICK_IDLE for node in nodes))
                for _ in range(5):
                    scene.publish(topic)
                    scene.run_for(0.03)
                leader = scene.leads(topic)
                pauses = [TICK_CALM if node.identity.node == leader else TICK_IDLE for node in nodes]
                self.assertEqual([node.host.pause for node in nodes], pauses)
                scene.members[leader].kill()
                scene.run_for(0.1)
                self.assertNotIn(scene.leads(topic), ("", leader))


class DurabilityTests(SynchronousTestCase):
    """Acknowledged writes are on disk."""

    def test_slow_disks(self) -> None:
        """If this failed, a record would be acknowledged that a power cut can take from a majority."""
        self.patch(reactor, "WITH_FAST_PATH", 0.0)  # the fast path has a test of its own
        with Scene() as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            first, second = (member for member in scene.members.values() if member is not leader)
            for slow in ((first, second), (leader, first)):
                for member in scene.members.values():
                    member.machine.files.sync_s = SLOW_S if member in slow else SYNC_S
                for _ in range(4):
                    scene.publish(topic)


class LostDiskTests(SynchronousTestCase):
    """Nodes that come back with an empty disk."""

    def test_the_leader_of_a_sleeping_partition(self) -> None:
        """If this failed, a partition would stay without leader,
        because its old one is there again and knows nothing."""
        with Scene() as scene:
            topic = scene.create("t")
            scene.publish(topic, 5)
            scene.run_for(ASLEEP_S)
            leader = scene.leader_of(topic)
            leader.away_s = 0.001, 0.001  # others hear of its end and of its return at once
            leader.wipe(quietly=False)
            scene.wait("another node leads", lambda: scene.leads(topic) not in ("", leader.name), 10.0)

    def test_a_new_disk_that_fails_while_joining(self) -> None:
        """If this failed, a node that could not store its cluster's id would run on without ever opening a replica."""
        with Scene() as scene:
            member = scene.members["n3"]
            member.wipe()
            member.start()
            node = member.node
            assert node is not None and not node.identity.cluster
            member.machine.files.failing = member.machine.files.excused = True
            scene.wait("the node ends", lambda: member.node is not node, 10.0)
            self.assertEqual(node.exit_code, 5)


class GroupTests(SynchronousTestCase):
    """Consumer groups."""

    def test_a_group_that_is_behind(self) -> None:
        """If this failed, retention would delete what a group has still to read."""
        with Scene() as scene:
            topic = scene.create("t", segment_bytes="1024", retention_bytes="2000")
            reader = GroupReader(scene, "reader")
            for _ in range(2):
                scene.publish(topic)
                scene.do(reader.read_for(topic, 1.0))
            for _ in range(20):
                scene.publish(topic, 2)
            scene.run_for(2.0)  # time for retention
            scene.do(reader.read_for(topic, 1.0))
