"""Keeps a copy of the schema registry from giving out the IDs that its source gave out after the copy was made.

Records and the caches of clients may name those IDs, and would be decoded with another schema. Nobody knows the
source's last ID, so the copy continues at a number that it cannot have reached: the seconds since 2026. That also
holds if one backup is restored twice.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from nebula.client import NebulaClient
from nebula.records.record import Record
from nebula.schemas.store import LAST_ID, SCHEMAS_TOPIC, SchemaRecord, SchemaStore, context_of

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


class RegistryMerge(NamedTuple):
    """The effect of appending the records of one registry to those of another."""

    conflicts: list[str]
    """The IDs that would name two schemas, and the later registrations that would be deleted or replaced."""
    replaced: list[str]
    """The earlier registrations that would be deleted or replaced, as is usual in an older copy."""


def compare_registries(stored: Sequence[Record], added: Sequence[Record]) -> RegistryMerge:
    """What the `added` records would do to a registry. Schemas that compaction has removed are unknown."""
    own, other = _given_ids(stored), _given_ids(added)
    shared = sorted({key[1] for key, content in own.items() if other.get(key, content) != content})
    merge, store = RegistryMerge([f"ID {number}" for number in shared], []), SchemaStore()
    for record in stored:
        store.apply(record.key, record.value, record.timestamp)
    before = list(store.everything())
    for record in added:
        store.apply(record.key, record.value, record.timestamp)
    newest_ms = max((record.timestamp for record in added), default=0)
    for old in before:
        new = store.subjects.get(old.subject, {}).get(old.version)
        if new is None or (new.id, new.deleted) != (old.id, old.deleted):
            found = merge.conflicts if old.timestamp > newest_ms else merge.replaced
            found.append(f"version {old.version} of {old.subject}")
    return merge


def _given_ids(records: Iterable[Record]) -> dict[tuple[str, int], dict[str, Any]]:
    """The schemas by context and ID, including the deleted ones, because records may still name them."""
    found: dict[tuple[str, int], dict[str, Any]] = {}
    for record in records:
        store = SchemaStore()
        store.apply(record.key, record.value)
        found |= {(context_of(each.subject)[0], each.id): each.content for each in store.everything()}
    return found
