"""The console's actions that drain and remove a node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from attrs import define

from nebula.broker.admin.responses.changes import ChangedValue
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, suggest_name, text
from nebula.broker.admin.user_clients import UserClients
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.partition_health import partitions_in_words
from nebula.broker.kafka.connection import Caller
from nebula.client.core.administration.admin import reassign, unregister
from nebula.client.core.client import Core
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.placement import plan_drain
from nebula.errors.words import format_count
from nebula.model import NodeName, TopicPartition
from nebula.supervisor.names import machine_of


@define(eq=False, repr=False, slots=False)
class NodeRemoval:
    """The steps of removing a node: transferring its leaderships, moving its replicas, and unregistering it."""

    _snapshot: ClusterSnapshot
    _clients: UserClients
    _hand_over: Callable[[NodeName], Awaitable[object]]
    """Makes a node transfer its leaderships."""
    _check: Callable[[Caller, Operation, Resource, str], None]

    def _node(self, body: ActionBody, reader: Caller) -> NodeName:
        self._check(reader, Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME)
        name = text(body, "node")
        if name not in self._snapshot.nodes:
            raise BadRequest(f"There is no node {name!r}.", suggest_name(name, self._snapshot.nodes), 404)
        return name

    async def give_up(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Transfer a node's leaderships to others. Partitions that prefer it return after a few seconds."""
        name = self._node(body, reader)
        if name not in self._snapshot.reporting:
            raise BadRequest(f"{name} is unreachable.", "Other nodes take over its leaderships if they can.", 409)
        led = [health.expected.name for health in self._snapshot.health.values() if health.leader == name]
        if execute:
            await self._hand_over(name)
        verb = "transfers" if execute else "would transfer"
        return ActionOutcome(f"{name} {verb} the leadership of {partitions_in_words(led)} to other nodes.")

    async def drain(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Move all of a node's replicas to the other nodes."""
        name, state = self._node(body, reader), self._snapshot.state
        partitions = {
            (topic.name, index): info.goal
            for topic in state.topics.topics.values()
            for index, info in enumerate(topic.partitions)
        }
        others = [
            other
            for other in self._snapshot.nodes
            if other != name and other in self._snapshot.reporting - state.drained
        ]
        machines = {each: machine_of(each) for each in self._snapshot.nodes}
        moves, stuck = plan_drain(partitions, name, others, bool(body.get("fewer")), state.racks, machines)
        if stuck:
            names = ", ".join(f"{topic}-{index}" for topic, index in stuck[:3])
            problem = f"No other node can take the replicas of {names}{' and others' if len(stuck) > 3 else ''}."
            raise BadRequest(
                problem,
                "Start another node first, or allow fewer replicas for these partitions.",
                409,
            )
        id_of = self._snapshot.id_of

        async def start(core: Core, deadline: float) -> None:
            await core.admin.order(id_of(self._snapshot.me), "drain", name, deadline)
            await reassign(core.cluster, {TopicPartition(*tp): [*map(id_of, to)] for tp, to in moves.items()}, deadline)

        if execute:
            await self._clients.run(reader, start)
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": ", ".join(partitions[topic, index]), "to": ", ".join(replicas)}
            for (topic, index), replicas in moves.items()
        )
        count = format_count(len(moves), "replica")
        return ActionOutcome(
            f"{count} {'move' if execute else 'would move'} from {name} to other nodes.",
            f"nebula members drain {name}{' --fewer' if body.get('fewer') else ''}",
            changes,
        )

    def _check_removable(self, name: NodeName) -> None:
        """:raises BadRequest: the node cannot be removed yet."""
        partitions = (info for topic in self._snapshot.state.topics.topics.values() for info in topic.partitions)
        copies = sum(name in info.listed for info in partitions)
        if copies:
            raise BadRequest(
                f"{name} has replicas of {format_count(copies, 'partition')}.", "Drain it first, then stop it.", 409
            )
        if name in self._snapshot.reporting:
            raise BadRequest(f"{name} is still running.", "Stop it first.", 409)

    async def remove(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Unregister a node that was drained and stopped."""
        name = self._node(body, reader)
        if not execute:
            self._check_removable(name)
        else:
            node = self._snapshot.id_of(name)
            await self._clients.run(reader, lambda core, deadline: unregister(core.cluster, node, deadline))
        return ActionOutcome(
            f"{name} {'was' if execute else 'would be'} removed from the cluster.",
            f"nebula members remove {name} --yes",
        )
