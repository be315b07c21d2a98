"""Keeps a copy of the schema registry from giving out the IDs that its source gave out after the copy was made.

Records and the caches of clients may name those IDs, and would be decoded with another schema. Nobody knows the
source's last ID, so the copy continues at a number that it cannot have reached: the seconds since 2026. That also
holds if one backup is restored twice.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from nebula.client import Message, NebulaClient
from nebula.records.record import Record
from nebula.schemas.store import LAST_ID, SCHEMAS_TOPIC, SchemaRecord, SchemaStore

ID_PROTECTION = "the protection of schema IDs against reuse"


def store_of(records: Iterable[Record | Message]) -> SchemaStore:
    """The registry that these records of its topic describe."""
    store = SchemaStore()
    for record in records:
        store.apply(record.key, record.value, record.timestamp)
    return store


def read_registry(client: NebulaClient) -> SchemaStore:
    """The cluster's schemas; none if it has no registry."""
    return store_of(client.consume(SCHEMAS_TOPIC, until_end=True) if SCHEMAS_TOPIC in client.topics() else ())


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
