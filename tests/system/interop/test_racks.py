"""Consumers that name their rack (client.rack) read from the node there, in clusters of nodes that name theirs."""

from contextlib import closing

from confluent_kafka import Consumer, TopicPartition
from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.testing.processes import ProcessCluster, eventually
from tests.broker.health.monitoring.test_real_nodes import samples
from tests.support.shared_clusters import wait_for_end
from tests.system.interop.java_tools import tool

TIER = "full"
NEEDS = ("java",)

RECORDS = 50
TOPIC = "orders"


class RackTests(SynchronousTestCase):
    """Three nodes in racks a, b and c."""

    def setUp(self) -> None:
        self.cluster = ProcessCluster()
        self.addCleanup(self.cluster.close)
        racks = dict(zip("abc", self.cluster.names, strict=True))
        self.cluster.flags = {name: ["--rack", rack] for rack, name in racks.items()}
        self.cluster.start()
        with NebulaClient(self.cluster.bootstrap) as client:
            eventually("all racks known", lambda: {node.rack for node in client.nodes()} == {*"abc"})
            client.create_topic(TOPIC, partitions=1, replicas=3)
            client.publish_many(TOPIC, [(None, f"record {number}") for number in range(RECORDS)])
        self.leader = self.cluster.leader_of(TOPIC, 0)
        self.near = {rack: name for rack, name in racks.items() if name != self.leader}

    def read(self, name: str) -> float:
        """Return the number of records that a node has sent to consumers."""
        return samples(self.cluster, name).get(("nebula_fetch_records_total", (TOPIC,)), 0.0)

    def consumer(self, rack: str) -> Consumer:
        """librdkafka, from the topic's start."""
        consumer = Consumer(
            {
                "bootstrap.servers": self.cluster.bootstrap,
                "group.id": "unused",
                "client.rack": rack,
                "enable.auto.commit": False,
                "log_level": 0,
            }
        )
        consumer.assign([TopicPartition(TOPIC, 0, 0)])
        return consumer

    def test_the_near_node_is_read(self) -> None:
        """If this failed, consumers would pay for the traffic between zones,
        or miss records on their way to the other node."""
        (first, near), (second, other) = self.near.items()
        with closing(self.consumer(first)) as consumer:
            values = [message.value() for message in consumer.consume(RECORDS, 60) if not message.error()]
            self.assertEqual(values, [b"record %d" % number for number in range(RECORDS)])
            self.assertEqual((self.read(near), self.read(self.leader)), (RECORDS, 0))
            with NebulaClient(self.cluster.bootstrap) as client:
                client.publish(TOPIC, None, "late")
            (late,) = consumer.consume(1, 60)
            self.assertEqual((late.value(), self.read(near)), (b"late", RECORDS + 1))
        connect_flags = (
            "--bootstrap-server",
            self.cluster.bootstrap,
            "--topic",
            TOPIC,
            "--partition",
            "0",
            "--offset",
            "earliest",
        )
        limit_flags = ("--max-messages", str(RECORDS + 1), "--timeout-ms", "60000")
        out, _stderr = tool(
            "consumer.ConsoleConsumer", *connect_flags, *limit_flags, "--command-property", f"client.rack={second}"
        )
        self.assertEqual(out.splitlines(), [*values, b"late"])
        self.assertEqual((self.read(other), self.read(self.leader)), (RECORDS + 1, 0))

    def test_the_near_node_dies(self) -> None:
        """If this failed, a consumer would stop with the node that it reads from, though the leader has everything."""
        rack, near = next(iter(self.near.items()))
        with closing(self.consumer(rack)) as consumer:
            self.assertEqual(len(consumer.consume(RECORDS, 60)), RECORDS)
            self.assertEqual(self.read(near), RECORDS)
            self.cluster.kill(near)
            with NebulaClient(self.cluster.bootstrap) as client:
                client.publish(TOPIC, None, "after")
            wait_for_end(self.cluster, TOPIC, RECORDS + 1)
            found = eventually("the record behind the death", lambda: self.after(consumer), 90)
            self.assertEqual(found, b"after")

    def after(self, consumer: Consumer) -> bytes | None:
        """The next record, if there is one; errors of the dead node are none."""
        return next((message.value() for message in consumer.consume(1, 1) if not message.error()), None)
