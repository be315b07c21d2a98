"""The transport with the real client and a broker in this process."""

from celery import Celery
from kombu import Connection, Exchange, Queue
from twisted.trial.unittest import SynchronousTestCase

from nebula.celery import namespace
from nebula.errors import InvalidArgument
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

    def test_the_key_of_a_task(self):
        """If this failed, a task, its schedule or its retry would count for no tenant."""
        self.patch(namespace, "_namespaces", {})
        broker = self.enterContext(Broker(offsets_partitions=1))
        app = self.enterContext(Celery(broker=f"nebula://{broker.bootstrap}", set_as_current=False))
        self.addCleanup(app.connection().transport.namespace.client.close)

        @app.task(bind=True, shared=False)
        def work(task):
            task.retry(countdown=0, throw=False)

        work.apply_async()
        work.apply_async(headers={"nebula_key": "acme"})
        work.apply_async(headers={"nebula_key": 7}, countdown=600)
        self.assertRaises(InvalidArgument, work.apply_async, headers={"nebula_key": {"id": 7}})
        client = broker.client()
        (keyed,) = (each for each in client.consume("celery.celery", until_end=True) if each.key)
        work.push_request(keyed.json()["headers"], called_directly=False, delivery_info={"routing_key": "celery"})
        work.run()
        keys = [each.key for each in client.consume("celery.celery", until_end=True)]
        self.assertCountEqual(keys, [None, b"acme", b"acme"])
        (scheduled,) = client.consume("__schedules.celery.celery", until_end=True)
        self.assertIn(("nebula.key", b"7"), scheduled.headers)
