"""Nodes that are half alive: each row of the fitness table, and the limits of a handover."""

from functools import partial
from itertools import product
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.admin.console_users import http_caller
from nebula.broker.health.fitness import checks
from nebula.broker.health.fitness.checks import LINKS
from nebula.broker.health.fitness.recent_cuts import HOLD_S
from nebula.broker.kafka.connection import Caller
from nebula.broker.network import link_monitor
from nebula.broker.replicas import repair
from nebula.broker.replicas.environment import CONTROLLER
from nebula.client.core.connections.apis import FIND_COORDINATOR, METADATA
from nebula.raft.messages import Append
from nebula.storage import CorruptLog
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.partial import PartialFailureWorld
from tests.support.simulator.cluster.scene import Scene
from tests.support.simulator.file_system import UNLIMITED

TIER = "full"


def failed(member):
    return [check.name for check in member.node.fitness.failed]


def cut(scene, one, *others):
    for other in others:
        address, other_address = one.machine.address, other.machine.address
        scene.network.cuts |= {(address, other_address), (other_address, address)}


def others(scene, *members):
    return [member for member in scene.members.values() if member not in members]


def keeps_client(scene, member, api_key, body):
    """Whether a node keeps a client's connection open after this request."""
    calls, connection = member.node.broker.calls, Mock()
    request = SimpleNamespace(api_key=api_key, version=4, body=body)
    member.machine.process.later(0.0, lambda: calls.dispatch(request, Caller(connection, "test", "/127.0.0.1")))
    scene.run_for(1.5)
    return not connection.end_soon.called


def controller_of(scene):
    return next(member for member in scene.members.values() if member.node.replicas.groups[CONTROLLER].leads)


class RowCase(SynchronousTestCase):
    """The fixture of `RowTests`, here and in `test_unfit_nodes.py`."""

    def taken_over(self, scene, topic, leader, check, seconds=10.0):
        scene.wait("another node leads", lambda: scene.leads(topic) not in ("", leader.name), seconds, every=20)
        self.assertIn(check, failed(leader))

    def drop_messages(self, member, is_dropped):
        send = member.node.drain.send
        return self.patch(member.node.drain, "send", lambda *sent: None if is_dropped(*sent) else send(*sent))


class RowTests(RowCase):
    """A leader fails one check."""

    def test_a_node_with_a_full_disk_hands_over_to_one_with_space(self) -> None:
        """If this failed, one full disk would stop the writes to a third of all partitions."""
        with Scene() as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            leader.machine.files.capacity = leader.machine.files.used()
            leader.node.space.ran_out()
            self.taken_over(scene, topic, leader, "disk_space")
            leader.machine.files.capacity = UNLIMITED

    def test_a_stop_during_a_handover_leaves_no_timer(self) -> None:
        """If this failed, a test with an embedded cluster would sometimes end with an unclean reactor."""
        with Scene(size=1) as scene:
            (member,) = scene.members.values()
            fitness = member.node.fitness
            self.patch(fitness.handover, "tick", lambda: True)
            scene.run_for(2.5)
            timers = list(fitness._next_batches)
            self.assertTrue(any(timer.active() for timer in timers))
            fitness.stopping()
            self.assertFalse(any(timer.active() for timer in timers))

    def test_a_node_with_several_unreadable_replicas_hands_over_the_others(self) -> None:
        """If this failed, clients would meet the errors of a failing disk one partition after the other."""
        self.patch(repair, "FIRST_S", 4.0)
        with Scene() as scene:
            topic, damaged = scene.create("t"), scene.create("damaged", 3)
            leader = scene.leader_of(topic)
            for partition in range(3):
                leader.node.drain.stop_replica(scene.replica(leader.name, damaged, partition), CorruptLog("a test"))
            self.taken_over(scene, topic, leader, "reads", 3.5)

    def test_a_node_that_misses_the_controllers_log_hands_over_and_refuses_clients(self) -> None:
        """If this failed, a revoked ACL would stay in force on that node without a bound."""
        with Scene() as scene:
            topic, controller = scene.create("t", 3), controller_of(scene)
            scene.run_for(1.0)
            stale = next(member for member in others(scene, controller) if member.node.replicas.leading)
            patch = self.drop_messages(
                controller, lambda to, group, _message: (to.node, group) == (stale.name, CONTROLLER)
            )
            scene.do(scene.admin.alter_topic_configs("t", {"retention.ms": 10**9}))
            scene.wait("the node refuses clients", lambda: stale.node.server.connections.closed, 9.0, every=20)
            scene.wait("it leads nothing", lambda: not stale.node.replicas.leading, 1.5)
            self.assertEqual((failed(stale), len(stale.node.server.connections)), (["metadata"], 0))
            for partition in range(3):
                scene.publish(topic, 1, partition)
            patch.restore()
            scene.wait("it accepts clients", lambda: not stale.node.server.connections.closed, 10.0, every=20)

    def test_a_leader_whose_appends_vanish_steps_down(self) -> None:
        """If this failed, a leader that sends heartbeats and commits nothing would keep its partition indefinitely."""
        self.patch(reactor, "WITH_FAST_PATH", 0.0)
        with Scene() as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            group = scene.replica(leader.name, topic).group
            patch = self.drop_messages(
                leader, lambda _to, of, sent: of == group and type(sent) is Append and sent.run.size
            )
            scene.writer.publish(topic)
            self.taken_over(scene, topic, leader, "commits", 13.0)
            patch.restore()

    def test_the_third_node_leads_while_a_link_is_cut(self) -> None:
        """If this failed, one replica would fall behind, and one node would miss the controller's changes,
        while the cut lasts."""
        with Scene() as scene:
            scene.create("t", 3)
            controller = controller_of(scene)
            isolated, third = others(scene, controller)
            cut(scene, controller, isolated)
            led = third.node.replicas.groups.values()
            scene.wait("the third node leads all", lambda: all(replica.serving for replica in led), 7.0, every=20)
            self.assertEqual([failed(member) for member in (controller, isolated, third)], [["links"], ["links"], []])
            terms = [replica.term for replica in led]
            scene.run_for(12.0)
            self.assertEqual([replica.term for replica in led], terms)


class LimitTests(SynchronousTestCase):
    """The limits on the effects of a fitness check."""

    def test_no_handover_without_a_fitter_node(self) -> None:
        """If this failed, unfit nodes would pass leaderships around, and reads would stop with every election."""
        with Scene() as scene:
            topic = scene.create("t")
            for member in scene.members.values():
                member.machine.files.capacity = member.machine.files.used()
                member.node.space.ran_out()
            replica = scene.replica(scene.leader_of(topic).name, topic)
            term = replica.term
            scene.run_for(7.0)
            self.assertEqual([failed(peer) for peer in scene.members.values()], 3 * [["disk_space"]])
            self.assertEqual((replica.serving, replica.term), (True, term))

    def test_no_handover_to_an_unfit_node_that_could_be_elected(self) -> None:
        """If this failed, nodes whose disks store votes but fail reads would pass leaderships around."""
        with Scene() as scene:
            topic = scene.create("t")
            replica = scene.replica(scene.leader_of(topic).name, topic)
            term, patch = replica.term, self.patch(checks, "MAX_REPAIRS", -1)
            scene.run_for(5.0)
            self.assertEqual([failed(member) for member in scene.members.values()], 3 * [["reads"]])
            self.assertEqual((replica.serving, replica.term), (True, term))
            patch.restore()

    def test_records_flow_without_a_controller(self) -> None:
        """If this failed, the loss of the controller's quorum would stop partitions that still have theirs."""
        with Scene() as scene:
            topic = scene.create("t", on=["n1"])
            scene.publish(topic)
            gone = others(scene, scene.members["n1"])
            for member in gone:
                member.away_s = NEVER
                member.cut_power()
            scene.run_for(15.0)
            scene.publish(topic)
            self.assertEqual((scene.writer.failed, failed(scene.members["n1"])), ({}, []))
            for member in gone:
                member.start()

    def test_a_paused_peer_cuts_no_link(self) -> None:
        """If this failed, every pause or restart of a node would be reported as a network fault of the others."""
        with Scene() as scene:
            process = scene.members["n1"].machine.process
            process.stand_still()
            scene.clock.later(6.0, process.go_on)
            for _ in range(40):
                scene.run_for(0.25)
                self.assertEqual([failed(member) for member in scene.members.values()], [[], [], []])
                self.assertEqual([member.node.fitness.links.cut for member in scene.members.values()], [[], [], []])


class CutLinkTests(SynchronousTestCase):
    """The responses of nodes to clients and to each other while links are cut."""

    def test_calls_and_metadata_pass_through_a_third_node(self) -> None:
        """If this failed, transactions and queues on partitions that cannot move would stop while one link is cut."""
        with Scene() as scene:
            topic = scene.create("t", on=["n1"])
            first, two = scene.members["n1"], scene.members["n2"]
            group = scene.replica("n1", topic).group
            cut(scene, first, two)
            scene.run_for(13.0)
            self.assertEqual(
                scene.do(two.node.peers.call("n1", "ends", [group])),
                [[[group, scene.replica("n1", topic).high_watermark]]],
            )
            self.assertEqual(two.node.view.live_leader(group)[0], "n1")

    def test_a_link_that_heals_is_not_blamed_for_its_packet_size(self) -> None:
        """If this failed, NEB-1320 would point to the MTU while one connection recovers before the other, or never."""
        with Scene() as scene:
            first, network = scene.members["n1"], scene.network
            cut(scene, first, scene.members["n2"])
            scene.run_for(7.0)
            network.small_packets |= network.cuts
            network.cuts.clear()
            for _ in range(4):
                scene.run_for(1.0)
                self.assertIn("The network between n1 and n2 fails", first.node.fitness.failed[LINKS])
            scene.wait("the packet size is blamed", lambda: "large" in first.node.fitness.failed[LINKS], 10.0, every=20)
            network.small_packets.clear()
            scene.wait("the link is trusted", lambda: not first.node.fitness.links.cut, 10.0, every=20)
            scene.wait("the hold ends", lambda: not failed(first), HOLD_S + 2.0, every=20)

    def test_the_packet_size_is_blamed_while_large_calls_block_the_control_connection(self) -> None:
        with PartialFailureWorld(1) as world:
            world.create("orders", 3)
            first = world.members["n1"]
            world.lost_large_packets(first, first)
            for _ in range(35):
                for name, is_bulk in product(("n2", "n3"), (False, True)):
                    probe = partial(first.node.peers.channels(name)[is_bulk].calls.probe, large=True)
                    first.machine.process.later(0.0, probe)
                world.run_for(1.0)
            self.assertIn("loses large packets", first.node.fitness.failed[LINKS])

    def test_a_suspected_cut_makes_the_third_node_unsafe_to_stop(self) -> None:
        """If this failed, `doctor` could name a new cut, and call the only node that bridges it safe to stop."""
        with PartialFailureWorld(1) as world:
            world.create("orders", 3)
            world.run_for(3.0)
            first, second, third = world.members.values()

            def safe() -> list[str]:
                return [row["node"] for row in world.ask(third, "cluster")["nodes"] if row["may_stop"]]

            self.assertEqual(safe(), ["n1", "n2", "n3"])
            self.patch(link_monitor, "CONTROL_PROOFS", 1000)  # the cut stays unproven
            world.cut_link(first, second)
            world.run_for(3.5)
            self.assertNotIn("n3", safe())

    def test_an_unreachable_leader_makes_its_followers_unsafe_to_stop(self) -> None:
        """If this failed, `doctor` could report a node as missing, and count on it because it still leads."""
        with PartialFailureWorld(1) as world:
            world.create("orders", 1)
            *followers, leader = world.members.values()
            for member in followers:
                for replica in filter(lambda other_replica: other_replica.leads, member.node.replicas.groups.values()):
                    member.machine.process.later(0.0, partial(replica.members.transfer, leader.node.identity.me))
            world.wait(
                "n3 leads all",
                lambda: all(other_replica.serving for other_replica in leader.node.replicas.groups.values()),
                5.0,
            )
            world.cannot_be_dialled(leader, leader)
            for _ in range(8):
                world.run_for(0.5)
                rows = world.ask(followers[0], "cluster")["nodes"]
                self.assertEqual([row["node"] for row in rows if row["state"] != "up" or row["may_stop"]], ["n3"])

    def test_an_isolated_node_lists_all_brokers(self) -> None:
        """If this failed, clients that ask an isolated node first would forget the nodes that work."""
        with Scene() as scene:
            alone = scene.members["n2"]
            cut(scene, alone, *others(scene, alone))
            scene.run_for(13.0)
            listed = [
                len(member.node.broker.partitions.brokers(http_caller("", ""))) for member in scene.members.values()
            ]
            self.assertEqual((listed, alone.node.view.is_isolated), ([2, 3, 2], True))

    def test_clients_leave_an_isolated_node(self) -> None:
        """If this failed, a client could ask a node that misses the elections for a leader or a coordinator
        indefinitely."""
        for fault in ("isolation", "cannot_be_dialled"):
            with PartialFailureWorld(1) as world:
                world.create("orders", 3)
                world.do(world.admin.reset_group("billing", "orders", "earliest"))
                alone = world.members["n3"]
                getattr(world, fault)(alone, alone)
                world.run_for(9.0)
                for api_key, body in (
                    (METADATA, {"topics": [{"name": "orders"}], "allow_auto_topic_creation": False}),
                    (FIND_COORDINATOR, {"key": "billing", "key_type": 0, "coordinator_keys": ["billing"]}),
                ):
                    kept = [
                        name for name, member in world.members.items() if keeps_client(world, member, api_key, body)
                    ]
                    self.assertEqual(kept, ["n1", "n2"], (fault, api_key))

    def test_nodes_with_the_same_cut_exchange_no_leaderships(self) -> None:
        """If this failed, two nodes that lose their links to the third together would hold an election every 0.1 s."""
        with PartialFailureWorld(1) as world:
            topic = world.create("t", on=["n1", "n2", "n3"])
            world.run_for(3.0)
            replica = world.replica("n1", topic)
            term = replica.term
            world.cannot_be_dialled(world.members["n3"], world.members["n3"])
            world.run_for(9.0)
            self.assertEqual((replica.leads, replica.term), (True, term))

    def test_an_idle_partition_has_a_new_leader_within_two_seconds(self) -> None:
        """If this failed, the manual would understate the failover after a hung node."""
        with Scene() as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            scene.run_for(3.0)
            leader.machine.process.stand_still()
            rest = [scene.replica(member.name, topic) for member in others(scene, leader)]
            scene.wait("another node leads", lambda: any(replica.serving for replica in rest), 2.0)


class DiagnosisTests(SynchronousTestCase):
    """Two worlds of `tests.support.simulator.cluster.partial`. `test_partial_failures.py` runs all faults."""

    def test_a_cut_link_is_named(self) -> None:
        """If this failed, `doctor` would miss a cut link, or call the only node safe to stop that reaches both ends."""
        PartialFailureWorld(0, "cut_link").run()

    def test_a_hung_peer_leaves_the_others_ready(self) -> None:
        """If this failed, one hung node would make all nodes fail their readiness probes for ten seconds."""
        with PartialFailureWorld(1) as scene:
            scene.create("t", 3)
            scene.run_for(3.0)
            hung = controller_of(scene)
            hung.machine.process.stand_still()
            started_at = scene.clock.now
            self.assertEqual(scene.ask(others(scene, hung)[0], "ready")["missing"], [])
            self.assertLess(scene.clock.now - started_at, 2.5)

    def test_an_isolated_node_fails_its_readiness_check_promptly(self) -> None:
        """If this failed, `/readyz` of an isolated node would respond only after its calls to the
        leaders had timed out."""
        with PartialFailureWorld(1) as scene:
            scene.create("t", 3)
            scene.run_for(3.0)
            alone = controller_of(scene)
            scene.isolation(alone, alone)
            started_at = scene.clock.now
            self.assertIn("cut off from the majority", scene.ask(alone, "ready")["missing"][-1])
            self.assertLess(scene.clock.now - started_at, 2.5)

    def test_a_group_without_a_coordinator_is_not_called_missing(self) -> None:
        """If this failed, the console would say during an outage that a group does not exist."""
        with PartialFailureWorld(1) as scene:
            scene.create("__consumer_offsets", 3)
            scene.run_for(3.0)
            survivor = controller_of(scene)
            self.assertIn("There is no group", scene.ask(survivor, "groups/g").getErrorMessage())
            for member in others(scene, survivor):
                member.machine.process.stand_still()
            scene.run_for(15.0)
            self.assertIn("is unavailable", scene.ask(survivor, "groups/g").getErrorMessage())

    def test_an_acknowledgement_in_flight_is_no_alarm(self) -> None:
        """If this failed, `doctor` would report a replica as catching up because it is a few
        milliseconds further away."""
        with PartialFailureWorld(1) as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            scene.run_for(3.0)
            scene.network.extra_delay[others(scene, leader)[0].machine.address] = 0.05
            scene.publish(topic)
            self.assertEqual(scene.ask(leader, "cluster")["verdict"]["status"], "ok")
