"""A fenced producer stays fenced with every client (transaction rule 1),
even if its successor never repeats its request."""

import subprocess

from confluent_kafka import KafkaException, Producer
from twisted.trial.unittest import SynchronousTestCase

from nebula import NebulaClient
from nebula.client.core.connections import apis
from nebula.client.core.producing import transactions
from nebula.errors import ProducerFenced
from nebula.testing import Broker
from nebula.testing.processes import eventually
from nebula.testing.wireclient import WireClient
from nebula.wire import errors
from tests.support.shared_clusters import fresh, shared
from tests.system.interop.java_programs import program, with_program

TIER = "full"
NEEDS = ("java",)
ALSO_TESTS = ("broker/coordinators",)


class FencingTests(SynchronousTestCase):
    """A producer has a transaction open when it is fenced, and then does what its client offers to recover."""

    def setUp(self) -> None:
        self.cluster, self.name = shared(__name__, 1), fresh("fenced")
        self.admin = self.cluster.client()
        self.addCleanup(self.admin.close)
        self.admin.create_topic(self.name, 1)

    def fence(self) -> None:
        """Send a successor's first InitProducerId, and wait for the abort."""
        body = {
            "transactional_id": self.name,
            "transaction_timeout_ms": 60_000,
            "producer_id": -1,
            "producer_epoch": -1,
        }
        node = self.admin.nodes()[0]
        with WireClient((node.host, node.port)) as wire:
            self.assertEqual(wire.call(apis.INIT_PRODUCER_ID, 4, body)["error_code"], errors.CONCURRENT_TRANSACTIONS)
        eventually("the abort", lambda: not self.admin.open_transactions(self.name))

    def test_python(self) -> None:
        """If this failed, the Python client would take its ID back with InitProducerId."""
        with self.cluster.client(transactional_id=self.name) as client:
            with self.assertRaises(ProducerFenced), client.transaction():
                client.publish(self.name, "key", "before")
                self.fence()
            with self.assertRaises(ProducerFenced), client.transaction():
                client.publish(self.name, "key", "again")

    def test_python_with_the_older_protocol(self) -> None:
        """If this failed, the Python client would do so in a cluster without KIP-890."""
        self.patch(transactions, "_has_kip_890", lambda _connection: False)
        self.test_python()

    def test_librdkafka(self) -> None:
        """If this failed, librdkafka would get an error after which it takes its ID back (KIP-360)."""
        producer = Producer(
            {"bootstrap.servers": self.cluster.bootstrap, "transactional.id": self.name, "log_level": 0}
        )
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce(self.name, b"before")
        self.assertEqual(producer.flush(60), 0)
        self.fence()
        self.assertTrue(self.assertRaises(KafkaException, producer.commit_transaction, 60).args[0].fatal())

    def test_java(self) -> None:
        """If this failed, Java's producer would get the new epoch in the response to its abort (KIP-890)."""
        command = program(with_program("Fenced"), "Fenced", self.cluster.bootstrap, self.name)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(command, text=True, **pipes) as java:
            self.addCleanup(java.kill)
            self.assertEqual(java.stdout.readline(), "open\n")
            self.fence()
            self.assertEqual(java.communicate("\n", timeout=120)[0], "fenced\n")


class ReusedSequenceTests(SynchronousTestCase):
    """A producer that is not fenced, but needs a new epoch."""

    def test_librdkafka_recovers_from_an_abort_after_a_lost_response(self) -> None:
        """If this failed, the next transaction would commit without its record, or the producer would fail fatally."""
        with Broker() as broker, NebulaClient(broker.bootstrap) as client:
            client.create_topic("t", 1)
            late_retry = {"retry.backoff.ms": 5000, "retry.backoff.max.ms": 5000, "log_level": 0}
            producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "x", **late_retry})
            producer.init_transactions(60)
            broker.lose_ack("t")
            producer.begin_transaction()
            producer.produce("t", b"aborted")
            eventually("the stored batch", lambda: client.open_transactions("t"))
            producer.flush(0.5)  # the client notices the closed connection, and queues the batch again
            producer.abort_transaction(60)

            def commit() -> None:
                producer.begin_transaction()
                producer.produce("t", b"committed")
                producer.commit_transaction(60)

            self.assertTrue(self.assertRaises(KafkaException, commit).args[0].txn_requires_abort())
            producer.abort_transaction(60)
            commit()
            self.assertEqual(next(iter(client.consume("t", timeout=60))).text(), "committed")
