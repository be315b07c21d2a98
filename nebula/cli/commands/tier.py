"""The commands of `nebula tier`, and the columns that `nebula topic describe` adds for a tiered topic."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

import click

from nebula.cli import names, replica_moves, report_paths
from nebula.cli.cluster import BrokerList, brokers_option, connect, together
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, printable, show
from nebula.cli.reports import fetch_report, leaving_out, reports_by_node
from nebula.cli.running import UNHEALTHY
from nebula.errors.client import ClientError
from nebula.errors.words import format_duration

if TYPE_CHECKING:
    from nebula.broker.tiers.partition import KeptRecords
    from nebula.broker.tiers.service import TopicTierReport
    from nebula.client import NebulaClient

COMMANDS = {
    "check": ("nebula.cli.commands.tier:check", "Test each node's access to the bucket, and look for missing objects."),
    "adopt": ("nebula.cli.commands.tier:adopt", "Make the bucket that the nodes now have the cluster's, after a move."),
    "skip": ("nebula.cli.commands.tier:skip", "Give up the records of a lost object, and keep all others."),
    "grace": ("nebula.cli.commands.tier:grace", "Show or set how long deleted records stay in the bucket."),
    "purge": (
        "nebula.cli.commands.tier:purge",
        "List the deleted records that are still in the bucket, or remove them now.",
    ),
}
POLL_S = 0.5
ELECTION_S = 10.0
"""Seconds for which `purge` waits for a leader that has not reported."""
NAMED = 5
"""Partitions that one message names."""
COLUMNS: Final = ("local_start", "uploaded", "stored_bytes")


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def tier() -> None:
    """Check, move and repair tiered storage. `nebula topic describe` shows how much of a topic is in the bucket."""


timeout_option = click.option(
    "--timeout",
    type=click.FloatRange(1),
    default=120,
    show_default=True,
    help="Seconds to wait for each node's result.",
)


@click.command()
@timeout_option
@brokers_option
@output_option
def check(timeout: float, brokers: BrokerList, output: str) -> int:
    """Make each node write, list, read and delete a test object, and verify that its store is the cluster's.

    Leaders also look for missing and truncated objects, and download a few. Exits with status 10 if there is a
    problem, or if a node or a partition could not be checked. Requires ALTER on the cluster.
    """
    with connect(brokers, request_timeout=timeout) as client:
        reports = _check_nodes(client, timeout)
    rows = [{name: row[name] for name in ("node", "tier", "partitions", "problems")} for row in reports]
    urls = {row["tier"] for row in rows}
    problems = [f"{row['node']}: {problem}" for row in rows for problem in row["problems"]]
    if len(urls - {None}) > 1:
        problems.append(
            "the nodes have different tiers, so nothing is uploaded. Start all of them with the same --tier"
        )
    if not problems:
        problems += _unchecked(reports)
    show(rows if output == "json" else [{**row, "problems": len(row["problems"])} for row in rows], output)
    for problem in problems:
        click.echo(printable(problem), err=True)
    if not problems:
        click.echo(f"{urls.pop()} works on {format_count(len(rows), 'node')}, and no object is missing", err=True)
    if unread := sum(row.get("unread", 0) for row in reports):
        click.echo(f"not verified: whether {unread:,} more objects are truncated. A rerun continues there", err=True)
    return UNHEALTHY if problems else 0


def _check_nodes(client: NebulaClient, timeout: float, reads_all: bool = False) -> list[dict[str, Any]]:
    """:param reads_all: repeat a node's check while it makes progress with the footers of its objects."""

    def check_node(node: replica_moves.NamedNode) -> dict[str, Any]:
        row, before = _check_node(client, node, timeout), math.inf
        while reads_all and 0 < row.get("unread", 0) < before and not row["missing"]:
            before, row = row["unread"], _check_node(client, node, timeout)
        return row

    rows = together(check_node, replica_moves.members(client))
    if {row["tier"] for row in rows} == {""}:
        raise click.ClickException("no node has a tier. Start the nodes with --tier s3://BUCKET/PREFIX")
    return rows


def _unchecked(rows: list[dict[str, Any]]) -> list[str]:
    """A sentence about the tiered partitions that no leader has checked, if there are any."""
    count = max(row.get("tiered", 0) for row in rows) - sum(row["partitions"] or 0 for row in rows)
    return (
        [f"{format_count(count, 'tiered partition')} could not be checked, for lack of a leader"] if count > 0 else []
    )


def _check_node(client: NebulaClient, node: replica_moves.NamedNode, timeout: float) -> dict[str, Any]:
    """A node's row. Its tier is None if the node could not be checked."""
    reason = "it is down"
    if node.up:
        try:
            report = fetch_report(client, report_paths.TIER_CHECK, node.id, timeout)
        except ClientError as failed:
            reason = failed.text or failed.what
        else:
            if report is not None:
                partitions = len(report["partitions"])
                return {
                    "node": node.name,
                    "tier": report["url"],
                    "partitions": partitions,
                    "problems": report["problems"],
                    "id": node.id,
                    "missing": report.get("missing", []),
                    "tiered": report.get("tiered", 0),
                    "unread": report.get("unread", 0),
                }
            reason = "it is not Nebula"
    return {"node": node.name, "tier": None, "partitions": None, "problems": [f"not checked: {reason}"]}


@click.command()
@click.option(
    "--accept-missing", is_flag=True, help="Adopt the bucket although it lacks objects, or was not checked in full."
)
@timeout_option
@brokers_option
def adopt(accept_missing: bool, timeout: float, brokers: BrokerList) -> None:
    """Make the bucket that all nodes now have as --tier the cluster's, so that they upload and delete there.

    This is a step of a move to another bucket. It is refused unless the bucket lists objects for all records that are
    not on the disks, and none is truncated. Their checksums are not verified. The previous bucket is not changed.
    Requires ALTER on the cluster.
    """
    with connect(brokers, request_timeout=timeout) as client:
        rows = _check_nodes(client, timeout, reads_all=True)
        checked = [row for row in rows if row["tier"] is not None]
        if not checked:
            raise click.ClickException(f"{rows[0]['node']} was {rows[0]['problems'][0]}")
        if len({row["tier"] for row in checked}) > 1:
            tiers = ", ".join(f"{row['node']} has {row['tier'] or 'none'}" for row in checked)
            raise click.ClickException(
                f"the nodes do not have one bucket: {tiers}. Start all of them with the same --tier"
            )
        url = checked[0]["tier"]
        doubts = [f"{row['node']} was {row['problems'][0]}" for row in rows if row["tier"] is None]
        if not any(row["tiered"] for row in checked):
            unused = "no topic uses tiered storage. The first one adopts the bucket by itself"
            raise click.ClickException("; ".join([*doubts, unused]))
        doubts += _unchecked(rows)
        if missing := sorted(name for row in checked for name in row["missing"]):
            more = f" and {len(missing) - NAMED:,} more" if len(missing) > NAMED else ""
            doubts.append(f"objects of {', '.join(missing[:NAMED])}{more} are missing or unusable in {url}")
        elif unread := sum(row["unread"] for row in checked):
            doubts.append(f"{format_count(unread, 'object')} could not be read")
        if doubts and not accept_missing:
            raise click.ClickException(
                f"{'; '.join(doubts)}. Check that {url} is right, and copy the objects to it. "
                "If they are lost, add --accept-missing"
            )
        client.order(checked[0]["id"], "tier-adopt", url, timeout=timeout)
    click.echo(f"{url} is now the cluster's bucket" + (f", although {'; '.join(doubts)}" if doubts else ""), err=True)
    click.echo(
        "not verified: the contents of the objects. "
        "Before you delete the previous bucket, run `nebula backup create` and"
        f" `nebula backup check` with {url}",
        err=True,
    )


@click.command()
@click.argument("topic", shell_complete=names.topics)
@click.argument("partition", type=click.IntRange(0))
@click.argument("offset", type=click.IntRange(0))
@click.option("--yes", is_flag=True, help="Give up the records. Without --yes, only show their offsets.")
@timeout_option
@brokers_option
def skip(topic: str, partition: int, offset: int, yes: bool, timeout: float, brokers: BrokerList) -> None:
    """Give up the missing or corrupt objects at OFFSET in a PARTITION of TOPIC, so that consumers continue after them.

    All records before and after them stay. A corrupt object is deleted. `nebula tier check` names the offsets.
    Requires ALTER on the cluster.
    """
    with connect(brokers, request_timeout=timeout) as client:
        leader = client.leader(topic, partition).id
        report = fetch_report(client, report_paths.TIER_TOPIC + topic, leader)
        rows = report.get("partitions", ()) if report else ()
        holes = [hole for row in rows if row["partition"] == partition for hole in row.get("holes", ())]
        lost = [(first, end) for first, end, why in holes if first <= offset < end and why != "unreadable"]
        if not lost:
            raise click.ClickException(
                f"no missing or corrupt object is known at offset {offset} of {topic}-{partition}. "
                "Run `nebula tier check`"
            )
        if yes:
            client.order(leader, "tier-skip", json.dumps([topic, partition, offset]), timeout=timeout)
    what = f"offsets {lost[0][0]} to {lost[0][1] - 1} of {topic}-{partition}"
    click.echo(f"consumers now skip {what}" if yes else f"would give up {what}; add --yes to do it", err=True)


@click.command()
@click.argument("period", required=False)
@click.option("--yes", is_flag=True, help="Also set a shorter period, which deletes objects for good.")
@brokers_option
def grace(period: str | None, yes: bool, brokers: BrokerList) -> None:
    """Show the grace period, or set it to PERIOD, such as 12h, 7d or 0.

    For so long, the objects of tiered topics stay in the bucket after their topic or their records were deleted, and
    `nebula backup restore` can bring them back. The period is the cluster's config nebula.tier.grace.ms.
    """
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.client.core.consuming.starts import duration_ms
    from nebula.cluster.config_edits import GRACE_PERIOD

    new_ms = 0 if period in (None, "0") else duration_ms(period or "")
    if new_ms is None:
        raise click.UsageError(f"{period!r} is not a duration such as 12h, 7d or 0")
    with connect(brokers) as client:
        cluster = ClusterAccess(client)
        if cluster.level() < GRACE_PERIOD.since:
            raise click.ClickException("the cluster's level is too low for a grace period. Run `nebula upgrade`")
        now_ms = int(cluster.defaults().get(GRACE_PERIOD.name) or GRACE_PERIOD.default)
        if period is None:
            click.echo(format_duration(now_ms / 1000))
        elif new_ms < now_ms and not yes:
            click.echo(f"would remove the records that were deleted over {period} ago; add --yes to do it", err=True)
        else:
            cluster.set_configs(None, {GRACE_PERIOD.name: str(round(new_ms))})
            click.echo(f"deleted records now stay in the bucket for {format_duration(new_ms / 1000)}", err=True)


@click.command()
@click.argument("topic", required=False, shell_complete=names.topics)
@click.option("--yes", is_flag=True, help="Remove the objects for good. Without --yes, only list them.")
@timeout_option
@brokers_option
@output_option
def purge(topic: str | None, yes: bool, timeout: float, brokers: BrokerList, output: str) -> None:
    """List the deleted topics and records that are still in the bucket. With --yes, end the grace period for TOPIC.

    TOPIC is a name or an ID. A name includes the deleted topics that had it. The command waits until their objects are
    removed, which begins three minutes after a restart of all nodes. Records that are not deleted stay, and so does an
    object that has one. Requires ALTER on the cluster.
    """
    if yes and topic is None:
        raise click.UsageError("--yes needs a TOPIC")
    with connect(brokers) as client:
        began = complete_at = time.monotonic()
        removed: set[str] = set()  # IDs, because a deleted topic's name is removed before its objects
        while True:
            every, is_complete = _kept_records(client)
            kept = [
                (node, row)
                for node, row in every
                if topic in (None, row["topic"], row["topic_id"]) or row["topic_id"] in removed
            ]
            if is_complete and not (yes and kept):
                break
            complete_at = time.monotonic() if is_complete else complete_at
            if time.monotonic() > min(began + timeout, complete_at + ELECTION_S):
                what = "some objects are still in the bucket" if is_complete else "some leaders have not reported"
                raise click.ClickException(f"{what}. Run `nebula tier check`, and then this command again")
            for node, topic_id in {(node, row["topic_id"]) for node, row in kept} if yes else ():
                client.order(node, "tier-purge", topic_id)
                removed.add(topic_id)
            time.sleep(POLL_S)
    rows = [
        {name: row[name] for name in ("topic", "topic_id", "partition", "before")}
        | {"kept_until": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(min(row["until_ms"] // 1000, 1 << 37)))}
        for _node, row in kept
    ]
    scope = "" if topic is None else f" of {printable(topic)}"
    result = "the objects of the deleted records are removed" if removed else f"no object{scope} awaits removal"
    show(rows, output, f"{result}. Trimmed or expired records stay in any object that also has a later record")
    if rows and topic is not None:
        click.echo("would remove their objects for good; add --yes to do it", err=True)


def _kept_records(client: NebulaClient) -> tuple[list[tuple[int, KeptRecords]], bool]:
    """The rows, each with its node; and whether the controller and all leaders have reported."""
    nodes = [node.id for node in replica_moves.members(client) if node.up]
    reports = reports_by_node(client, report_paths.TIER_KEPT, nodes, "the deleted records")
    if not reports:
        raise click.ClickException("no node of Nebula has responded")
    rows = [(node, row) for node, report in reports.items() for row in report["rows"]]
    is_complete = sum(each["listed"] for each in reports.values()) >= max(each["tiered"] for each in reports.values())
    return rows, is_complete


def tier_columns(client: NebulaClient, topic: str, leaders: Iterable[int]) -> dict[int, dict[str, int | None]]:
    """`COLUMNS` by partition number, for the partitions whose leader reports them."""
    reports: dict[int, TopicTierReport] = {}
    with leaving_out("the offsets in the bucket"):
        reports = reports_by_node(
            client, report_paths.TIER_TOPIC + topic, sorted(set(leaders) - {-1}), "the tiered partitions"
        )
    return {
        row["partition"]: {
            name: row[name] if row["uploaded"] >= 0 or name == "local_start" else None for name in COLUMNS
        }
        for report in reports.values()
        for row in report["partitions"]
    }
