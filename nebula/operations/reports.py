"""Fetches the nodes' reports. A refused report raises an error, so that it is never taken for an empty one."""

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, overload

from nebula.concurrency import first_result, map_concurrently
from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.feedback import Feedback
from nebula.operations.report_paths import ReportPath

if TYPE_CHECKING:
    from nebula.broker.admin.responses.groups import ConsumerGroupRow, GroupsResponse
    from nebula.broker.admin.responses.partitions import PartitionDetails, RaftResponse
    from nebula.broker.admin.responses.topics import TopicRow, TopicsResponse
    from nebula.client import NebulaClient, Node
    from nebula.operations.report_paths import ClusterReport

ROWS_PER_PAGE = 500
REPORT_TIMEOUT_S = 2.0
"""Longer than a running node takes to send a report about itself."""


def fetch_report[ReportT](
    client: NebulaClient, path: ReportPath[ReportT], node: int | None = None, timeout: float | None = REPORT_TIMEOUT_S
) -> ReportT | None:
    """A report of one node, or of any; None only if the broker is not Nebula.

    :raises ClientError: it is refused, or has not come in time.
    """
    from nebula.client.reports import require_report

    return require_report(client, path, node, timeout)


def fetch_nebula_report[ReportT](
    client: NebulaClient, path: ReportPath[ReportT], node: int | None = None, timeout: float | None = REPORT_TIMEOUT_S
) -> ReportT:
    """A report of a cluster that is known to be Nebula. :raises ClientError: also if the node has no reports."""
    from nebula.client.reports import UnknownReport

    report = fetch_report(client, path, node, timeout)
    if report is None:
        raise UnknownReport("a broker is not a node of Nebula, and has no reports")
    return report


def first_report[ReportT](client: NebulaClient, path: ReportPath[ReportT]) -> ReportT | None:
    """The report of the node that responds first. :raises ClientError: none has sent it."""
    errors: list[ClientError] = []
    report = first_result(_fetcher(client, path, None, errors.append), [node.id for node in client.nodes()])
    if report is None and errors:
        raise min(errors, key=lambda error: error.retriable)
    return report


def reports_by_node[ReportT](
    client: NebulaClient,
    path: ReportPath[ReportT],
    nodes: Sequence[int],
    subject: str,
    feedback: Feedback,
    timeout: float | None = REPORT_TIMEOUT_S,
) -> dict[int, ReportT]:
    """The reports of the nodes that send one. `subject` names their content in a note on the others.

    :raises ClientError: no node has sent its report.
    """
    errors: dict[int, ClientError] = {}

    def fetch(node: int) -> ReportT | None:
        return _fetcher(client, path, timeout, lambda error: errors.update({node: error}))(node)

    responses = zip(nodes, map_concurrently(fetch, nodes), strict=True)
    reports = {node: report for node, report in responses if report is not None}
    if errors and not reports:
        raise min(errors.values(), key=lambda error: error.retriable)
    for node, error in sorted(errors.items()):
        feedback.note_left_out(f"{subject} of node {node}", error)
    return reports


def _fetcher[ReportT](
    client: NebulaClient, path: ReportPath[ReportT], timeout: float | None, failed: Callable[[ClientError], object]
) -> Callable[[int], ReportT | None]:
    """Return a function that fetches the report of a node, and passes an error to `failed`."""

    def fetch(node: int) -> ReportT | None:
        try:
            return fetch_report(client, path, node, timeout)
        except ClientError as error:
            failed(error)
            return None

    return fetch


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

    def of_majority(node: Node) -> ClusterReport | None:
        with suppress(ClientError):  # the first report already has this node as missing
            if _is_listening((node.host, node.port)) and _reaches_majority(
                other := fetch_nebula_report(client, report_paths.CLUSTER, node.id)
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
    first = path + f"{'&' if '?' in path else '?'}rows={ROWS_PER_PAGE}"
    while "rows" in (response := fetch_report(client, first + f"&page={len(rows) // ROWS_PER_PAGE + 1}") or {}):
        at = response["at"]
        rows += response["rows"]
        if len(response["rows"]) < ROWS_PER_PAGE:
            break
    return at, rows
