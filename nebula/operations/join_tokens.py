"""Creates, lists and revokes the tokens with which new nodes join a secured cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nebula.addresses import text_of
from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.feedback import Feedback
from nebula.operations.nodes import list_nodes
from nebula.operations.reports import reports_by_node

if TYPE_CHECKING:
    from nebula.broker.security.cluster_secret.report_types import SecurityReport
    from nebula.broker.security.trust.token import JoinToken
    from nebula.client import NebulaClient, Node


def create_token(client: NebulaClient, feedback: Feedback) -> tuple[JoinToken, str]:
    """Register a new token with each node that responds. Return it, and the value of `--peers` for the new node.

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
    token, errors = JoinToken.make(authority), []
    for node, _report in reports:
        try:
            client.order(node.id, f"invite/{token.id}", token.digest)
        except ClientError as error:
            errors.append(error)
            feedback.note_left_out(f"node {node.id}, which will not accept the token", error)
    if len(errors) == len(reports):
        raise errors[0]
    names = {node.id: node.name for node in list_nodes(client, feedback)}
    peers = (f"{names.get(node.id, node.id)}:{text_of((node.host, report['port']))}" for node, report in reports)
    return token, ",".join(peers)


def list_tokens(client: NebulaClient, feedback: Feedback) -> dict[str, int]:
    """Return the remaining seconds of each valid token, by its ID."""
    return {
        row["id"]: row["left_s"] for _node, report in _security_reports(client, feedback) for row in report["tokens"]
    }


def revoke_token(client: NebulaClient, token_id: str, feedback: Feedback) -> None:
    """Revoke a token on each node that has it. :raises OperationFailed: no node has it."""
    reports = _security_reports(client, feedback)
    holders = [node for node, report in reports if any(row["id"] == token_id for row in report["tokens"])]
    if not holders:
        raise OperationFailed(f"there is no token {token_id!r}; `nebula token list` lists the valid tokens")
    for node in holders:
        client.order(node.id, f"revoke/{token_id}")


def _security_reports(client: NebulaClient, feedback: Feedback) -> list[tuple[Node, SecurityReport]]:
    """Return each responding node with its security report."""
    nodes = {node.id: node for node in client.nodes()}
    reports = reports_by_node(client, report_paths.SECURITY, list(nodes), "the tokens", feedback, timeout=None)
    if not reports:
        raise OperationFailed("these brokers are not Nebula, and have no join tokens")
    return [(nodes[node_id], report) for node_id, report in reports.items()]
