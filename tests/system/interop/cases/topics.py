"""Topics: made, refused, deleted."""

from __future__ import annotations

from collections.abc import Iterator

from tests.system.interop.cases.base import Case, topic

ACCEPTED: dict[str, str] = {}


def cases() -> Iterator[Case]:
    yield "create", 19, 5, topic("judged")
    yield "create again", 19, 5, topic("judged")
    yield "create colliding", 19, 5, topic("a.b")
    yield "create colliding 2", 19, 5, topic("a_b")
    for name in ("", ".", "..", "a/b", "x" * 250):
        yield f"create {name[:5]!r}", 19, 5, topic(name)
    for count in (0, -2):
        yield f"create with {count} partitions", 19, 5, topic("other", num_partitions=count)
        yield f"create with {count} replicas", 19, 5, topic("other", replication_factor=count)
    yield "create with 2 replicas", 19, 5, topic("other", replication_factor=2)
    yield "create with an unknown config", 19, 5, topic("other", configs=[{"name": "no.such", "value": "1"}])
    yield "create with a bad config", 19, 5, topic("other", configs=[{"name": "segment.bytes", "value": "x"}])
    twice = topic("twice")
    yield "create twice at once", 19, 5, {**twice, "topics": twice["topics"] * 2}
    yield "validate only", 19, 5, {**topic("other"), "validate_only": True}
    assigned = [{"partition_index": 0, "broker_ids": [99]}]
    more = {"num_partitions": -1, "replication_factor": -1}
    yield "create on an unknown broker", 19, 5, topic("other", assignments=assigned, **more)
    assigned = [{"partition_index": 1, "broker_ids": [1]}]
    yield "create with a gap", 19, 5, topic("other", assignments=assigned, **more)
    yield "delete unknown", 20, 4, {"topic_names": ["nobody"], "timeout_ms": 5000}
    yield "delete by unknown id", 20, 6, {"topics": [{"name": None, "topic_id": b"\1" * 16}], "timeout_ms": 5000}
