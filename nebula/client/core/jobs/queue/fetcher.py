"""The requests of a queue's member: it acquires the jobs that `JobScheduler` allows, and acknowledges each one.

A session has one request in flight, so an acknowledgement waits behind a fetch that waits for jobs. Therefore fetches
wait only briefly while the worker has jobs. A finished job is accepted again until a leader confirms that, even after
its lock was lost. `running_locks` has the rules for the jobs that are still running.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import filterfalse, groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, cast

from nebula.client.core.connections.apis import SHARE_ACKNOWLEDGE, SHARE_FETCH, ApiKey, Body
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.outage import Outage
from nebula.client.core.jobs.job import FINISHED
from nebula.client.core.jobs.queue.acknowledgements import (
    ACCEPTED,
    JobKey,
    JobPosition,
    QueueJob,
    joined,
    unfinished_acknowledgement,
)
from nebula.client.core.jobs.queue.dead_letter_topic import QueueDeadLetters
from nebula.client.core.jobs.queue.next_jobs import MAX_UNSTORED_S, NextJobsSender
from nebula.client.core.jobs.queue.running_locks import LEADER_CHECK_S, RunningJobs, RunningLocks, running_rows
from nebula.client.core.jobs.queue.scheduler import PROBE_S, JobScheduler
from nebula.client.core.jobs.queue.session import (
    ACCEPT,
    ALONE,
    LIMITED_ALONE_WAIT_S,
    MAX_RECORDS_AT_ONCE,
    RENEW,
    RENEWALS,
    STRICT,
    WITH_OTHERS,
    WITH_RENEWALS,
    Acknowledgements,
    JobSession,
    acknowledgement_rows,
    forgotten_rows,
)
from nebula.client.core.membership.coordinated_group import CoordinatedMembership, IdentifiedPartition
from nebula.client.core.records.building import Message, SharedMessage, delivered, read
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError, CorruptRecords, ServerError, from_kafka
from nebula.errors.words import format_count
from nebula.model import Buffer, InvalidBatch, Offset, TopicPartition
from nebula.records.batch import valid_prefix
from nebula.wire import errors
from nebula.wire.queue_restrictions import IS_LIMITED, LACKS_SLOTS

if TYPE_CHECKING:
    from nebula.client.core.jobs.queue.source import QueueSource
    from nebula.wire import bodies

RESEND_AFTER_S = 2 * MAX_UNSTORED_S
"""The age of a job from which its acknowledgement no longer waits for a NextJobs request to have it stored."""
LOCKS_LOST = errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH, errors.UNKNOWN_TOPIC_ID
_PARTITION = attrgetter("partition", "record.topic")
_ACKNOWLEDGING, _FINISHED, _OFFSET = map(attrgetter, ("acknowledging", "finished", "offset"))


class JobFetcher:
    """The `Fetcher` of a share group. `JobScheduler` starts each session's next request when the previous one ends."""

    source: QueueSource
    uses_next_jobs = False
    """Whether the worker wants NextJobs, whose acknowledgements a later response confirms."""
    may_block = False
    """Whether a job can block the client's thread, so that the member needs long locks."""
    _scheduler: JobScheduler | None = None
    """The scheduler; None until `attach`. No request is made before that."""

    def __init__(
        self, cluster: Cluster, name: str, member: CoordinatedMembership, news: Callable[[], None], outage: Outage
    ) -> None:
        self._cluster, self._loop, self._purpose = cluster, cluster.loop, f"share {name}"
        self._member, self._group, self._news, self._outage = member, member.coordinator.group, news, outage
        self._sessions: dict[int, JobSession] = {}
        self.closed = self._refreshing = False
        self._lock_s = 30.0
        """The acquisition lock timeout: how long a leader waits for an acknowledgement."""
        self.positions: dict[TopicPartition, JobPosition] = {}
        self.delay_max_ms = 0
        """The longest delay with which the brokers take a record back; 0 if they know no delays."""
        self.delivery_limit = 0
        """The group's share.delivery.count.limit; 0 if the brokers do not report it.
        Those count every release as a delivery."""
        self.pause_end_ms = 0
        """The end of the queue's latest pause, according to the latest fetch; 0 if there was none."""
        self.tolerate: Callable[[str, ClientError], bool] = lambda _topic, _error: False
        """Returns whether the member continues after this error of a topic, although it is not retriable."""
        self.dead_letters = QueueDeadLetters(cluster, member, self)
        self.on_acknowledged: Callable[[Acknowledgements, Mapping[IdentifiedPartition, int]], None] | None = None
        """Called with the acknowledgements of each ShareFetch and ShareAcknowledge, and the leader's error codes."""
        self.active: dict[JobKey, QueueJob] = {}
        """The jobs in the backlog."""
        self.waiting: set[QueueJob] = set()
        """The failed ones among them that wait for a retry, and leave their handlers to other jobs."""
        self.sessions: list[JobSession] = []
        self.readable: list[JobSession] = []
        """The sessions that may fetch."""
        self.unconfirmed = defaultdict[IdentifiedPartition, set[Offset]](set)
        """The finished jobs that no leader has confirmed as accepted."""
        self.senders: dict[int, NextJobsSender] = {}
        """The sender for each leader whose latest ShareFetch response has allowed NextJobs."""
        self.running_locks = RunningLocks(self._cluster, self)
        self._leaders_accept_late = False
        self._assigned: object = None
        """The positions and their leaders when the sessions last got their partitions."""

    def attach(self, source: QueueSource, scheduler: JobScheduler) -> None:
        """Begin to fetch jobs for `source`."""
        self.source, self._scheduler, self.may_block = source, scheduler, source.slots.may_block
        scheduler.workers.setdefault(source.slots, []).append(self)

    def pump_soon(self) -> None:
        if self._scheduler is not None and not self.closed:
            self._scheduler.pump_soon()

    def close(self) -> None:
        self.closed = True
        self.end_sessions()

    def end_sessions(self) -> None:
        """End the sessions by closing their connections. Unfinished jobs go to other members."""
        for session in self._sessions.values():
            session.keep_open(None)
            session.reset()
        self._cluster.drop([self._purpose])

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

    def is_locked(self, job: QueueJob, now: float) -> bool:
        """Whether the member still has a job's lock, as far as it knows. Any thread may call this."""
        position = self.positions.get(job.record[:2])  # type: ignore[call-overload]  # equal to a TopicPartition
        since = None if position is None else position.locked.get(job.record.offset)
        return since is not None and now - since < self._lock_s and self._has_locks(position, job.partition)

    def _has_locks(self, position: JobPosition, identity: IdentifiedPartition) -> bool:
        """Whether the position is still that of a job's partition, and its session is connected."""
        if position.identity != identity or position.leader < 0:
            return False
        connection = self._sessions[position.leader].connection
        return connection is not None and connection.closed is None

    def send_before_fetch(self) -> None:
        """Start the requests that a fetch must not delay, and find the sessions that may fetch."""
        leader_of = self._cluster.metadata.leader
        leaders = [None if each.leaving or each.paused else leader_of(tp) for tp, each in self.positions.items()]
        if -1 in leaders or self._assigned != (self.positions, leaders):
            self._assigned = dict(self.positions), leaders
            self._assign_sessions()
        if None in leaders:
            self._follow_leaders(each for each in self.running_locks.needed_positions() if each.leaving or each.paused)
        self.readable, may_fetch = [], not (self.dead_letters.delays_fetches or self.source.is_stopping)
        for session in self.sessions:
            session.positions = session.assigned
            if not session.fetching:
                self._send_urgent(session)
            if not session.epoch and session.lingering is not None and not self._needed_at(session):
                session.keep_open(None)
            if may_fetch and session.positions:
                self.readable.append(session)

    def _assign_sessions(self) -> None:
        """Give each session the partitions of its leader."""
        by_leader = self._follow_leaders(each for each in self.positions.values() if not (each.leaving or each.paused))
        for session in self.sessions:
            session.assigned = by_leader.get(session.leader, [])

    def _follow_leaders(self, positions: Iterable[JobPosition]) -> dict[int, list[JobPosition]]:
        """Move partitions to the sessions of their present leaders, and return them by leader.
        Unknown leaders are looked up."""
        by_leader: dict[int, list[JobPosition]] = {}
        for each in positions:
            by_leader.setdefault(self._cluster.metadata.leader(each.tp), []).append(each)
        if by_leader.pop(-1, None) and not self._refreshing:
            self._refreshing = True
            self._loop.background(self._refresh())
        for leader, led in by_leader.items():
            session = self._sessions.setdefault(leader, JobSession(self, leader))
            if moved := [each for each in led if each.leader != leader]:
                for each in moved:
                    each.drop()
                    each.leader = leader
                session.reclaim_at = -math.inf
                self._end_long_wait(session)
        self.sessions = list(self._sessions.values())
        return by_leader

    async def _refresh(self) -> None:
        try:
            await self._cluster.refresh({tp.topic for tp in self.positions})
        except ClientError as failed:
            self._outage.failed(f"group {self._group}", failed)
        else:
            metadata = self._cluster.metadata
            for tp in list(self.positions):
                known = metadata.topics.get(tp.topic)
                deleted = known is None or known.error == errors.UNKNOWN_TOPIC_OR_PARTITION
                if not deleted and metadata.leader(tp) < 0:
                    self._outage.failed(tp, from_kafka(errors.LEADER_NOT_AVAILABLE, f"{tp} has no leader right now"))
        await self._loop.sleep(self._cluster.settings.retry_first * 5)
        self._refreshing = False
        self.pump_soon()

    def _end_long_wait(self, session: JobSession) -> None:
        """Give up a fetch that began while the worker was idle, if it would keep jobs from being reclaimed in time."""
        is_waiting = session.requested and session.due_at - self._loop.now > LEADER_CHECK_S
        if is_waiting and session.lingering is not None and self._needed_at(session):
            session.lingering.close()

    def _needed_at(self, session: JobSession) -> list[JobPosition]:
        """The partitions in which the session's leader is to lock or accept jobs."""
        return [each for each in self.running_locks.needed_positions() if each.leader == session.leader]

    def _send_urgent(self, session: JobSession) -> None:
        if session.epoch and session.connection is not None and session.connection.closed is not None:
            session.reset()  # before a new connection makes its locks seem valid
            self._lose_session(session.leader)
        running = self.running_locks.due(session) if self._loop.now >= session.reclaim_at else None
        if not self._queue_late_acceptances(session) or (running and not session.epoch):
            self.fetch(session, 0, 0.0, WITH_OTHERS)  # the first request of a session cannot acknowledge
            return
        if running:
            self._begin(session, self._reclaim(session, running))
            return
        needs_renewal, due = False, self._loop.now - self._lock_s / RENEWALS
        for each in self._locked_by(session):
            if each.unstored and self._loop.now - each.oldest_start >= RESEND_AFTER_S:
                each.resend_unstored()
            if each.outcomes and not self._can_fetch_carry(session, each) and not self._may_group(each):
                self._begin(session, self._acknowledge(session))
                return
            if each.locked and min(each.locked.values()) <= due:
                needs_renewal = session.renewed_at <= due
        if needs_renewal:
            self._begin(session, self._renew_at(session))

    def _may_group(self, position: JobPosition) -> bool:
        """Whether a partition's acknowledgements may wait for those of further jobs."""
        return self.source.is_delaying_requests and not self.source.is_stopping and position.only_accepts

    def _can_fetch_carry(self, session: JobSession, position: JobPosition) -> bool:
        return position.only_accepts and position in session.positions and self.source.slots.fetches_all_partitions

    def send_after_fetch(self) -> None:
        """Send the acknowledgements that no fetch has carried, or an empty request that checks the leader."""
        for session in self.sessions:
            for each in () if session.fetching else self._locked_by(session):
                must_check = self.source.slots.prefetches and self._loop.now - session.asked_at >= LEADER_CHECK_S
                if must_check or (each.outcomes and not self._may_group(each)):
                    self._begin(session, self._acknowledge(session))
                    break

    def _locked_by(self, session: JobSession) -> list[JobPosition]:
        """The partitions in which the session's leader has locked jobs, or is to get acknowledgements."""
        return [
            each
            for each in self.positions.values()
            if (each.locked or each.outcomes or each.unstored) and each.leader == session.leader
        ]

    def _begin(self, session: JobSession, request: Any) -> None:
        session.fetching, session.asked_at = True, self._loop.now
        self._loop.background(request).then(lambda _task: self.end_request(session))

    def end_request(self, session: JobSession) -> None:
        """Have new jobs started, and the session's next request sent."""
        session.fetching = False
        self._news()
        self.pump_soon()

    def fail_session(self, session: JobSession, error: ClientError) -> None:
        """End a session whose connection was lost during NextJobs."""
        session.reset()
        session.requested, session.acknowledging, session.had_jobs, session.has_backlog = 0, False, False, False
        self._lose_session(session.leader)
        if not isinstance(error, ClientClosed):
            for each in session.positions:
                self._handle_failure(each, error)
        self.end_request(session)

    def _handle_failure(self, each: JobPosition, error: ClientError) -> None:
        if error.kafka_code in LOCKS_LOST:
            each.drop()
            for session in self.sessions:
                session.reclaim_at = min(session.reclaim_at, self._loop.now + PROBE_S)
        if error.retriable or isinstance(error, ServerError) or self.tolerate(each.tp.topic, error):
            self._cluster.metadata.lost(each.tp)
            self._outage.failed(each.tp, error)
        else:
            each.error = error

    def _lose_session(self, leader: int) -> None:
        session, metadata = self._sessions[leader], self._cluster.metadata
        session.reclaim_at = -math.inf
        for each in self._locked_by(session):
            each.drop()
        for each in self._needed_at(session):
            if metadata.leader(each.tp) == leader:
                metadata.lost(each.tp)

    async def _ask[RequestT: (bodies.ShareFetchRequest, bodies.ShareAcknowledgeRequest), ResponseT: Body](
        self, session: JobSession, key: ApiKey[RequestT, ResponseT], body: RequestT, wait_s: float = 0.0
    ) -> ResponseT:
        """Send a session's next request. :raises ClientError: it failed, and the session has ended."""
        body["group_id"], body["member_id"] = self._group, self._member.member
        body["share_session_epoch"] = session.epoch
        connection = None
        try:
            session.connection = connection = self._cluster.node(session.leader, self._purpose)
            connection.outlasts_blocking = self.may_block
            timeout = self._cluster.settings.request_timeout + wait_s
            response = (await connection.call(key, body, timeout)).body
            if response["error_code"]:
                raise from_kafka(
                    response["error_code"], f"group {self._group!r}: {response['error_message'] or 'rejected'}"
                )
            session.advance()
            if (restrictions := response.get("restrictions", 0)) or session.restrictions:
                session.restrictions = restrictions
                self.source.restrict(restrictions)
            return response
        except ClientError:
            session.reset()
            if connection is not None:
                connection.close()  # that ends the session, so other members get its records at once
            self._lose_session(session.leader)
            raise

    # Fetching.

    def fetch(self, session: JobSession, jobs: int, wait_s: float, last_tries: int) -> None:
        """Start a fetch, which carries the leader's accepted jobs."""
        if session.restrictions & LACKS_SLOTS and wait_s and any(each.locked for each in session.positions):
            # A waiting fetch would delay the acknowledgements that free the slots for which it waits.
            if self._loop.now - session.fetched_at < PROBE_S and not any(each.outcomes for each in session.positions):
                return
            wait_s = 0.0
        session.requested, session.fetched_at = min(jobs, MAX_RECORDS_AT_ONCE), self._loop.now
        sender, is_plain = self.senders.get(session.leader), jobs > 0 and not wait_s and last_tries == WITH_OTHERS
        if sender is not None and is_plain and sender.start_turn(session.requested, len(self.sessions) > 1):
            return
        self.senders.pop(session.leader, None)
        for each in session.positions:
            each.fetching = True
        if wait_s > PROBE_S and (self.active or any(self.unconfirmed[each.identity] for each in session.positions)):
            wait_s = min(wait_s, PROBE_S)  # even without their locks, these jobs must be accepted soon
        wait_s = min(wait_s, self._cluster.settings.fetch_max_wait)
        session.due_at = self._loop.now + wait_s
        self._begin(session, self._fetch_jobs(session, session.positions, wait_s, last_tries))

    async def _fetch_jobs(self, session: JobSession, positions: list[JobPosition], wait_s: float, mode: int) -> None:
        accepted = {
            each.identity: each.batches()
            for each in positions
            if (each.outcomes or each.unstored) and each.only_accepts
        }
        session.acknowledging, requested = bool(accepted), session.requested
        rows: list[bodies.ShareFetchResponsePartitions] = []
        is_steady = session.has_backlog and not wait_s and mode == WITH_OTHERS
        next_jobs = self.uses_next_jobs and is_steady and self._loop.now >= session.next_jobs_from
        pause_s = PROBE_S
        try:
            response = await self._acquire(session, positions, accepted, wait_s, mode, next_jobs)
            if session.is_new:
                session.reclaims = response.get("reclaims", False)
                session.keep_open(session.connection if session.reclaims and not self.closed else None)
            if next_jobs and response.get("next_jobs") and not session.last_try:
                self.senders[session.leader] = NextJobsSender(self._loop, self, session, positions)
            rows = [row for topic in response["responses"] for row in topic["partitions"]]
            self._leaders_accept_late = response.get("accepts_late", False)
            self._confirm(accepted, _error_codes(response, "acknowledge_error_code"))
            usable = not any(row["error_code"] for row in rows)
        except CancelledByCaller, ClientClosed:
            raise
        except ClientError as failed:
            usable = False
            if not (failed.retriable and self._needed_at(session)):  # a leader that returns waits only briefly for it
                pause_s = self._cluster.settings.retry_max
            for each in positions:
                self._handle_failure(each, failed)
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
            await self._loop.sleep(pause_s)

    async def _acquire(
        self,
        session: JobSession,
        positions: Sequence[JobPosition],
        accepted: Acknowledgements,
        wait_s: float,
        last_tries: int,
        next_jobs: bool,
    ) -> bodies.ShareFetchResponse:
        """Send one ShareFetch, take its records, and return its response. :raises ClientError: it failed."""
        records, settings = session.requested, self._cluster.settings
        if last_tries == ALONE and session.restrictions & IS_LIMITED:
            wait_s = LIMITED_ALONE_WAIT_S
        else:
            wait_s = self._outage.limit_wait(wait_s)
        by_identity = {each.identity: each for each in positions}
        rows = {
            identity: accepted.get(identity, [])
            for identity in by_identity
            if identity not in session.known or accepted.get(identity)
        }
        body: bodies.ShareFetchRequest = {
            "max_wait_ms": int(wait_s * 1000),
            "min_bytes": 1,
            "max_bytes": settings.fetch_max_bytes,
            "last_tries": last_tries,
            "read_committed": settings.isolation == "read_committed",
            "is_worker": True,
            "accepts_late": True,
            "may_block": self.may_block,
            "max_records": records,
            "batch_size": records,
            "share_acquire_mode": STRICT,
            "is_renew_ack": False,
            "topics": cast("list[bodies.ShareFetchRequestTopics]", acknowledgement_rows(rows)),
            "forgotten_topics_data": forgotten_rows(session.known - by_identity.keys()),
        }
        if next_jobs:
            body["next_jobs"] = True
        if not session.epoch:
            body["reclaims"] = True
        response = await self._ask(session, SHARE_FETCH, body, wait_s)
        session.known = set(by_identity)
        if records or response.get("probed"):
            session.last_try = response.get("last_try", False)
        self.delay_max_ms, self.delivery_limit = response.get("delay_max_ms", 0), response.get("delivery_limit", 0)
        self._lock_s = response["acquisition_lock_timeout_ms"] / 1000 or self._lock_s
        self.pause_end_ms = response.get("pause_end_ms", 0)
        if response.get("no_dead_letter_topic") or (session.last_try and not self.dead_letters.is_checked):
            self.dead_letters.check_soon()
        for topic in response["responses"]:
            for row in topic["partitions"]:
                each = by_identity.pop(IdentifiedPartition(bytes(topic["topic_id"]), row["partition_index"]), None)
                if each is not None and each is self.positions.get(each.tp):
                    self._take(session, each, row)
        for each in by_identity.values():  # a response omits the partitions that have neither records nor an error
            self._outage.answers(each.tp)
            each.is_drained = True
        return response

    def _take(self, session: JobSession, position: JobPosition, row: bodies.ShareFetchResponsePartitions) -> None:
        if row["error_code"]:
            what = f"reading {position.tp} for group {self._group!r}"
            self._handle_failure(
                position, self._cluster.refusal(row["error_code"], what, "READ", "TOPIC", position.tp.topic)
            )
            return
        self._outage.answers(position.tp)
        position.is_drained = not row["acquired_records"]
        if not row["acquired_records"]:
            return
        try:
            jobs = position.read_acquired(row)
        except InvalidBatch as error:
            position.error = CorruptRecords(f"{position.tp}: {error}")
            return
        acquired = [range(each["first_offset"], each["last_offset"] + 1) for each in row["acquired_records"]]
        self._deliver(session, position, jobs, acquired)

    def add_new_jobs(
        self, session: JobSession, position: JobPosition, offsets: range, earlier_end: Offset, batches: Buffer
    ) -> None:
        """Take a partition's jobs from a NextJobs response."""
        if position is not self.positions.get(position.tp):
            return
        try:
            if valid_prefix(data := memoryview(batches))[1] != len(data):
                raise InvalidBatch("its checksum is wrong")
            jobs = read(data, offsets.start, position.tp, (), SharedMessage)
        except InvalidBatch as error:
            position.error = CorruptRecords(f"{position.tp}: {error}")
            return
        while jobs and jobs[-1].offset not in offsets:
            jobs.pop()
        if offsets.start < earlier_end:
            jobs = [delivered(job, 1, inherited=job.offset < earlier_end) for job in jobs]
        position.redelivered = False
        self._deliver(session, position, jobs, (offsets,))

    def _deliver(
        self, session: JobSession, position: JobPosition, jobs: list[Message], acquired: Iterable[range]
    ) -> None:
        if self.active:
            self.source.collect()
        # A stalled process reads the response late, when the locks may have expired.
        since, finished = min(self._loop.now, session.due_at), self.unconfirmed[position.identity]
        if not finished.isdisjoint(map(_OFFSET, jobs)):
            jobs = [job for job in jobs if job.offset not in finished]
        position.locked |= dict.fromkeys(map(_OFFSET, jobs), since)
        for offsets in acquired:
            for offset in filterfalse(position.locked.__contains__, offsets):
                position.outcomes[offset] = ACCEPTED  # it has finished here, or compaction has removed its record
                position.oldest_start = -math.inf
        self.source.deliver(position, jobs)

    # Acknowledging.

    def settle(self, jobs: Iterable[QueueJob]) -> None:
        """Queue the acknowledgements of jobs that have left the backlog. Only its own failure counts against a job."""
        expired = self._loop.now - self._lock_s
        for (identity, topic), neighbors in groupby(jobs, _PARTITION):
            position = self.positions.get(TopicPartition(topic, identity[1]))
            has_locks, unconfirmed = (
                position is not None and self._has_locks(position, identity),
                self.unconfirmed[identity],
            )
            for job in neighbors:
                offset = job.record.offset
                if job.outcome is FINISHED:
                    unconfirmed.add(offset)
                if position is not None and position.locked.pop(offset, expired) > expired and has_locks:
                    position.outcomes[offset] = ACCEPTED if job.outcome is FINISHED else unfinished_acknowledgement(job)
                    if job.started_at < position.oldest_start:
                        position.oldest_start = job.started_at

    def _queue_late_acceptances(self, session: JobSession) -> bool:
        """Accept the finished jobs whose acknowledgement or lock was lost. False: the session must be opened first."""
        for position in self.positions.values():
            if position.leader != session.leader or not (unconfirmed := self.unconfirmed[position.identity]):
                continue
            late = unconfirmed.difference(position.outcomes, position.unstored)
            if late and not self._leaders_accept_late:
                self._abandon(position.identity, late)
            elif late and not session.epoch:
                return False
            elif late and self._loop.now - session.accepted_late_at >= PROBE_S:
                for offset in late:
                    position.outcomes[offset] = ACCEPTED | {"lock_lost": True}
        return True

    def _abandon(self, partition: IdentifiedPartition, offsets: set[Offset]) -> None:
        self._cluster.environment.warn(
            f"{format_count(len(offsets), 'finished job')} of group {self._group!r} may run again: "
            "no leader has confirmed the acknowledgement"
        )
        self.unconfirmed[partition] -= offsets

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
            response = await self._ask(session, SHARE_ACKNOWLEDGE, body)
        except ClientError:
            return False
        finally:
            session.acknowledging = False
        return self._confirm(acknowledgements, _error_codes(response, "error_code"))

    async def _reclaim(self, session: JobSession, running: RunningJobs) -> None:
        sent_at = self._loop.now
        body: bodies.ShareAcknowledgeRequest = {"is_renew_ack": False, "topics": running_rows(running)}
        try:
            response = await self._ask(session, SHARE_ACKNOWLEDGE, body)
        except ClientError:
            return  # the next session reclaims them
        self.running_locks.apply(session, running, sent_at, response)
        self._confirm({}, codes := _error_codes(response, "error_code"))
        for each in running:
            if not codes.get(each.identity):
                self._outage.answers(each.tp)

    def _confirm(self, sent: Acknowledgements, codes: dict[IdentifiedPartition, int]) -> bool:
        """Process a leader's error codes for acknowledgements. Returns whether it has applied all."""
        if self.on_acknowledged is not None:
            self.on_acknowledged(sent, codes)
        for partition, batches in sent.items():
            for batch in batches:
                # INVALID_REQUEST: the records are not in this leader's log, so it would never accept them.
                is_final = codes.get(partition, 0) in (0, errors.INVALID_REQUEST if "lock_lost" in batch else 0)
                if is_final and batch["acknowledge_types"] == [ACCEPT]:
                    self.unconfirmed[partition].difference_update(
                        range(batch["first_offset"], batch["last_offset"] + 1)
                    )
        if not any(codes.values()):
            return True
        for each in self.positions.values():
            if (code := codes.get(each.identity)) in LOCKS_LOST:
                self._handle_failure(
                    each, from_kafka(code, f"acknowledging jobs of {each.tp} for group {self._group!r}")
                )
        return False

    async def _renew_at(self, session: JobSession) -> None:
        """Renew the locks that a leader holds.
        An expired one is forgotten, because it would have the whole request refused."""
        now = session.renewed_at = self._loop.now
        positions = self._locked_by(session)
        for each in positions:
            each.locked = {offset: since for offset, since in each.locked.items() if now - since < self._lock_s}
        renewal: bodies.ShareAcknowledgeRequestAcknowledgementBatches = {"acknowledge_types": [RENEW]}
        renewals = {each.identity: joined(dict.fromkeys(each.locked, renewal)) for each in positions if each.locked}
        if not renewals or session.leader not in self._cluster.metadata.nodes:
            return
        connection = self._cluster.node(session.leader, self._purpose)
        renews = connection.usable and connection.version(SHARE_ACKNOWLEDGE) >= WITH_RENEWALS
        if renews and await self._send(session, renewals, renew=True):
            for each in positions:
                each.locked = dict.fromkeys(each.locked, now)

    def unconfirmed_jobs(self) -> set[JobKey]:
        """The finished jobs that a leader is still to confirm."""
        needed = self.running_locks.needed_positions()
        return {(each.identity, offset) for each in needed for offset in self.unconfirmed[each.identity]}

    def abandon_unconfirmed(self) -> None:
        """Give up the finished jobs that no leader has confirmed, with a warning."""
        for partition, offsets in self.unconfirmed.items():
            if offsets and partition.topic_id not in self._member.deleted_topic_ids:
                self._abandon(partition, offsets)


def _error_codes(response: Mapping[str, Any], field: str) -> dict[IdentifiedPartition, int]:
    """The error codes of a response's partitions."""
    return {
        IdentifiedPartition(topic["topic_id"], row["partition_index"]): row[field]
        for topic in response["responses"]
        for row in topic["partitions"]
    }
