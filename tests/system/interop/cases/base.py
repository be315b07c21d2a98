"""The request bodies that the tables of cases share."""

import time
from collections.abc import Callable
from typing import Any

from nebula.records.record import build_batch
from tests.support.shared_clusters import produce_body, spoiled

Body = dict[str, Any]
Answers = dict[str, Any]
"""Name of a case -> the whole answer that this broker gave to it, the latest of its name."""
Case = tuple[str, int, int, Body | Callable[[Answers], Body]]
"""(name, API key, version, body); a function makes the body of what the same broker answered before."""


def batch(*values: bytes, **options: int) -> bytearray:
    now = int(time.time() * 1000)
    return build_batch([(None, value, (), now) for value in values], **options)


def bad(at: int, data: bytes, seal: bool = True) -> bytearray:
    return spoiled(batch(b"a", b"b"), at, data, seal)


def topic(name: str, **overrides: Any) -> dict[str, Any]:
    row = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": [], **overrides}
    return {"topics": [row], "timeout_ms": 10_000, "validate_only": False}


def produce(records: Any, name: str = "judged", partition: int = 0, acks: int = -1) -> dict[str, Any]:
    return produce_body(records, name, partition, acks)


def fetch(offset: int, name: str = "judged", partition: int = 0, epoch: int = -1) -> dict[str, Any]:
    part = {
        "partition": partition,
        "fetch_offset": offset,
        "partition_max_bytes": 1 << 20,
        "current_leader_epoch": epoch,
    }
    topics = [{"topic": name, "partitions": [part]}]
    body = {"replica_id": -1, "max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 22, "topics": topics}
    return {**body, "session_epoch": -1, "rack_id": ""}


def offsets(timestamp: int, name: str = "judged", partition: int = 0) -> dict[str, Any]:
    part = {"partition_index": partition, "timestamp": timestamp, "current_leader_epoch": -1}
    return {"replica_id": -1, "topics": [{"name": name, "partitions": [part]}]}
