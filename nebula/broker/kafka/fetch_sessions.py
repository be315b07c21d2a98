"""Fetch sessions (KIP-227): the node keeps a consumer's partitions,
so that requests and responses have only what has changed.

Rules:

1. A session begins with a request of epoch 0 and continues with epochs 1, 2, 3 and so on.
   Any other epoch is refused, so a lost or repeated request never goes unnoticed. Epoch -1 ends it.
2. A partition is in a response when there is something new: records, an error, another high watermark or log start.
   One that had an error is reported again once it has none.
3. A session belongs to the principal that began it. Its id alone gives nobody else its records.
4. The cache is bounded in sessions and in partitions. A new session replaces one that was not used for two minutes, or
   that is older than that and smaller. If there is none, it gets id 0, and its client sends a full request each time.
5. The cost of a request depends on the partitions that have changed. A partition with nothing to report is *quiet*: it
   watches its replica, and is not examined again until that or a request changes it. A request without a session has a
   `Session` of id 0, which takes over the quiet partitions of the connection's previous request.
"""

import random
from collections.abc import Callable, Hashable, Iterable, Iterator

from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.replicas.replica import Replica
from nebula.model import Offset
from nebula.wire import bodies, errors

SLOTS = 1000
"""max.incremental.fetch.session.cache.slots of Kafka: a consumer has one session at each node."""
MAX_PARTITIONS = 100_000
"""The maximum number of partitions in all sessions together. Each costs about 600 bytes."""
EVICTION_S = 120.0
"""min.incremental.fetch.session.eviction.ms of Kafka."""
MAX_EPOCH = 2**31 - 1
BY_ID = 13
"""First version of Fetch that names topics by id."""


class SessionError(CallRefused):
    """A request that does not fit its session."""


class FetchedPartition:
    """One partition that a client fetches."""

    __slots__ = ("asked", "key", "next_offset", "quiet_row", "replica", "sent", "topic")

    def __init__(self, topic: FetchedTopic, key: Hashable, asked: bodies.FetchRequestPartitions) -> None:
        self.topic = topic
        self.key = key
        self.asked = asked
        """The partition's row in the request."""
        self.sent: tuple[Offset, Offset] | None = None
        """The high watermark and log start of the last response; None before the first, and after an error."""
        self.next_offset = asked["fetch_offset"]
        """Where the client is expected to fetch next."""
        self.quiet_row: bodies.FetchResponsePartitions | None = None
        """The partition's row in a full response, cached while it is quiet."""
        self.replica: Replica | None = None
        """The replica that it watches."""

    def watch(self, replica: Replica) -> None:
        """Make the replica's next change end the quiet state and wake the session's requests."""
        if self.replica is not replica:
            self.unwatch()
            self.replica = replica
            replica.watch(self._on_change)

    def unwatch(self) -> None:
        if self.replica is not None:
            self.replica.unwatch(self._on_change)
            self.replica = None

    def set_quiet(self, row: bodies.FetchResponsePartitions) -> None:
        self.quiet_row = row
        self.topic.changed.pop(self.key, None)

    def end_quiet(self) -> None:
        self.quiet_row = None
        if self.topic.partitions.get(self.key) is self:
            self.topic.changed[self.key] = self

    def _on_change(self) -> None:
        self.unwatch()
        self.end_quiet()
        for wake in list(self.topic.waiting):
            wake()


class FetchedTopic:
    """The partitions of one topic in a session."""

    __slots__ = ("changed", "name", "partitions", "resolved", "topic_id", "waiting")

    def __init__(self, asked: bodies.FetchRequestTopics, waiting: dict[Callable[[], None], None]) -> None:
        self.name = asked.get("topic", "")
        self.topic_id = asked.get("topic_id", b"")
        self.waiting = waiting
        """The session's own."""
        self.partitions: dict[Hashable, FetchedPartition] = {}
        """The partitions by number.
        A request without a session may repeat a number, and the repeat gets another key."""
        self.changed: dict[Hashable, FetchedPartition] = {}
        """The partitions that are not quiet, in the order in which they are read."""
        self.resolved: object = None
        """The cluster's topic with which the quiet partitions were examined; None if the client may not read it."""

    def put(self, key: Hashable, asked: bodies.FetchRequestPartitions) -> FetchedPartition:
        """Add a partition or change it."""
        part = self.partitions.get(key)
        if part is None:
            part = self.partitions[key] = FetchedPartition(self, key, asked)
        part.asked = asked
        part.next_offset = asked["fetch_offset"]
        part.end_quiet()
        return part

    def remove(self, key: Hashable) -> None:
        part = self.partitions.pop(key, None)
        if part is not None:
            self.changed.pop(key, None)
            part.unwatch()

    def resolve(self, topic: object) -> None:
        """End the quiet of all partitions if the topic, or the client's permission to read it,
        is not the same as before."""
        if topic is not self.resolved:
            self.resolved = topic
            for part in self.partitions.values():
                part.end_quiet()


class Session:
    """The partitions that a consumer fetches from this node. `LongPoll` can watch it."""

    def __init__(self, session_id: int, by_id: bool, now: float = 0.0, owner: str = "") -> None:
        self.id = session_id
        self.owner = owner
        self.by_id = by_id
        self.epoch = 1 if session_id else -1
        """The epoch of the next request."""
        self.topics: dict[Hashable, FetchedTopic] = {}
        """The topics by name or ID, in reading order. Without a session ID, the key is their index in the request."""
        self.size = 0
        """The number of partitions."""
        self.begun = now
        self.used = now
        self.options: object = None
        """Without a session id: the fields of the request on which the rows of quiet partitions depend."""
        self.requests = 0
        """Requests that have no response yet."""
        self.is_over = False
        """No further request will continue it."""
        self.is_current = self.has_backlog = False
        """Whether the latest response had mostly recent records, and whether it was large and left some out."""
        self.take_back: Callable[[], None] | None = None
        """While the fast path has the session: the call that brings its state back."""
        self._waiting: dict[Callable[[], None], None] = {}

    @classmethod
    def of_request(cls, body: bodies.FetchRequest, version: int, previous: Session | None) -> Session:
        """Return the partitions of a request without a session.
        Quiet ones that `previous` has alike are taken from there."""
        session = cls(0, version >= BY_ID)
        session.options = version, body["isolation_level"], body.get("rack_id")
        can_reuse = previous is not None and previous.options == session.options and not previous.requests
        old_topics = previous.topics if previous is not None and can_reuse else {}
        for number, asked in enumerate(body["topics"]):
            topic = session.topics[number] = FetchedTopic(asked, session._waiting)
            old = old_topics.get(number)
            old_parts = {}
            if old is not None and (old.name, old.topic_id) == (topic.name, topic.topic_id):
                old_parts = old.partitions
                topic.resolved = old.resolved
            for row in asked["partitions"]:
                index = row["partition"]
                part = old_parts.get(index)
                if index in topic.partitions:
                    topic.put(object(), row)
                elif part is not None and part.quiet_row is not None and part.asked == row:
                    topic.partitions[index] = old_parts.pop(index)
                    part.topic = topic
                else:
                    topic.put(index, row)
            session.size += len(topic.partitions)
        return session

    def watch(self, wake: Callable[[], None]) -> None:
        self._waiting[wake] = None

    def unwatch(self, wake: Callable[[], None]) -> None:
        self._waiting.pop(wake, None)

    def partitions(self) -> Iterator[FetchedPartition]:
        for topic in self.topics.values():
            yield from topic.partitions.values()

    def unwatch_replicas(self) -> None:
        """Stop watching, so that commits do not need Python. The next request examines every partition."""
        for part in self.partitions():
            part.unwatch()
            part.end_quiet()

    def close(self) -> None:
        """End the session. Its partitions are freed now, or by the last request that uses them."""
        self.is_over = True
        if not self.requests:
            for topic in self.topics.values():
                for part in topic.partitions.values():
                    part.unwatch()
                topic.partitions.clear()
                topic.changed.clear()

    def update(
        self, topics: Iterable[bodies.FetchRequestTopics], forgotten: Iterable[bodies.FetchRequestForgottenTopicsData]
    ) -> None:
        """Add and update partitions, then remove the forgotten ones.
        Unknown ones are ignored (franz-go sends zero IDs, gotcha 19)."""
        for asked in topics:
            key = asked["topic_id"] if self.by_id else asked["topic"]
            topic = self.topics.get(key)
            if topic is None:
                topic = self.topics[key] = FetchedTopic(asked, self._waiting)
            before = len(topic.partitions)
            for row in asked["partitions"]:
                topic.put(row["partition"], row)
            self.size += len(topic.partitions) - before
        for gone in forgotten:
            self.forget(gone["topic_id"] if self.by_id else gone["topic"], gone["partitions"])

    def forget(self, key: Hashable, numbers: Iterable[Hashable]) -> None:
        topic = self.topics.get(key)
        if topic is None:
            return
        before = len(topic.partitions)
        for number in numbers:
            topic.remove(number)
        self.size += len(topic.partitions) - before
        if not topic.partitions:
            del self.topics[key]

    def rotate(self, part: FetchedPartition) -> None:
        """Move a partition that has just got records behind the others,
        so that these come first next time (gotcha 11)."""
        topic = part.topic
        key = topic.topic_id if self.by_id else topic.name
        if self.topics.get(key) is topic:
            self.topics[key] = self.topics.pop(key)
        if topic.changed.get(part.key) is part:
            topic.changed[part.key] = topic.changed.pop(part.key)


class Sessions:
    """The fetch sessions of one node."""

    def __init__(
        self, rng: random.Random, clock: Callable[[], float], slots: int = SLOTS, partitions: int = MAX_PARTITIONS
    ) -> None:
        self._rng = rng
        self._clock = clock
        self._slots = slots
        self._partitions = partitions
        self._sessions: dict[int, Session] = {}
        """The sessions, least recently used first."""
        self.size = 0
        """Partitions in all of them."""
        self.evicted = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def of(self, body: bodies.FetchRequest, version: int, owner: str = "") -> tuple[Session | None, bool]:
        """The session of a request, and whether the response has only what has changed.
        `owner` is the client's principal.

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
            raise SessionError(errors.FETCH_SESSION_ID_NOT_FOUND, f"unknown fetch session {session_id}")
        if session.take_back is not None:
            session.take_back()
        if session.epoch != epoch:
            raise SessionError(
                errors.INVALID_FETCH_SESSION_EPOCH,
                f"epoch {epoch} of fetch session {session_id} is not {session.epoch}",
            )
        if session.by_id != (version >= BY_ID):
            raise SessionError(
                errors.FETCH_SESSION_TOPIC_ID_ERROR,
                f"fetch session {session_id} cannot switch between topic names and topic ids",
            )
        return self._continue_session(session, body), True

    def _begin(self, body: bodies.FetchRequest, version: int, owner: str) -> Session | None:
        now = self._clock()
        wanted = sum(len(topic["partitions"]) for topic in body["topics"])
        if not self._make_space(wanted, now):
            return None
        session_id = self._rng.randrange(1, MAX_EPOCH)
        while session_id in self._sessions:
            session_id = self._rng.randrange(1, MAX_EPOCH)
        session = self._sessions[session_id] = Session(session_id, version >= BY_ID, now, owner)
        session.update(body["topics"], ())
        self.size += session.size
        return session

    def _make_space(self, wanted: int, now: float) -> bool:
        """Whether a session of `wanted` partitions fits. One other session may be evicted for it, by Kafka's rules."""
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

    def _continue_session(self, session: Session, body: bodies.FetchRequest) -> Session | None:
        before = session.size
        session.update(body["topics"], body.get("forgotten_topics_data") or ())
        self.size += session.size - before
        if not session.size or self.size > self._partitions:
            self.end(session.id)  # an empty one is of no use; one that grew too far starts over, and may find no place
            if session.size:
                raise SessionError(errors.FETCH_SESSION_ID_NOT_FOUND, "the fetch sessions have too many partitions")
            return None
        session.epoch = session.epoch + 1 if session.epoch < MAX_EPOCH else 1
        self.touch(session)
        return session

    def touch(self, session: Session) -> None:
        """Record that a session was used."""
        if self._sessions.pop(session.id, None) is not None:
            session.used = self._clock()
            self._sessions[session.id] = session

    def end(self, session_id: int) -> None:
        """Forget a session, if it is there."""
        session = self._sessions.get(session_id)
        if session is None:
            return
        if session.take_back is not None:
            session.take_back()
        del self._sessions[session_id]
        self.size -= session.size
        session.close()
