"""The faults, runs and clock of a real `Broker`, without processes and without waiting."""

import logging
import os
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from nebula.errors.client import ClientClosed, ClientError
from nebula.model import StartRefused, TopicPartition
from nebula.records.schedules import schedule_topic
from nebula.testing import Broker, clock, embedded, record_ages, threaded
from nebula.testing.consumed import NotConsumed
from nebula.testing.faults import injector, runs
from nebula.testing.faults.kinds import FaultNotInjected
from nebula.testing.faults.runs import FaultRun
from nebula.testing.faults.search import parse_faults
from nebula.testing.processes import ClusterFailed, eventually
from nebula.testing.storm.awaited import finished
from tests.testing.manual_time import ManualTime

TIER = "quick"


class BrokerTests(SynchronousTestCase):
    def setUp(self):
        self.running = []  # a run must not reach the brokers that other tests share
        for module in (runs, threaded):
            self.patch(module, "RUNNING_BROKERS", self.running)
        self.patch(FaultRun, "current", None)
        self.patch(threaded, "Application", Mock(side_effect=self.new_application))

    def new_application(self, _command, _max_restarts, before_restart, env):
        return Mock(env=env, before_restart=before_restart, has_connection=lambda _connection: False)

    def start(self, **settings):
        broker = Broker(offsets_partitions=1, **settings).start()
        self.addCleanup(broker.stop)
        client = broker.client(fetch_max_wait=0.05)
        client.create_topic("t", 1)
        return broker, client

    def test_the_end_checks_faults_and_leaves_nothing(self):
        """If this failed, a test would pass without its fault, or leave data, clients or applications behind."""
        broker, client = self.start()
        client.publish("t", None, "on the fast path")
        broker.fail_publish("t")
        self.assertRaises(ClientError, client.publish, "t", None, "a")
        broker.check_faults()
        application = broker.start_application(["program"], env={"OWN": "1"})
        self.assertEqual((application.env["KAFKA_BOOTSTRAP_SERVERS"], application.env["OWN"]), (broker.bootstrap, "1"))
        second = Broker(base=broker.cluster.base)
        self.assertRaises(StartRefused, second.start)
        broker.lose_ack("misspelled")
        broker.__exit__(KeyError, KeyError(), None)
        self.assertRaisesRegex(FaultNotInjected, "topic misspelled", broker.__exit__, None, None, None)
        broker.check_faults()
        application.stop.assert_called_once()
        self.assertRaises(ClientClosed, client.topics)
        self.assertRaises(ClusterFailed, broker.restart)
        self.assertRaises(StartRefused, lambda: broker.registry_url)
        self.assertEqual([each for each in (broker, second) if os.path.exists(each.cluster.directory)], [])
        self.assertEqual(self.running, [])

    def test_elections_and_restarts_keep_data_and_faults(self):
        """If this failed, these faults would do nothing, or a directory that the caller owns would be deleted."""
        directory = os.path.abspath(self.mktemp())
        broker, client = self.start(directory=directory)
        client.publish("t", None, "a")
        client.create_topic("u", 1)
        client.publish("u", None, "a")
        node = broker.cluster.node
        replicas = [node.replicas.by_name[topic, 0] for topic in "tu"]
        before = [replica.term for replica in replicas]
        self.assertRaises(ValueError, broker.move_leader, "missing")
        for topic in "t*":
            broker.move_leader(topic)
        self.assertEqual([replica.serving and replica.term for replica in replicas], [before[0] + 2, before[1] + 1])
        broker.fail_publish("t")
        broker.restart()
        self.assertIsNot(broker.cluster.node, node)
        self.assertRaises(ClientError, broker.client().publish, "t", None, "b")
        self.assertEqual(broker.client().publish("t", None, "c")["offset"], 1)
        broker.stop()
        self.assertEqual(os.listdir(directory), ["data_n1"])

    def test_leaders_and_the_clock_of_several_nodes(self):
        """If this failed, the leader would stay, or the nodes would outvote the new time."""
        broker, client = self.start(nodes=3)

        def leaders():
            replicas = (node.replicas.by_name.get(("t", 0)) for node in broker.cluster.nodes.values())
            return [replica for replica in replicas if replica is not None and replica.serving]

        client.publish("t", None, "a")
        client.alter_topic_configs("t", {"retention.ms": timedelta(days=7)})
        before = leaders()
        broker.move_leader("t")
        self.assertNotIn(leaders(), (before, []))
        broker.advance(days=8)
        self.assertEqual(eventually("offsets", lambda: min(ends := client.offsets("t")[0]) >= 0 and ends), (1, 1))

    def test_no_wait_for_an_abandoned_commit_or_a_dead_member(self):
        """If this failed, a correct application would time out after `fail_commit` or `crash`."""
        self.patch(injector, "COMMIT_RETRY_S", -1)
        broker, client = self.start()
        application = broker.start_application(["program"])
        application.configure_mock(requests={}, has_connection=lambda _connection: True)
        client.publish("t", None, "a")
        broker.fail_commit("g")
        with client.consume("t", group="g", auto_commit=False, timeout=30) as records:
            next(records)
            self.assertRaises(ClientError, records.commit)
            broker.wait_until_consumed("g", timeout=0)
            client.create_topic("u", 1)
            client.publish("u", None, "a")
            self.assertRaises(NotConsumed, broker.wait_until_consumed, "g", "u", timeout=0)
            members = client.describe_group("g").members
            application.before_restart(application)
            self.assertNotEqual(client.describe_group("g").members, members)

    def test_a_pause_blocks_the_reactor(self):
        """If this failed, `pause` without a target would do nothing."""
        broker, pauses = self.enterContext(Broker()), []
        self.patch(broker._stopping, "wait", pauses.append)
        broker.pause(5)
        broker.stop()
        self.assertEqual((pauses, broker._stopping.is_set()), ([5], True))

    def test_a_run_removes_only_its_own_faults_and_data(self):
        """If this failed, one run would disturb the next, or delete the topics of a shared fixture."""
        first = FaultRun(required=parse_faults('fail_publish("t"); lose_ack("unused")'))
        first.begin()
        broker, client = self.start()
        self.assertRaises(ClientError, client.publish, "t", None, "a")
        client.reset_group("kept", "t", "earliest")
        kept = broker.start_application(["program"])
        broker.check_faults()
        self.assertRaises(FaultNotInjected, first.check_required)
        broker.lose_ack("own")
        first.end()
        self.assertRaises(FaultNotInjected, broker.check_faults)

        second = FaultRun(parse_faults('fail_publish("t"); refuse(600, "t"); fail_publish("t")'))
        second.begin()
        for name in ("added", "_schemas"):
            client.create_topic(name, 1)
        client.reset_group("added", "t", "earliest")
        added = broker.start_application(["program"])
        self.assertRaises(ClientError, client.publish, "t", None, "a")
        broker.lose_ack("prevented by a drawn fault")
        broker.check_faults()
        broker.fail_publish("t")
        second.end()
        second.clean_up()
        client.delete_topic("_schemas")  # it raises if the run has deleted the registry
        self.assertEqual([len(run.injected) for run in (first, second)], [1, 1])
        self.assertEqual([request.api for request in first.traffic.requests].count("Produce"), 1)
        self.assertEqual((client.topics(), [group.name for group in client.groups()]), (["t"], ["kept"]))
        self.assertEqual((kept.stop.called, kept.failures, added.stop.called), (False, 0, True))
        self.assertEqual(client.publish("t", None, "a")["offset"], 0)
        self.assertRaises(NotConsumed, broker.wait_until_consumed, "kept", timeout=0)

    def test_an_advance_applies_retention_schedules_and_delays(self):
        """If this failed, `advance` would return before its effects, or records would expire at the wrong age."""
        broker, client = self.start()

        def after(days):
            broker.advance(days=days)
            return [record.text() for record in client.consume("t", until_end=True)]

        client.publish("t", None, "old")
        client.alter_topic_configs("t", {"retention.ms": timedelta(days=7)})
        self.assertEqual(after(8), [])
        client.publish("t", None, "new")
        client.publish("t", None, "due", at=timedelta(days=2))
        self.patch(logging.getLogger("nebula.client"), "disabled", True)  # it warns of the backlog
        with client.consume("t", group="g", protocol="share", offset="earliest", timeout=30) as jobs:
            jobs.release(next(jobs), delay=3600)
            self.assertEqual((after(1), next(jobs).deliveries), (["new"], 2))
            jobs.commit()
        self.assertEqual(after(2), ["new", "due"])


class ClockTests(SynchronousTestCase):
    def test_durations(self):
        """If this failed, the clock would advance by a wrong time, or go back."""
        self.assertEqual(clock.total_seconds(timedelta(seconds=5), days=1, hours=1, minutes=1, seconds=1), 90_066)
        self.assertEqual([clock.total_seconds(None, days=days) / 86_400 for days in (0, 36_500)], [0, 36_500])
        self.assertRaises(ValueError, clock.total_seconds, 5)
        for days in (-1, 36_501, "1", True, float("nan")):
            self.assertRaises(ValueError, clock.total_seconds, None, days=days)

    def test_a_wait_that_expires_fails(self):
        """If this failed, `advance` and `move_leader` would return although nothing has happened."""
        self.patch(clock, "PATIENT_S", -1)
        self.assertRaises(ClusterFailed, finished, clock.until(None, "never", bool))

    def test_progress_extends_a_wait(self):
        """If this failed, `advance` would give up while it delivers many schedules, or never give up."""
        seconds = []
        self.patch(clock, "time", SimpleNamespace(monotonic=lambda: len(seconds)))
        self.patch(clock, "pause", AsyncMock(side_effect=lambda *_: seconds.append(1)))
        waiting = clock.until(Mock(), "never", bool, progress=lambda: min(len(seconds), 100))
        self.assertRaises(ClusterFailed, finished, waiting)
        self.assertEqual(len(seconds), 101 + clock.PATIENT_S)

    def test_timestamps_by_the_brokers_clock(self):
        """If this failed, retention would delete a record too early or too late after an advance."""

        def node(end):
            log = SimpleNamespace(end=lambda: SimpleNamespace(offset=end))
            return SimpleNamespace(replicas=SimpleNamespace(groups={1: SimpleNamespace(log=log)}))

        time, advances = ManualTime(self, record_ages), record_ages.ClockAdvances()
        for at_s, end, ahead_s in ((10, 2, 100), (20, 4, 300)):
            time.now = at_s
            advances.add([node(end), node(0)], ahead_s)
        time.now = 200
        for offset, stamp_s, expected_s in ((1, 5, 5), (2, 15, 115), (3, 115, 115), (4, 25, 325), (4, 250, 320)):
            self.assertEqual(advances.by_brokers_clock(1, offset, stamp_s * 1000), expected_s * 1000)
        self.assertEqual(advances.by_brokers_clock(1, 4, -1), -1)

    def test_a_segment_is_as_old_as_its_own_records(self):
        """If this failed, retention would delete new records with old ones, or keep a segment that has expired."""
        replica, advances = Mock(), Mock(by_brokers_clock=lambda _group, offset, _timestamp_ms: offset)
        replica.log.ages._chain.rows = [Mock(base=Mock(offset=3), end=Mock(offset=8))]
        for method in ("first_ms", "newest_ms"):
            self.patch(record_ages.Ages, method, Mock())
        ages = record_ages._AdjustedAges(replica, advances)
        self.assertEqual((ages.first_ms(0), ages.newest_ms(0)), (3, 7))


def idle_node():
    """A node with two replicas and two schedulers that have nothing left to do."""
    node = Mock(clock=SimpleNamespace(doubt_ms=int, wall_ms=int, wall_s=int), ready=Deferred())
    replicas = {TopicPartition("t", n): Mock(log_start=5, start_goal=5, leads=False) for n in range(2)}
    node.replicas = Mock(opening=(), groups={}, by_name=replicas)
    node.view.state.topics.topics = {"t": SimpleNamespace(partitions=range(2))}
    node.broker.shares._led, node.broker.transactions.shards = {}, list
    node.schedules.schedulers, node.upkeep.retention._round = (
        {name: Mock(delivered=0, done_before_ms=0) for name in "ab"},
        AsyncMock(),
    )
    return node


class WaitTests(SynchronousTestCase):
    """Each wait fails at once, and its error says what it has waited for."""

    def setUp(self):
        self.patch(clock, "PATIENT_S", -1)
        self.nodes = [idle_node(), idle_node()]
        self.patch(embedded, "NebulaNode", Mock(side_effect=self.nodes))
        self.cluster = embedded.EmbeddedCluster(None, 2, 11550, self.mktemp())

    def assert_advance_waits(self, what):
        self.assertRaisesRegex(ClusterFailed, what, finished, self.cluster.system.advance(self.nodes, 1))

    def test_an_advance_waits_for_each_step_on_the_last_node(self):
        """If this failed, `advance` would return while one node or partition still has the earlier state."""
        last = self.nodes[1]
        finished(self.cluster.system.advance(self.nodes, 1))
        last.upkeep.retention._round.assert_awaited_once()
        last.replicas.by_name["t", 1].log_start = 4
        self.assert_advance_waits("retention is applied")
        last.broker.transactions.shards = lambda: [SimpleNamespace(ending=["other", schedule_topic("t")])]
        self.assert_advance_waits("deliveries are committed")
        last.schedules.schedulers["b"].is_done_until.return_value = False
        self.assert_advance_waits("schedules are delivered")
        for doubt_ms, wall_s in ((1, 0), (0, 1)):
            last.clock.doubt_ms, last.clock.wall_s = Mock(return_value=doubt_ms), Mock(return_value=wall_s)
            self.assert_advance_waits("agree on the time")
        last.replicas.opening = [1]
        self.assert_advance_waits("replicas are open")

    def test_every_partition_needs_a_leader(self):
        """If this failed, an advance or a change of leaders would leave out a partition."""
        self.cluster.start()
        for node in self.nodes:
            node.replicas.by_name["t", 1].serving = False
        self.assert_advance_waits("all partitions have leaders")
        self.assertRaisesRegex(ClusterFailed, "t has leaders", finished, self.cluster.move_leaders("t"))

    def test_a_start_waits_for_every_node(self):
        """If this failed, a test would begin while a node is not ready."""
        started = self.cluster.start()
        for node in self.nodes:
            self.assertNoResult(started)
            node.ready.callback(None)
        self.assertIs(self.successResultOf(started), self.cluster)
