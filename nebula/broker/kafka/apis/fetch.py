"""The Fetch API: returns stored batches below the high watermark, once there is enough data (gotchas 10-17)."""

from collections.abc import Iterator
from dataclasses import dataclass

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.connection import Caller, requests_paused
from nebula.broker.kafka.fetch_sessions import FetchedPartition, FetchedTopic, Session, Sessions
from nebula.broker.kafka.long_poll import LongPoll
from nebula.broker.kafka.partition_servers import NOBODY, FollowerReads, PartitionServers, confirm_leadership, epoch_end
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, code_of, known_code
from nebula.broker.kafka.response_memory import SMALL_BYTES, ResponseMemory
from nebula.broker.kafka.rows import all_done
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.read_ahead import ReadAhead, find_cold_range
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.topics import Topic
from nebula.model import Offset, TopicPartition
from nebula.records.entries import MARKED_EVERY
from nebula.storage import CorruptLog, NotLocal
from nebula.wire import bodies, errors

MAX_RESPONSE_BYTES = 52_428_800
"""The maximum size of a response, apart from its first batch.
It is the default `fetch.max.bytes` of Kafka's consumers."""
READ_COMMITTED = 1
"""The isolation level of clients that want no records of open and aborted transactions."""
ENDPOINTS = 16
"""The first Fetch version whose responses include the endpoints of new leaders."""
MOVED = (errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH)
SLICE_US, QUIET_US, EXAMINE_US, READ_US = 10_000, 1, 10, 40
"""The approximate budget of an attempt per reactor turn, and the costs of a quiet partition, of examining one,
and of reading records."""
SLICE_BYTES = 4 << 20
"""Bytes of records that use up the budget of a reactor turn: a few milliseconds of reading and verifying."""
USUAL_MAX_BATCH_BYTES = 1 << 20
"""The default `max.message.bytes`. A response may need so much memory, however small its limit."""
MAX_KEPT_PARTITIONS = 5000
"""A connection keeps the partitions of its latest request without a session up to this number: a few megabytes."""
NONE: bodies.FetchResponsePartitions = {
    "partition_index": 0, "error_code": 0, "high_watermark": -1, "last_stable_offset": -1, "log_start_offset": -1,
    "aborted_transactions": None, "preferred_read_replica": -1, "records": b"",
}  # fmt: skip


AttemptResult = tuple["bodies.FetchResponse", bool]
"""The current response, and whether it may be sent without waiting."""
AttemptStep = AttemptResult | Deferred[None]
"""The result of an attempt, or an event that it waits for."""


class FetchAttempts:
    """One Fetch request. Rebuilds the response until it has enough data or the maximum wait has passed."""

    def __init__(
        self,
        api: FetchApi,
        body: bodies.FetchRequest,
        version: int,
        caller: Caller,
        session: Session,
        incremental: bool,
    ) -> None:
        self._api = api
        self._body = body
        self._version = version
        self._caller = caller
        self._session = session
        self._incremental = incremental
        self._is_finished = False
        self._expired = False
        """Whether the maximum wait has passed, which makes this the last attempt."""
        self._rack = body.get("rack_id", "")
        """The consumer's rack, if it has named one."""
        self._min_bytes = max(0, body["min_bytes"])
        self._more = False
        """Whether more data is available than fits.
        The response is then sent at once, because batches seldom fill it exactly."""
        self._reported: list[tuple[FetchedPartition, bodies.FetchResponsePartitions]] = []
        """Rows that the session remembers once the response is sent."""
        self._offset_errors: list[tuple[Replica, bodies.FetchResponsePartitions]] = []
        """Rows that would make a consumer reset its offset."""
        self._read_to: Offset = 0
        """The offset at which the latest read ended."""
        self._read_bytes = 0
        """The size of the records in the response that is being built."""
        self._recent_bytes = 0
        """The size of the recent records in that response."""
        self._max_bytes = int(min(MAX_RESPONSE_BYTES, api.quotas.fetch_bytes(caller)))

    def start(self) -> bodies.FetchResponse | Deferred[bodies.FetchResponse]:
        self._session.requests += 1
        self._caller.connection.at_close.add(self._abandon)
        steps = self._attempt()
        outcome = next(steps)
        if not isinstance(outcome, Deferred) and outcome[1]:
            return self._confirm_if_needed(outcome[0])
        poll = LongPoll(self._api.turns, self._caller.connection, self._again, self._confirm_if_needed)
        first = Deferred.fromCoroutine(self._first_in_turns(outcome, steps)) if isinstance(outcome, Deferred) else None
        return poll.wait([self._session], self._body["max_wait_ms"], first).addErrback(self._failed)

    async def _first_in_turns(self, outcome: AttemptStep, steps: Iterator[AttemptStep]) -> AttemptResult:
        """Finish a long first attempt.
        Later requests wait, because a session advances only once the response is sent."""
        with requests_paused(self._caller.connection):
            return await self._in_turns(outcome, steps)

    def _again(self, last: bool) -> AttemptResult | Deferred[AttemptResult]:
        self._expired = last
        steps = self._attempt()
        outcome = next(steps)
        return Deferred.fromCoroutine(self._in_turns(outcome, steps)) if isinstance(outcome, Deferred) else outcome

    async def _in_turns(self, outcome: AttemptStep, steps: Iterator[AttemptStep]) -> AttemptResult:
        while isinstance(outcome, Deferred):
            await outcome
            outcome = next(steps)
        return outcome

    def _confirm_if_needed(
        self, response: bodies.FetchResponse
    ) -> bodies.FetchResponse | Deferred[bodies.FetchResponse]:
        return (
            Deferred.fromCoroutine(self._confirm_leadership(response))
            if self._offset_errors
            else self._remember(response)
        )

    async def _confirm_leadership(self, response: bodies.FetchResponse) -> bodies.FetchResponse:
        """Return the response once its errors are known not to come from a deposed leader."""
        await all_done(confirm_leadership(replica, row) for replica, row in self._offset_errors)
        return self._remember(response)

    def _remember(self, response: bodies.FetchResponse) -> bodies.FetchResponse:
        """Record the response in the session, which need not report the same again."""
        session = self._session
        response["session_id"] = session.id
        reported, self._reported = self._reported, []  # or the records would live as long as this object
        for part, row in reported:
            part.sent = None if row["error_code"] else (row["high_watermark"], row["log_start_offset"])
            if row["records"]:
                session.rotate(part)
            _set_quiet_if_idle(part, row)
        session.is_current, session.has_backlog = self._is_current, self._more and self._read_bytes > SMALL_BYTES
        if session.is_current and session.has_backlog:  # its next fetch follows at once
            self._api.budget.own.hold.delivered(self._read_bytes)
        self._finish()
        return response

    def _finish(self) -> None:
        """Leave the session."""
        if not self._is_finished:
            self._is_finished = True
            self._caller.connection.at_close.discard(self._abandon)
            self._session.requests -= 1
            if self._session.is_over:
                self._session.close()

    def _abandon(self) -> None:
        """Stop watching the partitions, because the connection ends."""
        self._session.unwatch_replicas()
        self._finish()

    def _failed(self, failure: Failure) -> Failure:
        self._abandon()
        return failure

    def _attempt(self) -> Iterator[AttemptStep]:
        """Build a response within the node's memory for responses.
        Yields a Deferred whenever other work should run, and finally the outcome."""
        memory, left = self._api.memory, self._response_limit()
        if not memory.available and self._has_backlog():
            yield memory.wait()
            left = self._response_limit()
        steps = self._build(left)
        step = next(steps)
        while isinstance(step, Deferred):
            reserved = max(left, USUAL_MAX_BATCH_BYTES, self._read_bytes)
            memory.reserve(reserved)
            try:
                yield step
            finally:
                memory.release(reserved)
            if not self._read_bytes and memory.is_used_up and self._has_backlog():
                yield memory.wait()  # the first batch may be far larger than what was reserved
            step = next(steps)
        yield step

    def _response_limit(self) -> int:
        return min(self._body["max_bytes"], self._max_bytes, self._caller.connection.max_response_bytes())

    def _has_backlog(self) -> bool:
        """Estimate, without reading, whether the consumer lacks more records than a small response holds."""
        total = 0
        for fetched in self._session.topics.values():
            topic = self._api.cluster.topic(fetched.name, fetched.topic_id)
            for part in fetched.partitions.values():
                replica = None if part.quiet_row else self._replica_of(topic, part.asked)
                if replica is not None and part.asked["fetch_offset"] < replica.high_watermark:
                    chain, offset = replica.log.chain, part.asked["fetch_offset"]
                    if offset < chain.rows[-1].base.offset:
                        return True
                    # The index has a mark in each interval, so the records begin less than one interval after it.
                    total += max(0, chain.rows[-1].size - chain.active.sparse.by_offset(offset).at - MARKED_EVERY)
        return total > SMALL_BYTES

    def _replica_of(self, topic: Topic | None, part: bodies.FetchRequestPartitions) -> Replica | None:
        replica = self._api.replicas.by_name.get(TopicPartition(topic.name, part["partition"])) if topic else None
        return None if replica is None or replica.stopped else replica

    def _build(self, left: int) -> Iterator[AttemptStep]:
        """Examine the partitions that are not quiet, for up to `left` bytes of records. Yields as `_attempt` does."""
        self._offset_errors = []
        self._more = False
        session = self._session
        total = work = held_for = self._read_bytes = self._recent_bytes = 0
        is_long = False
        reported = []
        responses: list[bodies.FetchResponseResponses] = []
        for fetched in list(session.topics.values()):  # the next request may change the session between two turns
            topic, is_refused = self._resolve(fetched)
            rows: list[bodies.FetchResponsePartitions] = []
            for part in list((fetched.changed if self._incremental else fetched.partitions).values()):
                loading = None if is_refused or part.quiet_row else self._read_ahead(topic, part.asked, left - total)
                if loading is not None or work >= SLICE_US:
                    yield loading or self._next_turn(total - held_for)
                    topic, is_refused = self._resolve(fetched)
                    work, held_for = 0, total
                    is_long = True
                if part.quiet_row is not None and not self._incremental:
                    rows.append(part.quiet_row)
                    work += QUIET_US
                    continue
                row, size = (_refusal(part), 0) if is_refused else self._examine(topic, part, left - total, total == 0)
                total = self._read_bytes = total + size
                work += EXAMINE_US + READ_US + size * SLICE_US // SLICE_BYTES if size else EXAMINE_US
                if not self._incremental or _has_changed(part, row):
                    rows.append(row)
                    reported.append((part, row))
            if rows or not self._incremental:
                responses.append({"topic": fetched.name, "topic_id": fetched.topic_id, "partitions": rows})
        self._reported = reported if session.id else []
        response: bodies.FetchResponse = {
            "throttle_time_ms": 0,
            "error_code": 0,
            "session_id": 0,
            "responses": responses,
        }
        failed = [row["error_code"] for _part, row in reported if row["error_code"] or "diverging_epoch" in row]
        if self._version >= ENDPOINTS and any(code in MOVED for code in failed):
            response["node_endpoints"] = self._api.partitions.brokers(self._caller)
        if is_long:  # recording and encoding a long response needs its own reactor turn
            yield self._next_turn(total - held_for)
        is_enough = self._more or total >= self._min_bytes or self._body["max_wait_ms"] <= 0
        yield response, bool(failed) or is_enough or not session.size

    @property
    def _is_current(self) -> bool:
        return 2 * self._recent_bytes > self._read_bytes

    def _next_turn(self, read_bytes: int) -> Deferred[None]:
        """Wait for the next slice, after one that has read so many bytes."""
        if self._is_current and read_bytes > SMALL_BYTES:
            self._api.budget.own.hold.delivered(read_bytes)
        return self._api.turns.next()

    def _read_ahead(self, topic: Topic | None, part: bodies.FetchRequestPartitions, left: int) -> Deferred[None] | None:
        replica = self._replica_of(topic, part)
        limit = min(left, part["partition_max_bytes"])
        if replica is None or limit <= 0:
            return None
        cold = find_cold_range(replica.log, part["fetch_offset"], limit)
        return self._api.read_ahead.load(cold) if cold is not None else None

    def _resolve(self, fetched: FetchedTopic) -> tuple[Topic | None, bool]:
        """Return the cluster's topic, and whether the client may not read it."""
        topic = self._api.cluster.topic(fetched.name, fetched.topic_id)
        is_refused = self._api.authorizer.enabled and not self._readable(
            topic.name if topic is not None else fetched.name
        )
        fetched.resolve(None if is_refused else topic)
        return topic, is_refused

    def _examine(
        self, topic: Topic | None, part: FetchedPartition, left: int, first: bool
    ) -> tuple[bodies.FetchResponsePartitions, int]:
        """Return a partition's row and the size of its records, and watch the partition."""
        row, size, replica = self._partition(topic, part.asked, left, first)
        if replica is None or self._is_finished or part.topic.partitions.get(part.key) is not part:
            return row, size
        part.watch(replica)
        part.next_offset = self._read_to if size else part.asked["fetch_offset"]
        if not self._session.id or not _has_changed(part, row):
            _set_quiet_if_idle(part, row)
        return row, size

    def _readable(self, name: str) -> bool:
        """Whether the caller may read the topic. Checked each time,
        because an ACL can be removed during a session or a wait. An unknown topic ID needs no permission."""
        if not name or self._api.authorizer.may(self._caller, Operation.READ, Resource.TOPIC, name):
            return True
        self._api.authorizer.denied(self._caller, Operation.READ, Resource.TOPIC, name)
        return False

    def _partition(
        self, topic: Topic | None, part: bodies.FetchRequestPartitions, left: int, first: bool
    ) -> tuple[bodies.FetchResponsePartitions, int, Replica | None]:
        index, offset = part["partition"], part["fetch_offset"]
        row = NONE.copy()
        row["partition_index"] = index
        if topic is None and self._version >= 13:
            row["error_code"] = errors.UNKNOWN_TOPIC_ID
            return row, 0, None
        try:
            epoch = part.get("current_leader_epoch", -1)
            if self._rack:
                replica = self._api.partitions.reader(topic, index, epoch, self._rack)
            else:
                replica = self._api.partitions.leader(topic, index, epoch)
        except CallRefused as refused:
            row["error_code"] = refused.kafka_code
            if refused.kafka_code in MOVED:
                row["current_leader"] = self._api.partitions.current_leader(topic, index)
            return row, 0, None
        follows = False
        if not replica.serving:
            follows = not replica.leads
            lacking = self._follower_lacks(replica, part) if follows else self._soon(errors.NOT_LEADER_OR_FOLLOWER)
            if lacking is not None:
                row["error_code"] = lacking
                return row, 0, replica
        high = replica.high_watermark
        row["high_watermark"], row["last_stable_offset"] = high, replica.producers.last_stable(high)
        row["log_start_offset"] = replica.log_start
        if self._body["isolation_level"] == READ_COMMITTED:
            row["aborted_transactions"] = []
        if follows:
            return self._read(replica, part, row, left, first)
        if self._diverges(replica, part, row):
            self._offset_errors.append((replica, row))
            return row, 0, replica
        if not replica.log_start <= offset <= replica.end.offset:
            row["error_code"] = errors.OFFSET_OUT_OF_RANGE
            self._offset_errors.append((replica, row))
            return row, 0, replica
        if self._rack:
            row["preferred_read_replica"] = self._api.partitions.nearby(replica, offset, self._rack)
            if row["preferred_read_replica"] != NOBODY:
                self._more = True
                return row, 0, replica
        return self._read(replica, part, row, left, first)

    def _soon(self, code: int) -> int:
        """Return `code`, or 0 if the client is willing to wait until the replica knows more.

        A leader that has not committed its term marker may not know the high watermark (durability rule 6).
        A follower learns of a commit slightly later than the leader's clients.
        """
        return 0 if self._body["max_wait_ms"] > 0 and not self._expired else code

    def _follower_lacks(self, replica: Replica, part: bodies.FetchRequestPartitions) -> int | None:
        """Why a follower cannot serve a consumer: an error code, 0 if it soon can, or None if it can now.

        Only the leader may report that an offset is out of range or truncated.
        A consumer that is refused here retries at the leader.
        """
        self._api.follower_reads.read(replica)
        if part["fetch_offset"] > replica.high_watermark:
            return self._soon(errors.OFFSET_NOT_AVAILABLE)
        if part["fetch_offset"] < replica.local_start or self._diverges(replica, part, NONE.copy()):
            return errors.NOT_LEADER_OR_FOLLOWER
        return None

    def _diverges(
        self, replica: Replica, part: bodies.FetchRequestPartitions, row: bodies.FetchResponsePartitions
    ) -> bool:
        """KIP-595/320: the fetcher's last epoch ends earlier here than it believes."""
        last = part.get("last_fetched_epoch", -1)
        if last < 0:
            return False
        term, end = epoch_end(replica, last)
        if term < last or end < part["fetch_offset"]:
            row["diverging_epoch"] = {"epoch": term, "end_offset": end}
            return True
        return False

    def _read(
        self,
        replica: Replica,
        part: bodies.FetchRequestPartitions,
        row: bodies.FetchResponsePartitions,
        left: int,
        first: bool,
    ) -> tuple[bodies.FetchResponsePartitions, int, Replica]:
        limit, committed = min(part["partition_max_bytes"], left), self._body["isolation_level"] == READ_COMMITTED
        below = row["last_stable_offset" if committed else "high_watermark"]
        if limit <= 0 and not first:
            self._more = self._more or part["fetch_offset"] < below
            return row, 0, replica
        try:
            chunks, end, aborted = replica.batches_at(part["fetch_offset"], max(1, limit), below)
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            row["error_code"] = known_code("Fetch", self._version, errors.KAFKA_STORAGE_ERROR)
            return row, 0, replica
        size = sum(map(len, chunks))
        self._more = self._more or size > limit or (size > 0 and end < below)
        if size > limit and not first:  # only the response's first batch may exceed the requested size (KIP-74)
            return row, 0, replica
        if not chunks:
            return row, 0, replica
        row["records"] = chunks
        self._read_to = end
        if replica.recent.include(part["fetch_offset"], self._api.turns.clock.seconds()):
            self._recent_bytes += size
        replica.fetched.add(end - part["fetch_offset"], size)
        if committed:
            row["aborted_transactions"] = [
                {"producer_id": producer_id, "first_offset": first_offset}
                for producer_id, first_offset, _ in aborted.between(part["fetch_offset"], end)
            ]
        return row, size, replica


@dataclass(eq=False, repr=False)
class FetchApi:
    """Handles Fetch requests."""

    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    authorizer: Authorizer
    quotas: ClientQuotas
    follower_reads: FollowerReads
    sessions: Sessions
    turns: Turns
    read_ahead: ReadAhead
    memory: ResponseMemory
    budget: CommitBudget

    def fetch(
        self, body: bodies.FetchRequest, version: int, caller: Caller
    ) -> bodies.FetchResponse | Deferred[bodies.FetchResponse]:
        """Handle Fetch; see `Sessions` for fetch sessions.
        Not a coroutine, which would add an eighth to the CPU time of a small fetch."""
        replica = body["replica_state"]["replica_id"] if "replica_state" in body else body.get("replica_id", -1)
        if replica >= 0:  # CVE-2018-1288: replicas do not speak on the client port
            return {"error_code": errors.INVALID_REQUEST, "responses": [], "session_id": 0}
        session, incremental = None, False
        try:
            if body.get("session_epoch", -1) != -1 or body.get("session_id"):
                session, incremental = self.sessions.of(body, version, caller.principal)
        except CallRefused as refused:
            return {"error_code": code_of(refused), "responses": [], "session_id": 0}
        if self.quotas.on and not self.quotas.fetch_bytes(caller):  # `ClientQuotas.charge` sets the throttle time
            return {
                "error_code": 0,
                "session_id": session.id if session is not None and incremental else 0,
                "responses": [],
            }
        connection = caller.connection
        previous = connection.fetch_session
        if session is None:
            session = Session.of_request(body, version, previous)
            session.is_over = session.size > MAX_KEPT_PARTITIONS
            incremental = False
        connection.fetch_session = None if session.is_over else session
        if previous is not None and not previous.id:
            previous.close()
        return FetchAttempts(self, body, version, caller, session, incremental).start()


def _refusal(part: FetchedPartition) -> bodies.FetchResponsePartitions:
    """The row of a topic that the caller may not read, whether it exists or not."""
    index = part.asked["partition"]
    return {**NONE, "partition_index": index, "error_code": errors.TOPIC_AUTHORIZATION_FAILED}


def _has_content(row: bodies.FetchResponsePartitions) -> bool:
    return bool(
        row["records"] or row["error_code"] or "diverging_epoch" in row or row["preferred_read_replica"] != NOBODY
    )


def _set_quiet_if_idle(part: FetchedPartition, row: bodies.FetchResponsePartitions) -> None:
    """Make a partition quiet if its consumer is at the high watermark,
    and its leader has not changed since `row` was made."""
    if part.replica is not None and part.replica.serving and not _has_content(row):
        if part.asked["fetch_offset"] == row["high_watermark"]:
            part.set_quiet(row)


def _has_changed(part: FetchedPartition, row: bodies.FetchResponsePartitions) -> bool:
    """Return whether the row has anything that the session has not reported."""
    return _has_content(row) or (row["high_watermark"], row["log_start_offset"]) != part.sent
