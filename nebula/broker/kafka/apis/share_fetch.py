"""ShareFetch: records for a member of a share group, which nobody else gets while it works on them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.broker.coordinators.share_giving import Given, Wanted, give, waiting_bytes
from nebula.broker.kafka.apis.lookup import brokers
from nebula.broker.kafka.apis.share_acknowledge import (
    MOVED,
    AnswerOutcome,
    acknowledge,
    by_topic,
    leader_hint,
    led_partition,
    member_of,
)
from nebula.broker.kafka.long_poll import MOST_WAIT_MS, LongPoll
from nebula.broker.kafka.refusals import CallRefused, code_of
from nebula.broker.kafka.share_sessions import BEGINS, ENDS, MemberKey, ShareSession, TopicIdIndex
from nebula.broker.process.clock import pause
from nebula.cluster.shares.partition import MOST_DELAY_MS
from nebula.levels import FOURTH
from nebula.storage import DamagedLog
from nebula.wire import errors

if TYPE_CHECKING:
    from collections.abc import Mapping

    from nebula.broker.coordinators.led_share_partition import LedSharePartition
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.share_groups import (
        ShareFetchAnswer,
        ShareFetchAnswerPartitions,
        ShareFetchRequest,
    )

    ShareRows = dict[TopicIdIndex, ShareFetchAnswerPartitions]

MOST_BYTES = 52_428_800
"""One answer never holds more than this, and one first batch."""
NOTHING = Given([], [])
STRICT = 1
"""The mode in which a member gets no more records than it asks for."""
WITH_OTHERS = 1
"""`last_tries` of a member that may get records of other leaders meanwhile."""


class ShareFetchAttempts:
    """One request for records: what there is for the member now, until that is something or its time is over."""

    def __init__(self, broker: KafkaBroker, body: ShareFetchRequest, caller: Caller, session: ShareSession) -> None:
        self._broker = broker
        self._caller = caller
        self._session = session
        self._wait_ms = body["max_wait_ms"]
        nbytes = int(min(body["max_bytes"], MOST_BYTES, broker.quotas.fetch_bytes(caller)))
        self._wanted = Wanted(nbytes, body["max_records"], body.get("share_acquire_mode") == STRICT, body["batch_size"])
        self._alone = body.get("last_tries") != WITH_OTHERS
        self.last_try = False
        """A record on its last try is in the answer, or waits."""
        self._least = body["min_bytes"]
        """The answer waits until there are so many bytes, or its time is over."""
        self._more = False
        """It is given at once, though it is empty: the next request looks further."""
        self._watched: list[LedSharePartition] = []

    def start(self) -> ShareRows | Deferred[ShareRows]:
        rows, enough = self._attempt(self._wait_ms <= 0)
        if enough or self._wait_ms <= 0 or not self._watched:
            return rows
        poll = LongPoll(self._broker.reactor, self._caller.connection, self._attempt, lambda rows: rows)
        return poll.wait(list(self._watched), self._wait_ms)

    def _attempt(self, last: bool) -> tuple[ShareRows, bool]:
        """The rows as of now, and whether they say anything. Nothing is given out before there is enough, unless the time is over."""
        rows: ShareRows = {}
        self._watched = []
        left = self._wanted
        left = left._replace(nbytes=min(left.nbytes, self._caller.connection.answer_limit()))
        if left.nbytes <= 0 or left.records <= 0:
            return rows, False
        if self._least > 1 and not last and not self._is_enough(left):
            return rows, False
        gave: list[TopicIdIndex] = []
        for place in list(self._session.places):
            if gave and (left.nbytes <= 0 or left.records <= 0):
                break
            row, given = self._partition(place, left._replace(alone=self._alone and not gave))
            if row is not None:
                rows[place] = row
            self._more, self.last_try = self._more or given.more, self.last_try or given.last_try
            if given.rows:
                gave.append(place)
                records = 0 if given.last_try else left.records - given.records
                left = left._replace(nbytes=left.nbytes - given.nbytes, records=records)
        self._session.rotate(gave)
        return rows, bool(rows) or self._more or self.last_try

    def _is_enough(self, left: Wanted) -> bool:
        """Are there as many bytes as the member waits for, or is there bad news?"""
        self._watched = []
        wanted = left._replace(nbytes=min(self._least, left.nbytes))
        for place in self._session.places:
            try:
                led = led_partition(self._broker, self._caller, self._session.key.group, place)
                self._watched.append(led)
                wanted = wanted._replace(nbytes=wanted.nbytes - waiting_bytes(led, wanted))
            except (CallRefused, DamagedLog, OSError):
                return True  # the attempt meets it again, and tells the member
            if led.ended or wanted.nbytes <= 0:
                return True
        return False

    def _partition(self, place: TopicIdIndex, wanted: Wanted) -> tuple[ShareFetchAnswerPartitions | None, Given]:
        """The row of the answer, if there is anything to tell, and what is in it."""
        try:
            led = led_partition(self._broker, self._caller, self._session.key.group, place)
        except CallRefused as refused:
            return self._refused(place, AnswerOutcome(code_of(refused), str(refused) or None)), NOTHING
        self._watched.append(led)
        if led.ended:
            return self._refused(place, AnswerOutcome(led.ended)), NOTHING
        try:
            given = give(led, self._session.key.member, wanted, self._broker.shares.now())
        except (DamagedLog, OSError) as error:
            led.replica.damaged(error)
            return self._refused(place, AnswerOutcome(errors.KAFKA_STORAGE_ERROR)), NOTHING
        if not given.rows:
            return None, given
        row = blank(place)
        row["records"] = given.batches
        row["acquired_records"] = [
            {"first_offset": each.first, "last_offset": each.end - 1, "delivery_count": each.deliveries}
            for each in given.rows
        ]
        return row, given

    def _refused(self, place: TopicIdIndex, outcome: AnswerOutcome) -> ShareFetchAnswerPartitions:
        row = blank(place)
        row["error_code"], row["error_message"] = outcome
        row["current_leader"] = leader_hint(self._broker, place, outcome.code)
        return row


def blank(place: TopicIdIndex) -> ShareFetchAnswerPartitions:
    """The row of a partition of which there is nothing to tell."""
    return {
        "partition_index": place.number, "error_code": 0, "error_message": None, "acknowledge_error_code": 0,
        "acknowledge_error_message": None, "current_leader": {"leader_id": -1, "leader_epoch": -1}, "records": b"",
        "acquired_records": [],
    }  # fmt: skip


def _session(broker: KafkaBroker, body: ShareFetchRequest, member: MemberKey, caller: Caller) -> ShareSession:
    """The session of a request. :raises CallRefused: it cannot have one, or contradicts itself."""
    epoch = body["share_session_epoch"]
    answers = any(row["acknowledgement_batches"] for topic in body["topics"] for row in topic["partitions"])
    limits = ("max_bytes", "min_bytes", "max_records", "max_wait_ms")
    wrong = [name for name in limits if body[name]] if body.get("is_renew_ack") else []  # type: ignore[literal-required]
    if wrong:
        text = f"A request that asks for more time gets no records: {', '.join(wrong)} must be 0."
        raise CallRefused(errors.INVALID_REQUEST, text)
    if epoch == BEGINS and answers:
        raise CallRefused(errors.INVALID_REQUEST, "The first request of a share session cannot answer for records.")
    sessions = broker.share_sessions
    session = sessions.begin(member, caller.connection) if epoch == BEGINS else sessions.of(member, epoch)
    if epoch != ENDS:
        sessions.update(session, body["topics"], body["forgotten_topics_data"])
    return session


async def share_fetch(broker: KafkaBroker, body: ShareFetchRequest, version: int, caller: Caller) -> ShareFetchAnswer:
    """The call. It takes what the member says of the records that it has, and gives it others."""
    try:
        member = member_of(broker, body)
        session = _session(broker, body, member, caller)
    except CallRefused as refused:
        if refused.kafka_code == errors.SHARE_SESSION_LIMIT_REACHED:  # its client tries again at once
            await pause(broker.reactor, min(max(body["max_wait_ms"], 0), MOST_WAIT_MS) / 1000)
        return {"error_code": code_of(refused), "error_message": str(refused) or None, "responses": []}
    ends, renews = body["share_session_epoch"] == ENDS, bool(body.get("is_renew_ack"))
    answered = Deferred.fromCoroutine(acknowledge(broker, caller, member, _answering(body), renews=renews))
    rows: ShareRows = {}
    attempts = ShareFetchAttempts(broker, body, caller, session)
    if not ends and not renews:
        found = attempts.start()
        rows = await found if isinstance(found, Deferred) else found
    told = await answered
    if body["share_session_epoch"] == BEGINS:  # the first answer has all partitions, as Kafka's
        rows = {place: rows.get(place) or blank(place) for place in session.places}
    if ends:
        broker.share_sessions.end(member)
    answer = _answer(broker, caller, member, rows, told)
    if body.get("last_tries"):
        answer["last_try"] = attempts.last_try
        answer["delay_max_ms"] = MOST_DELAY_MS if broker.cluster.finalized(FOURTH) else 0
    return answer


def _answering(body: ShareFetchRequest) -> list[Any]:
    """The topics of a request, with those partitions alone for whose records it answers."""
    topics = (
        {**topic, "partitions": [row for row in topic["partitions"] if row["acknowledgement_batches"]]}
        for topic in body["topics"]
    )
    return [topic for topic in topics if topic["partitions"]]


def _answer(
    broker: KafkaBroker, caller: Caller, member: MemberKey, rows: ShareRows, told: Mapping[TopicIdIndex, AnswerOutcome]
) -> ShareFetchAnswer:
    for place, outcome in told.items():
        row = rows.setdefault(place, blank(place))
        row["acknowledge_error_code"], row["acknowledge_error_message"] = outcome
        if outcome.code in MOVED:
            row["current_leader"] = leader_hint(broker, place, outcome.code)
    moved = any({row["error_code"], row["acknowledge_error_code"]} & MOVED for row in rows.values())
    return {
        "throttle_time_ms": 0, "error_code": 0, "error_message": None, "responses": by_topic(rows.items()),
        "acquisition_lock_timeout_ms": round(broker.shares.settings(member.group).lock_s * 1000),
        "node_endpoints": brokers(broker, caller) if moved else [],
    }  # fmt: skip
