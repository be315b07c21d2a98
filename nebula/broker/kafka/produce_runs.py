"""ProduceRuns: everyday publishes, all that Python has read of a connection in one call of the kernel; and what lanes may take.

Their batches go into the open runs of their partitions (`replicas/open_runs.py`), and their answers are ready and wait for the commits.
Nothing is refused here: in front of the first request that is not an everyday one it stops, and the generic call goes on there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from nebula import wire
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.answer_slots import AnsweredConnection, RunAnswers
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.rights import Authorizer
from nebula.broker.replicas.lanes import Grants, Lanes
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.admission import PLAIN
from nebula.cluster.configs import effective
from nebula.cluster.topics import INTERNAL, Topic
from nebula.kernel import take
from nebula.model import Buffer

if TYPE_CHECKING:
    from nebula.broker.replicas.open_runs import Runs
    from nebula.broker.replicas.replica import Replica
    from nebula.kernel.reference import Answers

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
        """Publishes until the connection is lent again, and how many that were the last time (`client_sockets.py`)."""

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
