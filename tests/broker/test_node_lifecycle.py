"""A whole simulated node: its reports, and its shutdown, both orderly and after a failure."""

import re
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import Mock

from twisted.application.service import Service
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.trial.unittest import SynchronousTestCase

import nebula
from nebula.broker.health.monitoring.calls import read_wall_clock
from nebula.broker.health.problems import health_problem
from nebula.broker.kafka.publish import PublishFailed
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.node import NebulaNode
from nebula.broker.process.clock import pause
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.security.trust.secret import generate_next_secret, write_secrets
from nebula.broker.security.trust.stage import SecurityStage
from nebula.model import NebulaError, StartRefused
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.operator import Operator

TIER = "quick"
STARTED = ["privilegedStartService", "startService", "ready"]


class RecordingService(NodeService):
    """Records the names of its life cycle's calls."""

    def __init__(self):
        self.calls = []
        for name in (*STARTED, "tick", "disk_failed", "stopping", "stopService"):
            setattr(self, name, partial(self.calls.append, name))


class LifecycleCase(SynchronousTestCase):
    size = 1

    def setUp(self):
        self.cluster = cluster = SimulatedCluster(1, self.size)
        self.enterContext(cluster.running())
        for member in cluster.members.values():
            member.away_s, member.settings = NEVER, replace(member.settings, **self.settings())
            member.start()
        self.member = cluster.members["n1"]
        self.node, self.feature = self.member.node, RecordingService()
        self.feature.setServiceParent(self.node)
        cluster.wait("all are ready", lambda: all(peer.node.ready.called for peer in cluster.members.values()))

    def settings(self):
        return {}

    def result(self, awaitable):
        results = []
        ensureDeferred(awaitable).addBoth(results.append)
        self.cluster.wait("there is a result", lambda: results)
        return results[0]

    def wait_for_exit(self):
        """Return the exit status, and the calls that a service has received."""
        self.cluster.wait("the process ends", lambda: self.member.node is None)
        return self.node.exit_code, [name for name in self.feature.calls if name != "tick"]


class SingleNodeTests(LifecycleCase):
    def test_an_orderly_stop(self):
        """If this failed, a stopping node would be ready, a service would outlive it, or its supervisor would see a
        failure."""
        self.assertEqual(self.result(self.node.observer.ready()), [])
        self.cluster.wait("services get ticks", lambda: "tick" in self.feature.calls)
        self.member.restart()
        self.assertEqual(self.wait_for_exit(), (0, [*STARTED, "stopping", "stopService"]))
        self.assertEqual(self.successResultOf(self.node.observer.ready()), ["the node is stopping"])

    def test_a_failed_disk(self):
        """If this failed, a node would acknowledge a record that it could not store, stay alive, or exit with
        success."""
        self.result(Operator(self.cluster, "operator").client.create_topic("orders", 1, 1))
        self.assertEqual(self.result(self.node.publish("orders", "k", "stored"))["offset"], 0)
        files, acknowledged = self.member.machine.files, []
        files.failing = files.excused = True
        self.node.publish("orders", "k", "lost").addCallbacks(acknowledged.append, lambda _failure: None)
        self.assertEqual(self.wait_for_exit(), (5, [*STARTED, "disk_failed", "stopping", "stopService"]))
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
        self.feature.problems = lambda: [
            health_problem(kind, "n1", "", "") for kind in ("mirror", "file_system", "lost_jobs")
        ]
        self.result(client.create_topic("orders", 1, 1))
        self.cluster.run_for(2)
        self.member.machine.hang_syncs(100)
        self.cluster.wait("the disk hangs", self.node.fitness.findings)
        self.assertIn("hangs", self.result(client.report("ready"))["missing"][0])
        now = self.result(self.node.reports.reporter.report("", 0, 0, 0, 0))["now"]
        self.assertEqual([each["kind"] for each in now["troubles"]], ["fitness", "mirror", "file_system", "lost_jobs"])
        self.assertEqual((now["disk_full"], now["limits"]), (False, self.node.fitness.limits))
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

    def closing_steps(self):
        """Record the steps of a stop that touch the disk or the leaderships."""
        steps, node = Mock(), self.node
        for part, name in (
            (node.broker.shares, "keep_locks"),
            (node.host, "hand_over"),
            (node.drain, "sync_cached"),
            (node.replicas, "close"),
            (node.data, "release"),
        ):
            steps.attach_mock(Mock(wraps=getattr(part, name)), name)
            self.patch(part, name, getattr(steps, name))
        self.wait_for_exit()
        return [name for name, *_arguments in steps.method_calls]

    def test_a_stop_syncs_before_it_releases_the_directory(self):
        """If this failed, an orderly stop could lose cached writes."""
        self.member.restart()
        self.assertEqual(self.closing_steps(), ["keep_locks", "hand_over", "sync_cached", "close", "release"])

    def test_a_failed_disk_gets_no_checkpoints(self):
        """If this failed, the next start would trust data whose fsync has failed."""
        self.member.machine.files.excused = True
        stop = self.node.drain.stop = Mock(wraps=self.node.drain.stop)
        self.node._disk_failed(OSError("by this test"))
        self.assertEqual((stop.called, self.node.exit_code), (True, 5))
        self.assertEqual({"hand_over", "close"}.intersection(self.closing_steps()), set())

    def test_a_node_that_another_cluster_claims(self):
        """If this failed, a node that founded a second cluster would be ready, or exit with status 0."""
        self.member.machine.files.excused = True
        self.node.log = Mock()  # the simulator fails at a logged error
        claim = self.node.peers.hello() | {"node": "n2", "cluster": "other"}
        self.assertFalse(self.node.peers.accepts(claim, None))
        self.assertEqual([problem["kind"] for problem in self.node.health_checks.all()], ["peer"])
        self.assertIn("counts it as a member", self.successResultOf(self.node.health.ready())[0])
        self.assertEqual(self.wait_for_exit()[0], StartRefused.exit_status)

    def test_free_space_resumes_the_replicas(self):
        """If this failed, a node would reject writes until its restart after its disk was full."""
        node = self.node
        node.space.tick, node.replicas.resume, node.membership.assignment.resume = Mock(), Mock(), Mock()
        self.cluster.wait("the disk is checked", lambda: node.space.tick.called)
        self.assertEqual((node.replicas.resume.called, node.membership.assignment.resume.called), (True, True))

    def test_only_a_death_in_gossip_counts(self):
        """If this failed, a mere suspicion would start elections."""
        self.node.host.gossip_lost = lost = Mock()
        for name, status in (("n2", "suspect"), ("n3", "dead"), ("n4", "alive")):
            self.node.getServiceNamed("gossip")._member_changed(name, status)
        lost.assert_called_once_with("n3")

    def test_links_and_a_full_disk_reach_the_report(self):
        """If this failed, other nodes would judge a stop as safe without knowing of these faults."""
        self.node.fitness.links = Mock(cut=["n2"], overdue=["n3"], statuses={})
        self.node.space.full = True
        now = self.successResultOf(self.node.reports.reporter.report("", 0, 0, 0, 0))["now"]
        self.assertEqual((now["cut"], now["overdue"], now["disk_full"]), (["n2"], ["n3"], True))
        self.assertTrue(self.node.peers.hello()["full"])

    def test_configured_and_registered_nodes_are_members(self):
        """If this failed, a node would stop dialling a member that is down for a while."""
        self.node.settings.peers["n2"] = "127.0.0.2", 1
        self.assertEqual(list(filter(self.node.peers.is_member, ("n1", "n2", "n3"))), ["n1", "n2"])


class TreeTests(LifecycleCase):
    def test_the_manual_shows_the_tree(self):
        """If this failed, the manual would name other children, or another order of starting and stopping."""
        page = (Path(nebula.__file__).parent.parent / "docs/architecture.md").read_text()
        listed = re.findall(r"^[├└]── (\w+)", page, re.MULTILINE)
        self.assertEqual(
            [service.name for service in self.node if service is not self.feature], listed[: listed.index("http")]
        )

    def test_an_applications_service_stops_first(self):
        """If this failed, a node would not wait for an application's service, or would refuse its last record."""
        self.result(Operator(self.cluster, "operator").client.create_topic("orders", 1, 1))
        published = []

        async def finish():
            await pause(self.node.clock, 10)
            published.append(await self.node.publish("orders", "k", "last"))

        service = Service()
        service.stopService = lambda: ensureDeferred(finish())
        service.setServiceParent(self.node)
        self.member.restart()
        self.assertEqual(self.wait_for_exit()[0], 0)
        self.assertEqual(published, [{"partition": 0, "offset": 0}])

    def test_every_stop_waits_for_a_slow_child(self):
        """If this failed, a node would release its directory, or report its end, while a child still works."""
        closed, slow = Deferred(), NodeService()
        slow.stopService = lambda: closed
        slow.setServiceParent(self.node)
        stops = [self.node.stopService(), self.node.stopService()]
        self.cluster.run_for(10)
        for pending in stops:
            self.assertNoResult(pending)
        self.assertTrue(self.node.getServiceNamed("storage").running)
        closed.callback(None)
        self.assertEqual([self.result(deferred) for deferred in stops], [None, None])
        self.assertEqual(self.feature.calls.count("stopService"), 1)

    def test_a_failing_child_does_not_keep_the_others_running(self):
        """If this failed, a bug in one service would leave the node's logs unsynced and its directory locked."""
        self.node.log = Mock(**{"failure.return_value": None})  # the simulator fails at a logged error
        for service in (Service(), NodeService()):
            service.stopService = lambda: 1 / 0
            service.setServiceParent(self.node)
        self.assertIsNone(self.result(self.node.stopService()))
        self.assertEqual(self.node.log.failure.call_count, 2)
        self.assertFalse(self.node.getServiceNamed("storage").running)

    def test_a_late_child_gets_the_calls_that_it_missed(self):
        """If this failed, a service that is added to a ready node would never learn that, or stay after a refusal."""
        late, refused = RecordingService(), NodeService()
        late.setServiceParent(self.node)
        self.assertEqual(late.calls, STARTED)
        refused.privilegedStartService = Mock(side_effect=StartRefused("the port is taken"))
        self.assertRaises(StartRefused, refused.setServiceParent, self.node)
        self.assertNotIn(refused, list(self.node))

    def unstarted_node(self):
        self.member.restart()
        self.wait_for_exit()
        process = self.member.machine.boot()
        return NebulaNode(self.member.settings, process.reactor, process)

    def test_publishing_before_the_start(self):
        """If this failed, a service that starts before the node would get an AttributeError."""
        failure = self.failureResultOf(self.unstarted_node().publish("orders", "k", "early"), PublishFailed)
        self.assertIn("node.ready", str(failure.value))

    def test_a_node_without_http_logs_no_console_address(self):
        """If this failed, an embedded node would announce a port on which nothing listens."""
        node = self.unstarted_node()
        node.log = Mock()
        node.startService()
        self.assertEqual(node.log.info.call_args_list[0].kwargs["pages"], "no port")

    def test_a_refused_start_holds_nothing(self):
        """If this failed, a node whose last port is taken would keep its other ports, or its directory."""
        node, last = self.unstarted_node(), NodeService()
        last.privilegedStartService = Mock(side_effect=[StartRefused("the port is taken"), None])
        last.setServiceParent(node)
        self.assertRaises(StartRefused, node.begin)
        self.assertEqual(list(node), [last])
        self.assertIsNone(self.successResultOf(node.stopService()))
        self.cluster.run_for(0.1)
        node.startService()
        self.assertIs(self.result(node.ready), node)
        self.assertIs(list(node)[-1], last)


class SecuredNodeTests(LifecycleCase):
    def settings(self):
        secret_file, password_file = self.mktemp(), Path(self.mktemp())
        write_secrets(secret_file, [generate_next_secret([])])
        password_file.touch(0o600)
        password_file.write_text("the chosen password")
        return {"secret_file": secret_file, "admin_password_file": str(password_file), "client_tls": "off"}

    def test_every_part_is_secured(self):
        """If this failed, links or gossip would stay open, or admin would not get the operator's password."""
        node = self.node
        self.assertEqual((node.peers.trust.stage, node.peers.hello()["secured"]), (SecurityStage.CLOSED,) * 2)
        response = self.successResultOf(node.peers.invited({"id": "a", "secret": "b", "node": "n2"}))
        self.assertIn("token has expired", response["error"])
        node.gossip.cluster.receive = Mock()
        node.gossip.datagramReceived(b"plain", ("127.0.0.2", 1))
        node.gossip.cluster.receive.assert_not_called()
        self.assertEqual(node.gossip.cluster.cluster, node.identity.cluster)
        self.cluster.run_for(0.5)
        self.assertTrue(node.broker.authenticator.first_with(["the chosen password"]))


class HandoverTests(LifecycleCase):
    size = 3

    def test_a_stopping_node_hands_over(self):
        """If this failed, clients would wait for an election at each restart."""
        self.member = leader = self.cluster.members[self.node.view.leader(CONTROLLER)[0]]
        replica, led_at_the_end = leader.node.replicas.groups[CONTROLLER], []
        service = NodeService()
        service.stopService = lambda: led_at_the_end.append(replica.leads)
        service.setServiceParent(leader.node)
        leader.restart()
        self.wait_for_exit()
        self.assertEqual(led_at_the_end, [False])

    def test_a_wrong_clock_is_outvoted(self):
        """If this failed, a node's parts would expire data by the clock of its own machine."""
        self.cluster.wait("both peers have voted", lambda: len(self.node.clock.ahead_s()) == 3)
        before = self.node.wall_ms()
        self.member.machine.wrong_by = 86_400
        self.assertApproximates(self.node.broker.wall_ms(), before, 1000)
        own = self.successResultOf(self.node.calls.ask("n1", read_wall_clock))
        self.assertApproximates(own, before / 1000 + 86_400, 1)
