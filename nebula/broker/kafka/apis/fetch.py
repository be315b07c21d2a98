"""Fetch: whole batches as stored, below the high watermark, once there is enough (gotchas 10-17)."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.auth.authorizer import Authorizer
from nebula.broker.kafka.connection import Caller, requests_paused
from nebula.broker.kafka.long_poll import LongPoll
from nebula.broker.kafka.partition_servers import NOBODY, FollowerReads, PartitionServers, confirm_leadership, epoch_end
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import CallRefused, code_of, known_code
from nebula.broker.kafka.rows import all_done
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.topics import Topic
from nebula.model import Buffer, Offset, Term
from nebula.storage import DamagedLog
from nebula.wire import bodies, errors

MAX_RESPONSE_BYTES = 52_428_800
"""fetch.max.bytes of Kafka's own consumers: one answer never holds more than this (and one first batch)."""
READ_COMMITTED = 1
"""The isolation level of clients that want no records of open and aborted transactions."""
ENDPOINTS = 16
"""First version whose answers name the nodes that lead instead."""
MOVED = (errors.NOT_LEADER_OR_FOLLOWER, errors.FENCED_LEADER_EPOCH)
SLICE, QUIET, LOOK, READ = 10_000, 1, 10, 40
"""Microseconds of an attempt in one turn, about. Of these a partition takes: with no news in its session; else; and more with records."""
NONE: bodies.FetchAnswerPartitions = {
    "partition_index": 0, "error_code": 0, "high_watermark": -1, "last_stable_offset": -1, "log_start_offset": -1,
    "aborted_transactions": None, "preferred_read_replica": -1, "records": b"",
}  # fmt: skip


AttemptResult = tuple["bodies.FetchAnswer", bool]
"""The answer as of now, and whether it may be given at once."""


class RememberedRow(NamedTuple):
    """A row of the answer, to be remembered in its session once the answer is given."""

    key: TopicKey
    part: FetchedPartition
    row: bodies.FetchAnswerPartitions
    replica: Replica | None


class FetchAttempts:
    """One Fetch request: what it is answered as of now, until that is enough or its time is over."""

    def __init__(
        self,
        api: FetchApi,
        body: bodies.FetchRequest,
        version: int,
        caller: Caller,
        session: Session | None,
        incremental: bool,
    ) -> None:
        self._api = api
        self._body = body
        self._version = version
        self._caller = caller
        self._session = session
        self._incremental = incremental and session is not None
        self._watched: list[Replica] = []
        """The replicas that the latest attempt has looked at."""
        self._expired = False
        """This is the last attempt."""
        self._rack = body.get("rack_id", "")
        """Where the consumer stands, if it has said so."""
        self._wants = max(0, body["min_bytes"])
        self._more = False
        """More lies there than the answer takes. Then it is given at once, for whole batches seldom fill the limits exactly."""
        self._told: list[RememberedRow] = []
        self._bad_news: list[tuple[Replica, bodies.FetchAnswerPartitions]] = []
        """Rows that would make a consumer leave its place."""
        self._most = int(min(MAX_RESPONSE_BYTES, api.quotas.fetch_bytes(caller)))

    def start(self) -> bodies.FetchAnswer | Deferred[bodies.FetchAnswer]:
        steps, wait_ms = self._attempt(), self._body["max_wait_ms"]
        outcome = next(steps)
        if outcome is not None and outcome[1]:
            return self._checked(outcome[0])
        poll = LongPoll(self._api.turns, self._caller.connection, self._again, self._checked)
        if outcome is not None:
            return poll.wait(self._watched, wait_ms)
        return poll.wait(self._watched, wait_ms, Deferred.fromCoroutine(self._first_in_turns(steps, poll)))

    async def _first_in_turns(
        self, steps: Iterator[AttemptResult | None], poll: LongPoll[bodies.FetchAnswer]
    ) -> AttemptResult:
        """The rest of a long first attempt. Requests behind it wait: what is read for an answer counts only once that is given."""
        with requests_paused(self._caller.connection):
            return await self._in_turns(steps, poll)

    def _again(self, last: bool) -> AttemptResult | Deferred[AttemptResult]:
        self._expired = last
        steps = self._attempt()
        return next(steps) or Deferred.fromCoroutine(self._in_turns(steps))

    async def _in_turns(
        self, steps: Iterator[AttemptResult | None], poll: LongPoll[bodies.FetchAnswer] | None = None
    ) -> AttemptResult:
        """The rest of a long attempt. `poll` is told to watch each partition that is looked at."""
        outcome = None
        while outcome is None:
            watched = len(self._watched)
            await self._api.turns.next()
            outcome = next(steps)
            if poll is not None:
                poll.watch(self._watched[watched:])
        return outcome

    def _checked(self, answer: bodies.FetchAnswer) -> bodies.FetchAnswer | Deferred[bodies.FetchAnswer]:
        return Deferred.fromCoroutine(self._confirmed(answer)) if self._bad_news else self._remember(answer)

    async def _confirmed(self, answer: bodies.FetchAnswer) -> bodies.FetchAnswer:
        """The answer, once no leader that was replaced tells bad news."""
        await all_done(confirm_leadership(replica, row) for replica, row in self._bad_news)
        return self._remember(answer)

    def _remember(self, answer: bodies.FetchAnswer) -> bodies.FetchAnswer:
        """The answer is given: what it tells need not be told again in this session."""
        session = self._session
        if session is not None:
            answer["session_id"] = session.id
            told, self._told = self._told, []  # or the answer's records would live as long as this object
            for key, part, row, replica in told:
                if row["error_code"]:
                    part.sent, part.quiet = None, None
                    continue
                part.sent = (row["high_watermark"], row["log_start_offset"])
                if row["records"]:
                    session.rotate(key, row["partition_index"])
                if replica is not None and not row["records"]:
                    part.quiet = (replica, replica.term)
        return answer

    def _topics(self) -> Iterable[tuple[TopicKey, str, bytes, Iterable[FetchedPartition]]]:
        """(key in the session, name, id, partitions) of all that is asked for."""
        if self._session is None:
            for wanted in self._body["topics"]:
                parts = map(FetchedPartition, wanted["partitions"])
                yield "", wanted.get("topic", ""), wanted.get("topic_id", b""), parts
        else:
            for key, topic in [*self._session.topics.items()]:  # the next request may change them between two turns
                yield key, topic.name, topic.topic_id, [*topic.partitions.values()]

    def _attempt(self) -> Iterator[AttemptResult | None]:
        """Look at all partitions. Yields None whenever it is the others' turn, and then the outcome."""
        self._bad_news, self._watched = [], []
        left, self._more = min(self._body["max_bytes"], self._most, self._caller.connection.answer_limit()), False
        total, urgent, moved, watched, work, long = 0, False, False, self._watched, 0, False
        responses: list[bodies.FetchAnswerResponses] = []
        told, session, incremental, guarded = [], self._session, self._incremental, self._api.authorizer.enabled
        for key, name, topic_id, parts in self._topics():
            topic = self._api.cluster.topic(name, topic_id)
            rows: list[bodies.FetchAnswerPartitions] = []
            refused = guarded and not self._readable(topic.name if topic is not None else name)
            for part in parts:
                if work >= SLICE:
                    yield None
                    topic, work, long = self._api.cluster.topic(name, topic_id), 0, True
                work += QUIET
                if incremental and not refused:
                    quiet = self._quiet(part)
                    if quiet is not None:
                        watched.append(quiet)
                        continue
                if refused:
                    row, size, replica = _refusal(part), 0, None
                else:
                    row, size, replica = self._partition(topic, part.asked, left - total, total == 0)
                total += size
                work += LOOK + READ if size else LOOK
                if row["error_code"]:
                    urgent, moved = True, moved or row["error_code"] in MOVED
                elif "diverging_epoch" in row:
                    urgent = True
                if replica is not None:
                    watched.append(replica)
                if not incremental or _is_news(part, row):
                    rows.append(row)
                    if session is not None:
                        told.append(RememberedRow(key, part, row, replica))
            if rows or not incremental:
                responses.append({"topic": name, "topic_id": topic_id, "partitions": rows})
        self._told = told
        answer: bodies.FetchAnswer = {"throttle_time_ms": 0, "error_code": 0, "session_id": 0, "responses": responses}
        if moved and self._version >= ENDPOINTS:
            answer["node_endpoints"] = self._api.partitions.brokers(self._caller)
        if long:  # to remember and encode it takes a turn too
            yield None
        yield answer, urgent or self._more or total >= self._wants or self._body["max_wait_ms"] <= 0 or not watched

    def _readable(self, name: str) -> bool:
        """May the caller read the topic now? Asked each time: the right may be taken away while a session lasts or a request waits.

        An id that no topic has is no secret.
        """
        if not name or self._api.authorizer.may(self._caller, Operation.READ, Resource.TOPIC, name):
            return True
        self._api.authorizer.denied(self._caller, Operation.READ, Resource.TOPIC, name)
        return False

    def _quiet(self, part: FetchedPartition) -> Replica | None:
        """The partition, if nothing has changed since it was last told of and nothing is there to read.

        An idle consumer of a thousand partitions asks twice a second: this is what each of them costs then.
        """
        if part.quiet is None or part.sent is None:
            return None
        replica, term = part.quiet
        same = (replica.commit.offset, replica.log_start) == part.sent and replica.term == term
        if not same or part.asked["fetch_offset"] != part.sent[0] or not replica.serving:
            return None
        return replica if self._api.replicas.groups.get(replica.group) is replica else None

    def _partition(
        self, topic: Topic | None, part: bodies.FetchRequestPartitions, left: int, first: bool
    ) -> tuple[bodies.FetchAnswerPartitions, int, Replica | None]:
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
            self._bad_news.append((replica, row))
            return row, 0, replica
        if not replica.log_start <= offset <= replica.end.offset:
            row["error_code"] = errors.OFFSET_OUT_OF_RANGE
            self._bad_news.append((replica, row))
            return row, 0, replica
        if self._rack:
            row["preferred_read_replica"] = self._api.partitions.nearby(replica, offset, self._rack)
            if row["preferred_read_replica"] != NOBODY:
                self._more = True
                return row, 0, replica
        return self._read(replica, part, row, left, first)

    def _soon(self, code: int) -> int:
        """What is not known yet is waited for, if the client waits. Then the error is 0.

        A leader that has not committed its own marker may not know the high watermark (durability rule 6). A follower hears of a commit
        a little later than the leader's clients."""
        return 0 if self._body["max_wait_ms"] > 0 and not self._expired else code

    def _follower_lacks(self, replica: Replica, part: bodies.FetchRequestPartitions) -> int | None:
        """Why a replica that follows cannot serve a consumer: an error, or 0 if it can soon. None: it can.

        Only the leader may say that a place is not there, or was given up. Whoever is refused here asks it.
        """
        self._api.follower_reads.read(replica)
        if part["fetch_offset"] > replica.high_watermark:
            return self._soon(errors.OFFSET_NOT_AVAILABLE)
        if part["fetch_offset"] < replica.log_start or self._diverges(replica, part, NONE.copy()):
            return errors.NOT_LEADER_OR_FOLLOWER
        return None

    def _diverges(
        self, replica: Replica, part: bodies.FetchRequestPartitions, row: bodies.FetchAnswerPartitions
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
        row: bodies.FetchAnswerPartitions,
        left: int,
        first: bool,
    ) -> tuple[bodies.FetchAnswerPartitions, int, Replica]:
        limit, committed = min(part["partition_max_bytes"], left), self._body["isolation_level"] == READ_COMMITTED
        below = row["last_stable_offset" if committed else "high_watermark"]
        if limit <= 0 and not first:
            self._more = self._more or part["fetch_offset"] < below
            return row, 0, replica
        try:
            chunks: list[Buffer] = replica.read(part["fetch_offset"], max(1, limit), below)
        except (DamagedLog, OSError) as error:
            replica.damaged(error)
            row["error_code"] = known_code("Fetch", self._version, errors.KAFKA_STORAGE_ERROR)
            return row, 0, replica
        size = sum(map(len, chunks))
        self._more = self._more or size > limit or (size > 0 and replica.log.read_to < below)
        if size > limit and not first:  # only the answer's first batch may be larger than asked for (KIP-74)
            return row, 0, replica
        row["records"] = chunks if chunks else b""
        if committed and chunks:
            aborted = replica.producers.state.transactions.aborted.between(part["fetch_offset"], replica.log.read_to)
            row["aborted_transactions"] = [
                {"producer_id": each.producer_id, "first_offset": each.first} for each in aborted
            ]
        return row, size, replica


@dataclass(eq=False, repr=False)
class FetchApi:
    """Answers consumers' requests for records."""

    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    authorizer: Authorizer
    quotas: ClientQuotas
    follower_reads: FollowerReads
    sessions: Sessions
    turns: Turns

    def fetch(
        self, body: bodies.FetchRequest, version: int, caller: Caller
    ) -> bodies.FetchAnswer | Deferred[bodies.FetchAnswer]:
        """Fetch; `Sessions` says what a session is. It is no coroutine: that would add an eighth to the CPU of a small fetch."""
        replica = body["replica_state"]["replica_id"] if "replica_state" in body else body.get("replica_id", -1)
        if replica >= 0:  # CVE-2018-1288: replicas do not speak on the client port
            return {"error_code": errors.INVALID_REQUEST, "responses": [], "session_id": 0}
        session, incremental = None, False
        try:
            if body.get("session_epoch", -1) != -1 or body.get("session_id"):
                session, incremental = self.sessions.of(body, version, caller.principal)
        except CallRefused as refused:
            return {"error_code": code_of(refused), "responses": [], "session_id": 0}
        if self.quotas.on and not self.quotas.fetch_bytes(caller):  # `ClientQuotas.charge` says for how long
            return {
                "error_code": 0,
                "session_id": session.id if session is not None and incremental else 0,
                "responses": [],
            }
        return FetchAttempts(self, body, version, caller, session, incremental).start()


def _refusal(part: FetchedPartition) -> bodies.FetchAnswerPartitions:
    """The row of a topic that the caller may not read, whether it exists or not."""
    index = part.asked["partition"]
    return {**NONE, "partition_index": index, "error_code": errors.TOPIC_AUTHORIZATION_FAILED}


def _is_news(part: FetchedPartition, row: bodies.FetchAnswerPartitions) -> bool:
    """Is there anything in this row that the session's client was not told?"""
    return bool(
        row["records"]
        or row["error_code"]
        or "diverging_epoch" in row
        or (row["high_watermark"], row["log_start_offset"]) != part.sent
        or row["preferred_read_replica"] != NOBODY
    )


# Fetch sessions (KIP-227): what a consumer wants is kept here, so that it names only changes, and is told only changes.
#
# Rules:
#
# 1. A session is begun by a request of epoch 0 and goes on with epochs 1, 2, 3 …; any other epoch is refused, so a lost or
#    repeated request never goes unnoticed. Epoch -1 ends it.
# 2. A partition is answered when there is something new: records, an error, another high watermark or log start. One that
#    had an error is answered again once it has none.
# 3. A session belongs to the principal that began it. Its number alone gives nobody else its records.
# 4. The cache is bounded twice, in sessions and in partitions. A new session takes the place of one that was not used for
#    two minutes, or that is older than that and smaller. Where there is no place, it gets id 0: a full request each time.

SLOTS = 1000
"""max.incremental.fetch.session.cache.slots of Kafka: a consumer has one session at each node."""
MAX_PARTITIONS = 100_000
"""Of all sessions together: each costs about 600 bytes."""
EVICTION_S = 120.0
"""min.incremental.fetch.session.eviction.ms of Kafka."""
MAX_EPOCH = 2**31 - 1
BY_ID = 13
"""First version of Fetch that names topics by id."""
TopicKey = str | bytes


class SessionError(CallRefused):
    """A request that does not fit its session."""


class FetchedPartition:
    """One partition that a client fetches, and what it was told of it last."""

    __slots__ = ("asked", "quiet", "sent")

    def __init__(self, asked: bodies.FetchRequestPartitions, sent: tuple[Offset, Offset] | None = None) -> None:
        self.asked = asked
        """As the request has it."""
        self.sent = sent
        """High watermark and log start; None while the client knows neither, or was told of an error."""
        self.quiet: tuple[Replica, Term] | None = None
        """Who answered last and in which term, if there was nothing to read."""


class FetchedTopic:
    __slots__ = ("name", "partitions", "topic_id")

    def __init__(self, name: str, topic_id: bytes) -> None:
        self.name = name
        self.topic_id = topic_id
        self.partitions: dict[int, FetchedPartition] = {}
        """By number, in the order in which they are read."""


class Session:
    def __init__(self, session_id: int, by_id: bool, now: float, owner: str) -> None:
        self.id = session_id
        self.owner = owner
        self.by_id = by_id
        self.epoch = 1
        """Of the next request."""
        self.topics: dict[TopicKey, FetchedTopic] = {}
        """By name or id, in the order in which they are read."""
        self.size = 0
        """Partitions in it."""
        self.begun = self.used = now

    def update(
        self, topics: Iterable[bodies.FetchRequestTopics], forgotten: Iterable[bodies.FetchRequestForgottenTopicsData]
    ) -> None:
        """Add and change, then forget. What is not known is forgotten already (franz-go sends zero ids, gotcha 19)."""
        for asked in topics:
            key: TopicKey = asked["topic_id"] if self.by_id else asked["topic"]
            known = self.topics.get(key)
            if known is None:
                known = self.topics[key] = FetchedTopic(asked.get("topic", ""), asked.get("topic_id", b""))
            for part in asked["partitions"]:
                old = known.partitions.get(part["partition"])
                known.partitions[part["partition"]] = FetchedPartition(part, old.sent if old is not None else None)
                self.size += old is None
        for gone in forgotten:
            self._forget(gone["topic_id"] if self.by_id else gone["topic"], gone["partitions"])

    def _forget(self, key: TopicKey, numbers: Iterable[int]) -> None:
        known = self.topics.get(key)
        if known is None:
            return
        for number in numbers:
            self.size -= known.partitions.pop(number, None) is not None
        if not known.partitions:
            del self.topics[key]

    def rotate(self, key: TopicKey, number: int) -> None:
        """The partition has just got records: the others come first next time (gotcha 11)."""
        known = self.topics.pop(key, None)
        if known is not None:
            self.topics[key] = known
            part = known.partitions.pop(number, None)
            if part is not None:
                known.partitions[number] = part


class Sessions:
    """The cache of one node."""

    def __init__(
        self, rng: random.Random, clock: Callable[[], float], slots: int = SLOTS, partitions: int = MAX_PARTITIONS
    ) -> None:
        self._rng = rng
        self._clock = clock
        self._slots = slots
        self._partitions = partitions
        self._sessions: dict[int, Session] = {}
        """In order of use, the longest unused first."""
        self.size = 0
        """Partitions in all of them."""
        self.evicted = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def of(self, body: bodies.FetchRequest, version: int, owner: str = "") -> tuple[Session | None, bool]:
        """The session of a request, and whether the answer tells only what changed. `owner`: the principal that asks.

        :raises SessionError: no such session, another epoch, or ids where the session has names.
        """
        session_id, epoch = body.get("session_id", 0), body.get("session_epoch", -1)
        session = self._sessions.get(session_id)
        if session is not None and session.owner != owner:
            session = None
        if epoch in (0, -1):
            if session is not None:
                self.end(session_id)
            return (self._begin(body, version, owner) if epoch == 0 else None), False
        if session is None:
            raise SessionError(errors.FETCH_SESSION_ID_NOT_FOUND, f"no fetch session {session_id}")
        if session.epoch != epoch:
            raise SessionError(
                errors.INVALID_FETCH_SESSION_EPOCH,
                f"epoch {epoch} of fetch session {session_id} is not {session.epoch}",
            )
        if session.by_id != (version >= BY_ID):
            raise SessionError(
                errors.FETCH_SESSION_TOPIC_ID_ERROR, f"fetch session {session_id} names its topics the other way"
            )
        return self._go_on(session, body), True

    def _begin(self, body: bodies.FetchRequest, version: int, owner: str) -> Session | None:
        now = self._clock()
        wanted = sum(len(topic["partitions"]) for topic in body["topics"])
        if not self._room(wanted, now):
            return None
        session_id = self._rng.randrange(1, MAX_EPOCH)
        while session_id in self._sessions:
            session_id = self._rng.randrange(1, MAX_EPOCH)
        session = self._sessions[session_id] = Session(session_id, version >= BY_ID, now, owner)
        session.update(body["topics"], ())
        self.size += session.size
        return session

    def _room(self, wanted: int, now: float) -> bool:
        """Is there a place for a session of `wanted` partitions? One other may go for it (Kafka's rules)."""
        if wanted > self._partitions:
            return False
        if len(self._sessions) < self._slots and self.size + wanted <= self._partitions:
            return True
        oldest = next(iter(self._sessions.values()))
        if now - oldest.used <= EVICTION_S:
            grown = [s for s in self._sessions.values() if now - s.begun > EVICTION_S]
            oldest = min(grown, key=lambda s: (s.size, s.id), default=oldest)
            if not grown or wanted <= oldest.size:
                return False
        self.end(oldest.id)
        self.evicted += 1
        return len(self._sessions) < self._slots and self.size + wanted <= self._partitions

    def _go_on(self, session: Session, body: bodies.FetchRequest) -> Session | None:
        before = session.size
        session.update(body["topics"], body.get("forgotten_topics_data") or ())
        self.size += session.size - before
        if not session.size or self.size > self._partitions:
            self.end(session.id)  # an empty one is of no use; one that grew too far starts over, and may find no place
            if session.size:
                raise SessionError(errors.FETCH_SESSION_ID_NOT_FOUND, "the fetch sessions have too many partitions")
            return None
        session.epoch = session.epoch + 1 if session.epoch < MAX_EPOCH else 1
        session.used = self._clock()
        self._sessions[session.id] = self._sessions.pop(session.id)
        return session

    def end(self, session_id: int) -> None:
        """Forget a session, if it is there."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self.size -= session.size
