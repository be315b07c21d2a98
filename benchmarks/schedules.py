"""Scheduled records on three nodes: memory for pending schedules, lateness at a steady rate,
and the delay after a leader is killed.

python benchmarks/schedules.py --pending 1000000 --rate 2000 --seconds 20
"""

import argparse
import json
import signal
import time
from collections.abc import Iterable, Iterator
from itertools import islice
from math import ceil
from pathlib import Path

from confluent_kafka import Producer

from nebula.client import Message, NebulaClient
from nebula.records.schedules import AT, KEY, schedule_topic
from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.watched import WatchedCluster

TOPIC, VALUE, DAY_S = "jobs", b"x" * 100, 86400


def resident_mb(cluster: ProcessCluster, name: str) -> float:
    status = Path(f"/proc/{cluster.processes[name].pid}/status").read_text()
    return int(status.partition("RssAnon:")[2].split()[0]) / 1000


def schedule(cluster: ProcessCluster, records: Iterable[tuple[float, bytes]]) -> None:
    """Schedule each value for its time, with librdkafka for speed."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for number, (due, value) in enumerate(records):
        due_ms = str(ceil(due * 1000))
        producer.produce(
            schedule_topic(TOPIC), value, f"{due_ms}-{number:018}", headers=[(KEY, str(number)), (AT, due_ms)]
        )
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()


def memory(cluster: ProcessCluster, client: NebulaClient, count: int) -> float:
    """The growth of the leader's memory for `count` pending schedules, in MB."""
    later = time.time() + DAY_S
    client.publish(TOPIC, None, VALUE, at=later)
    leader = cluster.leader_of(schedule_topic(TOPIC), 0)
    before = resident_mb(cluster, leader)
    schedule(cluster, ((later + number / 1000, VALUE) for number in range(count)))
    eventually("all are indexed", lambda: client.schedules(TOPIC, limit=0)[0].pending == count + 1)
    return resident_mb(cluster, leader) - before


def lateness(cluster: ProcessCluster, records: Iterator[Message], rate: int, seconds: float) -> list[float]:
    """The sorted milliseconds from each record's due time until a consumer has it."""
    count = int(rate * seconds)
    first = time.time() + 5 + count / 5000
    times = (first + number / rate for number in range(count))
    schedule(cluster, ((due, b"%r" % due) for due in times))
    if time.time() > first:
        raise SystemExit("the records became due while they were published; lower --rate or --seconds")
    return sorted(1000 * (time.time() - float(each.text())) for each in islice(records, count))


def failover(cluster: ProcessCluster, client: NebulaClient, records: Iterator[Message]) -> float:
    """The seconds from killing the leader of the schedule topic until a record that is due then arrives."""
    due = time.time() + 2
    client.publish(TOPIC, None, "failover", at=due)
    leader = cluster.leader_of(schedule_topic(TOPIC), 0)
    time.sleep(max(0, due - 0.1 - time.time()))
    killed = time.time()
    cluster.kill(leader, signal.SIGKILL)
    next(each for each in records if each.value == b"failover")
    return time.time() - killed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pending", type=int, default=1_000_000, help="schedules that stay pending")
    parser.add_argument("--rate", type=int, default=2000, help="records that become due per second")
    parser.add_argument("--seconds", type=float, default=20, help="for how long they become due")
    options = parser.parse_args()
    cluster = WatchedCluster(3)
    try:
        cluster.start()
        with NebulaClient(cluster.bootstrap) as client:
            client.create_topic(TOPIC, 3)
            figures = {"memory_mb": memory(cluster, client, options.pending)}
            records = iter(client.consume(TOPIC))
            late = lateness(cluster, records, options.rate, options.seconds)
            figures |= {
                "late_min_ms": late[0],
                "late_p50_ms": late[len(late) // 2],
                "late_p99_ms": late[len(late) * 99 // 100],
            }
            figures["failover_s"] = failover(cluster, client, records)
    finally:
        cluster.close()
    print(json.dumps(vars(options) | {name: round(value, 1) for name, value in figures.items()}))


if __name__ == "__main__":
    main()
