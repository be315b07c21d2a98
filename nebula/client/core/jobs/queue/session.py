"""Fetches and acknowledges the records of share groups (KIP-932).

A partition's leader locks each record for one member, for some seconds. The member accepts it, or renews the lock. A
record that it does not acknowledge goes to another member. There is a session with each leader, with one request in
flight at a time.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, cast

from nebula.client.core.connections.apis import SHARE_ACKNOWLEDGE, SHARE_FETCH, ApiKey, Body, fetched_records
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.connections.connection import Connection
from nebula.client.core.consuming.outage import Outage
from nebula.client.core.consuming.positions import NO_LIMIT, Chunk, ReadPosition
from nebula.client.core.jobs.queue.dead_letter_topic import QueueDeadLetters
from nebula.client.core.loop import Alarm, HostLock, Promise
from nebula.client.core.membership.coordinated_group import CoordinatedMembership, IdentifiedPartition
from nebula.client.core.records.building import SharedMessage, delivered
from nebula.errors.client import CancelledByCaller, ClientClosed, ClientError, ServerError, from_kafka
from nebula.model import Offset, TopicPartition
from nebula.wire import errors
from nebula.wire.queue_restrictions import IS_LIMITED

if TYPE_CHECKING:
    from nebula.wire import bodies

ACCEPT, RELEASE, REJECT, RENEW = 1, 2, 3, 4
"""The acknowledgement types."""
STRICT = 1
"""The mode in which no more records are given than were asked for."""
WITH_RENEWALS = 2
"""The first version of ShareFetch and ShareAcknowledge that can renew locks and limit the number of records."""
WITH_OTHERS, ALONE, SKIPS_LAST_TRIES = 1, 2, 3
"""Sent to a leader: whether the member may have other records. Only a member that has none can get a record on its last
attempt, which must not fail because of another record. The others get no records while that one waits, unless they skip
it.
"""
LIMITED_ALONE_WAIT_S = 2.0
"""The wait of a fetch for such a record in a queue with limits. While the member became idle, the leader may have
given up its part of the limits, and must ask for it again."""
MAX_SESSION_EPOCH = (1 << 31) - 1
MAX_RECORDS_AT_ONCE = 500
WORK_S = 1.0
"""A member takes as many records as it can process in about this time, so that others have work too."""
OVERDUE_S = 2 * WORK_S
"""After this time a member gives back the records that the program has not begun,
so that a long job holds back no others."""
RENEWALS = 3
"""The number of times that a lock is renewed within one lock timeout."""
Acknowledgements = dict[IdentifiedPartition, list["bodies.ShareAcknowledgeRequestAcknowledgementBatches"]]
"""The acknowledgement batches of a request, by partition."""


class SharePosition(ReadPosition):
    """The records of one partition that this member has acquired."""

    record_class = SharedMessage

    def __init__(self, tp: TopicPartition, identity: IdentifiedPartition, lock: HostLock) -> None:
        super().__init__(tp, 0, lock)
        self.identity = identity
        self.out: list[tuple[Offset, Offset]] = []
        """The unacknowledged records, as ranges of offsets with exclusive ends."""
        self._deliveries: dict[Offset, int] = {}
        """The delivery counts of the latest records, until they are decoded."""
        self._uncounted: dict[Offset, int] = {}
        """The earlier deliveries of each record that do not count towards the limit."""
        self._earlier_end = 0
        """The end of the records that an earlier leader may have delivered."""
        self.redelivered = False
        """Whether any of the latest records was delivered before."""
        self.leaving = False
        """No more records are asked for: others read the partition from now on."""

    @property
    def finished(self) -> bool:
        """Whether the program has processed all fetched records."""
        return not self.has_records and self.committable == self.handed == self.taken

    @property
    def has_unacknowledged(self) -> bool:
        """Whether the program has received records that are not acknowledged yet."""
        return bool(self.out) and self.handed > self.out[0][0]

    def give(self, response: bodies.ShareFetchResponsePartitions) -> None:
        """Add the acquired records of a response's partition. :raises InvalidBatch: they are corrupt."""
        rows, self._earlier_end = response["acquired_records"], response.get("earlier_end", 0)
        self._uncounted = {row["offset"]: row["deliveries"] for row in response.get("uncounted") or ()}
        self.out, self._deliveries, self.redelivered = [], {}, False
        for row in rows:
            self.out.append(ends := (row["first_offset"], row["last_offset"] + 1))
            self._deliveries |= dict.fromkeys(range(*ends), row["delivery_count"])
            self.redelivered |= row["delivery_count"] > 1
        self.token, self.limit = self.token + 1, NO_LIMIT  # an iterator may still have records that were given back
        self.fetch_at = self.handed = self.done = self.taken = self.base = self.out[0][0]
        self.fetched(fetched_records(response), [])

    def _decode(self, chunk: Chunk) -> None:
        super()._decode(chunk)
        counts, self._deliveries = self._deliveries, {}
        self._records = [each for each in self._records if each.offset in counts]
        if self.redelivered or self._uncounted or self._earlier_end:
            self._records = [
                delivered(each, counts[at := each.offset], self._uncounted.get(at, 0), at < self._earlier_end)
                for each in self._records
            ]

    @property
    def has_unfinished_record(self) -> bool:
        given = self.given
        is_held = given is not None and any(low <= given.offset < high for low, high in self.out)
        return is_held and super().has_unfinished_record

    @property
    def has_unprocessed(self) -> bool:
        """Like `ReadPosition.has_unprocessed`, without the records that the program has released or rejected."""
        return any(max(low, self.done) < min(high, self.handed) for low, high in self.out)

    def put_aside(self, start: Offset, end: Offset) -> list[tuple[Offset, Offset]]:
        """Remove records that the program has received, to acknowledge them separately. Return those that were held."""
        end = min(end, self.handed)
        if start >= end:
            return []
        found = [(max(low, start), min(high, end)) for low, high in self.out if low < end and high > start]
        before = [(low, min(high, start)) for low, high in self.out if low < start]
        self.out = before + [(max(low, end), high) for low, high in self.out if high > end]
        return found

    def withdraw(self) -> list[tuple[Offset, Offset]]:
        """Remove the records that the program has not received, and return their ranges."""
        with self.lock:
            given = self.given
            self.limit = end = self.handed if given is None else max(self.handed, given.offset + 1)
        found = [(max(low, end), high) for low, high in self.out if high > end]
        self.out = [(low, min(high, end)) for low, high in self.out if low < end]
        self._chunks.clear()
        self._records, self._at, self.held, self.taken = [], 0, 0, min(self.taken, end)
        return found

    def settle(self) -> None:
        """Do nothing: the offsets between this member's records belong to other members."""

    def drop(self) -> None:
        """Discard the acquired records, which other members may have now."""
        self.out = []
        self.seek(0)

    def processed(self) -> list[tuple[Offset, Offset]]:
        """Return the ranges processed since the last acknowledgement, and count them as acknowledged."""
        end = self.out[-1][1] if self.out and self.finished else self.committable
        found = [(low, min(high, end)) for low, high in self.out if low < end]
        self.out = [(max(low, end), high) for low, high in self.out if high > end]
        return found


class LeaderSession:
    """The requests to one leader."""

    def __init__(self) -> None:
        self.epoch = 0
        self.is_new = False
        """Whether the last successful request has opened the session."""
        self.known: set[IdentifiedPartition] = set()
        """The partitions that the leader knows to be read."""
        self.fetching = False
        """Whether a fetch is in flight, or is waiting for the previous request."""
        self.running: Promise[None] | None = None
        """The in-flight request."""
        self.connection: Connection | None = None
        """The connection of the last request. The session and its locks end with it."""
        self.last_try = False
        """The leader has records on their last try."""
        self.restrictions = 0
        """The flags of `nebula.wire.queue_restrictions` in the leader's latest response."""

    def reset(self) -> None:
        """The leader does not know the session any more."""
        self.epoch, self.known, self.last_try = 0, set(), False


class ShareFetcher:
    """The `Fetcher` of a share group. It fetches only when the program has no records left."""

    position_class: type[SharePosition] = SharePosition
    accepts_late = False
    """Whether the member accepts finished records whose locks it has lost, and reclaims running ones."""
    may_block = False
    """Whether a job can block the client's thread, so that the member needs long locks."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        group: str,
        member: CoordinatedMembership,
        news: Callable[[], None],
        outage: Outage,
    ) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self._purpose = f"share {name}"
        self._group = group
        self._member = member
        self._news = news
        self._outage = outage
        self._sessions: dict[int, LeaderSession] = {}
        self._asked = self._refreshing = False
        self._acknowledging_all: Promise[None] | None = None
        self._lock_s = 30.0
        """The acquisition lock timeout: how long a leader waits for an acknowledgement."""
        self._renewal = Alarm(cluster.loop, self._renew_soon)
        self._overdue = Alarm(cluster.loop, lambda: cluster.loop.background(self.release_unstarted()))
        self._records_per_fetch = 1.0
        """How many records are asked for."""
        self._given = 0, 0.0
        """The number of records in the latest responses, and the time at which they arrived."""
        self.positions: dict[TopicPartition, SharePosition] = {}
        self.lost = False
        """Others may have records that the program has got since it last asked for some."""
        self.max_records = MAX_RECORDS_AT_ONCE
        """Records that the program wants at most."""
        self.delay_max_ms = 0
        """The longest delay with which the brokers take a record back; 0 if they know no delays."""
        self.delivery_limit = 0
        """The group's share.delivery.count.limit; 0 if the brokers do not report it.
        Those count every release as a delivery."""
        self.pause_end_ms = 0
        """The end of the queue's latest pause, according to the latest fetch; 0 if there was none."""
        self.reset = None
        self.closed = False
        self.tolerate: Callable[[str, ClientError], bool] = lambda _topic, _error: False
        """Returns whether the member continues after this error of a topic, although it is not retriable."""
        self.dead_letters = QueueDeadLetters(cluster, member, self)

    def pump_soon(self) -> None:
        """Schedule a fetch, once per loop iteration."""
        if not self._asked and not self.closed:
            self._asked = True
            self._loop.soon(self._pump)

    def close(self) -> None:
        self.closed = True
        self._renewal.at(float("inf"))
        self._overdue.at(float("inf"))
        self.end_sessions()

    def end_sessions(self) -> None:
        """End the sessions by closing their connections. Unprocessed records go to other members."""
        for session in self._sessions.values():
            session.reset()
        self._cluster.drop([self._purpose])

    def _pump(self) -> None:
        self._asked = False
        if (
            self.closed
            or self._cluster.closed
            or not self.max_records
            or not all(each.finished for each in self.positions.values())
        ):
            return
        count, since = self._given
        if count:
            took = max(self._loop.now - since, 0.001)
            self._records_per_fetch = max(1.0, min(MAX_RECORDS_AT_ONCE, 2 * count, count * WORK_S / took))
            self._given = 0, 0.0
        by_leader = self._by_leader(each for each in self.positions.values() if not each.leaving)
        alone = [leader for leader, session in self._sessions.items() if session.last_try and leader in by_leader][:1]
        if alone:
            if any(session.fetching for session in self._sessions.values()):
                return
            by_leader = {alone[0]: by_leader[alone[0]]}
        records = max(1, min(self.max_records, int(self._records_per_fetch)) // max(1, len(by_leader)))
        for leader, positions in by_leader.items():
            session = self._sessions.setdefault(leader, LeaderSession())
            if not session.fetching:
                session.fetching = True
                for each in positions:
                    each.fetching = True
                self._loop.background(self._fetch(leader, session, positions, records, bool(alone)))

    def _by_leader[PositionT: SharePosition](self, positions: Iterable[PositionT]) -> dict[int, list[PositionT]]:
        """Group partitions by their leaders. Unknown leaders are looked up."""
        by_leader: dict[int, list[PositionT]] = {}
        for each in positions:
            by_leader.setdefault(self._cluster.metadata.leader(each.tp), []).append(each)
        if by_leader.pop(-1, None) and not self._refreshing:
            self._refreshing = True
            self._loop.background(self._refresh())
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

    # Requests.

    async def _fetch(
        self, leader: int, session: LeaderSession, positions: list[SharePosition], records: int, alone: bool
    ) -> None:
        settings = self._cluster.settings
        try:
            if alone:  # finished records must not count as failed if the next one crashes the program
                await self.answer(but=leader)
                await self.dead_letters.check()
                if self.closed:
                    return
            accepted = {each.identity: _batches(each.processed(), ACCEPT) for each in positions if session.epoch}
            wait_s = 0.0 if alone else settings.fetch_max_wait
            await self._acquire(leader, positions, accepted, records, wait_s, ALONE if alone else WITH_OTHERS)
        except CancelledByCaller, ClientClosed:
            raise
        except ClientError as failed:
            for each in positions:
                self._handle_failure(each, failed)
            await self._loop.sleep(settings.retry_max)
        finally:
            session.fetching = False
            for position in positions:
                position.fetching = False
            self._news()
            self.pump_soon()

    async def _acquire(
        self,
        leader: int,
        positions: Sequence[SharePosition],
        acknowledgements: Acknowledgements,
        records: int,
        wait_s: float,
        last_tries: int,
        next_jobs: bool = False,
    ) -> bodies.ShareFetchResponse:
        """Send one ShareFetch, take its records, and return its response. :raises ClientError: it failed."""
        session, settings = self._sessions[leader], self._cluster.settings
        if last_tries == ALONE and session.restrictions & IS_LIMITED:
            wait_s = LIMITED_ALONE_WAIT_S
        else:
            wait_s = self._outage.limit_wait(wait_s)
        by_identity = {each.identity: each for each in positions}
        rows = {
            identity: acknowledgements.get(identity, [])
            for identity in by_identity
            if identity not in session.known or acknowledgements.get(identity)
        }
        body: bodies.ShareFetchRequest = {
            "max_wait_ms": int(wait_s * 1000),
            "min_bytes": 1,
            "max_bytes": settings.fetch_max_bytes,
            "last_tries": last_tries,
            "read_committed": settings.isolation == "read_committed",
            "is_worker": True,
            "accepts_late": self.accepts_late,
            "may_block": self.may_block,
            "max_records": records,
            "batch_size": records,
            "share_acquire_mode": STRICT,
            "is_renew_ack": False,
            "topics": cast("list[bodies.ShareFetchRequestTopics]", acknowledgement_rows(rows)),
            "forgotten_topics_data": _forgotten(session.known - by_identity.keys()),
        }
        if next_jobs:
            body["next_jobs"] = True
        if self.accepts_late and not session.epoch:
            body["reclaims"] = True
        response = await self._ask(leader, session, SHARE_FETCH, body, wait_s)
        # If the request before this one has failed, this one has begun a session that has only the
        # partitions in `rows`.
        session.known = set(rows if session.is_new else by_identity)
        if records or response.get("probed"):
            session.last_try = response.get("last_try", False)
        self.delay_max_ms, self.delivery_limit = response.get("delay_max_ms", 0), response.get("delivery_limit", 0)
        self._lock_s = response["acquisition_lock_timeout_ms"] / 1000 or self._lock_s
        self.pause_end_ms = response.get("pause_end_ms", 0)
        if response.get("no_dead_letter_topic"):
            self.dead_letters.check_soon()
        for topic in response["responses"]:
            for row in topic["partitions"]:
                each = by_identity.pop(IdentifiedPartition(bytes(topic["topic_id"]), row["partition_index"]), None)
                if each is not None and each is self.positions.get(each.tp):
                    self._take(leader, each, row)
        for each in by_identity.values():  # a response omits the partitions that have neither records nor an error
            self._outage.answers(each.tp)
            each.is_drained = True
        return response

    def _take(self, leader: int, position: SharePosition, row: bodies.ShareFetchResponsePartitions) -> None:
        if row["error_code"]:
            what = f"reading {position.tp} for group {self._group!r}"
            self._handle_failure(
                position, self._cluster.refusal(row["error_code"], what, "READ", "TOPIC", position.tp.topic)
            )
            return
        self._outage.answers(position.tp)
        position.is_drained = not row["acquired_records"]
        if row["acquired_records"]:
            self._acquired(leader, position, row)

    def _acquired(self, leader: int, position: SharePosition, row: bodies.ShareFetchResponsePartitions) -> None:
        position.give(row)
        self._given = self._given[0] + sum(high - low for low, high in position.out), self._loop.now
        self._renewal.at(self._loop.now + self._lock_s / RENEWALS)
        self._overdue.at(self._loop.now + OVERDUE_S)

    def _handle_failure(self, position: SharePosition, error: ClientError) -> None:
        if error.retriable or isinstance(error, ServerError) or self.tolerate(position.tp.topic, error):
            self._cluster.metadata.lost(position.tp)
            self._outage.failed(position.tp, error)
        else:
            position.error = error

    async def _ask[
        SessionRequestT: (bodies.ShareFetchRequest, bodies.ShareAcknowledgeRequest),
        ResponseT: Body,
    ](
        self,
        leader: int,
        session: LeaderSession,
        key: ApiKey[SessionRequestT, ResponseT],
        body: SessionRequestT,
        wait_s: float,
    ) -> ResponseT:
        """Send a request once the session's previous one has ended.

        :raises ClientError: it failed; then others may have the records.
        """
        while session.running is not None:
            await session.running
        session.running = running = self._loop.promise()
        body["group_id"], body["member_id"] = self._group, self._member.member
        body["share_session_epoch"] = session.epoch
        connection = None
        try:
            session.connection = connection = self._cluster.node(leader, self._purpose)
            connection.outlasts_blocking = self.may_block
            timeout = self._cluster.settings.request_timeout + wait_s
            response = (await connection.call(key, body, timeout)).body
            if response["error_code"]:
                raise from_kafka(
                    response["error_code"], f"group {self._group!r}: {response['error_message'] or 'rejected'}"
                )
            session.is_new, session.epoch = not session.epoch, session.epoch % MAX_SESSION_EPOCH + 1
            if (restrictions := response.get("restrictions", 0)) or session.restrictions:
                session.restrictions = restrictions
                self._note_restrictions(restrictions)
            return response
        except ClientError:
            session.reset()
            if connection is not None:
                connection.close()  # that ends the session, so other members get its records at once
            self._lose_session(leader)
            raise
        finally:
            session.running = None
            running.resolve(None)

    def _note_restrictions(self, flags: int) -> None:
        """Act on a leader's report of the queue's pause and limits. A loop returns its unstarted records anyway."""

    def _lose_session(self, leader: int) -> None:
        for each in self.positions.values():
            if self._cluster.metadata.leader(each.tp) == leader:
                self.lost = self.lost or each.has_unacknowledged
                each.drop()

    async def answer(self, renew: bool = False, but: int = -1) -> list[ClientError]:
        """Acknowledge the processed records and, with `renew`, renew the locks of the rest. Returns the errors.

        :param but: a leader to skip, because the next fetch carries its acknowledgements.
        """
        # A member that leaves must not cut off the acknowledgements of an earlier call.
        while self._acknowledging_all is not None:
            await self._acknowledging_all
        self._acknowledging_all = answering = self._loop.promise()
        try:
            return await self._answer_leaders(renew, but)
        finally:
            self._acknowledging_all = None
            answering.resolve(None)

    async def _answer_leaders(self, renew: bool, but: int) -> list[ClientError]:
        refused: list[ClientError] = []
        for leader, session in list(self._sessions.items()):
            if not session.epoch or leader == but:
                continue
            acknowledgements: Acknowledgements = {}
            for each in self.positions.values():
                if self._cluster.metadata.leader(each.tp) == leader and each.out:
                    batches = _batches(each.processed(), ACCEPT) + (_batches(each.out, RENEW) if renew else [])
                    acknowledgements |= {each.identity: batches} if batches else {}
            if acknowledgements:
                refused += await self._send_acknowledgements(leader, session, acknowledgements, renew)
        return refused

    async def release_unstarted(self) -> None:
        """Give back the records that the program has not received, and fetch no more until it asks again."""
        positions = list(self.positions.values())
        if any(each.taken > each.handed for each in positions) and all(each.given is None for each in positions):
            return  # they are on their way to an iterator
        by_leader: dict[int, Acknowledgements] = {}
        for each in positions:
            # Where each release counts as a delivery, repeated ones would have the records given up.
            if each.out and (self.delivery_limit or not each.redelivered) and (ranges := each.withdraw()):
                batches = [batch | {"not_started": True} for batch in _batches(ranges, RELEASE)]
                by_leader.setdefault(self._cluster.metadata.leader(each.tp), {})[each.identity] = batches
        if by_leader:
            self.max_records, self._records_per_fetch, self._given = 0, 1.0, (0, 0.0)
        for leader, acknowledgements in by_leader.items():
            session = self._sessions.get(leader)
            if session is not None and session.epoch:
                await self._send_acknowledgements(leader, session, acknowledgements, False)

    async def answer_ranges(
        self, position: SharePosition, ranges: list[tuple[Offset, Offset]], kind: int, delay_ms: int
    ) -> list[ClientError]:
        """Acknowledge records that were removed with `put_aside`. Returns the errors."""
        leader = self._cluster.metadata.leader(position.tp)
        session = self._sessions.get(leader)
        if session is None or not session.epoch:
            return [from_kafka(errors.NOT_LEADER_OR_FOLLOWER, f"the leader of {position.tp} has changed")]
        batches = [batch | {"delay_ms": delay_ms} for batch in _batches(ranges, kind)]
        return await self._send_acknowledgements(leader, session, {position.identity: batches}, False)

    async def _send_acknowledgements(
        self,
        leader: int,
        session: LeaderSession,
        acknowledgements: Acknowledgements,
        renew: bool,
    ) -> list[ClientError]:
        body: bodies.ShareAcknowledgeRequest = {"is_renew_ack": renew, "topics": acknowledgement_rows(acknowledgements)}
        try:
            response = await self._ask(leader, session, SHARE_ACKNOWLEDGE, body, 0.0)
        except ClientError as failed:
            return [failed]
        codes = {row["error_code"] for topic in response["responses"] for row in topic["partitions"]}
        return [from_kafka(code, f"records of group {self._group!r}") for code in codes - {errors.NONE}]

    def _renew_soon(self) -> None:
        if not self.closed and any(each.out for each in self.positions.values()):
            self._renewal.at(self._loop.now + self._lock_s / RENEWALS)
            self._loop.background(self._renew())

    async def _renew(self) -> None:
        leaders = {self._cluster.metadata.leader(each.tp) for each in self.positions.values() if each.out} - {-1}
        connections = [self._cluster.node(leader, self._purpose) for leader in leaders]
        renews = all(each.usable and each.version(SHARE_ACKNOWLEDGE) >= WITH_RENEWALS for each in connections)
        await self.answer()  # separately, because a group that forbids renewals refuses the whole request
        if renews:
            await self.answer(renew=True)


def _batches(
    ranges: Iterable[tuple[Offset, Offset]], kind: int
) -> list[bodies.ShareAcknowledgeRequestAcknowledgementBatches]:
    return [{"first_offset": low, "last_offset": high - 1, "acknowledge_types": [kind]} for low, high in ranges]


def acknowledgement_rows(acknowledgements: Acknowledgements) -> list[bodies.ShareAcknowledgeRequestTopics]:
    """The `topics` of a request."""
    topics: dict[bytes, list[bodies.ShareAcknowledgeRequestPartitions]] = {}
    for (topic_id, number), batches in acknowledgements.items():
        topics.setdefault(topic_id, []).append({"partition_index": number, "acknowledgement_batches": batches})
    return [{"topic_id": topic_id, "partitions": rows} for topic_id, rows in topics.items()]


def _forgotten(partitions: Iterable[IdentifiedPartition]) -> list[bodies.ShareFetchRequestForgottenTopicsData]:
    return [{"topic_id": topic_id, "partitions": [number]} for topic_id, number in partitions]
