"""The `JobSource` of a queue: it holds no more jobs than its worker wants, and lets failed ones wait in the broker."""

import math
from collections.abc import Callable, Container
from operator import attrgetter, countOf

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.jobs.job import (
    FINISHED,
    RUNNING,
    SETTLED,
    TAKEN,
    WAITING,
    AttemptHistory,
    FetchedJob,
    JobOutcome,
    JobState,
    NextAttempt,
)
from nebula.client.core.jobs.policy import QueueLimits, WaitingPlace, choose_wait
from nebula.client.core.jobs.queue.acknowledgements import JobPosition, QueueJob
from nebula.client.core.jobs.queue.member import ShareGroupConsumer
from nebula.client.core.jobs.queue.next_jobs import NextJobsSender
from nebula.client.core.jobs.queue.order import OrderedSlots
from nebula.client.core.jobs.queue.pausing import HandlerPause
from nebula.client.core.jobs.queue.prefetch import PrefetchWindow
from nebula.client.core.jobs.queue.retry_topic import RetryTopic
from nebula.client.core.jobs.queue.scheduler import PROBE_S, JobScheduler, JobSlots
from nebula.client.core.jobs.source import BUSY_TICK_S, RANK_STEP, JobSource, SourceOptions
from nebula.client.core.loop import Promise
from nebula.client.core.membership.coordinated_group import IdentifiedPartition
from nebula.client.core.producing.producer import Publisher
from nebula.client.core.records.building import Message, counted_deliveries
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError
from nebula.errors.words import format_count
from nebula.records.retries import RetryState
from nebula.wire.queue_restrictions import IS_PAUSED

QUIET_TICK_S = 2.0
"""Seconds between the checks of an idle source that has no `stop` event and no timeout to watch."""
HANDOVER_S = 0.001
"""The longest time for which the next fetch waits until handlers have taken the new jobs. Short jobs have ended by
then, so one request serves all handlers. Otherwise half of the handlers would run jobs while the other half waits
for a fetch, and each request would serve only one half."""
PREFETCH_TICK_S = 0.005
"""Seconds between the checks of a source with prefetched jobs, so that it fetches more before they run out."""
PAUSE_CHECK_S = 0.5
"""Seconds by which a retry that waits in the worker is postponed while its queue is paused."""
MAX_WAITING = 1000
"""The failed jobs that a worker may have besides those for its handlers."""
_OUTCOME = attrgetter("outcome")


class QueueSource(JobSource[IdentifiedPartition]):
    """The jobs of a share group's member."""

    consumer: ShareGroupConsumer

    def __init__(
        self,
        cluster: Cluster,
        consumer: ShareGroupConsumer,
        options: SourceOptions,
        scheduler: JobScheduler,
        publisher: Publisher,
    ) -> None:
        super().__init__(cluster, consumer, options)
        self.fetcher = consumer.fetcher
        self.slots = options.slots or (
            JobSlots(self._capacity) if options.ranks is None else OrderedSlots(self._capacity, options.ranks)
        )
        self.slots.prefetches |= options.prefetch > 0
        self._window = PrefetchWindow(options.prefetch, self.backlog) if options.prefetch else None
        self.is_delaying_requests = False
        """Whether fetches and acknowledgements wait until more jobs have finished."""
        self._handed_over_by = -math.inf
        self._withdrawn: set[QueueJob] = set()
        """The jobs that go back to the queue instead of starting: it was paused, or they were delivered again while
        they were here, so another worker may have run them meanwhile."""
        self._passed_on: set[QueueJob] = set()
        """The retries that are on their way to the workers of another topic."""
        self._restrictions = 0
        self._pause = HandlerPause(cluster, self.group, options.clock_ahead_ms)
        self.on_delivery: Callable[[list[QueueJob]], object] | None = None
        """Called with the jobs of each fetch."""
        if options.must_stop is None and options.idle_timeout is None:
            self._idle_tick_s = QUIET_TICK_S
        # Loops and Celery have slots of their own. Their programs can acknowledge a job, which must be stored at once.
        self.fetcher.uses_next_jobs = type(self.slots) is JobSlots and not cluster.settings.sync_each_job
        self.fetcher.attach(self, scheduler)
        if consumer.checks_dead_letters_at_start:
            self.fetcher.dead_letters.check_soon()
        self._retry_topic = RetryTopic(cluster, publisher, consumer, options.clock_ahead_ms)
        if options.rules is not None:
            self.fetcher.tolerate = self._retry_topic.tolerate
            self._loop.background(self._retry_topic.discover())
            self._retry_topic.set_up().then(self._check_set_up)  # reports a missing permission before any job fails

    @property
    def _delivery_limit(self) -> int:
        return self.fetcher.delivery_limit if self.fetcher.delay_max_ms else 0

    def start(self, job: QueueJob, now: float) -> bool:
        """Begin an attempt if the job's lock has lasted since its delivery."""
        if job.state is SETTLED or job.has_lost_lock or job in self._withdrawn or not self.fetcher.is_locked(job, now):
            return False
        job.state, job.started_at = RUNNING, now
        return True

    def is_in_doubt(self, job: QueueJob, now: float) -> bool:
        return not self.is_over and self.fetcher.running_locks.is_in_doubt(job, now)

    def lose_locks(self, jobs: list[QueueJob]) -> None:
        """Tell the handlers of started jobs that other workers have them now."""
        first = jobs[0].message
        self._cluster.environment.warn(
            f"this worker of group {self.group!r} has lost the locks of {format_count(len(jobs), 'running job')}, "
            f"starting with {first.topic}-{first.partition}, offset {first.offset}. Other workers can start them again"
        )
        self._cancel_attempts(jobs)

    def _cancel_attempts(self, jobs: list[QueueJob]) -> None:
        for job in jobs:
            job.lose_lock()
        notify, self.on_lost_lock = self.on_lost_lock, None
        if notify is not None:
            notify()

    # Fetched jobs.

    def _capacity(self) -> int:
        if self.is_delaying_requests:
            return 0
        if self._pause.until_ms and self._pause.remaining_s():  # the first test saves a call if there is no pause
            return 0
        if self._window is None or self._restrictions:
            return self._free_handlers()
        return self._free_handlers() + self._window.size + self._window.expected_starts

    def _free_handlers(self) -> int:
        """The handlers without a job; negative if jobs wait."""
        return self.options.concurrency - len(self.fetcher.active) + len(self.fetcher.waiting)

    def deliver(self, position: JobPosition, records: list[Message]) -> None:
        """Add fetched jobs to the backlog, and return those to the queue for which the worker has no place.
        A job that comes again while it is still here, as after a change of leader, is not started twice."""
        active, identity = self.fetcher.active, position.identity
        jobs = []
        if self.is_stopping:
            wanted = 0
        elif not self.fetcher.can_return_jobs:
            wanted = len(records)
        elif self._pause.until_ms and self._pause.remaining_s():
            wanted = 0
        elif self.options.slots is None:
            prefetch = 0 if self._restrictions else self.options.prefetch
            wanted = max(0, self._free_handlers() + prefetch)
        else:
            wanted = len(records)
        for record in records:
            job = FetchedJob(record, identity, None)
            known = active.setdefault((identity, record.offset), job)
            if known is job:
                jobs.append(job)
            else:
                self._withdrawn.add(known)
        self.slots.note_jobs()
        if self._window is not None:
            self._window.note_delivery(len(jobs) > wanted, self._loop.now)
        self._admit(position, jobs[:wanted])
        if len(jobs) > wanted:
            self.backlog.return_unstarted(jobs[wanted:])
        self.collect()
        self._handed_over_by = self._loop.now + HANDOVER_S if self._free_handlers() > 0 else -math.inf
        if self.on_delivery is not None:
            self.on_delivery(jobs)

    def _admit(self, position: JobPosition, jobs: list[QueueJob]) -> None:
        """Give jobs their rank and their history, and add them to the backlog."""
        if self.options.ranks is not None:
            for job in jobs:
                job.number = self.options.ranks.get(position.tp.topic, 0) * RANK_STEP
        if position.redelivered:  # a broker without delays counts returned jobs too, so its count says nothing
            for job in jobs:
                job.set_history(AttemptHistory(counted_deliveries(job.record) - 1 if self._delivery_limit else 0))
        if position.tp.topic == self._retry_topic.name and self.options.rules is not None:
            jobs = [job for job in jobs if self._restore(job)]
        self.backlog.add(jobs)

    def _restore(self, job: QueueJob) -> bool:
        """Restore a job from its retry. False: only other workers of the group read its topic, so it is passed on."""
        state = self._retry_topic.restore(job, self.fetcher.pause_end_ms)
        if state is None or state.topic in self.consumer.membership.topics:
            return True
        self.backlog.add_taken(job)
        job.move(JobState.RESCHEDULING)
        self._passed_on.add(job)
        self._free_handler_of(job)
        self._loop.background(self._pass_on(job, state))
        return False

    async def _pass_on(self, job: QueueJob, state: RetryState) -> None:
        attempt, due_ms = await self._retry_topic.pass_on(job, state)
        self._store_retry(job, attempt, state, due_ms)

    def restrict(self, flags: int) -> None:
        """Observe the queue's pause and limits. With limits, no jobs are fetched ahead, because they would count as
        running, and could start in a burst."""
        self._restrictions = flags
        if flags & IS_PAUSED:
            self._withdraw_unstarted()

    def _withdraw_unstarted(self) -> None:
        """Return the waiting jobs, and keep the taken ones from starting."""
        if unstarted := {job for job in self.fetcher.active.values() if job.state in (WAITING, TAKEN)}:
            self._withdrawn |= unstarted
            self.return_untaken(unstarted)
            self.pump_soon()

    def return_untaken(self, jobs: Container[QueueJob]) -> bool:
        """Return to the queue those of `jobs` that no handler has taken. The result is whether there were any."""
        if ready := self.backlog.ready:
            self.backlog.drop(jobs.__contains__)
        return self.backlog.ready < ready

    def _has_fetched(self) -> bool:
        return self.fetcher.has_sessions and (self.options.rules is None or self._retry_topic.is_checked)

    def _fill(self) -> bool:
        fetcher, now = self.fetcher, self._loop.now
        self.consumer.tick()
        if self._window is not None:
            self._window.drop_overdue(fetcher.active.values(), now)
            self.collect()
        if self._window is not None and self._window.size:
            self.is_delaying_requests = self._window.may_delay_requests(now)
        else:
            self.is_delaying_requests = now < self._handed_over_by and self.backlog.ready > 0
        if self.is_delaying_requests and now < self._handed_over_by:
            self._tick.by(self._handed_over_by)
        fetcher.pump_soon()
        return bool(fetcher.active)

    def _check_idle(self, busy: bool) -> None:
        """Passing a retry on does not delay the idle timeout, because the retry can return indefinitely."""
        super()._check_idle(len(self.fetcher.active) > len(self._passed_on))

    def _busy_tick_s(self) -> float:
        return PREFETCH_TICK_S if self._window is not None and self.backlog.ready else BUSY_TICK_S

    # Settled jobs.

    def collect(self) -> None:
        settled, fetcher, finished = self.backlog.settled, self.fetcher, 0
        if settled:
            jobs = [settled.popleft() for _ in range(len(settled))]
            self._acknowledge(jobs)
            fetcher.pump_soon()
            finished = countOf(map(_OUTCOME, jobs), FINISHED)  # for speed: no Python code runs per job
        if self._window is not None and fetcher.can_return_jobs:
            self._window.note_finished(0 if self._restrictions else finished, self._loop.now)

    def _acknowledge(self, jobs: list[QueueJob]) -> None:
        fetcher = self.fetcher
        for job in jobs:
            del fetcher.active[job.partition, job.record.offset]
        if fetcher.waiting or self._withdrawn or self._passed_on:
            self._passed_on.difference_update(jobs)
            fetcher.waiting.difference_update(jobs)
            self._withdrawn.difference_update(jobs)
        fetcher.settle(jobs)

    def _interrupt(self, jobs: list[QueueJob]) -> None:
        self._cancel_attempts(jobs)
        self.fetcher.settle(jobs)
        self.fetcher.pump_soon()

    # Requests that a worker's only handler sends from its own thread (`nebula.client.workers.direct`).

    def direct_sender(self) -> NextJobsSender | None:
        """The sender with which the handler may acknowledge the worker's only job and request the next one.

        None if that job is not settled, the sender is busy, or the scheduler must choose the next leader to ask.
        """
        settled, fetcher, must_stop = self.backlog.settled, self.fetcher, self.options.must_stop
        if not settled or len(fetcher.active) != 1 or self.is_stopping or (must_stop is not None and must_stop()):
            return None
        # The record begins with its topic and partition. For speed, no `TopicPartition` is built from them.
        position = fetcher.positions.get(settled[0].record[:2])  # type: ignore[call-overload]  # an equal tuple
        if position is None or (sender := fetcher.senders.get(position.leader)) is None:
            return None
        is_ready = self._loop.now < sender.turn_until and not sender.session.fetching and sender.connection.usable
        return sender if is_ready else None

    def send_next(self, sender: NextJobsSender) -> bool:
        """Acknowledge the worker's only job, and ask for one more. False: the core must do both."""
        self._acknowledge([self.backlog.settled.popleft()])
        self._busy_at = self._loop.now
        return sender.send(1)

    # Failed jobs.

    def _retry(self, job: QueueJob, attempt: NextAttempt) -> None:
        if attempt.pauses_queue and self.fetcher.can_return_jobs:  # this thread takes its next job before the core runs
            self.backlog.drop(lambda each: each.state is WAITING)
        super()._retry(job, attempt)

    def _reschedule(self, job: QueueJob, attempt: NextAttempt, has_retry_topic: bool = True) -> None:
        if attempt.pauses_queue and has_retry_topic:
            self._pause.extend(attempt.pause)
            if self.fetcher.can_return_jobs:
                self._withdraw_unstarted()
        has_delivery = counted_deliveries(job.record) < self._delivery_limit
        match choose_wait(attempt, QueueLimits(has_delivery, self.fetcher.delay_max_ms / 1000, has_retry_topic)):
            case WaitingPlace.PARTITION:
                job.delay = attempt.pause
                self.backlog.settle(job, JobOutcome.RELEASED)
                self.pump_soon()
            case WaitingPlace.RETRY_TOPIC:
                state = self._retry_topic.state_for(job, attempt)
                self._store_retry(job, attempt, state, state.due_ms)
            case _:  # the fetcher renews its lock
                self._free_handler_of(job)
                self.backlog.pause(job)
                self._resume_after(job, attempt.pause)

    def _store_retry(self, job: QueueJob, attempt: NextAttempt, state: RetryState, due_ms: int) -> None:
        """Finish a job once its retry is stored. If that fails, it waits in another place."""

        async def store(due_at: float) -> None:
            while attempt.pauses_queue and self._pause.is_storing:  # a stop waits for this job, and so for its pause
                await self._loop.sleep(BUSY_TICK_S)
            while self.is_in_doubt(job, self._loop.now):
                await self._loop.sleep(PROBE_S)
            if job.has_lost_lock:  # its new worker would store a second retry
                self.backlog.settle(job, JobOutcome.RETURNED)
                return self.pump_soon()
            try:
                await self._retry_topic.schedule(job.message, state, due_ms)
            except CancelledByCaller, ClientClosed:
                raise
            except ClientError as error:
                self._warn_unusable(error)
                self._reschedule(job, attempt._replace(pause=max(0.0, due_at - self._loop.now)), has_retry_topic=False)
            else:
                self.backlog.settle(job, FINISHED)
            self.pump_soon()

        self._free_handler_of(job)
        self._loop.background(store(self._loop.now + attempt.pause))

    def _free_handler_of(self, job: QueueJob) -> None:
        """Fetch another job while this one waits in the worker."""
        if len(self.fetcher.waiting) < MAX_WAITING:
            self.fetcher.waiting.add(job)
            self.fetcher.pump_soon()

    def _resume(self, job: QueueJob) -> None:
        if (self._restrictions & IS_PAUSED or self._pause.remaining_s()) and job.state is JobState.PAUSED:
            if (since := job.history.failing_since) is not None:
                job.history = job.history._replace(failing_since=since + PAUSE_CHECK_S)
            self._resume_after(job, PAUSE_CHECK_S)
            return
        self.fetcher.waiting.discard(job)
        if job.message.topic not in self.consumer.membership.topics:  # it could not be passed on
            self.backlog.drop(lambda each: each is job)
        super()._resume(job)

    def _check_set_up(self, task: Promise[bytes]) -> None:
        if isinstance(task.error, ClientError) and not task.error.retriable:
            self._warn_unusable(task.error)

    def _warn_unusable(self, error: ClientError) -> None:
        if not self.is_stopping:
            self._retry_topic.warn_unusable(error)
