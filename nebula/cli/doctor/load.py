"""The findings of `nebula doctor` about a node's load. A saturated node works, so they leave the exit status at 0."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from nebula.cli.doctor.findings import Finding
from nebula.errors import ClientError
from nebula.operations import report_paths
from nebula.operations.reports import fetch_nebula_report

if TYPE_CHECKING:
    from nebula.broker.health.load.types import Bottleneck, LoadReport
    from nebula.client import NebulaClient

LOAD_CHECKS = ("saturation", "memory")
BOTTLENECKS: dict[Bottleneck, tuple[str, str]] = {
    "network": ("the network to its followers", "compress the records, or use faster links"),
    "disk": ("its disk", "compress the records, or use faster disks"),
    "cpu": ("its CPU", "send larger batches, or add worker nodes or machines"),
    "followers": ("the links, disks or CPUs of its followers", "check the other nodes"),
}
"""The name of each bottleneck, and the remedy."""


def check_load(client: NebulaClient, node_id: int, name: str) -> Iterator[Finding]:
    try:
        report = fetch_nebula_report(client, report_paths.LOAD, node_id)
    except ClientError as error:
        yield Finding("unknown", "load", name, f"not checked: {error.text or error.what}")
        return
    yield from load_findings(name, report)


def load_findings(name: str, report: LoadReport) -> Iterator[Finding]:
    if report["bottleneck"] is None:
        yield Finding("ok", "load", name, "not saturated")
    else:
        cause, remedy = BOTTLENECKS.get(report["bottleneck"], (report["bottleneck"], "check the node"))
        clients = ", ".join(f"{each['client']} ({_rate(each['bytes_per_s'])})" for each in report["clients"])
        text = (
            f"{name} is saturated by {cause} at {_rate(report['committed_bytes_per_s'])}, "
            f"and slows down the producers that send most{': ' if clients else ''}{clients}."
        )
        yield Finding("warn", "saturation", name, text, f"If they must be faster, {remedy}.")
    if report["is_short_of_memory"]:
        mib = report["max_memory_bytes"] >> 20
        text = f"Large requests or responses wait for memory on {name}, which may use {mib:,} MiB."
        yield Finding("warn", "memory", name, text, "If its network is not the limit, raise the setting max_memory.")


def _rate(bytes_per_s: int) -> str:
    return f"{bytes_per_s / 1e6:,.1f} MB/s"
