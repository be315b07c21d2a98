"""A topic into a table of Arrow: `NebulaClient.table` beside a loop over confluent-kafka, on one node.

    python benchmarks/tables.py [--records 10000000] [--rounds 3]

The topic has three partitions of records with a key of 8 bytes and a value of 100: JSON with five fields. "bytes" makes
columns of partition, offset, time, key and value; "json" one of each field in the value's place. The loop takes 10,000
records a call, and makes a batch of Arrow of each 100,000. Every measurement has a process of its own, the order turns
from round to round, and the median is told. CPU is the reading process's own.
"""

import argparse
import json
import statistics
import subprocess
import sys
import time

import confluent_kafka
import pyarrow as pa
import pyarrow.compute as pc

from nebula import NebulaClient, native
from nebula.testing.watched import WatchedCluster

TOPIC, PARTITIONS, SIZE = "orders", 3, 100


def fill(at: str, count: int) -> None:
    with NebulaClient(at) as client:
        client.create_topic(TOPIC, PARTITIONS)
    producer = confluent_kafka.Producer({"bootstrap.servers": at, "linger.ms": 50, "enable.idempotence": True})
    for number in range(count):
        start = b'{"id":%d,"customer":"c%07d","amount":%d.25,"paid":true,"note":"' % (
            number,
            number % 9973,
            number % 500,
        )
        producer.produce(TOPIC, start.ljust(SIZE - 2, b"x") + b'"}', b"c%07d" % (number % 9973))
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()


def by_table(at: str, count: int, values: str) -> pa.Table:
    with NebulaClient(at) as client:
        return client.table(TOPIC, values=values)


def by_loop(at: str, count: int, values: str) -> pa.Table:
    # By default librdkafka pauses for a second whenever its queue is full.
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": at, "group.id": "none", "enable.auto.commit": False, "fetch.queue.backoff.ms": 5}
    )
    consumer.assign([confluent_kafka.TopicPartition(TOPIC, number, 0) for number in range(PARTITIONS)])
    tables, some = [], []
    while count:
        taken = consumer.consume(min(count, 10_000), 10)
        some += taken
        count -= len(taken)
        if len(some) >= 100_000 or not count:
            columns = {
                "_partition": [each.partition() for each in some],
                "_offset": [each.offset() for each in some],
                "_time": [each.timestamp()[1] for each in some],
                "_key": [each.key() for each in some],
            }
            if values == "json":
                fields = pa.Table.from_pylist([json.loads(each.value()) for each in some])
                columns |= zip(fields.column_names, fields.columns, strict=True)
            else:
                columns["_value"] = [each.value() for each in some]
            tables.append(pa.table(columns))
            some = []
    consumer.close()
    return pa.concat_tables(tables)


def one(way: str, at: str, count: int, values: str) -> None:
    began, cpu = time.perf_counter(), time.process_time()
    table = {"table": by_table, "loop": by_loop}[way](at, count, values)
    took = [time.perf_counter() - began, time.process_time() - cpu]
    assert len(table) == count and (values == "bytes" or pc.sum(table["id"]).as_py() == count * (count - 1) // 2)
    print(json.dumps(took))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--one", nargs=3, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.one:
        return one(given.one[0], given.one[1], given.records, given.one[2])
    print(f"{given.records:,} records, batches handled in {native.LANGUAGE}")
    with WatchedCluster(1) as cluster:
        fill(cluster.bootstrap, given.records)
        for values in ("bytes", "json"):
            found: dict[str, list[list[float]]] = {"table": [], "loop": []}
            for turn in range(given.rounds):
                for way in sorted(found, reverse=bool(turn % 2)):
                    words = [
                        sys.executable,
                        __file__,
                        "--records",
                        str(given.records),
                        "--one",
                        way,
                        cluster.bootstrap,
                        values,
                    ]
                    found[way].append(json.loads(subprocess.run(words, check=True, stdout=subprocess.PIPE).stdout))
            table, loop = ([statistics.median(each) for each in zip(*rows, strict=True)] for rows in found.values())
            for way, (seconds, cpu) in zip(found, (table, loop), strict=True):
                print(
                    f"{values:5} {way:5} {seconds:7.2f} s {given.records / seconds:12,.0f} a second  CPU {cpu:6.2f} s"
                )
            print(
                f"{values:5} the table has {loop[0] / table[0]:.1f} times the rate; "
                f"the loop takes {loop[1] / table[1]:.1f} times the CPU"
            )


if __name__ == "__main__":
    main()
