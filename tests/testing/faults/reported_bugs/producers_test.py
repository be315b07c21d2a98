"""Producers, each reduced to the bug of a public report."""

import asyncio
from contextlib import closing

import aiokafka
import kafka
from clients import ORDERS, create_topics, deliver, new_producer, stored, twins

from nebula.errors import ClientError


@twins
def test_position_confirmed_after_flush(nebula, corrected):
    """A flush also ends when delivery fails. https://github.com/lukashes/outboxx/pull/110"""
    create_topics(nebula, "out")
    producer, confirmed = new_producer(nebula.bootstrap), 0
    while confirmed < len(ORDERS):
        if deliver(producer, "out", ORDERS[confirmed]) or not corrected:
            confirmed += 1
    assert set(stored(nebula)) == set(ORDERS)


@twins
def test_outbox_emptied_during_an_outage(nebula, corrected):
    """Rows are deleted before their delivery reports arrive. https://github.com/abpframework/abp/issues/24340"""
    create_topics(nebula, "out")
    outbox = set(ORDERS)
    while outbox:
        producer = new_producer(nebula.bootstrap)
        for row in sorted(outbox):
            producer.produce("out", row, on_delivery=lambda error, _message, row=row: error or outbox.discard(row))
        if producer.flush(3) and not corrected:
            outbox.clear()
        producer.purge()
    assert set(stored(nebula)) == set(ORDERS)


@twins
def test_expired_batch_is_dropped(nebula, corrected):
    """Nothing reads the future of a send. https://github.com/dpkp/kafka-python/issues/2198"""
    create_topics(nebula, "out")
    for order in ORDERS[:2]:
        while True:
            timeouts = {"request_timeout_ms": 2000, "delivery_timeout_ms": 3000}
            with closing(kafka.KafkaProducer(bootstrap_servers=nebula.bootstrap, **timeouts)) as producer:
                sent = producer.send("out", order.encode())
                producer.flush()
            if sent.succeeded() or not corrected:
                break
    assert set(stored(nebula)) == set(ORDERS[:2])


@twins
def test_log_flush_hides_failures(nebula, corrected):
    """A store's flush returns although a write has failed. https://github.com/amient/affinity/issues/199"""

    async def append_and_flush():
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=nebula.bootstrap) as producer:
            writes = [await producer.send("out", order.encode()) for order in ORDERS]
            await producer.flush()
            await asyncio.gather(*writes, return_exceptions=not corrected)

    create_topics(nebula, "out")
    asyncio.run(append_and_flush())
    assert set(stored(nebula)) == set(ORDERS)


@twins
def test_sink_without_idempotence(nebula, corrected):
    """A retry stores a record twice. https://github.com/MaterializeInc/materialize/pull/5877"""
    create_topics(nebula, "out")
    producer = new_producer(nebula.bootstrap, enable_idempotence=corrected)
    for order in ORDERS:
        if not deliver(producer, "out", order):
            raise RuntimeError(f"order {order} was not stored")
    assert stored(nebula) == ORDERS


@twins
def test_retries_change_the_order(nebula, corrected):
    """An older value overwrites a newer one. https://github.com/oleksiyk/kafka/issues/63"""
    client = nebula.client(idempotence=corrected)
    for version in ORDERS:
        client.publish("out", "key", version)
    assert stored(nebula)[-1] == ORDERS[-1]


@twins
def test_event_dropped_after_a_timeout(nebula, corrected):
    """A forwarder logs a timeout, and takes the next event. https://github.com/OpenNMS/opennms/pull/3310"""
    create_topics(nebula, "out")
    client, queue = nebula.client(delivery_timeout=3), list(ORDERS)
    while queue:
        event = queue.pop(0)
        try:
            client.publish("out", None, event)
        except ClientError:
            if corrected:
                queue.insert(0, event)
    assert set(stored(nebula)) == set(ORDERS)


@twins
def test_shutdown_never_ends(nebula, corrected):
    """The loop that waits for records in flight never flushes again. https://github.com/getsentry/snuba/pull/772"""
    create_topics(nebula, "out")
    producer = new_producer(nebula.bootstrap)
    producer.produce("out", "1")
    remaining = producer.flush(3)
    while remaining:
        producer.poll(0.1)
        if corrected:
            remaining = producer.flush(3)
    assert len(producer) == 0
