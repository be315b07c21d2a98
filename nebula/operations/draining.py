"""Takes a node out of service: moves its replicas and its vote to other nodes, and removes it from the cluster."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nebula.cluster.placement import plan_drain
from nebula.errors.client import ClientError, NotAuthorised
from nebula.errors.words import format_count
from nebula.levels import DRAIN_ORDER
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import NamedNode, machines, racks, send_to_controller
from nebula.operations.reassignment import (
    POLL_S,
    WantedReplicas,
    current_replicas,
    start_moves,
    verify_drained,
    wait_for_moves,
)
from nebula.operations.upgrade import upgrade_levels

if TYPE_CHECKING:
    from nebula.client import NebulaClient

MAX_NAMED_PARTITIONS = 3


def drain_node(
    client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode, feedback: Feedback, *, allow_fewer: bool = False
) -> None:
    """Keep new replicas off `node`, move its replicas to the other `nodes`, and wait until it has no vote.

    :param allow_fewer: lower the replication factor of the partitions for which no other node is left.
    :raises OperationFailed: a replica cannot move, or the node cannot be stopped safely.
    """
    _plan_moves(client, nodes, node, allow_fewer)  # refuse before anything changes
    is_marked = _mark_drained(client, nodes, node, feedback)
    moves = _plan_moves(client, nodes, node, allow_fewer)  # topics may have been created before the mark
    unreplicated = [tp for tp, goal in moves.items() if len(goal) == 1]
    if unreplicated and not node.up:
        feedback.note(
            f"{node.name} is down, and partitions such as {unreplicated[0]} cannot move without it. "
            f"See `nebula explain {unreplicated[0]}`"
        )
    start_moves(client, moves)
    wait_for_moves(
        lambda: sum(node.id in move.removing for move in client.moving().values()), f"draining {node.name}", feedback
    )
    verify_drained(client, node.id)
    if is_marked and node.up:
        _wait_for_vote_to_move(client, node, feedback)
    elif not is_marked and len(voters := _controller_voters(client)) == 2 and node.id in voters:
        raise OperationFailed(
            f"{node.name} has no replicas, but is one of the controller's two voters, and stopping it would stop "
            "the cluster. Rerun this command as an administrator after `nebula upgrade`"
        )


def undrain_node(client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode) -> None:
    """Let a drained node get new replicas again."""
    if node.drained:
        send_to_controller(client, nodes, "undrain", node.name)


def count_replicas(client: NebulaClient, node: NamedNode) -> int:
    """Return the number of replicas that a node will have once the moves in progress have finished."""
    return sum(node.id in replicas for replicas in current_replicas(client).values())


def remove_node(client: NebulaClient, node: NamedNode, *, dry_run: bool = False) -> None:
    """Remove a node permanently. :raises OperationFailed: it has replicas, or a dry run finds it running."""
    if count := count_replicas(client, node):
        raise OperationFailed(
            f"{node.name} still has replicas of {format_count(count, 'partition')}. "
            f"First run: nebula members drain {node.name}"
        )
    if not dry_run:
        client.remove_node(node.id)  # the controller refuses to remove a running node
    elif node.up:
        raise OperationFailed(f"{node.name} is still running. Stop it first")


def _plan_moves(client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode, allow_fewer: bool) -> WantedReplicas:
    """Plan the moves that empty a node. :raises OperationFailed: no other node can take some of its replicas."""
    targets = [each.id for each in nodes if each.accepts_replicas and each != node]
    moves, stuck = plan_drain(current_replicas(client), node.id, targets, allow_fewer, racks(client), machines(nodes))
    if stuck:
        names = ", ".join(map(str, stuck[:MAX_NAMED_PARTITIONS]))
        more = f" and {len(stuck) - MAX_NAMED_PARTITIONS:,} more" if len(stuck) > MAX_NAMED_PARTITIONS else ""
        raise OperationFailed(
            f"{format_count(len(stuck), 'partition')} of {node.name} cannot move, because every other running node is "
            f"drained or already has a replica: {names}{more}. Start another node first. "
            "Or add --fewer, which leaves them with one replica less"
        )
    return moves


def _mark_drained(client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode, feedback: Feedback) -> bool:
    """Keep new replicas off a node. Return False if the cluster's level or the user's ACLs do not allow that."""
    with suppress(NotAuthorised):
        levels = upgrade_levels(client)
        if levels is not None and levels["finalized"] >= DRAIN_ORDER:
            send_to_controller(client, nodes, "drain", node.name)
            return True
    feedback.note(
        f"{node.name} cannot be marked as drained, so it may get replicas again: "
        "remove it before you drain another node"
    )
    return False


def _controller_voters(client: NebulaClient) -> list[int]:
    """Return the IDs of the controller's voters, or an empty list if its leader does not respond."""
    return next((quorum.voters for quorum in client.quorums([("__cluster_metadata", 0)]).values()), [])


def _wait_for_vote_to_move(client: NebulaClient, node: NamedNode, feedback: Feedback) -> None:
    with feedback.note_if_slow(
        f"{node.name} is still a controller voter. Its vote moves once all other voters are running; waiting ..."
    ):
        while True:
            with suppress(ClientError):
                voters = _controller_voters(client)
                if voters and node.id not in voters:
                    return
            time.sleep(POLL_S)
