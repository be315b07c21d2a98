"""The commands of `nebula tier`, and the columns that `nebula topic describe` adds for a tiered topic."""

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import click

from nebula.cli import names
from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, printable, show
from nebula.cli.running import UNHEALTHY
from nebula.cli.terminal import TERMINAL
from nebula.errors.words import format_duration
from nebula.operations import report_paths
from nebula.operations.reports import reports_by_node
from nebula.operations.tiered_storage import adopt_bucket, check_tier, purge_deleted_records, skip_lost_records

if TYPE_CHECKING:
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
MAX_TIMESTAMP_S = 1 << 37
"""The latest time that is displayed, in the year 6325. A grace period may be longer than `gmtime` allows."""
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
        checks, problems = check_tier(client, timeout, TERMINAL)
    rows = [
        {
            "node": each.node.name,
            "tier": each.url,
            "partitions": each.checked_partitions,
            "problems": each.problems if output == "json" else len(each.problems),
        }
        for each in checks
    ]
    show(rows, output)
    for problem in problems:
        advise(printable(problem))
    if not problems:
        click.echo(f"{checks[0].url} works on {format_count(len(checks), 'node')}, and no object is missing", err=True)
    if unread := sum(each.unread_objects for each in checks):
        click.echo(f"not verified: whether {unread:,} more objects are truncated. A rerun continues there", err=True)
    return UNHEALTHY if problems else 0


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
        url, defects = adopt_bucket(client, timeout, TERMINAL, accept_missing=accept_missing)
    advise(f"{url} is now the cluster's bucket" + (f", although {'; '.join(defects)}" if defects else ""))
    advise(
        "not verified: the contents of the objects. "
        "Before you delete the previous bucket, run `nebula backup create` and"
        f" `nebula backup check` with {url}"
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
        lost = skip_lost_records(client, topic, partition, offset, timeout, dry_run=not yes)
    what = f"offsets {lost[0]} to {lost[-1]} of {topic}-{partition}"
    advise(f"consumers now skip {what}" if yes else f"would give up {what}; add --yes to do it", is_dry_run=not yes)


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
        if not cluster.level():
            raise click.ClickException("only Nebula has a grace period")
        current_ms = int(cluster.defaults().get(GRACE_PERIOD.name) or GRACE_PERIOD.default)
        if period is None:
            click.echo(format_duration(current_ms / 1000))
        elif new_ms < current_ms and not yes:
            raise click.ClickException(
                f"this would remove the records that were deleted over {period} ago; add --yes to do it"
            )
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
        remaining, has_removed = purge_deleted_records(client, topic, timeout, TERMINAL, dry_run=not yes)
    rows = [
        {name: row[name] for name in ("topic", "topic_id", "partition", "before")}
        | {
            "kept_until": time.strftime(
                "%Y-%m-%dT%H:%M:%SZ", time.gmtime(min(row["until_ms"] // 1000, MAX_TIMESTAMP_S))
            )
        }
        for row in remaining
    ]
    scope = "" if topic is None else f" of {printable(topic)}"
    result = "the objects of the deleted records are removed" if has_removed else f"no object{scope} awaits removal"
    show(rows, output, f"{result}. Trimmed or expired records stay in any object that also has a later record")
    if rows and topic is not None:
        advise("would remove their objects for good; add --yes to do it", is_dry_run=True)


def tier_columns(client: NebulaClient, topic: str, leaders: Iterable[int]) -> dict[int, dict[str, int | None]]:
    """`COLUMNS` by partition number, for the partitions whose leader reports them."""
    reports: dict[int, TopicTierReport] = {}
    with TERMINAL.leaving_out("the offsets in the bucket"):
        reports = reports_by_node(
            client,
            report_paths.TIER_TOPICS_PREFIX + topic,
            sorted(set(leaders) - {-1}),
            "the tiered partitions",
            TERMINAL,
        )
    return {
        row["partition"]: {
            name: row[name] if row["uploaded"] >= 0 or name == "local_start" else None for name in COLUMNS
        }
        for report in reports.values()
        for row in report["partitions"]
    }
