"""Keeps a copy of the schema registry from giving out the IDs that its source gave out after the copy was made.

Records and the caches of clients may name those IDs, and would be decoded with another schema. Nobody knows the
source's last ID, so the copy continues at a number that it cannot have reached: the seconds since 2026. That also
holds if one backup is restored twice.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import UTC, datetime
from itertools import pairwise
from operator import itemgetter

from nebula import native
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess
from nebula.client import Message, NebulaClient
from nebula.cluster.configs import RESTORING
from nebula.cluster.equality import missing_schemas, named_schemas, readable_records
from nebula.cluster.mirrors import MIRROR
from nebula.model import Buffer, InvalidBatch
from nebula.records.batch import CODEC_MASK, HEADER, HEADER_SIZE, LENGTH_FROM, Header
from nebula.records.batch_memory import BatchExceedsMemory
from nebula.records.record import Record, uncompressed_records
from nebula.schemas.store import LAST_ID, SCHEMAS_TOPIC, SchemaRecord, SchemaStore
from nebula.schemas.values import may_describe

ID_PROTECTION = "the protection of schema IDs against reuse"
SchemaName = int | str
"""A schema's ID or GUID."""
FRAME_BYTES = 5
"""A zero and an ID."""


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


def schemas_in_batch(batch: Buffer, header: Header) -> set[SchemaName]:
    """The `named_schemas` of a batch's records. With the C extension, it makes no object for each record."""
    found = _columns(batch, header)
    if found is None or b"_schema_id" in found[11]:  # the names of headers
        return named_schemas(readable_records(batch))
    frames = _frames(found[4], found[5]) | _frames(found[7], found[8])  # keys and values
    return {int.from_bytes(frame[1:]) for frame in frames if any(frame)}


def _columns(batch: Buffer, header: Header) -> list[bytes] | None:
    """The buffers that `nebula.tables.batches` describes; None without the C extension, or if the batch is invalid."""
    if native.columns is None:
        return None
    if header.codec:
        try:
            body = uncompressed_records(batch, header)
        except BatchExceedsMemory:
            raise
        except InvalidBatch:
            return None
        length = HEADER_SIZE - LENGTH_FROM + len(body)
        batch = HEADER.pack(*header._replace(length=length, attributes=header.attributes & ~CODEC_MASK)) + body
    found = native.columns(batch, header.base_offset, header.end_offset, False)
    return None if found is None else found[1]


def _frames(bounds: bytes, data: bytes) -> set[bytes]:
    """The first `FRAME_BYTES` of those cells of a binary column that begin with a zero."""
    if b"\0" not in data:  # as in all text
        return set()
    starts = memoryview(bounds).cast("i").tolist()
    if 0 not in itemgetter(*starts)(data + b"\1"):
        return set()
    return {data[at : at + FRAME_BYTES] for at, end in pairwise(starts) if end - at >= FRAME_BYTES and not data[at]}


def reserve_in_open_registry(cluster: ClusterAccess) -> None:
    """Like `reserve_schema_ids`, unless a mirror or a restore fills the registry. Each reserves IDs at its end."""
    configs = cluster.own_configs(SCHEMAS_TOPIC) if SCHEMAS_TOPIC in cluster.client.topics() else {}
    if MIRROR not in configs and configs.get(RESTORING) != "true":
        reserve_schema_ids(cluster.client)


def protect_ids_without_registry(
    cluster: ClusterAccess,
    named: Mapping[str, Collection[SchemaName]],
    read_source: Callable[[], Iterable[Record]],
    notes: list[str],
) -> list[str]:
    """Reserve IDs for topics that came from another cluster without its registry, if they name unknown ones.

    If the source's schema of an ID is unknown, this cluster's counts as another one unless its subject fits the topic.

    :param named: the schemas that each topic's records name.
    :param read_source: returns the records of the source's registry, as far as they are known.
    :param notes: gets a warning about the IDs that cannot be compared.
    :return: a description of the missing schemas whose IDs this cluster has given to others; empty if there are none.
    """
    if not (names := set[SchemaName]().union(*named.values())):
        return []
    own, source = read_registry(cluster.client), store_of(read_source())
    if missing_schemas(names, own):
        reserve_in_open_registry(cluster)
    taken, unverified = {name for name in names if _has_other_schema(own, source, name)}, set[SchemaName]()
    for topic, of_topic in named.items():
        # A GUID is derived from its schema.
        for number in (each for each in of_topic if isinstance(each, int) and not _subjects(source, each)):
            if subjects := _subjects(own, number):
                fits = any(may_describe(subject, topic, part) for subject in subjects for part in ("key", "value"))
                (unverified if fits else taken).add(number)
    if unverified:
        notes.append(
            f"not verified: that the schemas with the IDs {_listed(unverified)} are those of the source, whose own "
            "are unknown"
        )
    why = f"this cluster has others under those IDs. To decode the records, copy them with -t {SCHEMAS_TOPIC}"
    return [f"the schemas with the IDs {_listed(taken)} ({why} into a cluster that never had schemas)"] if taken else []


def _listed(names: Iterable[SchemaName]) -> str:
    return join_abridged(sorted(map(str, names)), ", ")


def _subjects(store: SchemaStore, number: int) -> list[str]:
    return [version.subject for context in store.last_ids for version in store.having(number, context)]


def _has_other_schema(own: SchemaStore, source: SchemaStore, name: SchemaName) -> bool:
    return any(
        version.content != original.content
        for context in source.last_ids
        for version in own.having(name, context)[:1]
        for original in source.having(name, context)[:1]
    )
