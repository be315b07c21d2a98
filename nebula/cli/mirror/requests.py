"""The reports and orders of `nebula mirror`."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import click

from nebula.cli import report_paths
from nebula.cli.report_paths import ReportPath, ReportT
from nebula.errors.client import ClientError, InvalidRequest

if TYPE_CHECKING:
    from nebula.broker.mirrors.types import MirrorStatus
    from nebula.client import NebulaClient


def fetch_report(client: NebulaClient, path: ReportPath[ReportT], feature: str) -> ReportT:
    """:raises ClickException: the cluster does not have that report, or refuses it."""
    from nebula.client.reports import UnknownReport, require_report

    try:
        report = require_report(client, path)
    except InvalidRequest as refused:
        advice = f"the node that answered runs a release without {feature}. Upgrade the cluster first"
        raise click.ClickException(advice if isinstance(refused, UnknownReport) else refused.text) from None
    if report is None:
        raise click.ClickException("this cluster is not Nebula. Pass the address of the cluster that follows, with -b")
    return report


def statuses(client: NebulaClient, name: str | None = None) -> list[MirrorStatus]:
    """The status of one mirror, or of all. :raises ClickException: there is no such mirror, or the cluster refuses."""
    report = fetch_report(client, report_paths.MIRRORS, "mirrors")
    found = [each for each in report["mirrors"] if name in (None, each["name"])]
    if name is not None and not found:
        known = ", ".join(each["name"] for each in report["mirrors"]) or "none"
        raise click.ClickException(f"there is no mirror {name!r}. The mirrors are: {known}")
    return found


def send_order(client: NebulaClient, order: str, **fields: Any) -> None:
    """Send an order to the first node that can be reached. All of them can be repeated."""
    nodes = sorted(client.nodes(), key=lambda node: not node.running)
    for node in nodes:
        try:
            return client.order(node.id, f"mirror-{order}", json.dumps(fields))
        except ClientError as failed:
            if failed.kafka_code is not None:
                raise click.ClickException(failed.text) from None
            if node is nodes[-1]:
                raise
