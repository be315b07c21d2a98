"""Keeps the locks of a worker's or a loop's running jobs. Leaders do not store locks, so the worker *reclaims* them.

Rules:

1. A worker reports its running jobs to their leaders twice a second, and at once to a new leader or in a new session.
   The leader renews their locks, or locks them again if no other member has them. A new leader withholds older jobs
   from workers for two seconds, in which that request arrives.
2. A leader takes a closed connection for a crash. So a worker that gives up a connection, as to a node that stands
   still, leaves its socket open until a new session has replaced the old one, or it has no jobs of that leader.
3. A job has lost its lock only when a leader says so. While none responds, the lock is *in doubt*: the job keeps
   running, and if it fails, its retry or its dead letter waits.
4. Jobs that have not started are not reclaimed, because another worker may have run them meanwhile.
"""

from typing import TYPE_CHECKING

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.jobs.job import SETTLED, TAKEN, WAITING
from nebula.client.core.jobs.queue.acknowledgements import JobPosition, QueueJob, joined
from nebula.client.core.jobs.queue.scheduler import PROBE_S
from nebula.client.core.jobs.queue.session import JobSession
from nebula.model import TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.fetcher import JobFetcher
    from nebula.wire import bodies

LEADER_CHECK_S = 0.5
"""The maximum time between requests of a worker with running or prefetched jobs, so that it notices a new leader."""
SHORT_JOB_S = 0.1
"""The time for which a job runs before it is reported. Shorter ones cost no request."""
LATE_ACCEPT_S = 2.0
"""Seconds for which a job without a lock may still finish, if its leader lets workers reclaim none."""
RunningJobs = dict[JobPosition, list[QueueJob]]


class RunningLocks:
    """Decides which jobs a fetcher reclaims and when, and applies the leaders' responses."""

    def __init__(self, cluster: Cluster, fetcher: JobFetcher) -> None:
        self._metadata, self._loop, self._fetcher = cluster.metadata, cluster.loop, fetcher

    def needed_positions(self) -> list[JobPosition]:
        """The partitions with jobs to reclaim or to accept. The worker follows their leaders, assigned or not."""
        running, unconfirmed = self._running(), self._fetcher.unconfirmed
        return [
            each
            for each in self._fetcher.positions.values()
            if (each in running or unconfirmed[each.identity]) and self._exists(each)
        ]

    def is_in_doubt(self, job: QueueJob, now: float) -> bool:
        """Whether a leader has yet to say who has a started job (rule 3). Any thread may call this."""
        if job.has_lost_lock or self._fetcher.is_locked(job, now):
            return False
        return (position := self._position_of(job)) is not None and self._exists(position)

    def due(self, session: JobSession) -> RunningJobs:
        """The jobs to report to a session's leader now (rule 1)."""
        now, fetcher, found = self._loop.now, self._fetcher, RunningJobs()
        for position, jobs in self._running().items():
            if position.leader == session.leader and self._exists(position):
                if due := [
                    job for job in jobs if now - job.started_at >= SHORT_JOB_S or not fetcher.is_locked(job, now)
                ]:
                    found[position] = due
        if found and not session.epoch:
            return found  # they are still due when the session is open
        session.reclaim_at = now + LEADER_CHECK_S
        if found and not session.reclaims:
            if unlocked := [job for jobs in found.values() for job in jobs if not fetcher.is_locked(job, now)]:
                self._loop.at(now + LATE_ACCEPT_S, self._lose_unlocked, unlocked)
            return {}
        return found

    def apply(
        self, session: JobSession, sent: RunningJobs, sent_at: float, response: bodies.ShareAcknowledgeResponse
    ) -> None:
        """Take note of the jobs that the leader has locked, and of those that other members have."""
        rows = {
            (topic["topic_id"], row["partition_index"]): row
            for topic in response["responses"]
            for row in topic["partitions"]
        }
        for position, jobs in sent.items():
            if position.leader != session.leader or (row := rows.get(position.identity)) is None:
                continue
            if row["error_code"]:
                session.reclaim_at = self._loop.now + PROBE_S
                session.reclaims &= row["error_code"] != errors.INVALID_RECORD_STATE  # the group forbids it now
                continue
            held = {at for each in row.get("held") or () for at in range(each["first_offset"], each["last_offset"] + 1)}
            kept = [job for job in jobs if job.record.offset in held]
            position.locked |= {job.record.offset: sent_at for job in kept}
            self._fetcher.settle([job for job in kept if self._has_left(job)])  # it may have ended without a lock
            self._lose([job for job in jobs if job.record.offset not in held])

    def _has_left(self, job: QueueJob) -> bool:
        """Whether the fetcher has settled a job: it has ended, or has outlasted a stop."""
        return job.has_lost_lock or self._fetcher.active.get((job.partition, job.record.offset)) is not job

    def _lose_unlocked(self, jobs: list[QueueJob]) -> None:
        self._lose([job for job in jobs if not self._fetcher.is_locked(job, self._loop.now)])

    def _lose(self, jobs: list[QueueJob]) -> None:
        if lost := list(filter(_is_running, jobs)):
            self.forget(lost)
            self._fetcher.source.lose_locks(lost)

    def forget(self, jobs: list[QueueJob]) -> None:
        """Neither renew nor acknowledge the locks of these jobs."""
        for job in jobs:
            job.lose_lock()
            if (position := self._position_of(job)) is not None:
                position.locked.pop(job.record.offset, None)

    def _running(self) -> RunningJobs:
        found = RunningJobs()
        for job in filter(_is_running, self._fetcher.active.values()):
            if (position := self._position_of(job)) is not None:
                found.setdefault(position, []).append(job)
        return found

    def _position_of(self, job: QueueJob) -> JobPosition | None:
        position = self._fetcher.positions.get(TopicPartition(*job.record[:2]))
        return position if position is not None and position.identity == job.partition else None

    def _exists(self, position: JobPosition) -> bool:
        """Whether the partition's topic has not been deleted."""
        return self._metadata.topic_id(position.tp.topic) == position.identity.topic_id


def _is_running(job: QueueJob) -> bool:
    """Whether a job has started in this worker, and is still its own (rule 4)."""
    return job.state not in (WAITING, TAKEN, SETTLED) and not job.has_lost_lock


def running_rows(running: RunningJobs) -> list[bodies.ShareAcknowledgeRequestTopics]:
    """The `topics` of a request that reclaims jobs."""
    topics: dict[bytes, list[bodies.ShareAcknowledgeRequestPartitions]] = {}
    for position, jobs in running.items():
        topic_id, number = position.identity
        ranges: list[bodies.ShareAcknowledgeRequestRunning] = [
            {"first_offset": each["first_offset"], "last_offset": each["last_offset"]}
            for each in joined({job.record.offset: {} for job in jobs})
        ]
        topics.setdefault(topic_id, []).append(
            {"partition_index": number, "acknowledgement_batches": [], "running": ranges}
        )
    return [{"topic_id": topic_id, "partitions": rows} for topic_id, rows in topics.items()]
