"""Reads the timestamps of records at given offsets, to tell how long they have waited. It uses Fetch, which every broker has."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nebula.client.core.apis import FETCH
from nebula.client.core.building import read
from nebula.client.core.cluster import Cluster
from nebula.client.core.offsets import fetch_body
from nebula.client.core.positions import whole
from nebula.errors.client import ClientError
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.batch import read_header

PART = 64 << 10
"""Most bytes of one partition in an answer: usual batches fit. A larger batch is sent whole if it is the first in an answer."""
BUDGET = 16 << 20
"""Most bytes read from one leader, because a group may read thousands of partitions. The rest stays unknown."""


async def timestamps(
    cluster: Cluster, wanted: Mapping[TopicPartition, int], deadline: float
) -> dict[TopicPartition, int]:
    """The timestamp in ms of the first record at or after each offset. Partitions whose answer is missing or costs too much are left out.

    The partitions that come first in `wanted` are asked about first.
    """
    by_leader: dict[int, dict[TopicPartition, int]] = {}
    for place, offset in wanted.items():
        leader = cluster.metadata.leader(place)
        if leader >= 0:
            by_leader.setdefault(leader, {})[place] = offset
    found: dict[TopicPartition, int] = {}
    for leader, left in by_leader.items():
        budget = BUDGET
        while left and budget > 0 and cluster.loop.now < deadline:
            try:
                answer = (
                    await cluster.node(leader).call(FETCH, fetch_body(left, PART), cluster.timeout(deadline))
                ).body
            except ClientError:
                break
            times, size = _times(answer, left)
            if not times:
                break
            found.update((place, when) for place, when in times.items() if when >= 0)
            left = {place: offset for place, offset in left.items() if place not in times}
            budget -= size
    return found


def _times(answer: dict[str, Any], wanted: Mapping[TopicPartition, int]) -> tuple[dict[TopicPartition, int], int]:
    """The timestamps in an answer, -1 for errors, and the answer's size. Partitions for which it had no room are left out."""
    times, size = {}, 0
    for topic in answer["responses"]:
        for row in topic["partitions"]:
            place, data = TopicPartition(topic["topic"], row["partition_index"]), row["records"] or memoryview(b"")
            size += len(data)
            if row["error_code"]:
                times[place] = -1
            elif whole(data)[0]:
                times[place] = _first(data, wanted[place], place)
    return times, size


def _first(data: memoryview, offset: int, place: TopicPartition) -> int:
    header = read_header(data)
    try:
        records = read(data[: header.size], offset, place)
    except InvalidBatch:
        return -1
    return records[0].timestamp if records else header.max_timestamp  # a transaction's marker
