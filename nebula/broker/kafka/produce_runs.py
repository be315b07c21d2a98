"""ProduceRuns: everyday publishes, all that were read of a connection or of several in one call of the kernel.

Their batches go into the open runs of their partitions (`replicas/open_runs.py`), and their answers are ready and wait for the commits.
Nothing is refused here: in front of the first request that is not an everyday one it stops, and the generic call goes on there.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from time import perf_counter
from typing import TYPE_CHECKING, Any

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.answer_slots import AnsweredConnection, AnswerSender, RunAnswers, SharedAnswers
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.rights import Authorizer
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.topics import Topic
from nebula.kernel import take, take_all
from nebula.model import Buffer

if TYPE_CHECKING:
    from nebula.broker.replicas.open_runs import Runs
    from nebula.broker.replicas.replica import Replica
    from nebula.kernel.reference import Answers

BY_ID = b"\0"
"""Before a topic's id. Names have no such byte."""
OpenTopics = dict[bytes, "Runs"]
"""The open runs of this turn, by what clients call their topic."""


class Writable:
    """The topics that a connection has published to lately, for as long as nothing can have changed that."""

    __slots__ = ("_allowed", "_rules", "_turn", "topics")

    def __init__(self) -> None:
        self.topics: OpenTopics = {}
        self._turn = -1
        self._rules = -1
        self._allowed: set[str] = set()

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
        """It may."""
        self._allowed.add(topic.name)


class ProduceRuns:
    """The everyday publishes of all clients of a node."""

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        rights: Authorizer,
        quotas: ClientQuotas,
        wall_ms: Callable[[], int],
    ) -> None:
        self._cluster, self._replicas, self._rights, self._quotas, self._wall_ms = (
            cluster,
            replicas,
            rights,
            quotas,
            wall_ms,
        )
        self._guarded = self._rights.guarded
        self._everybody = Writable()
        """Where no rights are asked for, all connections share this."""
        self._runs: dict[str, Runs] = {}
        """By the topic's name."""
        self._turn = -1

    @property
    def off(self) -> bool:
        """Is nothing everyday now? With quotas, each publish is charged by itself."""
        return self._quotas.on

    def take(self, connection: AnsweredConnection, data: Buffer, at: int, end: int, bare: bool) -> int:
        """Take the everyday publishes between `at` and `end`, and owe `connection` their answers. `bare`: there is one, without its length.

        Returns where the first other request begins.
        """
        if self.off:
            return at
        self._replicas.step_down_after_pause()
        writable = connection.writable if self._guarded else self._everybody
        topics = writable.in_turn(self._replicas.turn)
        while True:
            at, answers, missing = take(data, at, end, bare, connection.free_places, topics)
            for each in answers:
                owe(connection, each)
            if missing is None or not self._open(connection, writable, *missing):
                return at

    def take_all(
        self, sockets: AnswerSender, connections: Sequence[AnsweredConnection], data: Buffer, ends: list[int]
    ) -> list[int]:
        """Take the everyday publishes of several connections, whose bytes stand one behind the other, and owe each its answers.

        `ends` says where the bytes of each end, and `sockets` will send the answers. Returns where the first other request of each begins.
        """
        self._replicas.step_down_after_pause()
        turn = self._replicas.turn
        writable = [each.writable if self._guarded else self._everybody for each in connections]
        topics, most = [each.in_turn(turn) for each in writable], [each.free_places for each in connections]
        rests: list[int] = []
        at = 0
        while True:
            found, missing = take_all(data, len(rests), at, ends, most, topics)
            owe_all(sockets, connections[len(rests) :], found)
            rests += [rest for rest, _answers in found]
            if missing is None:
                return rests
            last = len(rests) - 1
            if self._open(connections[last], writable[last], *missing):
                most[last] = connections[last].free_places
                at = rests.pop()  # it goes on where it was
            else:
                at = ends[last]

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


def owe_all(
    sockets: AnswerSender, connections: Iterable[AnsweredConnection], found: Iterable[tuple[int, list[Answers]]]
) -> None:
    """Owe several clients what `take_all` has found for them. Those that wait for the same runs, and for nothing else, share a slot."""
    slots: dict[tuple[Any, ...], SharedAnswers] = {}
    now = perf_counter()
    for connection, (_rest, answers) in zip(connections, found, strict=False):
        if len(answers) != 1 or connection.row or not connection.asked or answers[0][1] >= connection.most_owed:
            for each in answers:
                owe(connection, each)
            continue
        runs = answers[0][2]
        slot = slots.get(runs)
        if slot is None:
            slot = slots[runs] = SharedAnswers(sockets, len(runs), now)
            for run in runs:
                run.waiters.append(slot)  # type: ignore[attr-defined]  # the kernel knows less of a run
        slot.answers[connection] = answers[0]
        connection.row.append(slot)
        connection.owed = answers[0][1]
        connection.asked = now
