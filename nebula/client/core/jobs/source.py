"""The source of a worker's jobs: it fills a `Backlog` from a group, passes the outcomes on, and stops in order.

`JobSource` is all that handlers and Celery use. Its subclasses are in
`nebula.client.core.jobs.group_source` and `nebula.client.core.jobs.queue.source`.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.jobs.backlog import Backlog
from nebula.client.core.jobs.job import RUNNING, AttemptHistory, FetchedJob, JobOutcome, JobState, NextAttempt
from nebula.client.core.jobs.policy import RetryRules
from nebula.client.core.jobs.queue.scheduler import JobSlots
from nebula.client.core.loop import Alarm, LoopTimer, Promise
from nebula.client.core.membership.group import GroupConsumer
from nebula.errors.client import ClientClosed, ClientError
from nebula.errors.words import format_count

BUSY_TICK_S, IDLE_TICK_S = 0.02, 0.1
"""Seconds between checks for finished records and stop requests, with and without records in the backlog."""
START_S = 15.0
"""Seconds after which a worker that has got no partitions counts as idle."""
RANK_STEP = 1 << 60
"""The distance between the numbers of two topics' records in a backlog that has a strict order of topics."""
WAKES_PER_HANDLER = 2
"""The idle handlers that each woken one wakes in turn, while jobs are ready."""


class SourceOptions(NamedTuple):
    """The arguments of a worker that concern the core."""

    concurrency: int
    order: str | None
    buffer: int
    stop_timeout: float
    idle_timeout: float | None = None
    must_stop: Callable[[], bool] | None = None
    slots: JobSlots | None = None
    """The capacity of a loop, or the one that Celery's queues share, instead of `concurrency`."""
    ranks: Mapping[str, int] | None = None
    """The position of each topic in a strict order; None without such an order."""
    rules: RetryRules | None = None
    """The retry rules; None if no job is settled with a `NextAttempt`, as with Celery, which has its own retries."""
    clock_ahead_ms: Callable[[], int] = lambda: 0
    """Returns how far a test has advanced the broker's clock."""
    prefetch: int = 0
    """The maximum number of a queue's jobs that wait in the worker for a handler."""
    schedule: Callable[..., object] | None = None
    """The host's function with which other threads have the core make a call; None if there are no other threads."""


class JobSource[PartitionT = Any]:
    """The jobs of one member of a group. It keeps a backlog filled until it is stopped."""

    _idle_tick_s = IDLE_TICK_S

    def __init__(self, cluster: Cluster, consumer: GroupConsumer, options: SourceOptions) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.consumer = consumer
        self.group = consumer.coordinator.group
        self.options = options
        self.backlog = Backlog[PartitionT](cluster.loop.new_lock())
        self.take = self.backlog.take
        """Returns the next job, which the caller must settle; None if none is ready."""
        self.is_stopping = self.is_over = False
        """A source is over when its member has left the group. Nothing that handlers do counts any more."""
        self.error: BaseException | None = None
        """The first error that has stopped the source."""
        self.on_lost_lock: Callable[[], object] | None = None
        """Called once, when started jobs have lost their locks."""
        self._ended: Promise[None] = self._loop.promise()
        self._stop_by = math.inf
        self._busy_at = self._loop.now
        self._started_by = self._loop.now + START_S
        self._tick = Alarm(self._loop, self.pump)
        self._is_pump_scheduled = self._is_ending = False
        consumer.on_pollable, consumer.waits_for_group_kind = self.pump_soon, False
        self.pump_soon()

    # The methods for handlers. Any thread may call them, and none waits for the cluster.

    @property
    def ready(self) -> int:
        """How many jobs could be taken now."""
        return self.backlog.ready

    def notify_when_ready(self, wake: Callable[[], object]) -> bool:
        """Call `wake` once, when a job may be ready or the source stops. Returns False if that is already the case."""
        is_idle = self.backlog.add_idle_handler(wake)
        if is_idle and self.backlog.settled:
            self.flush()
        return is_idle

    def wake_others(self) -> None:
        """Wake more idle handlers if jobs are left. A handler calls this after it was woken and has taken one."""
        self.backlog.wake_handlers(WAKES_PER_HANDLER)

    def start(self, job: FetchedJob[PartitionT], now: float) -> bool:
        """Begin an attempt. False: the job may be another member's by now, so the caller returns it."""
        job.state = RUNNING
        return True

    def is_in_doubt(self, job: FetchedJob[PartitionT], now: float) -> bool:
        """Whether it is not known yet if a started job has lost its lock."""
        return False

    def history(self, job: FetchedJob[PartitionT], now: float) -> AttemptHistory:
        """All that counts against a job whose attempt has failed, apart from that attempt."""
        return job.history

    def note_dead_letter(self, job: FetchedJob[PartitionT], now: float) -> None:
        """Report that a job's dead letter is stored, before it is settled. Only one with a key has delayed others."""

    def settle(self, job: FetchedJob[PartitionT], outcome: JobOutcome | NextAttempt) -> None:
        """End an attempt, or give back a job that has not started."""
        if isinstance(outcome, NextAttempt):
            self._retry(job, outcome)
        else:
            self.backlog.settle(job, outcome)

    def flush(self) -> None:
        """Pass the outcomes on at once. Otherwise they wait briefly, or until a handler is idle."""
        self._in_core(self.pump_soon)

    def set_concurrency(self, handlers: int) -> None:
        """Report how many handlers take jobs at present, so that a queue leaves the others' jobs to other workers."""
        self.options = self.options._replace(concurrency=handlers)
        self._in_core(self.pump_soon)

    def stop(self, error: BaseException | None = None) -> None:
        """Hand out no more jobs, wait for the taken ones until the stop timeout, and leave the group."""
        self.is_stopping = self.backlog.is_closed = True
        if not self.is_over:
            self._in_core(self.stop_by, math.inf, error)

    async def ended(self) -> None:
        """Wait until the source is over. Only the core can await this."""
        await self._ended

    def _retry(self, job: FetchedJob[PartitionT], attempt: NextAttempt) -> None:
        job.move(JobState.RESCHEDULING)
        job.set_history(attempt.history)
        self._in_core(self._reschedule, job, attempt)

    def _in_core(self, call: Callable[..., object], *arguments: object) -> None:
        try:
            (self.options.schedule or self._loop.soon)(call, *arguments)
        except ClientClosed:
            return  # closing the client has closed the source too

    # The methods that a subclass implements. These and all methods below run in the core.

    def collect(self) -> None:
        """Account for the jobs that have left the backlog."""
        raise NotImplementedError

    def _fill(self) -> bool:
        """Add the jobs that may be added now. Returns whether any are unfinished.

        :raises ClientError: reading has failed.
        """
        raise NotImplementedError

    def _has_fetched(self) -> bool:
        """Whether the member has partitions, and their leaders have responded."""
        raise NotImplementedError

    def _reschedule(self, job: FetchedJob[PartitionT], attempt: NextAttempt) -> None:
        """Let a job wait for its next attempt, in the place that `choose_wait` names."""
        raise NotImplementedError

    def _interrupt(self, jobs: list[FetchedJob[PartitionT]]) -> None:
        """Give up the jobs whose handlers have outlasted a stop."""

    def _busy_tick_s(self) -> float:
        return BUSY_TICK_S

    # Filling the backlog.

    @property
    def is_starting(self) -> bool:
        """Whether the member is still joining its group, or waits for its first fetch."""
        return self._loop.now < self._started_by and not self._has_fetched()

    def pump_soon(self) -> None:
        """Schedule `pump`, once per loop iteration."""
        if not self._is_pump_scheduled:
            self._is_pump_scheduled = True
            self._loop.soon(self.pump)

    def pump(self) -> None:
        """Account for finished jobs, add new ones, and wake a handler if any are ready."""
        self._is_pump_scheduled = False
        if self.is_over:
            return
        self.collect()
        if self.options.must_stop is not None and self.options.must_stop():
            self.stop_by(math.inf)
        if self.is_stopping:
            return
        try:
            busy = self._fill()
        except ClientError as error:
            self.stop_by(math.inf, error)
            return
        self.backlog.wake_handlers(1)
        self._tick.by(self._loop.now + (self._busy_tick_s() if busy else self._idle_tick_s))
        self._check_idle(busy)

    def _check_idle(self, busy: bool) -> None:
        """Stop if no record has come for the idle timeout.
        Joining the group and the first fetch do not count, and an outage is raised."""
        outage, timeout = self.consumer.outage.error, self.options.idle_timeout
        if busy or not self.options.concurrency or (outage is None and (self.is_starting or not self.consumer.stable)):
            self._busy_at = self._loop.now
        elif timeout is not None and self._loop.now - self._busy_at >= timeout:
            self.stop_by(math.inf, outage)

    def _resume_after(self, job: FetchedJob[PartitionT], pause: float) -> LoopTimer:
        """Make a paused job ready after `pause` seconds."""
        return self._loop.at(self._loop.now + pause, self._resume, job)

    def _resume(self, job: FetchedJob[PartitionT]) -> None:
        self.backlog.resume(job)
        self.pump_soon()

    # Stopping.

    def stop_by(self, deadline: float, error: BaseException | None = None) -> None:
        """Stop as `stop` does, but wait for the taken jobs only until `deadline`."""
        self.error, self.is_stopping = self.error or error, True
        self._stop_by = min(self._stop_by, deadline, self._loop.now + self.options.stop_timeout)
        if not self._is_ending and not self.is_over:
            self._is_ending = True
            self.backlog.close()
            self._loop.background(self._end())

    async def _end(self) -> None:
        try:
            while (running := self.backlog.taken()) and self._loop.now < self._stop_by and not self.is_over:
                self.collect()
                await self._loop.sleep(BUSY_TICK_S)
            if running:
                self._cluster.environment.warn(
                    f"the worker of group {self.group!r} stops with "
                    f"{format_count(len(running), 'handler')} still "
                    "running. Another member gets their records. If handlers need more time, raise stop_timeout"
                )
                self._interrupt(running)
            self.collect()
            await self.consumer.leave(self._cluster.settings.timeout)
        finally:
            self.close()

    def close(self) -> None:
        """End the source immediately, without leaving the group."""
        self.is_stopping = self.is_over = True
        self._tick.at(math.inf)
        self.backlog.close()
        self._ended.resolve(None)
