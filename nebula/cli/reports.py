"""The nodes' reports, for commands. A command that lacks one fails, or says what it has left out."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, overload

import click

from nebula.cli import report_paths
from nebula.cli.cluster import REPORT_TIMEOUT_S, first_result, together
from nebula.cli.output import printable
from nebula.cli.report_paths import ReportPath, ReportT

if TYPE_CHECKING:
    from nebula.broker.http.console.responses.groups import ConsumerGroupRow, GroupsResponse
    from nebula.broker.http.console.responses.partitions import PartitionDetails, RaftResponse
    from nebula.broker.http.console.responses.topics import TopicRow, TopicsResponse
    from nebula.cli.report_paths import ClusterReport
    from nebula.client import NebulaClient, Node
    from nebula.errors import ClientError

PAGE = 500
"""Rows that a node tells of at once."""


def fetch_report(
    client: NebulaClient, path: ReportPath[ReportT], node: int | None = None, timeout: float | None = REPORT_TIMEOUT_S
) -> ReportT | None:
    """A report of one node, or of any; None only if the broker is not Nebula.

    :raises ClientError: it is refused, or has not come in time.
    """
    from nebula.client.reports import require_report

    return require_report(client, path, node, timeout)


def further_report(
    client: NebulaClient, path: ReportPath[ReportT], node: int | None = None, timeout: float | None = REPORT_TIMEOUT_S
) -> ReportT:
    """A report of a cluster that is known to be Nebula. :raises ClientError: also if the node has no reports."""
    from nebula.client.reports import UnknownReport

    report = fetch_report(client, path, node, timeout)
    if report is None:
        raise UnknownReport("a node runs Nebula's first release, which has no reports")
    return report


def note_left_out(what: str, error: ClientError) -> None:
    """Say once in each command that its result lacks something, and why."""
    context = click.get_current_context(silent=True)
    noted = context.meta.setdefault(__name__, set()) if context is not None else set()
    if what not in noted:
        noted.add(what)
        click.echo(f"left out: {what} ({printable(error.text or error.what).rstrip('.')})", err=True)


@contextmanager
def leaving_out(what: str) -> Iterator[None]:
    """Continue after a block that has failed to get a report, and say what the result lacks."""
    from nebula.errors import ClientError

    try:
        yield
    except ClientError as error:
        note_left_out(what, error)


def first_report(client: NebulaClient, path: ReportPath[ReportT]) -> ReportT | None:
    """The report of the node that responds first. :raises ClientError: none has sent it."""
    errors: list[ClientError] = []
    report = first_result(_asking(client, path, None, errors.append), [node.id for node in client.nodes()])
    if report is None and errors:
        raise min(errors, key=lambda error: error.retriable)
    return report


def reports_by_node(
    client: NebulaClient,
    path: ReportPath[ReportT],
    nodes: Sequence[int],
    what: str,
    timeout: float | None = REPORT_TIMEOUT_S,
) -> dict[int, ReportT]:
    """The reports of the nodes that send one. `what` names their content. :raises ClientError: none has sent it."""
    errors: dict[int, ClientError] = {}

    def ask(node: int) -> ReportT | None:
        return _asking(client, path, timeout, lambda error: errors.update({node: error}))(node)

    reports = {node: report for node, report in zip(nodes, together(ask, nodes), strict=True) if report is not None}
    if errors and not reports:
        raise min(errors.values(), key=lambda error: error.retriable)
    for node, error in sorted(errors.items()):
        note_left_out(f"{what} of node {node}", error)
    return reports


def _asking(
    client: NebulaClient, path: ReportPath[ReportT], timeout: float | None, failed: Callable[[ClientError], object]
) -> Callable[[int], ReportT | None]:
    from nebula.errors import ClientError

    def ask(node: int) -> ReportT | None:
        try:
            return fetch_report(client, path, node, timeout)
        except ClientError as error:
            failed(error)
            return None

    return ask


def cluster_report(client: NebulaClient) -> ClusterReport | None:
    """Return the report "cluster", if possible of a node that reaches a majority.

    An isolated node would blame the others, and a node with a new disk knows nothing of the cluster until
    it is registered.
    """
    report = fetch_report(client, report_paths.CLUSTER, timeout=None)
    if report is None:
        return report
    if not reporter_id(report):
        return first_report(client, report_paths.CLUSTER)
    if _reaches_majority(report):
        return report

    from nebula.errors import ClientError

    def of_majority(node: Node) -> ClusterReport | None:
        with suppress(ClientError):  # the first report already has this node as missing
            if _is_listening((node.host, node.port)) and _reaches_majority(
                other := further_report(client, report_paths.CLUSTER, node.id)
            ):
                return other
        return None

    missing = {row["id"] for row in report["nodes"] if row["state"] != "up"}
    return first_result(of_majority, [node for node in client.nodes() if node.id in missing]) or report


def _is_listening(address: tuple[str, int]) -> bool:
    """Whether a port accepts a connection. The client would retry a stopped node until its timeout."""
    try:
        socket.create_connection(address, REPORT_TIMEOUT_S / 2).close()
    except OSError:
        return False
    return True


def _reaches_majority(report: ClusterReport) -> bool:
    return 2 * sum(row["state"] == "up" for row in report["nodes"]) > len(report["nodes"])


def reporter_id(report: ClusterReport) -> int:
    """Return the id of the node that a report "cluster" comes from; 0 if it is not registered."""
    return next((row["id"] for row in report.get("nodes", ()) if row["node"] == report.get("seen_from")), 0)


@overload
def fetch_report_rows(client: NebulaClient, path: ReportPath[RaftResponse]) -> tuple[float, list[PartitionDetails]]: ...
@overload
def fetch_report_rows(
    client: NebulaClient, path: ReportPath[GroupsResponse]
) -> tuple[float, list[ConsumerGroupRow]]: ...
@overload
def fetch_report_rows(client: NebulaClient, path: ReportPath[TopicsResponse]) -> tuple[float, list[TopicRow]]: ...
def fetch_report_rows(client: NebulaClient, path: ReportPath[Any]) -> tuple[float, list[Any]]:
    """Fetch all pages of a report's list, with its timestamp. There are no rows if the broker is not Nebula."""
    at, rows = 0.0, list[Any]()
    first = path + f"{'&' if '?' in path else '?'}rows={PAGE}"
    while "rows" in (response := fetch_report(client, first + f"&page={len(rows) // PAGE + 1}") or {}):
        at = response["at"]
        rows += response["rows"]
        if len(response["rows"]) < PAGE:
            break
    return at, rows
