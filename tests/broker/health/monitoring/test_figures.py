"""The figures that a node reports: traffic, percentiles, metrics by topic, and its settings."""

from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.health.monitoring.node_status import constant_facts
from nebula.broker.health.monitoring.observer import Observer
from nebula.broker.health.monitoring.traffic_history import TrafficHistory, TrafficSample, percentile_ms, sum_traffic
from nebula.broker.settings import load_settings

TIER = "quick"


class FigureTests(SynchronousTestCase):
    def test_traffic(self):
        """If this failed, the graph would count internal topics, or be negative after a deletion or a change of the
        clock."""
        replicas = [Mock(tp=Mock(topic=name), stopped=False) for name in ("orders", "__consumer_offsets")]
        self.now = 0
        history = TrafficHistory(Mock(by_name=dict(enumerate(replicas))), Mock(counts=[]), Clock(), lambda: self.now)
        for self.now, records in ((10, 50), (10, 50), (30, 0)):
            for replica in replicas:
                replica.peek_traffic.return_value = records, 2 * records
            history.take_sample()
        self.assertEqual(history.since(1), [(3, 0, 0, None)])
        self.assertEqual(
            sum_traffic([history.traffic_samples, [TrafficSample(1, 1, 1, 7)], [TrafficSample(1, 0, 0, 3)]]),
            {"step_s": 10, "published_per_s": [6, None, 0], "read_per_s": [11, None, 0], "ack_ms": [7, None, None]},
        )

    def test_the_99th_percentile(self):
        """If this failed, the latency would be that of one outlier, or would hide two in a hundred."""
        self.assertEqual([percentile_ms([0] * 10 + counts) for counts in ([], [99, 1], [98, 2])], [None, 1.02, 1.54])

    def test_settings(self):
        """If this failed, nodes would seem to differ in their own addresses."""
        values = {"advertise": "a:1 b:2", "peers": "n2:c:3", "fast_path": "false"}
        facts = constant_facts(load_settings({"node": "n1", **values}, {}), [])
        self.assertEqual((facts["settings"], facts["all"].keys() & values), (values, {"fast_path"}))

    def test_a_join_token_is_hidden(self):
        """If this failed, every user of the console could join a node to the cluster."""
        facts = constant_facts(load_settings({"node": "n1", "peers": "n2:c:3", "join": "a-token"}, {}), [])
        self.assertNotIn("a-token", repr(facts))
        self.assertIn("join", facts["settings"])

    def test_samples_and_listeners(self):
        """If this failed, a large node would omit some of its series, or a closed stream would still get events."""
        observer, events = Observer("n1", None, None, lambda: [lambda: [("a", (), 1)] * 50_000]), []
        self.assertEqual(len([*observer.samples()]), 50_000)
        stop = observer.listen(events.append)
        for status in ("alive", "dead"):
            observer.gossiped("n2", status)
            stop()
        self.assertEqual([event["type"] for event in events], ["alive"])
