"""Topics: made, refused, deleted."""

from collections.abc import Iterator

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, topic

ACCEPTED: dict[str, str] = {}


def cases() -> Iterator[Case]:
    yield "create", Api.CreateTopics, 5, topic("judged")
    yield "create again", Api.CreateTopics, 5, topic("judged")
    yield "create colliding", Api.CreateTopics, 5, topic("a.b")
    yield "create colliding 2", Api.CreateTopics, 5, topic("a_b")
    for name in ("", ".", "..", "a/b", "x" * 250):
        yield f"create {name[:5]!r}", Api.CreateTopics, 5, topic(name)
    for count in (0, -2):
        yield f"create with {count} partitions", Api.CreateTopics, 5, topic("other", num_partitions=count)
        yield f"create with {count} replicas", Api.CreateTopics, 5, topic("other", replication_factor=count)
    yield "create with 2 replicas", Api.CreateTopics, 5, topic("other", replication_factor=2)
    yield (
        "create with an unknown config",
        Api.CreateTopics,
        5,
        topic("other", configs=[{"name": "no.such", "value": "1"}]),
    )
    yield (
        "create with a bad config",
        Api.CreateTopics,
        5,
        topic("other", configs=[{"name": "segment.bytes", "value": "x"}]),
    )
    twice = topic("twice")
    yield "create twice at once", Api.CreateTopics, 5, {**twice, "topics": twice["topics"] * 2}
    yield "validate only", Api.CreateTopics, 5, {**topic("other"), "validate_only": True}
    assigned = [{"partition_index": 0, "broker_ids": [99]}]
    extra = {"num_partitions": -1, "replication_factor": -1}
    yield "create on an unknown broker", Api.CreateTopics, 5, topic("other", assignments=assigned, **extra)
    assigned = [{"partition_index": 1, "broker_ids": [1]}]
    yield "create with a gap", Api.CreateTopics, 5, topic("other", assignments=assigned, **extra)
    yield "delete unknown", Api.DeleteTopics, 4, {"topic_names": ["nobody"], "timeout_ms": 5000}
    yield (
        "delete by unknown id",
        Api.DeleteTopics,
        6,
        {"topics": [{"name": None, "topic_id": b"\1" * 16}], "timeout_ms": 5000},
    )
