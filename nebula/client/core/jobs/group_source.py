"""The `JobSource` of a consumer group: it keeps the order of each key, and commits the finished records.

A failed record waits in the worker, because the later records of its key must wait behind it. If those fill the
buffer, they are dropped and read again later: see `nebula.client.core.jobs.progress`.

Topics with equal partition counts have a key in the same partition. So these partitions enter the backlog together, in
the order of their records' timestamps. Otherwise a replay would run all payments before their orders. The records of a
waiting key are read again in that order too.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.jobs.job import FINISHED, SETTLED, WAITING, AttemptHistory, FetchedJob, JobState, NextAttempt
from nebula.client.core.jobs.orders import follow_orders
from nebula.client.core.jobs.policy import KeyDelay, WaitingPlace, choose_wait, used_by_delay
from nebula.client.core.jobs.progress import ONLY_TOPIC, BufferShare, HandledOffsets, TopicTurn
from nebula.client.core.jobs.second_reader import SecondReader
from nebula.client.core.jobs.source import RANK_STEP, JobSource, SourceOptions
from nebula.client.core.loop import LoopTimer, Task
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.records.building import Message
from nebula.errors.client import CancelledByCaller, ClientError
from nebula.model import TopicPartition
from nebula.records.committed_progress import WorkerCommit
from nebula.records.committed_retries import CommittedRetry
from nebula.records.job_selection import key_name
from nebula.records.worker_orders import JobOrder, WorkerResult

BUFFER_BYTES = 64 << 20
"""The maximum size of the keys and values in a backlog. Each partition may exceed its share by one record."""
HOLD_CHECK_S, HELD_KEY_S = 0.1, 0.0001
"""Seconds between two searches for the keys that keep a full buffer from emptying, and more for each key that was
found. So the searches take a small share of the time, even while thousands of keys wait at a bound."""
SLOW_S = 1.0
"""Seconds after which a running record counts as holding its key, if another handler is idle."""
MAX_DELAYED_KEYS = 10_000
"""The keys whose delay by a dead letter is remembered."""
ORDERING_KEYS: dict[str | None, Callable[[Message], Hashable]] = {
    "key": lambda record: record.key,
    "partition": lambda record: (record.topic, record.partition),
    None: lambda _record: None,
}
"""For each value of `order`, the function that gives a record's ordering key."""
GroupJob = FetchedJob[HandledOffsets]


class GroupSource(JobSource[HandledOffsets]):
    """The jobs of a consumer group's member. It is the consumer's `WorkerProgress`."""

    def __init__(
        self, cluster: Cluster, consumer: GroupConsumer, options: SourceOptions, topics: Sequence[str]
    ) -> None:
        super().__init__(cluster, consumer, options)
        self._progress: dict[TopicPartition, HandledOffsets] = {}
        self._starts: dict[TopicPartition, CommittedOffset] = {}
        """The group's commits for partitions that are about to be assigned."""
        self._key_of = ORDERING_KEYS[options.order]
        self._merged = list(dict.fromkeys(topics)) if options.order == "key" and options.ranks is None else []
        """The topics whose records are ordered by time. Among equal times, the first topic comes first."""
        self._second_reader = SecondReader(cluster, consumer, self.pump_soon)
        self._running_since: dict[GroupJob, float] = {}
        """When each taken job was first seen beside a full buffer."""
        self._next_hold_check = 0.0
        self._delays: dict[Hashable, KeyDelay] = {}
        """For each partition and ordering key, the delay by its latest dead letter. Handlers add and read these."""
        self._pauses: dict[GroupJob, LoopTimer] = {}
        """For each paused job, the timer that ends its pause."""
        self._orders: Task[None] | None = None
        consumer.worker = self

    def history(self, job: GroupJob, now: float) -> AttemptHistory:
        delay, rules = self._delays.get((job.partition.position.tp, job.key)), self.options.rules
        if delay is None or rules is None or job.history.failing_since is not None or job.record.offset >= delay.end:
            return job.history
        return job.history._replace(failing_since=now - used_by_delay(rules, delay, job.record.timestamp))

    def note_dead_letter(self, job: GroupJob, now: float) -> None:
        if job.key is None or (since := job.history.failing_since) is None:
            return
        for each in job.partition, *self._in_other_topics(job.partition):
            delay = KeyDelay(now - since, self._cluster.environment.wall_ms(), each.position.high)
            self._delays[each.position.tp, job.key] = delay
            if len(self._delays) > MAX_DELAYED_KEYS:
                self._delays.pop(next(iter(self._delays.copy()), None), None)

    def collect(self) -> None:
        settled = self.backlog.settled
        while settled:
            job = settled.popleft()
            if job.outcome is FINISHED:
                job.partition.finish(job.record)

    def _fill(self) -> bool:
        self.consumer.poll(0, mark=False)  # it raises the consumer's errors, and continues fetching
        self.follow_positions()
        partition_count = len(self._progress) or 1
        share = BufferShare(-(-self.options.buffer // partition_count), -(-BUFFER_BYTES // partition_count))
        filling = reading = [each for each in self._progress.values() if each.position.limit]
        self._second_reader.poll(reading)
        while filling:  # in turns, because the oldest record in the backlog runs first
            moved = [each for each in filling if self._admit(each, share)]
            numbers = {each.position.tp.partition for each in moved}  # these partitions of other topics may go on
            filling = [each for each in filling if each.position.tp.partition in numbers]
        self._serve_waiting_keys([each for each in reading if each.keys], share)
        if self.options.order == "key" and self._loop.now >= self._next_hold_check:
            self._let_keys_wait({each for each in reading if each.fetched}, share)
        if self._orders is None and any(each.retries or each.keys for each in reading):
            self._orders = self._loop.background(self._follow_orders())
        self.consumer.commit_soon()
        return any(each.unfinished or each.keys or each.position.awaits_hook for each in self._progress.values())

    def _has_fetched(self) -> bool:
        return bool(self._progress) and all(each.position.high >= 0 for each in self._progress.values())

    def _admit(self, progress: HandledOffsets, share: BufferShare) -> bool:
        """Move some of a partition's fetched records into the backlog. Returns whether it has moved any."""
        if not progress.refill():
            return False
        count = len(progress.fetched)
        self._add(progress, progress.admit(share, self._turn_of(progress)))
        return len(progress.fetched) < count

    def _in_other_topics(self, progress: HandledOffsets) -> list[HandledOffsets]:
        """The partitions whose records are merged with this one's by time."""
        (topic, number), count_of = progress.position.tp, self._cluster.metadata.partitions
        if len(self._merged) < 2 or topic not in self._merged:
            return []
        topics = [each for each in self._merged if each != topic and count_of(each) == count_of(topic)]
        found = (self._progress.get(TopicPartition(each, number)) for each in topics)
        return [each for each in found if each is not None and each.position.limit]

    def _turn_of(self, progress: HandledOffsets) -> TopicTurn:
        if not (others := self._in_other_topics(progress)):
            return ONLY_TOPIC
        end_ms, keys, rank_of = math.inf, dict[bytes, float](), self._merged.index
        for other in others:
            is_later_topic = rank_of(other.position.tp.topic) > rank_of(progress.position.tp.topic)
            end_ms = min(end_ms, other.next_timestamp() + is_later_topic)
            for digest, unread_ms in other.unread_timestamps().items():
                keys[digest] = min(keys.get(digest, math.inf), unread_ms + is_later_topic)
        return TopicTurn(end_ms, keys)

    def _serve_waiting_keys(self, partitions: list[HandledOffsets], share: BufferShare) -> None:
        """Add the records that the second reader has for these partitions, and release the keys that have caught up."""
        reading = partitions
        while reading:
            numbers = {each.position.tp.partition for each in reading if self._read_again(each, share)}
            reading = [each for each in reading if each.position.tp.partition in numbers]
        for each in partitions:
            unfinished = (other.unfinished_keys() for other in self._in_other_topics(each))
            each.keep_keys(each.unfinished_keys().union(*unfinished))

    def _read_again(self, progress: HandledOffsets, share: BufferShare) -> bool:
        """Move some of the second reader's records into the backlog. Returns whether the reader has advanced."""
        if (records := self._second_reader.read(progress, share, turn := self._turn_of(progress))) is None:
            return False
        self._add(progress, records)
        if turn is not ONLY_TOPIC:  # the first reader of another topic may have stopped at one of these keys
            self.pump_soon()
        return True

    def _let_keys_wait(self, full: set[HandledOffsets], share: BufferShare) -> None:
        """Make room in full partitions, by dropping the records that wait behind a failed or slow one."""
        now, backlog = self._loop.now, self.backlog
        self._next_hold_check = now + HOLD_CHECK_S
        self._running_since = {job: self._running_since.get(job, now) for job in backlog.taken()} if full else {}
        if not full:
            return
        is_idle = not backlog.ready and len(self._running_since) < self.options.concurrency
        slow = [job for job, since in self._running_since.items() if is_idle and now - since >= SLOW_S]
        slow.sort(key=lambda job: job.number)
        held = {job.key: backlog.with_blocked(job) for job in (*backlog.paused(), *slow) if job.key is not None}
        self._next_hold_check += HELD_KEY_S * len(held)
        parts = {key: _records_by_partition(jobs) for key, jobs in held.items()}
        for progress in (each for each in self._progress.values() if each in full):
            for records in progress.choose_waiting([at[progress] for at in parts.values() if progress in at], share):
                of_key = parts.pop(key := self._key_of(records[0]))
                if all(each is progress or each.may_wait(part) for each, part in of_key.items()):
                    kept = len(held[key]) - backlog.drop_blocked(key)
                    dropped = Counter(job.partition for job in held[key][kept:])
                    for each, part in of_key.items():
                        each.let_wait(part, dropped[each])
                    self.pump_soon()

    def _add(self, progress: HandledOffsets, records: list[Message]) -> None:
        key_of = self._key_of
        jobs = [FetchedJob(each, progress, key_of(each)) for each in records]
        if self.options.ranks is not None:
            for job in jobs:
                job.number = self.options.ranks[job.record.topic] * RANK_STEP
        failed = [job for job in jobs if job.record.offset in progress.retries] if progress.retries else []
        for job in failed:
            self._continue_retry(job, progress.retries[job.record.offset])
        self.backlog.add(jobs, paused=set(failed))

    def _continue_retry(self, job: GroupJob, retry: CommittedRetry) -> None:
        """Give a record the attempts and the pause that the partition's previous worker has committed."""
        pause = (retry.due_ms - self._cluster.environment.wall_ms()) / 1000
        if retry.attempts > 0 or retry.elapsed_ms > 0:
            job.set_history(AttemptHistory(retry.attempts, self._loop.now + pause - retry.elapsed_ms / 1000))
        self._pauses[job] = self._resume_after(job, max(0.0, pause))

    def _reschedule(self, job: GroupJob, attempt: NextAttempt) -> None:
        if choose_wait(attempt, None) is WaitingPlace.COMMIT:
            offset, due_ms = job.record.offset, self._cluster.environment.wall_ms() + round(attempt.pause * 1000)
            elapsed_ms = math.ceil(attempt.elapsed * 1000)
            job.partition.retries[offset] = CommittedRetry(offset, attempt.history.attempts, elapsed_ms, due_ms)
            job.partition.errors[offset] = attempt.error
        self.backlog.pause(job)
        self._pauses[job] = self._resume_after(job, attempt.pause)

    def _resume(self, job: GroupJob) -> None:
        self._pauses.pop(job).cancel()
        super()._resume(job)

    def close(self) -> None:
        super().close()
        self._second_reader.close()
        if self._orders is not None:
            self._orders.cancel()

    # An operator's orders.

    async def _follow_orders(self) -> None:
        def partitions() -> list[TopicPartition]:
            return [tp for tp, each in self._progress.items() if each.position.limit and (each.retries or each.keys)]

        await follow_orders(self._cluster, self.group, partitions, self._carry_out)
        self._orders = None

    async def _carry_out(self, order: JobOrder) -> WorkerResult | None:
        """Retry, discard or count jobs. None: the partition is no longer this worker's, or the commit has failed."""
        self.collect()
        progress = self._progress.get(TopicPartition(order.topic, order.partition))
        if progress is None or not progress.position.limit or self.is_stopping:
            return None
        failed = [
            job
            for job in self.backlog.paused()
            if job.partition is progress
            and "retrying" in order.states
            and order.selects(job.record.offset, progress.errors.get(job.record.offset, ""), job.record.key)
        ]
        result = WorkerResult(len(failed), sorted((job.record.offset, job.record.offset + 1) for job in failed))
        if order.verb == "retry":
            self._make_due(failed if order.execute else [])
        elif "ready" in order.states and order.jobs.key is not None and order.jobs.error is None:
            result = self._discard_key(progress, order, failed)
        elif order.execute:
            self._discard(failed)
        if order.execute:
            self.pump_soon()
            try:
                await self.consumer.commit(self._loop.now + self._cluster.settings.request_timeout)
            except CancelledByCaller:
                raise
            except ClientError:
                return None
        return result

    def _make_due(self, jobs: list[GroupJob]) -> None:
        """End the pauses of these jobs, also for a worker that takes over from the next commit."""
        for job in jobs:
            if (retry := job.partition.retries.get(job.record.offset)) is not None:
                job.partition.retries[retry.offset] = retry._replace(due_ms=self._cluster.environment.wall_ms())
            self._resume(job)

    def _discard_key(self, progress: HandledOffsets, order: JobOrder, failed: list[GroupJob]) -> WorkerResult:
        """Discard or count the records before the frontier of a key that has failed or has a position."""
        jobs = [job for job in self.backlog.jobs() if job.partition is progress]
        jobs = [job for job in jobs if key_name(job.record.key) == order.jobs.key]
        key = next((each for each in progress.keys.values() if each.name == order.jobs.key), None)
        if key is None and not any(job.record.offset in progress.retries for job in jobs):
            return WorkerResult(0, [])
        end = min(progress.frontier, order.ranges[-1][1])
        selected = failed + [job for job in jobs if job.state is WAITING and job.record.offset < end]
        count = self._discard(selected) if order.execute else len(selected)
        if key is not None:
            count += progress.discard_before(key, end, is_dry=not order.execute)
        return WorkerResult(count, [(0, end)])

    def _discard(self, jobs: list[GroupJob]) -> int:
        """Finish those of the jobs that no handler has, and return their number."""
        selected = set(jobs)
        self.backlog.drop(lambda job: job in selected and job.state in (WAITING, JobState.PAUSED))
        dropped = [job for job in jobs if job.state is SETTLED and job.outcome is not FINISHED]
        for job in dropped:
            job.partition.finish(job.record)
        return len(dropped)

    # The consumer's `WorkerProgress`.

    def note_starts(self, commits: Mapping[TopicPartition, CommittedOffset]) -> dict[TopicPartition, int]:
        self._starts |= commits
        return {tp: WorkerCommit.decode(each).start for tp, each in commits.items() if each.offset >= 0}

    def follow_positions(self) -> None:
        positions = self.consumer.positions
        stale = {
            each
            for tp, each in self._progress.items()
            if each.position is not positions.get(tp) or each.token != each.position.token
        }
        if stale:
            self.backlog.drop(lambda job: job.partition in stale)
            self._progress = {tp: each for tp, each in self._progress.items() if each not in stale}
        for tp in [each for each in positions if each not in self._progress]:
            self._progress[tp] = HandledOffsets(positions[tp], self._starts.pop(tp, None))

    def revoke(self, reads: Sequence[ReadPosition]) -> None:
        revoked = set(reads)
        self.backlog.drop(lambda job: job.partition.position in revoked)

    def busy_positions(self) -> set[ReadPosition]:
        return {job.partition.position for job in self.backlog.taken()}

    def uncommitted(self) -> dict[TopicPartition, CommittedOffset]:
        self.collect()
        self.follow_positions()
        now = self._loop.now
        found = ((tp, each, each.to_commit(now)) for tp, each in self._progress.items() if not each.position.past_end)
        return {tp: commit for tp, each, commit in found if commit is not None and commit != each.committed}

    def note_committed(self, commits: Mapping[TopicPartition, CommittedOffset]) -> None:
        for tp in commits.keys() & self._progress.keys():
            self._progress[tp].committed = commits[tp]


def _records_by_partition(jobs: list[GroupJob]) -> dict[HandledOffsets, list[Message]]:
    records = defaultdict[HandledOffsets, list[Message]](list)
    for job in jobs:
        records[job.partition].append(job.record)
    return records
