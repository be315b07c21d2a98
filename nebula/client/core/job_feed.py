"""A worker on a queue: it acquires only as many jobs as it has free handlers, and acknowledges each job by itself.

A session has one request in flight, so an acknowledgement waits for a fetch that waits for jobs. Therefore fetches wait only briefly while
the worker has jobs. The free handlers are divided among the leaders, so that no response can bring a job too many.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

from nebula.client.core.apis import SHARE_ACKNOWLEDGE
from nebula.client.core.backlog import WorkItem
from nebula.client.core.building import Message
from nebula.client.core.cluster import Cluster
from nebula.client.core.coordinated_group import IdentifiedPartition
from nebula.client.core.feed import Feed, FeedOptions
from nebula.client.core.loop import Alarm, HostLock
from nebula.client.core.positions import NO_LIMIT
from nebula.client.core.share_group import ShareGroupConsumer
from nebula.client.core.share_sessions import (
    ACCEPT,
    ALONE,
    MAX_RECORDS_AT_ONCE,
    RELEASE,
    RENEW,
    RENEWALS,
    WITH_RENEWALS,
    Acknowledgements,
    LeaderSession,
    ShareFetcher,
    SharePosition,
)
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError, CommitFailed, CorruptRecords, from_kafka
from nebula.model import InvalidBatch, Offset, TopicPartition

PROBE_S = 0.1
"""The longest wait of a fetch while the worker has jobs, and the interval at which it then asks leaders that had none."""
FLUSH_POLL_S = 0.01
"""Seconds between checks of whether all acknowledgements are sent."""


class JobPosition(SharePosition):
    """The jobs of one partition that the worker has acquired."""

    def __init__(self, tp: TopicPartition, identity: IdentifiedPartition, lock: HostLock) -> None:
        super().__init__(tp, identity, lock)
        self.leader = -1
        """The node that has locked the jobs."""
        self.locked: dict[Offset, float] = {}
        """For each unfinished job, when its lock was last taken or renewed."""
        self.outcomes: dict[Offset, dict[str, Any]] = {}
        """The acknowledgements to send."""

    @property
    def finished(self) -> bool:
        return not self.locked and not self.outcomes

    def drop(self) -> None:
        self.locked, self.outcomes = {}, {}

    def acknowledge(self, offset: Offset, kind: int, **more: Any) -> None:
        """Note an acknowledgement for the next request."""
        self.outcomes[offset] = {"first_offset": offset, "last_offset": offset, "acknowledge_types": [kind], **more}

    @property
    def only_accepts(self) -> bool:
        """Whether a fetch can carry the acknowledgements. It has no fields for a release's delay."""
        return all(each["acknowledge_types"] == [ACCEPT] for each in self.outcomes.values())

    def batches(self) -> list[dict[str, Any]]:
        """Remove the acknowledgements and return them in order. Adjacent accepted jobs share a batch."""
        found: list[dict[str, Any]] = []
        for offset, batch in sorted(self.outcomes.items()):
            follows = found and found[-1]["last_offset"] == offset - 1
            if follows and found[-1]["acknowledge_types"] == batch["acknowledge_types"] != [RELEASE]:
                found[-1]["last_offset"] = offset
            else:
                found.append(batch)
        self.outcomes = {}
        return found


class JobFetcher(ShareFetcher):
    """The `ShareFetcher` of a worker. It decides each session's next request when the previous one is over."""

    position_class = JobPosition
    positions: dict[TopicPartition, JobPosition]  # type: ignore[assignment]

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.free: Callable[[], int] = int
        """Returns how many more jobs the worker could start."""
        self.deliver: Callable[[JobPosition, list[Message]], object] = lambda _position, _jobs: None
        self._requested: dict[int, int] = {}
        """The jobs that each fetch in flight may bring."""
        self._fetched_at: dict[int, float] = {}
        self._with_jobs: set[int] = set()
        """The leaders whose last response had jobs."""
        self._renewed_at: dict[int, float] = {}
        self._unconfirmed: set[int] = set()
        """The leaders whose request in flight has acknowledgements."""
        self._alarm = Alarm(self._loop, self.pump_soon)

    def _pump(self) -> None:
        self._asked = False
        if self.closed or self._cluster.closed:
            return
        by_leader: dict[int, Any] = self._by_leader()
        for leader, session in self._sessions.items():
            if not session.fetching:
                mine = self._locked_by(leader)
                fetched = by_leader.get(leader, ())
                if any(each.outcomes and not (each.only_accepts and each in fetched) for each in mine):
                    self._begin(session, self._acknowledge(leader))
                elif self._needs_renewal(leader, mine):
                    self._begin(session, self._renew_at(leader))
        self._start_fetches(by_leader)
        for leader, session in self._sessions.items():
            if not session.fetching and any(each.outcomes for each in self._locked_by(leader)):
                self._begin(session, self._acknowledge(leader))
        self._alarm.at(self._loop.now + PROBE_S)

    @property
    def has_sessions(self) -> bool:
        """Whether each leader that was asked has responded, and there is one."""
        return bool(self._sessions) and all(each.epoch for each in self._sessions.values())

    def _locked_by(self, leader: int) -> list[JobPosition]:
        return [each for each in self.positions.values() if each.leader == leader and not each.finished]

    def _begin(self, session: LeaderSession, request: Any) -> None:
        def over(_task: object) -> None:
            session.fetching = False
            self._news()
            self.pump_soon()

        session.fetching = True
        self._loop.background(request).then(over)

    # Fetching.

    def _start_fetches(self, by_leader: dict[int, list[JobPosition]]) -> None:
        """Divide the free handlers among the leaders that had jobs. Each other leader is asked for one job, in turn."""
        now, capacity = self._loop.now, self.free()
        free, with_jobs = capacity - sum(self._requested.values()), self._with_jobs & by_leader.keys()
        idle = capacity >= len(by_leader) and all(each.finished for each in self.positions.values())
        longest_s = self._cluster.settings.fetch_max_wait
        for leader in sorted(by_leader, key=lambda each: self._fetched_at.get(each, 0.0)):
            session = self._sessions.setdefault(leader, LeaderSession())
            if free <= 0 or session.fetching:
                continue
            if leader in with_jobs:
                jobs, wait_s = math.ceil(free / len(with_jobs - self._requested.keys())), 0.0
            elif not with_jobs:
                jobs, wait_s = 1 if len(by_leader) > 1 else free, longest_s if idle else min(PROBE_S, longest_s)
            elif now - self._fetched_at.get(leader, 0.0) >= PROBE_S:
                jobs, wait_s = 1, 0.0
            else:
                continue
            self._requested[leader], self._fetched_at[leader] = min(jobs, MAX_RECORDS_AT_ONCE), now
            free -= self._requested[leader]
            for each in by_leader[leader]:
                if each.leader != leader:
                    each.drop()
                each.leader, each.fetching = leader, True
            self._begin(session, self._fetch_jobs(leader, by_leader[leader], wait_s))

    async def _fetch_jobs(self, leader: int, positions: list[JobPosition], wait_s: float) -> None:
        accepted = {each.identity: each.batches() for each in positions if each.outcomes and each.only_accepts}
        if accepted:
            self._unconfirmed.add(leader)
        rows: list[dict[str, Any]] = []
        try:
            response = await self._acquire(leader, positions, accepted, self._requested[leader], wait_s, ALONE)
            rows = [row for topic in response["responses"] for row in topic["partitions"]]
            codes = {row["acknowledge_error_code"] for row in rows} - {0}
            self._warn([from_kafka(code, f"records of group {self._group!r}") for code in codes])
            usable = not any(row["error_code"] for row in rows)
        except (CancelledByCaller, ClientClosed):
            raise
        except ClientError as failed:
            usable = False
            self._warn([failed] if accepted else [])
            for each in positions:
                self._passed(each, failed)
        finally:
            del self._requested[leader]
            self._unconfirmed.discard(leader)
            for each in positions:
                each.fetching = False
        has_jobs = any(row["acquired_records"] for row in rows)
        (self._with_jobs.add if has_jobs else self._with_jobs.discard)(leader)
        if not usable and not has_jobs:
            self.pump_soon()  # the other leaders may use the free handlers meanwhile
            await self._loop.sleep(PROBE_S if rows else self._cluster.settings.retry_max)

    def _acquired(self, each: Any, data: memoryview, rows: Sequence[dict[str, Any]]) -> None:
        try:
            each.give(data, rows)
            jobs = each.take(NO_LIMIT, mark=True)
        except (InvalidBatch, CorruptRecords) as bad:
            each.error = bad if isinstance(bad, CorruptRecords) else CorruptRecords(f"{each.tp}: {bad}")
            return
        finally:
            each.out = []
        each.locked |= {job.offset: self._loop.now for job in jobs}
        for row in rows:
            for offset in set(range(row["first_offset"], row["last_offset"] + 1)) - each.locked.keys():
                each.acknowledge(offset, ACCEPT)  # compaction has removed its record
        self.deliver(each, jobs)

    # Acknowledging.

    async def _acknowledge(self, leader: int) -> None:
        acknowledgements = {each.identity: each.batches() for each in self._locked_by(leader) if each.outcomes}
        self._unconfirmed.add(leader)
        try:
            self._warn(await self._send(leader, acknowledgements, renew=False))
        finally:
            self._unconfirmed.discard(leader)

    async def _send(self, leader: int, acknowledgements: Acknowledgements, renew: bool) -> list[ClientError]:
        session = self._sessions[leader]
        if not session.epoch:
            for each in self._locked_by(leader):
                each.drop()
            return [CommitFailed("the session with their leader has ended")]
        return await self._send_acknowledgements(leader, session, acknowledgements, renew) if acknowledgements else []

    def _warn(self, errors: Sequence[ClientError]) -> None:
        if errors:
            why = errors[0].text or errors[0].what
            self._cluster.environment.warn(f"finished jobs of group {self._group!r} may run again: {why}")

    def _needs_renewal(self, leader: int, positions: Sequence[JobPosition]) -> bool:
        oldest = min((since for each in positions for since in each.locked.values()), default=self._loop.now)
        return self._loop.now - max(oldest, self._renewed_at.get(leader, 0.0)) >= self._lock_s / RENEWALS

    async def _renew_at(self, leader: int) -> None:
        """Renew the locks that a leader holds. An expired one is forgotten, because it would have the whole request refused."""
        now = self._renewed_at[leader] = self._loop.now
        positions = self._locked_by(leader)
        for each in positions:
            each.locked = {offset: since for offset, since in each.locked.items() if now - since < self._lock_s}
        renewals = {
            each.identity: [
                {"first_offset": at, "last_offset": at, "acknowledge_types": [RENEW]} for at in sorted(each.locked)
            ]
            for each in positions
            if each.locked
        }
        if leader not in self._cluster.metadata.nodes:
            return
        connection = self._cluster.node(leader, self._purpose)
        renews = connection.usable and connection.version(SHARE_ACKNOWLEDGE) >= WITH_RENEWALS
        if renews and not await self._send(leader, renewals, renew=True):
            for each in positions:
                each.locked = dict.fromkeys(each.locked, now)

    async def answer(self, renew: bool = False, but: int = -1) -> list[ClientError]:
        """Do not wait: acknowledgements are sent as soon as possible, and their errors are logged."""
        self.pump_soon()
        return []

    async def release_unstarted(self) -> None:
        """Wait until all is acknowledged. That includes the jobs of fetches in flight, which a stopped worker releases."""
        deadline = self._loop.now + self._cluster.settings.request_timeout
        while not self.closed and self._loop.now < deadline:
            if not (self._requested or self._unconfirmed or any(each.outcomes for each in self.positions.values())):
                return
            self.pump_soon()
            await self._loop.sleep(FLUSH_POLL_S)


class JobConsumer(ShareGroupConsumer):
    """The member of a share group that a `QueueFeed` uses."""

    fetcher_class = JobFetcher

    @property
    def jobs(self) -> JobFetcher:
        assert isinstance(self._shares, JobFetcher)
        return self._shares


class QueueFeed(Feed):
    """The feed of a share group's member."""

    def __init__(self, cluster: Cluster, consumer: JobConsumer, options: FeedOptions) -> None:
        super().__init__(cluster, consumer, options)
        self._fetcher = consumer.jobs
        self._active: set[tuple[IdentifiedPartition, Offset]] = set()
        """The jobs in the backlog."""
        self._fetcher.free = lambda: 0 if self.stopping else options.concurrency - len(self._active)
        self._fetcher.deliver = self._deliver

    @property
    def delivery_limit(self) -> int:
        return self._fetcher.delivery_limit if self._fetcher.delay_max_ms else 0

    def _deliver(self, position: JobPosition, jobs: list[Message]) -> None:
        """A job that comes again while it still runs here, as after a change of leader, is not started twice."""
        self._collect()
        fresh = [job for job in jobs if (position.identity, job.offset) not in self._active]
        self._active.update((position.identity, job.offset) for job in fresh)
        items = [WorkItem(job, position.identity, None) for job in fresh]
        (self.backlog.settled.extend if self.stopping else self.backlog.add)(items)
        self._collect()

    def _has_fetched(self) -> bool:
        return self._fetcher.has_sessions

    def _fill(self) -> bool:
        return bool(self._active)

    def _collect(self) -> None:
        settled = self.backlog.settled
        while settled:
            item = settled.popleft()
            job = item.record
            self._active.remove((item.source, job.offset))
            each = self._fetcher.positions.get(TopicPartition(job.topic, job.partition))
            if each is None or each.identity != item.source or each.locked.pop(job.offset, None) is None:
                self._cluster.environment.warn(
                    f"{job.topic}-{job.partition}, offset {job.offset} may run again: its lock was lost while it ran"
                )
            elif item.finished:
                each.acknowledge(job.offset, ACCEPT)
            else:
                each.acknowledge(
                    job.offset, RELEASE, delay_ms=math.ceil(item.delay * 1000), not_started=not item.started
                )
            self._fetcher.pump_soon()
