"""The console's actions that drain and remove a node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from attrs import define

from nebula.broker.admin.internal_calls import TIMEOUT_MS, InternalCalls
from nebula.broker.admin.responses.changes import ChangedValue
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, suggest_name, text
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.partition_health import partitions_in_words
from nebula.broker.kafka.apis.config_codes import RESOURCE_BROKER
from nebula.broker.kafka.apis.config_tunnel import OPERATION_PREFIX
from nebula.broker.kafka.connection import Caller
from nebula.cluster.access.acls import CLUSTER_NAME, Operation, Resource
from nebula.cluster.placement import plan_drain
from nebula.errors.words import format_count
from nebula.levels import DRAIN_ORDER
from nebula.model import NodeName

PARTITIONS_PER_REQUEST = 200
"""The maximum number of partitions in one reassignment request."""


@define(eq=False, repr=False, slots=False)
class NodeRemoval:
    """The steps of removing a node: transferring its leaderships, moving its replicas, and unregistering it."""

    _snapshot: ClusterSnapshot
    _internal_calls: InternalCalls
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
        moves, stuck = plan_drain(partitions, name, others, bool(body.get("fewer")), state.racks)
        if stuck:
            names = ", ".join(f"{topic}-{index}" for topic, index in stuck[:3])
            problem = f"No other node can take the replicas of {names}{' and others' if len(stuck) > 3 else ''}."
            raise BadRequest(
                problem,
                "Start another node first, or set `fewer` to lower the replication factor of these partitions.",
                409,
            )
        if execute and state.finalized(DRAIN_ORDER):
            order = {"name": f"{OPERATION_PREFIX}drain", "config_operation": 0, "value": name}
            resource = {
                "resource_type": RESOURCE_BROKER,
                "resource_name": str(self._snapshot.id_of(self._snapshot.me)),
                "configs": [order],
            }
            request = {"resources": [resource], "validate_only": False}
            await self._internal_calls.run("IncrementalAlterConfigs", request, reader, "responses")
        rows = list(moves.items())
        for first in range(0, len(rows) if execute else 0, PARTITIONS_PER_REQUEST):
            await self._move(rows[first : first + PARTITIONS_PER_REQUEST], reader)
        changes = tuple[ChangedValue, ...](
            {"what": f"{topic}-{index}", "from": ", ".join(partitions[topic, index]), "to": ", ".join(replicas)}
            for (topic, index), replicas in moves.items()
        )
        count = format_count(len(moves), "replica")
        return ActionOutcome(
            f"{count} {'move' if execute else 'would move'} from {name} to other nodes.",
            f"nebula members drain {name}",
            changes,
        )

    async def _move(self, moves: list[tuple[tuple[str, int], list[NodeName]]], reader: Caller) -> None:
        topics: dict[str, list[dict[str, object]]] = {}
        for (topic, index), replicas in moves:
            row = {"partition_index": index, "replicas": [self._snapshot.id_of(each) for each in replicas]}
            topics.setdefault(topic, []).append(row)
        request = {
            "topics": [{"name": topic, "partitions": parts} for topic, parts in topics.items()],
            "timeout_ms": TIMEOUT_MS,
        }
        await self._internal_calls.run("AlterPartitionReassignments", request, reader, "responses.partitions")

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
            await self._internal_calls.run("UnregisterBroker", {"broker_id": self._snapshot.id_of(name)}, reader)
        return ActionOutcome(
            f"{name} {'was' if execute else 'would be'} removed from the cluster.",
            f"nebula members remove {name} --yes",
        )
