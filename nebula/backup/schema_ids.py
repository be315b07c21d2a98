"""Keeps a copy of the schema registry from giving out the IDs that its source gave out after the copy was made.

Records and the caches of clients may name those IDs, and would be decoded with another schema. Nobody knows the
source's last ID, so the copy continues at a number that it cannot have reached: the seconds since 2026. That also
holds if one backup is restored twice.
"""

from collections.abc import Callable, Iterable
from datetime import UTC, datetime

from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess
from nebula.client import Message, NebulaClient
from nebula.cluster.configs import RESTORING
from nebula.cluster.equality import missing_schemas, named_schemas
from nebula.cluster.mirrors import MIRROR
from nebula.model import TopicPartition
from nebula.records.record import Record
from nebula.schemas.store import LAST_ID, SCHEMAS_TOPIC, SchemaRecord, SchemaStore

ID_PROTECTION = "the protection of schema IDs against reuse"
SAMPLED_OFFSETS = 100
"""The offsets before a partition's end whose records are searched for schema IDs."""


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


def ids_in_newest_records(cluster: ClusterAccess, partitions: Iterable[TopicPartition]) -> set[int | str]:
    """The schema IDs and GUIDs that the last records of these partitions seem to name."""
    named: set[int | str] = set()
    for tp, (first, end) in cluster.offsets(partitions).items():
        named |= named_schemas(cluster.committed_records(tp, max(first, end - SAMPLED_OFFSETS), end))
    return named


def protect_ids_without_registry(
    cluster: ClusterAccess, partitions: Iterable[TopicPartition], read_source: Callable[[], Iterable[Record]]
) -> list[str]:
    """Reserve IDs for partitions that came from another cluster without its registry, if they name unknown ones.

    :param read_source: returns the records of the source's registry, as far as they are known.
    :return: a description of the missing schemas whose IDs this cluster has given to others; empty if there are none.
    """
    if not (named := ids_in_newest_records(cluster, partitions)):
        return []
    own, source = read_registry(cluster.client), store_of(read_source())
    configs = cluster.own_configs(SCHEMAS_TOPIC) if SCHEMAS_TOPIC in cluster.client.topics() else {}
    # A promotion and the end of a restore reserve IDs themselves.
    if missing_schemas(named, own) and MIRROR not in configs and configs.get(RESTORING) != "true":
        reserve_schema_ids(cluster.client)
    if not (taken := sorted(str(name) for name in named if _has_other_schema(own, source, name))):
        return []
    why = f"this cluster has others under those IDs. To decode the records, copy them with -t {SCHEMAS_TOPIC}"
    return [f"the schemas with the IDs {join_abridged(taken, ', ')} ({why} into a cluster that never had schemas)"]


def _has_other_schema(own: SchemaStore, source: SchemaStore, name: int | str) -> bool:
    return any(
        version.content != original.content
        for context in source.last_ids
        for version in own.having(name, context)[:1]
        for original in source.having(name, context)[:1]
    )
