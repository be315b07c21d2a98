"""The core's side of a worker: it feeds a `Backlog` from a group's consumer, commits the finished records,
and stops in order.

`nebula.client.workers.pool` is the program's side. `Feed` has what both kinds of groups need,
`GroupFeed` serves a consumer group, and `nebula.client.core.jobs.queue.fetcher` a queue.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import NamedTuple

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.jobs.backlog import Backlog, WorkItem
from nebula.client.core.jobs.progress import HandledOffsets
from nebula.client.core.jobs.queue.scheduler import JobSlots
from nebula.client.core.loop import Alarm, Promise
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.records.building import Message
from nebula.errors.client import ClientError
from nebula.errors.words import format_count
from nebula.model import TopicPartition
from nebula.records.committed_retries import CommittedRetry

BUSY_TICK_S, IDLE_TICK_S = 0.02, 0.1
"""Seconds between two checks for finished records and for a request to stop,
with and without records in the backlog."""
START_S = 15.0
"""Seconds after which a worker that has got no partitions counts as idle."""
BUFFER_BYTES = 64 << 20
"""The maximum size of the keys and values in a backlog. Each partition may exceed its share by one record."""
TAKE_RECORDS = 500
"""Records that are moved into the backlog at once. Handlers wait for its lock meanwhile."""
RANK_STEP = 1 << 60
"""The distance between the numbers of two topics' records in a backlog that has a strict order of topics."""
ORDERING_KEYS: dict[str | None, Callable[[Message], Hashable]] = {
    "key": lambda record: None if record.key is None else (record.topic, record.partition, record.key),
    "partition": lambda record: (record.topic, record.partition),
    None: lambda _record: None,
}
"""For each order, what the records that must not overtake each other have in common."""


class FeedOptions(NamedTuple):
    """The arguments of `run` that concern the core."""

    concurrency: int
    order: str | None
    buffer: int
    stop_timeout: float
    idle_timeout: float | None = None
    must_stop: Callable[[], bool] = bool
    slots: JobSlots | None = None
    """The capacity that a queue shares with others, instead of `concurrency`."""
    ranks: Mapping[str, int] | None = None
    """With a strict order of topics, each one's place in it."""
    retries_are_timed: bool = False
    """Whether retries end after a time, so that each must record when its job first failed."""
    clock_ahead_ms: Callable[[], int] | None = None
    """Returns how far a test has advanced the broker's clock. None if the worker schedules no retries."""
    prefetch: int = 0
    """The maximum number of a queue's jobs that wait in the worker for a handler."""


class Feed:
    """Keeps a worker's backlog filled until it is stopped."""

    _idle_tick_s = IDLE_TICK_S

    def __init__(self, cluster: Cluster, consumer: GroupConsumer, options: FeedOptions) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.consumer = consumer
        self.options = options
        self.backlog = Backlog(cluster.loop.new_lock())
        self.stopping = False
        self.over = False
        """Whether the member has left its group. Nothing that handlers do counts any more."""
        self.error: BaseException | None = None
        """The first error that has stopped the worker."""
        self._ended: Promise[None] = self._loop.promise()
        self._stop_by = float("inf")
        self._busy_at = self._loop.now
        self._started_by = self._loop.now + START_S
        self._tick = Alarm(self._loop, self.pump)
        self._asked = False
        consumer.on_news, consumer.waits_for_group_kind = self.pump_soon, False
        self.pump_soon()

    @property
    def delivery_limit(self) -> int:
        """How often the broker delivers a record that is released with a delay;
        0 if the worker must retry by itself."""
        return 0

    @property
    def is_starting(self) -> bool:
        """Whether the member is still joining its group, or waits for its first fetch."""
        return self._loop.now < self._started_by and not self._has_fetched()

    def may_start(self, item: WorkItem, now: float) -> bool:
        """Whether a record that was taken from the backlog is still this member's. Any thread may call this."""
        return True

    def _interrupt(self, running: list[WorkItem]) -> None:
        """Give up the records whose handlers have outlasted a stop."""

    def collect(self) -> None:
        """Account for the records that have left the backlog."""
        raise NotImplementedError

    def _fill(self) -> bool:
        """Add the records that may be added now. Returns whether any are unfinished.

        :raises ClientError: reading has failed.
        """
        raise NotImplementedError

    def _has_fetched(self) -> bool:
        """Whether the member has partitions, and their leaders have responded."""
        raise NotImplementedError

    def pump_soon(self) -> None:
        """Schedule `pump`, once per loop iteration."""
        if not self._asked:
            self._asked = True
            self._loop.soon(self.pump)

    def pump(self) -> None:
        """Account for finished records, add new ones, and wake a handler if any are ready."""
        self._asked = False
        if self.over:
            return
        self.collect()
        if self.options.must_stop():
            self.stop()
        if self.stopping:
            return
        try:
            busy = self._fill()
        except ClientError as failed:
            self.stop(failed)
            return
        self.backlog.wake_handlers(1)
        self._tick.by(self._loop.now + (self._busy_tick_s() if busy else self._idle_tick_s))
        self._check_idle(busy)

    def _busy_tick_s(self) -> float:
        return BUSY_TICK_S

    def _check_idle(self, busy: bool) -> None:
        """Stop if no record has come for the idle timeout.
        Joining the group and the first fetch do not count, and an outage is raised."""
        outage, timeout = self.consumer.outage.error, self.options.idle_timeout
        if busy or (outage is None and (self.is_starting or not self.consumer.stable)):
            self._busy_at = self._loop.now
        elif timeout is not None and self._loop.now - self._busy_at >= timeout:
            self.stop(outage)

    def retry(self, item: WorkItem, pause: float) -> None:
        """Make a paused record ready after `pause` seconds."""
        self._loop.at(self._loop.now + pause, self._resume, item)

    def _resume(self, item: WorkItem) -> None:
        self.backlog.resume(item)
        self.pump_soon()

    # The end.

    def stop(self, error: BaseException | None = None, deadline: float = float("inf")) -> None:
        """Start no more handlers, wait for the running ones until the stop timeout or `deadline`, commit,
        and leave the group."""
        self.error = self.error or error
        self._stop_by = min(self._stop_by, deadline, self._loop.now + self.options.stop_timeout)
        if not self.stopping:
            self.stopping = True
            self.backlog.close()
            self._loop.background(self._end())

    async def _end(self) -> None:
        try:
            while (running := self.backlog.running()) and self._loop.now < self._stop_by and not self.over:
                self.collect()
                await self._loop.sleep(BUSY_TICK_S)
            if running:
                self._cluster.environment.warn(
                    f"the worker of group {self.consumer.coordinator.group!r} stops with "
                    f"{format_count(len(running), 'handler')} still "
                    "running. Another member gets their records. If handlers need more time, raise stop_timeout"
                )
                self._interrupt(running)
            self.collect()
            await self.consumer.leave(self._cluster.settings.timeout)
        finally:
            self.close()

    def close(self) -> None:
        """End at once."""
        self.stopping = self.over = True
        self._tick.at(float("inf"))
        self.backlog.close()
        self._ended.resolve(None)

    async def ended(self) -> None:
        """Wait until the worker is over."""
        await self._ended


class GroupFeed(Feed):
    """The feed of a consumer group's member. It is the consumer's `WorkerProgress`."""

    def __init__(self, cluster: Cluster, consumer: GroupConsumer, options: FeedOptions) -> None:
        super().__init__(cluster, consumer, options)
        self._progress: dict[TopicPartition, HandledOffsets] = {}
        self._starts: dict[TopicPartition, CommittedOffset] = {}
        """The group's commits for partitions that are about to be assigned."""
        self._key_of = ORDERING_KEYS[options.order]
        consumer.worker = self

    def collect(self) -> None:
        settled = self.backlog.settled
        while settled:
            item = settled.popleft()
            if item.finished:
                item.source.finish(item.record.offset)

    def _fill(self) -> bool:
        self.consumer.poll(0, mark=False)  # it raises the consumer's errors, and continues fetching
        self.follow_positions()
        shares = len(self._progress) or 1
        max_records, max_bytes = -(-self.options.buffer // shares), -(-BUFFER_BYTES // shares)
        filling = [each for each in self._progress.values() if each.position.limit]
        while filling:  # in turns, because the oldest record in the backlog runs first
            filling = [each for each in filling if self._admit(each, max_records, max_bytes)]
        self.consumer.commit_soon()
        return any(each.unfinished for each in self._progress.values())

    def _has_fetched(self) -> bool:
        return bool(self._progress) and all(each.position.high >= 0 for each in self._progress.values())

    def _admit(self, progress: HandledOffsets, max_records: int, max_bytes: int) -> bool:
        """Move some of a partition's fetched records into the backlog. Returns whether more may follow."""
        if not progress.fetched:
            progress.fetched += progress.position.take(TAKE_RECORDS, mark=True)
            if not progress.fetched:
                return False
        key_of = self._key_of
        items = [WorkItem(each, progress, key_of(each)) for each in progress.admit(max_records, max_bytes)]
        if self.options.ranks is not None:
            for item in items:
                item.number = self.options.ranks[item.record.topic] * RANK_STEP
        failed = [item for item in items if item.record.offset in progress.retries] if progress.retries else []
        for item in failed:
            self._continue_retry(item, progress.retries[item.record.offset])
        self.backlog.add(items, paused=set(failed))
        return not progress.fetched

    def _continue_retry(self, item: WorkItem, retry: CommittedRetry) -> None:
        """Give a record the attempts and the pause that the partition's previous worker has committed."""
        pause = (retry.due_ms - self._cluster.environment.wall_ms()) / 1000
        if retry.attempts > 0:
            item.failures, item.failing_since = retry.attempts, self._loop.now + pause - retry.elapsed_ms / 1000
        self.retry(item, max(0.0, pause))

    def commit_retry(self, item: WorkItem, pause: float, elapsed: float) -> None:
        """Have the next commit describe a record's next attempt, which is `elapsed` seconds after its first failure."""
        offset, due_ms = item.record.offset, self._cluster.environment.wall_ms() + round(pause * 1000)
        item.source.retries[offset] = CommittedRetry(offset, item.failures, math.ceil(elapsed * 1000), due_ms)

    # The consumer's `WorkerProgress`.

    def note_starts(self, commits: Mapping[TopicPartition, CommittedOffset]) -> None:
        self._starts |= commits

    def follow_positions(self) -> None:
        positions = self.consumer.positions
        gone = {
            each
            for tp, each in self._progress.items()
            if each.position is not positions.get(tp) or each.token != each.position.token
        }
        if gone:
            self.backlog.drop(lambda item: item.source in gone)
            self._progress = {tp: each for tp, each in self._progress.items() if each not in gone}
        for tp in positions.keys() - self._progress.keys():
            self._progress[tp] = HandledOffsets(positions[tp], self._starts.pop(tp, None))

    def revoke(self, reads: Sequence[ReadPosition]) -> None:
        revoked = set(reads)
        self.backlog.drop(lambda item: item.source.position in revoked)

    def busy_positions(self) -> set[ReadPosition]:
        return {item.source.position for item in self.backlog.running()}

    def uncommitted(self) -> dict[TopicPartition, CommittedOffset]:
        self.collect()
        self.follow_positions()
        found = ((tp, each, each.to_commit()) for tp, each in self._progress.items() if not each.position.past_end)
        return {tp: commit for tp, each, commit in found if commit is not None and commit != each.committed}

    def note_committed(self, commits: Mapping[TopicPartition, CommittedOffset]) -> None:
        for tp in commits.keys() & self._progress.keys():
            self._progress[tp].committed = commits[tp]
