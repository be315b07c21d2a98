"""A firewall blocks client ports, while the links between the nodes work."""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.fitness import client_ports
from tests.support.simulator.cluster.partial import PartialFailureWorld

TIER = "full"


class ClientPortTests(SynchronousTestCase):
    """A simulated node has no sockets, so these tests supply the results of its probes."""

    def setUp(self) -> None:
        self.scene = PartialFailureWorld(1)
        self.members = self.scene.members
        self.blocked = set()
        self.probed = set()
        self.patch(client_ports, "port_prober", lambda reactor: partial(self.probe, reactor._process.machine.address))

    def probe(self, source, address):
        self.probed.add(address)
        is_open = address in self.scene.network.ports and (source, address[0]) not in self.blocked
        return SimpleNamespace(finish=lambda: is_open)

    def block(self, name, sources=()):
        addresses = {name: member.machine.address for name, member in self.members.items()}
        self.blocked |= {(addresses[source], addresses[name]) for source in sources or addresses}

    def alerts(self):
        nodes = [member.node for member in self.members.values() if member.node]
        return [
            problem["about"] for node in nodes for problem in node.health_checks.all() if problem["kind"] == "fitness"
        ]

    def assert_no_alert_for(self, seconds):
        for _ in range(seconds):
            self.scene.run_for(1.0)
            self.assertEqual(self.alerts(), [])

    def test_a_blocked_node_is_named_and_hands_over(self) -> None:
        """If this failed, the console would say that everything works while clients cannot reach a leader."""
        with self.scene as scene:
            topic = scene.create("t")
            leader = scene.leader_of(topic)
            self.assert_no_alert_for(4)
            self.block(leader.name)
            scene.wait("another node leads", lambda: scene.leads(topic) not in ("", leader.name), 8.5, every=20)
            verdict = scene.ask(scene.leader_of(topic), "cluster")["verdict"]
            self.assertRegex(verdict["text"], rf"^{leader.name} is running, but .* its client port \d+,")
            self.assertEqual(scene.ask(leader, "ready")["missing"], [verdict["text"]])
            self.assertEqual((verdict["status"], self.alerts()), ("warn", [leader.name]))
            self.blocked.clear()
            scene.wait("the leadership returns", lambda: scene.leads(topic) == leader.name, 30.0, every=100)
            self.assertEqual(self.alerts(), [])

    def test_a_rule_on_all_nodes_leaves_them_ready(self) -> None:
        """If this failed, a new rule that admits only clients would take all nodes out of their load balancer."""
        with self.scene as scene:
            scene.run_for(4.0)
            for name in self.members:
                self.block(name)
            scene.run_for(8.0)
            self.assertEqual(self.alerts(), list(self.members))
            self.assertEqual([scene.ask(member, "ready")["missing"] for member in self.members.values()], [[], [], []])

    def test_no_false_alarm(self) -> None:
        """If this failed, a port that peers never reach, one peer's own firewall,
        or a brief failure would move leaderships."""
        self.block("n1")
        with self.scene:
            self.assert_no_alert_for(4)
            self.block("n2", ["n1"])
            lasting = set(self.blocked)
            for _ in range(2):
                self.block("n3")
                self.assert_no_alert_for(2)
                self.blocked = set(lasting)
                self.assert_no_alert_for(3)

    def test_a_rule_changes_during_a_restart(self) -> None:
        """If this failed, a rule that a reboot loads would not be found,
        or one that it removes would still be reported."""
        with self.scene as scene:
            scene.run_for(4.0)
            member = self.members["n2"]
            member.kill()
            self.block("n2")
            scene.wait("the node is named", lambda: self.alerts() == ["n2"], 15.0, every=100)
            member.kill()
            self.blocked.clear()
            self.assert_no_alert_for(8)

    def test_advertised_addresses_are_not_dialled(self) -> None:
        """If this failed, a node would connect to hosts outside the cluster."""
        for member in self.members.values():
            member.settings = replace(
                member.settings,
                listen_clients=("tcp:7001", "tcp:7100"),
                advertise=(f"{member.machine.address}:7001", "outside.invalid:9092"),
            )
        with self.scene:
            self.assert_no_alert_for(4)
        hosts = [member.machine.address for member in self.members.values()]
        self.assertEqual(self.probed, {(host, port) for host in hosts for port in (7001, 7100)})
