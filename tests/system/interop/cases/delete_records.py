"""DeleteRecords, including invalid requests."""

from collections.abc import Iterator
from typing import Any

from tests.support.apis import Api
from tests.system.interop.cases.base import Case, fetch, produce, topic
from tests.system.interop.cases.base import batch as records

ACCEPTED: dict[str, str] = {
    "fetch below the start": "offsets out of range",
}


def _delete(offset: int, name: str = "shortened", partition: int = 0) -> dict[str, Any]:
    parts = [{"partition_index": partition, "offset": offset}]
    return {"topics": [{"name": name, "partitions": parts}], "timeout_ms": 10_000}


def cases() -> Iterator[Case]:
    yield "delete: topic", Api.CreateTopics, 5, topic("shortened")
    yield (
        "delete: compacted topic",
        Api.CreateTopics,
        5,
        topic("kept", configs=[{"name": "cleanup.policy", "value": "compact"}]),
    )
    yield "delete: records", Api.Produce, 9, produce(records(b"a", b"b", b"c"), "shortened")
    yield "delete: more records", Api.Produce, 9, produce(records(b"d", b"e"), "shortened")
    for version in (0, 1, 2):
        yield f"delete v{version}", Api.DeleteRecords, version, _delete(version)
    yield "delete above the end", Api.DeleteRecords, 2, _delete(6)
    yield "delete below the start", Api.DeleteRecords, 2, _delete(1)
    yield "delete at -2", Api.DeleteRecords, 2, _delete(-2)
    yield "delete unknown topic", Api.DeleteRecords, 2, _delete(0, "nobody")
    yield "delete unknown partition", Api.DeleteRecords, 2, _delete(0, partition=7)
    yield "delete of a compacted topic", Api.DeleteRecords, 2, _delete(0, "kept")
    yield "produce without a key", Api.Produce, 9, produce(records(b"a", b"b"), "kept")
    yield "fetch below the start", Api.Fetch, 11, fetch(0, "shortened")
    yield "fetch inside a batch behind the start", Api.Fetch, 11, fetch(2, "shortened")
    yield "delete all", Api.DeleteRecords, 2, _delete(-1)
    yield "fetch at the end of nothing", Api.Fetch, 11, fetch(5, "shortened")
    yield "produce behind a start", Api.Produce, 9, produce(records(b"f"), "shortened")
