"""Administration scenarios with every client that has an admin API. A class for each client adapts its calls."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.admin import NewPartitions as AsyncNewPartitions
from aiokafka.admin.config_resource import ConfigResource as AsyncConfigResource
from aiokafka.admin.config_resource import ConfigResourceType as AsyncConfigResourceType
from aiokafka.errors import InvalidPartitionsError as AsyncInvalidPartitionsError
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, NewPartitions
from confluent_kafka.admin import ConfigResource as RdConfigResource
from confluent_kafka.admin import ResourceType as RdResourceType
from kafka import TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient
from kafka.errors import InvalidPartitionsError

from nebula.testing.processes import eventually
from tests.system.interop.java_tools import tool
from tests.system.interop.test_admin import Base

TIER = "full"
NEEDS = ("java",)

RETENTION, USUAL = "retention.ms", "-1"


class Stories(Base):
    """The scenarios that every client runs."""

    refused: type[Exception]
    """What the client raises where the cluster says no."""

    def grow(self, topic: str, count: int) -> None:
        """Give the topic so many partitions."""
        raise NotImplementedError

    def change(self, topic: str, value: str | None) -> None:
        """Set the topic's retention, or set it back."""
        raise NotImplementedError

    def retention(self, topic: str) -> str:
        """The topic's retention, as the client tells it."""
        raise NotImplementedError

    def test_partitions(self) -> None:
        """If this failed, a client could not add partitions, or would not be told why not."""
        topic = self.made("grown")
        self.grow(topic, 3)
        eventually("three", lambda: self.row(topic, 2)["leader_id"] > 0)
        self.assertRaises(self.refused, self.grow, topic, 2)

    def test_configs(self) -> None:
        """If this failed, a client could not read a config, change it, or set it back."""
        topic = self.made("tuned")
        self.assertEqual(self.retention(topic), USUAL)
        self.change(topic, "4321")
        eventually("set", lambda: self.retention(topic) == "4321")
        self.change(topic, None)
        eventually("set back", lambda: self.retention(topic) == USUAL)


class ConfluentTests(Stories):
    """confluent-kafka's AdminClient."""

    refused = KafkaException

    def setUp(self) -> None:
        super().setUp()
        self.admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})

    def grow(self, topic: str, count: int) -> None:
        self.admin.create_partitions([NewPartitions(topic, count)])[topic].result(10)

    def change(self, topic: str, value: str | None) -> None:
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        entry = ConfigEntry(RETENTION, value, incremental_operation=operation)
        resource = RdConfigResource(RdResourceType.TOPIC, topic, incremental_configs=[entry])
        next(iter(self.admin.incremental_alter_configs([resource]).values())).result(10)

    def retention(self, topic: str) -> str:
        futures = self.admin.describe_configs([RdConfigResource(RdResourceType.TOPIC, topic)])
        return str(next(iter(futures.values())).result(10)[RETENTION].value)


class KafkaPythonTests(Stories):
    """kafka-python's KafkaAdminClient."""

    refused = InvalidPartitionsError

    def setUp(self) -> None:
        super().setUp()
        self.admin = KafkaAdminClient(bootstrap_servers=self.cluster.bootstrap)
        self.addCleanup(self.admin.close)

    def grow(self, topic: str, count: int) -> None:
        self.admin.create_partitions({topic: count}, validate_only=True)
        self.admin.create_partitions({topic: count})

    def change(self, topic: str, value: str | None) -> None:
        change = self.admin.reset_configs if value is None else self.admin.alter_configs
        change([ConfigResource(ConfigResourceType.TOPIC, topic, {RETENTION: value})])

    def retention(self, topic: str) -> str:
        configs = self.admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)], config_filter="all")
        return str(next(iter(configs.values()))[topic][RETENTION]["value"])

    def test_places(self) -> None:
        """If this failed, kafka-python could not move replicas or leaders, nor see the quorum."""
        topic = self.made("placed")
        tp, before = TopicPartition(topic, 0), self.row(topic)["replica_nodes"]
        turned = [before[1], before[0], before[2]]
        self.assertEqual(self.admin.alter_partition_reassignments({tp: turned}), {tp: None})
        eventually("turned", lambda: self.row(topic)["replica_nodes"] == turned)
        self.assertEqual(self.admin.list_partition_reassignments(), {})
        self.admin.elect_leaders(0, {topic: [0]}, raise_errors=False)
        eventually("led", lambda: self.row(topic)["leader_id"] == turned[0])
        quorum = self.admin.describe_metadata_quorum()["topics"][0]["partitions"][0]
        self.assertIn(quorum["leader_id"], [row["replica_id"] for row in quorum["current_voters"]])


class AiokafkaTests(Stories):
    """aiokafka's AIOKafkaAdminClient."""

    refused = AsyncInvalidPartitionsError

    def with_admin(self, work: Callable[[AIOKafkaAdminClient], Coroutine[Any, Any, Any]]) -> Any:
        async def run() -> Any:
            admin = AIOKafkaAdminClient(bootstrap_servers=self.cluster.bootstrap)
            await admin.start()
            try:
                return await work(admin)
            finally:
                await admin.close()

        return asyncio.run(run())

    def grow(self, topic: str, count: int) -> None:
        self.with_admin(lambda admin: admin.create_partitions({topic: AsyncNewPartitions(count)}))

    def change(self, topic: str, value: str | None) -> None:
        configs = {} if value is None else {RETENTION: value}  # it replaces all configs of the topic
        resource = AsyncConfigResource(AsyncConfigResourceType.TOPIC, topic, configs)
        self.with_admin(lambda admin: admin.alter_configs([resource]))

    def retention(self, topic: str) -> str:
        resource = AsyncConfigResource(AsyncConfigResourceType.TOPIC, topic)
        answers = self.with_admin(lambda admin: admin.describe_configs([resource]))
        return str(next(row[1] for row in answers[0].resources[0][4] if row[0] == RETENTION))


class JavaTests(Stories):
    """kafka-topics and kafka-configs."""

    refused = AssertionError

    def run_tool(self, name: str, *arguments: str) -> str:
        return tool(name, "--bootstrap-server", self.cluster.bootstrap, *arguments)[0].decode()

    def configs(self, topic: str, *arguments: str) -> str:
        return self.run_tool("ConfigCommand", "--entity-type", "topics", "--entity-name", topic, *arguments)

    def grow(self, topic: str, count: int) -> None:
        self.run_tool("TopicCommand", "--alter", "--topic", topic, "--partitions", str(count))

    def change(self, topic: str, value: str | None) -> None:
        flags = ("--delete-config", RETENTION) if value is None else ("--add-config", f"{RETENTION}={value}")
        self.configs(topic, "--alter", *flags)

    def retention(self, topic: str) -> str:
        lines = self.configs(topic, "--describe", "--all").split()
        return next(word.partition("=")[2] for word in lines if word.startswith(f"{RETENTION}="))


del Stories
