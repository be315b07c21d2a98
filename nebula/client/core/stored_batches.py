"""Committed batches as a partition stores them, for those who read a range without looking at each record: tables and backups."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from nebula.client.core.apis import FETCH
from nebula.client.core.cluster import Cluster
from nebula.client.core.connection import Connection
from nebula.errors.client import TimedOut
from nebula.model import Offset, TopicPartition

COMMITTED = 1
"""The isolation level "read_committed"."""


class Fetched(NamedTuple):
    """An answer with batches; the last one may be cut off."""

    data: memoryview
    aborted: Sequence[dict[str, int]]


async def fetch_batches(cluster: Cluster, place: TopicPartition, offset: Offset, size: int, deadline: float) -> Fetched:
    """Batches from the one with `offset` on, which lies before the partition's end: `size` bytes, unless the first is larger.

    :raises OffsetOutOfRange: the partition does not hold the offset. :raises ClientError: no batch came before the deadline.
    """
    part = {"partition": place.partition, "fetch_offset": offset, "partition_max_bytes": size}
    body = {
        "max_wait_ms": 500, "min_bytes": 1, "max_bytes": size, "isolation_level": COMMITTED, "session_epoch": -1,
        "rack_id": "", "topics": [{"topic": place.topic, "partitions": [part]}], "forgotten_topics_data": [],
    }  # fmt: skip

    async def ask(connection: Connection) -> Fetched:
        answer = (await connection.call(FETCH, body, cluster.settings.request_timeout)).body
        for topic in answer["responses"]:
            row = topic["partitions"][0]
            if row["error_code"]:
                raise cluster.refusal(row["error_code"], f"reading {place}", "READ", "TOPIC", place.topic)
            if row["records"]:
                return Fetched(row["records"], row.get("aborted_transactions") or [])
        return Fetched(memoryview(b""), [])

    found: Fetched
    while not (found := await cluster.leader_call(place, ask, deadline)).data:  # a new leader, or a quota
        if cluster.loop.now >= deadline:
            raise TimedOut(f"{place} gives no records from offset {offset} on")
    return found
