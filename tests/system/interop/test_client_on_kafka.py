"""Both Python clients against Apache Kafka, also in groups that they share with other clients."""

from typing import Any

from kafka import KafkaConsumer
from twisted.internet import defer, threads
from twisted.trial.unittest import TestCase

from nebula.client import NebulaClient, Records
from nebula.client.deferred import Client
from nebula.errors import (
    ClientError,
    GroupNotEmpty,
    InvalidTopic,
    NoSuchTopic,
    OffsetOutOfRange,
    RecordTooLarge,
    TopicExists,
)
from nebula.testing.processes import eventually
from tests.support.shared_clusters import hear_of_partitions
from tests.system.interop.kafka_broker import broker

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("client",)


class KafkaTests(TestCase):
    """One broker for all of them."""

    timeout = 240

    def setUp(self) -> None:
        self.broker = broker()

    def blocking(self, **settings: Any) -> NebulaClient:
        client = NebulaClient(*self.broker.address, heartbeat_interval=0.3, **settings)
        self.addCleanup(client.close)
        return client

    async def in_thread(self, work: Any) -> None:
        """Run `work` in a thread, because a blocking client must not stall the test's reactor."""
        await threads.deferToThread(work)

    def test_a_view(self) -> Any:
        """If this failed, a view could not load or follow a topic of Kafka, or notice that it was replaced."""

        def work() -> None:
            client = self.blocking()
            client.create_topic("viewed", 2, 1, {"cleanup.policy": "compact"})
            client.publish_many("viewed", [("a", "1"), ("b", "2")])
            with client.view("viewed") as view:
                view.wait_for(client.publish_many("viewed", [("a", None), ("c", "3")]))
                self.assertEqual((view.copy(), view.stale_for < 5), ({"b": 2, "c": 3}, True))
                client.delete_topic("viewed")
                eventually("the topic is gone", lambda: "viewed" not in client.topics())
                client.create_topic("viewed", 1, 1)
                self.blocking().publish("viewed", "d", "4")
                eventually("the view has the new topic", lambda: view.copy() == {"d": 4})

        return defer.Deferred.fromCoroutine(self.in_thread(work))

    def test_publish_and_consume(self) -> Any:
        """If this failed, NebulaClient could not be used with a Kafka cluster."""

        def work() -> None:
            client = self.blocking()
            first = client.publish("alerts", "key1", "Hello, NebulaCore!")
            self.assertEqual(first["offset"], 0)
            for codec in ("gzip", "snappy", "lz4", "zstd"):
                self.blocking(compression=codec).publish_many("codecs", [("k", "v" * 100)] * 50)
            self.assertEqual(sum(1 for _ in client.consume("codecs", until_end=True)), 200)
            self.assertEqual(client.leader("alerts", 0).port, self.broker.address[1])
            self.assertIn("codecs", client.topics())
            with self.assertRaises(OffsetOutOfRange) as caught:
                client.consume("alerts", first["partition"], 99).poll(60)
            self.assertEqual((caught.exception.low, caught.exception.high), (0, 1))
            self.assertRaises(RecordTooLarge, client.publish, "alerts", None, b"x" * 2_000_000)
            self.assertEqual(client.publish("alerts", "key1", "after")["offset"], 1)

        return defer.ensureDeferred(self.in_thread(work))

    def test_admin(self) -> Any:
        """If this failed, topics and groups of a Kafka cluster could not be looked after."""

        def work() -> None:
            client = self.blocking()
            client.create_topic("made", 2, configs={"retention.ms": 10_000})
            self.assertRaises(TopicExists, client.create_topic, "made")
            self.assertRaises(InvalidTopic, client.create_topic, "a/b")
            self.assertEqual(client.topic_configs("made")["retention.ms"].value, "10000")
            client.alter_topic_configs("made", {"retention.ms": None})
            # Kafka's controller answers a change; the broker that is asked next applies it a moment later.
            eventually("the default again", lambda: client.topic_configs("made")["retention.ms"].default)
            client.publish_many("made", [(None, "v")] * 10, partition=1)
            self.assertEqual(client.offsets("made"), {0: (0, 0), 1: (0, 10)})
            with client.consume("made", group="admin", timeout=60) as reader:
                next(reader)
                reader.commit()
                self.assertEqual(sum(row.lag for row in client.group_lag("admin") if row.lag > 0), 9)
                self.assertRaises(GroupNotEmpty, client.reset_group, "admin", "made", "earliest")
            client.reset_group("admin", "made", "latest")
            self.assertEqual(sum(row.lag for row in client.group_lag("admin")), 0)
            self.assertIn("admin", [row.name for row in client.groups()])
            client.delete_group("admin")
            client.delete_topic("made")
            self.assertRaises(NoSuchTopic, client.delete_topic, "made")

        return defer.ensureDeferred(self.in_thread(work))

    def test_group_shared_with_kafka_python(self) -> Any:
        """If this failed, this client and another one could not be members of one group."""

        def work() -> None:
            client = self.blocking()
            client.create_topic("shared", 4)
            client.publish_many("shared", [(f"k{n}", "v") for n in range(100)])
            for assignor in (["range"], ["roundrobin"], ["sticky"]):
                self.share(client, assignor)

        return defer.ensureDeferred(self.in_thread(work))

    def share(self, client: NebulaClient, assignors: list[str]) -> None:
        """One member of each kind: two partitions for both."""
        from kafka.coordinator.assignors.range import RangePartitionAssignor
        from kafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
        from kafka.coordinator.assignors.sticky.sticky_assignor import StickyPartitionAssignor

        known = {
            "range": RangePartitionAssignor,
            "roundrobin": RoundRobinPartitionAssignor,
            "sticky": StickyPartitionAssignor,
        }
        group = f"shared-{assignors[0]}"
        ours = client.consume("shared", group=group, assignors=assignors)
        kafka_consumer = KafkaConsumer(
            "shared",
            bootstrap_servers="%s:%d" % self.broker.address,
            group_id=group,
            heartbeat_interval_ms=300,
            auto_offset_reset="earliest",
            partition_assignment_strategy=[known[name] for name in assignors],
        )
        hear_of_partitions(kafka_consumer, "shared")
        try:
            for _ in range(200):
                ours.poll(0.1)
                kafka_consumer.poll(100)
                if len(ours.assignment()) == len(kafka_consumer.assignment()) == 2:
                    break
            partitions = {(tp.topic, tp.partition) for tp in kafka_consumer.assignment()} | set(ours.assignment())
            self.assertEqual((len(ours.assignment()), len(partitions)), (2, 4))
        finally:
            kafka_consumer.close()
            ours.close()

    def test_kafka_assigns(self) -> Any:
        """If this failed, groups with protocol="consumer" (KIP-848) would work with Nebula alone,
        or not beside classic members."""

        def work() -> None:
            client = self.blocking(transactional_id="assigned")
            client.create_topic("stars", 4)
            client.create_topic("starlings", 2)
            with client.transaction():
                client.publish_many("stars", [(None, str(n)) for n in range(40)], partition=0)
            first, second, classic = (
                client.consume("stars", group="assigned", protocol=protocol)
                for protocol in ("consumer", "consumer", "classic")
            )
            self.poll_until([1, 1, 2], first, second, classic)
            second.close()
            classic.close()
            self.poll_until([4], first)
            first.commit()
            first.close()
            self.assertEqual(client.group_offsets("assigned")["stars", 0], client.offsets("stars")[0][1])
            with client.consume("^star.*", group="pattern", protocol="consumer", assignors="range") as both:
                self.poll_until([6], both)
            for _restart in range(2):
                with client.consume("stars", group="static", protocol="consumer", instance="one") as static:
                    self.poll_until([4], static)
            with client.consume("stars", group="once", protocol="consumer") as reader:
                records = reader.poll(60)
                with client.transaction(reader):
                    client.publish_many("done", records)
            committed = eventually("the transaction's marker", lambda: client.group_offsets("once")["stars", 0])
            self.assertGreater(committed, records[-1].offset)
            for topic, assignor, word in (("^star(", "range", "regular expression"), ("stars", "best", "assignor")):
                bad = client.consume(topic, group="bad", protocol="consumer", assignors=assignor)
                self.assertIn(word, str(self.assertRaises(ClientError, bad.poll, 60)).lower())
                bad.close()

        return defer.ensureDeferred(self.in_thread(work))

    def poll_until(self, shares: list[int], *members: Records) -> None:
        """Poll until the members have these numbers of partitions, in any order."""

        def done() -> bool:
            for member in members:
                member.poll(0.1)
            return sorted(len(peer.assignment()) for peer in members) == shares

        eventually(f"{shares} partitions", done, 60)

    async def test_deferred(self) -> None:
        """If this failed, the Twisted client could not be used with a Kafka cluster."""
        from twisted.internet import reactor

        client = Client(reactor, *self.broker.address, heartbeat_interval=0.3)
        self.addCleanup(client.close)
        results = await defer.gatherResults([client.publish("deferred", f"k{n}", str(n)) for n in range(200)])
        self.assertEqual(len({(row["partition"], row["offset"]) for row in results}), 200)
        reader = await client.consume("deferred", group="deferred")
        seen: set[tuple[int, int]] = set()
        while len(seen) < 200:
            seen |= {(record.partition, record.offset) for record in await reader.poll()}
        await reader.commit()
        self.assertEqual(sum(row.lag for row in await client.group_lag("deferred")), 0)
        await reader.close()
