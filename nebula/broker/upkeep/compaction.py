"""Compaction: which log is next, and a pass over it from the first job to the last.

Every replica compacts its own log, also where it does not lead. Replicas hold the same records, not the same bytes.

Rules:

1. Every 15 s (`log.cleaner.backoff.ms`), the node adds the logs that have become due to the end of a queue: first the
   overdue ones, then by their dirty ratio. A log that is still due after its pass goes to the end again.
2. Passes follow each other without a pause while the queue has a log.
3. A few passes run at a time, in alternating steps (`SLOTS`). Only one of them may be over a large log, so the others
   never wait for a long pass. Its steps can be long too, so it leaves half of the time to smaller logs (`PausingJobs`).
4. A pass handles as many keys as fit into its slot's memory, 1.7 million at most. The rest is left for the next pass.
5. Moving a log's start takes priority. Its pass is given up, and the log gets another. That one is given up only for
   a client's DeleteRecords, so that retention cannot keep a large log from ever being compacted.

Compaction uses at most half of a core, and about 110 MiB. After a stop or a crash, the interrupted pass starts over.
"""

import math
from bisect import bisect_right
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.process.clock import Clock, DatedClock
from nebula.broker.process.jobs import Job, JobCallback, JobRunner
from nebula.broker.process.turns import TimedPace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.upkeep.cleaner import Cleaner, is_start_awaited
from nebula.broker.upkeep.retention import FULL_DISK_INTERVAL_S, pieces_of
from nebula.cluster.cleaning import CompactionConfig, CompactionGain, compaction_gain, is_due
from nebula.cluster.config_edits import CLEANER_BACKOFF, in_force
from nebula.cluster.configs import INT64_MAX
from nebula.cluster.producers import ProducerState
from nebula.cluster.state import ClusterState
from nebula.model import NodeName, Offset, TopicPartition
from nebula.storage.compaction import SuccessCallback
from nebula.storage.ended_transactions import EndedTransactions
from nebula.storage.rewriting import MAP_BYTES, KeyMap, RewrittenSegment, make_map, rewrite
from nebula.storage.segment import Segment

UNITS = 30
"""Work of judging one log, in microseconds."""
MAX_RETIRED_AT_ONCE = 8
"""The replaced segments that are deleted in one reactor turn."""
MAX_PAUSE_S = 1.0
"""The longest pause between two slices of a pass. A DeleteRecords request may have to wait for it."""


ROLL_DELAY_MS = 86_400_000
"""A segment is rolled within this time after its first record is overdue: the longest `retention_check`."""


class PassSlot(NamedTuple):
    """The limits of one of the passes that run at the same time. It takes the first log of the queue that fits."""

    max_log_bytes: float
    map_bytes: int


SLOTS = (PassSlot(math.inf, MAP_BYTES), PassSlot(128 << 20, MAP_BYTES // 4), *[PassSlot(1 << 20, MAP_BYTES // 16)] * 3)
"""A pass in the second slot takes seconds. One over a tiny log mostly waits for syncs and for the others' steps."""


class PausingJobs:
    """Runs the slices of one pass. While `must_pause` returns True, each waits for as long as the previous one took.

    A step is at least one batch, which may have megabytes. Without the pause, each of the few short jobs that a small
    log needs would wait for such a step.
    """

    def __init__(self, jobs: JobRunner, clock: Clock, must_pause: Callable[[], bool]) -> None:
        self._jobs = jobs
        self._clock = clock
        self._must_pause = must_pause
        self._previous_s = 0.0

    def run[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        if not self._previous_s or not self._must_pause():
            return self._submit(job, done)

        withdraw: Callable[[], None]

        def submit() -> None:
            nonlocal withdraw
            withdraw = self._submit(job, done)

        withdraw = self._clock.callLater(min(self._previous_s, MAX_PAUSE_S), submit).cancel
        return lambda: withdraw()

    def _submit[R](self, job: Job[R], done: JobCallback[R]) -> Callable[[], None]:
        began = self._clock.seconds()

        def ended(result: R | None, error: BaseException | None) -> None:
            self._previous_s = self._clock.seconds() - began
            done(result, error)

        return self._jobs.run(job, ended)


def compactable(replica: Replica) -> list[Segment]:
    """The segments that may be compacted, oldest first.
    Records behind the last stable offset may be aborted, and so replace none."""
    stable = replica.producers.last_stable(replica.high_watermark)
    candidates = replica.log.compaction.candidates(replica.commit)
    return candidates[: bisect_right(candidates, stable, key=lambda segment: segment.end.offset)]


def ended_transactions(replica: Replica, settled: Offset) -> EndedTransactions | None:
    """The transaction data that a compaction pass needs; None if there are none.

    :param settled: every replica has compacted its log up to here.
    """
    log, transactions = replica.log, replica.producers.state.transactions
    if not transactions:
        return None
    saved, at_start = log.snapshots.oldest_offset(), ProducerState.decode(log.start_producers()).transactions
    settled = min(settled, log.compacted, settled if saved is None else saved)
    return EndedTransactions(transactions.aborted, at_start.open, settled)


def estimate_gain(replica: Replica, now_ms: int, policy: CompactionConfig) -> CompactionGain:
    """Estimate the benefit of compacting this log now."""
    log = replica.log
    pieces = pieces_of(replica, compactable(replica))

    def waits_since_ms(number: int) -> int:
        """Records that were long overdue on arrival count from then, or each segment of an import would cost a pass."""
        first_ms = log.ages.first_ms(number)
        if not 0 < first_ms < now_ms - policy.max_lag_ms - ROLL_DELAY_MS:
            return first_ms
        arrival_ms = log.ages.arrival_ms(number)
        return arrival_ms if first_ms + policy.max_lag_ms + ROLL_DELAY_MS < arrival_ms <= now_ms else first_ms

    return compaction_gain(pieces, log.compacted, now_ms, policy, waits_since_ms)


class CompactionPass:
    """One pass over one log."""

    log = Logger()

    def __init__(
        self,
        cleaner: Cleaner,
        replica: Replica,
        count: int,
        now_ms: int,
        policy: CompactionConfig,
        *,
        map_bytes: int = MAP_BYTES,
        passed: Offset = INT64_MAX,
        is_retry: bool = False,
        runner: JobRunner | None = None,
        over: Callable[[], None] = lambda: None,
    ) -> None:
        """Begin a pass over the first `count` segments that are compactable.

        :param passed: the tombstones from this offset on stay for the topic's groups.
        :param is_retry: the previous pass over this log did not end.
        :param runner: see `Cleaner.work`.
        :param over: called once when the pass has ended or was given up. It must not use the log in the same call.
        """
        self._cleaner = cleaner
        self._replica = replica
        self._over: Callable[[], None] | None = over
        self._is_retry = is_retry
        self._runner = runner
        self._compaction = replica.log.compaction
        self._before = replica.log.size_bytes
        plan = self._compaction.plan(
            compactable(replica)[:count],
            settled=min(replica.compacted, passed),
            needed=replica.producers.state.base_offsets(),
            now_ms=now_ms,
            delete_after_ms=policy.tombstone_ms,
            ended=ended_transactions(replica, replica.compacted),
        )
        self._plan = replace(plan, map_bytes=map_bytes, merge_ms=policy.merge_ms)
        self._keys: KeyMap
        self._left: Sequence[Segment] = ()
        """The segments that are still to be replaced. Only the first can have a rewritten file."""
        self._run(make_map(self._plan), self._mapped, self._gives_way)

    def _run[R](self, job: Job[R], then: Callable[[R], None], gives_way: Callable[[], bool] = lambda: False) -> None:
        self._cleaner.work(self._replica, job, then, self._ended, gives_way, self._runner)

    def _write(self, begin: Callable[[SuccessCallback], None], then: Callable[[], None]) -> None:
        """Let the log write its `cleaning` file, after the checkpoint that may be in progress."""
        if self._compaction.is_checkpointing:
            begin, then = self._compaction.after_checkpoint, partial(self._write, begin, then)
        self._cleaner.wait(self._replica, begin, then, self._ended)

    def _gives_way(self) -> bool:
        """Whether the log's start has to move first (rule 5)."""
        replica = self._replica
        return is_start_awaited(replica) if self._is_retry else replica.start_goal > replica.log.log_start

    def _mapped(self, keys: KeyMap) -> None:
        self._keys = keys
        self._left = [segment for segment in self._plan.segments if segment.base < keys.end]
        self._next()

    def _next(self) -> None:
        """Continue with the next segments, or end the pass."""
        if not self._left:
            self._write(self._end, self._finish)
        elif self._gives_way():
            self._cleaner.move(self._replica)
        else:
            self._run(rewrite(self._plan, self._keys, self._left), self._rewritten, self._gives_way)

    def _rewritten(self, new: RewrittenSegment) -> None:
        old = self._left[: new.count]
        if not new.changed:
            self._compaction.discard(old[0].base)
            self._left = self._left[new.count :]
            self._next()
        elif self._compaction.is_announced(old):
            sync = self._compaction.take_over(old, new)
            self._left = self._left[new.count :]
            self._run(_call(sync), lambda _none: self._retire(old[1:]))
        else:
            self._write(partial(self._compaction.announce, self._left, new.count), lambda: self._rewritten(new))

    def _retire(self, old: Sequence[Segment]) -> None:
        """Remove replaced segments, a few per reactor turn: one compacted segment may have replaced thousands."""
        self._compaction.retire([segment.base for segment in old[:MAX_RETIRED_AT_ONCE]])
        if rest := old[MAX_RETIRED_AT_ONCE:]:
            return self._run(_call(lambda: None), lambda _none: self._retire(rest))
        return self._next()

    def _end(self, done: SuccessCallback) -> None:
        self._replica.producers.state.transactions.aborted.forget(self._keys.end.offset)  # their records are gone
        self._compaction.end(self._keys.end, done)

    def _finish(self) -> None:
        self.log.info(
            "{name}: compacted up to {end}, from {before} to {after} bytes",
            name=self._replica.name,
            end=self._keys.end,
            before=self._before,
            after=self._replica.log.size_bytes,
        )
        self._cleaner.move(self._replica)

    def _ended(self) -> None:
        over, self._over = self._over, None
        if over is None:
            return
        if self._left:
            with suppress(OSError):  # the next start removes the file too
                self._compaction.discard(self._left[0].base)
        over()


def _call(what: Callable[[], object]) -> Job[None]:
    what()
    yield from ()


def _begin_checkpoint(replica: Replica) -> bool:
    """Begin a checkpoint if a log's sealed segments lack one: its turn by size may never come. True if it was begun."""
    return replica.log.compaction.awaits_checkpoint() and replica.save_soon(0)


class _Due(NamedTuple):
    """A log that is due for compaction."""

    replica: Replica
    gain: CompactionGain
    policy: CompactionConfig


@define(eq=False, repr=False, slots=False)
class CompactionRounds:
    """`tick` must be called about once a second."""

    log = Logger()

    _every_s: float
    """The maximum interval between searches for work. A cluster config may shorten it."""
    _state: Callable[[], ClusterState]
    _me: NodeName
    _replicas: Replicas
    _cleaner: Cleaner
    _clock: DatedClock
    _map_bytes: int = MAP_BYTES
    """The memory for the keys of the largest pass. That of the other slots shrinks with it."""
    _passed: Callable[[Replica], Offset] = lambda _replica: INT64_MAX
    """Returns the offset that all groups of a replica's topic are known to have passed."""

    def __attrs_post_init__(self) -> None:
        self._looked_at = self._clock.seconds()
        self._looking = False
        self._turns = Turns(self._clock)
        self._queue: dict[TopicPartition, int] = {}
        """The logs that wait for a pass, in order, and their sizes."""
        self._passes: dict[int, TopicPartition | None] = {}
        """The slots that are in use, by their numbers, and the log of each."""
        self._unfinished: set[TopicPartition] = set()
        """The due logs whose last pass was given up."""
        self.due_since: dict[TopicPartition, float] = {}
        """The logs that are due, oldest first, with the time at which that was found or their last pass ended."""

    def tick(self) -> None:
        """Search for due logs if it is time, and begin the passes that can begin."""
        now = self._clock.seconds()
        interval_s = min(self._backoff_s(), FULL_DISK_INTERVAL_S if self._replicas.disk_full else math.inf)
        if not self._looking and now >= self._looked_at + min(interval_s, self._every_s):
            self._looked_at, self._looking = now, True
            self._spawn(self._search())
        self._begin_passes()

    def delay_s(self) -> float:
        """The longest time for which a due log has waited. A pass in progress counts only if it is a retry."""
        running = set(self._passes.values()) - self._unfinished
        since = next((at for tp, at in self.due_since.items() if tp not in running), None)
        return 0.0 if since is None else self._clock.seconds() - since

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        Deferred.fromCoroutine(work).addErrback(
            lambda failure: self.log.failure("selecting a log for compaction failed", failure)
        )

    async def _search(self) -> None:
        try:
            if (now_ms := self._now_ms()) >= 0:  # otherwise no other node has reported its time yet
                await self._queue_due_logs(now_ms)
        finally:
            self._looking = False
        self._begin_passes()

    async def _queue_due_logs(self, now_ms: int) -> None:
        topics = self._state().topics.topics
        compacted = [name for name, topic in topics.items() if "compact" in topic.configs.get("cleanup.policy", "")]
        partitions = [
            TopicPartition(name, index) for name in compacted for index in range(len(topics[name].partitions))
        ]
        found: dict[TopicPartition, _Due] = {}
        async for tp in TimedPace(self._turns).through(dict.fromkeys([*partitions, *self.due_since]), UNITS):
            if tp in self._queue or tp in self._passes.values():
                continue
            await self._checkpoint(tp)
            if due := self._assess(tp, now_ms):
                found[tp] = due
            else:
                self._forget(tp)
        for tp in sorted(found, key=lambda tp: (found[tp].gain.overdue, found[tp].gain.dirty), reverse=True):
            self._enqueue(tp, found[tp])

    async def _checkpoint(self, tp: TopicPartition) -> None:
        """Write the checkpoint that a log needs, and wait for it. Thousands at once would delay others' files."""
        replica = self._replicas.by_name.get(tp)
        if replica is not None and not replica.stopped:
            if self._cleaner.call_replica(replica, _begin_checkpoint, replica):
                written: Deferred[bool] = Deferred()
                replica.log.compaction.after_checkpoint(written.callback)
                await written
                await self._turns.next()

    def _enqueue(self, tp: TopicPartition, due: _Due) -> None:
        self._queue[tp] = due.replica.log.size_bytes
        self.due_since.setdefault(tp, self._clock.seconds())

    def _forget(self, tp: TopicPartition) -> None:
        self.due_since.pop(tp, None)
        self._unfinished.discard(tp)

    def _begin_passes(self) -> None:
        for number in range(len(SLOTS)):
            if self._queue and number not in self._passes:
                self._passes[number] = None
                self._spawn(self._run_passes(number))

    async def _run_passes(self, number: int) -> None:
        """Run one pass after the other in a slot, while the queue has a log for it."""
        try:
            while (tp := self._next_log(SLOTS[number])) is not None:
                del self._queue[tp]
                self._passes[number] = tp
                await self._compact(tp, SLOTS[number].map_bytes * self._map_bytes // MAP_BYTES)
        finally:
            del self._passes[number]

    def _next_log(self, slot: PassSlot) -> TopicPartition | None:
        """The first log of the queue that a slot can take now. One whose start is being moved keeps its place."""
        for tp in (tp for tp, size in self._queue.items() if size <= slot.max_log_bytes):
            replica = self._replicas.by_name.get(tp)
            if replica is None or not self._cleaner.is_busy(replica):
                return tp
        return None

    async def _compact(self, tp: TopicPartition, map_bytes: int) -> None:
        """Make a pass over a log if it is still due. If the pass gains nothing, the next search finds the log again."""
        now_ms, doubt_ms = self._now_ms(), self._clock.doubt_ms()
        due = self._assess(tp, now_ms)
        if due is None:
            self._forget(tp)
            await self._turns.next()
            return
        replica, before = due.replica, due.replica.log.compacted
        # A pass writes down when tombstones go. That has to be late enough by the latest of the clocks, too.
        policy = due.policy._replace(tombstone_ms=due.policy.tombstone_ms + 2 * doubt_ms)
        over: Deferred[None] = Deferred()
        runner = PausingJobs(self._cleaner.jobs, self._clock, partial(self._is_smaller_running, replica.log.size_bytes))
        begin = partial(
            CompactionPass,
            map_bytes=map_bytes,
            passed=self._passed(replica) if policy.awaits_groups else INT64_MAX,
            is_retry=tp in self._unfinished,
            runner=runner,
            over=partial(over.callback, None),
        )
        if self._cleaner.call_replica(replica, begin, self._cleaner, replica, due.gain.segments, now_ms, policy):
            await over
        await self._turns.next()
        if replica.stopped or replica.log.compacted > before:
            self._forget(tp)
            if due := self._assess(tp, self._now_ms()):
                self._enqueue(tp, due)
        else:
            self._unfinished.add(tp)

    def _is_smaller_running(self, log_bytes: int) -> bool:
        """Whether a slot is in use that is too small for a log of this size."""
        return any(SLOTS[number].max_log_bytes < log_bytes for number in self._passes)

    def _assess(self, tp: TopicPartition, now_ms: int) -> _Due | None:
        """Estimate the benefit of compacting a partition; None if no pass is due on this node."""
        replica, topic = self._replicas.by_name.get(tp), self._state().topics.topics.get(tp.topic)
        if replica is None or replica.stopped or topic is None or now_ms < 0:
            return None
        policy = CompactionConfig.of(topic.configs)
        gain = self._cleaner.call_replica(replica, estimate_gain, replica, now_ms, policy)
        return _Due(replica, gain, policy) if isinstance(gain, CompactionGain) and is_due(gain, policy) else None

    def _now_ms(self) -> int:
        """The earliest time that it can be."""
        return self._clock.wall_ms() - self._clock.doubt_ms()

    def _backoff_s(self) -> float:
        return float(in_force(CLEANER_BACKOFF, self._state().configs_of(self._me))) / 1000
