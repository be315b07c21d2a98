"""Consumer group scenarios give equal responses on Nebula and Apache Kafka, except for the listed differences."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.ports import HostPort
from nebula.testing.processes import ProcessCluster
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.system.interop.cases.base import topic
from tests.system.interop.group_stories import OTHER, STORIES, TOPIC, Teller
from tests.system.interop.kafka_broker import broker

TIER = "full"
NEEDS = ("java",)

ACCEPTED: dict[str, str] = {}
"""Story and request → why Nebula answers something else."""


class StoryTests(SynchronousTestCase):
    """One broker of each kind."""

    def setUp(self) -> None:
        self.judge = broker()
        self.nebula = ProcessCluster(1, settings={"GROUP_INITIAL_DELAY": "0", "OFFSETS_PARTITIONS": "4"})
        self.addCleanup(self.nebula.close)
        self.nebula.start()
        for address in (self.judge.address, self.nebula.client_address("n1")):
            with WireClient(address, 10) as client:
                for name in (TOPIC, OTHER):
                    client.call(Api.CreateTopics, 5, topic(name, num_partitions=3))

    def told(self, address: HostPort, name: str) -> list[tuple[str, Any]]:
        with WireClient(address, 10) as client:
            client.call(Api.FindCoordinator, 3, {"key": name, "key_type": 0})
        recorder = Teller(address, name)
        self.addCleanup(recorder.close)
        STORIES[name](recorder)
        return recorder.told

    def test_same_stories(self) -> None:
        """If this fails, a client that works with Kafka meets something else here, in the middle of its life."""
        differences = {}
        for name in STORIES:
            kafka, ours = self.told(self.judge.address, name), self.told(self.nebula.client_address("n1"), name)
            for (label, right), (_, answer) in zip(kafka, ours, strict=True):
                if right != answer:
                    differences[f"{name}: {label}"] = f"\n  Kafka:  {right}\n  Nebula: {answer}"
        unexpected = "".join(f"\n{name}{text}" for name, text in differences.items() if name not in ACCEPTED)
        self.assertFalse(unexpected, unexpected)
        self.assertEqual(set(ACCEPTED) - set(differences), set(), "these are the same by now: take them off the list")
