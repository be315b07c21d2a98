"""Keeps a copy of the schema registry from giving out the IDs that its source gave out after the copy was made.

Records and the caches of clients may name those IDs, and would be decoded with another schema. Nobody knows the
source's last ID, so the copy continues at a number that it cannot have reached: the seconds since 2026. That also
holds if one backup is restored twice.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

from nebula.client import NebulaClient
from nebula.records.record import Record
from nebula.schemas.store import (
    LAST_ID,
    MIN_SKIPPED,
    SCHEMAS_TOPIC,
    SchemaRecord,
    SchemaStore,
    SchemaVersion,
    context_of,
)

ID_PROTECTION = "the protection of schema IDs against reuse"


def read_registry(client: NebulaClient) -> SchemaStore:
    """The cluster's schemas; none if it has no registry."""
    store = SchemaStore()
    for record in client.consume(SCHEMAS_TOPIC, until_end=True) if SCHEMAS_TOPIC in client.topics() else ():
        store.apply(record.key, record.value)
    return store


def reservations(store: SchemaStore) -> list[SchemaRecord]:
    """The records that raise the last ID of each context."""
    return store.reservations(datetime.now(UTC).timestamp())


def is_reservation(record: Record) -> bool:
    return LAST_ID.encode() in (record.key or b"")


def reserve_schema_ids(client: NebulaClient) -> None:
    """Publish the `reservations` of an open registry, which is created if it does not exist."""
    records = reservations(read_registry(client))
    if SCHEMAS_TOPIC not in client.topics():
        client.create_topic(SCHEMAS_TOPIC, 1, configs={"cleanup.policy": "compact"})
    client.publish_many(SCHEMAS_TOPIC, records)


class GivenIds:
    """The IDs that a registry has given out, as far as its records show. Deleted schemas count: records name them."""

    def __init__(self, records: Iterable[Record]) -> None:
        self.contents: dict[tuple[str, int], dict[str, Any]] = {}
        """The schemas, by context and ID."""
        self._deleted_up_to: dict[str, int] = {}
        """By context, the last ID at the time of a permanent deletion. Compaction removes the deleted schemas."""
        for record in records:
            store = SchemaStore()
            store.apply(record.key, record.value)
            self.contents |= {_context_and_id(version): version.content for version in store.everything()}
            if is_reservation(record):
                self._deleted_up_to |= {context: last for context, last in store.last_ids.items() if last < MIN_SKIPPED}

    def may_have_deleted(self, context: str, number: int) -> bool:
        return (context, number) not in self.contents and number <= self._deleted_up_to.get(context, 0)


def _context_and_id(version: SchemaVersion) -> tuple[str, int]:
    return context_of(version.subject)[0], version.id


def conflicting_ids(stored: Sequence[Record], added: Sequence[Record]) -> list[int]:
    """The IDs that would name two schemas, or lose theirs, if another registry's records were `added` to the `stored`
    ones."""
    own, other = GivenIds(stored), GivenIds(added)
    conflicts = {key for key, content in own.contents.items() if other.contents.get(key, content) != content}
    if {record[1:] for record in stored}.isdisjoint(record[1:] for record in added):  # neither is the other's copy
        conflicts |= {key for key in own.contents if other.may_have_deleted(*key)}
        conflicts |= {key for key in other.contents if own.may_have_deleted(*key)}
    store, present = SchemaStore(), []
    for records in (stored, added):
        for record in records:
            store.apply(record.key, record.value)
        present.append(set(map(_context_and_id, store.everything())))
    conflicts |= present[0] - present[1] - other.contents.keys()
    return sorted({number for _context, number in conflicts})
