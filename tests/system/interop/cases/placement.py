"""Partitions, leaders and replicas: asked for, most of it wrong in some way. One broker each, so nothing can move."""

from collections.abc import Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, topic

ACCEPTED: dict[str, str] = {
    "elect all": "replication",
}


def more(name: str, count: int, assignments: list[list[int]] | None = None, validate: bool = False) -> dict[str, Any]:
    rows = None if assignments is None else [{"broker_ids": ids} for ids in assignments]
    topics = [{"name": name, "count": count, "assignments": rows}]
    return {"topics": topics, "timeout_ms": 10_000, "validate_only": validate}


def moved(name: str, index: int, replicas: list[int] | None, free: bool = True) -> dict[str, Any]:
    parts = [{"partition_index": index, "replicas": replicas}]
    rows = [{"name": name, "partitions": parts}]
    return {"timeout_ms": 10_000, "allow_replication_factor_change": free, "topics": rows}


def elected(name: str | None, *indexes: int, kind: int = 0) -> dict[str, Any]:
    rows = None if name is None else [{"topic": name, "partitions": list(indexes)}]
    return {"election_type": kind, "topic_partitions": rows, "timeout_ms": 10_000}


def quorum(name: str, index: int = 0) -> dict[str, Any]:
    return {"topics": [{"topic_name": name, "partitions": [{"partition_index": index}]}]}


def cases() -> Iterator[Case]:
    yield "placement: make", Api.CreateTopics, 5, topic("placed")
    yield from partition_cases()
    yield from reassignment_cases()
    for version in (0, 1, 2):
        yield f"elect preferred v{version}", Api.ElectLeaders, version, elected("placed", 0, 1)
        yield f"elect of nobody v{version}", Api.ElectLeaders, version, elected("nobody", 0)
    yield "elect no partition", Api.ElectLeaders, 2, elected("placed", 9)
    yield "elect all", Api.ElectLeaders, 2, elected(None)
    yield "elect unclean", Api.ElectLeaders, 2, elected("placed", 0, kind=1)


def partition_cases() -> Iterator[Case]:
    for version in (0, 1, 2, 3):
        yield f"more partitions v{version}", Api.CreatePartitions, version, more("placed", 2 + version)
    yield "as many partitions", Api.CreatePartitions, 3, more("placed", 5)
    yield "fewer partitions", Api.CreatePartitions, 3, more("placed", 1)
    yield "no partitions", Api.CreatePartitions, 3, more("placed", 0)
    yield "more partitions of nobody", Api.CreatePartitions, 3, more("nobody", 3)
    yield "more partitions of no name", Api.CreatePartitions, 3, more("", 3)
    yield "more partitions, validated", Api.CreatePartitions, 3, more("placed", 9, validate=True)
    yield "fewer partitions, validated", Api.CreatePartitions, 3, more("placed", 1, validate=True)
    yield "assigned partitions", Api.CreatePartitions, 3, more("placed", 6, [[1]])
    yield "too few assignments", Api.CreatePartitions, 3, more("placed", 8, [[1]])
    yield "too many assignments", Api.CreatePartitions, 3, more("placed", 7, [[1], [1]])
    yield "assigned to nobody", Api.CreatePartitions, 3, more("placed", 7, [[99]])
    yield "assigned to one twice", Api.CreatePartitions, 3, more("placed", 7, [[1, 1]])
    yield "assigned to none", Api.CreatePartitions, 3, more("placed", 7, [[]])
    twice = more("placed", 8)
    yield "more partitions twice", Api.CreatePartitions, 3, {**twice, "topics": twice["topics"] * 2}
    yield "far too many partitions", Api.CreateTopics, 5, topic("far", num_partitions=10_001)
    rows = [{**topic(name)["topics"][0], "num_partitions": 6_000} for name in ("far", "further")]
    yield "far too many partitions together", Api.CreateTopics, 5, {**topic("far"), "topics": rows}
    yield (
        "counts and an assignment",
        Api.CreateTopics,
        5,
        topic("both", assignments=[{"partition_index": 0, "broker_ids": [1]}]),
    )
    both = [{"name": "placed", "topic_id": b"\1" * 16}]
    yield "delete by name and id", Api.DeleteTopics, 6, {"topics": both, "timeout_ms": 5000}
    yield (
        "delete by nothing",
        Api.DeleteTopics,
        6,
        {"topics": [{"name": None, "topic_id": bytes(16)}], "timeout_ms": 5000},
    )
    yield "delete twice", Api.DeleteTopics, 4, {"topic_names": ["nobody", "nobody"], "timeout_ms": 5000}


def reassignment_cases() -> Iterator[Case]:
    for version in (0, 1):
        yield f"reassign to where it is v{version}", Api.AlterPartitionReassignments, version, moved("placed", 0, [1])
        yield f"reassign to nobody v{version}", Api.AlterPartitionReassignments, version, moved("placed", 0, [99])
    yield "reassign to none", Api.AlterPartitionReassignments, 1, moved("placed", 0, [])
    yield "reassign to one twice", Api.AlterPartitionReassignments, 1, moved("placed", 0, [1, 1])
    yield "reassign nobody", Api.AlterPartitionReassignments, 1, moved("nobody", 0, [1])
    yield "reassign no partition", Api.AlterPartitionReassignments, 1, moved("placed", 99, [1])
    yield "reassign below zero", Api.AlterPartitionReassignments, 1, moved("placed", -1, [1])
    yield "give up nothing", Api.AlterPartitionReassignments, 1, moved("placed", 0, None)
    yield (
        "more replicas where none are allowed",
        Api.AlterPartitionReassignments,
        1,
        moved("placed", 0, [1, 99], free=False),
    )
    yield "list all reassignments", Api.ListPartitionReassignments, 0, {"timeout_ms": 10_000, "topics": None}
    topics = [{"name": "placed", "partition_indexes": [0, 99]}, {"name": "nobody", "partition_indexes": [0]}]
    yield "list some reassignments", Api.ListPartitionReassignments, 0, {"timeout_ms": 10_000, "topics": topics}
    yield "list no reassignments", Api.ListPartitionReassignments, 0, {"timeout_ms": 10_000, "topics": []}
    for version in (0, 1, 2):
        yield f"quorum of nobody v{version}", Api.DescribeQuorum, version, quorum("nobody")
        yield f"quorum of no partition v{version}", Api.DescribeQuorum, version, quorum("__cluster_metadata", 7)
