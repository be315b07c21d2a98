"""Deletes the objects of deleted topics. The controller does this after the grace period.

Each leader of a deleted topic records where its partition ended, so that a restore can name what was never uploaded.

A folder is emptied again an hour later, in case an upload arrived late.
"""

from collections.abc import Callable
from functools import partial

from attrs import define

from nebula.broker.control.identity import Identity
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.tiers.partition import (
    LATE_UPLOAD_S,
    MAX_DELETED,
    KeptRecords,
    TierContext,
    TieredPartition,
    read_description,
)
from nebula.buckets import ObjectStore
from nebula.cluster.commands import ForgetTier
from nebula.model import Offset
from nebula.records.tier_metadata import (
    deletion_path,
    deletion_times,
    deletions_prefix,
    description_path,
    descriptions_prefix,
    final_end_path,
)
from nebula.records.tier_objects import cluster_prefix


@define(eq=False, repr=False, slots=False)
class DeletedTopicCleaner:
    """One node's part in the cleanup after deleted topics."""

    _identity: Identity
    _replicas: Replicas
    _context: TierContext
    _is_controller: Callable[[], bool]

    def __attrs_post_init__(self) -> None:
        self._deleted_ms: dict[str, int] = {}
        """When each topic was deleted, according to the bucket."""
        self._purged: set[str] = set()
        """The topics whose grace period an operator has ended."""
        self._emptied: dict[str, float] = {}
        """Topics whose folders this node has emptied, and when."""
        self._pending_ends: list[tuple[str, int, Offset]] = []
        """The results of `TieredPartition.final_end` that the bucket does not have yet."""

    def note_end(self, partition: TieredPartition) -> None:
        """Record the end offset of a partition that is being closed, if its topic was deleted."""
        if self._context.view.state.tier_grace_ms and (end := partition.final_end()) is not None:
            self._pending_ends.append(end)

    def _deletable_topics(self) -> set[str]:
        """The topics whose objects are all to be deleted."""
        state = self._context.view.state
        if not self._is_controller() or not self._context.may_change():
            return set()
        return (state.tiered - state.topics.by_id.keys()) | state.tier_purges

    def _topics_in_grace_period(self) -> set[str]:
        """The deleted topics whose objects are still kept. Those that a compaction has outdated are not."""
        state, clock = self._context.view.state, self._context.clock
        since_ms = clock.wall_ms() - clock.doubt_ms() - state.tier_grace_ms
        deleted = self._deletable_topics() - state.tier_purges - self._purged if state.tier_grace_ms else set()
        return {each for each in deleted if each not in self._deleted_ms or self._deleted_ms[each] > since_ms}

    def _topics_to_empty(self) -> list[str]:
        since = self._context.clock.seconds() - LATE_UPLOAD_S
        due = self._deletable_topics() - self._topics_in_grace_period() if self._context.may_delete() else ()
        return sorted(topic_id for topic_id in due if self._emptied.get(topic_id, since) <= since)

    @property
    def has_work(self) -> bool:
        has_ends = self._pending_ends and self._context.may_change()
        return bool(has_ends or self._topics_in_grace_period() - self._deleted_ms.keys() or self._topics_to_empty())

    async def work(self) -> None:
        """Store pending metadata, and delete the objects that are due.

        :raises StoreError, NebulaError: the store or the controller fails.
        """
        try:
            await self._store_ends()
            await self._store_deletion_times()
        except Exception:  # not `finally`, which would also run when a stopped node's coroutine is collected
            await self._empty_all()  # a bucket that is over its quota accepts no upload until objects are deleted
            raise
        await self._empty_all()

    async def _empty_all(self) -> None:
        for topic_id in self._topics_to_empty():
            await self._empty(topic_id)

    async def _store_ends(self) -> None:
        while self._pending_ends and self._context.may_change():
            topic_id, partition, end = self._pending_ends[0]
            if topic_id in self._context.view.state.tiered - self._emptied.keys():
                path = final_end_path(self._identity.cluster, topic_id, partition, end)
                await self._context.id_object.put(path, lambda: b"")
            del self._pending_ends[0]

    async def _store_deletion_times(self) -> None:
        """Store when each topic was deleted, so that the next controller continues its grace period."""
        if new := self._topics_in_grace_period() - self._deleted_ms.keys():
            stored = deletion_times(await self._list(deletions_prefix(self._identity.cluster)))
            for topic_id in sorted(new):
                if topic_id not in stored:
                    stored[topic_id] = now_ms = self._context.clock.wall_ms()
                    path = deletion_path(self._identity.cluster, topic_id, now_ms)
                    await self._context.id_object.put(path, lambda: b"")
                self._deleted_ms[topic_id] = stored[topic_id]

    async def _list(self, prefix: str) -> list[str]:
        return await self._context.store.request("list", partial(list_paths, prefix))

    async def _empty(self, topic_id: str) -> None:
        """Delete a topic's descriptions and objects.
        The second time, which is for late uploads, the cluster also forgets them."""
        cluster, view, id_object = self._identity.cluster, self._context.view, self._context.id_object
        prefix = f"{cluster_prefix(cluster)}/{topic_id}"
        numbers = await self._context.store.request("list", lambda bucket: bucket.folders(prefix))
        for folder in (descriptions_prefix(cluster, topic_id), *(f"{prefix}/{each}" for each in numbers)):
            paths = await self._list(folder)
            # Under another controller, the topic may be tiered again.
            await self._replicas.groups[CONTROLLER].confirmed()
            if topic_id not in self._deletable_topics():
                return
            for first in range(0, len(paths), MAX_DELETED):
                await id_object.delete(paths[first : first + MAX_DELETED])
        # A topic that still exists may upload objects with the same names, which a late deletion must not remove.
        if topic_id in self._emptied and not (numbers and topic_id in view.state.topics.by_id):
            if times := [path for path in await self._list(deletions_prefix(cluster)) if topic_id in path]:
                await id_object.delete(times)
            await view.submit(ForgetTier(topic_id))
            del self._emptied[topic_id]
            self._purged.discard(topic_id)
            self._deleted_ms.pop(topic_id, None)
        else:
            self._emptied[topic_id] = self._context.clock.seconds()

    async def kept(self) -> list[KeptRecords]:
        """The deleted topics whose objects are still in the bucket. :raises StoreError: the store fails."""
        state, store, rows = self._context.view.state, self._context.store, list[KeptRecords]()
        for topic_id in sorted(self._deletable_topics() - state.topics.by_id.keys() - self._emptied.keys()):
            path = description_path(self._identity.cluster, topic_id, 0)
            description = await store.request("get", partial(read_description, path))
            until_ms = self._deleted_ms.get(topic_id, self._context.clock.wall_ms()) + state.tier_grace_ms
            name = description.topic if description is not None else ""
            rows.append({"topic": name, "topic_id": topic_id, "partition": None, "before": None, "until_ms": until_ms})
        return rows

    def end_grace(self, topic_id: str) -> None:
        if topic_id in self._topics_in_grace_period():
            self._purged.add(topic_id)


def list_paths(prefix: str, bucket: ObjectStore) -> list[str]:
    return [each.name for each in bucket.list(prefix)]
