"""Kafka Streams with `group.protocol=streams` and `exactly_once_v2`,
while its instances and the node that coordinates them are killed."""

import os
import subprocess
from collections import defaultdict
from collections.abc import Callable

from confluent_kafka import Consumer, Producer, TopicPartition

from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from tests.support.apis import Api
from tests.support.process_world import ThreeNodes
from tests.system.interop.java_programs import count_words

TIER = "full"
NEEDS = ("java",)

WORDS = [f"word-{number}" for number in range(12)]
EACH = 40
"""How often each word comes in one portion."""
GROUP = "counting"


class StreamsTests(ThreeNodes):
    """Two instances of an application that counts words, on three nodes."""

    settings = {"GROUP_CONSUMER_SESSION": "6", "GROUP_CONSUMER_HEARTBEAT": "0.5", "GROUP_INITIAL_DELAY": "0"}

    def setUp(self) -> None:
        super().setUp()
        self.counts: defaultdict[str, list[int]] = defaultdict(list)
        """Word -> every count that was written for it, in order."""
        self.sent = 0
        self.folder = self.mktemp()
        os.mkdir(self.folder)

    def begin(self, number: int) -> subprocess.Popen[bytes]:
        """Start an instance."""
        state = os.path.join(self.folder, f"state-{number}")
        argv = count_words(self.cluster.bootstrap, GROUP, state, "words", "counts")
        with open(os.path.join(self.folder, f"log-{number}"), "ab") as log:
            process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self.addCleanup(process.wait, 30)
        self.addCleanup(process.kill)
        return process

    def coordinator(self) -> str:
        """The node that coordinates the application's group."""

        def coordinator_name() -> str | None:
            with self.cluster.any_client() as client:
                response = client.call(Api.FindCoordinator, 3, {"key": GROUP, "key_type": 0})
            return self.cluster.node_of(response["node_id"]) if not response["error_code"] else None

        name: str = eventually("the group has a coordinator", coordinator_name)
        return name

    def send(self, producer: Producer) -> None:
        """Another portion of all words."""
        for _ in range(EACH):
            for word in WORDS:
                producer.produce("words", word)
        self.assertEqual(producer.flush(60), 0)
        self.sent += EACH

    def test_each_word_is_counted_once(self) -> None:
        """If this failed, an application that asks for exactly-once would lose records or count them twice
        when a process dies."""
        self.create("words", 3)
        self.create("counts", 1)
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "enable.idempotence": True, "log_level": 0})
        reader = Consumer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "log_level": 0,
                "group.id": "judge",
                "isolation.level": "read_committed",
            }
        )
        self.addCleanup(reader.close)
        reader.assign([TopicPartition("counts", 0, 0)])

        def counted(number: int) -> Callable[[], bool]:
            """Has each word come so often?"""

            def read() -> bool:
                for record in reader.consume(500, 0.5):
                    if record.error() is None:
                        self.counts[record.key().decode()].append(int(record.value()))
                return all(self.counts[word] and self.counts[word][-1] >= number for word in WORDS)

            return read

        instances = [self.begin(0), self.begin(1)]
        for turn, (instance, node) in enumerate(((True, False), (False, True), (True, True))):
            self.send(producer)
            eventually(f"portion {turn} is being counted", counted(self.sent - EACH + 1), 120)
            if instance:
                instances.pop(0).kill()
                self.begin(2 + turn)
            if node:
                victim = self.coordinator()
                self.cluster.kill(victim)
                self.cluster.restart(victim)
        eventually("everything is counted", counted(self.sent), 120)
        self.assertEqual(dict(self.counts), {word: list(range(1, self.sent + 1)) for word in WORDS})
        with WireClient(self.cluster.client_address(self.coordinator())) as client:
            (group,) = client.call(
                Api.StreamsGroupDescribe, 0, {"group_ids": [GROUP], "include_authorized_operations": False}
            )["groups"]
        tasks = [row for member in group["members"] for row in member["assignment"]["active_tasks"]]
        running = sorted((row["subtopology_id"], number) for row in tasks for number in row["partitions"])
        self.assertEqual(running, [(part, number) for part in "01" for number in range(3)])
