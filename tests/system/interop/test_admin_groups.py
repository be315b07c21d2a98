"""The remaining calls of each Python admin client: groups, offsets, producers, and unsupported APIs."""

import asyncio
from typing import Any

from aiokafka.admin import AIOKafkaAdminClient
from confluent_kafka import Consumer, ConsumerGroupState, ConsumerGroupTopicPartitions
from confluent_kafka import TopicPartition as Place
from confluent_kafka.admin import AdminClient, OffsetSpec
from kafka import KafkaConsumer, TopicPartition
from kafka.admin import KafkaAdminClient, MemberToRemove
from kafka.admin import OffsetSpec as PythonOffsetSpec
from kafka.errors import NoError
from kafka.structs import OffsetAndMetadata

from nebula.testing.processes import eventually
from tests.support.shared_clusters import fresh, hear_of_partitions
from tests.system.interop.test_admin import Base

TIER = "full"


class GroupBase(Base):
    """A topic of ten records, and a group that has committed 7 and has no members."""

    def setUp(self) -> None:
        super().setUp()
        self.topic, self.group = self.made("read"), fresh("readers")
        self.assertEqual(self.produced(self.topic, *[b"%d" % i for i in range(10)]), 0)
        member = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": self.group, "log_level": 0})
        self.addCleanup(member.close)
        member.commit(offsets=[Place(self.topic, 0, 7)], asynchronous=False)


class ConfluentTests(GroupBase):
    """confluent-kafka's AdminClient."""

    def setUp(self) -> None:
        super().setUp()
        self.admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})

    def test_offsets_of_a_group(self) -> None:
        """If this failed, librdkafka's admin could not see or set how far a group has come."""

        def committed() -> list[tuple[str, int]]:
            futures = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(self.group)])
            return [(tp.topic, tp.offset) for tp in futures[self.group].result(20).topic_partitions]

        self.assertEqual(committed(), [(self.topic, 7)])
        offsets = ConsumerGroupTopicPartitions(self.group, [Place(self.topic, 0, 3)])
        self.admin.alter_consumer_group_offsets([offsets])[self.group].result(20)
        self.assertEqual(committed(), [(self.topic, 3)])

    def test_groups_by_state(self) -> None:
        """If this failed, a tool that looks for idle groups would be shown the others, or none."""

        def listed(state: ConsumerGroupState) -> list[str]:
            return [group.group_id for group in self.admin.list_consumer_groups(states={state}).result(20).valid]

        self.assertIn(self.group, listed(ConsumerGroupState.EMPTY))
        self.assertNotIn(self.group, listed(ConsumerGroupState.STABLE))

    def test_offsets_of_a_topic(self) -> None:
        """If this failed, librdkafka's admin would tell other ends than the topic has."""
        for spec, offset in ((OffsetSpec.earliest(), 0), (OffsetSpec.latest(), 10), (OffsetSpec.for_timestamp(0), 0)):
            (future,) = self.admin.list_offsets({Place(self.topic, 0): spec}).values()
            self.assertEqual(future.result(20).offset, offset)

    def test_what_is_not_configured(self) -> None:
        """If this failed, a tool that lists users would fail at a cluster that has none."""
        future: Any = self.admin.describe_user_scram_credentials()
        self.assertEqual(future.result(20), {})


class KafkaPythonTests(GroupBase):
    """kafka-python's KafkaAdminClient."""

    def setUp(self) -> None:
        super().setUp()
        self.admin = KafkaAdminClient(bootstrap_servers=self.cluster.bootstrap)
        self.addCleanup(self.admin.close)
        self.place = TopicPartition(self.topic, 0)

    def committed(self) -> int | None:
        committed = self.admin.list_group_offsets([self.group])[self.group].get(self.place)
        return None if committed is None else int(committed.offset)

    def test_life_of_a_group(self) -> None:
        """If this failed, kafka-python could not look a group over, set its offsets, or remove it."""
        self.assertIn(self.group, [row["group_id"] for row in self.admin.list_groups(states_filter=["Empty"])])
        self.assertEqual(self.admin.describe_groups([self.group])[self.group]["group_state"], "Empty")
        self.assertEqual(self.committed(), 7)
        offsets = {self.place: OffsetAndMetadata(5, "by hand", None)}
        self.assertEqual(self.admin.alter_group_offsets(self.group, offsets), {self.place: NoError})
        self.assertEqual(self.committed(), 5)
        self.admin.reset_group_offsets(self.group, {self.place: PythonOffsetSpec.LATEST})
        self.assertEqual(self.committed(), 10)
        self.assertEqual(self.admin.delete_group_offsets(self.group, [self.place]), {self.place: NoError})
        self.assertIsNone(self.committed())
        self.admin.alter_group_offsets(self.group, offsets)
        self.assertEqual(self.admin.delete_groups([self.group]), {self.group: "OK"})
        self.assertNotIn(self.group, [row["group_id"] for row in self.admin.list_groups()])

    def test_a_member_is_put_out(self) -> None:
        """If this failed, a static member that will not come back would keep its partitions until its session ends."""
        member = KafkaConsumer(
            self.topic, bootstrap_servers=self.cluster.bootstrap, group_id=fresh("static"), group_instance_id="one"
        )
        self.addCleanup(member.close)
        hear_of_partitions(member, self.topic)
        group = member.config["group_id"]

        def members() -> int:
            member.poll(100)
            return len(self.admin.describe_groups([group])[group]["members"])

        eventually("a member", members)
        self.admin.remove_group_members(group, [MemberToRemove(group_instance_id="one")])
        self.assertEqual(self.admin.describe_groups([group])[group]["members"], [])

    def test_topics_and_producers(self) -> None:
        """If this failed, kafka-python's admin would tell other ends, leaders or producers than there are."""
        for spec, offset in ((PythonOffsetSpec.EARLIEST, 0), (PythonOffsetSpec.LATEST, 10)):
            self.assertEqual(self.admin.list_partition_offsets({self.place: spec})[self.place].offset, offset)
        (topic,) = self.admin.describe_topic_partitions([self.topic])["topics"]
        self.assertEqual(topic["partitions"][0]["leader_id"], self.row(self.topic)["leader_id"])
        self.assertEqual(self.admin.describe_producers([self.place])[self.place].active_producers, [])
        self.admin.wait_for_topics([self.topic])
        self.assertEqual(self.admin.update_features({"group.version": 1}, validate_only=True), {"group.version": "OK"})

    def test_what_is_not_configured(self) -> None:
        """If this failed, a tool that lists transactions or users would fail at a cluster that has none."""
        self.assertEqual({str(rows) for rows in self.admin.list_transactions().values()}, {"[]"})
        self.assertFalse(self.admin.describe_user_scram_credentials())


class AiokafkaTests(GroupBase):
    """aiokafka's AIOKafkaAdminClient."""

    def test_offsets_of_a_group(self) -> None:
        """If this failed, aiokafka's admin could not find a group's node, or tell how far it has come."""

        async def ask() -> tuple[int, dict[Any, Any]]:
            admin = AIOKafkaAdminClient(bootstrap_servers=self.cluster.bootstrap)
            await admin.start()
            try:
                return await admin.find_coordinator(self.group), await admin.list_consumer_group_offsets(self.group)
            finally:
                await admin.close()

        node, offsets = asyncio.run(ask())
        self.assertIn(node, (1, 2, 3, 4))
        self.assertEqual({tp.topic: committed.offset for tp, committed in offsets.items()}, {self.topic: 7})
