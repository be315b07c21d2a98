"""`nebula group list|describe|alter|pause|resume|lag|reset|delete|remove-member`."""

import shlex
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from nebula.cli import names
from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.doctor.restricted_queues import describe_restrictions
from nebula.cli.group_life import describe_problems, rebalances
from nebula.cli.health import group_lag, total_lag
from nebula.cli.output import format_count, output_option, printable, show
from nebula.cli.running import UNHEALTHY
from nebula.cli.terminal import TERMINAL
from nebula.errors.client import InvalidRequest
from nebula.operations import report_paths
from nebula.operations.core_calls import run_with_core
from nebula.operations.groups import idle_groups, list_groups
from nebula.operations.reports import fetch_report_rows
from nebula.wire.errors import POLICY_VIOLATION

if TYPE_CHECKING:
    from nebula.broker.admin.plans import Apply
    from nebula.client import GroupReset, NebulaClient

WATCH_S = 2.0
LOOKUP_S = 2.0
"""The longest wait for a response that only adds a note."""
MAX_GROUPS_QUERIED = 20
"""The maximum number of groups whose current lag is fetched individually."""
MEASUREMENT_TIMEOUT_S, MEASUREMENT_POLL_S = 5.0, 0.3
"""How long a command waits until the nodes have measured the lag of all groups, and the interval of its checks."""
AT = "nebula.cli.commands.groups:"
COMMANDS = {
    "list": (AT + "list_", "List the groups and their states."),
    "describe": (AT + "describe", "Show a group's members, their assignments and its lag."),
    "alter": (AT + "alter", "Change a group's configs, such as a queue's rate limit."),
    "pause": (AT + "pause", "Let a queue start no more jobs."),
    "resume": (AT + "resume", "End a queue's pause."),
    "lag": (AT + "lag", "Show a group's consumer lag."),
    "reset": (AT + "reset", "Reset a group's committed offsets."),
    "delete": (AT + "delete", "Delete a group and its offsets."),
    "remove-member": (AT + "remove_member", "Remove a stuck or dead member."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def group() -> None:
    """List, describe, configure, reset and delete consumer groups and queues, show their lag, and pause queues."""


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> int:
    """List the groups and their states.
    Exits with status 10 if the list may be incomplete because a coordinator is unavailable."""
    with connect(brokers) as client:
        found, why_incomplete = list_groups(client)
    rows = [
        {"group": each.name, "state": each.state or None, "kind": each.kind, "protocol": each.protocol or None}
        for each in found
    ]
    show(
        rows,
        output,
        "no groups" if why_incomplete else "no groups yet; a group is created when its first consumer joins",
    )
    return _warn_if_incomplete(why_incomplete)


def _warn_if_incomplete(why_incomplete: str | None) -> int:
    """Print the reason why groups may be missing from a list, if there is one. Returns the exit status."""
    if why_incomplete:
        advise(f"groups may be missing: {why_incomplete}")
    return UNHEALTHY if why_incomplete else 0


@click.command()
@click.argument("name", shell_complete=names.groups)
@click.option(
    "-c", "--configs", "with_configs", is_flag=True, help="Show the effective configs instead of the members."
)
@brokers_option
@output_option
def describe(name: str, with_configs: bool, brokers: BrokerList, output: str) -> None:
    """Show the members of the group NAME with their assignments, last heartbeats and connection states,
    and the latest rebalances.

    In a terminal, it also shows the group's offsets and lag. Scripts get those from `nebula group lag`.
    """
    with connect(brokers) as client:
        if with_configs:
            configs = sorted(client.group_configs(name).values(), key=lambda each: (each.default, each.name))
            show([{"config": each.name, "value": each.value, "set_here": not each.default} for each in configs], output)
            return
        info, description = client.describe_group(name), client.group_portrait(name)
        restrictions = describe_restrictions(client, name) if info.protocol == "share" else []
        lags, in_terminal = list[dict[str, Any]](), output == "table" and sys.stdout.isatty()
        if in_terminal:  # programs expect one table
            with TERMINAL.leaving_out("the offsets and the lag"):
                lags = _partition_lag_rows(client, name)
    known = {member["member"]: member for member in description["members"]} if description is not None else {}
    rows = [
        {
            "member": member.id,
            "client": member.client_id,
            "host": member.host.removeprefix("/"),
            "static": member.instance,
            "reads": [str(tp) for tp in member.assignment],
            "heard_s": known.get(member.id, {}).get("heard_s"),
            "connected": known.get(member.id, {}).get("connected"),
            **({} if member.epoch is None else {"epoch": member.epoch}),
        }
        for member in info.members
    ]
    epoch = "" if info.epoch is None else f"{info.protocol} protocol, epoch {info.epoch}, "
    click.echo(
        f"{printable(name)}: {info.state}, {epoch}{printable(info.assignor or 'no assignor')}, "
        f"{format_count(len(rows), 'member')}",
        err=True,
    )
    for line in restrictions or ():
        advise(printable(line))
    show(rows, output, "no members")
    if lags:
        _show_lag(lags, has_members=bool(rows))
    elif output == "table" and not in_terminal:
        advise(f"for its offsets and lag: nebula group lag {printable(shlex.quote(name))}")
    if description is not None:
        for line in describe_problems(description, {row["member"]: row["reads"] for row in rows}):
            advise(printable(line))
        if description["rebalances"]:
            click.echo("\nlatest rebalances:", err=True)
        for line in rebalances(description):
            advise(printable(line))


def _show_lag(lags: list[dict[str, Any]], has_members: bool) -> None:
    """The lag below the table of members, which already says who reads each partition."""
    click.echo()
    show([{name: value for name, value in row.items() if name != "member"} for row in lags], "table")
    if not has_members and (waiting := sum(row["lag"] or 0 for row in lags)):
        bound = "at least " if any(row["lag"] is None for row in lags) else ""
        click.echo(f"no member is consuming, and the lag is {bound}{format_count(waiting, 'record')}", err=True)


@click.command()
@click.argument("name", required=False, shell_complete=names.groups)
@click.option("-c", "--config", "configs", multiple=True, metavar="NAME=VALUE", help="Set a config; may be repeated.")
@click.option("--unset", multiple=True, metavar="NAME", help="Reset a config to its default; may be repeated.")
@click.option("--defaults", is_flag=True, help="Change the defaults and limits of all share groups instead.")
@brokers_option
def alter(
    name: str | None, configs: tuple[str, ...], unset: tuple[str, ...], defaults: bool, brokers: BrokerList
) -> None:
    """Change the configs of the group NAME, which does not have to exist yet.
    The changes apply to running members immediately."""
    from nebula.cli.arguments import parse_configs

    if defaults == (name is not None):
        raise click.UsageError("give either a group's NAME or --defaults")
    changes: dict[str, str | None] = {**parse_configs(configs), **dict.fromkeys(unset)}
    if not changes:
        raise click.UsageError("nothing to change: give -c NAME=VALUE or --unset NAME")
    with connect(brokers) as client:
        _check_unset(client, name, unset)
        client.alter_group_configs(name, changes)
        if name is not None and configs:
            _note_if_missing(client, name)
    click.echo("changed the defaults of share groups" if defaults else f"changed {printable(name)}", err=True)


@click.command()
@click.argument("name", shell_complete=names.groups)
@click.option("--for", "duration", metavar="DURATION", help="Resume after this time, such as 90s, 10m or 2h.")
@brokers_option
def pause(name: str, duration: str | None, brokers: BrokerList) -> None:
    """Let the queue (share group) NAME start no more jobs, until it is resumed. This replaces an earlier pause.

    Running jobs finish, and publishing continues. Waiting uses no attempt and none of a job's retry time.
    """
    from nebula.client.core.producing.schedules import interval_of_text
    from nebula.errors import InvalidArgument

    try:
        length = None if duration is None else interval_of_text(duration)
    except InvalidArgument:
        length = None
    if duration is not None and not length:
        raise click.UsageError(f"--for takes a duration such as 90s, 10m, 2h or 1d, not {duration!r}")
    with connect(brokers) as client:
        client.pause_group(name, length)
    until = f"for {duration}" if duration else f"until `nebula group resume {shlex.quote(name)}`"
    click.echo(printable(f"paused {name} {until}; running jobs finish"), err=True)


@click.command()
@click.argument("name", shell_complete=names.groups)
@brokers_option
def resume(name: str, brokers: BrokerList) -> None:
    """End the pause of the queue NAME, whether a command or a handler has begun it. Its limits stay."""
    with connect(brokers) as client:
        client.resume_group(name)
    click.echo(f"resumed {printable(name)}", err=True)


def _note_if_missing(client: NebulaClient, name: str) -> None:
    """Say that a configured group does not exist, because its name may be mistyped."""
    from nebula.errors import ClientError

    with suppress(ClientError):  # the change has been made, and needs neither a coordinator nor `describe`
        if name not in {each.name for each in client.groups(timeout=LOOKUP_S)}:
            click.echo(f"note: no group {printable(name)} was found; its configs apply once it exists", err=True)


def _check_unset(client: NebulaClient, name: str | None, unset: tuple[str, ...]) -> None:
    """:raises click.UsageError: a name is unknown. Kafka's protocol accepts the deletion of any name."""
    from nebula.cluster.config_edits import CLUSTER
    from nebula.cluster.configs import BadConfig, find_definition
    from nebula.cluster.group_configs import GROUPS

    try:
        for key in unset:
            if name is None:
                find_definition("group." + key.removeprefix("group."), CLUSTER)
            elif key not in GROUPS and key not in client.group_configs(name):  # another broker may have more configs
                find_definition(key, GROUPS)
    except BadConfig as error:
        raise click.UsageError(f"--unset: {error}") from None


@click.command()
@click.argument("name", required=False, shell_complete=names.groups)
@click.option("-w", "--watch", is_flag=True, help="Refresh every two seconds until Ctrl-C.")
@brokers_option
@output_option
def lag(name: str | None, watch: bool, brokers: BrokerList, output: str) -> int:
    """Show the lag of the group NAME in each partition: in records,
    and as the age in seconds of the next record to consume. The age is `-` if that record is not found within 16 MB
    from each leader.

    Without NAME, show the total lag of every group. With more than 20 groups, these totals may be up to ten seconds
    old. A consumer that has caught up can still show a small lag, because most clients commit every 5 s. Exits with
    status 10 if groups may be missing because a coordinator is unavailable.
    """
    with connect(brokers) as client:
        while True:
            groups, why_incomplete = ([], None) if name else list_groups(client)
            rows = _partition_lag_rows(client, name) if name else total_lags(client, [each.name for each in groups])
            if watch and sys.stdout.isatty():
                click.clear()
            no_groups = "no groups" if why_incomplete else "no groups yet"
            show(
                rows, output, f"group {name} has no committed offsets and no assigned partitions" if name else no_groups
            )
            status = _warn_if_incomplete(why_incomplete)
            if not watch:
                return status
            time.sleep(WATCH_S)


def total_lags(client: NebulaClient, names: list[str]) -> list[dict[str, Any]]:
    """The lag of each group. With many groups, measuring each would take minutes,
    so the coordinators' latest round is used."""
    known = {row["group"]: row for row in _measured_lags(client, len(names))} if len(names) > MAX_GROUPS_QUERIED else {}
    return [known.get(name) or _total_lag_row(client, name) for name in names]


def _measured_lags(client: NebulaClient, wanted: int) -> list[dict[str, Any]]:
    """Return the groups whose lag the coordinators have measured.
    They do so only on demand, so wait briefly for `wanted` groups."""
    from nebula.errors import ClientError

    until = time.monotonic() + MEASUREMENT_TIMEOUT_S
    while True:
        try:
            _at, rows = fetch_report_rows(client, report_paths.GROUPS)
        except ClientError:
            return []  # the caller computes the lag itself
        found = [
            {name: row[name] for name in ("group", "lag", "seconds", "partitions")}
            for row in rows
            if row["lag"] is not None and row.get("partitions") is not None
        ]
        if len(found) >= wanted or time.monotonic() > until:
            return found
        time.sleep(MEASUREMENT_POLL_S)


def _total_lag_row(client: NebulaClient, name: str) -> dict[str, Any]:
    """The lag of a whole group."""
    lags, _report = group_lag(client, name)
    records, seconds = total_lag(lags)
    return {"group": name, "lag": records, "seconds": seconds, "partitions": sum(each.lag >= 0 for each in lags)}


def _partition_lag_rows(client: NebulaClient, name: str) -> list[dict[str, Any]]:
    """Return a row with the group's lag for each partition."""
    return [
        {
            "topic": each.topic,
            "partition": each.partition,
            "committed": each.committed if each.committed >= 0 else None,
            "end": each.end,
            "lag": each.lag if each.lag >= 0 else None,
            "seconds": None if each.seconds is None else round(each.seconds, 1),
            "member": each.member or None,
        }
        for each in group_lag(client, name)[0]
    ]


@click.command()
@click.argument("name", shell_complete=names.groups)
@click.option("-t", "--topic", help="The topic whose offsets are reset. A group with one topic does not need it.")
@click.option(
    "--to",
    required=True,
    help="earliest, latest, an offset, 0:12,1:40 (an offset for each partition), or a time: 10m (ten minutes ago), "
    "2026-11-25T10:00:00, @SECONDS or @MILLISECONDS.",
)
@click.option(
    "-p",
    "--partition",
    "partitions",
    multiple=True,
    type=click.IntRange(0, (1 << 31) - 1),
    help="Only this partition; may be repeated.",
)
@click.option(
    "--queue", is_flag=True, help="Make a new group a share group at once. Otherwise its first member decides."
)
@click.option("--yes", is_flag=True, help="Reset the offsets. Without --yes, only show the new offsets.")
@brokers_option
@output_option
def reset(
    name: str,
    topic: str | None,
    to: str,
    partitions: tuple[int, ...],
    queue: bool,
    yes: bool,
    brokers: BrokerList,
    output: str,
) -> None:
    """Reset the committed offsets of the group NAME. Stop its members first.

    A reset to a later offset or time keeps the records that workers have finished. Any other reset repeats all records
    from the target on. The waiting retries of a queue's jobs before the target become dead letters.
    """
    from nebula.broker.admin.plans import plan_reset, run_plan
    from nebula.cli.arguments import parse_start
    from nebula.records.retries import retry_topic

    with connect(brokers) as client:
        before, start = client.group_offsets(name), parse_start(to, "--to")
        if topic is None:
            consumed = {tp.topic for tp in before}
            if len(topics := sorted(consumed - {retry_topic(name)} or consumed)) != 1:
                description = f"offsets in {', '.join(topics)}" if topics else "no offsets"
                raise click.UsageError(f"{printable(name)} has {description}: name a topic with -t")
            [topic] = topics
        is_new_queue = queue and not (before and client.describe_group(name).protocol == "share")
        planner = partial(plan_reset, name, topic, start, list(partitions) or None)
        before, _targets, after, _apply = run_with_core(client, partial(run_plan, planner, yes and not is_new_queue))
        if is_new_queue and yes:
            from nebula.backup.cluster_access import ClusterAccess

            ClusterAccess(client).set_share_offsets(name, after)
    rows = [
        {"topic": tp.topic, "partition": tp.partition, "from": before.get(tp), "to": offset}
        for tp, offset in sorted(after.items())
    ]
    show(rows, output)
    if after.is_out_of_range:
        click.echo(
            f"offset {start} is out of range in some partitions; the nearest valid offset is used there", err=True
        )
    has_retries, name = any(tp.topic == retry_topic(name) for tp in before), printable(name)
    if not before:
        click.echo(f"{name} is a new group: it had no offsets", err=True)
    for line in _effects(name, after, yes, has_retries):
        advise(line)
    if not yes:
        advise("nothing was changed; add --yes to reset the offsets", is_dry_run=True)


def _discards(retries: int, is_done: bool) -> str:
    return f"this {'gives' if is_done else 'would give'} up {format_count(retries, 'job')} waiting for a retry"


def _effects(name: str, reset: GroupReset, is_done: bool, has_retries: bool) -> Iterator[str]:
    """The records that a reset skips, repeats and keeps."""
    skips, repeats = ("skips", "repeats") if is_done else ("would skip", "would repeat")
    finished = "has finished or is waiting to retry" if has_retries else "has finished"  # its offsets do not tell which
    bound = "" if reset.is_exact else "up to "
    if reset.skipped:
        yield f"this {skips} {bound}{format_count(reset.skipped, 'record')} that {name} has not consumed"
    if reset.discarded_retries:
        yield _discards(reset.discarded_retries, is_done)
    if reset.repeated:
        yield f"this {repeats} {bound}{format_count(reset.repeated, 'record')} that {name} {finished}"
    if reset.kept:
        yield f"this keeps {format_count(reset.kept, 'later record')} that {name} {finished}"


@click.command()
@click.argument("groups", metavar="[NAME]...", nargs=-1, shell_complete=names.groups)
@click.option("--idle", metavar="TIME", help="Delete all groups without a member or a commit for so long, such as 30d.")
@click.option("-t", "--topic", shell_complete=names.topics, help="Delete only the offsets in this topic.")
@click.option("--yes", is_flag=True, help="Delete the groups. Without --yes, only show what would be deleted.")
@brokers_option
def delete(groups: tuple[str, ...], idle: str | None, topic: str | None, yes: bool, brokers: BrokerList) -> None:
    """Delete groups and their committed offsets. Stop their members first.

    A queue's waiting retries become dead letters. The command also counts the records that only these groups keep from
    being deleted by retention. With --topic, the members of a consumer group may go on reading other topics.
    """
    from nebula.broker.admin.plans import plan_group_deletion, warn_of_release
    from nebula.client.core.consuming.starts import duration_ms

    if bool(groups) == (idle is not None):
        raise click.UsageError("name the groups, or give --idle")
    if (idle_ms := None if idle is None else duration_ms(idle)) is None and idle is not None:
        raise click.UsageError(f"{idle!r} is not a duration such as 12h or 30d")
    with connect(brokers) as client:
        chosen = groups if idle_ms is None else idle_groups(client, round(idle_ms), topic)
        plans = {name: run_with_core(client, partial(plan_group_deletion, name, topic=topic)) for name in chosen}
        warning = run_with_core(client, partial(warn_of_release, {name: plan[0] for name, plan in plans.items()}))
        for name, (partitions, retries, apply) in plans.items():
            if yes:
                _apply_deletion(client, name, retries, apply)
            if retries:
                advise(_discards(retries, yes))
            count = format_count(len(partitions), "partition")
            what = f"group {printable(name)} with offsets of {count}"
            what = what if topic is None else f"the offsets of group {printable(name)} in {count} of {topic}"
            is_last = name == next(reversed(plans))
            if is_last and warning:
                advise(f"warning: {warning}")
            advise(
                f"deleted {what}" if yes else f"would delete {what}{'; add --yes to do it' * is_last}",
                is_dry_run=not yes,
            )
    if not plans:
        click.echo(f"no group{f' of {topic}' if topic else ''} has been idle for {idle}", err=True)


def _apply_deletion(client: NebulaClient, name: str, retries: int, apply: Apply) -> None:
    try:
        run_with_core(client, lambda _core, deadline: apply(deadline))
    except InvalidRequest as refused:
        if not retries or refused.kafka_code != POLICY_VIOLATION:
            raise
        raise click.ClickException(  # the response has no message
            f"{printable(name)} is not deleted, because its waiting retries cannot become dead letters. Check its "
            "dead letter topic, or delete them with `nebula job discard`"
        ) from None


@click.command("remove-member")
@click.argument("name", shell_complete=names.groups)
@click.argument("member")
@click.option("--yes", is_flag=True, help="Remove the member. Without --yes, only show what would be removed.")
@brokers_option
def remove_member(name: str, member: str, yes: bool, brokers: BrokerList) -> None:
    """Remove MEMBER from the group NAME, so that its partitions are reassigned immediately.
    A consumer that is still running rejoins.

    MEMBER is a member id, client id or group instance id, as shown by `nebula group describe`.
    """
    with connect(brokers) as client:
        found = client.remove_group_member(name, member, dry_run=not yes)
    what = f"{printable(found.id)} with {format_count(len(found.assignment), 'partition')} from {printable(name)}"
    advise(f"removed {what}" if yes else f"would remove {what}; add --yes to do it", is_dry_run=not yes)
