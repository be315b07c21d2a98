"""Share sessions (KIP-932): the partitions that a share group's member reads from this node.

Rules:

1. A session belongs to a group and a member. Epoch 0 opens it, it continues with 1, 2, 3 …, and epoch -1 closes it. A
   repeated request is refused, because its acknowledgements would count twice.
2. When the session or its connection closes, the member's acquired records are released.
3. A member that opens a new session keeps its records and may still acknowledge them. A worker that `reclaims` keeps
   those that it reports as running.
4. A fetch that waits when its session ends gets no records.
5. While a stopping node closes its connections, fetches do not wait and get no records. Their acknowledgements are
   still stored and confirmed.
6. The acknowledgements of NextJobs are stored at once when their session ends, or the node begins to stop.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred

from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.broker.queues.waiting import TopicIdIndex
from nebula.wire import bodies, errors

MAX_SESSIONS = 2_000
"""group.share.max.share.sessions: as many as Kafka lets a broker have."""
MAX_PARTITIONS = 100_000
"""The maximum number of partitions in all sessions. Each costs a few hundred bytes."""
INITIAL_EPOCH, FINAL_EPOCH = 0, -1
"""The epochs of the requests that open and close a session."""
MAX_EPOCH = 2**31 - 1


class MemberKey(NamedTuple):
    """The group and the member that a share session belongs to."""

    group: str
    member: str


class SteadyHandler(Protocol):
    """The handler of a session's requests in steady state (`steady_member.py`)."""

    def accepts(self, body: bodies.ShareFetchRequest, caller: Caller, now: float) -> bool: ...
    def take(
        self, body: bodies.ShareFetchRequest, caller: Caller, now: float
    ) -> Deferred[bodies.ShareFetchResponse]: ...
    def close(self) -> None: ...


class ShareSession:
    def __init__(self, key: MemberKey, connection: KafkaConnection, ended: Callable[[], None]) -> None:
        self.key = key
        self.epoch = 1
        """The expected epoch of the next request."""
        self.partitions: dict[TopicIdIndex, None] = {}
        """The session's partitions, in the order in which they are read."""
        self.connection = connection
        self.ended = ended
        """Called when its connection ends."""
        self.may_block = False
        """Whether a job can keep the member from renewing its locks."""
        self.checked_conditions: object = None
        """The conditions under which all its partitions were last found without errors;
        None if the next fetch must check them."""
        self.led_partitions: dict[TopicIdIndex, LedSharePartition] = {}
        """The led partitions that the last check found."""
        self.steady_handler: SteadyHandler | None = None
        self.waiting_fetches: dict[Callable[[], None], None] = {}
        """For each fetch that waits on the general path, the call that attempts it again."""
        self.unstored: dict[LedSharePartition, None] = {}
        """The partitions in which NextJobs has applied acknowledgements that may be only in memory."""

    def store_acknowledgements(self) -> list[Deferred[int]]:
        """Begin to store the acknowledgements of NextJobs. Returns the error code of each partition's write."""
        unstored, self.unstored = self.unstored, {}
        return [led.persist() for led in unstored]

    def advance(self) -> None:
        """Expect the next request."""
        self.epoch = self.epoch + 1 if self.epoch < MAX_EPOCH else 1

    def close_steady_handler(self) -> None:
        steady, self.steady_handler = self.steady_handler, None
        if steady is not None:
            steady.close()

    def wake_fetches(self) -> None:
        """Attempt the waiting fetches again, on the general path."""
        self.checked_conditions = None
        self.close_steady_handler()
        for wake in list(self.waiting_fetches):
            wake()

    def rotate(self, partitions: Iterable[TopicIdIndex]) -> None:
        """Move partitions that just returned records to the end, so that the others come first next time."""
        for tp in partitions:
            if tp in self.partitions:
                del self.partitions[tp]
                self.partitions[tp] = None


class ShareSessions:
    def __init__(
        self,
        on_end: Callable[[MemberKey], None],
        max_sessions: int = MAX_SESSIONS,
        max_partitions: int = MAX_PARTITIONS,
    ) -> None:
        """`on_end` is called with the member whose session has ended."""
        self._on_end = on_end
        self._max_sessions = max_sessions
        self._max_partitions = max_partitions
        self._sessions: dict[MemberKey, ShareSession] = {}
        self._size = 0
        """The number of partitions in all sessions."""
        self.is_delivering = True

    def __len__(self) -> int:
        return len(self._sessions)

    def find(self, group: str, member: str) -> ShareSession | None:
        return self._sessions.get(MemberKey(group, member))

    def may_block(self, key: MemberKey) -> bool:
        return key in self._sessions and self._sessions[key].may_block

    def is_open(self, session: ShareSession) -> bool:
        return self._sessions.get(session.key) is session

    def reads(self, group: str) -> bool:
        """Whether any member of the group has a session."""
        return any(key.group == group for key in self._sessions)

    def begin(self, key: MemberKey, connection: KafkaConnection) -> ShareSession:
        """Open a member's session, replacing any earlier one. :raises CallRefused: there are too many sessions."""
        before = self._sessions.pop(key, None)
        if before is not None:
            self._forget(before)
        elif len(self._sessions) >= self._max_sessions:
            text = f"This node has reached its maximum of {self._max_sessions} share sessions."
            raise CallRefused(errors.SHARE_SESSION_LIMIT_REACHED, text)
        session = self._sessions[key] = ShareSession(key, connection, partial(self.end, key))
        connection.at_close.add(session.ended)
        return session

    def resume(self, key: MemberKey, epoch: int) -> ShareSession:
        """Return a request's session and advance its epoch.

        :raises CallRefused: there is none, or its epoch differs.
        """
        session = self._sessions.get(key)
        if session is None:
            raise CallRefused(errors.SHARE_SESSION_NOT_FOUND, f"Member {key.member} has no share session on this node.")
        if epoch not in (FINAL_EPOCH, session.epoch):
            text = f"The share session is at epoch {session.epoch}, not {epoch}."
            raise CallRefused(errors.INVALID_SHARE_SESSION_EPOCH, text)
        if epoch != FINAL_EPOCH:
            session.advance()
        return session

    def update(self, session: ShareSession, topics: Iterable[Any], forgotten: Iterable[Any]) -> None:
        """Update the session's partitions. :raises CallRefused: all sessions together have too many partitions."""
        before = len(session.partitions)
        for topic in topics:
            for row in topic["partitions"]:
                tp = TopicIdIndex(bytes(topic["topic_id"]), row["partition_index"])
                if tp not in session.partitions:
                    session.partitions[tp] = None
                    session.checked_conditions = None
        for topic in forgotten:
            for index in topic["partitions"]:
                session.partitions.pop(TopicIdIndex(bytes(topic["topic_id"]), index), None)
        self._size += len(session.partitions) - before
        if self._size > self._max_partitions:
            self.end(session.key)
            text = f"The share sessions of this node have reached their limit, at {self._max_partitions} partitions."
            raise CallRefused(errors.SHARE_SESSION_LIMIT_REACHED, text)

    def end(self, key: MemberKey) -> None:
        """Close a session, on request or because its connection has closed."""
        session = self._sessions.pop(key, None)
        if session is not None:
            self._forget(session)
            self._on_end(key)

    def stop_delivering(self) -> None:
        """Respond to all fetches at once, and without records (rule 5)."""
        self.is_delivering = False
        for session in list(self._sessions.values()):
            session.wake_fetches()
            session.store_acknowledgements()

    def _forget(self, session: ShareSession) -> None:
        self._size -= len(session.partitions)
        session.connection.at_close.discard(session.ended)
        session.wake_fetches()
        session.store_acknowledgements()
