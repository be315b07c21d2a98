"""ShareFetch and ShareAcknowledge: a share group's member acquires records exclusively, and acknowledges them."""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.share_states import MAX_DELAY_S
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.connection_limits import probe_often
from nebula.broker.kafka.long_poll import MAX_WAIT_MS, LongPoll
from nebula.broker.kafka.partition_servers import PartitionServers
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, code_of, message_of
from nebula.broker.kafka.shares.sessions import FINAL_EPOCH, INITIAL_EPOCH, MemberKey, ShareSession, ShareSessions
from nebula.broker.process.clock import pause
from nebula.broker.process.turns import Turns
from nebula.broker.queues.delivery import (
    NOTHING,
    WITHHELD,
    AcquiredRecords,
    FetchLimits,
    acquire_records,
    waiting_bytes,
)
from nebula.broker.queues.fair_delivery import FairDelivery, next_must_run_alone
from nebula.broker.queues.fair_queue import FairQueue
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.limiter import POLL_MS
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.queues.waiting import ShareQueue, TopicIdIndex
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.config_edits import LETTER_TOPICS, in_force
from nebula.cluster.shares import AcknowledgeType, ShareRefused
from nebula.cluster.shares.acknowledgements import MAX_DELAY_MS, AcknowledgementBatch
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.shares.spans import OffsetRange
from nebula.model import NotLeading
from nebula.storage import CorruptLog, NotLocal
from nebula.wire import bodies, errors

if TYPE_CHECKING:
    ShareRows = dict[TopicIdIndex, bodies.ShareFetchResponsePartitions]

MAX_RESPONSE_BYTES = 52_428_800
"""The maximum response size, which only the first batch may exceed."""
STRICT = 1
"""The mode in which a member gets no more records than it asks for."""
WITH_OTHERS, SKIPS = 1, 3
"""`last_tries` of a member that may have other records:
it waits for a record on its last attempt to be taken, or skips it."""


class AcknowledgementOutcome(NamedTuple):
    """The result of the acknowledgements for one partition."""

    code: int = 0
    text: str | None = None


NO_ERROR = AcknowledgementOutcome()


def fetch_limits(body: bodies.ShareFetchRequest) -> FetchLimits:
    """The limits that a request sets."""
    last_tries = body.get("last_tries")
    return FetchLimits(
        min(body["max_bytes"], MAX_RESPONSE_BYTES),
        body["max_records"],
        body.get("share_acquire_mode") == STRICT,
        body["batch_size"],
        last_tries not in (WITH_OTHERS, SKIPS),
        bool(body.get("is_worker")),
        bool(body.get("accepts_late")),
        last_tries == SKIPS,
        bool(body.get("may_block")),
    )


def may_delay(body: bodies.ShareFetchRequest) -> bool:
    """Whether a request is prepared to wait for records for longer than the write of its
    acknowledgements may be put off."""
    return body["max_wait_ms"] >= 1000 * MAX_DELAY_S and body["share_session_epoch"] != FINAL_EPOCH


def records_row(led: LedSharePartition, given: AcquiredRecords, is_worker: bool) -> bodies.ShareFetchResponsePartitions:
    """The response row for acquired records."""
    row = empty_row(led.tp)
    row["records"] = given.batches
    row["acquired_records"] = [
        {"first_offset": each.first, "last_offset": each.end - 1, "delivery_count": each.delivery_count}
        for each in given.rows
    ]
    if is_worker and given.rows[0].first < led.volatile.earlier_end:
        row["earlier_end"] = led.volatile.earlier_end
    if is_worker and (uncounted := led.volatile.uncounted.total):
        offsets = (at for each in given.rows for at in range(each.first, each.end))
        row["uncounted"] = [{"offset": at, "deliveries": uncounted[at]} for at in offsets if at in uncounted]
    return row


def empty_row(tp: TopicIdIndex) -> bodies.ShareFetchResponsePartitions:
    """An empty response row for a partition."""
    return {
        "partition_index": tp.number,
        "error_code": 0,
        "error_message": None,
        "acknowledge_error_code": 0,
        "acknowledge_error_message": None,
        "current_leader": {"leader_id": -1, "leader_epoch": -1},
        "records": b"",
        "acquired_records": [],
    }


def acknowledging_topics(body: bodies.ShareFetchRequest) -> list[Any]:
    """The request's topics, with only the partitions that have acknowledgements."""
    topics = (
        {**topic, "partitions": [row for row in topic["partitions"] if row["acknowledgement_batches"]]}
        for topic in body["topics"]
    )
    return [topic for topic in topics if topic["partitions"]]


def parse_acknowledgements(batches: Iterable[Any], renews: bool) -> list[AcknowledgementBatch]:
    """Parse acknowledgement batches.

    :raises CallRefused: they are out of order, or renew locks in a request not marked for that.
    """
    found: list[AcknowledgementBatch] = []
    for batch in batches:
        row = AcknowledgementBatch(
            batch["first_offset"],
            batch["last_offset"],
            batch["acknowledge_types"],
            batch.get("delay_ms", 0),
            batch.get("not_started", False),
            batch.get("interrupted", False),
            batch.get("lock_lost", False),
        )
        if found and row.first < found[-1].last:
            raise CallRefused(
                errors.INVALID_REQUEST, f"The acknowledgements starting at offset {row.first} are out of order."
            )
        if AcknowledgeType.RENEW in row.types and not renews:
            raise CallRefused(errors.INVALID_REQUEST, "Only a request with IsRenewAck may renew locks.")
        found.append(row)
    return found


def parse_running(rows: Iterable[bodies.ShareAcknowledgeRequestRunning]) -> list[OffsetRange]:
    """Parse the ranges of a worker's running jobs. :raises CallRefused: they are empty, or out of order."""
    found: list[OffsetRange] = []
    for row in rows:
        first, last = row["first_offset"], row["last_offset"]
        if not (found[-1].end if found else 0) <= first <= last:
            raise CallRefused(errors.INVALID_REQUEST, f"The running records {first} to {last} are out of order.")
        found.append(OffsetRange(first, last + 1))
    return found


def by_topic(rows: Iterable[tuple[TopicIdIndex, Any]]) -> list[Any]:
    """Group partition rows by topic."""
    found: dict[bytes, list[Any]] = {}
    for tp, row in rows:
        found.setdefault(tp.topic_id, []).append(row)
    return [{"topic_id": topic_id, "partitions": parts} for topic_id, parts in found.items()]


CHECK_INTERVAL_S = 10.0
"""Seconds after which a fetch checks all partitions of its session again, which keeps idle ones in use."""


class ShareFetchAttempts:
    """One ShareFetch request, which is retried until there are records or it times out. Implements `WaitingFetch`."""

    def __init__(self, api: ShareApi, body: bodies.ShareFetchRequest, caller: Caller, session: ShareSession) -> None:
        self._api = api
        self._caller = caller
        self._session = session
        self._wait_ms = body["max_wait_ms"]
        wanted = fetch_limits(body)
        self._wanted = wanted._replace(nbytes=int(min(wanted.nbytes, api.quotas.fetch_bytes(caller))))
        self.last_try = False
        """Whether a record on its last delivery attempt is in the response or waiting."""
        self._least = body["min_bytes"]
        """The response waits for this many bytes, or until the timeout."""
        self._more = False
        """Whether to respond immediately even if empty, so that the next request scans further."""
        self._queue = api.shares.queue(session.key.group)
        self._poll = LongPoll(api.turns, caller.connection, self._attempt, lambda rows: rows)
        self._may_wait = False
        """Whether the latest attempt could have returned records."""

    @property
    def partitions(self) -> Collection[TopicIdIndex]:
        return self._session.partitions

    def start(self) -> ShareRows | Deferred[ShareRows]:
        rows, enough = self._attempt(self._wait_ms <= 0)
        if enough or self._wait_ms <= 0 or not self._may_wait:
            return rows
        return self._poll.wait([self], self._wait_ms)

    def watch(self, _wake: Callable[[], None]) -> None:
        """Wait in the group's queue, which decides when to attempt again."""
        self._queue.waiting[self] = self._session.waiting_fetches[self.attempt_now] = None

    def unwatch(self, _wake: Callable[[], None]) -> None:
        self._queue.waiting.pop(self, None)
        self._session.waiting_fetches.pop(self.attempt_now, None)

    def attempt_now(self) -> None:
        self._poll.attempt_now()

    def attempt_soon(self) -> None:
        self._api.turns.soon(self._poll.attempt_now)

    def _candidates(self) -> Iterable[TopicIdIndex]:
        """The partitions that may have records or an error. After any change that may cause an error, those are all."""
        api, session = self._api, self._session
        conditions = api.conditions(self._queue, self._caller, api.shares.now())
        if session.checked_conditions == conditions:
            return self._queue.ready_among(session.partitions)
        failed, session.led_partitions = set(), {}
        for tp in list(session.partitions):
            try:
                session.led_partitions[tp] = api.led_partition(self._caller, session.key.group, tp)
                self._queue.visited(session.led_partitions[tp])
            except CallRefused:
                failed.add(tp)
        session.checked_conditions = None if failed else conditions
        return [tp for tp in session.partitions if tp in failed or tp in self._queue.ready]

    def _attempt(self, last: bool) -> tuple[ShareRows, bool]:
        """Build the rows, and return whether they have any content. Nothing is acquired until enough is available or
        the wait is over.
        """
        rows: ShareRows = {}
        sessions = self._api.share_sessions
        if not (sessions.is_delivering and sessions.is_open(self._session)):
            return rows, True
        left = self._wanted
        left = left._replace(nbytes=min(left.nbytes, self._caller.connection.max_response_bytes()))
        self._may_wait = left.nbytes > 0 and left.records > 0 and bool(self.partitions)
        if not self._may_wait:
            self.last_try = left.is_concurrent and not left.records and any(map(self._must_run_alone, self.partitions))
            return rows, False
        if self._least > 1 and not last and not self._is_enough(left):
            return rows, False
        self.add_records(rows, left.records, left.nbytes)
        return rows, bool(rows) or self._more or self.last_try

    def _must_run_alone(self, tp: TopicIdIndex) -> bool:
        """Whether the partition's next record was in a crash, and waits for a worker without other records."""
        led = self._session.led_partitions.get(tp)
        if led is None or not led.alive or led.machine is None or not led.machine.uncounted.crashes:
            return False
        if led.settings.restrictions.is_fair and self._queue.fair is not None:
            return next_must_run_alone(self._queue.fair, led)
        portion = led.machine.next_delivery(led.settings, only_crashed=True)
        return portion is not None and portion.last_attempt

    def add_records(self, rows: ShareRows, count: int, room: int) -> None:
        """Add the rows of further partitions, within `count` records and `room` bytes. Any given rows have records."""
        gave, left = list(rows), self._wanted._replace(records=count, nbytes=room)
        candidates = self._candidates()
        if self._queue.fair is not None:
            return self._add_in_turns(self._queue.fair, rows, candidates, left)
        if left.alone and left.is_concurrent:  # the worker has become idle for such a record
            candidates = sorted(candidates, key=self._must_run_alone, reverse=True)
        for tp in candidates:
            if gave and (left.nbytes <= 0 or left.records <= 0):
                break
            if tp in rows or (led := self._served(rows, tp)) is None:
                continue
            given = self._add_partition(rows, led, left._replace(alone=self._wanted.alone and not gave))
            self._more, self.last_try = self._more or given.has_more, self.last_try or given.last_attempt
            if given.rows:
                gave.append(tp)
                records = 0 if given.last_attempt else left.records - given.records
                left = left._replace(nbytes=left.nbytes - given.nbytes, records=records)
        self._session.rotate(gave)

    def _add_in_turns(
        self, fair: FairQueue, rows: ShareRows, candidates: Iterable[TopicIdIndex], wanted: FetchLimits
    ) -> None:
        """Like `add_records` for a fair queue, whose partitions deliver together."""
        served = [led for tp in candidates if (led := self._served(rows, tp)) is not None]
        if wanted.alone and wanted.is_concurrent:
            served = [led for led in served if self._must_run_alone(led.tp)] or served
        for taken in FairDelivery(fair, self._session.key.member, wanted, self._api.shares.now()).acquire(served):
            led, given = taken.led, taken.records(wanted.batch)
            self._more, self.last_try = self._more or given.has_more, self.last_try or given.last_attempt
            if given.rows:
                rows[led.tp] = records_row(led, given, wanted.is_worker)
            elif taken.has_failed:
                self._refuse(rows, led.tp, AcknowledgementOutcome(errors.KAFKA_STORAGE_ERROR))

    def _is_enough(self, left: FetchLimits) -> bool:
        """Whether the requested minimum of bytes is available, or there is an error to report."""
        wanted = left._replace(nbytes=min(self._least, left.nbytes))
        for tp in self._candidates():
            try:
                led = self._api.led_partition(self._caller, self._session.key.group, tp)
                self._queue.visited(led)
                wanted = wanted._replace(nbytes=wanted.nbytes - waiting_bytes(led, wanted))
            except CallRefused, CorruptLog, NotLocal, OSError:
                return True  # the attempt hits the error again and reports it
            if led.end_code or wanted.nbytes <= 0:
                return True
        return False

    def _served(self, rows: ShareRows, tp: TopicIdIndex) -> LedSharePartition | None:
        """The partition, if the member may read it here. Otherwise its error is added to the rows."""
        try:
            led = self._api.led_partition(self._caller, self._session.key.group, tp)
        except CallRefused as refused:
            self._refuse(rows, tp, AcknowledgementOutcome(code_of(refused), message_of(refused)))
            return None
        if led.end_code:
            self._refuse(rows, tp, AcknowledgementOutcome(led.end_code))
            return None
        return led

    def _add_partition(self, rows: ShareRows, led: LedSharePartition, wanted: FetchLimits) -> AcquiredRecords:
        """Add the partition's row if there is anything to report, and return a summary of its content."""
        try:
            given = acquire_records(led, self._session.key.member, wanted, self._api.shares.now())
        except (CorruptLog, NotLocal, OSError) as error:
            led.replica.read_failed(error)
            self._refuse(rows, led.tp, AcknowledgementOutcome(errors.KAFKA_STORAGE_ERROR))
            return NOTHING
        if given is not WITHHELD:
            (self._queue.taken if given.rows else self._queue.visited)(led)
            led.store_changes()  # skipped markers and aborted records no longer count as lag
        if given.rows:
            rows[led.tp] = records_row(led, given, wanted.is_worker)
        return given

    def _refuse(self, rows: ShareRows, tp: TopicIdIndex, outcome: AcknowledgementOutcome) -> None:
        row = rows[tp] = empty_row(tp)
        row["error_code"], row["error_message"] = outcome
        row["current_leader"] = self._api.leader_hint(tp, outcome.code)


MOVED = frozenset((errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH))


@dataclass(eq=False, repr=False)
class ShareApi:
    """Handles the requests of share group members for partitions that this node leads."""

    cluster: ClusterView
    partitions: PartitionServers
    authorizer: Authorizer
    quotas: ClientQuotas
    shares: LedSharePartitions
    share_sessions: ShareSessions
    turns: Turns
    fetch_if_steady: Callable[[ShareApi, bodies.ShareFetchRequest, Caller], Deferred[bodies.ShareFetchResponse] | None]
    """Gives the same response as `acknowledge_and_fetch` with less work, if the request is a usual one."""
    offer_next_jobs: Callable[..., bodies.ShareFetchResponse]
    """Tells a worker with a backlog that it may ask for further jobs with a shorter request."""

    def share_fetch(
        self, body: bodies.ShareFetchRequest, version: int, caller: Caller
    ) -> Deferred[bodies.ShareFetchResponse]:
        """Handle ShareFetch."""
        done = self.fetch_if_steady(self, body, caller)
        if done is None:
            done = Deferred.fromCoroutine(self.acknowledge_and_fetch(body, caller))
        return done.addCallback(self.offer_next_jobs, self, body, caller) if body.get("next_jobs") else done

    def conditions(self, queue: ShareQueue, caller: Caller, now: float) -> object:
        """All on which the errors of a member's partitions depend."""
        controller = self.cluster.controller
        applied = controller and controller.applied
        return queue, queue.generation, applied, self.authorizer.enabled, caller.principal, now // CHECK_INTERVAL_S

    def _session(self, body: bodies.ShareFetchRequest, member: MemberKey, caller: Caller) -> ShareSession:
        """The session of a request. :raises CallRefused: it cannot have one, or contradicts itself."""
        epoch = body["share_session_epoch"]
        has_acknowledgements = any(
            row["acknowledgement_batches"] for topic in body["topics"] for row in topic["partitions"]
        )
        limits = ("max_bytes", "min_bytes", "max_records", "max_wait_ms")
        wrong = [name for name in limits if body[name]] if body.get("is_renew_ack") else []  # type: ignore[literal-required]
        if wrong:
            text = f"A request that renews locks cannot fetch records: {', '.join(wrong)} must be 0."
            raise CallRefused(errors.INVALID_REQUEST, text)
        if epoch == INITIAL_EPOCH and has_acknowledgements:
            raise CallRefused(
                errors.INVALID_REQUEST, "The first request of a share session cannot acknowledge records."
            )
        sessions = self.share_sessions
        session = (
            sessions.begin(member, caller.connection) if epoch == INITIAL_EPOCH else sessions.resume(member, epoch)
        )
        if epoch == INITIAL_EPOCH and body.get("reclaims"):
            self.shares.disown(*member)
        if body.get("may_block") and not session.may_block:
            session.may_block = True
            probe_often(caller.connection)
        if epoch != FINAL_EPOCH:
            sessions.update(session, body["topics"], body["forgotten_topics_data"])
        return session

    async def acknowledge_and_fetch(self, body: bodies.ShareFetchRequest, caller: Caller) -> bodies.ShareFetchResponse:
        """Store the member's acknowledgements, then acquire more records for it.

        Records that were acquired earlier would wait for that write, although other members may be ready for them.
        """
        try:
            member = self.member_of(body)
            session = self._session(body, member, caller)
        except CallRefused as refused:
            if refused.kafka_code == errors.SHARE_SESSION_LIMIT_REACHED:  # its client retries immediately
                await pause(self.turns.clock, min(max(body["max_wait_ms"], 0), MAX_WAIT_MS) / 1000)
            return {"error_code": code_of(refused), "error_message": message_of(refused), "responses": []}
        if body["max_records"] > 0 and (limiter := self.shares.limiter(member.group)) is not None:
            limiter.expect(member.member)
        topics, renews = acknowledging_topics(body), bool(body.get("is_renew_ack"))
        outcomes = await self.acknowledge(caller, member, topics, renews=renews, may_delay=may_delay(body))
        return await self.fetch_records(body, caller, session, outcomes)

    async def fetch_records(
        self,
        body: bodies.ShareFetchRequest,
        caller: Caller,
        session: ShareSession,
        outcomes: Mapping[TopicIdIndex, AcknowledgementOutcome],
    ) -> bodies.ShareFetchResponse:
        """Complete a ShareFetch whose acknowledgements are stored or refused."""
        member, ends, renews = session.key, body["share_session_epoch"] == FINAL_EPOCH, bool(body.get("is_renew_ack"))
        rows: ShareRows = {}
        attempts = ShareFetchAttempts(self, body, caller, session)
        if not ends and not renews and caller.connection.open:
            found = attempts.start()
            rows = await found if isinstance(found, Deferred) else found
            if body["max_records"] > 0 and (limiter := self.shares.limiter(member.group)) is not None:
                if body.get("last_tries") or body["max_wait_ms"] < POLL_MS:  # the Python client asks all nodes
                    limiter.expect(member.member)
                else:
                    limiter.note_answered(member.member, not rows)
        if body["share_session_epoch"] == INITIAL_EPOCH:  # as in Kafka, the first response lists all partitions
            rows = {tp: rows.get(tp) or empty_row(tp) for tp in session.partitions}
        if ends:
            self.share_sessions.end(member)
        return self.fetch_response(body, caller, member, rows, outcomes, attempts.last_try)

    def fetch_response(
        self,
        body: bodies.ShareFetchRequest,
        caller: Caller,
        member: MemberKey,
        rows: ShareRows,
        outcomes: Mapping[TopicIdIndex, AcknowledgementOutcome],
        last_try: bool = False,
    ) -> bodies.ShareFetchResponse:
        for tp, outcome in outcomes.items():
            row = rows[tp] = rows.get(tp) or empty_row(tp)
            row["acknowledge_error_code"], row["acknowledge_error_message"] = outcome
            if outcome.code in MOVED:
                row["current_leader"] = self.leader_hint(tp, outcome.code)
        moved = [row for row in rows.values() if row["error_code"] in MOVED or row["acknowledge_error_code"] in MOVED]
        settings = self.shares.settings(member.group).for_member(bool(body.get("may_block")))
        response: bodies.ShareFetchResponse = {
            "error_code": 0,
            "error_message": None,
            "responses": by_topic(rows.items()),
            "acquisition_lock_timeout_ms": round(settings.lock_s * 1000),
            "node_endpoints": self.partitions.brokers(caller) if moved else [],
        }
        if body.get("last_tries"):
            response["last_try"], response["delivery_limit"] = last_try, settings.delivery_count_limit
            response["delay_max_ms"] = MAX_DELAY_MS
            if body.get("accepts_late"):
                response["accepts_late"] = True
                if not body["max_records"]:
                    response["probed"] = True
            if body.get("reclaims") and settings.renew_enabled:
                response["reclaims"] = True
            if self._lacks_letter_topic(settings.dead_letter_topic):
                response["no_dead_letter_topic"] = True
            if settings.is_restricted:
                response["restrictions"] = self.shares.restriction_flags(member.group)
            if settings.pause_end_ms:
                response["pause_end_ms"] = settings.pause_end_ms
        return response

    def _lacks_letter_topic(self, name: str) -> bool:
        """Whether a dead letter topic is missing, and the nodes may not create it."""
        cluster = self.cluster
        return bool(name) and not cluster.topic(name) and not in_force(LETTER_TOPICS, cluster.state.cluster_configs)

    def member_of(self, body: Any) -> MemberKey:
        """Identify the member. :raises CallRefused: the request lacks an ID."""
        if not body["group_id"]:
            raise CallRefused(errors.INVALID_REQUEST, "Invalid group id in the request.")
        if not body["member_id"]:
            raise CallRefused(errors.INVALID_REQUEST, "Invalid member id in the request.")
        return MemberKey(body["group_id"], body["member_id"])

    def led_partition(self, caller: Caller, group: str, tp: TopicIdIndex) -> LedSharePartition:
        """A partition that this node leads, as the group reads it.

        :raises CallRefused: there is none for this caller.
        """
        topic = self.cluster.topic(None, tp.topic_id)
        if topic is None:
            raise CallRefused(errors.UNKNOWN_TOPIC_ID)
        self.authorizer.require(caller, Operation.READ, Resource.TOPIC, topic.name)
        if topic.is_restoring:  # the group would start without the position that the restore has yet to set
            raise CallRefused(errors.NOT_LEADER_OR_FOLLOWER, f"The topic {topic.name} is being restored.")
        return self.shares.get(ShareKey(group, topic.topic_id, tp.number), self.partitions.leader(topic, tp.number))

    async def acknowledge(
        self, caller: Caller, member: MemberKey, topics: Iterable[Any], *, renews: bool, may_delay: bool = False
    ) -> dict[TopicIdIndex, AcknowledgementOutcome]:
        """Apply a request's acknowledgements, atomically per partition. `renews`: whether they may renew locks."""
        waits: dict[TopicIdIndex, Deferred[int] | AcknowledgementOutcome] = {}
        for topic in topics:
            for row in topic["partitions"]:
                tp = TopicIdIndex(bytes(topic["topic_id"]), row["partition_index"])
                batches = row["acknowledgement_batches"]
                found = self.apply_acknowledgements(caller, member, tp, batches, renews)
                if isinstance(found, AcknowledgementOutcome):
                    waits[tp] = found
                else:
                    waits[tp] = found.persist(may_delay) if batches else NO_ERROR
        return {
            tp: done if isinstance(done, AcknowledgementOutcome) else AcknowledgementOutcome(await done)
            for tp, done in waits.items()
        }

    def apply_acknowledgements(
        self,
        caller: Caller,
        member: MemberKey,
        tp: TopicIdIndex,
        batches: Iterable[Any],
        renews: bool,
        led: LedSharePartition | None = None,
    ) -> LedSharePartition | AcknowledgementOutcome:
        """Apply the acknowledgements for one partition and return it, or return why they are refused.
        `led`: it is already known."""
        try:
            acknowledgements = parse_acknowledgements(batches, renews)
            led = led or self.led_partition(caller, member.group, tp)
            if acknowledgements:
                led.acknowledge(member.member, acknowledgements, renews and self.share_sessions.may_block(member))
        except (CallRefused, ShareRefused) as refused:
            return AcknowledgementOutcome(code_of(refused), message_of(refused))
        return led

    async def _reclaim(
        self, caller: Caller, member: MemberKey, topics: Iterable[bodies.ShareAcknowledgeRequestTopics]
    ) -> tuple[dict[TopicIdIndex, list[OffsetRange]], dict[TopicIdIndex, AcknowledgementOutcome]]:
        """Lock the jobs that a worker reports as running. Returns those that it holds, and the refusals.

        The response waits for a heartbeat round. Otherwise a leader that is cut off from its followers would keep the
        worker from looking for the next one, until that has delivered the jobs again.
        """
        held, refusals, rounds, may_block = {}, {}, [], self.share_sessions.may_block(member)

        def refuse_deposed(failure: Failure, tp: TopicIdIndex) -> None:
            failure.trap(NotLeading)
            refusals[tp] = AcknowledgementOutcome(errors.NOT_LEADER_OR_FOLLOWER)

        for topic in topics:
            for row in (row for row in topic["partitions"] if row.get("running")):
                tp = TopicIdIndex(bytes(topic["topic_id"]), row["partition_index"])
                try:
                    led = self.led_partition(caller, member.group, tp)
                    held[tp] = led.reclaim(member.member, parse_running(row["running"]), may_block)
                    rounds.append(led.replica.confirmed().addErrback(refuse_deposed, tp))
                except (CallRefused, ShareRefused, NotLeading) as refused:
                    refusals[tp] = AcknowledgementOutcome(code_of(refused), message_of(refused))
        for each in rounds:
            await each
        return held, refusals

    def leader_hint(self, tp: TopicIdIndex, code: int) -> Any:
        """The current-leader hint for a partition's error row."""
        if code not in MOVED:
            return {"leader_id": -1, "leader_epoch": -1}
        return self.partitions.current_leader(self.cluster.topic(None, tp.topic_id), tp.number)

    async def share_acknowledge(
        self, body: bodies.ShareAcknowledgeRequest, version: int, caller: Caller
    ) -> bodies.ShareAcknowledgeResponse:
        """Handle ShareAcknowledge. Epoch -1 also closes the session."""
        epoch, renews = body["share_session_epoch"], bool(body.get("is_renew_ack"))
        try:
            member = self.member_of(body)
            if epoch == INITIAL_EPOCH:
                raise CallRefused(
                    errors.INVALID_SHARE_SESSION_EPOCH, "A share session must begin with a ShareFetch request."
                )
            self.share_sessions.resume(member, epoch)
        except CallRefused as refused:
            return {"error_code": code_of(refused), "error_message": message_of(refused), "responses": []}
        held, refusals = await self._reclaim(caller, member, body["topics"])
        outcomes = await self.acknowledge(caller, member, body["topics"], renews=renews) | refusals
        if epoch == FINAL_EPOCH:
            self.share_sessions.end(member)
        rows: list[tuple[TopicIdIndex, bodies.ShareAcknowledgeResponsePartitions]] = [
            (
                tp,
                {
                    "partition_index": tp.number,
                    "error_code": outcome.code,
                    "error_message": outcome.text,
                    "current_leader": self.leader_hint(tp, outcome.code),
                },
            )
            for tp, outcome in outcomes.items()
        ]
        for tp, row in rows:
            if tp in held:
                row["held"] = [{"first_offset": first, "last_offset": end - 1} for first, end in held[tp]]
        moved = any(outcome.code in MOVED for outcome in outcomes.values())
        settings = self.shares.settings(member.group).for_member(self.share_sessions.may_block(member))
        response: bodies.ShareAcknowledgeResponse = {
            "error_code": 0,
            "error_message": None,
            "responses": by_topic(rows),
            "acquisition_lock_timeout_ms": round(settings.lock_s * 1000),
            "node_endpoints": self.partitions.brokers(caller) if moved else [],
        }
        if settings.is_restricted:
            response["restrictions"] = self.shares.restriction_flags(member.group)
        return response
