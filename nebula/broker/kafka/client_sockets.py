"""Everyday publishes, and the answers that a connection is owed.

A client that publishes is lent to the lanes (`replicas/fast_path.py`). What Python reads of it has a short way if it is one plain
batch (`ProduceShortcut.short_way`).

The kernel takes a client's publishes only to topics that it was *granted*, under the client id and transactional id that it had then.
In front of any other request the client comes back, and Python answers that. It is lent again with its next publish.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from nebula import wire
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.auth.authorizer import Authorizer
from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import code_of, known_code
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import at_turn_end
from nebula.broker.replicas.fast_path import CLIENT, NEVER, AttachableConnection, FastPath, Grants, PendingAck, Released
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.admission import PLAIN
from nebula.cluster.configs import effective
from nebula.cluster.topics import INTERNAL, Topic
from nebula.model import Buffer, NebulaError, Offset, Position
from nebula.records.batch import HEADER_SIZE, plain_batch, read_header
from nebula.wire.fast_produce import Layout, SingleBatch

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica
    from nebula.wire.bodies.core import ProduceAnswer

MAX_SKIPPED_REQUESTS = 63
"""Publishes that a client waits at most to be lent again, if the kernel could take none of them: lending costs some microseconds."""
SILENT_S = 3.0
"""A client without a whole publish for so long is taken back: Python looks after those that are idle or stuck (`IdleClients`)."""


class ClientSockets:
    def __init__(self, reactor: Clock, everyday: ProduceShortcut | None, lanes: FastPath | None) -> None:
        self._reactor = reactor
        self._everyday = everyday
        self._lanes = lanes
        self._lent: dict[AnsweredConnection, tuple[int, int]] = {}
        """Their numbers, and how many publishes the kernel had taken at the last look."""
        self._ready: dict[AnsweredConnection, None] = {}
        """Clients whose answers may leave, as far as they are at the head of their rows."""

    @property
    def on_fast_path(self) -> int:
        """How many publishes the kernel has answered."""
        return self._lanes.answered if self._lanes is not None else 0

    def ready(self, connection: AnsweredConnection) -> None:
        """Let `connection` send at the end of the turn: pipelined publishes are answered together."""
        if not self._ready:
            at_turn_end(self._reactor, self._send)
        self._ready[connection] = None

    def _send(self) -> None:
        ready, self._ready = self._ready, {}
        for connection in ready:
            connection.flush()

    def published(self, connection: AnsweredConnection) -> None:
        """Python has got a publish. Let the kernel take the next ones."""
        writable, lanes = connection.writable, self._lanes
        if writable.passed:
            writable.passed -= 1
        elif lanes is not None:
            lanes.offer(connection, partial(self._lend, lanes, connection))

    def _lend(self, lanes: FastPath, connection: AnsweredConnection) -> None:
        writable = connection.writable
        grants = writable.granted(lanes.rules, writable.who)
        allowance = self._everyday.allowance(connection) if self._everyday is not None else None
        nbytes, give_back = allowance or (NEVER, lambda _left: None)
        back = partial(self._back, lanes, connection, give_back)
        number = lanes.watch(connection, CLIENT, back, 0, grants, writable.who) if nbytes else -1
        if number >= 0:
            lanes.allow(number, nbytes)
            self._lent[connection] = number, 0
        else:
            give_back(nbytes)
            writable.passed = MAX_SKIPPED_REQUESTS

    def tick(self) -> None:
        """Called about once a second."""
        now = perf_counter()
        for connection, (number, before) in list(self._lent.items()):
            assert self._lanes is not None
            publishes = self._lanes.publishes(number)
            if publishes > before:
                self._lent[connection], connection.asked = (number, publishes), now
            elif now - connection.asked >= SILENT_S:
                connection.recall()

    def _back(
        self, lanes: FastPath, connection: AnsweredConnection, give_back: Callable[[int], None], released: Released
    ) -> None:
        """Python owes the client what the kernel did. `give_back` gets what is left of its quota's advance."""
        give_back(released.allowance)
        if released.publishes > self._lent.pop(connection)[1]:
            connection.asked = perf_counter()
        if not connection.open:
            return
        rows: list[PendingAck] = []
        for row in map(PendingAck._make, released.owed):
            rows.append(row)
            if row.answer:
                self._owe(lanes, connection, rows)
                rows = []
        granted = released.asks is not None and self._grant(lanes, connection, released.asks, released.rest)
        writable = connection.writable
        writable.passed = writable.patience = (
            0 if granted or released.publishes else min(MAX_SKIPPED_REQUESTS, 2 * writable.patience + 1)
        )

    def _owe(self, lanes: FastPath, connection: AnsweredConnection, rows: list[PendingAck]) -> None:
        """The answer to one request."""
        headers = b"".join(row.header for row in rows)
        slot = PendingProduceResponse(connection, rows[-1].answer, rows[-1].version, headers)
        connection.owe(slot)
        for number, row in enumerate(rows):
            replica = lanes.led[row.group]
            if row.committed or (replica.applied.term == row.term and replica.applied.offset >= row.end):
                slot.committed()
            else:
                replica.appends.wait(Position(row.term, row.end), partial(slot.settled, number))
                lanes.commit_changed(replica)

    def _grant(self, lanes: FastPath, connection: AnsweredConnection, who: bytes, rest: bytes) -> bool:
        """Grant the topics of the request at the head of `rest`. False if one of them has to stay in Python."""
        try:
            request = wire.decode_request(memoryview(rest)[4 : 4 + int.from_bytes(rest[:4], "big")])
            return self._everyday is not None and self._everyday.grant(lanes, connection, who, request)
        except Exception:  # the request's own way meets the same error, and ends this connection alone
            return False


class AnsweredConnection(KafkaConnection, AttachableConnection, Protocol):
    """What those must know of a connection who owe it answers. `server.py` explains the members."""

    asked: float
    writable: Any

    def caller(self, client_id: str | None) -> Caller: ...
    def recall(self) -> None: ...
    def owe(self, slot: ResponseSlot) -> ResponseSlot: ...
    def slot_filled(self, slot: ResponseSlot, seconds: float) -> None: ...
    def flush(self) -> None: ...


class ResponseSlot:
    """A place in the row of answers that a connection owes. They leave in the order of their requests (gotcha 7)."""

    __slots__ = ("api", "began", "chunks", "connection", "done")

    def __init__(self, connection: AnsweredConnection) -> None:
        self.connection = connection
        self.api = 0
        """Whose time this counts as; a publish's, unless it is said."""
        self.done = False
        self.chunks: list[Buffer] = []
        self.began = perf_counter()

    def fill(self, chunks: list[Buffer]) -> None:
        """The answer is known, as a whole frame; it leaves behind all that were asked for before it."""
        self.chunks, self.done = chunks, True
        self.connection.slot_filled(self, perf_counter() - self.began)


class PendingProduceResponse(ResponseSlot):
    """The answer to an everyday publish, ready made. It becomes true when all of its batches are committed."""

    __slots__ = ("_headers", "_left", "_version")

    def __init__(self, connection: AnsweredConnection, frame: Buffer, version: int, headers: bytes) -> None:
        super().__init__(connection)
        self.chunks.append(frame)
        self._version, self._headers, self._left = version, headers, len(headers) // HEADER_SIZE

    def committed(self) -> None:
        """One of the batches is committed."""
        self._left -= 1
        if not self._left:
            self.fill(self.chunks)

    def settled(self, number: int, _offset: Offset, error: Exception | None) -> None:
        """A `CommitCallback` for one of the batches. After an error its row says so, and the batches behind it are refused alike."""
        if error is not None:
            serial, found = wire.decode_response(0, self._version, memoryview(self.chunks[0])[4:])
            body: ProduceAnswer = found  # type: ignore[assignment]
            topic, row = [(topic, row) for topic in body["responses"] for row in topic["partition_responses"]][number]
            code = row["error_code"] = known_code("Produce", self._version, code_of(error))
            row["error_message"], row["log_start_offset"] = str(error) or None, -1
            place = topic.get("name") or topic.get("topic_id"), row["index"]
            self.connection.refused.note(place, read_header(self._headers, number * HEADER_SIZE), code)
            self.chunks = [b"".join(wire.encode_response(0, self._version, serial, found))]
        self.committed()

    def appended(
        self, layout: Layout, serial: int, index: int, replica: Replica, offset: Offset, error: Exception | None
    ) -> None:
        """Encode the answer of the short way, whose only batch has its offset now, and settle that batch."""
        self.chunks = [layout.encode(serial, index, offset, replica.log_start)]
        self.settled(0, offset, error)


BY_ID = b"\0"
"""Before a topic's id. Names have no such byte."""
ON_FAST_PATH = ("cleanup.policy", "min.insync.replicas")
"""Configs that lanes keep to, whatever they say."""


class Writable:
    """The topics that a connection has published to lately, for as long as nothing can have changed that."""

    __slots__ = ("_allowed", "_granted_at", "_grants", "_rules", "caller", "passed", "patience", "who")

    def __init__(self) -> None:
        self._rules = -1
        self._allowed: set[str] = set()
        self._grants: Grants = {}
        self._granted_at: object = None
        self.who = b""
        self.caller: Caller | None = None
        """Who has the grants."""
        self.passed = self.patience = 0
        """Publishes until the connection is lent again, and how many that were the last time."""

    def granted(self, rules: object, who: bytes) -> Grants:
        """What lanes may take of requests that name `who`, while the lanes' `rules` stay the same."""
        if (self._granted_at, self.who) != (rules, who):
            self._granted_at, self.who, self._grants = rules, who, {}
        return self._grants

    def allows(self, topic: Topic, rules: int) -> bool:
        """Is it known that the client may write there, by this version of the cluster's rules?"""
        if self._rules != rules:
            self._rules = rules
            self._allowed.clear()
        return topic.name in self._allowed

    def allow(self, topic: Topic) -> None:
        self._allowed.add(topic.name)


class ProduceShortcut:
    """What the lanes may take of a node's clients, and Python's short way. Nothing is refused here: the generic call does that."""

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        authorizer: Authorizer,
        quotas: ClientQuotas,
        wall_ms: Callable[[], int],
    ) -> None:
        self._cluster, self._replicas, self._authorizer = cluster, replicas, authorizer
        self._quotas, self._wall_ms = quotas, wall_ms

    def allowance(self, connection: AnsweredConnection) -> tuple[int, Callable[[int], None]] | None:
        """See `ClientQuotas.allowance`."""
        caller = connection.writable.caller
        return self._quotas.allowance(caller) if caller is not None and self._cluster.state.access.quotas.rows else None

    def is_auth_required(self) -> bool:
        """Are rights checked? That may begin while the node runs."""
        return self._authorizer.enabled

    def short_way(self, connection: AnsweredConnection, single: SingleBatch) -> bool:
        """Append the batch where it lies, and owe `connection` the answer; or do nothing at all and return False."""
        if self._quotas.on:  # each publish is charged by itself
            return False
        self._replicas.step_down_after_pause()
        (layout, serial, index, records), topics = single, self._cluster.state.topics
        topic = topics.by_id.get(layout.topic_id) if layout.topic_id else topics.topics.get(layout.topic)
        if topic is None or not self._may_write(connection, topic):
            return False
        replica = self._replicas.by_name.get((topic.name, index))  # type: ignore[call-overload]  # equal as tuples
        if replica is None or not replica.leads:
            return False
        admission = replica.admission if replica.admission.configs is topic.configs else replica.admit(topic.configs)
        now = self._wall_ms()
        header = admission.plain and plain_batch(
            records, admission.max_bytes, now - admission.before_ms, now + admission.after_ms
        )
        if not header:
            return False
        answer = PendingProduceResponse(connection, b"", layout.version, bytes(records[:HEADER_SIZE]))
        try:
            replica.append_then(records, header, partial(answer.appended, layout, serial, index, replica))
        except NebulaError:
            return False
        connection.owe(answer)
        return True

    def grant(self, lanes: FastPath, connection: AnsweredConnection, who: bytes, request: wire.Request) -> bool:
        """Let lanes take what the client publishes as in this request. False: Python has to look at that."""
        caller, transaction = connection.caller(request.client_id), request.body["transactional_id"]
        if transaction is not None and not self._authorizer.may(
            caller, Operation.WRITE, Resource.TRANSACTIONAL_ID, transaction
        ):
            return False
        grants, known = connection.writable.granted(lanes.rules, who), True
        connection.writable.caller = caller
        for data in request.body["topic_data"]:
            name, topic_id = data.get("name", ""), data.get("topic_id", b"")
            topic = self._cluster.topic(name, topic_id)
            if topic is None or topic.name in INTERNAL or not self._may_write(connection, topic):
                return False
            if topic.name not in lanes.wanted:
                if any(
                    effective(topic.configs, key) != value for key, value in PLAIN.items() if key not in ON_FAST_PATH
                ):
                    return False
                lanes.wanted[topic.name] = (
                    topic.configs,
                    {index: each.group for index, each in enumerate(topic.partitions)},
                )
            key = name.encode() or BY_ID + topic_id
            known, grants[key] = known and key in grants, lanes.wanted[topic.name][1]
        return not known

    def _may_write(self, connection: AnsweredConnection, topic: Topic) -> bool:
        """Has the client the right to write there? It is judged again only when a rule has changed."""
        if not self._authorizer.enabled or connection.writable.allows(topic, self._cluster.state.access.acls.version):
            return True
        caller = connection.caller(connection.client_id)
        if not self._authorizer.may(caller, Operation.WRITE, Resource.TOPIC, topic.name):
            return False
        connection.writable.allow(topic)
        return True
