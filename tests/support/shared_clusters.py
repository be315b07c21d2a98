"""Fixtures of the client tests: one cluster per module, separate topics, and reading stored data without a client."""

import atexit
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from itertools import count
from typing import Any

from crc32c import crc32c
from kafka.errors import KafkaError

from nebula.model import Buffer
from nebula.records.batch import Header, walk
from nebula.testing.processes import ClusterFailed, ProcessCluster, eventually
from nebula.testing.wireclient import WireClient

ILLEGAL_NAMES = (".", "..", "a/b", "a b", "ü", "x" * 250)
LARGE = os.urandom(900_000)
"""Just below the default of 1 MiB, and no codec can make it smaller."""
PAYLOADS: list[bytes | None] = [b"plain", b"", None, b"line\nbreak\r\n", b"\x00\xff", LARGE]

NO_GROUP_DELAYS = {"GROUP_INITIAL_DELAY": "0", "GROUP_CONSUMER_HEARTBEAT": "0.3"}
"""Settings of a cluster whose groups do not wait for more members, and which tells members soon what is new."""

_running: dict[int, ProcessCluster] = {}
_owner = ""
_serial = count(1)


def shared(
    owner: str, size: int = 3, settings: Mapping[str, str] | None = None, password: str = "", secured: bool = False
) -> ProcessCluster:
    """The owner's cluster of `size` nodes, started on first use; those of the owner before have ended by then.

    An owner is a module, or several that come one after the other and use topics that only they know.
    """
    global _owner
    if owner != _owner:
        close()
        _owner = owner
    if size not in _running:
        cluster = ProcessCluster(size, settings=settings, password=password, secured=secured)
        _running[size] = cluster  # before the start: a cluster that fails half way is ended too
        cluster.start()
    return _running[size]


def close() -> None:
    """End every process that was started here. :raises ClusterFailed: a node has logged a traceback."""
    while _running:
        _running.popitem()[1].close()


@atexit.register
def _close_last() -> None:
    try:
        close()
    except ClusterFailed as error:
        print(error, file=sys.stderr, flush=True)
        os._exit(1)  # the only way left to fail: trial has counted its tests


def fresh(prefix: str) -> str:
    """A topic name no test has used."""
    return f"{prefix}-{next(_serial)}"


def hear_of_partitions(consumer: Any, topic: str) -> None:
    """Let a kafka-python consumer hear of its topic's partitions before it joins its group.

    If it hears of them afterwards it joins a second time. Should that take longer than a poll, the consumer forgets
    what it was assigned and stays without partitions (3.0.12; see docs/clients.md). Asking fails if the node dies
    that it has chosen.
    """

    def partitions() -> object:
        with suppress(KafkaError):
            return consumer.partitions_for_topic(topic)
        return None

    eventually(f"partitions of {topic}", partitions)


def stored(cluster: ProcessCluster, topic: str, partition: int = 0) -> list[Header]:
    """Headers of the record batches that a consumer would get from the start of a partition."""
    with WireClient(cluster.client_address(cluster.leader_of(topic, partition))) as client:
        data = client.fetch(topic, partition, 0)["records"]
    return [header for _at, header in walk(data)] if data else []


def end_offset(cluster: ProcessCluster, topic: str, partition: int = 0) -> int:
    """The high watermark, asked of the leader."""
    with WireClient(cluster.client_address(cluster.leader_of(topic, partition))) as client:
        return client.offset_at(topic, partition, -1)


def wait_for_end(cluster: ProcessCluster, topic: str, offset: int) -> None:
    """Wait until partition 0 ends at `offset`, which is the only way to see records with acks=0 arrive."""
    eventually(f"{topic}-0 ends at {offset}", lambda: end_offset(cluster, topic) == offset)


def wait_for_topic(cluster: ProcessCluster, topic: str) -> None:
    """Wait until every node lists the topic. Creation is acknowledged at the commit, and each node applies it later."""

    def listed(name: str) -> bool:
        with WireClient(cluster.client_address(name)) as client:
            return topic in [row["name"] for row in client.metadata(None)["topics"]]

    eventually(f"{topic} on every node", lambda: all(listed(name) for name in cluster.names))


def is_gone(cluster: ProcessCluster, topic: str) -> bool:
    """No node that is up lists the topic."""
    listed = []
    for name in cluster.names:
        with WireClient(cluster.client_address(name)) as client:
            listed += [row["name"] for row in client.metadata(None)["topics"]]
    return topic not in listed


def produce_body(records: Any, topic: str, partition: int = 0, acks: int = -1) -> dict[str, Any]:
    """A Produce request of one batch."""
    parts = [{"index": partition, "records": records}]
    return {"acks": acks, "timeout_ms": 5000, "topic_data": [{"name": topic, "partition_data": parts}]}


def spoiled(batch: Buffer, at: int, data: bytes, seal: bool = False) -> bytearray:
    """A copy of `batch` with other bytes at a place, its checksum made right again if `seal`."""
    bad = bytearray(batch)
    bad[at : at + len(data)] = data
    if seal:
        bad[17:21] = crc32c(bytes(bad[21:])).to_bytes(4, "big")
    return bad
