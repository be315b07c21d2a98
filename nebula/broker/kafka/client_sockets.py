"""Everyday publishes, and the answers that a connection is owed.

A client that publishes is lent to the lanes (`replicas/lanes.py`). What Python reads of it goes into open runs (`ProduceRuns`).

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
from nebula.broker.kafka.connection import Caller, KafkaConnection
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.refusals import code_of
from nebula.broker.kafka.rights import Authorizer
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import at_turn_end
from nebula.broker.replicas.lanes import CLIENT, NEVER, Grants, Lanes, LentConnection, Owed, Released
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.admission import PLAIN
from nebula.cluster.configs import effective
from nebula.cluster.topics import INTERNAL, Topic
from nebula.kernel import take
from nebula.model import Buffer, Position
from nebula.records.batch import HEADER_SIZE, read_header

if TYPE_CHECKING:
    from nebula.broker.replicas.appends import OpenRun, Runs
    from nebula.broker.replicas.replica import Replica
    from nebula.kernel.reference import Answers
    from nebula.wire.bodies.core import ProduceAnswer

MOST_PASSED = 63
"""Publishes that a client waits at most to be lent again, if the kernel could take none of them: lending costs some microseconds."""
SILENT_S = 3.0
"""A client without a whole publish for so long is taken back: Python looks after those that are idle or stuck (`IdleClients`)."""


class ClientSockets:
    def __init__(self, reactor: Clock, runs: ProduceRuns | None, lanes: Lanes | None) -> None:
        self._reactor = reactor
        self._runs = runs
        self._lanes = lanes
        self._lent: dict[AnsweredConnection, tuple[int, int]] = {}
        """Their numbers, and how many publishes the kernel had taken at the last look."""
        self._ready: dict[AnsweredConnection, None] = {}
        """Clients whose answers may leave, as far as they are at the head of their rows."""

    @property
    def by_lanes(self) -> int:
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

    def _lend(self, lanes: Lanes, connection: AnsweredConnection) -> None:
        writable = connection.writable
        grants = writable.granted(lanes.rules, writable.who)
        allowance = self._runs.allowance(connection) if self._runs is not None else None
        nbytes, give_back = allowance or (NEVER, lambda _left: None)
        back = partial(self._back, lanes, connection, give_back)
        number = lanes.watch(connection, CLIENT, back, 0, grants, writable.who) if nbytes else -1
        if number >= 0:
            lanes.allow(number, nbytes)
            self._lent[connection] = number, 0
        else:
            give_back(nbytes)
            writable.passed = MOST_PASSED

    def look(self) -> None:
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
        self, lanes: Lanes, connection: AnsweredConnection, give_back: Callable[[int], None], released: Released
    ) -> None:
        """Python owes the client what the kernel did. `give_back` gets what is left of its quota's advance."""
        give_back(released.allowance)
        if released.publishes > self._lent.pop(connection)[1]:
            connection.asked = perf_counter()
        if not connection.open:
            return
        rows: list[Owed] = []
        for row in map(Owed._make, released.owed):
            rows.append(row)
            if row.answer:
                self._owe(lanes, connection, rows)
                rows = []
        granted = released.asks is not None and self._grant(lanes, connection, released.asks, released.rest)
        writable = connection.writable
        writable.passed = writable.patience = (
            0 if granted or released.publishes else min(MOST_PASSED, 2 * writable.patience + 1)
        )

    def _owe(self, lanes: Lanes, connection: AnsweredConnection, rows: list[Owed]) -> None:
        """The answer to one request."""
        headers = b"".join(row.header for row in rows)
        slot = RunAnswers(connection, (rows[-1].answer, 1, (), rows[-1].version, headers))
        connection.owe(slot)
        for number, row in enumerate(rows):
            replica = lanes.led[row.group]
            if row.committed or (replica.applied.term == row.term and replica.applied.offset >= row.end):
                slot.committed()
            else:
                replica.appends.wait(Position(row.term, row.end), partial(slot.settled, number))
                lanes.heed(replica)

    def _grant(self, lanes: Lanes, connection: AnsweredConnection, who: bytes, rest: bytes) -> bool:
        """Grant the topics of the request at the head of `rest`. False if one of them has to stay in Python."""
        try:
            request = wire.decode_request(memoryview(rest)[4 : 4 + int.from_bytes(rest[:4], "big")])
            return self._runs is not None and self._runs.grant(lanes, connection, who, request)
        except Exception:  # the request's own way meets the same error, and ends this connection alone
            return False


class AnsweredConnection(KafkaConnection, LentConnection, Protocol):
    """What those must know of a connection who owe it answers. `server.py` explains the members."""

    asked: float
    writable: Any

    @property
    def free_places(self) -> int: ...
    def caller(self, client_id: str | None) -> Caller: ...
    def recall(self) -> None: ...
    def owe(self, slot: AnswerSlot) -> AnswerSlot: ...
    def slot_filled(self, slot: AnswerSlot, seconds: float) -> None: ...
    def flush(self) -> None: ...


class AnswerSlot:
    """A place in the row of answers that a connection owes. They leave in the order of their requests (gotcha 7)."""

    __slots__ = ("api", "began", "chunks", "connection", "count", "done")

    def __init__(self, connection: AnsweredConnection, count: int = 1) -> None:
        self.connection = connection
        self.count = count
        """Requests that are answered here."""
        self.api = 0
        """Whose time this counts as; a publish's, unless it is said."""
        self.done = False
        self.chunks: list[Buffer] = []
        self.began = perf_counter()

    def fill(self, chunks: list[Buffer]) -> None:
        """The answer is known, as a whole frame; it leaves behind all that were asked for before it."""
        self.chunks, self.done = chunks, True
        self.connection.slot_filled(self, perf_counter() - self.began)


class RunAnswers(AnswerSlot):
    """The answers to everyday publishes, ready made. They become true when the runs with their batches are committed.

    Those of a run that is lost are made anew, with the error in its rows.
    """

    __slots__ = ("_headers", "_left", "_runs", "_version")

    def __init__(self, connection: AnsweredConnection, answers: Answers) -> None:
        """Each batch's run has to tell this slot; for batches that a lane has appended, `settled` is called."""
        frames, count, self._runs, self._version, self._headers = answers
        super().__init__(connection, count)
        self.chunks.append(frames)
        self._left = len(self._headers) // HEADER_SIZE

    def committed(self) -> None:
        self._left -= 1
        if not self._left:
            self.done = True
            self.connection.slot_filled(self, perf_counter() - self.began)

    def lost(self, run: OpenRun, error: Exception) -> None:
        """Nobody knows whether `run` will be committed: its rows say so, and the batches behind them are refused alike."""
        self._refuse(self._runs.index(run), run.entered, error)

    def settled(self, number: int, _offset: int, error: Exception | None) -> None:
        """A `CommitCallback` for one of the batches."""
        if error is None:
            self.committed()
        else:
            self._refuse(number, True, error)

    def _refuse(self, number: int, entered: bool, error: Exception) -> None:
        header = read_header(self._headers, number * HEADER_SIZE)
        told, answers = memoryview(self.chunks[0]), list[Buffer]()
        while told:
            size = 4 + int.from_bytes(told[:4], "big")
            serial, found = wire.decode_response(0, self._version, told[4:size])
            body: ProduceAnswer = found  # type: ignore[assignment]
            rows = [(topic, row) for topic in body["responses"] for row in topic["partition_responses"]]
            topic, row = rows[number]
            row["error_code"], row["error_message"] = code_of(error), str(error) or None
            row["log_start_offset"] = -1
            if not entered:
                row["base_offset"] = -1
            answers += wire.encode_response(0, self._version, serial, found)
            told = told[size:]
        place = topic.get("name") or topic.get("topic_id"), row["index"]
        self.connection.refused.note(place, header, code_of(error))
        self.chunks = [b"".join(answers)]
        self.committed()


BY_ID = b"\0"
"""Before a topic's id. Names have no such byte."""
IN_LANES = ("cleanup.policy", "min.insync.replicas")
"""Configs that lanes keep to, whatever they say."""
OpenTopics = dict[bytes, "Runs"]
"""The open runs of this turn, by what clients call their topic."""


class Writable:
    """The topics that a connection has published to lately, for as long as nothing can have changed that."""

    __slots__ = (
        "_allowed",
        "_granted_at",
        "_grants",
        "_rules",
        "_turn",
        "caller",
        "passed",
        "patience",
        "topics",
        "who",
    )

    def __init__(self) -> None:
        self.topics: OpenTopics = {}
        self._turn = -1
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

    def in_turn(self, turn: int) -> OpenTopics:
        """The runs that may be open in this turn. What clients call by a topic's name may be another one in the next."""
        if self._turn != turn:
            self._turn, self.topics = turn, {}
        return self.topics

    def allows(self, topic: Topic, rules: int) -> bool:
        """Is it known that the client may write there, by this version of the cluster's rules?"""
        if self._rules != rules:
            self._rules = rules
            self._allowed.clear()
        return topic.name in self._allowed

    def allow(self, topic: Topic) -> None:
        self._allowed.add(topic.name)


class ProduceRuns:
    """Everyday publishes, all that Python has read of a connection in one call of the kernel; and what lanes may take.

    Their batches go into the open runs of their partitions (`replicas/appends.py`), and their answers are ready and wait for the
    commits. Nothing is refused here: in front of the first request that is not an everyday one it stops, and the generic call goes on
    there.
    """

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        rights: Authorizer,
        quotas: ClientQuotas,
        wall_ms: Callable[[], int],
    ) -> None:
        self._cluster, self._replicas, self._rights = cluster, replicas, rights
        self._quotas, self._wall_ms = quotas, wall_ms
        self._everybody = Writable()
        """Where no rights are asked for, all connections share this."""
        self._runs: dict[str, Runs] = {}
        """By the topic's name."""
        self._turn = -1

    @property
    def off(self) -> bool:
        """Is nothing everyday now? With quotas, each publish is charged by itself."""
        return self._quotas.on

    def allowance(self, connection: AnsweredConnection) -> tuple[int, Callable[[int], None]] | None:
        """See `ClientQuotas.allowance`."""
        caller = connection.writable.caller
        return self._quotas.allowance(caller) if caller is not None and self._cluster.state.access.quotas.rows else None

    def is_guarded(self) -> bool:
        """Are rights checked? That may begin while the node runs."""
        return self._rights.guarded

    def take(self, connection: AnsweredConnection, data: Buffer, at: int, end: int, bare: bool) -> int:
        """Take the everyday publishes between `at` and `end`, and owe `connection` their answers. `bare`: there is one, without its length.

        Returns where the first other request begins.
        """
        if self.off:
            return at
        self._replicas.step_down_after_pause()
        writable = connection.writable if self._rights.guarded else self._everybody
        topics = writable.in_turn(self._replicas.turn)
        while True:
            at, answers, missing = take(data, at, end, bare, connection.free_places, topics)
            for each in answers:
                owe(connection, each)
            if missing is None or not self._open(connection, writable, *missing):
                return at

    def grant(self, lanes: Lanes, connection: AnsweredConnection, who: bytes, request: wire.Request) -> bool:
        """Let lanes take what the client publishes as in this request. False: Python has to look at that."""
        caller, transaction = connection.caller(request.client_id), request.body["transactional_id"]
        if transaction is not None and not self._rights.may(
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
                if any(effective(topic.configs, key) != value for key, value in PLAIN.items() if key not in IN_LANES):
                    return False
                lanes.wanted[topic.name] = (
                    topic.configs,
                    {index: each.group for index, each in enumerate(topic.partitions)},
                )
            key = name.encode() or BY_ID + topic_id
            known, grants[key] = known and key in grants, lanes.wanted[topic.name][1]
        return not known

    def _open(self, connection: AnsweredConnection, writable: Writable, key: bytes, index: int) -> bool:
        """Open a run of the partition that a client calls so. False: the generic call has to look at the request."""
        topics = self._cluster.state.topics
        by_id = key[:1] == BY_ID
        topic = topics.by_id.get(key[1:].hex()) if by_id else topics.topics.get(str(key, "utf-8", "replace"))
        replica = self.everyday_replica(connection, topic, index)
        if topic is None or replica is None:
            return False
        if self._turn != self._replicas.turn:
            self._turn = self._replicas.turn
            self._runs.clear()
        runs = writable.topics[key] = self._runs.setdefault(topic.name, {})
        if index in runs and len(runs[index].data) <= runs[index].room:
            return True  # it was opened under the topic's other name
        return replica.appends.open_run(runs, index, self._wall_ms())

    def everyday_replica(self, connection: AnsweredConnection, topic: Topic | None, index: int) -> Replica | None:
        """The replica that takes a client's everyday publishes to a partition. None: the generic call has to look at them."""
        if topic is None or not self._may_write(connection, topic):
            return None
        replica = self._replicas.by_name.get((topic.name, index))  # type: ignore[call-overload]  # equal as tuples
        if replica is None or not replica.leads:
            return None
        if replica.admission.configs is not topic.configs:
            replica.admit(topic.configs)
        return replica if replica.admission.plain else None

    def _may_write(self, connection: AnsweredConnection, topic: Topic) -> bool:
        """Has the client the right to write there? It is judged again only when a rule has changed."""
        if not self._rights.guarded or connection.writable.allows(topic, self._cluster.state.access.acls.version):
            return True
        caller = connection.caller(connection.client_id)
        if not self._rights.may(caller, Operation.WRITE, Resource.TOPIC, topic.name):
            return False
        connection.writable.allow(topic)
        return True


def owe(connection: AnsweredConnection, answers: Answers) -> None:
    """Owe a client answers that become true by the commit of their runs."""
    slot = RunAnswers(connection, answers)
    for run in answers[2]:
        run.waiters.append(slot)  # type: ignore[attr-defined]  # the kernel knows less of a run
    connection.owe(slot)
