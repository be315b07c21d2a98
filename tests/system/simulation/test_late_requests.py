"""Requests that wait in the socket of a paused node while their client repeats them elsewhere."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka import api_table
from nebula.broker.replicas.environment import CONTROLLER
from tests.support.simulator.cluster.scene import Scene

TIER = "gate"


def pause_the_controller(scene):
    """Make the admin client send all changes to the controller first, pause that node, and return its process."""
    cluster = scene.admin._core.cluster
    addresses = cluster.addresses
    cluster.addresses = lambda _first=-1: addresses(cluster.metadata.controller)  # configs go to any node
    scene.do(scene.admin.create_topic("t", 1, 3))
    # A request reaches the paused node's socket only over a connection that is already open.
    scene.do(scene.admin.alter_topic_configs("t", {"retention.ms": None}))
    process = scene.members[scene.members["n1"].node.view.leader(CONTROLLER)[0]].machine.process
    process.stand_still()
    return process


def topics(scene):
    return [member.node.view.topic("t") for member in scene.members.values()]


class AbandonedChangeTests(SynchronousTestCase):
    def test_an_abandoned_deletion_leaves_the_recreated_topic(self):
        with Scene() as scene:
            process = pause_the_controller(scene)
            scene.do(scene.admin.delete_topic("t"))
            scene.do(scene.admin.create_topic("t", 2, 2))
            process.go_on()
            scene.run_for(10.0)
            self.assertEqual([topic and len(topic.partitions) for topic in topics(scene)], [2, 2, 2])

    def test_an_abandoned_change_of_a_config_leaves_the_later_value(self):
        with Scene() as scene:
            process = pause_the_controller(scene)
            for value in ("1000", "-1"):
                scene.do(scene.admin.alter_topic_configs("t", {"retention.ms": value}))
            process.go_on()
            scene.run_for(10.0)
            self.assertEqual([topic.configs["retention.ms"] for topic in topics(scene)], 3 * ["-1"])

    def test_a_change_is_made_if_its_client_still_waits(self):
        with Scene() as scene:
            processes = [member.machine.process for member in scene.members.values()]
            scene.do(scene.admin.create_topic("t", 1, 3))
            for process in processes:
                process.stand_still()
                scene.clock.later(1.5, process.go_on)
            with mock.patch.object(api_table, "CloseConnection", side_effect=AssertionError("it was dropped")):
                scene.do(scene.admin.delete_topic("t"))
            scene.run_for(1.0)
            self.assertEqual(topics(scene), [None, None, None])
            self.assertEqual([member.node.replicas.pauses for member in scene.members.values()], [1, 1, 1])
