"""A whole simulated node: what it reports, and how it stops in order or after a failure."""

from unittest.mock import Mock

from twisted.internet.defer import ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.services.problems import health_problem
from nebula.broker.services.service import NodeService
from nebula.model import NebulaError
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.operator import Operator

TIER = "quick"


class LifecycleCase(SynchronousTestCase):
    size = 1

    def setUp(self):
        self.cluster = cluster = SimulatedCluster(1, self.size)
        self.enterContext(cluster.running())
        for member in cluster.members.values():
            member.away_s = NEVER
            member.start()
        self.member = cluster.members["n1"]
        self.node, self.feature, self.attached = self.member.node, Mock(wraps=NodeService()), Mock()
        self.node.features.append(self.feature)
        self.node.attached.append(self.attached)
        cluster.wait("all are ready", lambda: all(each.node.ready.called for each in cluster.members.values()))

    def result(self, awaitable):
        results = []
        ensureDeferred(awaitable).addBoth(results.append)
        self.cluster.wait("there is a result", lambda: results)
        return results[0]

    def wait_for_exit(self):
        """Return the exit status, and the calls that a service has received."""
        self.cluster.wait("the process ends", lambda: self.member.node is None)
        return self.node.exit_code, [name for name, *_arguments in self.feature.method_calls if name != "tick"]


class SingleNodeTests(LifecycleCase):
    def test_an_orderly_stop(self):
        """If this failed, a stopping node would be ready, a service would outlive it, or its supervisor would see a
        failure."""
        self.assertEqual(self.result(self.node.observer.ready()), [])
        self.cluster.wait("services get ticks", lambda: self.feature.tick.called)
        self.member.restart()
        self.assertEqual(self.wait_for_exit(), (0, ["ready", "stopping", "stop"]))
        self.assertEqual([name for name, *_arguments in self.attached.method_calls], ["ready", "stopping", "end"])
        self.assertEqual(self.successResultOf(self.node.observer.ready()), ["the node is stopping"])

    def test_a_failed_disk(self):
        """If this failed, a node would acknowledge a record that it could not store, stay alive, or exit with
        success."""
        self.result(Operator(self.cluster, "operator").client.create_topic("orders", 1, 1))
        self.assertEqual(self.result(self.node.publish("orders", "k", "stored"))["offset"], 0)
        files, acknowledged = self.member.machine.files, []
        files.failing = files.excused = True
        self.node.publish("orders", "k", "lost").addCallbacks(acknowledged.append, lambda _failure: None)
        self.assertEqual(self.wait_for_exit(), (5, ["ready", "disk_failed", "stopping", "stop"]))
        self.assertEqual(acknowledged, [])
        self.assertIn("its disk failed", self.node.observer.alive())

    def test_only_the_controllers_replica_stops_the_node(self):
        """If this failed, one corrupt partition would stop a node, or a corrupt cluster state would not."""
        self.member.machine.files.excused = True
        for group, exit_status in ((CONTROLLER + 1, 0), (CONTROLLER, 5)):
            self.node._replica_failed(Mock(group=group), NebulaError("corrupt"))
            self.assertEqual(self.node.exit_code, exit_status)
        self.assertEqual(self.wait_for_exit()[0], 5)

    def test_faults_reach_the_reports(self):
        """If this failed, `doctor`, the metrics or the readiness report would miss a hung disk or a service's
        problem."""
        client = Operator(self.cluster, "operator").client
        self.feature.problems = lambda: [health_problem(kind, "n1", "", "") for kind in ("mirror", "file_system")]
        self.result(client.create_topic("orders", 1, 1))
        self.cluster.run_for(2)
        self.member.machine.hang_syncs(100)
        self.cluster.wait("the disk hangs", self.node.fitness.findings)
        self.assertIn("hangs", self.result(client.report("ready"))["missing"][0])
        now = self.result(self.node.reporter.account("", 0, 0, 0, 0))["now"]
        self.assertEqual(
            [[each["kind"] for each in now[key]] for key in ("troubles", "minor_troubles")],
            [["fitness", "mirror"], ["file_system"]],
        )
        self.assertEqual((now["persists"], now["disk_full"], now["limits"]), (False, False, self.node.fitness.limits))
        samples = list(self.node.observer.samples())
        for sample in (
            ("nebula_ready", (), 0),
            ("nebula_insecure", (), 0),
            ("nebula_unfit", ("syncs",), 1),
            ("nebula_trouble", ("mirror", "n1"), 1),
        ):
            self.assertIn(sample, samples)

    def test_upkeep_waits_for_the_cluster_state(self):
        """If this failed, a node that has just started would delete records by outdated retention configs."""
        for self.node.view.caught_up in (False, True):
            self.node.upkeep.tick, self.node.replicas.checkpoint, self.node.membership.tick = Mock(), Mock(), Mock()
            self.cluster.wait("the upkeep runs", lambda: self.node.upkeep.tick.called)
            self.node.upkeep.tick.assert_called_with(self.node.view.caught_up)
            self.assertEqual(self.node.replicas.checkpoint.called, self.node.view.caught_up)


class HandoverTests(LifecycleCase):
    size = 3

    def test_a_stopping_node_hands_over(self):
        """If this failed, clients would wait for an election at each restart."""
        self.member = leader = self.cluster.members[self.node.view.leader(CONTROLLER)[0]]
        replica, led_at_the_end = leader.node.replicas.groups[CONTROLLER], []
        leader.node.attached.append(Mock(end=lambda: led_at_the_end.append(replica.leads)))
        leader.restart()
        self.wait_for_exit()
        self.assertEqual(led_at_the_end, [False])
