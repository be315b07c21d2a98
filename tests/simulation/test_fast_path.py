"""Whole nodes whose records go by lanes, and the moments at which a lane must not go on."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.network.peers import PeerProtocol
from nebula.broker.replicas.fast_path import FastPath
from nebula.testing.storm.topics import OperatedTopic
from tests.native.test_functions import compiled_extension
from tests.simulator.cluster import reactor
from tests.simulator.cluster.files import SYNC_S, UNLIMITED
from tests.simulator.cluster.member import Member
from tests.simulator.cluster.scene import Scene
from tests.simulator.cluster.world import BusyWorld


def fast_path_of(member: Member) -> FastPath:
    assert member.node is not None and member.node.peers.fast_path is not None
    return member.node.peers.fast_path


class LaneTests(SynchronousTestCase):
    """Three nodes with lanes, of which Python takes nothing back without a reason."""

    def setUp(self) -> None:
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(reactor, "WITH_FAST_PATH", 1.0)

    @contextmanager
    def steady(self, **configs: str) -> Iterator[tuple[Scene, OperatedTopic, Member, list[Member]]]:
        """A topic whose next publish goes by lanes on all nodes; its leader, and its followers."""
        self.patch(reactor, "UNREST", (0.0,))
        with Scene() as scene:
            topic = scene.create("t", **configs)
            leader = scene.leader_of(topic)
            for _ in range(10):
                scene.publish(topic)
            self.assertGreater(fast_path_of(leader).produces, 3)
            self.assertTrue(all(fast_path_of(member).partitions.attached for member in scene.members.values()))
            yield scene, topic, leader, [member for member in scene.members.values() if member is not leader]

    def test_busy_worlds(self) -> None:
        """If this failed, a lane that meets a fault, or is taken back at some moment, would lose or double a record."""
        for seed in range(2):
            BusyWorld(seed, 1.0).run()

    def test_slow_disks(self) -> None:
        """If this failed, a lane would acknowledge what is not on a majority's disks yet, or go on syncing a slow disk by itself."""
        with self.steady() as (scene, topic, leader, followers):
            for slow in (followers, [leader, followers[0]], [leader]):
                for member in scene.members.values():
                    member.machine.files.sync_s = 0.05 if member in slow else SYNC_S
                before = fast_path_of(leader).produces
                for _ in range(25):
                    scene.publish(topic)
                self.assertGreater(fast_path_of(leader).produces, before + 10)
            assert leader.node is not None
            self.assertLessEqual(leader.node.data.log_syncs.in_place()[0], 0)

    def test_full_disks(self) -> None:
        """If this failed, batches that a lane took and could not write would be lost, or stored twice, or end the node."""
        for leads in (True, False):
            with self.steady() as (scene, topic, leader, followers):
                full = leader if leads else followers[0]
                full.machine.files.capacity = full.machine.files.used() + 30
                scene.writer.publish(topic)
                scene.run_for(0.02)
                self.assertTrue(
                    full.node is not None and full.node.space.full and not fast_path_of(full).partitions.attached
                )
                scene.run_for(1.0)
                full.machine.files.capacity = UNLIMITED
                scene.publish(topic, 5)
                self.assertEqual(scene.writer.failed, {})

    def test_failing_disks(self) -> None:
        """If this failed, lanes would acknowledge records after a sync that failed (durability rule 3)."""
        with self.steady() as (scene, topic, leader, followers):
            for member in (leader, followers[0]):
                member.machine.files.failing = member.machine.files.excused = True
            nodes, acks = [leader.node, followers[0].node], scene.acks
            scene.writer.publish(topic)
            scene.run_for(0.05)
            self.assertEqual(([node and node.exit_code for node in nodes], scene.acks), ([5, 5], acks))

    def test_a_leader_that_is_cut_off(self) -> None:
        """If this failed, the answers that wait in a lane would never leave, or count as true by the next leader's commit."""
        with self.steady() as (scene, topic, leader, followers):
            here = leader.machine.address
            for other in (member.machine.address for member in followers):
                scene.network.cuts |= {(here, other), (other, here)}
            scene.writer.publish(topic)
            scene.run_for(0.02)
            self.assertEqual((len(fast_path_of(leader).clients), scene.writer.waiting), (1, 1))
            scene.wait(
                "the record is stored", lambda: not (scene.writer.waiting or fast_path_of(leader).partitions.led)
            )
            self.assertEqual(scene.writer.failed, {})

    def test_a_follower_that_is_away(self) -> None:
        """If this failed, a partition would leave its lane for as long as one node is down, or that node would never catch up."""
        with self.steady() as (scene, topic, leader, followers):
            followers[0].kill()
            before = fast_path_of(leader).produces
            for _ in range(40):
                scene.publish(topic, 3)
            self.assertGreater(fast_path_of(leader).produces, before + 20)

    def test_links_that_the_kernel_cannot_use(self) -> None:
        """If this failed, each publish would wait for a heartbeat where the kernel can read clients and cannot write to other nodes."""
        self.patch(PeerProtocol, "endpoint", lambda _self: None)
        with Scene() as scene:
            topic = scene.create("t")
            scene.publish(topic)
            began = scene.clock.now
            for _ in range(20):
                scene.publish(topic)
            self.assertLess(scene.clock.now - began, 0.5)

    def test_configs(self) -> None:
        """If this failed, topics as production has them would go the slow way, or what a page cache has would never be synced."""
        with self.steady(min_insync_replicas="2"):
            pass
        self.patch(Scene, "acknowledged", lambda *_: None)  # it promises no disk
        with self.steady(write_caching="true") as (scene, topic, _leader, _followers):
            scene.run_for(2.0)
            logs = [replica.log for name in scene.members if (replica := scene.replica(name, topic))]
            self.assertEqual([log.persisted.offset for log in logs], [10] * 3)
