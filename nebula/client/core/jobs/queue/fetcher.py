"""A worker on a queue, for `run` and for Celery: it acquires the jobs that `JobScheduler` allows, and acknowledges each
by itself.

A session has one request in flight, so an acknowledgement waits for a fetch that waits for jobs. Therefore fetches wait
only briefly while the worker has jobs. A finished job is accepted again until a leader confirms that, also after
its lock was lost.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import filterfalse, groupby
from operator import attrgetter, countOf
from typing import TYPE_CHECKING, Any

from nebula.client.core.connections.apis import SHARE_ACKNOWLEDGE
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.positions import NO_LIMIT
from nebula.client.core.jobs.backlog import WorkItem
from nebula.client.core.jobs.queue.order import OrderedSlots
from nebula.client.core.jobs.queue.prefetch import PrefetchWindow
from nebula.client.core.jobs.queue.retry_topic import JobRetries
from nebula.client.core.jobs.queue.scheduler import PROBE_S, JobScheduler, JobSession, JobSlots
from nebula.client.core.jobs.source import BUSY_TICK_S, RANK_STEP, Feed, FeedOptions
from nebula.client.core.loop import HostLock
from nebula.client.core.membership.coordinated_group import IdentifiedPartition
from nebula.client.core.records.building import Message
from nebula.client.core.shares.member import ShareGroupConsumer
from nebula.client.core.shares.session import (
    ACCEPT,
    ALONE,
    MAX_RECORDS_AT_ONCE,
    REJECT,
    RELEASE,
    RENEW,
    RENEWALS,
    WITH_OTHERS,
    WITH_RENEWALS,
    Acknowledgements,
    ShareFetcher,
    SharePosition,
    acknowledgement_rows,
)
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError, CorruptRecords, from_kafka
from nebula.errors.words import format_count
from nebula.model import InvalidBatch, Offset, TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.wire import bodies

FLUSH_POLL_S = 0.01
"""Seconds between checks of whether all acknowledgements are sent."""
LEADER_CHECK_S = 0.5
"""The longest time for which a worker with prefetched jobs does not ask their leader, and so would not notice a new
one.
"""
QUIET_TICK_S = 2.0
"""Seconds between the checks of an idle feed that has no `stop` event and no timeout to watch."""
HANDOVER_S = 0.001
"""The longest time for which the next fetch waits until handlers have taken the new jobs. Short jobs have ended by
then, so one request serves all handlers. Otherwise they would stay in two groups that take turns."""
PREFETCH_TICK_S = 0.005
"""Seconds between the checks of a feed with prefetched jobs, so that it fetches more before they run out."""
ACCEPTED: bodies.ShareAcknowledgeRequestAcknowledgementBatches = {"acknowledge_types": [ACCEPT]}
"""The usual acknowledgement. All jobs share this object."""
LOCKS_LOST = errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH, errors.UNKNOWN_TOPIC_ID
_PARTITION = attrgetter("source", "record.topic")
_ACKNOWLEDGING, _FINISHED, _ERROR, _OFFSET = map(attrgetter, ("acknowledging", "finished", "error", "offset"))


class JobPosition(SharePosition):
    """The jobs of one partition that the worker has acquired."""

    def __init__(self, tp: TopicPartition, identity: IdentifiedPartition, lock: HostLock) -> None:
        super().__init__(tp, identity, lock)
        self.leader = -1
        """The node that has locked the jobs."""
        self.locked: dict[Offset, float] = {}
        """For each unfinished job, when its lock was last taken or renewed."""
        self.outcomes: dict[Offset, bodies.ShareAcknowledgeRequestAcknowledgementBatches] = {}
        """The acknowledgements to send."""

    @property
    def finished(self) -> bool:
        return not self.locked and not self.outcomes

    def drop(self) -> None:
        self.locked, self.outcomes = {}, {}

    @property
    def only_accepts(self) -> bool:
        """Whether a fetch can carry the acknowledgements. It has none of Nebula's own fields for them."""
        return countOf(self.outcomes.values(), ACCEPTED) == len(self.outcomes)

    def batches(self) -> list[bodies.ShareAcknowledgeRequestAcknowledgementBatches]:
        """Remove the acknowledgements and return them in order."""
        only_accepts, outcomes, self.outcomes = self.only_accepts, self.outcomes, {}
        if outcomes and only_accepts and (last := max(outcomes)) - (first := min(outcomes)) < len(outcomes):
            return [{"first_offset": first, "last_offset": last, **ACCEPTED}]
        return _joined(outcomes)


def _unfinished_outcome(item: WorkItem) -> bodies.ShareAcknowledgeRequestAcknowledgementBatches:
    if item.rejected:
        return {"acknowledge_types": [REJECT]}
    if item.delay is not None:
        return {"acknowledge_types": [RELEASE], "delay_ms": math.ceil(item.delay * 1000)}
    return {"acknowledge_types": [RELEASE], "not_started": True, "interrupted": item.started}


def _joined(
    outcomes: dict[Offset, bodies.ShareAcknowledgeRequestAcknowledgementBatches],
) -> list[bodies.ShareAcknowledgeRequestAcknowledgementBatches]:
    """Acknowledgement batches, in which adjacent jobs with the same outcome are one."""
    found: list[bodies.ShareAcknowledgeRequestAcknowledgementBatches] = []
    for offset, outcome in sorted(outcomes.items()):
        if (before := outcomes.get(offset - 1)) is outcome or before == outcome:
            found[-1]["last_offset"] = offset
        else:
            found.append({"first_offset": offset, "last_offset": offset, **outcome})
    return found


class JobFetcher(ShareFetcher):
    """The `ShareFetcher` of a worker. `JobScheduler` has it start each session's next request when the previous one is
    over.
    """

    position_class = JobPosition
    accepts_late = True
    positions: dict[TopicPartition, JobPosition]  # type: ignore[assignment]
    _sessions: dict[int, JobSession]  # type: ignore[assignment]
    feed: Any = None
    """The `QueueFeed` that gets the jobs."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.active: dict[tuple[IdentifiedPartition, Offset], WorkItem] = {}
        """The jobs in the backlog."""
        self.waiting: set[WorkItem] = set()
        """The failed ones among them that wait for a retry, and leave their handlers to other jobs."""
        self.sessions: list[JobSession] = []
        self.readable: list[JobSession] = []
        """The sessions that may fetch."""
        self._unconfirmed = defaultdict[IdentifiedPartition, set[Offset]](set)
        """The finished jobs that no leader has confirmed as accepted."""
        self._leaders_accept_late = False
        self._assigned: object = None
        """The positions and their leaders when the sessions last got their partitions."""

    def pump_soon(self) -> None:
        if self.feed is not None and not self.closed:
            self.feed.scheduler.pump_soon()

    @property
    def can_return_jobs(self) -> bool:
        """Whether the leaders are known to take back an unstarted job without counting its delivery."""
        return self.delivery_limit > 0

    @property
    def has_sessions(self) -> bool:
        """Whether each leader that was asked has responded, and there is one."""
        return bool(self._sessions) and all(each.epoch for each in self._sessions.values())

    @property
    def requested(self) -> int:
        """The jobs that the fetches in flight may bring."""
        return sum(each.requested for each in self._sessions.values())

    @property
    def is_idle(self) -> bool:
        """Whether the member has no locks, and nothing to acknowledge."""
        return not any(map(_ACKNOWLEDGING, self.sessions)) and all(map(_FINISHED, self.positions.values()))

    def is_locked(self, item: WorkItem, now: float) -> bool:
        """Whether the member still has a job's lock, as far as it knows. Any thread may call this."""
        each = self.positions.get(item.record[:2])  # type: ignore[call-overload]  # equal to a TopicPartition
        since = None if each is None else each.locked.get(item.record.offset)
        return since is not None and now - since < self._lock_s and self._has_locks(each, item.source)

    def _has_locks(self, position: JobPosition, identity: IdentifiedPartition) -> bool:
        """Whether the position is still that of a job's partition, and its session is connected."""
        if position.identity != identity or position.leader < 0:
            return False
        connection = self._sessions[position.leader].connection
        return connection is not None and connection.closed is None

    def send_before_fetch(self) -> None:
        """Start the requests that a fetch must not delay, and find the sessions that may fetch."""
        leader_of = self._cluster.metadata.leader
        leaders = [None if each.leaving else leader_of(tp) for tp, each in self.positions.items()]
        if -1 in leaders or self._assigned != (self.positions, leaders):
            self._assigned = dict(self.positions), leaders
            self._assign_sessions()
        self.readable, may_fetch = [], self.dead_letters.is_checked and not self.feed.stopping
        for session in self.sessions:
            session.positions = session.assigned
            if not session.fetching:
                self._send_urgent(session)
            if may_fetch and session.positions:
                self.readable.append(session)

    def _assign_sessions(self) -> None:
        """Give each session the partitions of its leader."""
        by_leader: dict[int, Any] = self._by_leader()
        for leader, positions in by_leader.items():
            self._sessions.setdefault(leader, JobSession(self, leader))
            for each in positions:
                if each.leader != leader:
                    each.drop()
                each.leader = leader
        self.sessions = list(self._sessions.values())
        for session in self.sessions:
            session.assigned = by_leader.get(session.leader, [])

    def _send_urgent(self, session: JobSession) -> None:
        if not self._note_late(session):
            self.fetch(session, 0, 0.0, WITH_OTHERS)  # the first request of a session cannot acknowledge
            return
        needs_renewal, due = False, self._loop.now - self._lock_s / RENEWALS
        for each in self._locked_by(session):
            if each.outcomes and not self._can_fetch_carry(session, each) and not self._may_group(each):
                self._begin(session, self._acknowledge(session))
                return
            if each.locked and min(each.locked.values()) <= due:
                needs_renewal = session.renewed_at <= due
        if needs_renewal:
            self._begin(session, self._renew_at(session))

    def _may_group(self, position: JobPosition) -> bool:
        """Whether a partition's acknowledgements may wait for those of further jobs."""
        return self.feed.is_grouping and not self.feed.stopping and position.only_accepts

    def _can_fetch_carry(self, session: JobSession, position: JobPosition) -> bool:
        return position.only_accepts and position in session.positions and self.feed.slots.fetches_all_partitions

    def send_after_fetch(self) -> None:
        """Send the acknowledgements that no fetch has taken. Without any, the request checks that the leader is the
        same.
        """
        for session in self.sessions:
            for each in () if session.fetching else self._locked_by(session):
                must_check = self.feed.slots.prefetches and self._loop.now - session.asked_at >= LEADER_CHECK_S
                if must_check or (each.outcomes and not self._may_group(each)):
                    self._begin(session, self._acknowledge(session))
                    break

    def _locked_by(self, session: JobSession) -> list[JobPosition]:
        """The partitions in which the session's leader has locked jobs, or is to get acknowledgements."""
        return [
            each for each in self.positions.values() if (each.locked or each.outcomes) and each.leader == session.leader
        ]

    def _begin(self, session: JobSession, request: Any) -> None:
        def over(_task: object) -> None:
            session.fetching = False
            self._news()
            self.pump_soon()

        session.fetching, session.asked_at = True, self._loop.now
        self._loop.background(request).then(over)

    def _passed(self, each: SharePosition, error: ClientError) -> None:
        if error.kafka_code in LOCKS_LOST:
            each.drop()
        super()._passed(each, error)

    def _lose_session(self, leader: int) -> None:
        for each in self._locked_by(self._sessions[leader]):
            each.drop()

    # Fetching.

    def fetch(self, session: JobSession, jobs: int, wait_s: float, last_tries: int) -> None:
        """Start a fetch, which carries the leader's accepted jobs."""
        session.requested, session.fetched_at = min(jobs, MAX_RECORDS_AT_ONCE), self._loop.now
        for each in session.positions:
            each.fetching = True
        if wait_s > PROBE_S and (self.active or any(self._unconfirmed[each.identity] for each in session.positions)):
            wait_s = min(wait_s, PROBE_S)  # even without their locks, these jobs must be accepted soon
        wait_s = min(wait_s, self._cluster.settings.fetch_max_wait)
        session.due_at = self._loop.now + wait_s
        self._begin(session, self._fetch_jobs(session, session.positions, wait_s, last_tries))

    async def _fetch_jobs(self, session: JobSession, positions: list[JobPosition], wait_s: float, mode: int) -> None:
        accepted = {each.identity: each.batches() for each in positions if each.outcomes and each.only_accepts}
        session.acknowledging, requested = bool(accepted), session.requested
        rows: list[bodies.ShareFetchResponsePartitions] = []
        try:
            response = await self._acquire(session.leader, positions, accepted, requested, wait_s, mode)
            rows = [row for topic in response["responses"] for row in topic["partitions"]]
            self._leaders_accept_late = response.get("accepts_late", False)
            codes = {
                IdentifiedPartition(topic["topic_id"], row["partition_index"]): row["acknowledge_error_code"]
                for topic in response["responses"]
                for row in topic["partitions"]
            }
            self._confirm(accepted, codes)
            usable = not any(row["error_code"] for row in rows)
        except (CancelledByCaller, ClientClosed):
            raise
        except ClientError as failed:
            usable = False
            for each in positions:
                self._passed(each, failed)
        finally:
            session.requested, session.acknowledging = 0, False
            for each in positions:
                each.fetching = False
        jobs = sum([each["last_offset"] + 1 - each["first_offset"] for row in rows for each in row["acquired_records"]])
        has_jobs = jobs > 0
        if requested or not usable:
            session.had_jobs, session.has_backlog = has_jobs, bool(session.had_jobs) and 0 < requested <= jobs
        if has_jobs:
            session.fetched_at = self._loop.now  # a fetch that has waited has had its turn only now
        session.has_last_try = mode == ALONE and session.last_try and has_jobs
        if not usable and not has_jobs:
            self.pump_soon()  # the other leaders may use the free handlers meanwhile
            await self._loop.sleep(PROBE_S if rows else self._cluster.settings.retry_max)

    def _acquired(self, leader: int, each: Any, row: bodies.ShareFetchResponsePartitions) -> None:
        try:
            each.give(row)
            jobs = each.take(NO_LIMIT, mark=True)
        except (InvalidBatch, CorruptRecords) as bad:
            each.error = bad if isinstance(bad, CorruptRecords) else CorruptRecords(f"{each.tp}: {bad}")
            return
        finally:
            ranges, each.out = each.out, []
        self.feed.collect()
        # A stalled process reads the response late, when the locks may have expired.
        since, finished = min(self._loop.now, self._sessions[leader].due_at), self._unconfirmed[each.identity]
        if finished:
            jobs = [job for job in jobs if job.offset not in finished]
        each.locked |= dict.fromkeys(map(_OFFSET, jobs), since)
        for first, end in ranges:
            for offset in filterfalse(each.locked.__contains__, range(first, end)):
                each.outcomes[offset] = ACCEPTED  # it has finished here already, or compaction has removed its record
        self.feed.deliver(each, jobs)

    # Acknowledging.

    def settle(self, items: Iterable[WorkItem]) -> None:
        """Acknowledge jobs that have left the backlog. Only its own failure counts as a job's delivery."""
        expired = self._loop.now - self._lock_s
        for (identity, topic), neighbors in groupby(items, _PARTITION):
            each = self.positions.get(TopicPartition(topic, identity[1]))
            has_locks, unconfirmed = each is not None and self._has_locks(each, identity), self._unconfirmed[identity]
            for item in neighbors:
                offset = item.record.offset
                if item.finished:
                    unconfirmed.add(offset)
                if each is not None and each.locked.pop(offset, expired) > expired and has_locks:
                    each.outcomes[offset] = ACCEPTED if item.finished else _unfinished_outcome(item)
        self.pump_soon()

    def _note_late(self, session: JobSession) -> bool:
        """Accept the finished jobs whose acknowledgement or lock was lost. False: the session must be opened first."""
        for each in session.positions:
            if not (unconfirmed := self._unconfirmed[each.identity]):
                continue
            late = unconfirmed.difference(each.outcomes)
            if late and not self._leaders_accept_late:
                self._give_up(each.identity, late)
            elif late and not session.epoch:
                return False
            elif late and self._loop.now - session.accepted_late_at >= PROBE_S:
                for offset in late:
                    each.outcomes[offset] = ACCEPTED | {"lock_lost": True}
        return True

    def _give_up(self, partition: IdentifiedPartition, offsets: set[Offset]) -> None:
        self._cluster.environment.warn(
            f"{format_count(len(offsets), 'finished job')} of group {self._group!r} may run again: "
            "no leader has confirmed the acknowledgement"
        )
        self._unconfirmed[partition] -= offsets

    async def _acknowledge(self, session: JobSession) -> None:
        await self._send(session, {each.identity: each.batches() for each in self._locked_by(session)})

    async def _send(self, session: JobSession, acknowledgements: Acknowledgements, renew: bool = False) -> bool:
        """Send a ShareAcknowledge. Returns whether the leader has applied all of it."""
        if not session.epoch:
            self._lose_session(session.leader)
            return False
        if any("lock_lost" in batch for batches in acknowledgements.values() for batch in batches):
            session.accepted_late_at = self._loop.now
        body: bodies.ShareAcknowledgeRequest = {"is_renew_ack": renew, "topics": acknowledgement_rows(acknowledgements)}
        session.acknowledging = True
        try:
            response = await self._ask(session.leader, session, SHARE_ACKNOWLEDGE, body, 0.0)
        except ClientError:
            return False
        finally:
            session.acknowledging = False
        codes = {
            IdentifiedPartition(topic["topic_id"], row["partition_index"]): row["error_code"]
            for topic in response["responses"]
            for row in topic["partitions"]
        }
        return self._confirm(acknowledgements, codes)

    def _confirm(self, sent: Acknowledgements, codes: dict[IdentifiedPartition, int]) -> bool:
        """Note a leader's error codes for acknowledgements. Returns whether it has applied all."""
        for partition, batches in sent.items():
            for batch in batches:
                # INVALID_REQUEST: the records are not in this leader's log, so it would never accept them.
                is_final = codes.get(partition, 0) in (0, errors.INVALID_REQUEST if "lock_lost" in batch else 0)
                if is_final and batch["acknowledge_types"] == [ACCEPT]:
                    self._unconfirmed[partition].difference_update(
                        range(batch["first_offset"], batch["last_offset"] + 1)
                    )
        if not any(codes.values()):
            return True
        for each in self.positions.values():
            if (code := codes.get(each.identity)) in LOCKS_LOST:
                self._passed(each, from_kafka(code, f"acknowledging jobs of {each.tp} for group {self._group!r}"))
        return False

    async def _renew_at(self, session: JobSession) -> None:
        """Renew the locks that a leader holds.
        An expired one is forgotten, because it would have the whole request refused."""
        now = session.renewed_at = self._loop.now
        positions = self._locked_by(session)
        for each in positions:
            each.locked = {offset: since for offset, since in each.locked.items() if now - since < self._lock_s}
        renewal: bodies.ShareAcknowledgeRequestAcknowledgementBatches = {"acknowledge_types": [RENEW]}
        renewals = {each.identity: _joined(dict.fromkeys(each.locked, renewal)) for each in positions if each.locked}
        if not renewals or session.leader not in self._cluster.metadata.nodes:
            return
        connection = self._cluster.node(session.leader, self._purpose)
        renews = connection.usable and connection.version(SHARE_ACKNOWLEDGE) >= WITH_RENEWALS
        if renews and await self._send(session, renewals, renew=True):
            for each in positions:
                each.locked = dict.fromkeys(each.locked, now)

    async def answer(self, renew: bool = False, but: int = -1) -> list[ClientError]:
        """Do not wait: acknowledgements are sent as soon as possible."""
        self.pump_soon()
        return []

    async def release_unstarted(self) -> None:
        """Wait until all is acknowledged.
        That includes the jobs of fetches in flight, which a stopped worker releases."""
        deadline = self._loop.now + self._cluster.settings.request_timeout
        while not self.closed and self._loop.now < deadline:
            unconfirmed = any(self._unconfirmed[each.identity] for each in self.positions.values())
            if self.is_idle and not self.requested and not unconfirmed:
                break
            self.pump_soon()
            await self._loop.sleep(FLUSH_POLL_S)
        for partition, offsets in self._unconfirmed.items():
            if offsets:
                self._give_up(partition, offsets)


class JobConsumer(ShareGroupConsumer):
    """The member of a share group that a `QueueFeed` uses."""

    fetcher_class = JobFetcher

    @property
    def jobs(self) -> JobFetcher:
        assert isinstance(self._shares, JobFetcher)
        return self._shares

    def raise_errors(self) -> None:
        """Do what `poll` does for a member whose records go to a backlog. :raises ClientError: reading has failed."""
        self._check()
        self.polled_at = self._loop.now
        if any(map(_ERROR, self._shares.positions.values())):
            self.poll(0, mark=False)

    def _idle_too_long(self) -> bool:
        """A worker limits each job's time instead."""
        return False

    def _lose(self) -> None:
        """The group removes a member that is blocked for long, but its locks last.
        So it keeps its jobs, and fetches no more until it has joined again."""
        held = self.jobs.positions
        super()._lose()
        if self.jobs.may_block:
            self.jobs.positions = held
            for each in held.values():
                each.leaving = True


class QueueFeed(Feed):
    """The feed of a share group's member."""

    consumer: JobConsumer

    def __init__(self, cluster: Cluster, consumer: JobConsumer, options: FeedOptions, scheduler: JobScheduler) -> None:
        super().__init__(cluster, consumer, options)
        self.fetcher, self.scheduler = consumer.jobs, scheduler
        self.fetcher.feed = self
        self.slots = options.slots or (
            JobSlots(self._capacity) if options.ranks is None else OrderedSlots(self._capacity, options.ranks)
        )
        self.slots.prefetches |= options.prefetch > 0
        self._window = PrefetchWindow(options.prefetch, self.backlog) if options.prefetch else None
        self.is_grouping = False
        """Whether fetches and acknowledgements wait until more jobs have finished."""
        self._handed_over_by = -math.inf
        self.retries: JobRetries | None = None
        """The keeper of failed jobs; None with Celery, which has its own retries."""
        scheduler.workers.setdefault(self.slots, []).append(self.fetcher)
        self.fetcher.may_block = self.slots.may_block
        self.fetcher.dead_letters.check_soon()
        self.on_delivery: Callable[[list[WorkItem]], object] = len
        """Called with the jobs that were added to the backlog."""
        if options.must_stop is bool and options.idle_timeout is None:
            self._idle_tick_s = QUIET_TICK_S

    def _capacity(self) -> int:
        if self.is_grouping:
            return 0
        return self._free_handlers() + (self._window.size + self._window.expected_starts if self._window else 0)

    def _free_handlers(self) -> int:
        """The handlers without a job; negative if jobs wait."""
        return self.options.concurrency - len(self.fetcher.active) + len(self.fetcher.waiting)

    @property
    def delivery_limit(self) -> int:
        return self.fetcher.delivery_limit if self.fetcher.delay_max_ms else 0

    def may_start(self, item: WorkItem, now: float) -> bool:
        """Whether the job's lock has lasted since its delivery."""
        is_current = self.fetcher.active.get((item.source, item.record.offset)) is item and not item.relocked
        return is_current and self.fetcher.is_locked(item, now)

    def deliver(self, position: JobPosition, jobs: list[Message]) -> None:
        """Add fetched jobs to the backlog, and return those to the queue for which the worker has no place.
        A job that comes again while it is still here, as after a change of leader, is not started twice."""
        active, identity, items = self.fetcher.active, position.identity, []
        wanted = len(jobs)
        if self.stopping:
            wanted = 0
        elif self.options.slots is None and self.fetcher.can_return_jobs:
            wanted = max(0, self._free_handlers() + self.options.prefetch)
        for job in jobs:
            if (known := active.setdefault((identity, job.offset), item := WorkItem(job, identity, None))) is item:
                items.append(item)
            else:
                known.relocked = True
        if self.options.ranks is not None:
            for item in items:
                item.number = self.options.ranks.get(position.tp.topic, 0) * RANK_STEP
        if self.retries is not None and position.tp.topic == self.retries.topic.name:
            for item in items:
                self.retries.restore(item)
        self.slots.note_jobs()
        if self._window is not None:
            self._window.note_delivery(len(items) > wanted, self._loop.now)
        self.backlog.add(items[:wanted])
        self.backlog.settled.extend(items[wanted:])
        self.collect()
        self._handed_over_by = self._loop.now + HANDOVER_S if self._free_handlers() > 0 else -math.inf
        self.on_delivery(items)

    def _has_fetched(self) -> bool:
        return self.fetcher.has_sessions and (self.retries is None or self.retries.topic.is_checked)

    def _resume(self, item: WorkItem) -> None:
        self.fetcher.waiting.discard(item)
        super()._resume(item)

    def _fill(self) -> bool:
        fetcher, now = self.fetcher, self._loop.now
        self.consumer.raise_errors()
        if self._window is not None:
            self._window.drop_overdue(fetcher.active.values(), now)
            self.collect()
        if self._window is not None and self._window.size:
            self.is_grouping = self._window.may_delay_requests(now)
        else:
            self.is_grouping = now < self._handed_over_by and self.backlog.ready > 0
        if self.is_grouping and now < self._handed_over_by:
            self._tick.by(self._handed_over_by)
        fetcher.pump_soon()
        return bool(fetcher.active)

    def _busy_tick_s(self) -> float:
        return PREFETCH_TICK_S if self._window is not None and self.backlog.ready else BUSY_TICK_S

    def collect(self) -> None:
        settled, fetcher, finished = self.backlog.settled, self.fetcher, 0
        if settled:
            items = [settled.popleft() for _ in range(len(settled))]
            for item in items:
                del fetcher.active[item.source, item.record.offset]
            if fetcher.waiting:
                fetcher.waiting.difference_update(items)
            fetcher.settle(items)
            finished = sum(map(_FINISHED, items))
        if self._window is not None and fetcher.can_return_jobs:
            self._window.note_finished(finished, self._loop.now)

    def _interrupt(self, running: list[WorkItem]) -> None:
        self.fetcher.settle(running)
