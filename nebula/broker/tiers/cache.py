"""The downloaded objects of a node, in bounded memory. Cold reads use neither the disk nor the page cache.

Rules:

1. An object counts toward the capacity from the start of its download. Requests that do not fit wait in order.
2. A download continues when the request that caused it has ended.
3. An object that was read to its end is evicted first. One that is still being read stays. Otherwise a consumer of
   1,000 partitions, which reads 1 MiB of each in turn, would download everything eight times.
4. Prefetching evicts nothing that is in use, and never waits.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.tiers.store import TierStore
from nebula.cluster.tiering import ListedObject
from nebula.records.tier_objects import ObjectName, TierObject

IN_USE_S = 5.0
"""How long after its last read a partly read object is protected from eviction."""
MAX_IN_USE_S = 60.0
"""The longest protection after a download, and the time after its last read at which any object is evicted."""
DEMAND_TIMEOUT_S = 10.0
"""Seconds after the last fetch for which a waiting object is still downloaded."""
MIN_SIZE = 64 << 10
"""Smaller objects count as this many bytes, which bounds the number of entries."""


class ObjectOwner(Protocol):
    """The partition that reads an object."""

    prefix: str

    def downloaded(self, name: ObjectName, error: BaseException | None) -> None:
        """Called when a download has ended, or was dropped because nobody has asked for it lately."""


@dataclass(slots=True, eq=False)
class CachedObject:
    path: str
    listed: ListedObject
    owner: ObjectOwner
    used_at: float = 0.0
    loaded_at: float = 0.0
    content: TierObject | None = None
    is_finished: bool = False
    """Whether the latest reader needs no more of it."""
    waiters: list[Deferred[TierObject]] = field(default_factory=list)

    @property
    def size(self) -> int:
        return max(MIN_SIZE, self.listed.size)


class ObjectCache:
    """A cache of downloaded objects, keyed by their full names,
    which include the cluster ID and the topic ID (tier rule 7)."""

    def __init__(self, store: TierStore, capacity: int, seconds: Callable[[], float]) -> None:
        self._store = store
        self._capacity = capacity
        self._seconds = seconds
        self._entries: dict[str, CachedObject] = {}
        self._queue: dict[str, CachedObject] = {}
        self.size = 0
        """The bytes of the cached objects and of the downloads in progress."""

    @property
    def waiting(self) -> int:
        """The number of objects that wait for memory or for the store."""
        return len(self._queue) + sum(entry.content is None for entry in self._entries.values())

    def get(self, owner: ObjectOwner, listed: ListedObject) -> CachedObject:
        """Return an object's entry. If it has no content, the download is requested."""
        path = f"{owner.prefix}/{listed.name}"
        entry = self._entries.get(path) or self._queue.get(path)
        is_new = entry is None
        if entry is None:
            entry = self._queue[path] = CachedObject(path, listed, owner)
        entry.owner = owner
        entry.used_at = self._seconds()
        entry.is_finished = False
        if is_new and len(self._queue) == 1:
            self._admit()
        return entry

    async def load(self, owner: ObjectOwner, listed: ListedObject) -> TierObject:
        """Wait for an object. :raises StoreError, DecodeError: it cannot be downloaded."""
        entry = self.get(owner, listed)
        if entry.content is None:
            entry.waiters.append(Deferred())
            content = await entry.waiters[-1]
        else:
            content = entry.content
        self.finish(entry)
        return content

    def finish(self, entry: CachedObject) -> None:
        """Mark an object as read to its end, so that it is evicted first."""
        entry.is_finished = True
        self._admit()

    def prefetch(self, owner: ObjectOwner, listed: ListedObject) -> None:
        path = f"{owner.prefix}/{listed.name}"
        if path not in self._entries and not self._queue:
            entry = CachedObject(path, listed, owner, self._seconds())
            # Half of the cache stays free of prefetched objects, for readers that wait.
            if self._make_space(entry.size, reserve=self._capacity // 2):
                self._download(entry)

    def tick(self) -> None:
        """Free the objects that nobody reads. Called about once a second."""
        since = self._seconds() - MAX_IN_USE_S
        for entry in [each for each in self._entries.values() if each.content is not None and each.used_at < since]:
            self._remove(entry)
        self._admit()

    def _admit(self) -> None:
        """Start the queued downloads that fit, and drop those that no reader wants any more."""
        while self._queue:
            entry = next(iter(self._queue.values()))
            is_wanted = entry.used_at > self._seconds() - DEMAND_TIMEOUT_S or not all(
                each.called for each in entry.waiters
            )
            if is_wanted and not self._make_space(entry.size):
                return
            del self._queue[entry.path]
            if is_wanted:
                self._download(entry)
            else:
                entry.owner.downloaded(entry.listed.name, None)

    def _make_space(self, size: int, reserve: int = 0) -> bool:
        """Evict objects until `size` bytes are free, if that leaves `reserve` bytes free or evictable.

        An object that is larger than the cache gets the empty cache.
        """
        now = self._seconds()
        size = min(size, self._capacity)
        if self.size + size + reserve <= self._capacity:
            return True
        evictable = [
            each
            for each in self._entries.values()
            if each.content is not None
            and (each.is_finished or now - each.used_at > IN_USE_S or now - each.loaded_at > MAX_IN_USE_S)
        ]
        if self.size - sum(each.size for each in evictable) + size + reserve > self._capacity:
            return False
        evictable.sort(key=lambda each: (each.is_finished, -each.used_at))
        while self.size + size > self._capacity:
            self._remove(evictable.pop())
        return True

    def _remove(self, entry: CachedObject) -> None:
        del self._entries[entry.path]
        self.size -= entry.size

    def _download(self, entry: CachedObject) -> None:
        self._entries[entry.path] = entry
        self.size += entry.size
        path, name = entry.path, entry.listed.name
        download = self._store.request("get", lambda bucket: TierObject(name, bucket.get(path)))
        download.addBoth(self._on_downloaded, entry)

    def _on_downloaded(self, outcome: TierObject | Failure, entry: CachedObject) -> None:
        if isinstance(outcome, Failure):
            self._remove(entry)
        else:
            entry.content = outcome
            entry.used_at = entry.loaded_at = self._seconds()
        entry.owner.downloaded(entry.listed.name, outcome.value if isinstance(outcome, Failure) else None)
        waiters, entry.waiters = entry.waiters, []
        for waiter in waiters:
            if isinstance(outcome, Failure):
                waiter.errback(outcome)
            else:
                waiter.callback(outcome)
        self._admit()
