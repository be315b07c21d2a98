"""A high rate of records on three nodes, while retention, compaction, scrubbing,
checkpoints and tiered storage are at work.

    python -m tests.system.process.sustained_load --seconds 3600

The run fails if a node ends, if an acknowledged record is missing, or if one of these jobs did no work.
It requires no particular rate.
"""

import argparse
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from urllib.request import urlopen

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition

from nebula import NebulaClient
from nebula.ports import Ports
from nebula.testing.processes import eventually
from nebula.testing.watched import WatchedCluster
from tests.support.apis import Api
from tests.support.s3_server import S3Server

SEGMENTS = {"segment.bytes": 1 << 20}
EXPIRING, COMPACTED, TIERED = "expiring", "compacted", "tiered"
TOPICS = {
    EXPIRING: (16, SEGMENTS | {"retention.bytes": 2_000_000, "nebula.retention.group.bytes": -1}),
    COMPACTED: (2, SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.1}),
    TIERED: (1, SEGMENTS | {"remote.storage.enable": "true", "local.retention.ms": 1}),
}
"""The number of partitions and the configs of each topic. `expiring` keeps records until the group has read them."""
ROUND = [(name, index) for name, (count, _configs) in TOPICS.items() for index in range(count)]
"""The partitions, which get one record each in turn."""
KEYS = 500
PADDING = os.urandom(500)
PATIENCE_S = 180.0
EARLIEST_LOCAL = -4
"""The timestamp for which ListOffsets returns the first offset on the leader's disk."""


def number_of(record: Message) -> int:
    assert record.value()[8:] == PADDING, f"{record.topic()}-{record.partition()}@{record.offset()} is corrupt"
    return int.from_bytes(record.value()[:8], "big")


class Load:
    """An idempotent producer that numbers the records of each partition,
    and a group that reads `expiring` meanwhile."""

    def __init__(self, cluster: WatchedCluster) -> None:
        self._cluster = cluster
        self._config = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        self.rounds = 0
        self._consumed = Counter[int]()
        self._errors: list[KafkaError] = []
        self._producer = Producer(
            self._config
            | {"enable.idempotence": True, "message.timeout.ms": 0, "delivery.report.only.error": True}
            | {"on_delivery": lambda error, _record: self._errors.append(error)}
        )
        self._consumer = Consumer(self._config | {"group.id": "readers", "auto.commit.interval.ms": 1000})
        starts = [TopicPartition(name, index, 0) for name, index in ROUND if name == EXPIRING]
        self._consumer.commit(offsets=starts, asynchronous=False)
        self._consumer.subscribe([EXPIRING])

    def close(self) -> None:
        self._producer.purge()
        self._consumer.close()

    def run(self, seconds: float, rate: int) -> None:
        """Produce at `rate`, or as fast as the machine can. Return when all is acknowledged and consumed."""
        started_at = time.monotonic()
        while (elapsed := time.monotonic() - started_at) < seconds:
            due = min(int(elapsed * rate / len(ROUND)), self.rounds + 100)
            while self.rounds < due and len(self._producer) < rate:
                key, value = b"%d" % (self.rounds % KEYS), self.rounds.to_bytes(8, "big") + PADDING
                for topic, partition in ROUND:
                    self._producer.produce(topic, value, key, partition)
                self.rounds += 1
            self._poll()
        eventually("all records are acknowledged and consumed", self._is_complete, PATIENCE_S)

    def _is_complete(self) -> bool:
        self._poll()
        return not len(self._producer) and self._consumed.total() == self.rounds * TOPICS[EXPIRING][0]

    def _poll(self) -> None:
        self._cluster.check()
        self._producer.poll(0)
        assert not self._errors, self._errors[:3]
        for record in self._consumer.consume(20_000, 0.01):
            if record.error():
                continue
            number, expected = number_of(record), self._consumed[record.partition()]
            assert number <= expected, f"{EXPIRING}-{record.partition()} lacks records {expected} to {number - 1}"
            self._consumed[record.partition()] += number == expected  # a rebalance repeats records

    def stored(self, topic: str, partition: int) -> Iterator[int]:
        """The numbers of a partition's records."""
        config = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True}
        with closing(Consumer(self._config | config)) as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
            while (record := consumer.poll(PATIENCE_S)) is not None and not record.error():
                yield number_of(record)
            assert record is not None, f"{topic}-{partition} cannot be read to its end"
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()


def least(cluster: WatchedCluster, metric: str) -> int:
    """The lowest value of a metric among the nodes."""
    values = []
    for name in cluster.names:
        with urlopen(f"http://127.0.0.1:{Ports.of(cluster.port(name)).http}/metrics", timeout=30) as page:
            values.append(sum(map(float, re.findall(rf"^{metric} (\S+)$", page.read().decode(), re.M))))
    return int(min(values))


def work_done(cluster: WatchedCluster, client: NebulaClient, load: Load) -> dict[str, int]:
    """Check the compacted and the tiered topic, and return how much each job has done."""
    compacted = 0
    for partition in range(TOPICS[COMPACTED][0]):
        numbers = list(load.stored(COMPACTED, partition))
        latest = list(range(load.rounds))[-KEYS:]
        assert numbers[-KEYS:] == latest, f"{COMPACTED}-{partition} lacks the latest record of a key"
        compacted += load.rounds - len(numbers)
    with cluster.client(cluster.leader_of(TIERED, 0)) as wire:
        topics = [{"name": TIERED, "partitions": [{"partition_index": 0, "timestamp": EARLIEST_LOCAL}]}]
        local_start = wire.call(Api.ListOffsets, 8, {"replica_id": -1, "topics": topics})["topics"][0]["partitions"][0][
            "offset"
        ]
    assert list(load.stored(TIERED, 0)) == list(range(load.rounds)), f"{TIERED} does not have each record once"
    return {
        "records deleted by retention": sum(start for start, _end in client.offsets(EXPIRING).values()),
        "records removed by compaction": compacted,
        "records that are only in the bucket": local_start,
        "bytes scrubbed by each node": least(cluster, "nebula_scrubbed_bytes_total"),
        "checkpoints of each node": least(cluster, "nebula_journal_checkpoints_total"),
    }


def run(seconds: float, rate: int = 20_000) -> dict[str, int]:
    """Return how much each job has done. :raises AssertionError, ClusterFailed: the run has failed."""
    with S3Server() as store:
        settings = {"RETENTION_CHECK": "1", "GROUP_INITIAL_DELAY": "0"}
        settings |= {"TIER": store.url, "TIER_KEYS_FILE": store.keys_file}
        with WatchedCluster(3, settings=settings) as cluster, NebulaClient(cluster.bootstrap) as client:
            for name, (partitions, configs) in TOPICS.items():
                client.create_topic(name, partitions, 3, configs)
            with closing(Load(cluster)) as load:
                load.run(seconds, rate)
                return {"records acknowledged": load.rounds * len(ROUND), **work_done(cluster, client, load)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=180.0)
    parser.add_argument("--rate", type=int, default=20_000, help="records per second, at most")
    options = parser.parse_args()
    work = run(options.seconds, options.rate)
    for label, count in work.items():
        print(f"{count:>15,} {label}")
    return int(min(work.values()) <= 0)


if __name__ == "__main__":
    raise SystemExit(main())
