"""NodeRemoval: leaderships and replicas leave a node, and then the node leaves the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from nebula.broker.console.action_outcome import ActionOutcome
from nebula.broker.console.cluster_snapshot import ClusterSnapshot
from nebula.broker.console.internal_calls import InternalCalls
from nebula.broker.console.partition_words import partitions_in_words
from nebula.broker.console.tables import ActionBody, BadQuestion, near, text
from nebula.broker.kafka.connection import Caller
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.placement import drained
from nebula.errors.words import counted
from nebula.http.answers.changes import ChangedValue
from nebula.model import NodeName

TIMEOUT_MS = 10_000
AT_ONCE = 200
"""Partitions in one request."""


class NodeRemoval:
    """Actions about nodes."""

    def __init__(
        self, snapshot: ClusterSnapshot, internal_calls: InternalCalls, hand_over: Callable[[NodeName], Awaitable[object]],
        check: Callable[[Caller, Operation, Resource, str], None],
    ) -> None:  # fmt: skip
        """:param hand_over: has a node give away what it leads."""
        self._snapshot = snapshot
        self._internal_calls = internal_calls
        self._hand_over = hand_over
        self._check = check

    def _node(self, body: ActionBody, reader: Caller) -> NodeName:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        name = text(body, "node")
        if name not in self._snapshot.news:
            raise BadQuestion(f"There is no node {name!r}.", near(name, self._snapshot.news), 404)
        return name

    async def give_up(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Have a node give its leaderships to others. Partitions that prefer it come back to it after some seconds."""
        name = self._node(body, reader)
        if name not in self._snapshot.heard:
            raise BadQuestion(f"{name} is not heard.", "Others lead in its place if they can.", 409)
        led = [health.place.name for health in self._snapshot.health.values() if health.leader == name]
        if doing:
            await self._hand_over(name)
        gives = "gives" if doing else "would give"
        return ActionOutcome(f"{name} {gives} the lead of {partitions_in_words(led)} to other nodes.")

    async def drain(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Have all replicas of a node move to the others."""
        name, state = self._node(body, reader), self._snapshot.state
        places = {
            (topic.name, index): info.goal
            for topic in state.topics.topics.values()
            for index, info in enumerate(topic.partitions)
        }
        others = [other for other in self._snapshot.news if other != name and other in self._snapshot.heard]
        moves, stuck = drained(places, name, others, bool(body.get("fewer")), state.racks)
        if stuck:
            names = ", ".join(f"{topic}-{index}" for topic, index in stuck[:3])
            said = f"There is no node for the replicas of {names}{' and others' if len(stuck) > 3 else ''}."
            raise BadQuestion(
                said, "Start one more node first, or let these partitions have fewer replicas: fewer.", 409
            )
        rows = list(moves.items())
        for first in range(0, len(rows) if doing else 0, AT_ONCE):
            await self._move(rows[first : first + AT_ONCE], reader)
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": ", ".join(places[topic, index]), "to": ", ".join(replicas)}
            for (topic, index), replicas in moves.items()
        )
        count = counted(len(moves), "replica")
        return ActionOutcome(
            f"{count} {'move' if doing else 'would move'} from {name} to other nodes.",
            f"nebula members drain {name}",
            changes,
        )

    async def _move(self, moves: list[tuple[tuple[str, int], list[NodeName]]], reader: Caller) -> None:
        topics: dict[str, list[dict[str, object]]] = {}
        for (topic, index), replicas in moves:
            row = {"partition_index": index, "replicas": [self._snapshot.id_of(each) for each in replicas]}
            topics.setdefault(topic, []).append(row)
        ask = {
            "topics": [{"name": topic, "partitions": parts} for topic, parts in topics.items()],
            "timeout_ms": TIMEOUT_MS,
        }
        await self._internal_calls.run("AlterPartitionReassignments", ask, reader, "responses.partitions")

    def _check_gone(self, name: NodeName) -> None:
        """:raises BadQuestion: the node cannot be removed yet."""
        partitions = (info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions)
        copies = sum(name in info.listed for info in partitions)
        if copies:
            raise BadQuestion(
                f"{name} has copies of {counted(copies, 'partition')}.", "Drain it first, then stop it.", 409
            )
        if name in self._snapshot.heard:
            raise BadQuestion(f"{name} runs.", "Stop it first.", 409)

    async def remove(self, body: ActionBody, reader: Caller, doing: bool) -> ActionOutcome:
        """Have the cluster forget a node that was drained and stopped."""
        name = self._node(body, reader)
        if not doing:
            self._check_gone(name)
        else:
            await self._internal_calls.run("UnregisterBroker", {"broker_id": self._snapshot.id_of(name)}, reader)
        return ActionOutcome(
            f"The cluster {'forgets' if doing else 'would forget'} {name}.", f"nebula members remove {name} --yes"
        )
