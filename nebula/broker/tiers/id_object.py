"""Ties the cluster to one store (tier rule 10).

The controller writes an ID object with a random id. When every connected node has read it, the controller records the
id and the URL. A node then uploads and deletes only while it has that URL and finds that ID object. So a mistyped
prefix, or a keys file that names another server, splits no log. ID objects are never deleted.
"""

import random
from collections.abc import Callable
from functools import partial

from attrs import define
from twisted.internet.defer import Deferred, gatherResults

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.tiers.calls import check_tier_store
from nebula.broker.tiers.store import StoreOperation, TierStore
from nebula.buckets import ObjectMissing, ObjectStore, StoreError
from nebula.cluster.commands import RecordTierStore
from nebula.model import NebulaError, NodeName, Offset
from nebula.records.tier_metadata import id_object_path
from nebula.records.tier_objects import ObjectName, partition_prefix

SAMPLED_PARTITIONS = 4
"""The number of partitions whose oldest object a node checks before a store is recorded automatically."""
Encoder = Callable[[], bytes]


class TierRefused(NebulaError):
    """An operation on tiered storage is not possible; the text says why."""


def has_offset(prefix: str, offset: Offset, bucket: ObjectStore) -> bool:
    """Whether the next object of a partition's folder has this offset. It takes one request, on a thread."""
    found = bucket.list(prefix, f"{prefix}/{offset + 1:020}", 1)
    name = ObjectName.parse(found[0].name[len(prefix) + 1 :]) if found and found[0].size else None
    return name is not None and name.first <= offset


@define(eq=False, repr=False, slots=False)
class StoreIdObject:
    """Records and verifies the ID object, and guards uploads and deletions with it."""

    _store: TierStore
    _identity: Identity
    _view: ClusterView
    _replicas: Replicas
    _links: Links
    _rng: random.Random

    def __attrs_post_init__(self) -> None:
        self._found: dict[str, bool] = {}
        """For each ID object that this node has looked for, whether the store had it the last time."""
        self._proposed = ""
        """The id that this node has tried to record. Further attempts reuse it, so they leave only one ID object."""
        self.refusal = ""
        """Why this node, as the controller, could not record the store."""

    @property
    def is_verified(self) -> bool:
        """Whether this node may upload and delete."""
        recorded = self._view.state.tier_store
        if recorded is None:
            return False
        return recorded.url == self._store.bucket.url and self._found.get(recorded.store_id, False)

    @property
    def is_wrong(self) -> bool:
        """Whether this node's store is known not to be the cluster's."""
        recorded = self._view.state.tier_store
        if recorded is None:
            return False
        return recorded.url != self._store.bucket.url or not self._found.get(recorded.store_id, True)

    async def verify(self) -> None:
        """Read the recorded ID object again. :raises StoreError: the store fails."""
        if (recorded := self._view.state.tier_store) is not None:
            await self._check_exists(recorded.store_id)

    async def _check_exists(self, store_id: str) -> bool:
        path = id_object_path(self._identity.cluster, store_id)
        self._found[store_id] = await self._store.request("get", partial(_exists, path))
        return self._found[store_id]

    async def put(self, path: str, encode: Encoder) -> int:
        """Upload what `encode` returns on a thread, and return its size.

        The ID object is read after each object, because a keys file or a DNS record may name another
        server at any time.

        :raises StoreError: the upload has failed, or has gone to another store.
        """
        return await self._request("put", partial(_put, path, encode))

    async def delete(self, paths: list[str]) -> None:
        """Delete objects, after reading the ID object.

        :raises StoreError: the deletion has failed, or the store is another one.
        """
        await self._request("delete", partial(_delete, paths))

    async def _request[T](self, operation: StoreOperation, work: Callable[[str, ObjectStore], T]) -> T:
        """Call `work` on a thread with the ID object's path, which is empty until a store is recorded.
        It raises `ObjectMissing` for the ID object."""
        recorded = self._view.state.tier_store
        if recorded is None:
            return await self._store.request(operation, partial(work, ""))
        id_object = id_object_path(self._identity.cluster, recorded.store_id)
        try:
            return await self._store.request(operation, partial(work, id_object))
        except ObjectMissing:
            self._found[recorded.store_id] = False
            raise StoreError(f"{self._store.bucket.url}/{id_object} does not exist") from None

    async def record(self, is_ordered: bool) -> None:
        """Make this node's store the cluster's.

        :param is_ordered: an operator has checked the store, and it may replace a recorded one.
        :raises TierRefused: a node cannot use it. :raises StoreError, NebulaError: the store or the controller fails.
        """
        url, previous = self._store.bucket.url, self._view.state.tier_store
        if not self._proposed or is_ordered:
            self._proposed = f"{self._rng.getrandbits(128):032x}"
        store_id = self._proposed
        text = f"Nebula's nodes use this store only while this object exists. It was written to {url}.\n".encode()
        await self._store.request(
            "put", partial(_put, id_object_path(self._identity.cluster, store_id), lambda: text, "")
        )
        arguments = store_id, url, not is_ordered
        responses = [
            Deferred.fromCoroutine(self._request_objection(name, arguments)) for name in sorted(self._links.hellos())
        ]
        objections = [await self.objection(store_id, url, not is_ordered), *await gatherResults(responses)]
        refusal = "; ".join(filter(None, objections))
        self.refusal = refusal if not is_ordered else ""
        if refusal:
            raise TierRefused(f"{refusal}.")
        result_or_raise(await self._view.submit(RecordTierStore(store_id, url, previous.store_id if previous else "")))
        self._proposed = ""

    async def _request_objection(self, name: NodeName, arguments: tuple[str, str, bool]) -> str:
        try:
            return await self._links.peer_calls.ask(name, check_tier_store, *arguments)
        except NebulaError as error:
            return f"{name} could not be asked: {error}"

    async def objection(self, store_id: str, url: str, needs_records: bool) -> str:
        """Why this node does not accept the store with this ID object; empty if it does."""
        me = self._view.me.node
        if url != self._store.bucket.url:
            return f"{me} has --tier {self._store.bucket.url}, not {url}"
        try:
            if not await self._check_exists(store_id):
                return f"{me} does not find the ID object that was just written to {url}, so the endpoints differ"
            if needs_records and not await self._has_cold_records():
                return f"{url} lacks the records that {me} has deleted from its disk"
        except StoreError as error:
            return f"{me} cannot use the store: {error}"
        return ""

    async def _has_cold_records(self) -> bool:
        """Whether the store has most of a sample of the records that were uploaded before it was recorded."""
        cold = [(tp, each.log_start) for tp, each in self._replicas.by_name.items() if each.has_cold_records]
        found = []
        for tp, start in sorted(cold)[:: max(1, len(cold) // SAMPLED_PARTITIONS)][:SAMPLED_PARTITIONS]:
            if (topic := self._view.topic(tp.topic)) is not None:
                prefix = partition_prefix(self._identity.cluster, topic.topic_id, tp.partition)
                found.append(await self._store.request("list", partial(has_offset, prefix, start)))
        return not found or 2 * sum(found) > len(found)


def _exists(path: str, bucket: ObjectStore) -> bool:
    try:
        bucket.get(path)
    except ObjectMissing:
        return False
    return True


def _put(path: str, encode: Encoder, id_object: str, bucket: ObjectStore) -> int:
    data = encode()
    bucket.put(path, data)
    if id_object:
        bucket.get(id_object)
    return len(data)


def _delete(paths: list[str], id_object: str, bucket: ObjectStore) -> None:
    if id_object:
        bucket.get(id_object)
    bucket.delete(paths)
