"""Creates, lists and revokes the tokens with which new nodes join a secured cluster."""

from typing import TYPE_CHECKING, NamedTuple

from nebula.addresses import text_of
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import list_nodes
from nebula.operations.reports import reports_by_node

if TYPE_CHECKING:
    from nebula.broker.security.cluster_secret.report_types import JoinTokenRow, SecurityReport
    from nebula.broker.security.trust.token import JoinToken
    from nebula.client import NebulaClient, Node


class Invitation(NamedTuple):
    token: JoinToken
    peers: str
    """The value of `--peers` for a new node."""


def create_token(client: NebulaClient, feedback: Feedback, nodes: int = 1) -> Invitation:
    """Create a token that admits this many nodes.

    :raises OperationFailed: the nodes do not share one secret.
    """
    from nebula.broker.security.trust.token import JoinToken

    reports = _security_reports(client, feedback)
    authorities = {report["authority"] for _node, report in reports}
    if len(authorities) != 1:
        raise OperationFailed("the nodes currently have different secrets. Run `nebula doctor`")
    [authority] = authorities
    if authority is None:
        raise OperationFailed("the cluster is not secured, so new nodes need no token")
    token = JoinToken.make(authority)
    client.order(reports[0][0].id, f"invite/{token.id}", f"{token.digest} {nodes}")
    names = {node.id: node.name for node in list_nodes(client, feedback)}
    peers = (f"{names.get(node.id, node.id)}:{text_of((node.host, report['port']))}" for node, report in reports)
    return Invitation(token, ",".join(peers))


def list_tokens(client: NebulaClient, feedback: Feedback) -> list[JoinTokenRow]:
    """Return the valid tokens."""
    reports = _security_reports(client, feedback)
    return list({row["id"]: row for _node, report in reports for row in report["tokens"]}.values())


def revoke_token(client: NebulaClient, token_id: str, feedback: Feedback) -> None:
    """Revoke a token. :raises OperationFailed: no node has it."""
    reports = _security_reports(client, feedback)
    holders = [node for node, report in reports if any(row["id"] == token_id for row in report["tokens"])]
    if not holders:
        raise OperationFailed(f"there is no token {token_id!r}; `nebula token list` lists the valid tokens")
    client.order(holders[0].id, f"revoke/{token_id}")


def _security_reports(client: NebulaClient, feedback: Feedback) -> list[tuple[Node, SecurityReport]]:
    """Return each responding node with its security report."""
    nodes = {node.id: node for node in client.nodes()}
    reports = reports_by_node(client, report_paths.SECURITY, list(nodes), "the tokens", feedback, timeout=None)
    if not reports:
        raise OperationFailed("these brokers are not Nebula, and have no join tokens")
    return [(nodes[node_id], report) for node_id, report in reports.items()]
