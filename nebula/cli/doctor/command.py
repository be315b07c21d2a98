"""`nebula doctor`: one sentence about the whole cluster, and what to do. With -v, everything that was checked."""

from __future__ import annotations

import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from nebula.addresses import text_of
from nebula.broker.services.problem_kinds import ProblemKind
from nebula.cli import replica_moves, report_paths
from nebula.cli.advice import with_cluster
from nebula.cli.cluster import (
    REPORT_TIMEOUT_S,
    BrokerList,
    brokers_option,
    connect,
    contact_error,
    ignored_http,
    together,
)
from nebula.cli.doctor.failures import FAILURE_CHECKS, failure_findings
from nebula.cli.doctor.findings import Finding
from nebula.cli.doctor.kafka import examine
from nebula.cli.doctor.load import LOAD_CHECKS, check_load
from nebula.cli.doctor.restricted_queues import PAUSE_CHECK, restriction_findings
from nebula.cli.doctor.retention_holds import largest_holds
from nebula.cli.doctor.security import how_secured
from nebula.cli.output import format_count, output_option, printable, show, slowly
from nebula.cli.reports import cluster_report, fetch_report, further_report, leaving_out, reporter_id
from nebula.cli.running import UNHEALTHY
from nebula.cli.upgrade_state import behind, has_first_release, upgrade_levels
from nebula.cluster.placement import DEFAULT_REPLICAS
from nebula.errors.client import (
    AuthenticationFailed,
    CertificateRefused,
    ClientError,
    ConnectionRefused,
    ConnectTimeout,
    ControllerUnavailable,
    HTTPPort,
    NameNotResolved,
    NotKafka,
    TimedOut,
    Unreachable,
)
from nebula.errors.words import (
    NEXT_UPGRADE_STEP,
    RESCUE_RECORDS,
    format_duration,
    join_names,
    upgrade_in_progress,
)
from nebula.supervisor.names import machine_of

if TYPE_CHECKING:
    from nebula.broker.cluster_secret.report_types import SecurityReport
    from nebula.broker.control.cluster_level import LevelsReport
    from nebula.broker.http.console.responses.cluster import NodeRow
    from nebula.cli.report_paths import ClusterReport
    from nebula.client import NebulaClient

SLOW_MS = 500.0
"""A node whose loop stood still for longer is marked."""
SLOW_SYNC_MS = 50.0
"""Healthy disks sync faster, spinning ones too."""
CHECK_ROUNDS, BETWEEN_S = 3, 0.5
"""The number of checks and the pause between them. A follower may lag briefly, so a problem counts only if it lasts to
the final check.
"""
CHECK_ROUNDS_IF_UNREACHABLE = 8
"""The nodes need about three seconds to notice that another one has gone, and to elect leaders in its place."""
GROUPS = 5
"""The maximum number of groups, and of problems of one kind, that are listed."""
LASTS_S = 3.0
"""A contradiction of the verdict that lasts this long is not transient."""
CURRENT_S = 1.0
"""A report that is older when all checks have ended is too old to call a node safe to stop."""
SETTLE_TIMEOUT_S = 8.0
"""After this time, the latest check is accepted. In an unhealthy cluster, each may take seconds."""
CLOCKS_S, REFUSED_S = 120.0, 3600.0
"""The clock skew between the cluster and this machine at which a warning is given, and at which writes are refused."""
OLD_BACKUP_S = 26 * 3600
"""The age at which a daily backup is overdue, as in the alert NebulaBackupOld."""
WRONG_ADDRESS = (NameNotResolved, ConnectionRefused, ConnectTimeout, Unreachable, HTTPPort, NotKafka)
"""The errors that a wrong advertised address causes."""
WITHOUT_QUORUM = (
    "Start the missing nodes; if they are running, name all nodes in -b, and check their network and their logs. "
    "Do not delete a data directory."
)
"""The advice for nodes that run, but cannot report on their cluster because its controller has had no quorum
since they started."""
ONLY_FENCES = Finding("ok", "fences", None, "only what a promotion has left needs attention")
WORDS = {"ok": "ok", "warn": "!", "bad": "BAD", "unknown": "?"}
COLOURS = {"ok": "green", "warn": "yellow", "bad": "red"}


@click.command()
@click.option("-v", "--verbose", is_flag=True, help="Show all checks, including those that passed.")
@click.option(
    "--bundle",
    is_flag=False,
    flag_value="",
    metavar="[FILE]",
    help="Also write a ZIP file for a bug report, without secrets or records (default: nebula-bundle-TIME.zip).",
)
@click.option(
    "--allow-fenced",
    is_flag=True,
    help="Exit with status 0 if the only problems are fenced topics, or a standby that does not copy after a drill.",
)
@ignored_http
@brokers_option
@output_option
def doctor(verbose: bool, bundle: str | None, allow_fenced: bool, brokers: BrokerList, output: str) -> int:
    """Check the cluster's health, and suggest what to do. Exits with status 10 if there is a problem."""
    findings, has_verdict = _diagnose(brokers) if bundle is None else _diagnose_into_bundle(brokers, bundle)
    findings = [each._replace(text=with_cluster(each.text), do=each.do and with_cluster(each.do)) for each in findings]
    if output == "json":
        click.echo(json.dumps([_json_row(finding) for finding in findings], indent=2 if sys.stdout.isatty() else None))
    elif verbose or not has_verdict:
        show(
            [{"": WORDS[f.status], "check": f.check, "node": f.node or "", "detail": f.text} for f in findings], output
        )
    else:
        for line in summary(findings):
            click.echo(line)
    has_warning = findings[0].status == "warn" and not (allow_fenced and ONLY_FENCES in findings)
    return UNHEALTHY if has_warning or any(f.status == "bad" for f in findings) else 0


def _diagnose(brokers: BrokerList) -> tuple[list[Finding], bool]:
    """Like `_check_cluster`, also for nodes that serve no clients because they have no quorum."""
    try:
        with slowly("the nodes are responding slowly; still waiting ..."), connect(brokers) as client:
            return _check_cluster(client)
    except (TimedOut, ControllerUnavailable):
        causes = [cause for error in together(contact_error, brokers) if (cause := _controller_error(error))]
        if not causes:
            raise
        reason = " ".join(f"{cause.text}." for cause in causes)
        advice = RESCUE_RECORDS if any(cause.is_quorum_lost for cause in causes) else WITHOUT_QUORUM
        return [Finding("bad", "cluster", None, reason, advice)], True


def _diagnose_into_bundle(brokers: BrokerList, path: str) -> tuple[list[Finding], bool]:
    """Like `_diagnose`, and write a bundle, even if the cluster cannot be reached."""
    from nebula.cli.doctor import bundle  # the other uses of the command need none of its imports

    bundle.check_new(path := path or bundle.default_name())
    try:
        findings, has_verdict = _diagnose(brokers)
    except ClientError as error:
        bundle.write_bundle(path, brokers, error)
        raise
    bundle.write_bundle(path, brokers, [finding._asdict() for finding in findings])
    return findings, has_verdict


def _check_cluster(client: NebulaClient) -> tuple[list[Finding], bool]:
    """Return all findings, and whether they can be summarized. Those about Apache Kafka cannot."""
    first, levels = cluster_report(client), upgrade_levels(client)
    upgrading = list(_upgrade(levels))
    if has_first_release(levels):
        return [*upgrading, *examine(client, foreign=False)], True
    findings = None if first is None else _check_nodes(client, first)
    return ([*examine(client)], False) if findings is None else (findings + upgrading, True)


def _controller_error(error: ClientError | None) -> ControllerUnavailable | None:
    """A node's error or its cause, if that says that the node has no controller."""
    cause = error.__cause__ if isinstance(error, TimedOut) else error
    return cause if isinstance(cause, ControllerUnavailable) else None


def _json_row(finding: Finding) -> dict[str, Any]:
    """A finding as JSON, also under the keys of the first release."""
    mark = "?" if finding.status == "warn" else WORDS[finding.status]
    return {**finding._asdict(), "": mark, "what": finding.check, "told": finding.text}


def _upgrade(levels: LevelsReport | None) -> Iterator[Finding]:
    """Report the progress of an upgrade, if one is in progress."""
    if levels is None or levels["finalized"] == levels["newest"]:
        return
    older, away = behind(levels)
    if older:
        text = upgrade_in_progress(older)
        todo = NEXT_UPGRADE_STEP
    else:
        text = "An upgrade is not finalized: each node can still be rolled back, and new features are not enabled yet."
        todo = f"Start {' and '.join(away)}." if away else "Finalize it with `nebula upgrade`."
    yield Finding("warn", "upgrade", None, text, todo)


def _check_nodes(client: NebulaClient, first: ClusterReport) -> list[Finding] | None:
    """Fetch the nodes' states, and check that the running ones also serve clients. None if a node has no reports."""
    addresses = {node.id: (node.host, node.port) for node in client.nodes()}

    def silent(report: ClusterReport) -> dict[int, ClientError | None]:
        up = [node["id"] for node in report["nodes"] if node["state"] == "up" and node["id"] in addresses]
        return dict(zip(up, together(lambda node: contact_error(addresses[node]), up), strict=True))

    reasons = silent(first)
    report = settled_report(lambda: cluster_report(client), {node for node, why in reasons.items() if why is not None})
    if report is None:
        return None
    reported_at, findings = time.monotonic(), list(_findings(client, report, addresses, reasons))
    if consistent(findings) is not findings:
        time.sleep(LASTS_S)
        if (report := cluster_report(client)) is None:
            return None
        reported_at = time.monotonic()
        findings = lasting(findings, list(_findings(client, report, addresses, silent(report))))
    if time.monotonic() - reported_at > CURRENT_S and any(map(_says_safe_to_stop, findings)):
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
    """The same findings, but only the nodes in `still_safe` remain safe to stop."""
    unsure = "may not be safe to stop while the cluster's state is changing"
    return [
        row._replace(status="unknown", text=unsure) if _says_safe_to_stop(row) and row.node not in still_safe else row
        for row in findings
    ]


def settled_report(
    fetch: Callable[[], ClusterReport | None],
    silent: Collection[int] = (),
    sleep: Callable[[float], object] = time.sleep,
) -> ClusterReport | None:
    """Call `fetch` until its result is stable, and return that.

    A replica problem must persist: a follower may lag briefly, and an election takes a moment. A node that is reported
    down is accepted immediately. Nodes that are `silent` to clients have probably just failed.
    """
    report = None
    until = time.monotonic() + SETTLE_TIMEOUT_S
    for number in range(CHECK_ROUNDS_IF_UNREACHABLE):
        if number and time.monotonic() > until:
            break
        if number:
            sleep(BETWEEN_S)
        report = fetch()
        if report is None:
            break
        up = {node["id"] for node in report["nodes"] if node["state"] == "up"}
        status, all_up = report["verdict"]["status"], len(up) == len(report["nodes"])
        if up.isdisjoint(silent) and (status == "ok" or (status == "warn" and not all_up)):
            break
        if all_up and not silent and number + 1 == CHECK_ROUNDS:
            break
    return report


def consistent(findings: list[Finding]) -> list[Finding]:
    """The findings with a verdict that fits them.
    The nodes are asked after the verdict, and something may have changed since."""
    first, *others = findings
    if first.status != "ok" or all(finding.status != "bad" for finding in others):
        return findings
    text = "The cluster's state is changing: it was healthy a moment ago, but some nodes now have problems."
    verdict = Finding("warn", first.check, None, text, "Rerun this command in a few seconds.")
    return [verdict, *_unsure_of_stopping(others)]


def lasting(before: list[Finding], now: list[Finding]) -> list[Finding]:
    """The findings of now. If the verdict does not fit them, it says whether they may pass:
    what was bad `before`, too, lasts."""
    first, *others = now
    known = {(finding.check, finding.node) for finding in before if finding.status == "bad"}
    same = [finding for finding in others if finding.status == "bad" and (finding.check, finding.node) in known]
    if consistent(now) is now or not same:
        return consistent(now)
    names = sorted({finding.node or finding.check for finding in same})
    text = f"The cluster has quorum, but {' and '.join(names)} {'needs' if len(names) == 1 else 'need'} attention."
    return [Finding("warn", first.check, None, text, same[0].do), *others]


def summary(findings: list[Finding]) -> Iterator[str]:
    """The verdict, what to do, and what else is wrong. Clients choose some of the names in these texts."""
    first, *others = (each._replace(text=printable(each.text), do=each.do and printable(each.do)) for each in findings)
    yield first.text if "NO_COLOR" in os.environ else click.style(first.text, fg=COLOURS.get(first.status))
    if first.do:
        yield f"Do: {first.do[:1].lower()}{first.do[1:]}"
    missing = {finding.node for finding in others if finding.check == "runs" and finding.status != "ok"}
    named: Counter[str] = Counter()
    for finding in others:
        if finding.check == "upgrade" and finding.text in first.text:
            continue
        if finding.check in (*ProblemKind, *FAILURE_CHECKS, *LOAD_CHECKS, PAUSE_CHECK):
            if finding.status != "ok" and finding.text not in first.text:
                named[finding.check] += 1
                if named[finding.check] <= GROUPS:
                    yield f"{finding.check}: {finding.text} {finding.do}"
        elif finding.status in ("bad", "warn") and finding.node not in missing and (finding.node or not missing):
            todo = f". {finding.do}" if finding.status == "warn" and finding.do else ""
            yield f"{finding.node or finding.check}: {finding.text.removesuffix('.') if todo else finding.text}{todo}"
    yield from sorted({finding.text for finding in others if finding.check == "kernel" and finding.status != "ok"})
    if first.status != "ok" or max(named.values(), default=0) > GROUPS:
        yield with_cluster("Details: nebula doctor -v")


def _findings(
    client: NebulaClient,
    report: ClusterReport,
    addresses: Mapping[int, tuple[str, int]],
    reasons: Mapping[int, ClientError | None],
) -> Iterator[Finding]:
    """The verdict first, then node by node."""
    verdict, counts, ahead_s = report["verdict"], report["partitions"], report["at"] - time.time()
    # Nodes up to 0.4.0 begin some warnings with these words.
    headline = verdict["text"] if verdict["status"] == "ok" else verdict["text"].removeprefix("Everything works. ")
    first = Finding(verdict["status"], "cluster", None, headline, verdict["todo"])
    clock = _clock(ahead_s)
    yield clock._replace(check="cluster") if first.status == "ok" and abs(ahead_s) >= REFUSED_S else first
    for each in report.get("troubles", ()):
        yield Finding(each["status"], each["kind"], None, each["text"], each["todo"])
    if verdict.get("only_fences") and abs(ahead_s) < REFUSED_S:
        yield ONLY_FENCES
    yield clock
    text = (
        f"{format_count(counts['total'], 'partition')}, {counts['leaderless']} without a leader, {counts['behind']} "
        "under-replicated"
    )
    yield Finding("bad" if counts["leaderless"] else "warn" if counts["behind"] else "ok", "partitions", None, text)

    yield from _security(
        client, [node for node in report["nodes"] if node["state"] == "up" and not reasons.get(node["id"])]
    )
    yield from _groups(client, reporter_id(report) or None)
    is_filling = any(each["kind"] == ProblemKind.DISK for each in report.get("troubles", ()))
    if is_filling or any(node.get("disk_full") for node in report["nodes"]):
        yield from largest_holds(client)
    yield from restriction_findings(client, reporter_id(report) or None)
    yield from failure_findings(client, reporter_id(report) or None)
    yield from _placement(client, report["nodes"])
    yield from _backups(client, reporter_id(report) or None)

    def one(node: NodeRow) -> list[Finding]:
        return list(_node(client, node, addresses.get(node["id"]), reasons.get(node["id"])))

    for rows in together(one, report["nodes"]):
        yield from rows


def _clock(ahead_s: float) -> Finding:
    """Whether the cluster's time is that of this machine.
    Nodes that are all wrong alike cannot know it, nor can a single one."""
    if abs(ahead_s) < CLOCKS_S:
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


def _groups(client: NebulaClient, node: int | None) -> Iterator[Finding]:
    """Count the groups, and list their problems.
    These are not faults of the cluster, so they do not change the exit status."""
    report = None
    with leaving_out("the groups"):
        report = fetch_report(client, report_paths.GROUPS + f"?sort=-trouble&rows={GROUPS}", node, timeout=None)
    if report is None:
        return
    ill = [f"{row['group']}: {row['trouble']}" for row in report.get("rows", ()) if row["trouble"]]
    if "total" in report:
        text = "; ".join([format_count(report["total"], "group"), *ill]) + (
            ". See `nebula explain GROUP`" if ill else ""
        )
        yield Finding("unknown" if ill else "ok", "groups", None, text)
    blocked = None
    with leaving_out("the groups that are held up"):
        blocked = fetch_report(client, report_paths.GROUPS + f"?sort=-held_up&rows={GROUPS + 1}", node) if ill else None
    for row in blocked.get("rows", ()) if blocked else ():
        if row.get("held_up"):
            text = f"The group {row['group']} is held up: {row['trouble']}."
            yield Finding(
                "warn", "group", None, text, f"Check its consumers, and see `nebula explain {quote(row['group'])}`."
            )


def _backups(client: NebulaClient, node: int | None) -> Iterator[Finding]:
    """Report the age of the last backup, and advise a grace period. Neither changes the exit status."""
    try:
        report = fetch_report(client, report_paths.BACKUPS, node)
    except ClientError as error:  # also from a node of an earlier release
        yield Finding("unknown", "backup", None, f"not checked: {error.text or error.what}")
        return
    if not report or not report.get("is_recorded"):  # an upgrade is not finalized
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


def _placement(client: NebulaClient, nodes: list[NodeRow]) -> Iterator[Finding]:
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
    known = [replica_moves.NamedNode(node["id"], node["node"], True, node.get("drained", False)) for node in nodes]
    try:
        now = replica_moves.current_replicas(client)
        moves = replica_moves.balancing(client, known, now)
    except ClientError:
        return
    gaining = {node for tp, goal in moves.items() for node in goal if node not in now[tp]}
    command = "nebula members balance"
    machines = {machine_of(node["node"]) for node in active}
    if len(machines) >= DEFAULT_REPLICAS and any(len(held) < DEFAULT_REPLICAS for held in now.values()):
        command += f" --replicas {DEFAULT_REPLICAS}"  # balancing alone would spread the only copies over all disks
    for node in sparse:
        if node["id"] in gaining:
            text = f"has {format_count(node['replicas'] or 0, 'replica')}, while the average node has {mean:,.0f}"
            yield Finding("warn", "balance", node["node"], text, f"Run `{command}`.")


def _security(client: NebulaClient, nodes: list[NodeRow]) -> Iterator[Finding]:
    """How well the nodes that answer are secured."""

    def one(node: NodeRow) -> SecurityReport | None:
        try:
            return fetch_report(client, report_paths.SECURITY, node["id"], 2 * REPORT_TIMEOUT_S)
        except ClientError:
            return None

    reports = {
        node["node"]: report
        for node, report in zip(nodes, together(one, nodes), strict=True)
        if report and "stage" in report
    }
    if reports:
        finding, silent = how_secured(reports), sorted({node["node"] for node in nodes} - reports.keys())
        if silent and finding.status == "ok":
            finding = finding._replace(status="unknown", text=f"{finding.text}; no report from {join_names(silent)}")
        yield finding


def _node(
    client: NebulaClient, node: NodeRow, address: tuple[str, int] | None, why: ClientError | None
) -> Iterator[Finding]:
    name, at = node["node"], text_of(address) if address else "no address"
    if node["state"] != "up":
        what = "does not respond" if node["state"] == "silent" else "is down or unreachable"
        yield Finding("bad", "runs", name, f"{what} ({at})", node.get("todo") or f"Start {name}.")
        return
    partitions = format_count(node["replicas"] or 0, "partition")
    yield Finding("ok", "runs", name, f"{at}, leads {node['leads']} of {partitions}")
    if why is not None:
        yield _unreached(name, why)
        return
    yield Finding("ok", "address", name, "reachable at its advertised address")
    yield _ready(client, node)
    yield _pace(node)
    yield from check_load(client, node["id"], name)
    if stalls := node.get("long_turns"):
        turns = f"the event loop stalled for more than 50 ms {format_count(stalls, 'time')} in the last ten minutes"
        yield Finding("unknown", "turns", name, f"{turns}; longest: {node['longest_turn']}")
    yield _fast_path(node)
    stop = (
        "can be stopped safely" if node["may_stop"] else "must not be stopped now: partitions would lose their quorum"
    )
    yield Finding("ok" if node["may_stop"] else "unknown", "stopping", name, stop)


def _pace(node: NodeRow) -> Finding:
    """How long the node's syncs and stalls take."""
    sync, stall = node["sync_ms"], node["stall_ms"]
    syncs = "no recent fsyncs" if sync is None else f"fsync p99 {sync:.1f} ms"
    stalls = "stalls unknown" if stall is None else f"longest recent stall {stall:.0f} ms"
    is_quick = (sync is None or sync < SLOW_SYNC_MS) and stall is not None and stall < SLOW_MS
    return Finding("ok" if is_quick else "unknown", "pace", node["node"], f"{syncs}; {stalls}")


def _unreached(name: str, why: ClientError) -> Finding:
    """A node that runs, and does not answer this command at the address that clients use."""
    text = why.text or why.what
    if isinstance(why, CertificateRefused) and why.untimely:
        return Finding("bad", "address", name, f"{text}. Clients reject its certificate", why.remedy)
    if isinstance(why, CertificateRefused):
        do = (
            f"Set NEBULA_CA to a file with the CA certificate that signed the certificate of {name}. "
            "Clients must trust that CA too."
        )
        return Finding("bad", "address", name, f"{text}. This command does not trust its certificate", do)
    if _controller_error(why):
        return Finding(
            "bad",
            "ready",
            name,
            "does not serve clients yet, because it has not caught up with the cluster",
            f"Check /readyz on {name}.",
        )
    if isinstance(why, AuthenticationFailed):
        do = (
            f"Check the credentials, and the audit log of {name}. "
            "After repeated failures, a node locks a user out for a minute."
        )
        return Finding("bad", "address", name, f"is reachable, but refused this command's credentials: {text}", do)
    if isinstance(why, WRONG_ADDRESS):
        text = f"{text}. Clients use this address, so --advertise may be wrong"
        return Finding("bad", "address", name, text, f"Check --advertise of {name}, and the network from here to it.")
    return Finding("bad", "address", name, f"{why.code} {text}", f"See `nebula errors {why.code}`.")


def _fast_path(node: NodeRow) -> Finding:
    """Report whether the node's fast path is on.
    It is worth a line in the summary if it is off and nobody has asked for that."""
    language = node.get("kernel")
    status = node.get("fast_path") or ("on" if language == "C" else f"off: {node.get('kernel_reason')}")
    if not language:
        return Finding("ok", "kernel", node["node"], "an older release does not report its fast path")
    is_intended = status == "on" or status.endswith(("=py", "=false"))
    return Finding("ok" if is_intended else "unknown", "kernel", node["node"], f"fast path is {status}")


def _ready(client: NebulaClient, node: NodeRow) -> Finding:
    """Check the node's readiness, and report any unmet conditions."""
    try:
        missing = further_report(client, report_paths.READY, node["id"], timeout=None)["missing"]
    except ClientError as error:
        # A node that has failed since the verdict contradicts it, so the cluster is checked again.
        status = "bad" if error.retriable else "unknown"
        return Finding(status, "ready", node["node"], error.text or error.what)
    return Finding("bad" if missing else "ok", "ready", node["node"], "; ".join(missing) or "ready")
