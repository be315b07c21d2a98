"""Simulated nodes with cut links or hung disks, in scenes that need much simulated time."""

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.fitness.checks import DEAD_DISK_S
from tests.broker.health.fitness.test_fitness import RowCase, cut, failed, others
from tests.support.simulator.cluster import cluster
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.partial import PartialFailureWorld, Prober
from tests.support.simulator.cluster.scene import Scene

TIER = "full"


def hang_syncs(scene, member, seconds):
    member.node.data.log_syncs.synced_in_place([(0.45, 1)], None)  # the next syncs run on the thread
    member.machine.hang_syncs(seconds)


class RowTests(RowCase):
    """A leader fails one check."""

    def test_an_idle_node_with_a_hung_disk_hands_over_and_is_not_live(self) -> None:
        """If this failed, a node whose syncs never return would lead, count as in sync, and never be restarted."""
        with Scene() as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            scene.run_for(1.0)
            hang_syncs(scene, leader, DEAD_DISK_S + 15)
            self.taken_over(scene, topic, leader, "syncs", 14.0)
            scene.run_for(2.0)
            (described,) = scene.do(scene.admin.describe_topic("t", offsets=False))
            self.assertNotIn(int(leader.name[1:]), described.partitions[0].isr)
            self.assertEqual(leader.node.health.alive(), "")
            scene.wait("the node is not live", leader.node.health.alive, DEAD_DISK_S, every=100)
            scene.wait("the leadership returns", lambda: scene.leads(topic) == leader.name, 40.0, every=100)

    def test_a_node_with_a_slow_disk_hands_over_and_does_not_count(self) -> None:
        """If this failed, `doctor` would call a node safe to stop, although each write would then take seconds."""
        with PartialFailureWorld(1) as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            scene.run_for(1.0)
            leader.machine.files.latency_s = 3.0
            self.taken_over(scene, topic, leader, "slow_syncs", 15.0)
            scene.run_for(2.0)
            report = scene.ask(scene.leader_of(topic), "cluster")
            self.assertEqual(
                report["verdict"]["text"], f"The disk of {leader.name} is slow: its latest fsync took 3.0 s."
            )
            self.assertEqual([row["node"] for row in report["nodes"] if row["may_stop"]], [leader.name])
            leader.machine.files.latency_s = 0.0
            scene.wait("the leadership returns", lambda: scene.leads(topic) == leader.name, 40.0, every=100)

    def test_nodes_whose_disks_are_all_slow_stay_fit(self) -> None:
        """If this failed, too much load would take all nodes out of their load balancer."""
        with PartialFailureWorld(1) as scene:
            scene.create("t")
            scene.run_for(3.0)
            for member in scene.members.values():
                member.machine.files.latency_s = 1.5
                member.node.data.log_syncs.synced_in_place([(1.5, 1)], None)
            scene.run_for(10.0)
            self.assertEqual([failed(peer) for peer in scene.members.values()], [[], [], []])
            self.assertIn("is slow", scene.ask(scene.members["n1"], "cluster")["verdict"]["text"])
            for member in scene.members.values():
                member.machine.files.latency_s = 0.0

    def test_a_longer_election_timeout_suits_disks_that_are_all_slow(self) -> None:
        """If this failed, the manual's remedy would leave partitions without a leader while all syncs take a second."""
        self.patch(cluster, "NodeSettings", partial(cluster.NodeSettings, election_timeout=4.0))
        with PartialFailureWorld(1) as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            for member in scene.members.values():
                member.machine.files.latency_s = 1.0
            scene.run_for(12.0)
            leader.machine.process.stand_still()
            replicas = [scene.replica(peer.name, topic) for peer in others(scene, leader)]
            scene.wait("another node leads", lambda: any(replica.serving for replica in replicas), 30.0, every=20)
            for member in scene.members.values():
                member.machine.files.latency_s = 0.0

    def test_one_long_sync_is_no_slow_disk(self) -> None:
        """If this failed, a single pause of a busy disk would move all leaderships."""
        with Scene() as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            hang_syncs(scene, leader, 4.5)
            scene.writer.publish(topic)
            for _ in range(10):
                scene.run_for(1.0)
                self.assertEqual(failed(leader), [])


class CutLinkTests(SynchronousTestCase):
    """The responses of nodes to clients and to each other while links are cut."""

    def test_an_announcement_that_its_relay_has_lost_is_repeated(self) -> None:
        """If this failed, a node would never learn of a leader behind a cut link, and its transactions would stall."""
        with Scene(size=5) as scene:
            topic = scene.create("t", on=("n2", "n3", "n4"))
            old, outsider = scene.leader_of(topic), scene.members["n1"]
            successors = [member for member in others(scene, old) if scene.replica(member.name, topic)]
            cut(scene, outsider, *successors)
            scene.run_for(8.0)
            for successor in successors:
                successor.node.fitness.links._known["n1"].relay = old.name
                successor.node.peers.relays["n1"] = successor.node.peers.relays["n1"]._replace(through=old.name)
            old.away_s = NEVER
            old.kill()
            scene.wait("another node leads", lambda: scene.leads(topic))
            group, leader = scene.replica(scene.leads(topic), topic).group, scene.leads(topic)
            scene.wait("n1 knows the leader", lambda: outsider.node.view.leader(group)[0] == leader, 8.0, every=20)
            old.start()

    def test_the_packet_size_is_blamed_if_only_the_peers_send_large_packets(self) -> None:
        """If this failed, a node that only receives large packets would report a failed network, and never the MTU."""
        with PartialFailureWorld(1) as scene:
            scene.do(scene.admin.create_topic("probes", 3, 3))
            scene.prober = Prober(scene)
            scene._probe("before the fault")
            victim = scene.members["n3"]
            scene.network.small_packets |= {path[::-1] for path in scene._paths(victim)}
            scene._probe("when the fault begins")
            findings = victim.node.fitness.findings
            scene.wait("the packet size is blamed", lambda: "large packets" in str(findings()), 30.0, every=20)
            self.assertEqual(victim.node.fitness.links.cut, [])
            scene.network.small_packets.clear()

    def test_a_transaction_does_not_wait_for_an_isolated_node(self) -> None:
        """If this failed, calls to the former coordinator or leader would stall transactions for ten seconds."""
        world = PartialFailureWorld(4)
        with world as scene:
            scene.do(scene.admin.create_topic("probes", 3, 3))
            scene.prober = Prober(scene)
            scene._probe("before the fault")
            scene.run_for(3.0)
            node = scene.members["n1"].node
            coordinator = scene.members[node.view.leader(node.broker.transactions.locate("prober")[1])[0]]
            cut(scene, coordinator, *others(scene, coordinator))
            self.assertLess(scene._probe("after the cut"), 8.0)


class DiagnosisTests(SynchronousTestCase):
    """Two worlds of `tests.support.simulator.cluster.partial`. `test_partial_failures.py` runs all faults."""

    def test_a_hung_disk_is_named(self) -> None:
        """If this failed, `doctor` would say that everything works, and allow a stop that ends all writes."""
        PartialFailureWorld(1, "hung_syncs").run()
