"""The controller's refusals become exceptions that give the reason."""

import random
import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from twisted.logger import Logger
from twisted.trial.unittest import SynchronousTestCase

import nebula.cluster
from nebula.broker.control.change_refusals import KINDS, ReplicaCountRefused, TopicNameTaken, result_or_raise
from nebula.broker.control.creation import TopicCreation, count_leaderships, place_partitions
from nebula.broker.settings import load_settings
from nebula.cluster import state
from nebula.cluster.commands import DeleteTopic, RegisterNode, encode
from nebula.cluster.groups.records import TOPIC
from nebula.wire import errors
from tests.support.simulator.broker import ManualBroker

TIER = "quick"


class RefusedTests(SynchronousTestCase):
    """Outcomes of commands."""

    def test_every_refusal_has_an_exception(self) -> None:
        """If this failed, a client would be told "invalid request" where the cluster knows better."""
        folder = Path(nebula.cluster.__file__).parent
        text = "".join(path.read_text() for path in (folder / "state.py", *folder.glob("access/*.py")))
        words = set(re.findall(r'\brefused_result\(\s*"(\w+)"', text))
        self.assertEqual(words - KINDS.keys(), set())
        self.assertGreater(len(words), 8)

    def test_outcomes(self) -> None:
        """If this failed, a refused change would be reported as done."""
        self.assertEqual(result_or_raise({"groups": [1]}), {"groups": [1]})
        with self.assertRaises(TopicNameTaken) as caught:
            result_or_raise({"kind": "TopicExists", "error": "there is one"})
        self.assertEqual(str(caught.exception), "there is one")


class GroupsTopicTests(SynchronousTestCase):
    """The topic that coordinators need."""

    def test_the_reason_for_a_missing_coordinator(self) -> None:
        """If this failed, consumers would wait for a coordinator indefinitely, and no log would say why."""
        view: Any = SimpleNamespace(state=state.ClusterState(), formed=True, caught_up=True, topic=lambda _name: None)
        events: list[Any] = []
        self.patch(TopicCreation, "log", Logger(observer=cast(Any, events.append)))
        topics = TopicCreation(view, load_settings({"node": "n1"}, {}), random.Random(1))
        refused = self.successResultOf(topics.ensure(TOPIC))
        self.assertIsInstance(refused, ReplicaCountRefused)
        self.assertEqual([event["why"] for event in events], [refused])
        view.caught_up = False
        self.successResultOf(topics.ensure(TOPIC))
        self.assertEqual(len(events), 1)


class ReplicaCountTests(SynchronousTestCase):
    """The default replication factor of a topic."""

    def test_one_for_each_machine(self) -> None:
        """If this failed, a machine would write each record once for every worker, on the same disk."""
        for names, expected in (
            (["n1"], 1),
            (["n1", "n1.w2", "n1.w3"], 1),
            (["n1", "n2", "n2.w2"], 2),
            ([*"abcde"], 3),
        ):
            cluster = state.ClusterState()
            for name in names:
                cluster.apply(encode(RegisterNode(name, name, "127.0.0.1", 5001)))
            self.assertEqual(
                {len(replicas) for replicas in place_partitions(cluster, 4, -1, count_leaderships(cluster))},
                {expected},
                names,
            )


class PartitionLimitTests(SynchronousTestCase):
    """The maximum number of partitions in a cluster."""

    def test_no_more_than_the_cluster_may_have(self) -> None:
        """If this fails, one client fills every node's memory and disk with partitions,
        by one topic after the other or by many at once."""
        node = ManualBroker(max_partitions=5)
        rows = [
            {"name": f"t{number}", "num_partitions": 2, "replication_factor": 1, "assignments": [], "configs": []}
            for number in range(4)
        ]
        done = node.ask("CreateTopics", 5, {"topics": rows, "timeout_ms": 1000, "validate_only": False})
        node.run()
        node.step_on(2.0)
        codes = [row["error_code"] for row in self.successResultOf(done)["topics"]]
        self.assertEqual(codes, [0, 0, errors.POLICY_VIOLATION, errors.POLICY_VIOLATION])
        ensured = node.broker.topics.ensure(TOPIC)
        node.run()
        self.assertIsNone(self.successResultOf(ensured), "consumer groups need it")
        node.submit(DeleteTopic(TOPIC), DeleteTopic("t0"))
        node.run()
        again = node.ask("CreateTopics", 5, {"topics": rows[3:], "timeout_ms": 1000, "validate_only": False})
        node.run()
        node.step_on(2.0)
        self.assertEqual(self.successResultOf(again)["topics"][0]["error_code"], 0)
