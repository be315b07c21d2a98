"""Topics by their ids: Produce, Metadata, OffsetCommit and OffsetFetch;
and what describes the cluster in new versions."""

from collections.abc import Callable, Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Answers, Body, Case, batch, offsets, topic

ACCEPTED: dict[str, str] = {
    "metadata by no id": "mistakes",
}
COMPARED = {"topic_authorized_operations", "aborted_transactions"}
NO_TOPIC = b"\1" * 16
ONE = batch(b"x")
"""The same for both brokers, for it comes back as the newest time."""


def known(answers: Answers) -> bytes:
    return bytes(answers["ids: the topic's id"]["topics"][0]["topic_id"])


def with_id(make: Callable[[bytes], Body]) -> Callable[[Answers], Body]:
    """A body made with the id that this broker gave the topic."""
    return lambda answers: make(known(answers))


def produced(topic_id: bytes, index: int = 0) -> Body:
    return {"topic_id": topic_id, "partition_data": [{"index": index, "records": ONE}]}


def commit(topic_id: bytes) -> Body:
    part = {"partition_index": 0, "committed_offset": 5, "committed_metadata": "m"}
    topics = [
        {"topic_id": topic_id, "partitions": [part, {**part, "partition_index": 9}]},
        {"topic_id": NO_TOPIC, "partitions": [part]},
    ]
    return {"group_id": "simple", "generation_id_or_member_epoch": -1, "member_id": "", "topics": topics}


def committed(topic_id: bytes) -> Body:
    topics = [{"topic_id": topic_id, "partition_indexes": [0, 9]}, {"topic_id": NO_TOPIC, "partition_indexes": [0]}]
    return {"groups": [{"group_id": "simple", "topics": topics}]}


def cases() -> Iterator[Case]:
    yield "ids: a topic", Api.CreateTopics, 7, topic("ids")
    for version in (10, 11, 12, 13):
        yield f"metadata of a topic v{version}", Api.Metadata, version, {"topics": [{"name": "ids"}]}
    extra = {"include_topic_authorized_operations": True, "include_cluster_authorized_operations": True}
    for version in (8, 10, 12):
        yield f"operations v{version}", Api.Metadata, version, {"topics": [{"name": "ids"}], **extra}
    yield "ids: the topic's id", Api.Metadata, 12, {"topics": [{"name": "ids"}]}
    for version in (10, 12, 13):
        yield (
            f"metadata by id v{version}",
            Api.Metadata,
            version,
            with_id(lambda i: {"topics": [{"name": None, "topic_id": i}]}),
        )
        yield (
            f"metadata by id and name v{version}",
            Api.Metadata,
            version,
            with_id(lambda i: {"topics": [{"name": "nobody", "topic_id": i}], "allow_auto_topic_creation": False}),
        )
    yield "metadata by no id", Api.Metadata, 12, {"topics": [{"name": None}]}
    yield (
        "produce by id",
        Api.Produce,
        13,
        with_id(lambda i: {"acks": -1, "timeout_ms": 5000, "topic_data": [produced(i)]}),
    )
    rows = [produced(NO_TOPIC), produced(bytes(16))]
    yield "produce by unknown id", Api.Produce, 13, {"acks": -1, "timeout_ms": 5000, "topic_data": rows}
    yield (
        "produce by id, no such partition",
        Api.Produce,
        13,
        with_id(lambda i: {"acks": -1, "timeout_ms": 5000, "topic_data": [produced(i, 9)]}),
    )
    yield "commit by id", Api.OffsetCommit, 10, with_id(commit)
    yield "committed by id", Api.OffsetFetch, 10, with_id(committed)
    yield from special_times()
    for version in (0, 1, 2):
        yield (
            f"cluster v{version}",
            Api.DescribeCluster,
            version,
            {"include_cluster_authorized_operations": True, "endpoint_type": 1},
        )
    for kind in (2, 7):
        yield f"cluster of kind {kind}", Api.DescribeCluster, 1, {"endpoint_type": kind}
    yield (
        "group operations",
        Api.DescribeGroups,
        5,
        {"groups": ["simple", "nobody"], "include_authorized_operations": True},
    )


def special_times() -> Iterator[Case]:
    first = {-3: 7, -4: 8, -5: 9, -6: 11, -7: 99}
    for timestamp, since in first.items():
        for version in (6, 7, 8, 9, 10, 11):
            yield f"offset {timestamp} v{version} (from {since})", Api.ListOffsets, version, offsets(timestamp, "ids")
    twice = offsets(-1, "ids")
    twice["topics"][0]["partitions"] *= 2
    yield "offset twice", Api.ListOffsets, 7, twice
