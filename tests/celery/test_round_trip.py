"""The transport with the real client and a broker in this process."""

from kombu import Connection, Exchange, Queue
from twisted.trial.unittest import SynchronousTestCase

from nebula.celery import namespace
from nebula.testing import Broker

TIER = "quick"


class RoundTripTests(SynchronousTestCase):
    def test_a_task_and_its_reply(self):
        """If this failed, the transport would not fit the real client, or would not mark a redelivery."""
        self.patch(namespace, "_namespaces", {})
        broker, received = self.enterContext(Broker(offsets_partitions=1)), []
        options = {"client": {"fetch_max_wait": 0.05}}
        with Connection(f"nebula://{broker.bootstrap}", transport_options=options, connect_timeout=60) as connection:
            self.addCleanup(connection.transport.namespace.client.close)
            queues = Queue("q"), Queue("replies", Exchange("x"), "k", durable=False, auto_delete=True)
            connection.Consumer(queues, on_message=received.append).consume()
            connection.Producer().publish("task", "q")
            connection.drain_events(timeout=30)
            received[0].requeue()
            connection.drain_events(timeout=30)
            connection.Producer().publish("reply", "k", exchange="x")
            connection.drain_events(timeout=30)
            received[1].ack()
        observed = [(message.payload, message.delivery_info["redelivered"]) for message in received]
        self.assertEqual(observed, [("task", False), ("task", True), ("reply", False)])
        broker.wait_until_consumed("celery.q")
