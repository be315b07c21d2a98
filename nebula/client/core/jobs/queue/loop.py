"""A loop or a poll over a queue. It takes its jobs from a `QueueSource`, as a worker's handlers do.

Rules:

1. A job is finished when the program asks for the next one, polls again or commits, and its outputs are stored.
2. Jobs are fetched only while the program waits for some: as many as it has recently processed in `WORK_S`.
3. A job that the program still has when its member leaves is not acknowledged, so the leader counts a crash.
4. The program's thread takes no lock, because a signal handler can interrupt it and wait for the core. Whoever removes
   a job from one of the loop's collections settles it.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.consumer import DEFAULT_MAX_RECORDS
from nebula.client.core.consuming.starts import Start
from nebula.client.core.jobs.job import FINISHED, RETURNED, TAKEN, JobOutcome
from nebula.client.core.jobs.queue.acknowledgements import JobKey, JobPosition, QueueJob
from nebula.client.core.jobs.queue.fetcher import LOCKS_LOST, JobFetcher
from nebula.client.core.jobs.queue.member import FLUSH_POLL_S, ShareGroupConsumer
from nebula.client.core.jobs.queue.scheduler import PROBE_S, JobScheduler, JobSlots
from nebula.client.core.jobs.queue.session import MAX_RECORDS_AT_ONCE, RENEW, Acknowledgements
from nebula.client.core.jobs.queue.source import QueueSource
from nebula.client.core.jobs.source import SourceOptions
from nebula.client.core.loop import Promise
from nebula.client.core.membership.coordinated_group import IdentifiedPartition
from nebula.client.core.membership.group import LAST_COMMIT, REST_S, GroupConsumer
from nebula.client.core.producing.outputs import Output, is_stored, unread_failures
from nebula.client.core.producing.producer import Publisher
from nebula.client.core.records.building import Message, knows_lock_lost
from nebula.client.core.settings import DEFAULT_MAX_POLL_INTERVAL
from nebula.client.core.values import invalid_argument
from nebula.errors.client import CommitFailed, UnsupportedByBroker, from_kafka
from nebula.model import TopicPartition
from nebula.wire import errors

WORK_S = 1.0
"""A loop takes as many jobs as it can process in about this time, so that others have work too."""
OVERDUE_S = 2 * WORK_S
"""After this time a loop returns the jobs that the program has not begun, so that a long job holds back no others."""
REDELIVERY = "may be redelivered to other members"


class LoopSlots(JobSlots):
    """The capacity of a loop (rule 2)."""

    prefetches = True

    def start_fetches(self, fetchers: Sequence[JobFetcher], now: float, last_tries: int) -> None:
        """Wait for jobs at all leaders at once."""
        (fetcher,) = fetchers
        if jobs := self.capacity():
            for session in fetcher.readable:
                if not session.fetching:
                    fetcher.fetch(session, max(1, jobs // len(fetcher.readable)), math.inf, last_tries)


class JobOutputs(NamedTuple):
    """The records that the program has published while it had these jobs."""

    jobs: list[QueueJob]
    outputs: list[Output]


@dataclass(eq=False)
class AwaitedAcknowledgements:
    """The acknowledgements for which a call waits."""

    missing: set[JobKey]
    changed: Promise[None]
    refusal: int = errors.NONE


class QueueLoop(ShareGroupConsumer):
    """The consumer of ``consume(protocol="share")``."""

    checks_dead_letters_at_start = False

    def __init__(
        self, cluster: Cluster, name: str, group: str, topics: Sequence[str], publisher: Publisher, **options: Any
    ) -> None:
        super().__init__(cluster, name, group, topics, **options)
        self._unstarted: deque[QueueJob] = deque()
        """The jobs that the loop has taken from the source, and that the program gets next."""
        self._held: dict[tuple[object, ...], QueueJob] = {}
        """The jobs that the program has, by topic, partition and offset."""
        self._reserved: dict[tuple[object, ...], QueueJob] = {}
        """The jobs whose release or rejection is on its way to the core."""
        self._processed: deque[QueueJob] = deque()
        """The jobs that the program has finished, and that may wait for their outputs."""
        self._unconfirmed: deque[JobOutputs] = deque()
        self._awaited: list[AwaitedAcknowledgements] = []
        self._calls = 0
        """The releases and rejections in progress."""
        self._wanted = MAX_RECORDS_AT_ONCE
        """The most jobs for which the program waits."""
        self._jobs_per_fetch, self._delivered, self._delivered_at = 1, 0, 0.0
        self._is_leaving = False
        source_options = SourceOptions(1, None, 1, stop_timeout=0.0, slots=LoopSlots(self._capacity))
        # With a scheduler of its own, a job that runs alone cannot block another loop that runs inside this one.
        self._source = QueueSource(cluster, self, source_options, JobScheduler(cluster), publisher)
        self._source.on_delivery, self.fetcher.on_acknowledged = self._take_jobs, self._note_acknowledged
        self.waits_for_group_kind = True

    # Fetching.

    @property
    def _is_reading(self) -> bool:
        return not (self._is_leaving or self._is_leaving_until_polled)

    def _capacity(self) -> int:
        return min(self._wanted, self._jobs_per_fetch) if self._is_reading and not self._unstarted else 0

    def _take_jobs(self, jobs: list[QueueJob]) -> None:
        self._unstarted.extend(iter(self._source.take, None))
        self._delivered, self._delivered_at = self._delivered + len(jobs), self._loop.now

    def _ask_for_jobs(self, max_records: int) -> None:
        if count := self._delivered:
            took = max(self._loop.now - self._delivered_at, 0.001)
            self._jobs_per_fetch, self._delivered = max(1, int(min(2 * count, count * WORK_S / took))), 0
        self._wanted = min(max_records, MAX_RECORDS_AT_ONCE)

    def tick(self) -> None:
        """Accept the jobs whose outputs are stored, and return the overdue ones. Errors wait for the next poll."""
        if not self._is_reading:
            self._return_unstarted(lambda _job: True)
        elif self._loop.now - self._delivered_at >= OVERDUE_S and self._unstarted:
            # Where each release counts as a delivery, repeated ones would have the jobs given up.
            self._return_unstarted(lambda job: self.fetcher.can_return_jobs or job.record.deliveries == 1)
            self._wanted, self._jobs_per_fetch, self._delivered = 0, 1, 0
        self._collect()

    def _return_unstarted(self, may_return: Callable[[QueueJob], bool]) -> None:
        with suppress(IndexError):  # the program has taken some meanwhile
            for _ in range(len(self._unstarted)):
                if may_return(job := self._unstarted.popleft()):
                    self._source.settle(job, RETURNED)
                else:
                    self._unstarted.append(job)

    # Handing out jobs.

    def poll(self, max_records: int = DEFAULT_MAX_RECORDS, mark: bool = True) -> list[Message]:
        """Like `Consumer.poll`. Without `mark`, the result only shows that `one_by_one` has a job."""
        self._check()
        if mark or self.batch:
            self._finish(*self._received())
            self.give_back([job.message for job in self._held.values()])
            for each in self.positions.values():
                each.given, each.again = None, False
        if self._has_raised and self._unstarted:
            self._has_raised, self.has_timed_out, self.polled_at = False, False, self._loop.now
        else:
            super().poll(0, mark=False)  # it raises the errors of the partitions
        records: list[Message] = []
        while self._is_reading and len(records) < (max_records if mark else 1) and (position := self._start_next()):
            records.append(position.given_job.message)
        if not mark:
            self.give_back(records)
        self.batch = records if mark else ()
        if records:
            self._wanted = 0
        else:
            self._ask_for_jobs(max_records)
        self._collect()
        return records

    def _start_next(self) -> JobPosition | None:
        """Give the program the next job that still has its lock, and return its partition. Any thread may call this."""
        source, fetcher = self._source, self.fetcher
        while True:
            try:
                job = self._unstarted.popleft()
            except IndexError:
                return None
            record = job.record
            position = fetcher.positions.get(record[:2])  # type: ignore[call-overload]  # equal to a TopicPartition
            if position is not None and not position.paused and source.start(job, self._loop.now):
                self._held[record[:3]] = position.given_job = job
                position.handed = record.offset + 1
                return position  # type: ignore[no-any-return]
            source.settle(job, RETURNED)

    def one_by_one(self) -> Iterator[Message | None]:
        """Yield the fetched jobs, as `nebula.client.core.consuming.consumer.one_by_one` yields records."""
        while (position := self._start_next()) is not None:
            job = position.given_job
            position.given, position.tries = job.message, 0
            while True:
                yield job.message
                self.has_requested_record = True
                if self.outputs:
                    self._unconfirmed.append(JobOutputs([job], self.outputs.take()))
                if not position.again:
                    self._finish(job)
                    break
                position.again, position.handed = False, job.record.offset + 1
                if job.has_lost_lock:
                    self.give_back([job.message])
                    break
            position.given = None
            if self._unconfirmed and not self.confirm_outputs():
                self.is_interrupted = True
                yield None

    def give_back(self, records: list[Message]) -> None:
        """Like `Consumer.give_back`. The jobs stay acquired by this member."""
        for record in reversed(records):
            if (job := self._held.pop(record[:3], None)) is not None:
                job.move(TAKEN)
                self._unstarted.appendleft(job)

    def seek(self, tp: TopicPartition, start: Start) -> None:
        """:raises InvalidArgument: always, because the partition leaders decide which records a member gets."""
        raise invalid_argument("offset", start, "omitted in a share group; reset_group sets the group's position")

    # Finishing jobs (rule 1).

    def _received(self) -> list[QueueJob]:
        """The jobs that the program has, except one that its loop is to repeat."""
        repeated = [each.given_job for each in self.fetcher.positions.values() if each.again]
        return [job for job in self._held.copy().values() if job not in repeated]

    def _finish(self, *jobs: QueueJob) -> None:
        for job in jobs:
            if self._held.pop(job.record[:3], None) is not None:
                (self._processed.append if self._unconfirmed else self._accept)(job)

    def _accept(self, job: QueueJob) -> None:
        self._source.backlog.settle(job, RETURNED if job.has_lost_lock and knows_lock_lost(job.message) else FINISHED)

    def _collect(self) -> None:
        """Accept the processed jobs whose outputs are stored, and have all settled jobs acknowledged."""
        if self._processed:
            jobs = [self._processed.popleft() for _ in range(len(self._processed))]  # first: their outputs are listed
            unstored = (each for each in self._unconfirmed.copy() if not all(map(is_stored, each.outputs)))
            waiting = {job for each in unstored for job in each.jobs}
            for job in jobs:
                if job in waiting:
                    self._processed.append(job)
                else:
                    self._accept(job)
        self._source.collect()

    def hold_outputs(self) -> None:
        if self.outputs and (published := self.outputs.take()) and self._held:
            self._unconfirmed.append(JobOutputs(list(self._held.copy().values()), published))

    def unconfirmed_outputs(self) -> list[Output]:
        return [output for each in self._unconfirmed.copy() for output in each.outputs]

    def confirm_outputs(self) -> bool:
        while self._unconfirmed and not any(each.is_pending for each in self._unconfirmed[0].outputs):
            if unread_failures(self._unconfirmed[0].outputs):
                return False
            self._unconfirmed.popleft()
        return True

    async def repeat_records(self, failures: Set[Output]) -> None:
        """Release the jobs that have one of these outputs, which uses an attempt of each."""
        for each in self._unconfirmed.copy():
            for job in () if failures.isdisjoint(each.outputs) else each.jobs:
                if job in self._processed:
                    self._processed.remove(job)
                elif self._held.get(job.record[:3]) is job:
                    del self._held[job.record[:3]]
                else:
                    continue
                self._source.settle(job, JobOutcome.RELEASED)
        self._source.collect()

    # The calls that wait for the leaders.

    async def commit(self, deadline: float, offsets: Mapping[TopicPartition, Any] | None = None) -> None:
        """Accept all jobs that the program has received. :raises CommitFailed: others may get some of them."""
        if self.closed is not None:
            raise self.closed
        if offsets is not None:
            raise invalid_argument(
                "offsets", offsets, "omitted: a share group acknowledges records, and has no offsets to commit"
            )
        self._finish(*(jobs := self._received()))
        self._collect()
        if any(job.has_lost_lock for job in jobs):
            raise CommitFailed(f"records {REDELIVERY}: this member has lost their locks")
        keys = {(job.partition, job.record.offset) for job in jobs} | self.fetcher.unconfirmed_jobs()
        await self._wait_until_applied(keys, "records", deadline)

    @contextmanager
    def reserve(self, record: Message) -> Iterator[None]:
        """Keep a job from being finished by a loop that does not wait for its release or rejection. The program's
        thread calls this."""
        if (job := self._held.pop(record[:3], None)) is not None:
            self._reserved[record[:3]] = job
        try:
            yield
        finally:
            if job is not None and self._reserved.pop(record[:3], None) is not None:
                self._held[record[:3]] = job

    async def release(self, record: Message, delay: float, deadline: float) -> None:
        """Give a job back: some member gets it again, after `delay` seconds at the earliest.

        :raises CommitFailed: it is not this member's any more. :raises UnsupportedByBroker: the brokers know no delays.
        """
        max_delay_s = self.fetcher.delay_max_ms / 1000
        if delay and not max_delay_s:
            raise UnsupportedByBroker("the brokers do not support delays, which are a feature of Nebula")
        if not 0 <= delay <= max_delay_s:
            raise invalid_argument("delay", delay, f"from 0 to {max_delay_s:g} seconds")
        await self._settle_one(record, JobOutcome.RELEASED, delay, deadline)

    async def reject(self, record: Message, deadline: float) -> None:
        """Reject a job, so that it is never redelivered. :raises CommitFailed: this member no longer holds it."""
        await self._settle_one(record, JobOutcome.REJECTED, 0.0, deadline)

    async def _settle_one(self, record: Message, outcome: JobOutcome, delay: float, deadline: float) -> None:
        if self.closed is not None:
            raise self.closed
        what = f"{TopicPartition(record.topic, record.partition)}, offset {record.offset}"
        lost = f"{what} is no longer acquired by this member: it was acknowledged, or its lock may have expired"
        if (job := self._reserved.pop(record[:3], None) or self._held.pop(record[:3], None)) is None:
            raise CommitFailed(lost)
        self._calls, job.delay, settled_as = self._calls + 1, delay, JobOutcome.RELEASED
        try:
            if outcome is JobOutcome.REJECTED:
                await self.fetcher.dead_letters.check()
            while self._source.is_in_doubt(job, self._loop.now) and self._loop.now < deadline:
                await self._loop.sleep(FLUSH_POLL_S)
            is_locked, settled_as = self.fetcher.is_locked(job, self._loop.now), outcome
        finally:
            self._calls -= 1
            self._source.settle(job, settled_as)
            self._source.collect()
        if not is_locked:
            raise CommitFailed(lost)
        await self._wait_until_applied({(job.partition, record.offset)}, what, deadline)

    async def _wait_until_applied(self, keys: set[JobKey], what: str, deadline: float) -> None:
        """Wait until leaders have applied these jobs' acknowledgements. :raises CommitFailed: they have not."""
        self._awaited.append(awaited := AwaitedAcknowledgements(keys, self._loop.promise()))
        try:
            while awaited.missing and not awaited.refusal:
                if self.closed is not None or self._loop.now >= deadline or not self._is_sending(awaited.missing):
                    raise CommitFailed(f"{what} {REDELIVERY}: the leader has changed or did not respond")
                awaited.changed = self._loop.promise()
                timer = self._loop.at(min(deadline, self._loop.now + PROBE_S), awaited.changed.resolve, None)
                await awaited.changed
                timer.cancel()
        finally:
            self._awaited.remove(awaited)
        if awaited.refusal:
            refusal = from_kafka(awaited.refusal, f"records of group {self.coordinator.group!r}")
            raise CommitFailed(f"{what} {REDELIVERY}: {refusal.text}: {refusal.what}") from refusal

    def _is_sending(self, keys: set[JobKey]) -> bool:
        """Whether the fetcher may still send an acknowledgement of one of these jobs, or awaits its response."""
        fetcher = self.fetcher
        queued = {(each.identity, offset) for each in fetcher.positions.values() for offset in each.outcomes}
        is_in_flight = any(each.acknowledging for each in fetcher.sessions)
        return is_in_flight or not keys.isdisjoint(queued | fetcher.unconfirmed_jobs())

    def _note_acknowledged(self, sent: Acknowledgements, codes: Mapping[IdentifiedPartition, int]) -> None:
        for awaited in self._awaited:
            for partition, batches in sent.items():
                keys = {
                    (partition, offset)
                    for batch in batches
                    if batch["acknowledge_types"] != [RENEW]
                    for offset in range(batch["first_offset"], batch["last_offset"] + 1)
                }
                if not (code := codes.get(partition, errors.NONE)):
                    awaited.missing -= keys
                elif code not in LOCKS_LOST and not keys.isdisjoint(awaited.missing):  # else the next leader may accept
                    awaited.refusal = code
            awaited.changed.resolve(None)

    # Leaving.

    def _idle_too_long(self) -> bool:
        """Whether the member has been idle for too long.

        A job may take any time unless the program has set a limit, because its lock is renewed and it holds back no
        others.
        """
        has_limit = self._cluster.settings.max_poll_interval is not DEFAULT_MAX_POLL_INTERVAL
        return (has_limit or self.dropped or self._may_leave_while_idle()) and GroupConsumer._idle_too_long(self)

    def _check_loop_dropped(self) -> None:
        super()._check_loop_dropped()
        if self._may_leave_while_idle():
            self._wanted = 0  # a job that it took now would wait for the next loop
            self._loop.at(self._loop.now + REST_S, self._beat_soon)

    def end_normally(self, may_run: bool = False) -> None:
        if (jobs := self._received()) and self.closed is None and self._commits_last(may_run):
            self.hold_outputs()
            self._finish(*jobs)

    async def leave(self, timeout: float) -> None:
        self._is_leaving = True
        await super().leave(timeout)

    async def _settle_records(self) -> None:
        await self._flush(2 * LAST_COMMIT)

    async def _flush(self, timeout: float) -> None:
        """Acknowledge the finished jobs, return the unstarted ones, and give up the others (rule 3)."""
        deadline = self._loop.now + timeout / 2
        while self._loop.now < deadline and (
            self._calls or any(each.is_pending for each in self.unconfirmed_outputs())
        ):
            await self._loop.sleep(FLUSH_POLL_S)
        self.tick()
        self.fetcher.running_locks.forget(self._source.backlog.taken())
        remaining_s = min(max(deadline - self._loop.now, timeout / 4), self._cluster.settings.request_timeout)
        await self._wait_for_leaders(remaining_s, waits_for_fetches=False)

    def _lose(self) -> None:
        super()._lose()
        if self._is_leaving_until_polled:
            self.fetcher.end_sessions()

    def close(self) -> None:
        super().close()
        self._unstarted.clear()
        self._source.close()
