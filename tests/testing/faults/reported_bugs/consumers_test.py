"""Consumers, each reduced to the bug of a public report."""

import asyncio
import time
from contextlib import closing, suppress

import aiokafka
import kafka
from clients import ORDERS, create_topics, messages, new_consumer, running, twins, write_orders
from confluent_kafka import OFFSET_BEGINNING, KafkaException, TopicPartition

from nebula.errors import ClientError


def publish_orders(nebula):
    create_topics(nebula, "orders")
    nebula.client().publish_many("orders", [(None, order) for order in ORDERS])


@twins
def test_wallet_credited_twice(nebula, corrected):
    """A redelivered payment is applied again. https://github.com/KanishJebaMathewM/Truxify/issues/5780"""
    payments = []

    def credit(stopping):
        with nebula.client(heartbeat_interval=0.2).consume("orders", group="app", auto_commit=False) as records:
            while not stopping.is_set():
                for record in records.poll(timeout=0.05, max_records=1):
                    if not corrected or record.text() not in payments:
                        payments.append(record.text())
                    records.commit()

    write_orders(nebula)
    with running(credit):
        nebula.wait_until_consumed("app", "orders")
    assert payments == ORDERS


@twins
def test_rejected_commit_ends_the_worker(nebula, corrected):
    """Nothing catches the error of a commit during a rebalance. https://github.com/PostHog/posthog/pull/68227"""
    done = set()

    def work(stopping):
        with new_consumer(nebula.bootstrap) as consumer:
            for message in messages(consumer, stopping):
                done.add(message.value().decode())
                with suppress(KafkaException if corrected else ()):
                    consumer.commit(message, asynchronous=False)

    write_orders(nebula)
    with running(work, restart=False):
        nebula.wait_until_consumed("app", "orders", timeout=15)
    assert done == set(ORDERS)


@twins
def test_subscriber_blocked_after_a_commit(nebula, corrected):
    """A failed commit ends the subscriber's task unnoticed. https://github.com/ag2ai/faststream/issues/1414"""

    async def serve():
        options = {"group_id": "app", "auto_offset_reset": "earliest", "enable_auto_commit": False}
        handled, complete = set(), asyncio.Event()

        async def subscribe():
            async for message in consumer:
                handled.add(message.value.decode())
                with suppress(aiokafka.errors.KafkaError if corrected else ()):
                    await consumer.commit()
                if len(handled) == len(ORDERS):
                    complete.set()

        async with aiokafka.AIOKafkaConsumer("orders", bootstrap_servers=nebula.bootstrap, **options) as consumer:
            task = asyncio.create_task(subscribe())
            await asyncio.wait([asyncio.create_task(complete.wait())], timeout=20)
            task.cancel()
        return handled

    write_orders(nebula)
    assert asyncio.run(serve()) == set(ORDERS)


@twins
def test_buffer_outlives_its_partition(nebula, corrected):
    """Buffered records of a lost partition are fetched again. https://github.com/karafka/karafka/issues/821"""
    batches = {}

    def collect(stopping):
        buffer = []
        with new_consumer(nebula.bootstrap) as consumer:
            for message in messages(consumer, stopping, on_revoke=lambda *_: corrected and buffer.clear()):
                buffer.append(message.value().decode())
                time.sleep(0.1)
                if buffer[-1] == ORDERS[-1]:
                    batches[message.offset()] = list(buffer)
                    buffer.clear()
                    consumer.commit(message, asynchronous=False)

    write_orders(nebula)
    with running(collect):
        nebula.wait_until_consumed("app", "orders")
    assert list(batches.values()) == [ORDERS]


@twins
def test_every_assignment_rewinds(nebula, corrected):
    """Each rebalance applies the start offset. https://github.com/confluentinc/confluent-kafka-python/issues/514"""
    shown = []

    def rewind(consumer, partitions):
        for partition in partitions:
            partition.offset = len(shown) if corrected else OFFSET_BEGINNING
        consumer.assign(partitions)

    def tail(stopping):
        with new_consumer(nebula.bootstrap) as consumer:
            for message in messages(consumer, stopping, on_assign=rewind):
                shown.append(message.value().decode())
                time.sleep(0.1)

    publish_orders(nebula)
    with running(tail):
        while ORDERS[-1] not in shown:
            time.sleep(0.02)
    assert shown == ORDERS


@twins
def test_batch_job_ends_at_a_timeout(nebula, corrected):
    """`consumer_timeout_ms` is taken for the end of the topic. https://github.com/dpkp/kafka-python/issues/1709"""
    publish_orders(nebula)
    options = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "consumer_timeout_ms": 3000}
    with closing(kafka.KafkaConsumer("orders", bootstrap_servers=nebula.bootstrap, **options)) as consumer:
        partition = kafka.TopicPartition("orders", 0)
        end, read = consumer.end_offsets([partition])[partition], []
        while len(read) < end:
            if (message := next(consumer, None)) is not None:
                read.append(message.value.decode())
            elif not corrected:
                break
    assert read == ORDERS


@twins
def test_scan_interrupted_by_a_timeout(nebula, corrected):
    """A scan gives up when one poll is empty. https://github.com/YelpArchive/kafka-utils/pull/107"""
    publish_orders(nebula)
    values = []
    with suppress(() if corrected else ClientError):
        for record in nebula.client().consume("orders", until_end=True, timeout=None if corrected else 3):
            values.append(record.text())
    assert values == ORDERS


@twins
def test_failed_offset_lookup_starts_over(nebula, corrected):
    """Without a committed offset, reading begins at the start. https://github.com/zendesk/ruby-kafka/issues/165"""

    def next_order():
        with new_consumer(nebula.bootstrap) as consumer:
            offset = None
            while offset is None:
                try:
                    offset = max(0, consumer.committed([TopicPartition("orders", 0)], timeout=3)[0].offset)
                except KafkaException:
                    offset = None if corrected else 0
            consumer.assign([TopicPartition("orders", 0, offset)])
            while (message := consumer.poll(0.05)) is None or message.error():
                pass
            while True:
                with suppress(KafkaException):
                    consumer.commit(message, asynchronous=False)
                    return message.value().decode()

    write_orders(nebula)
    assert [next_order(), next_order()] == ORDERS[:2]
