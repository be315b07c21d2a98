"""Applications that run as processes until SIGTERM: ``python programs.py FUNCTION CORRECTED TABLE``."""

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from clients import deliver, messages, new_consumer, new_producer


def insert(table, rows):
    time.sleep(0.05)
    with open(table, "ab") as file:
        file.write(b"".join(row + b"\n" for row in rows))


def write_in_background(consumer, stopping, corrected, table):
    with ThreadPoolExecutor(1) as writer:
        for message in messages(consumer, stopping):
            written = writer.submit(insert, table, [message.value()])
            if corrected:
                written.result()
            consumer.commit(message, asynchronous=False)


def write_blocks(consumer, stopping, corrected, table):
    block = []
    for message in messages(consumer, stopping):
        block.append(message.value())
        if message.offset() % 2:
            insert(table, block)
            block.clear()
        if not block or not corrected:
            consumer.commit(message, asynchronous=False)


def forward(consumer, stopping, corrected, _table):
    producer = new_producer(os.environ["KAFKA_BOOTSTRAP_SERVERS"])
    for message in messages(consumer, stopping):
        if not corrected:
            producer.produce("out", message.value())
            producer.poll(0)
        elif not deliver(producer, "out", message.value()):
            raise RuntimeError("the copy was not stored")
        consumer.commit(message, asynchronous=False)
    producer.flush()


if __name__ == "__main__":
    terminated = Event()
    signal.signal(signal.SIGTERM, lambda *_: terminated.set())
    with new_consumer(os.environ["KAFKA_BOOTSTRAP_SERVERS"]) as member:
        globals()[sys.argv[1]](member, terminated, sys.argv[2] == "1", sys.argv[3])
