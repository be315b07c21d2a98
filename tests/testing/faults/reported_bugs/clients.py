"""The clients and the supervisor that the applications of this folder share."""

import logging
from contextlib import closing, contextmanager
from threading import Event, Thread

import confluent_kafka as confluent
import pytest

ORDERS = ["1", "2", "3", "4"]
twins = pytest.mark.parametrize("corrected", [False, True], ids=["buggy", "corrected"])
"""Run a test with the bug, and with its correction."""
COMMON = {"log_level": 0, "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 100}


def new_producer(bootstrap, **settings):
    """librdkafka 2.16 can hang in a transaction after it has bootstrapped again, so that is off."""
    config = COMMON | {"bootstrap.servers": bootstrap, "enable.idempotence": True, "metadata.recovery.strategy": "none"}
    return confluent.Producer(config | {name.replace("_", "."): value for name, value in settings.items()})


def new_consumer(bootstrap):
    group = {"group.id": "app", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    timing = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 100, "fetch.wait.max.ms": 50}
    return closing(confluent.Consumer(COMMON | group | timing | {"bootstrap.servers": bootstrap}))


def messages(consumer, stopping, **callbacks):
    consumer.subscribe(["orders"], **callbacks)
    while not stopping.is_set():
        if (message := consumer.poll(0.05)) is not None and not message.error():
            yield message


def deliver(producer, topic, value):
    """Publish a record, and return whether it was acknowledged."""
    errors = []
    producer.produce(topic, value, on_delivery=lambda error, _message: errors.append(error))
    producer.flush()
    return errors[0] is None


def create_topics(nebula, *topics):
    for topic in topics:
        nebula.client().create_topic(topic, 1)


def write_orders(nebula):
    """Write the input with a producer that has librdkafka's defaults."""
    create_topics(nebula, "orders", "out")
    producer = confluent.Producer({"bootstrap.servers": nebula.bootstrap, "log_level": 0})
    for order in ORDERS:
        producer.produce("orders", order)
    producer.flush()


def stored(nebula, topic="out"):
    return [record.text() for record in nebula.client().consume(topic, until_end=True)]


@contextmanager
def running(application, restart=True):
    """Run `application(stopping)` in a thread, and start it again if it raises."""
    stopping = Event()

    def supervise():
        while not stopping.is_set():
            try:
                application(stopping)
            except Exception as error:
                logging.warning("the application has ended with %r", error)
                stopping.wait(0.05 if restart else None)

    thread = Thread(target=supervise, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
