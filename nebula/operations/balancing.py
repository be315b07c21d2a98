"""Distributes replicas evenly: across nodes (balancing), and across racks and machines (spreading)."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from nebula.broker.admin.node_plans import NamedNode, machines_by_node
from nebula.cluster.placement import plan_balance, plan_replication, spread_over_racks
from nebula.concurrency import map_concurrently
from nebula.errors.words import format_count, join_names
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import list_nodes, racks
from nebula.operations.reassignment import Pacer, WantedReplicas, current_replicas, run_moves, run_paced, verify_moved
from nebula.operations.reports import fetch_report

if TYPE_CHECKING:
    from nebula.client import NebulaClient
    from nebula.model import TopicPartition


@dataclass(frozen=True)
class BalancePlan:
    """The moves that balance a cluster."""

    nodes: list[NamedNode]
    current: WantedReplicas
    moves: WantedReplicas
    bytes_to_copy: dict[TopicPartition, int | None]
    """An estimate for each move that adds a replica, or None. The other moves only change the preferred leader."""

    @property
    def topics_with_more_replicas(self) -> set[str]:
        return {tp.topic for tp, goal in self.moves.items() if len(goal) > len(self.current[tp])}


def prepare_balance(client: NebulaClient, min_replicas: int, feedback: Feedback) -> BalancePlan:
    """Plan a balanced cluster in which each partition has at least `min_replicas`. This changes nothing.

    :raises OperationFailed: a node is down, or there are too few nodes.
    """
    nodes = list_nodes(client, feedback)
    if down := _names_of_down_nodes(nodes):
        raise OperationFailed(f"cannot balance while nodes are down: {join_names(down)}. Start them, or drain them")
    in_service = sum(not node.drained for node in nodes)
    if min_replicas > in_service:
        raise OperationFailed(
            f"a replication factor of {min_replicas} needs {min_replicas} nodes, but the cluster has "
            f"{format_count(in_service, 'node')} in service. Start more nodes first"
        )
    current = current_replicas(client)
    moves = balancing_moves(client, nodes, current, min_replicas)
    return BalancePlan(nodes, current, moves, _bytes_to_copy(client, current, moves, feedback))


def run_balance(client: NebulaClient, plan: BalancePlan, pacer: Pacer, feedback: Feedback) -> None:
    """Carry out a plan, and verify the result."""
    sizes = {tp: size or 0 for tp, size in plan.bytes_to_copy.items()}
    run_paced(client, plan.moves, sizes, pacer, feedback)
    verify_moved(client, plan.moves)


def balancing_moves(
    client: NebulaClient, nodes: Sequence[NamedNode], current: WantedReplicas, min_replicas: int = 1
) -> WantedReplicas:
    """Return the moves that raise the replication factors to `min_replicas`, and then balance the nodes in service."""
    in_service = [node.id for node in nodes if not node.drained]
    rack_of, machine_of = racks(client), machines_by_node(nodes)
    raised = plan_replication(current, in_service, min_replicas, rack_of, machine_of)
    return raised | plan_balance(current | raised, in_service, rack_of, machine_of)


def spread_replicas(
    client: NebulaClient, feedback: Feedback, *, dry_run: bool = False
) -> tuple[WantedReplicas, list[str]]:
    """Spread each partition across racks and machines. Return the moves, and the names of the nodes that are down.

    :raises OperationFailed: there are no racks, and each node has a machine of its own.
    """
    rack_of, nodes = racks(client), list_nodes(client, feedback)
    machine_of = machines_by_node(nodes)
    if not rack_of and len(set(machine_of.values())) == len(machine_of):
        raise OperationFailed(
            "no node has a rack, and no machine runs worker nodes. Restart the nodes with --rack, one at a time"
        )
    targets = [node.id for node in nodes if node.accepts_replicas]
    moves = spread_over_racks(current_replicas(client), targets, rack_of, machine_of)
    if moves and not dry_run:
        run_moves(client, moves, "spreading", feedback)
    return moves, _names_of_down_nodes(nodes)


def _names_of_down_nodes(nodes: Sequence[NamedNode]) -> list[str]:
    """Return the names of the nodes that are down, except those that are drained."""
    return [node.name for node in nodes if not node.up and not node.drained]


def _bytes_to_copy(
    client: NebulaClient, current: WantedReplicas, moves: WantedReplicas, feedback: Feedback
) -> dict[TopicPartition, int | None]:
    new_replicas = {tp: count for tp, goal in moves.items() if (count := len(set(goal) - set(current[tp])))}
    topics = sorted({tp.topic for tp in new_replicas})
    sizes = {}
    with feedback.leaving_out("the sizes of the partitions"):
        reports = map_concurrently(
            lambda topic: fetch_report(client, report_paths.TOPICS_PREFIX + topic, timeout=None), topics
        )
        for topic, report in zip(topics, reports, strict=True):
            sizes.update({(topic, row["partition"]): row["bytes"] for row in (report["partitions"] if report else ())})
    return {tp: None if (size := sizes.get(tp)) is None else count * size for tp, count in new_replicas.items()}
