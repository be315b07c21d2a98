"""A leader's work for one tiered partition: it lists, uploads and deletes objects, one request at a time."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TypedDict

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace, Turns, WaitList
from nebula.broker.replicas.replica import Replica
from nebula.broker.tiers.cache import ObjectCache
from nebula.broker.tiers.reading import RETRY_S, ColdReader
from nebula.broker.tiers.store import TierStore
from nebula.buckets import ObjectStore, StoreError
from nebula.cluster.cleaning import SegmentSummary
from nebula.cluster.tiering import ListedObject, ObjectList, TierConfig
from nebula.model import InvalidBatch, NebulaError, Offset
from nebula.records.batch import read_header
from nebula.records.tier_objects import OBJECT_BYTES, ObjectName, ObjectWriter, fingerprint
from nebula.storage import CorruptLog

READ_BYTES = 1 << 20
"""Bytes that an upload reads in one reactor turn."""
MAX_PAUSE_S = 60.0
"""The pause after a failure doubles up to this."""
LATE_UPLOAD_S = 3600.0
"""Seconds after which an upload that failed, or one of an earlier leader, has either arrived or never will."""
LIST_EVERY_S, LIST_AGAIN_S = 86_400.0, 10.0
"""Seconds between listings: usually, and at least when an object is missing or foreign."""
COMPARED = 8
"""The newest objects of a listing that are compared with the local log."""
MAX_DELETED = 1000
"""Objects in one request, which is S3's limit."""
CONFIRM_S = 5.0


class PartitionTierStatus(TypedDict):
    topic: str
    partition: int
    local_start: Offset
    uploaded: Offset
    """-1 until the bucket is listed."""
    stored_bytes: int
    pending_bytes: int


@dataclass(frozen=True, slots=True)
class TierContext:
    """The dependencies that all tiered partitions of a node share."""

    store: TierStore
    cache: ObjectCache
    view: ClusterView
    clock: DatedClock
    turns: Turns
    uploads: DeferredSemaphore
    """Bounds the objects that are in memory for upload."""
    is_agreed: Callable[[], bool]
    """Whether all nodes have the same bucket."""
    announce: Callable[[Replica], None]
    """Sends a replica's local goal to its followers."""


def list_objects(prefix: str, bucket: ObjectStore) -> ObjectList:
    """List a partition's folder, on a thread. Files that Nebula has not made are ignored."""
    stored = ((ObjectName.parse(each.name[len(prefix) + 1 :]), each) for each in bucket.list(prefix))
    return ObjectList(ListedObject(name, each.size, each.modified_ms) for name, each in stored if name is not None)


class TieredPartition(ColdReader):
    """Exists as `Replica.tier` while this node leads the partition in one term."""

    log = Logger()

    def __init__(self, replica: Replica, topic_id: str, prefix: str, context: TierContext) -> None:
        super().__init__(replica, prefix, context.cache, context.clock)
        self._topic_id = topic_id
        self._context = context
        self._is_working = False
        self._list_at = -math.inf
        self._listed_at = -math.inf
        self._listing = WaitList[None]()
        self._failed_at = -math.inf
        self._pause_s = 0.0
        self.error = ""
        """Why the latest step failed; empty if it succeeded."""
        self.is_blocked = False
        """Whether uploads are stopped by a local batch that cannot be read."""
        self._pending_since: float | None = None
        self._due_since: float | None = None

    @property
    def config(self) -> TierConfig:
        topic = self._context.view.state.topics.by_id.get(self._topic_id)
        return TierConfig.of(topic.configs if topic is not None else {})

    def close(self) -> None:
        """End the work, because the replica no longer leads in this term."""
        self.replica.tier = None
        self._is_closed = True
        self.error = "this node is no longer the leader"
        self._listing.fire(None)

    # ── state ───────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def uploaded(self) -> Offset | None:
        """The offset before which the bucket has all of the local log; None if that is unknown."""
        if self.objects is None or self.foreign is not None:
            return None
        return self.objects.covered_until(self.replica.local_start)

    @property
    def gap(self) -> tuple[Offset, Offset] | None:
        """The first range of offsets that is neither in the bucket nor on this disk."""
        if self.objects is None:
            return None
        first = self.objects.covered_until(self.replica.log_start)
        end = self._local_start
        return (first, min(end, self.objects.next_first(first, end))) if first < end else None

    @property
    def overdue_s(self) -> float:
        """Seconds since the oldest pending upload became due."""
        return self._clock.seconds() - self._due_since if self._due_since is not None else 0.0

    def status(self) -> PartitionTierStatus:
        replica, uploaded = self.replica, self.uploaded
        assert replica.place is not None
        known = uploaded if uploaded is not None else max(replica.local_start, replica.local_goal)
        return {
            "topic": replica.place.topic,
            "partition": replica.place.partition,
            "local_start": replica.local_start,
            "uploaded": uploaded if uploaded is not None else -1,
            "stored_bytes": self.objects.size if self.objects is not None else 0,
            "pending_bytes": replica.log.bytes_between(known, replica.high_watermark) if self.config.uploads else 0,
        }

    # ── for retention ───────────────────────────────────────────────────────────────────────────────────────────────

    def summaries(self) -> list[SegmentSummary] | None:
        """The records before the local log; None until they are listed (tier rule 6)."""
        if self.objects is None:
            return None
        return list(self.objects.summaries(self.replica.log_start, self._local_start))

    def release_local(self, before: Offset) -> None:
        """Let all replicas delete their files before this offset, as far as the bucket has them (tier rule 3)."""
        replica = self.replica
        uploaded = self.uploaded
        if self.objects is None or uploaded is None or not self._context.is_agreed():
            return
        if self.objects.covered_until(max(replica.log.log_start, self._local_start)) < replica.local_start:
            return  # uploads have skipped records for a log start that is not durable yet, and that the next leader may not know
        replica.local_goal = max(replica.local_goal, min(before, uploaded))
        if replica.local_goal > replica.log_start:
            self._context.announce(replica)

    # ── listing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def list_soon(self) -> None:
        if self.objects is not None:
            self._list_at = min(self._list_at, self._listed_at + LIST_AGAIN_S)
        elif self._clock.seconds() < self._failed_at + RETRY_S:
            raise self._unreadable(self.error)
        else:
            self._start()

    async def listed(self) -> ObjectList:
        if self.objects is None:
            self.list_soon()
            await self.list_now()
        if self.objects is None:
            raise self._unreadable(self.error)
        return self.objects

    def list_now(self) -> Deferred[None]:
        """List the bucket. Fires when that has succeeded or failed."""
        done = self._listing.add()
        self._list_at = -math.inf
        self._start()
        return done

    async def _list(self) -> None:
        """List, and then confirm the leadership. So no later leader can have uploaded anything that is listed."""
        replica = self.replica
        objects = await self._context.store.request("list", partial(list_objects, self.prefix))
        await replica.confirmed()
        if not self._is_alive:
            return
        self.foreign = next(filter(self._is_foreign, objects.newest(COMPARED)), None)
        is_first = self.objects is None
        self.objects = objects
        self.corrupt = {name: why for name, why in self.corrupt.items() if objects.find(name.end - 1)}
        replica.local_goal = min(replica.local_goal, self.uploaded or 0)
        self._listed_at = self._clock.seconds()
        is_wrong = self.foreign is not None or self.gap is not None
        self._list_at = self._listed_at + (MAX_PAUSE_S if is_wrong else LATE_UPLOAD_S if is_first else LIST_EVERY_S)
        self.error = ""
        self._listing.fire(None)
        replica.wake_readers()

    def _is_foreign(self, name: ObjectName) -> bool:
        """Whether an object is of another history, as after a restore of copied data directories."""
        log = self.replica.log
        if name.end > self.replica.commit.offset:
            return True
        if not name.last_crc or name.end <= self.replica.local_start:
            return False
        chunks = log.read_records_at(name.end - 1, 1, log.end().offset)
        header = read_header(chunks[0]) if chunks else None
        if header is None or not fingerprint(header):
            return False
        return (header.end_offset, fingerprint(header)) != (name.end, name.last_crc)

    # ── the steps ───────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Begin the work that is due."""
        if not self.replica.serving:
            return
        self._due_limit()
        if self._clock.seconds() >= self._failed_at + self._pause_s:
            self._start()

    def _start(self) -> None:
        if not self._is_working:
            self._is_working = True
            Deferred.fromCoroutine(self._work())

    async def _work(self) -> None:
        try:
            while self._is_alive and await self._step():
                self._pause_s = 0.0
                self.error = ""
        except Exception as error:
            self._failed_at = self._clock.seconds()
            self._pause_s = min(MAX_PAUSE_S, max(RETRY_S, 2 * self._pause_s))
            self._list_at = min(self._list_at, self._failed_at + LATE_UPLOAD_S)
            self.error = str(error)
            if isinstance(error, CorruptLog | OSError) and self._is_alive:
                self.is_blocked = True
                self.replica.read_failed(error)
            elif not isinstance(error, StoreError | NebulaError | OSError):
                self.log.failure("Tiered storage of {name} failed, and is retried.", name=self.replica.name)
            if self.objects is None:
                self.replica.wake_readers()
        self._is_working = False
        self._listing.fire(None)

    async def _step(self) -> bool:
        """Do the most urgent thing. Return False if there was none."""
        replica = self.replica
        # This needs no bucket, so tiered storage can be switched off after the store is gone.
        has_cold = max(self._local_start, replica.local_goal) > replica.log_start
        if has_cold and replica.serving and self.config.discards and await self._discard():
            return True
        if self.objects is None or self._clock.seconds() >= self._list_at:
            await self._list()
            return True
        if self.foreign is not None or not replica.serving or not self._context.is_agreed():
            return False
        if expired := self.objects.expired(replica.log_start, MAX_DELETED):
            try:
                await self._delete(self.objects, expired)
                return True
            except StoreError:
                if self._due_limit() is None:  # keys that may not delete must not stop the uploads
                    raise
        return self._due_limit() is not None and bool(await self._context.uploads.run(self._upload))

    async def _delete(self, objects: ObjectList, expired: list[ObjectName]) -> None:
        """Delete objects, once the logs of a majority durably begin after them (tier rule 4)."""
        await self.replica.delete_records(max(name.end for name in expired))
        paths = [f"{self.prefix}/{name}" for name in expired]
        await self._context.store.request("delete", lambda bucket: bucket.delete(paths))
        objects.remove(expired)
        for name in self.corrupt.keys() & set(expired):
            del self.corrupt[name]

    async def _discard(self) -> bool:
        """Move the log start to the local start, if the controller's latest state says that tiered storage is switched off."""
        view = self._context.view
        controller = view.controller
        if controller is None:
            return False
        decided = await controller.read_point()
        await view.wait_until(lambda: controller.applied >= decided, CONFIRM_S)
        if controller.applied < decided or not self._is_alive or not self.config.discards:
            return False
        await self.replica.delete_records(max(self._local_start, self.replica.local_goal))
        return True

    # ── uploading ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _due_limit(self) -> Offset | None:
        """The offset up to which an upload is due; None if none is. It is at most the last stable offset (tier rule 1)."""
        replica, log, config = self.replica, self.replica.log, self.config
        now = self._clock.seconds()
        first = self.uploaded or max(replica.local_start, replica.local_goal)
        stable = replica.producers.last_stable(replica.high_watermark)
        if first >= stable or not config.uploads:
            self._pending_since = self._due_since = None
            return None
        self._pending_since = self._pending_since or now
        term_end = log.epoch_end(log.term_at(first))[1] if log.term_at(first) < replica.term else math.inf
        limit = int(min(stable, term_end))
        is_old = (now - self._pending_since) * 1000 >= config.upload_ms
        if not is_old and limit < term_end and log.bytes_between(first, limit) < OBJECT_BYTES:
            limit = log.segment_base(limit)
        self._due_since = (self._due_since or now) if limit > first else None
        return limit if limit > first else None

    async def _upload(self) -> bool:
        """Upload one object. Return False if the state has changed so that there is none."""
        # The semaphore starts the next waiter from within this one's end, so hundreds that end at once would overflow the stack.
        await self._context.turns.next()
        limit = self._due_limit() if self._is_alive else None
        if limit is None or self.uploaded is None or self.objects is None:
            return False
        try:
            writer = await self._assemble(self.uploaded, limit)
        except InvalidBatch as error:
            self.replica.log.report_corruption(str(error))
        if writer is None:
            return False
        self.is_blocked = False
        path = f"{self.prefix}/{writer.name}"

        def put(bucket: ObjectStore) -> int:
            data = writer.encode()
            bucket.put(path, data)
            return len(data)

        size = await self._context.store.request("put", put)
        self.objects.add(ListedObject(writer.name, size, self._clock.wall_ms()))
        if writer.name.end >= limit:
            self._pending_since = self._due_since = None
        return True

    async def _assemble(self, offset: Offset, limit: Offset) -> ObjectWriter | None:
        writer = ObjectWriter()
        pace = Pace(self._context.turns)
        while offset < limit and writer.size < OBJECT_BYTES:
            if offset < self.replica.local_start:
                return None
            space = OBJECT_BYTES - writer.size
            found = self.replica.batches_at(offset, min(READ_BYTES, space), limit)
            if not found.chunks or (writer.size and found.size > space):
                break
            if writer.size and read_header(found.chunks[0]).base_offset < offset:
                break  # a compaction from before the topic was tiered has just merged these batches
            writer.aborted.update(found.aborted.between(offset, found.end))
            for chunk in found.chunks:
                for _ in writer.add(chunk):
                    if pace.spend(10):
                        await pace.rest()
            offset = found.end
            if pace.spend(100 + found.size // 500):
                await pace.rest()
            if not self._is_alive:
                return None
        return writer if writer.size else None
