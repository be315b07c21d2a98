"""Takes a node out of service: moves its replicas and its vote to other nodes, and removes it from the cluster."""

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nebula.broker.admin.node_plans import NamedNode, check_removable, plan_drain_moves
from nebula.errors.client import ClientError, NotAuthorised
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import racks, send_to_controller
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


def drain_node(
    client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode, feedback: Feedback, *, allow_fewer: bool = False
) -> None:
    """Keep new replicas off `node`, move its replicas to the other `nodes`, and wait until it has no vote.

    :param allow_fewer: lower the replication factor of the partitions for which no other node is left.
    :raises InvalidReplication: a replica cannot move. :raises OperationFailed: the node cannot be stopped safely.
    """

    def plan_moves() -> WantedReplicas:
        return plan_drain_moves(current_replicas(client), nodes, racks(client), node, allow_fewer)

    plan_moves()  # refuse before anything changes
    is_marked = _mark_drained(client, nodes, node, feedback)
    moves = plan_moves()  # topics may have been created before the mark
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
            "the cluster. Rerun this command as an administrator"
        )


def undrain_node(client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode) -> None:
    """Let a drained node get new replicas again."""
    if node.drained:
        send_to_controller(client, nodes, "undrain", node.name)


def remove_node(client: NebulaClient, node: NamedNode, *, dry_run: bool = False) -> None:
    """Remove a node permanently. :raises InvalidRequest: it has replicas, or is running."""
    check_removable(current_replicas(client), node, dry_run)
    if not dry_run:
        client.remove_node(node.id)


def _mark_drained(client: NebulaClient, nodes: Sequence[NamedNode], node: NamedNode, feedback: Feedback) -> bool:
    """Keep new replicas off a node. Return False for Kafka, or if the user's ACLs do not allow that."""
    with suppress(NotAuthorised):
        if upgrade_levels(client) is not None:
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
