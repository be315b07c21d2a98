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
from nebula.schemas.store import DEFAULT, LAST_ID, SCHEMAS_TOPIC, SchemaRecord, SchemaStore, SchemaVersion, context_of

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
    """The effect of appending the records of a source's registry to those of another one."""

    conflicts: list[str]
    """The IDs that would lose or change their meaning, and the other registry's own versions that would be removed.
    With contexts or aliases, any of its own changes is a conflict."""
    replaced: list[str]
    """The versions that the source has removed after the other registry was copied from it."""


def compare_registries(stored: Sequence[Record], records: Sequence[Record], present: int = 0) -> RegistryMerge:
    """Compare both registries with the one that results if the source's `records` follow the `stored` ones, which
    include the first `present` of them. Schemas that compaction has removed are unknown."""
    own, source = _store_of(stored), _store_of(records)
    merged = _store_of(_compacted([*stored, *records[present:]]))
    given = _given_ids(records)
    changed = {key[1] for key, content in _given_ids(stored).items() if given.get(key, content) != content}
    changed |= {each.id for each in source.everything() if _meaning(merged, each) != _meaning(source, each)}
    shared = {each[:3] for each in source.everything()}  # subject, version and ID
    conflicts, replaced = list[str](), list[str]()
    newest_ms = max((record.timestamp for record in records), default=0)
    for old in own.everything():
        new = merged.subjects.get(old.subject, {}).get(old.version)
        if new is None or (new.id, new.deleted) != (old.id, old.deleted):
            is_own = old.timestamp > newest_ms or old.id > source.last_ids.get(context_of(old.subject)[0], 0)
            (conflicts if is_own else replaced).append(f"version {old.version} of {old.subject}")
        if old[:3] not in shared and _meaning(merged, old) not in ([], _meaning(own, old)):
            changed.add(old.id)
    contents = {record[1:] for record in records}
    has_changed = any(record[1:] not in contents and not is_reservation(record) for record in stored)
    if has_changed and any(map(_depends_on_subjects, (own, source))):
        conflicts.append("changes whose effect on contexts or aliases is unknown")
    return RegistryMerge([*(f"ID {number}" for number in sorted(changed)), *conflicts], replaced)


def _store_of(records: Iterable[Record]) -> SchemaStore:
    store = SchemaStore()
    for record in records:
        store.apply(record.key, record.value, record.timestamp)
    return store


def _compacted(records: Sequence[Record]) -> list[Record]:
    """The last record of each key. The deletion of a subject may replace that of more of its versions."""
    last = {record.key: index for index, record in enumerate(records)}
    return [record for index, record in enumerate(records) if last[record.key] == index]


def _given_ids(records: Iterable[Record]) -> dict[tuple[str, int], dict[str, Any]]:
    """The schemas by context and ID, including the deleted ones, because records may still name them."""
    versions = (each for record in records for each in _store_of([record]).everything())
    return {(context_of(each.subject)[0], each.id): each.content for each in versions}


def _meaning(store: SchemaStore, version: SchemaVersion) -> list[dict[str, Any] | None]:
    """The schema that a registry has under a version's ID, and all that it refers to."""
    found: list[SchemaVersion | None] = [*store.having(version.id, context_of(version.subject)[0])[:1]]
    seen = set[tuple[str, int]]()
    for each in found:  # the list grows
        for _name, subject, number in store.referred(each.subject, each.content) if each is not None else ():
            if (subject, number) not in seen:
                seen.add((subject, number))
                found.append(store.subjects.get(subject, {}).get(number))
    return [None if each is None else each.content for each in found]


def _depends_on_subjects(store: SchemaStore) -> bool:
    """Whether the schema that an ID finds can depend on the subject in the request."""
    has_contexts = any(context_of(subject)[0] != DEFAULT for subject in store.subjects)
    return has_contexts or any(setting.get("alias") for setting in store.settings.values())
