"""The checks of `nebula doctor` for one node."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from nebula.addresses import text_of
from nebula.cli.doctor.findings import Finding, FindingStatus
from nebula.cli.doctor.load import check_load
from nebula.cli.output import format_count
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
from nebula.operations import report_paths
from nebula.operations.reports import fetch_nebula_report

if TYPE_CHECKING:
    from nebula.broker.admin.responses.cluster import NodeRow
    from nebula.client import NebulaClient

LONG_STALL_MS = 500.0
"""An event-loop stall of this length is reported."""
SLOW_SYNC_MS = 50.0
"""A sync of this length is reported. Even a healthy spinning disk is faster."""
WRONG_ADDRESS = (NameNotResolved, ConnectionRefused, ConnectTimeout, Unreachable, HTTPPort, NotKafka)
"""The errors that a wrong advertised address causes."""


def node_findings(
    client: NebulaClient, node: NodeRow, address: tuple[str, int] | None, error: ClientError | None
) -> Iterator[Finding]:
    name, location = node["node"], text_of(address) if address else "no address"
    if node["state"] != "up":
        what = "does not respond" if node["state"] == "silent" else "is down or unreachable"
        yield Finding("bad", "runs", name, f"{what} ({location})", node.get("todo") or f"Start {name}.")
        return
    partitions = format_count(node["replicas"] or 0, "partition")
    yield Finding("ok", "runs", name, f"{location}, leads {node['leads']} of {partitions}")
    if error is not None:
        yield _unreachable(name, error)
        return
    yield Finding("ok", "address", name, "reachable at its advertised address")
    yield _ready(client, node)
    yield _latencies(node)
    yield from check_load(client, node["id"], name)
    if stalls := node.get("long_turns"):
        turns = f"the event loop stalled for more than 50 ms {format_count(stalls, 'time')} in the last ten minutes"
        yield Finding("unknown", "turns", name, f"{turns}; longest: {node['longest_turn']}")
    yield _fast_path(node)
    stop = (
        "can be stopped safely" if node["may_stop"] else "must not be stopped now: partitions would lose their quorum"
    )
    yield Finding("ok" if node["may_stop"] else "unknown", "stopping", name, stop)


def _latencies(node: NodeRow) -> Finding:
    """How long the node's syncs and stalls take."""
    sync, stall = node["sync_ms"], node["stall_ms"]
    syncs = "no recent fsyncs" if sync is None else f"fsync p99 {sync:.1f} ms"
    stalls = "stalls unknown" if stall is None else f"longest recent stall {stall:.0f} ms"
    is_quick = (sync is None or sync < SLOW_SYNC_MS) and stall is not None and stall < LONG_STALL_MS
    return Finding("ok" if is_quick else "unknown", "pace", node["node"], f"{syncs}; {stalls}")


def controller_error(error: ClientError | None) -> ControllerUnavailable | None:
    """A node's error or its cause, if that says that the node has no controller."""
    cause = error.__cause__ if isinstance(error, TimedOut) else error
    return cause if isinstance(cause, ControllerUnavailable) else None


def _unreachable(name: str, error: ClientError) -> Finding:
    """Describe a running node that does not respond to this command at its advertised address."""
    text = error.text or error.what
    if isinstance(error, CertificateRefused) and error.untimely:
        return Finding("bad", "address", name, f"{text}. Clients reject its certificate", error.remedy)
    if isinstance(error, CertificateRefused):
        advice = (
            f"Set NEBULA_CA to a file with the CA certificate that signed the certificate of {name}. "
            "Clients must trust that CA too."
        )
        return Finding("bad", "address", name, f"{text}. This command does not trust its certificate", advice)
    if controller_error(error):
        return Finding(
            "bad",
            "ready",
            name,
            "does not serve clients yet, because it has not caught up with the cluster",
            f"Check /readyz on {name}.",
        )
    if isinstance(error, AuthenticationFailed):
        advice = (
            f"Check the credentials, and the audit log of {name}. "
            "After repeated failures, a node locks a user out for a minute."
        )
        return Finding("bad", "address", name, f"is reachable, but refused this command's credentials: {text}", advice)
    if isinstance(error, WRONG_ADDRESS):
        text = f"{text}. Clients use this address, so --advertise may be wrong"
        return Finding("bad", "address", name, text, f"Check --advertise of {name}, and the network from here to it.")
    return Finding("bad", "address", name, f"{error.code} {text}", f"See `nebula errors {error.code}`.")


def _fast_path(node: NodeRow) -> Finding:
    """Report whether the node's fast path is on. The summary mentions one that is off unintentionally."""
    status = node["fast_path"] or "not reported"
    is_intended = status == "on" or node.get("fast_path_disabled")
    return Finding("ok" if is_intended else "unknown", "kernel", node["node"], f"fast path is {status}")


def _ready(client: NebulaClient, node: NodeRow) -> Finding:
    """Check the node's readiness, and report any unmet conditions."""
    try:
        missing = fetch_nebula_report(client, report_paths.READY, node["id"], timeout=None)["missing"]
    except ClientError as error:
        # A node that has failed since the verdict contradicts it, so the cluster is checked again.
        status: FindingStatus = "bad" if error.retriable else "unknown"
        return Finding(status, "ready", node["node"], error.text or error.what)
    return Finding("bad" if missing else "ok", "ready", node["node"], "; ".join(missing) or "ready")
