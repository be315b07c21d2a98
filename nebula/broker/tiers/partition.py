"""A leader's work for one tiered partition: it lists, describes, uploads and deletes objects, one request at a time.

An object has up to 8 MiB. An upload is due when a segment is full, when 8 MiB are waiting, after a leader change, and
after `nebula.tier.upload.ms`. The objects of deleted records may stay for a 24th of the grace period longer.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TypedDict

from twisted.internet.defer import Deferred, DeferredSemaphore, succeed
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Pace, Turns, WaitList
from nebula.broker.replicas.replica import Replica
from nebula.broker.tiers.cache import ObjectCache
from nebula.broker.tiers.id_object import StoreIdObject, TierRefused, has_offset
from nebula.broker.tiers.reading import MAX_PAUSE_S, RETRY_S, ColdReader
from nebula.broker.tiers.store import StoreFailure, StoreOperation, TierStore
from nebula.broker.tiers.switching_off import discard_cold_records, must_discard
from nebula.broker.upkeep.retention import pieces_of
from nebula.buckets import ObjectMissing, ObjectStore, StoreError
from nebula.cluster.cleaning import NeededOffsets, SegmentSummary, new_start
from nebula.cluster.config_edits import INHERITED
from nebula.cluster.tiering import ListedObject, ObjectList, TierConfig, deleted_before, local_retention, with_deletion
from nebula.model import DecodeError, InvalidBatch, InvariantBroken, NebulaError, Offset
from nebula.records.batch import read_header
from nebula.records.history import is_same_batch
from nebula.records.tier_metadata import DESCRIBE_UPLOADS_S, Deletions, PartitionDescription, description_path
from nebula.records.tier_objects import (
    FOOTER_BYTES,
    OBJECT_BYTES,
    ObjectName,
    ObjectWriter,
    is_footer,
    partition_prefix,
    placeholder_object,
)
from nebula.storage import CorruptLog

READ_BYTES = 1 << 20
"""Bytes that an upload reads in one reactor turn."""
LATE_UPLOAD_S = 3600.0
"""Seconds after which an upload that failed, or one of an earlier leader, has either arrived or never will."""
LIST_EVERY_S, LIST_AGAIN_S = 86_400.0, 10.0
"""The regular interval between listings, and the minimum interval while an object is missing or foreign."""
COMPARED_OBJECTS = 8
"""The newest objects of a listing that are compared with the local log."""
MAX_DELETED = 1000
"""The maximum number of objects in one delete request, which is S3's limit."""
MAX_HOLES = 100
"""The maximum number of missing ranges that a report lists for one partition."""


class PartitionTierStatus(TypedDict):
    topic: str
    partition: int
    local_start: Offset
    uploaded: Offset
    """-1 until the bucket is listed."""
    stored_bytes: int
    pending_bytes: int


class KeptRecords(TypedDict):
    """Deleted records whose objects are still in the bucket."""

    topic: str
    topic_id: str
    partition: int | None
    """The partition's number; None if the whole topic is deleted."""
    before: Offset | None
    until_ms: int
    """When the grace period of the last of them ends."""


@dataclass(frozen=True, slots=True)
class TierContext:
    """The dependencies that all tiered partitions of a node share."""

    store: TierStore
    id_object: StoreIdObject
    cache: ObjectCache
    view: ClusterView
    clock: DatedClock
    turns: Turns
    uploads: DeferredSemaphore
    """Bounds the objects that are in memory for upload."""
    may_change: Callable[[], bool]
    """Whether this node has the cluster's store, and all nodes have the same URL."""
    may_delete: Callable[[], bool]
    """Like `may_change`, but also requires that no copy of the cluster has the lease."""
    announce: Callable[[Replica], None]
    """Sends a replica's local goal to its followers."""
    clean: Callable[[Replica], object]
    """Deletes a replica's files before its local goal."""


def list_objects(prefix: str, bucket: ObjectStore) -> ObjectList:
    """List a partition's folder, on a thread.
    Files that Nebula has not made are ignored, and an empty object counts as missing."""
    stored = ((ObjectName.parse(each.name[len(prefix) + 1 :]), each) for each in bucket.list(prefix) if each.size)
    return ObjectList(ListedObject(name, each.size, each.modified_ms) for name, each in stored if name is not None)


def read_description(path: str, bucket: ObjectStore) -> PartitionDescription | None:
    """Read a description, on a thread; None if it is missing or corrupt."""
    try:
        return PartitionDescription.decode(bytes(bucket.get(path)))
    except ObjectMissing, DecodeError:
        return None


def _has_footer(path: str, size: int, bucket: ObjectStore) -> bool:
    return is_footer(bucket.get_range(path, max(0, size - FOOTER_BYTES), size), size)


class TieredPartition(ColdReader):
    """The tiered storage of one partition. It is `Replica.tier` while this node leads the partition in one term."""

    log = Logger()

    def __init__(self, replica: Replica, cluster_id: str, topic_id: str, number: int, context: TierContext) -> None:
        super().__init__(replica, partition_prefix(cluster_id, topic_id, number), context.cache, context.clock)
        self._number = number
        self._description_path = description_path(cluster_id, topic_id, number)
        self._described: PartitionDescription | None = None
        self._described_at = -math.inf
        self._topic_id = topic_id
        self._context = context
        self._is_working = False
        self._list_at = -math.inf
        self._listed_at = -math.inf
        self._listing = WaitList[None]()
        self._gap_checked_at = -math.inf
        self._gap_check_at = math.inf
        self._gap_wanted: Offset | None = None
        """A missing offset that a consumer has asked for."""
        self._inconsistent_since: float | None = None
        """Since when the listings have had a gap or a foreign object."""
        self._delete_at = -math.inf
        self._deletions: Deletions | None = None
        """The partition's deletions; None until those of the earlier leaders are read."""
        self._purged_before = 0
        """The offset before which an operator has ended the grace period."""
        self.footers_read_until = 0
        self._retried = WaitList[None]()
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
        self._retried.fire(None)

    # ── state ───────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def uploaded(self) -> Offset | None:
        """The offset before which the bucket has all of the local log; None if that is unknown."""
        if self.objects is None or self.foreign:
            return None
        return self.objects.covered_until(self.replica.local_start)

    @property
    def gap(self) -> tuple[Offset, Offset] | None:
        """The first range of offsets that is neither in the bucket nor on this disk."""
        return next(self.objects.gaps(self.replica.log_start, self._local_start), None) if self.objects else None

    def holes(self) -> list[tuple[Offset, Offset, str]]:
        """The ranges at which consumers wait: first offset, end, and one of missing, corrupt and unreadable."""
        start, end = self.replica.log_start, self._local_start
        holes = [(*gap, "missing") for gap in islice(self.objects.gaps(start, end) if self.objects else (), MAX_HOLES)]
        for why, names in (("corrupt", self.corrupt), ("unreadable", self.unreadable)):
            holes += [(max(start, name.first), min(end, name.end), why) for name in names]
        return sorted(hole for hole in holes if hole[0] < hole[1])

    @property
    def overdue_s(self) -> float:
        """Seconds since the oldest pending upload became due."""
        return self._clock.seconds() - self._due_since if self._due_since is not None else 0.0

    def status(self) -> PartitionTierStatus:
        replica, uploaded = self.replica, self.uploaded
        assert replica.tp is not None
        known = uploaded if uploaded is not None else max(replica.local_start, replica.local_goal)
        return {
            "topic": replica.tp.topic,
            "partition": replica.tp.partition,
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
        if self.objects is None or uploaded is None or not self._context.may_change() or self.gap is not None:
            return
        if self.objects.covered_until(max(replica.log.log_start, self._local_start)) < replica.local_start:
            # Uploads have skipped records for a log start that is not durable yet, and that the next leader may not
            # know.
            return
        replica.local_goal = max(replica.local_goal, min(before, uploaded))
        if replica.local_goal > replica.log_start:
            self._context.announce(replica)

    # ── listing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def list_soon(self, gap: Offset | None = None) -> None:
        if self.objects is not None and gap is not None:
            self._gap_wanted = gap
            self._gap_check_at = min(self._gap_check_at, self._gap_checked_at + LIST_AGAIN_S)
        elif self.objects is not None:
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
        self._list_at = self._delete_at = -math.inf
        self._start()
        return done

    def retried(self) -> Deferred[None]:
        """Fires when the operations that had failed before `list_now` have been tried again."""
        return self._retried.add() if self.failures and self._is_working else succeed(None)

    async def _list(self) -> None:
        """List, and then confirm the leadership. So no later leader can have uploaded anything that is listed."""
        replica = self.replica
        objects = await self._track_request(
            "list", self._context.store.request("list", partial(list_objects, self.prefix))
        )
        await replica.confirmed()
        if not self._is_alive:
            return
        self.foreign = objects.tail(self._is_foreign, COMPARED_OBJECTS)
        is_first = self.objects is None
        self.objects = objects
        self.corrupt = {name: why for name, why in self.corrupt.items() if self._listed_as(name)}
        self.unreadable = {name: failure for name, failure in self.unreadable.items() if self._listed_as(name)}
        self._described = None  # an earlier leader's description may have arrived late
        replica.local_goal = min(replica.local_goal, self.uploaded or 0)
        self._listed_at = now = self._clock.seconds()
        self._inconsistent_since = (self._inconsistent_since or now) if self.foreign or self.gap is not None else None
        regular_interval_s = LATE_UPLOAD_S if is_first else LIST_EVERY_S
        self._list_at = now + (self._recheck_interval_s() if self.foreign else regular_interval_s)
        self._schedule_gap_check()
        self.error = ""
        self._listing.fire(None)
        replica.wake_readers()

    def _recheck_interval_s(self) -> float:
        """Seconds until a gap or a foreign object is checked again. They double, because either may last for months."""
        return min(LATE_UPLOAD_S, max(MAX_PAUSE_S, self._clock.seconds() - (self._inconsistent_since or math.inf)))

    def _schedule_gap_check(self) -> None:
        self._gap_checked_at = self._clock.seconds()
        self._gap_check_at = self._gap_checked_at + self._recheck_interval_s() if self.gap is not None else math.inf

    async def _check_gap(self) -> None:
        """Look for a missing object with one request, and list all objects only if it is back."""
        gap, wanted, self._gap_wanted = self.gap, self._gap_wanted, None
        if gap is not None:
            check_offset = partial(has_offset, self.prefix, max(gap[0], wanted or 0))
            if await self._track_request("list", self._context.store.request("list", check_offset)):
                self._list_at = -math.inf
        self._schedule_gap_check()

    def _is_foreign(self, name: ObjectName) -> bool:
        """Whether an object is of another history, as after a restore of copied data directories."""
        log = self.replica.log
        if name.end > self.replica.commit.offset:
            return True
        if not name.last_crc or name.end <= self.replica.local_start:
            return False
        chunks = log.read_records_at(name.end - 1, 1, log.end().offset)
        return is_same_batch(read_header(chunks[0]) if chunks else None, name.end, name.last_crc) is False

    # ── the steps ───────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Begin the work that is due."""
        if not self.replica.serving:
            return
        self._due_limit()
        self._retry_unreadable()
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
            self.failures = {operation: each for operation, each in self.failures.items() if operation == "delete"}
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
        self._retried.fire(None)

    async def _track_request[T](self, operation: StoreOperation, request: Awaitable[T], ends_failure: bool = True) -> T:
        """Await a request and note its outcome, because the successes of other partitions hide a failure
        from `TierStore`."""
        try:
            result = await request
        except StoreError as error:
            self.failures[operation] = StoreFailure.after(self.failures.get(operation), self._clock.seconds(), error)
            raise
        if ends_failure and self.failures.pop(operation, None) is not None and not self.failures:
            self._retried.fire(None)
        return result

    async def _step(self) -> bool:
        """Run the most urgent task. Return False if none is due."""
        replica, view = self.replica, self._context.view
        # This needs no bucket, so tiered storage can be switched off after the store is gone.
        if must_discard(replica, view.state) and await discard_cold_records(replica, view):
            return True
        if self.objects is None or self._clock.seconds() >= self._list_at:
            await self._list()
            return True
        if self._clock.seconds() >= self._gap_check_at:
            await self._check_gap()
            return True
        if self.foreign or not replica.serving or not self._context.may_change():
            return False
        await self._note_deletions(self.objects)
        try:
            if await self._describe():  # first, so that the bucket never lacks an object that it does not explain
                return True
        except StoreError:
            await self._delete_expired(self.objects)  # a bucket that is over its quota takes no description before that
            raise
        if await self._delete_expired(self.objects):
            return True
        return self._due_limit() is not None and bool(await self._context.uploads.run(self._upload))

    async def _describe(self) -> bool:
        """Replace the partition's description in the bucket. Return False if it is current."""
        view = self._context.view
        topic = view.state.topics.by_id.get(self._topic_id)
        if topic is None or view.controller is None:
            return False
        description = PartitionDescription(
            topic=topic.name,
            partitions=len(topic.partitions),
            replicas=len(topic.partitions[self._number].goal),
            configs={name: value for name, value in topic.configs.items() if name in INHERITED or name in topic.own},
            log_start=self.replica.log_start,
            deletions=self._deletions or (),
            uploaded=self.uploaded or 0,
            revision=view.controller.applied,
        )
        now = self._clock.seconds()
        if description == (old := self._described) and (
            description.uploaded == old.uploaded or now < self._described_at + DESCRIBE_UPLOADS_S
        ):
            return False
        request = self._context.id_object.put(self._description_path, description.encode)
        await self._track_request("put", request, ends_failure=False)  # the store may still refuse objects with records
        self._described, self._described_at = description, now
        return True

    async def _note_deletions(self, objects: ObjectList) -> None:
        """Begin the grace period of the objects before the log start."""
        grace_ms = self._context.view.state.tier_grace_ms
        if not grace_ms or not objects.expired(self.replica.log_start, 1):
            self._deletions = ()
            return
        if self._deletions is None:
            stored = await self._context.store.request("get", partial(read_description, self._description_path))
            self._deletions = stored.deletions if stored is not None else ()
        self._deletions = with_deletion(self._deletions, self.replica.log_start, self._clock.wall_ms(), grace_ms)

    def _deletable_before(self) -> Offset:
        """The offset before which the grace period has ended (tier rule 12)."""
        if not (grace_ms := self._context.view.state.tier_grace_ms):
            return self.replica.log_start
        due = deleted_before(self._deletions or (), self._clock.wall_ms() - self._clock.doubt_ms() - grace_ms)
        return min(self.replica.log_start, max(due, self._purged_before))

    async def _delete_expired(self, objects: ObjectList) -> bool:
        """Delete some objects before the log start.
        A failure has its own pause, so keys that may not delete stop no uploads."""
        expired = objects.expired(self._deletable_before(), MAX_DELETED) if self._context.may_delete() else []
        if not expired:
            self.failures.pop("delete", None)
        if not expired or self._clock.seconds() < self._delete_at:
            return False
        try:
            await self._delete(objects, expired)
        except StoreError:
            failure = self.failures["delete"]
            self._delete_at = failure.latest + min(MAX_PAUSE_S, max(RETRY_S, failure.latest - failure.since))
            return False
        return True

    async def _delete(self, objects: ObjectList, expired: list[ObjectName]) -> None:
        """Delete objects, once the logs of a majority durably begin after them (tier rule 4)."""
        end = max(name.end for name in expired)
        if (start := await self.replica.delete_records(end)) < end:
            raise InvariantBroken(f"objects up to offset {end} would be deleted, but the logs begin at {start}")
        paths = [f"{self.prefix}/{name}" for name in expired]
        await self._track_request("delete", self._context.id_object.delete(paths))
        objects.remove(expired)
        for name in self.corrupt.keys() & set(expired):
            del self.corrupt[name]

    def kept(self) -> KeptRecords | None:
        """The deleted records whose objects are still in the bucket; None if there are none."""
        tp, start = self.replica.tp, self.replica.log_start
        if tp is None or self.objects is None or not self.objects.expired(start, 1):
            return None
        since_ms = next((ms for offset, ms in self._deletions or () if offset == start), self._clock.wall_ms())
        until_ms = since_ms + self._context.view.state.tier_grace_ms
        return KeptRecords(
            topic=tp.topic, topic_id=self._topic_id, partition=tp.partition, before=start, until_ms=until_ms
        )

    def end_grace(self, topic_id: str) -> None:
        if topic_id == self._topic_id:
            self._purged_before = self.replica.log_start

    def final_end(self) -> tuple[str, int, Offset] | None:
        """The topic ID, the partition and its log end offset, if the topic is deleted and no other node may lead."""
        if self._topic_id in self._context.view.state.topics.by_id or self.replica.doubted:
            return None
        return self._topic_id, self._number, self.replica.end.offset

    # ── checking ────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def unread_footers(self) -> int:
        if self.objects is None or self.foreign:  # those are problems already
            return 0
        return self.objects.count_after(max(self.footers_read_until, self.replica.log_start))

    async def read_footers(self, deadline: float) -> None:
        """Look for truncated objects, which become corrupt ones. A later call continues at `footers_read_until`.

        :raises StoreError: the store fails.
        """
        while self._is_alive and self.objects is not None and not self.foreign and self._clock.seconds() < deadline:
            if (listed := self.objects.after(max(self.footers_read_until, self.replica.log_start))) is None:
                return
            read = partial(_has_footer, f"{self.prefix}/{listed.name}", listed.size)
            try:
                if not await self._context.store.request("get", read):
                    self.downloaded(listed.name, DecodeError("it is truncated"))
            except StoreError as error:
                self.downloaded(listed.name, error)
                if not isinstance(error, ObjectMissing):
                    raise
            self.footers_read_until = listed.name.end

    # ── giving up records ───────────────────────────────────────────────────────────────────────────────────────────

    async def skip(self, offset: Offset) -> None:
        """Replace the missing or corrupt objects at `offset` with one that has no records,
        so that consumers continue after it.

        :raises TierRefused: the records are not lost. :raises StoreError: the store fails.
        """
        objects = await self._listed_for_skip(offset)
        if (listed := objects.find(offset)) is not None:
            path = f"{self.prefix}/{listed.name}"
            try:
                await self._cache.load(self, listed)
            except DecodeError, ObjectMissing:
                await self._context.id_object.delete([path])
            else:
                raise TierRefused(f"{path} has offset {offset} and is intact, so nothing is skipped.")
            objects = await self._listed_for_skip(offset)
        for first, end in list(objects.gaps(self.replica.log_start, self._local_start)):
            if first <= offset < end:
                # Retention and lag need a time, and that of a neighbor is the best estimate.
                neighbor = objects.find(first - 1) or objects.find(end)
                newest_ms = neighbor.name.newest_ms if neighbor is not None else -1
                name, data = placeholder_object(first, end, self.replica.log.term_at(first), newest_ms)
                await self._context.id_object.put(f"{self.prefix}/{name}", partial(bytes, data))
                objects.add(ListedObject(name, len(data), self._clock.wall_ms()))
        self.replica.wake_readers()

    async def _listed_for_skip(self, offset: Offset) -> ObjectList:
        before = self.objects
        await self.list_now()
        if self.objects is None or self.objects is before or not self._is_alive:
            raise TierRefused(f"{self.replica.name} could not be listed: {self.error}. Try again.")
        if self.foreign or not self._context.may_change():
            raise TierRefused("The bucket has other problems, and may be the wrong one. Run `nebula tier check`.")
        if not self.replica.log_start <= offset < self._local_start:
            raise TierRefused(f"Offset {offset} of {self.replica.name} is not among those that are only in the bucket.")
        return self.objects

    # ── uploading ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _due_limit(self) -> Offset | None:
        """The offset up to which an upload is due; None if none is.
        It is at most the last stable offset (tier rule 1)."""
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
        # The semaphore starts the next waiter from within this one's end,
        # so hundreds that end at once would overflow the stack.
        await self._context.turns.next()
        limit = self._due_limit() if self._is_alive and self._context.may_change() else None
        if limit is None or self.uploaded is None or self.objects is None:
            return False
        try:
            writer = await self._assemble(self.uploaded, limit)
        except InvalidBatch as error:
            self.replica.log.report_corruption(str(error))
        if writer is None:
            return False
        if writer.name.end > self.replica.producers.last_stable(self.replica.high_watermark):  # tier rule 1
            raise InvariantBroken(f"the object {writer.name} would reach beyond the last stable offset")
        self.is_blocked = False
        size = await self._track_request(
            "put", self._context.id_object.put(f"{self.prefix}/{writer.name}", writer.encode)
        )
        self.objects.add(ListedObject(writer.name, size, self._clock.wall_ms()))
        if writer.name.end >= limit:
            self._pending_since = self._due_since = None
        self._release_excess()
        return True

    def _release_excess(self) -> None:
        """Apply `local.retention.bytes` if the log is far above it.
        A restore can fill a disk between two retention checks."""
        replica, topic = self.replica, self._context.view.state.topics.by_id.get(self._topic_id)
        local = local_retention(topic.configs) if topic is not None and self._is_alive else None
        if local is None or local.bytes < 0 or not replica.serving:
            return
        if replica.log.bytes_between(replica.local_start, replica.high_watermark) > 2 * (local.bytes + OBJECT_BYTES):
            by_size = local._replace(ms=-1)
            self.release_local(new_start(pieces_of(replica), replica.high_watermark, 0, by_size, NeededOffsets(True)))
            self._context.clean(replica)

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
