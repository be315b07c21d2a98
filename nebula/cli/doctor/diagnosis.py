"""Repeats the checks of `nebula doctor` until their results are stable, and agree with the verdict."""

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nebula.cli.cluster import BrokerList, connect, contact_error
from nebula.cli.doctor.cluster_checks import cluster_findings, upgrade_findings
from nebula.cli.doctor.findings import Finding
from nebula.cli.doctor.kafka import kafka_findings
from nebula.cli.doctor.node_checks import controller_error
from nebula.cli.output import note_if_slow
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError, ControllerUnavailable, TimedOut
from nebula.errors.words import RESCUE_RECORDS
from nebula.operations.reports import cluster_report
from nebula.operations.upgrade import upgrade_levels

if TYPE_CHECKING:
    from nebula.client import NebulaClient
    from nebula.operations.report_paths import ClusterReport

CHECK_ROUNDS, ROUND_PAUSE_S = 3, 0.5
"""The number of checks and the pause between them. A follower may lag briefly, so a problem counts only if it lasts to
the final check.
"""
CHECK_ROUNDS_IF_UNREACHABLE = 8
"""The nodes need about three seconds to notice that another one has gone, and to elect leaders in its place."""
RECHECK_AFTER_S = 3.0
"""A contradiction of the verdict that lasts this long is not transient."""
MAX_REPORT_AGE_S = 1.0
"""A report that is older when all checks have ended is too old to call a node safe to stop."""
SETTLE_TIMEOUT_S = 8.0
"""After this time, the latest check is accepted. In an unhealthy cluster, each may take seconds."""
WITHOUT_QUORUM = (
    "Start the missing nodes; if they are running, name all nodes in -b, and check their network and their logs. "
    "Do not delete a data directory."
)
"""The advice for nodes that run, but cannot report on their cluster because its controller has had no quorum
since they started."""


def diagnose(brokers: BrokerList) -> tuple[list[Finding], bool]:
    """Like `_check_cluster`, also for nodes that serve no clients because they have no quorum."""
    try:
        with note_if_slow("the nodes are responding slowly; still waiting ..."), connect(brokers) as client:
            return _check_cluster(client)
    except TimedOut, ControllerUnavailable:
        causes = [cause for error in map_concurrently(contact_error, brokers) if (cause := controller_error(error))]
        if not causes:
            raise
        reason = " ".join(f"{cause.text}." for cause in causes)
        advice = RESCUE_RECORDS if any(cause.is_quorum_lost for cause in causes) else WITHOUT_QUORUM
        return [Finding("bad", "cluster", None, reason, advice)], True


def _check_cluster(client: NebulaClient) -> tuple[list[Finding], bool]:
    """Return all findings, and whether they can be summarized. Those about Apache Kafka cannot."""
    first, levels = cluster_report(client), upgrade_levels(client)
    upgrading = list(upgrade_findings(levels))
    findings = None if first is None else _check_nodes(client, first, upgrading)
    return ([*kafka_findings(client)], False) if findings is None else (findings + upgrading, True)


def _check_nodes(client: NebulaClient, first: ClusterReport, upgrading: Sequence[Finding] = ()) -> list[Finding] | None:
    """Fetch the nodes' states, and check that the running ones also serve clients. None if a node has no reports."""
    addresses = {node.id: (node.host, node.port) for node in client.nodes()}

    def contact_running_nodes(report: ClusterReport) -> dict[int, ClientError | None]:
        up = [node["id"] for node in report["nodes"] if node["state"] == "up" and node["id"] in addresses]
        return dict(zip(up, map_concurrently(lambda node: contact_error(addresses[node]), up), strict=True))

    contact_errors = contact_running_nodes(first)
    report = settled_report(
        lambda: cluster_report(client), {node for node, error in contact_errors.items() if error is not None}
    )
    if report is None:
        return None
    reported_at, findings = (
        time.monotonic(),
        list(cluster_findings(client, report, addresses, contact_errors, upgrading)),
    )
    if consistent(findings) is not findings:
        time.sleep(RECHECK_AFTER_S)
        if (report := cluster_report(client)) is None:
            return None
        reported_at = time.monotonic()
        findings = lasting(
            findings, list(cluster_findings(client, report, addresses, contact_running_nodes(report), upgrading))
        )
    if time.monotonic() - reported_at > MAX_REPORT_AGE_S and any(map(_says_safe_to_stop, findings)):
        return _unsure_of_stopping(findings, still_safe=_safe_to_stop(client))
    return findings


def _safe_to_stop(client: NebulaClient) -> set[str]:
    """The nodes that can be stopped according to a new report; none if there is no report."""
    with suppress(ClientError):
        if report := cluster_report(client):
            return {node["node"] for node in report.get("nodes", ()) if node.get("may_stop")}
    return set()


def _says_safe_to_stop(finding: Finding) -> bool:
    return (finding.check, finding.status) == ("stopping", "ok")


def _unsure_of_stopping(findings: list[Finding], still_safe: Collection[str] = ()) -> list[Finding]:
    """Return a copy of the findings in which only the nodes in `still_safe` remain safe to stop."""
    unsure = "may not be safe to stop while the cluster's state is changing"
    return [
        row._replace(status="unknown", text=unsure) if _says_safe_to_stop(row) and row.node not in still_safe else row
        for row in findings
    ]


def settled_report(
    fetch: Callable[[], ClusterReport | None],
    unreachable: Collection[int] = (),
    sleep: Callable[[float], object] = time.sleep,
) -> ClusterReport | None:
    """Call `fetch` until its result is stable, and return that.

    A replica problem must persist: a follower may lag briefly, and an election takes a moment. A node that is reported
    down is accepted immediately. Nodes that are `unreachable` for clients have probably just failed.
    """
    report = None
    until = time.monotonic() + SETTLE_TIMEOUT_S
    for number in range(CHECK_ROUNDS_IF_UNREACHABLE):
        if number and time.monotonic() > until:
            break
        if number:
            sleep(ROUND_PAUSE_S)
        report = fetch()
        if report is None:
            break
        up = {node["id"] for node in report["nodes"] if node["state"] == "up"}
        status, all_up = report["verdict"]["status"], len(up) == len(report["nodes"])
        if up.isdisjoint(unreachable) and (status == "ok" or (status == "warn" and not all_up)):
            break
        if all_up and not unreachable and number + 1 == CHECK_ROUNDS:
            break
    return report


def consistent(findings: list[Finding]) -> list[Finding]:
    """Return the findings, with a warning in place of a healthy verdict that a later check contradicts.

    The nodes are checked after the verdict, and something may have failed meanwhile.
    """
    original, *others = findings
    if original.status != "ok" or all(finding.status != "bad" for finding in others):
        return findings
    text = "The cluster's state is changing: it was healthy a moment ago, but some nodes now have problems."
    changing = Finding("warn", original.check, None, text, "Rerun this command in a few seconds.")
    return [changing, *_unsure_of_stopping(others)]


def lasting(before: list[Finding], current: list[Finding]) -> list[Finding]:
    """Return the current findings. If a fault contradicts the verdict in both rounds, the verdict names it."""
    verdict, *others = current
    earlier_faults = {(finding.check, finding.node) for finding in before if finding.status == "bad"}
    persistent = [
        finding for finding in others if finding.status == "bad" and (finding.check, finding.node) in earlier_faults
    ]
    if consistent(current) is current or not persistent:
        return consistent(current)
    names = sorted({finding.node or finding.check for finding in persistent})
    text = f"The cluster has quorum, but {' and '.join(names)} {'needs' if len(names) == 1 else 'need'} attention."
    return [Finding("warn", verdict.check, None, text, persistent[0].do), *others]
