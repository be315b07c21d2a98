"""The console's actions that drain and remove a node."""

from collections.abc import Awaitable, Callable, Iterable
from operator import attrgetter

from attrs import define

from nebula.broker.admin.node_plans import NamedNode, NodesByPartition, check_removable, plan_drain_moves
from nebula.broker.admin.responses.changes import ChangedValue
from nebula.broker.admin.tables import ActionBody, ActionOutcome, BadRequest, suggest_name, text
from nebula.broker.admin.user_clients import UserClients
from nebula.broker.health.monitoring.cluster_snapshot import ClusterSnapshot
from nebula.broker.health.monitoring.partition_health import partitions_in_words
from nebula.broker.kafka.connection import Caller
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_action,
)
from nebula.client.core.administration.admin import reassign, unregister
from nebula.client.core.client import Core
from nebula.cluster.topics import PartitionPlacement
from nebula.errors.words import format_count
from nebula.model import NodeName, TopicPartition


@define(eq=False, repr=False, slots=False)
class NodeRemoval:
    """The steps of removing a node: transferring its leaderships, moving its replicas, and unregistering it."""

    _snapshot: ClusterSnapshot
    _clients: UserClients
    _hand_over: Callable[[NodeName], Awaitable[object]]
    """Makes a node transfer its leaderships."""

    def _node(self, body: ActionBody) -> NodeName:
        name = text(body, "node")
        if name not in self._snapshot.nodes:
            raise BadRequest(f"There is no node {name!r}.", suggest_name(name, self._snapshot.nodes), 404)
        return name

    @admin_action("node-yield", AdminAcl.ALTER_CLUSTER, node="")
    async def give_up(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Transfer a node's leaderships to others. Partitions that prefer it return after a few seconds."""
        name = self._node(body)
        if name not in self._snapshot.reporting:
            raise BadRequest(f"{name} is unreachable.", "Other nodes take over its leaderships if they can.", 409)
        led = [health.expected.name for health in self._snapshot.health.values() if health.leader == name]
        if execute:
            await self._hand_over(name)
        verb = "transfers" if execute else "would transfer"
        return ActionOutcome(f"{name} {verb} the leadership of {partitions_in_words(led)} to other nodes.")

    def _nodes(self) -> dict[NodeName, NamedNode]:
        snapshot = self._snapshot
        return {
            name: NamedNode(snapshot.id_of(name), name, name in snapshot.reporting, name in snapshot.state.drained)
            for name in snapshot.nodes
        }

    def _placement(self, nodes_of: Callable[[PartitionPlacement], Iterable[NodeName]]) -> NodesByPartition:
        return {
            TopicPartition(topic.name, index): [*map(self._snapshot.id_of, nodes_of(info))]
            for topic in self._snapshot.state.topics.topics.values()
            for index, info in enumerate(topic.partitions)
        }

    @admin_action(
        "node-drain",
        AdminAcl.ALTER_CLUSTER,
        node="",
        fewer="if true, partitions that no other node can take lose a replica",
    )
    async def drain(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Move all of a node's replicas to the other nodes."""
        name, nodes, placement = self._node(body), self._nodes(), self._placement(attrgetter("goal"))
        racks = {nodes[each].id: rack for each, rack in self._snapshot.state.racks.items()}
        moves = plan_drain_moves(placement, [*nodes.values()], racks, nodes[name], bool(body.get("fewer")))
        names = {each.id: each.name for each in nodes.values()}

        async def start(core: Core, deadline: float) -> None:
            await core.admin.order(nodes[self._snapshot.me].id, "drain", name, deadline)
            await reassign(core.cluster, moves, deadline)

        def listed(ids: Iterable[int]) -> str:
            return ", ".join(names[each] for each in ids)

        if execute:
            await self._clients.run(reader, start)
        changes = tuple[ChangedValue, ...](
            {"what": str(tp), "from": listed(placement[tp]), "to": listed(to)} for tp, to in moves.items()
        )
        reduced = [len(to) for tp, to in moves.items() if len(to) < len(placement[tp])]
        moved = format_count(len(moves) - len(reduced), "replica")
        sentence, warning = f"{moved} {'move' if execute else 'would move'} from {name} to other nodes.", None
        if reduced:
            sentence += f" {format_count(len(reduced), 'replica')} {'will' if execute else 'would'} be deleted."
            warning = (
                f"This lowers the replication factor of {format_count(len(reduced), 'partition')}, to as few as "
                f"{format_count(min(reduced), 'replica')}. They then tolerate fewer failures."
            )
        return ActionOutcome(
            sentence,
            f"nebula members drain {name}{' --fewer' if body.get('fewer') else ''}",
            changes,
            warning,
        )

    @admin_action("node-remove", AdminAcl.ALTER_CLUSTER, node="")
    async def remove(self, body: ActionBody, reader: Caller, execute: bool) -> ActionOutcome:
        """Unregister a node that was drained and stopped."""
        node = self._nodes()[self._node(body)]
        check_removable(self._placement(attrgetter("listed")), node, not execute)
        if execute:
            await self._clients.run(reader, lambda core, deadline: unregister(core.cluster, node.id, deadline))
        return ActionOutcome(
            f"{node.name} {'was' if execute else 'would be'} removed from the cluster.",
            f"nebula members remove {node.name} --yes",
        )
