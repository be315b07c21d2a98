"""Plans the drain and the removal of a node, for the console and the CLI. It needs no reactor."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from nebula.cluster.placement import plan_drain
from nebula.errors.client import InvalidReplication, InvalidRequest
from nebula.errors.words import format_count
from nebula.model import TopicPartition
from nebula.supervisor.names import machine_of

MAX_NAMED_PARTITIONS = 3
NodesByPartition = Mapping[TopicPartition, Sequence[int]]
"""The nodes that each partition has once the moves in progress have finished."""


class NamedNode(NamedTuple):
    """A node with its name and state. The name of an Apache Kafka broker is its ID."""

    id: int
    name: str
    up: bool
    drained: bool = False

    @property
    def accepts_replicas(self) -> bool:
        return self.up and not self.drained


def machines_by_node(nodes: Iterable[NamedNode]) -> dict[int, str]:
    """Return the machine of each node. Only worker nodes share one."""
    return {node.id: machine_of(node.name) for node in nodes}


def plan_drain_moves(
    placement: NodesByPartition,
    nodes: Sequence[NamedNode],
    racks: Mapping[int, str],
    node: NamedNode,
    allow_fewer: bool,
) -> dict[TopicPartition, list[int]]:
    """Plan the moves that empty a node. :raises InvalidReplication: no other node can take some of its replicas."""
    targets = [each.id for each in nodes if each.accepts_replicas and each != node]
    moves, stuck = plan_drain(placement, node.id, targets, allow_fewer, racks, machines_by_node(nodes))
    if stuck:
        names = ", ".join(map(str, stuck[:MAX_NAMED_PARTITIONS]))
        more = f" and {len(stuck) - MAX_NAMED_PARTITIONS:,} more" if len(stuck) > MAX_NAMED_PARTITIONS else ""
        raise InvalidReplication(
            f"{format_count(len(stuck), 'partition')} of {node.name} cannot move, because every other running node is "
            f"drained or already has a replica: {names}{more}. Start another node first, "
            "or allow fewer replicas (--fewer)"
        )
    return moves


def count_replicas(placement: NodesByPartition, node: NamedNode) -> int:
    return sum(node.id in replicas for replicas in placement.values())


def check_removable(placement: NodesByPartition, node: NamedNode, is_dry: bool) -> None:
    """:raises InvalidRequest: the node has replicas, or a dry run finds it running. Else the controller checks that."""
    if count := count_replicas(placement, node):
        raise InvalidRequest(
            f"{node.name} still has replicas of {format_count(count, 'partition')}. "
            f"Drain it first: nebula members drain {node.name}"
        )
    if node.up and is_dry:
        raise InvalidRequest(f"{node.name} is still running. Stop it first")
