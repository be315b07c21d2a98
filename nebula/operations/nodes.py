"""The names, states and locations of a cluster's nodes."""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING

from nebula.broker.admin.node_plans import NamedNode
from nebula.operations import report_paths
from nebula.operations.feedback import Feedback
from nebula.operations.reports import first_report

if TYPE_CHECKING:
    from nebula.client import NebulaClient

ELECTION_S = 4.0
"""How long to wait for a leader before concluding that there is none: longer than an election takes."""


def list_nodes(client: NebulaClient, feedback: Feedback, is_required: bool = False) -> list[NamedNode]:
    """Return the nodes of the cluster.

    All nodes are queried concurrently, because a node is often being removed because it hangs.
    The others may be slow then, so they get the usual timeout.

    :param is_required: fail if the nodes' names and states are unknown, instead of leaving them out.
    """
    brokers, report = client.nodes(), None
    with nullcontext() if is_required else feedback.leaving_out("the nodes' names, and which are drained"):
        report = first_report(client, report_paths.CLUSTER)
    reported = {
        row["id"]: NamedNode(row["id"], row["node"], up=row["state"] == "up", drained=row.get("drained", False))
        for row in (report["nodes"] if report is not None else ())
    }
    return [reported.get(each.id) or NamedNode(each.id, str(each.id), up=each.running) for each in brokers]


def racks(client: NebulaClient) -> dict[int, str]:
    """Return the rack of each node that has one."""
    return {node.id: node.rack for node in client.nodes() if node.rack}


def send_to_controller(client: NebulaClient, nodes: Sequence[NamedNode], operation: str, subject: str) -> None:
    """Send an administrative operation to any running node, which forwards it to the controller."""
    client.order(next((node.id for node in nodes if node.up), nodes[0].id), operation, subject)
