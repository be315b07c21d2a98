"""ShareQueue: matches the partitions of a share group that have records with the members that wait for some.

The work for a record does not depend on the number of members or partitions: a fetch visits only partitions that may
have records, and a change of a partition wakes one member after the other, only for as long as records remain.

Rules:

1. A partition is in `ready` whenever it has records or an error for a member.
   It leaves only when it has neither, and its log is watched.
2. A member that takes nothing does not keep the records from the next one.
3. When a partition is no longer served, all members check all their partitions.
4. A partition whose records a pause or a limit withholds keeps its place in `ready`, and wakes no member.
"""

from collections.abc import Callable, Collection, Iterator
from functools import partial
from math import inf
from typing import NamedTuple, Protocol

from nebula.broker.coordinators.share_states import StateWriteBatcher, WriteStates
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import Once
from nebula.broker.queues.fair_queue import FairQueue
from nebula.broker.queues.limiter import ShareLimiter

ATTEMPTS_AT_ONCE = 16
"""Waiting fetches that are attempted before other work gets its turn."""
SPARE_MEMBERS = 2
"""Waiting members that suffice to take the next records, while the acknowledgements of the others are collected."""


class TopicIdIndex(NamedTuple):
    """A partition, identified by topic ID and index."""

    topic_id: bytes
    number: int


class QueuedPartition(Protocol):
    """A partition that the group reads."""

    tp: TopicIdIndex

    def is_fetchable(self) -> bool:
        """Whether a member would get records or an error. The queue is notified of the log's next change."""

    def has_backlog(self) -> bool:
        """Whether more records are known to be there. This watches nothing."""


class WaitingFetch(Protocol):
    """A member's request that waits for records."""

    @property
    def partitions(self) -> Collection[TopicIdIndex]:
        """The partitions that the member reads."""

    def attempt_now(self) -> None:
        """Acquire records and respond, if there are enough."""

    def attempt_soon(self) -> None:
        """Schedule an attempt."""


class ShareQueue:
    """One share group on this node."""

    def __init__(self, soon: Callable[[Callable[[], None]], object], write: WriteStates, clock: Clock) -> None:
        """`soon` makes a call at the end of this reactor turn, or in one of the next."""
        self.ready: dict[TopicIdIndex, QueuedPartition] = {}
        """The partitions that may have something for a member, the least recently read first."""
        self.waiting: dict[WaitingFetch, None] = {}
        """The waiting fetches, the least recently attempted first."""
        self.generation = 0
        """Rises whenever a partition is no longer served."""
        self.limiter: ShareLimiter | None = None
        """The limiter, while the group has limits on the jobs of all keys together."""
        self.fair: FairQueue | None = None
        """The state of the keys' turns, while the group has them."""
        self.review_settings: Callable[[], object] = lambda: None
        """Applies the group's settings again, because a partition's state needs its keys to be read."""
        self.write_stuck_at = -inf
        """When a state write of some partition was last found to be stuck."""
        self._is_withheld = False
        self._offers: dict[QueuedPartition, Iterator[WaitingFetch] | None] = {}
        """The changed partitions, each with the fetches that it has yet to be offered to; None before the first."""
        self._offer_soon = Once(soon, self._offer)
        self._wake_all_soon = Once(soon, self._wake_all)
        self._new_batcher = partial(StateWriteBatcher, write, clock)
        self._group_batcher = self._new_batcher(self._has_spare_members)

    def write_batcher(self, is_spread: bool) -> StateWriteBatcher:
        """The batcher that stores a partition's state. A state that is stored apart from its group's gets its own."""
        return self._new_batcher(lambda _unconfirmed: False) if is_spread else self._group_batcher

    def _has_spare_members(self, unconfirmed: int) -> bool:
        return not self.ready and len(self.waiting) > max(SPARE_MEMBERS, unconfirmed // 3)

    def notify_available(self, partition: QueuedPartition) -> None:
        """Note that a partition may have more for the members."""
        self.ready[partition.tp] = partition
        if self.waiting and not self._is_withheld:
            self._offers[partition] = None
            self._offer_soon()

    def has_records(self) -> bool:
        """Whether any partition may have records for a member."""
        return bool(self.ready)

    def withhold(self) -> None:
        """Offer no records until `offer_withheld`, because no member would get any (rule 4)."""
        self._is_withheld = True
        self._offers.clear()

    def offer_withheld(self) -> None:
        """Offer the withheld records again."""
        was_withheld, self._is_withheld = self._is_withheld, False
        if was_withheld and (fetches := list(self.waiting)):
            self._offers = {partition: iter(fetches) for partition in self.ready.values()}
            self._offer_soon()

    def ended(self, partition: QueuedPartition) -> None:
        """Note that a partition is no longer served (rule 3)."""
        self._drop(partition)
        self._offers.pop(partition, None)
        self.generation += 1
        if self.waiting:
            self._wake_all_soon()

    def ready_among(self, partitions: Collection[TopicIdIndex]) -> Iterator[TopicIdIndex]:
        """The partitions of a member that may have records for it."""
        fewer, more = (partitions, self.ready) if len(partitions) <= len(self.ready) else (self.ready, partitions)
        return filter(more.__contains__, list(fewer))

    def visited(self, partition: QueuedPartition) -> None:
        """Note that a member has taken what it could of a partition."""
        self._drop(partition)
        if partition.is_fetchable():
            self.ready[partition.tp] = partition

    def taken(self, partition: QueuedPartition) -> None:
        """Like `visited`, for a member that has got records. The commits of a backlog need not be watched."""
        self.ready.pop(partition.tp, None)
        if partition.has_backlog() or partition.is_fetchable():
            self.ready[partition.tp] = partition

    def _drop(self, partition: QueuedPartition) -> None:
        if self.ready.get(partition.tp) is partition:
            del self.ready[partition.tp]

    def _offer(self) -> None:
        """Offer each changed partition to the members that wait for it, until it has nothing left (rule 2)."""
        for _ in range(ATTEMPTS_AT_ONCE):
            fetch = self._next_fetch()
            if fetch is None:
                return self._group_batcher.check()  # fewer members may be waiting now
            self.waiting[fetch] = self.waiting.pop(fetch)
            fetch.attempt_now()
        self._offer_soon()

    def _next_fetch(self) -> WaitingFetch | None:
        while self._offers:
            partition = next(iter(self._offers))
            fetches = self._offers.pop(partition)
            if fetches is None:
                self.visited(partition)
                fetches = iter(list(self.waiting))
            for fetch in fetches if partition.tp in self.ready else ():
                if partition.tp in fetch.partitions and fetch in self.waiting:
                    self._offers[partition] = fetches
                    return fetch
        return None

    def _wake_all(self) -> None:
        for fetch in list(self.waiting):
            fetch.attempt_soon()
