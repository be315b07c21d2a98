"""One round of the checks of `nebula doctor`, beginning with the cluster's own verdict."""

import time
from collections.abc import Iterator, Mapping, Sequence
from shlex import quote
from typing import TYPE_CHECKING

from nebula.broker.admin.node_plans import NamedNode
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.cli.doctor.failures import failure_findings
from nebula.cli.doctor.findings import Finding
from nebula.cli.doctor.largest_topics import largest_topic_findings
from nebula.cli.doctor.node_checks import node_findings
from nebula.cli.doctor.restricted_queues import restriction_findings
from nebula.cli.doctor.security import security_finding
from nebula.cli.output import format_count
from nebula.cli.terminal import TERMINAL
from nebula.cluster.placement import DEFAULT_REPLICAS
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.errors.words import NEXT_UPGRADE_STEP, format_duration, join_names, upgrade_in_progress
from nebula.operations import report_paths
from nebula.operations.balancing import balancing_moves
from nebula.operations.reassignment import current_replicas
from nebula.operations.reports import REPORT_TIMEOUT_S, fetch_report, reporter_id
from nebula.operations.upgrade import older_and_unreachable
from nebula.supervisor.names import machine_of

if TYPE_CHECKING:
    from nebula.broker.admin.responses.cluster import NodeRow
    from nebula.broker.control.cluster_level import LevelsReport
    from nebula.broker.health.monitoring.types import Verdict
    from nebula.broker.security.cluster_secret.report_types import SecurityReport
    from nebula.client import NebulaClient
    from nebula.operations.report_paths import ClusterReport

MAX_LISTED = 5
"""The maximum number of groups, and of problems of one kind, that are listed."""
WARNED_SKEW_S, REFUSED_SKEW_S = 120.0, 3600.0
"""The clock skew between the cluster and this machine at which a warning is given, and at which writes are refused."""
OLD_BACKUP_S = 26 * 3600
"""The age at which a daily backup is overdue, as in the alert NebulaBackupOld."""
ONLY_FENCES = Finding("ok", "fences", None, "only what a promotion has left needs attention")


def cluster_findings(
    client: NebulaClient,
    report: ClusterReport,
    addresses: Mapping[int, tuple[str, int]],
    contact_errors: Mapping[int, ClientError | None],
    upgrading: Sequence[Finding],
) -> Iterator[Finding]:
    """The verdict first, then node by node. `upgrading` are the findings about an upgrade, which it may include."""
    verdict, counts, ahead_s = report["verdict"], report["partitions"], report["at"] - time.time()
    problems = [
        Finding(each["status"], each["kind"], None, each["text"], each["todo"]) for each in report.get("troubles", ())
    ]
    clock = _clock_finding(ahead_s)
    if verdict["status"] == "ok" and abs(ahead_s) >= REFUSED_SKEW_S:
        yield clock._replace(check="cluster", includes=(clock,))
    else:
        yield _verdict(verdict, problems, upgrading)
    yield from problems
    if verdict.get("only_fences") and abs(ahead_s) < REFUSED_SKEW_S:
        yield ONLY_FENCES
    yield clock
    text = (
        f"{format_count(counts['total'], 'partition')}, {counts['leaderless']} without a leader, {counts['behind']} "
        "under-replicated"
    )
    yield Finding("bad" if counts["leaderless"] else "warn" if counts["behind"] else "ok", "partitions", None, text)

    yield from _security_findings(
        client, [node for node in report["nodes"] if node["state"] == "up" and not contact_errors.get(node["id"])]
    )
    yield from _group_findings(client, reporter_id(report) or None)
    is_filling = any(each["kind"] == ProblemKind.DISK for each in report.get("troubles", ()))
    if is_filling or any(node.get("disk_full") for node in report["nodes"]):
        yield from largest_topic_findings(client)
    yield from restriction_findings(client, reporter_id(report) or None)
    yield from failure_findings(client, reporter_id(report) or None)
    yield from _placement_findings(client, report["nodes"])
    yield from _backup_findings(client, reporter_id(report) or None)

    def check_node(node: NodeRow) -> list[Finding]:
        return list(node_findings(client, node, addresses.get(node["id"]), contact_errors.get(node["id"])))

    for rows in map_concurrently(check_node, report["nodes"]):
        yield from rows


def _verdict(verdict: Verdict, problems: Sequence[Finding], upgrading: Sequence[Finding]) -> Finding:
    included = [problems[verdict["problem_index"]]] if "problem_index" in verdict else []
    if verdict.get("mentions_upgrade"):
        included += upgrading
    return Finding(verdict["status"], "cluster", None, verdict["text"], verdict["todo"], tuple(included))


def upgrade_findings(levels: LevelsReport | None) -> Iterator[Finding]:
    """Report the progress of an upgrade, if one is in progress."""
    if levels is None or levels["finalized"] == levels["newest"]:
        return
    older, unreachable = older_and_unreachable(levels)
    if older:
        text = upgrade_in_progress(older)
        todo = NEXT_UPGRADE_STEP
    else:
        text = "An upgrade is not finalized: each node can still be rolled back, and new features are not enabled yet."
        todo = f"Start {' and '.join(unreachable)}." if unreachable else "Finalize it with `nebula upgrade`."
    yield Finding("warn", "upgrade", None, text, todo)


def _clock_finding(ahead_s: float) -> Finding:
    """Compare the cluster's clock with this machine's. The nodes cannot notice that all of their clocks are wrong."""
    if abs(ahead_s) < WARNED_SKEW_S:
        return Finding("ok", "clock", None, "the cluster's clock agrees with this machine's")
    text = (
        f"The cluster's clock is {format_duration(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'} "
        "this machine's."
    )
    return Finding(
        "warn",
        "clock",
        None,
        text,
        "Correct the clocks and enable NTP: retention and timestamp validation depend on them.",
    )


def _group_findings(client: NebulaClient, node: int | None) -> Iterator[Finding]:
    """Count the groups, and list their problems.
    These are not faults of the cluster, so they do not change the exit status."""
    report = None
    with TERMINAL.leaving_out("the groups"):
        report = fetch_report(client, report_paths.GROUPS + f"?sort=-trouble&rows={MAX_LISTED}", node, timeout=None)
    if report is None:
        return
    problems = [f"{row['group']}: {row['trouble']}" for row in report.get("rows", ()) if row["trouble"]]
    if "total" in report:
        text = "; ".join([format_count(report["total"], "group"), *problems]) + (
            ". See `nebula explain GROUP`" if problems else ""
        )
        yield Finding("unknown" if problems else "ok", "groups", None, text)
    blocked = None
    with TERMINAL.leaving_out("the groups that are held up"):
        blocked = (
            fetch_report(client, report_paths.GROUPS + f"?sort=-held_up&rows={MAX_LISTED + 1}", node)
            if problems
            else None
        )
    for row in blocked.get("rows", ()) if blocked else ():
        if row.get("held_up"):
            text = f"The group {row['group']} is held up: {row['trouble']}."
            yield Finding(
                "warn", "group", None, text, f"Check its consumers, and see `nebula explain {quote(row['group'])}`."
            )


def _backup_findings(client: NebulaClient, node: int | None) -> Iterator[Finding]:
    """Report the age of the last backup, and advise a grace period. Neither changes the exit status."""
    try:
        report = fetch_report(client, report_paths.BACKUPS, node)
    except ClientError as error:
        yield Finding("unknown", "backup", None, f"not checked: {error.text or error.what}")
        return
    if not report:
        return
    if (age_s := report["age_s"]) is None:
        yield Finding("unknown", "backup", None, "no complete backup is recorded", "Run `nebula backup create`.")
    elif age_s > OLD_BACKUP_S:
        text = f"the last complete backup is {format_duration(age_s)} old"
        yield Finding("warn", "backup", None, text, "Check the job that runs `nebula backup create`.")
    else:
        yield Finding("ok", "backup", None, f"the last complete backup is {format_duration(age_s)} old")
    if report["tier_grace_ms"] == 0:
        text = "the deletion of a tiered topic or of its records cannot be undone"
        yield Finding("warn", "grace", None, text, "To keep their objects for a day, run `nebula tier grace 1d`.")


def _placement_findings(client: NebulaClient, nodes: list[NodeRow]) -> Iterator[Finding]:
    """Name the drained nodes that still run, and the nearly empty ones to which `nebula members balance`
    would move replicas."""
    for node in nodes:
        if node.get("drained") and node["state"] == "up":
            name = node["node"]
            text = (
                f"is drained, but still has {format_count(node['replicas'] or 0, 'replica')}"
                if node["replicas"]
                else "is drained"
            )
            step = f"Finish with `nebula members drain {name}`" if node["replicas"] else "Stop and remove the node"
            yield Finding(
                "warn", "drained", name, text, f"{step}, or return it to service with `nebula members undrain {name}`."
            )
    active = [node for node in nodes if not node.get("drained")]
    if not active or any(node["state"] != "up" for node in active):
        return
    mean = sum(node["replicas"] or 0 for node in active) / len(active)
    sparse = [node for node in active if (node["replicas"] or 0) < mean / 2 and mean >= 1]
    if not sparse:
        return
    named_nodes = [NamedNode(node["id"], node["node"], up=True, drained=node.get("drained", False)) for node in nodes]
    try:
        current = current_replicas(client)
        moves = balancing_moves(client, named_nodes, current)
    except ClientError:
        return
    gaining = {node for tp, goal in moves.items() for node in goal if node not in current[tp]}
    command = "nebula members balance"
    machines = {machine_of(node["node"]) for node in active}
    if len(machines) >= DEFAULT_REPLICAS and any(len(replicas) < DEFAULT_REPLICAS for replicas in current.values()):
        command += f" --replicas {DEFAULT_REPLICAS}"  # balancing alone would spread the only copies over all disks
    for node in sparse:
        if node["id"] in gaining:
            text = f"has {format_count(node['replicas'] or 0, 'replica')}, while the average node has {mean:,.0f}"
            yield Finding("warn", "balance", node["node"], text, f"Run `{command}`.")


def _security_findings(client: NebulaClient, nodes: list[NodeRow]) -> Iterator[Finding]:
    """Report how the responding nodes are secured."""

    def fetch(node: NodeRow) -> SecurityReport | None:
        try:
            return fetch_report(client, report_paths.SECURITY, node["id"], 2 * REPORT_TIMEOUT_S)
        except ClientError:
            return None

    reports = {
        node["node"]: report
        for node, report in zip(nodes, map_concurrently(fetch, nodes), strict=True)
        if report and "stage" in report
    }
    if reports:
        finding, unreported = security_finding(reports), sorted({node["node"] for node in nodes} - reports.keys())
        if unreported and finding.status == "ok":
            finding = finding._replace(
                status="unknown", text=f"{finding.text}; no report from {join_names(unreported)}"
            )
        yield finding
