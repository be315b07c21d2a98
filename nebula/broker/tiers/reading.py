"""Cold reads: a leader's reads of the records that are only in the bucket.

Whatever cannot be read raises `NotLocal`, which clients get as a retriable error. Nothing is skipped (tier rule 9).

A leader downloads whole objects, `PREFETCHED` ahead of each consumer. A fetch does not wait for a download if other
partitions have records.
"""

import math
from abc import ABC, abstractmethod

from nebula.broker.process.clock import DatedClock
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_state import Batches
from nebula.broker.tiers.cache import ObjectCache
from nebula.broker.tiers.store import FAILING_S, StoreFailure, StoreOperation
from nebula.buckets import ObjectMissing, StoreError
from nebula.cluster.tiering import ListedObject, ObjectList
from nebula.model import DecodeError, Offset
from nebula.records.tier_objects import ObjectName, TierObject
from nebula.storage import NotLocal

PREFETCHED = 2
"""Objects that are downloaded ahead of a consumer."""
RETRY_S, CORRUPT_RETRY_S = 1.0, 5.0
"""Seconds for which reads fail after a failed request, and after a download that was corrupt."""
MAX_CORRUPT = 20
"""The maximum number of corrupt objects, and of unreadable ones, that a partition remembers for `nebula doctor`."""
MAX_PAUSE_S = 60.0
"""The maximum pause after a failure. Shorter pauses double with each failure."""


class ColdReader(ABC):
    """Reads a partition's records from the bucket. This is the base class of `TieredPartition`."""

    def __init__(self, replica: Replica, prefix: str, cache: ObjectCache, clock: DatedClock) -> None:
        self.replica = replica
        self.prefix = prefix
        self._cache = cache
        self._clock = clock
        self._is_closed = False
        self.objects: ObjectList | None = None
        """The partition's objects; None until the bucket was listed in this term."""
        self.foreign: list[ObjectName] = []
        """The objects of another history than this log's. While there are any, nothing is uploaded or deleted."""
        self.corrupt: dict[ObjectName, str] = {}
        """Objects whose latest download was invalid, and why."""
        self.unreadable: dict[ObjectName, StoreFailure] = {}
        """Objects that are listed, and whose latest download has failed."""
        self.failures: dict[StoreOperation, StoreFailure] = {}
        """The other operations of this partition whose latest request has failed, and that are still needed."""
        self._failed: dict[ObjectName, tuple[float, str]] = {}
        """Objects whose download has just failed: when it may be retried, and the error."""
        self._last_lookup = (-1, (-1, -1))
        """A timestamp, and the record that was found for it.
        So the retries of a request for many partitions make progress."""

    @abstractmethod
    def list_soon(self, gap: Offset | None = None) -> None:
        """Begin to list the bucket, or only to look for the offset `gap`.

        :raises NotLocal: that has just failed, and there is no earlier listing.
        """

    @abstractmethod
    async def listed(self) -> ObjectList:
        """Wait for the first listing. :raises NotLocal: it has failed."""

    @property
    def _is_alive(self) -> bool:
        return not self._is_closed and not self.replica.stopped

    @property
    def _local_start(self) -> Offset:
        return self.replica.log.start().offset

    def _unreadable(self, why: object) -> NotLocal:
        return NotLocal(f"The records of {self.replica.name} in tiered storage cannot be read: {why}")

    def _find(self, objects: ObjectList, offset: Offset) -> ListedObject:
        listed = objects.find(offset)
        if listed is None:
            self.list_soon(offset)
            raise self._unreadable(f"no object in {self.prefix} has offset {offset}")
        retry_at, error = self._failed.get(listed.name, (-math.inf, ""))
        if self._clock.seconds() < retry_at:
            raise self._unreadable(error)
        return listed

    def downloaded(self, name: ObjectName, error: BaseException | None) -> None:
        now = self._clock.seconds()
        self._failed = {each: failure for each, failure in self._failed.items() if failure[0] > now}
        earlier = self.unreadable.pop(name, None)
        if isinstance(error, StoreError) and not isinstance(error, ObjectMissing):
            if len(self.unreadable) >= MAX_CORRUPT:
                del self.unreadable[next(iter(self.unreadable))]
            self.unreadable[name] = StoreFailure.after(earlier, now, error)
        if error is None:
            self.corrupt.pop(name, None)
        elif isinstance(error, StoreError):
            self._failed[name] = now + RETRY_S, str(error)
        else:
            self._failed[name] = now + CORRUPT_RETRY_S, f"{self.prefix}/{name} is corrupt: {error}"
            if len(self.corrupt) < MAX_CORRUPT:
                self.corrupt[name] = str(error)
        if isinstance(error, ObjectMissing):
            self.list_soon()
        self.replica.wake_readers()

    def _retry_unreadable(self) -> None:
        """Download one unreadable object again.
        Consumers may have left, and the problem must end when the store recovers."""
        start = self.replica.log_start
        self.unreadable = {name: failure for name, failure in self.unreadable.items() if name.end > start}
        for name, failure in self.unreadable.items():
            pause_s = min(MAX_PAUSE_S, max(FAILING_S, failure.latest - failure.since))
            if self._clock.seconds() >= failure.latest + pause_s and (listed := self._listed_as(name)) is not None:
                self._cache.get(self, listed)
                return

    def _listed_as(self, name: ObjectName) -> ListedObject | None:
        listed = self.objects.find(name.end - 1) if self.objects is not None else None
        return listed if listed is not None and listed.name == name else None

    async def test_downloads(self, with_oldest: bool) -> list[str]:
        """Download the objects that have failed, and optionally the oldest one. Return the errors of the store."""
        oldest = self.objects.find(self.replica.log_start) if with_oldest and self.objects is not None else None
        errors = []
        for name in sorted({*self.unreadable, *self.corrupt, *([oldest.name] if oldest else ())}):
            try:
                if (listed := self._listed_as(name)) is not None:
                    await self._cache.load(self, listed)
            except ObjectMissing, DecodeError:
                pass  # these become health problems at once
            except StoreError as error:
                errors.append(str(error))
                break
        return errors

    # ── by offset ───────────────────────────────────────────────────────────────────────────────────────────────────

    def read(self, offset: Offset, max_bytes: int, below: Offset) -> Batches:
        """Read from the cache. If the object is not there, request it and return nothing:
        the replica's watchers are woken later.

        After a failure, reads fail until a retry has succeeded.
        Empty responses in between would hide the outage from clients.
        """
        empty = Batches([], offset, self.replica.producers.state.transactions.aborted)
        if self.objects is None:
            self.list_soon()
            if "list" in self.failures:
                raise self._unreadable(self.failures["list"].error)
            return empty
        listed = self._find(self.objects, offset)
        entry = self._cache.get(self, listed)
        if entry.content is None and listed.name in self.unreadable:
            raise self._unreadable(self.unreadable[listed.name].error)
        batches = self._read(entry.content, offset, max_bytes, below) if entry.content is not None else empty
        if batches.end >= listed.name.end:
            self._cache.finish(entry)
        if batches.chunks and (offset == listed.name.first or 2 * batches.end > listed.name.first + listed.name.end):
            self._prefetch(self.objects, listed.name.end)
        return batches

    async def read_waiting(self, offset: Offset, max_bytes: int, below: Offset) -> Batches:
        """Like `read`, but wait for the download."""
        return self._read(await self._load(offset), offset, max_bytes, below)

    def _read(self, content: TierObject, offset: Offset, max_bytes: int, below: Offset) -> Batches:
        if self.foreign:  # both histories are the same before the local start
            below = min(below, self._local_start)
        data, end = content.read(offset, max_bytes, below)
        # A copy, because a view in the buffer of a slow client would keep the whole object in memory.
        return Batches([bytes(data)] if data else [], end, content)

    def _prefetch(self, objects: ObjectList, offset: Offset) -> None:
        for _ in range(PREFETCHED):
            listed = objects.find(offset)
            if listed is None or offset >= self._local_start or listed.name in self._failed:
                return
            self._cache.prefetch(self, listed)
            offset = listed.name.end

    async def _load(self, offset: Offset) -> TierObject:
        listed = self._find(await self.listed(), offset)
        try:
            return await self._cache.load(self, listed)
        except (StoreError, DecodeError) as error:
            raise self._unreadable(error) from error

    # ── by time ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def newest_ms_at(self, offset: Offset) -> int:
        """The largest timestamp of the object that has `offset`, without a download; -1 if it is unknown."""
        listed = self.objects.find(offset) if self.objects is not None else None
        return listed.name.newest_ms if listed is not None else -1

    def _is_after_cold(self, timestamp_ms: int) -> bool:
        """Whether all records that are only in the bucket are known to be older,
        so that a lookup does not need the store."""
        newest_ms = self.replica.log.outline.start.cold_newest_ms
        return newest_ms is not None and timestamp_ms > newest_ms

    def _check_serving(self) -> None:
        if not self._is_alive:
            raise self._unreadable("this node is no longer the leader")

    async def offset_for_time(self, timestamp_ms: int) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the first record at or after `timestamp_ms`, in both tiers.

        Both the log start and the local start may move during a download, so each step reads them again.
        """
        replica = self.replica
        if self._is_after_cold(timestamp_ms):
            return replica.log.offset_for_time(timestamp_ms, replica.log_start)
        last_query_ms, (last_timestamp_ms, last_offset) = self._last_lookup
        if last_query_ms == timestamp_ms and last_offset >= replica.log_start:
            return last_timestamp_ms, last_offset
        searched = 0
        while True:
            objects = await self.listed()
            self._check_serving()
            searched = max(searched, replica.log_start)
            listed = objects.first_at_time(timestamp_ms, searched)
            candidate = min(self._local_start, listed.name.first if listed is not None else self._local_start)
            if objects.covered_until(searched) < candidate:
                self._find(objects, objects.covered_until(searched))  # raises, because the record may be in the gap
            if listed is None or max(searched, candidate) >= self._local_start:
                return replica.log.offset_for_time(timestamp_ms, replica.log_start)
            content = await self._load(max(searched, listed.name.end - 1))
            self._check_serving()
            searched = max(searched, replica.log_start)
            found = content.offset_for_time(timestamp_ms, searched)
            if found is not None and (not self.foreign or found[1] < self._local_start):
                self._last_lookup = timestamp_ms, found
                return found
            searched = max(searched, content.name.end)

    async def max_timestamp(self) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the record with the largest timestamp, in both tiers."""
        local = self.replica.log.max_timestamp(self.replica.log_start)
        if local is not None and self._is_after_cold(local[0]):
            return local
        objects = await self.listed()
        self._check_serving()
        start = self.replica.log_start
        if objects.covered_until(start) < self._local_start:
            self._find(objects, objects.covered_until(start))
        newest_ms = objects.newest_ms(start)
        first = objects.find(start)
        if first is not None and first.name.newest_ms > max(newest_ms, self.replica.log.newest_ms - 1):
            newest_ms = max(newest_ms, (await self._load(start)).newest_from(start))  # a part of it is deleted
            self._check_serving()
        local = self.replica.log.max_timestamp(self.replica.log_start)
        if newest_ms < 0 or (local is not None and local[0] > newest_ms):
            return local
        return await self.offset_for_time(newest_ms) or local
