"""The `JobSource` of a consumer group: it keeps the order of each key, and commits the finished records.

A failed record waits in the worker, because the later records of its key must wait behind it.
"""

import math
from collections.abc import Callable, Hashable, Mapping, Sequence

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.positions import ReadPosition
from nebula.client.core.jobs.job import FINISHED, AttemptHistory, FetchedJob, NextAttempt
from nebula.client.core.jobs.policy import WaitingPlace, choose_wait
from nebula.client.core.jobs.progress import HandledOffsets
from nebula.client.core.jobs.source import RANK_STEP, BufferedSource, SourceOptions
from nebula.client.core.membership.commits import CommittedOffset
from nebula.client.core.membership.group import GroupConsumer
from nebula.client.core.records.building import Message
from nebula.model import TopicPartition
from nebula.records.committed_retries import CommittedRetry

BUFFER_BYTES = 64 << 20
"""The maximum size of the keys and values in a backlog. Each partition may exceed its share by one record."""
TAKE_RECORDS = 500
"""The number of records that are moved into the backlog at once, while handlers wait for its lock."""
ORDERING_KEYS: dict[str | None, Callable[[Message], Hashable]] = {
    "key": lambda record: None if record.key is None else (record.topic, record.partition, record.key),
    "partition": lambda record: (record.topic, record.partition),
    None: lambda _record: None,
}
"""For each value of `order`, the function that gives a record's ordering key."""
GroupJob = FetchedJob[HandledOffsets]


class GroupSource(BufferedSource[HandledOffsets]):
    """The jobs of a consumer group's member. It is the consumer's `WorkerProgress`."""

    def __init__(self, cluster: Cluster, consumer: GroupConsumer, options: SourceOptions) -> None:
        super().__init__(cluster, consumer, options)
        self._progress: dict[TopicPartition, HandledOffsets] = {}
        self._starts: dict[TopicPartition, CommittedOffset] = {}
        """The group's commits for partitions that are about to be assigned."""
        self._key_of = ORDERING_KEYS[options.order]
        consumer.worker = self

    def collect(self) -> None:
        settled = self.backlog.settled
        while settled:
            job = settled.popleft()
            if job.outcome is FINISHED:
                job.partition.finish(job.record.offset)

    def _fill(self) -> bool:
        self.consumer.poll(0, mark=False)  # it raises the consumer's errors, and continues fetching
        self.follow_positions()
        partition_count = len(self._progress) or 1
        max_records = -(-self.options.buffer // partition_count)  # rounded up
        max_bytes = -(-BUFFER_BYTES // partition_count)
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
        jobs = [FetchedJob(each, progress, key_of(each)) for each in progress.admit(max_records, max_bytes)]
        if self.options.ranks is not None:
            for job in jobs:
                job.number = self.options.ranks[job.record.topic] * RANK_STEP
        failed = [job for job in jobs if job.record.offset in progress.retries] if progress.retries else []
        for job in failed:
            self._continue_retry(job, progress.retries[job.record.offset])
        self.backlog.add(jobs, paused=set(failed))
        return not progress.fetched

    def _continue_retry(self, job: GroupJob, retry: CommittedRetry) -> None:
        """Give a record the attempts and the pause that the partition's previous worker has committed."""
        pause = (retry.due_ms - self._cluster.environment.wall_ms()) / 1000
        if retry.attempts > 0 or retry.elapsed_ms > 0:
            job.set_history(AttemptHistory(retry.attempts, self._loop.now + pause - retry.elapsed_ms / 1000))
        self._resume_after(job, max(0.0, pause))

    def _reschedule(self, job: GroupJob, attempt: NextAttempt) -> None:
        if choose_wait(attempt, None) is WaitingPlace.COMMIT:
            offset, due_ms = job.record.offset, self._cluster.environment.wall_ms() + round(attempt.pause * 1000)
            elapsed_ms = math.ceil(attempt.elapsed * 1000)
            job.partition.retries[offset] = CommittedRetry(offset, attempt.history.attempts, elapsed_ms, due_ms)
        self.backlog.pause(job)
        self._resume_after(job, attempt.pause)

    # The consumer's `WorkerProgress`.

    def note_starts(self, commits: Mapping[TopicPartition, CommittedOffset]) -> None:
        self._starts |= commits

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
        for tp in positions.keys() - self._progress.keys():
            self._progress[tp] = HandledOffsets(positions[tp], self._starts.pop(tp, None))

    def revoke(self, reads: Sequence[ReadPosition]) -> None:
        revoked = set(reads)
        self.backlog.drop(lambda job: job.partition.position in revoked)

    def busy_positions(self) -> set[ReadPosition]:
        return {job.partition.position for job in self.backlog.taken()}

    def uncommitted(self) -> dict[TopicPartition, CommittedOffset]:
        self.collect()
        self.follow_positions()
        found = ((tp, each, each.to_commit()) for tp, each in self._progress.items() if not each.position.past_end)
        return {tp: commit for tp, each, commit in found if commit is not None and commit != each.committed}

    def note_committed(self, commits: Mapping[TopicPartition, CommittedOffset]) -> None:
        for tp in commits.keys() & self._progress.keys():
            self._progress[tp].committed = commits[tp]
