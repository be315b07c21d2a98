"""Applications that consume and write, each reduced to the bug of a public report."""

import sys
from contextlib import closing
from pathlib import Path

from clients import ORDERS, deliver, messages, new_consumer, new_producer, running, stored, twins, write_orders
from confluent_kafka import KafkaException, TopicPartition

PROGRAMS = str(Path(__file__).with_name("programs.py"))


@twins
def test_dead_letter_error_is_ignored(nebula, corrected):
    """A record is committed although its dead letter was not stored. https://github.com/dapr/dapr/issues/8284"""

    def route(stopping):
        with new_consumer(nebula.bootstrap) as consumer, closing(new_producer(nebula.bootstrap)) as producer:
            for message in messages(consumer, stopping):
                if int(message.value()) % 2 and not deliver(producer, "out", message.value()) and corrected:
                    raise RuntimeError("the dead letter was not stored")
                consumer.commit(message, asynchronous=False)

    write_orders(nebula)
    with running(route):
        nebula.wait_until_consumed("app", "orders")
    assert set(stored(nebula)) == {"1", "3"}


def copy_in_transactions(nebula, size, rewind):
    """Copy the orders, `size` in a transaction. After an abort, `rewind(consumer, batch)` sets the position."""

    def copy(stopping):
        producer, batch = new_producer(nebula.bootstrap, transactional_id="copier"), []
        with closing(producer), new_consumer(nebula.bootstrap) as consumer:
            producer.init_transactions(30)
            for message in messages(consumer, stopping, on_revoke=lambda *_: batch.clear()):
                batch.append(message)
                if len(batch) < size and message.value().decode() != ORDERS[-1]:
                    continue
                producer.begin_transaction()
                try:
                    for record in batch:
                        producer.produce("out", record.value())
                    offsets = [TopicPartition("orders", 0, message.offset() + 1)]
                    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 30)
                    producer.commit_transaction(30)
                except KafkaException as error:
                    if not error.args[0].txn_requires_abort():
                        raise
                    producer.abort_transaction(5)  # librdkafka times out if a batch awaits its retry
                    rewind(consumer, batch)
                batch.clear()

    write_orders(nebula)
    with running(copy):
        nebula.wait_until_consumed("app", "orders")
    assert stored(nebula) == ORDERS


@twins
def test_first_abort_does_not_rewind(nebula, corrected):
    """The rewind skips a partition without a committed offset. https://github.com/apache/kafka/pull/7653"""

    def rewind(consumer, _batch):
        [committed] = consumer.committed([TopicPartition("orders", 0)], timeout=30)
        if committed.offset >= 0 or corrected:
            consumer.seek(TopicPartition("orders", 0, max(0, committed.offset)))

    copy_in_transactions(nebula, 2, rewind)


@twins
def test_abort_rewinds_one_record(nebula, corrected):
    """An abort rewinds only the current record. https://github.com/spring-projects/spring-kafka/issues/656"""

    def rewind(consumer, batch):
        consumer.seek(TopicPartition("orders", 0, batch[0 if corrected else -1].offset()))

    copy_in_transactions(nebula, 2, rewind)


def run_program(nebula, name, corrected, table):
    """Run a function of `programs` as a process, until it has consumed the orders and has stopped."""
    write_orders(nebula)
    table.touch()
    application = nebula.start_application([sys.executable, PROGRAMS, name, str(int(corrected)), str(table)])
    nebula.wait_until_consumed("app", "orders")
    application.stop()
    return set(table.read_text().split())


@twins
def test_commit_before_the_background_write(nebula, corrected, tmp_path):
    """Offsets of queued rows are committed. https://github.com/Altinity/clickhouse-sink-connector/issues/1299"""
    assert run_program(nebula, "write_in_background", corrected, tmp_path / "table") == set(ORDERS)


@twins
def test_commit_before_the_block_is_full(nebula, corrected, tmp_path):
    """Each poll is committed, but rows are written in blocks. https://github.com/ClickHouse/ClickHouse/issues/5100"""
    assert run_program(nebula, "write_blocks", corrected, tmp_path / "table") == set(ORDERS)


@twins
def test_commit_before_the_delivery_report(nebula, corrected, tmp_path):
    """A record is committed while its copy is still queued. https://github.com/yaalalabs/agent-kernel/pull/630"""
    run_program(nebula, "forward", corrected, tmp_path / "table")
    assert set(stored(nebula)) == set(ORDERS)
