"""Cases that describe topics, disks, producers, resources and features, and that unregister nodes."""

from collections.abc import Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Answers, Body, Case, batch, produce, topic

ACCEPTED: dict[str, str] = {
    "describe no name": "mistakes",
}
COMPARED = {"topic_authorized_operations"}


def partitions(limit: int, cursor: tuple[str, int] | None, *names: str) -> Body:
    position = {"topic_name": cursor[0], "partition_index": cursor[1]} if cursor is not None else None
    return {"topics": [{"name": name} for name in names], "response_partition_limit": limit, "cursor": position}


def cases() -> Iterator[Case]:
    yield from topics_and_producers()
    yield from disks()
    yield "resources v0", Api.ListConfigResources, 0, {}
    for name, kinds in (("topics", [2]), ("metrics and groups", [16, 32]), ("a strange kind", [2, 77])):
        yield f"resources: {name}", Api.ListConfigResources, 1, {"resource_types": kinds}
    yield from features()
    for number in (99, -1):
        yield f"unregister {number}", Api.UnregisterBroker, 0, {"broker_id": number}


def topics_and_producers() -> Iterator[Case]:
    yield "three partitions", Api.CreateTopics, 7, topic("three", num_partitions=3)
    yield "describe one", Api.DescribeTopicPartitions, 0, partitions(2000, None, "three")
    yield "describe two of three", Api.DescribeTopicPartitions, 0, partitions(2, None, "three")
    yield "describe the third", Api.DescribeTopicPartitions, 0, partitions(2, ("three", 2), "three")
    yield "describe behind the last", Api.DescribeTopicPartitions, 0, partitions(2, ("three", 9), "three")
    yield "describe several", Api.DescribeTopicPartitions, 0, partitions(3, None, "three", "judged", "nobody", "a/b")
    yield "describe no name", Api.DescribeTopicPartitions, 0, partitions(3, None, "judged", "")
    yield "describe up to a topic's end", Api.DescribeTopicPartitions, 0, partitions(1, None, "judged", "three")
    yield (
        "describe from a cursor on",
        Api.DescribeTopicPartitions,
        0,
        partitions(9, ("judged", 0), "judged", "three", "a"),
    )
    yield "describe one twice", Api.DescribeTopicPartitions, 0, partitions(9, None, "three", "three")
    yield "describe without limit", Api.DescribeTopicPartitions, 0, partitions(0, None, "three")
    yield "describe with a limit below nothing", Api.DescribeTopicPartitions, 0, partitions(-5, None, "three")
    yield "cursor below nothing", Api.DescribeTopicPartitions, 0, partitions(9, ("three", -1), "three")
    yield "cursor of another topic", Api.DescribeTopicPartitions, 0, partitions(9, ("judged", 0), "three")
    yield "describe all from a topic on", Api.DescribeTopicPartitions, 0, partitions(9, ("three", 1))
    yield "no producers", Api.DescribeProducers, 0, {"topics": [{"name": "three", "partition_indexes": [0, 9]}]}
    records = batch(b"x", b"y", producer_id=77, producer_epoch=0, base_sequence=0)
    yield "an idempotent batch", Api.Produce, 9, produce(records, "three")
    yield "a producer", Api.DescribeProducers, 0, {"topics": [{"name": "three", "partition_indexes": [0]}]}
    yield (
        "producers of nobody",
        Api.DescribeProducers,
        0,
        {"topics": [{"name": n, "partition_indexes": [0]} for n in ("nobody", "", "a/b")]},
    )


def disks() -> Iterator[Case]:
    topics = [{"topic": "three", "partitions": [0, 9]}, {"topic": "nobody", "partitions": [0]}]
    for version in range(1, 6):
        yield f"disks v{version}", Api.DescribeLogDirs, version, {"topics": topics}
        yield f"disks of none v{version}", Api.DescribeLogDirs, version, {"topics": []}
    rows = [{"name": "three", "partitions": [0, 9]}]
    yield "move to nowhere", Api.AlterReplicaLogDirs, 2, {"dirs": [{"path": "/nowhere", "topics": rows}]}

    def stay(answers: Answers) -> Any:
        return {"dirs": [{"path": answers["disks v5"]["results"][0]["log_dir"], "topics": rows}]}

    yield "move to where it is", Api.AlterReplicaLogDirs, 2, stay


def features() -> Iterator[Case]:
    for version in (0, 1, 2):
        for name, level, kind in (
            ("nobody", 1, 1),
            ("metadata.version", 99, 1),
            ("metadata.version", 0, 1),
            ("metadata.version", 30, 1),
            ("metadata.version", 7, 3),
            ("", 1, 1),
            ("share.version", 1, 1),
            ("share.version", 2, 1),
            ("share.version", 3, 1),
        ):
            update = {"feature": name, "max_version_level": level, "upgrade_type": kind}
            body = {"timeout_ms": 1000, "feature_updates": [update], "validate_only": True}
            yield f"update {name!r} to {level} ({kind}) v{version}", Api.UpdateFeatures, version, body
        yield f"update nothing v{version}", Api.UpdateFeatures, version, {"timeout_ms": 1000, "feature_updates": []}
