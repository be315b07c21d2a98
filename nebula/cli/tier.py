"""`nebula tier check`, and the columns that `nebula topic describe` adds for a tiered topic."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import click

from nebula.cli import replica_moves
from nebula.cli.cluster import brokers_option, connect, fetch_report, together
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import counted, output_option, printable, show
from nebula.cli.running import UNHEALTHY
from nebula.errors.client import ClientError

if TYPE_CHECKING:
    from nebula.client import NebulaClient

COMMANDS = {"check": ("nebula.cli.tier:check", "Test each node's access to the bucket, and look for missing objects.")}
COLUMNS = ("local_start", "uploaded", "stored_bytes")


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def tier() -> None:
    """Check tiered storage. `nebula topic describe` shows how much of a topic is in the bucket."""


@click.command()
@click.option(
    "--timeout",
    type=click.FloatRange(1),
    default=120,
    show_default=True,
    help="Seconds to wait for each node's result.",
)
@brokers_option
@output_option
def check(timeout: float, brokers: Any, output: str) -> int:
    """Make each node write, list, read and delete a test object. Leaders also look for holes in their partitions' objects.

    Exits with status 10 if there is a problem, or if a node could not be checked. Requires ALTER on the cluster.
    """
    with connect(brokers, request_timeout=timeout) as client:
        rows = together(lambda node: _check_node(client, node, timeout), replica_moves.members(client))
    urls = {row["tier"] for row in rows}
    if urls == {""}:
        raise click.ClickException("no node has a tier. Start the nodes with --tier s3://BUCKET/PREFIX")
    problems = [f"{row['node']}: {problem}" for row in rows for problem in row["problems"]]
    if len(urls - {None}) > 1:
        problems.append(
            "the nodes have different tiers, so nothing is uploaded. Start all of them with the same --tier"
        )
    show(rows if output == "json" else [{**row, "problems": len(row["problems"])} for row in rows], output)
    for problem in problems:
        click.echo(printable(problem), err=True)
    if not problems:
        click.echo(f"{urls.pop()} works on {counted(len(rows), 'node')}, and no object is missing", err=True)
    return UNHEALTHY if problems else 0


def _check_node(client: NebulaClient, node: replica_moves.NamedNode, timeout: float) -> dict[str, Any]:
    """A node's row. Its tier is None if the node could not be checked."""
    reason = "it is down"
    if node.up:
        try:
            report = client.report("tier/check", node=node.id, timeout=timeout)
        except ClientError as failed:
            reason = failed.text or failed.what
        else:
            if report is not None and "error" not in report:
                partitions = len(report["partitions"])
                return {
                    "node": node.name,
                    "tier": report["url"],
                    "partitions": partitions,
                    "problems": report["problems"],
                }
            reason = "it is not Nebula" if report is None else report["error"]["text"]
    return {"node": node.name, "tier": None, "partitions": None, "problems": [f"not checked: {reason}"]}


def tier_columns(client: NebulaClient, topic: str, leaders: Iterable[int]) -> dict[int, dict[str, int | None]]:
    """`COLUMNS` by partition number, for the partitions whose leader reports them."""
    reports = together(lambda node: fetch_report(client, f"tier/topics/{topic}", node), set(leaders) - {-1})
    return {
        row["partition"]: {
            name: row[name] if row["uploaded"] >= 0 or name == "local_start" else None for name in COLUMNS
        }
        for report in reports
        for row in (report or {}).get("partitions", ())
    }
