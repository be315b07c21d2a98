"""`nebula job list|describe|retry|discard|resend`: the unfinished jobs of a group."""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from nebula.cli import names
from nebula.cli.advice import advise, with_cluster
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.doctor.restricted_queues import describe_restrictions
from nebula.cli.output import note_if_slow, output_option, printable, show, show_one
from nebula.errors.words import format_count, format_duration
from nebula.records.job_selection import (
    LISTED_STATES,
    MAX_TOP_KEYS,
    WAITING_STATES,
    JobSelection,
    ListedState,
    WaitingState,
)

if TYPE_CHECKING:
    from nebula.client import JobInfo, JobKeyCount, JobPage

AT = "nebula.cli.commands.jobs:"
COMMANDS = {
    "list": (AT + "list_", "List a group's running, retrying, dead and ready jobs, summed up by error and by key."),
    "describe": (AT + "describe", "Show a job's record, attempts, last error and next attempt."),
    "retry": (AT + "retry", "Run waiting retries now."),
    "discard": (AT + "discard", "Delete retrying or ready jobs, or skip jobs of a consumer group."),
    "resend": (AT + "resend", "Send dead letters back to their group."),
}
KEY_COLUMNS, VALUE_COLUMNS, ERROR_COLUMNS = 30, 30, 60
DESCRIBED_BYTES = 2000
"""The part of a key, a value or a header that `describe` prints in a table."""
HIDDEN = "errors, keys and records are left out: they need read on the topic, and the node setting console_values"
PLANNED = "jobs"
"""The name under which a printed plan has the number of its jobs."""
SLOW = "still working; after an interruption, the command can be repeated"


def _only_value(_context: click.Context, _option: click.Parameter, values: tuple[str, ...]) -> str | None:
    """Refuse a repeated filter, of which click would keep only the last."""
    if len(values) > 1:
        raise click.BadParameter("give it only once, and run the command again for the next value")
    return values[0] if values else None


group_argument = click.argument("group", shell_complete=names.groups)
error_option = click.option(
    "--error",
    metavar="TEXT",
    multiple=True,
    callback=_only_value,
    help="Only jobs whose last error contains TEXT. With a leading =, it is the whole error. A leading ~ ignores case.",
)
key_option = click.option(
    "--key",
    metavar="KEY",
    multiple=True,
    callback=_only_value,
    help="Only jobs with this key, as `nebula job list` shows it.",
)
all_groups_option = click.option(
    "--all-groups", is_flag=True, help="Publish to the original topics, even if other groups get the records again."
)


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def job() -> None:
    """List and steer a queue's jobs, retries and dead letters.

    `nebula group pause` pauses a whole queue, and `nebula group alter` limits its rate or its running jobs.
    """


def _validate(ids: tuple[str, ...], error: str | None, key: str | None, state: WaitingState | None = None) -> None:
    try:
        JobSelection.parse(ids or None, error, key).discarded_states(state)
    except ValueError as invalid:
        raise click.UsageError(printable(invalid)) from None


def _iso_time(time: datetime | None) -> str | None:
    return None if time is None else f"{time:%Y-%m-%dT%H:%M:%SZ}"


def _fields(found: JobInfo) -> dict[str, Any]:
    due = _iso_time(found.next_attempt)
    return {"id": found.id, "state": found.state, "attempts": found.attempts, "next_attempt": due}


def _shortened(text: str | None, columns: int) -> str | None:
    shown = text and printable(text)
    return shown if shown is None or len(shown) <= columns else shown[: columns - 3] + "..."


@click.command("list")
@group_argument
@click.option("--state", type=click.Choice(LISTED_STATES), help="Only jobs in this state.")
@error_option
@key_option
@click.option(
    "--top-keys",
    type=click.IntRange(0, MAX_TOP_KEYS),
    default=5,
    metavar="N",
    help="Sum up the N keys with the most jobs in each state (5). This reads jobs for up to 2 s.",
)
@click.option("--limit", type=click.IntRange(0, 100_000), default=20, metavar="N", help="List at most N jobs (20).")
@click.option("--cursor", metavar="CURSOR", help="Continue an earlier list, which has named this cursor.")
@brokers_option
@output_option
def list_(
    group: str,
    state: ListedState | None,
    error: str | None,
    key: str | None,
    top_keys: int,
    limit: int,
    cursor: str | None,
    brokers: BrokerList,
    output: str,
) -> int:
    """List the unfinished jobs of GROUP, after their sums by state, by error and by key.

    Errors, keys and values need the permission to read the topic. The exit status is 1 if jobs may be missing.
    """
    _validate((), error, key)
    with connect(brokers) as client:
        keys = top_keys if cursor is None else 0
        page = client.list_jobs(group, state=state, error=error, key=key, top_keys=keys, limit=limit, cursor=cursor)
        restrictions = describe_restrictions(client, group) if output == "table" and cursor is None else []
    if output == "json":
        jobs = [
            _fields(each) | {"worker": each.worker, "key": each.key, "preview": each.preview, "error": each.error}
            for each in page.jobs
        ]
        sums = {
            "errors": [each._asdict() for each in page.errors],
            "keys": [each._asdict() | {"oldest": _iso_time(each.oldest)} for each in page.keys],
        }
        show_one(page._asdict() | {"jobs": jobs} | sums, output)
    else:
        if cursor is None:
            _show_sums(group, page, restrictions or [])
        if limit:
            _show_jobs(page)
    if any(each.hidden for each in page.jobs):
        advise(HIDDEN)
    if page.incomplete:
        advise(printable(page.incomplete))
    return int(bool(page.incomplete))


def _show_sums(group: str, page: JobPage, restrictions: list[str]) -> None:
    numbers = {name: "?" if count is None else f"{count:,}" for name, count in page.counts.items()}
    if page.counts["ready"] and not page.ready_is_exact:
        numbers["ready"] = f"at most {numbers['ready']}"
    counts = ", ".join(f"{number} {name}" for name, number in numbers.items())
    click.echo(printable(f"{group}: {counts}"))
    click.echo(with_cluster("".join(f"{printable(line)}\n" for line in restrictions)))
    if errors := page.errors:
        texts = (each.filter.removeprefix("=") or "other errors" for each in errors)
        rows = zip(errors, texts, strict=True)
        show([{"jobs": each.jobs, "state": each.state, "error": text} for each, text in rows], "table")
        click.echo()
    if any(each.key is not None for each in page.keys):
        show(list(map(_key_row, page.keys)), "table")
        click.echo(f"{printable(page.keys_incomplete)}\n" if page.keys_incomplete else "")


def _key_row(count: JobKeyCount) -> dict[str, Any]:
    age = count.oldest and format_duration(max(0.0, (datetime.now(UTC) - count.oldest).total_seconds()))
    return {**{state: getattr(count, state) for state in LISTED_STATES}, "oldest": age, "key": count.key or "(no key)"}


def _show_jobs(page: JobPage) -> None:
    has_keys = any(each.key is not None for each in page.jobs)
    rows = [
        _fields(each)
        | ({"key": _shortened(each.key, KEY_COLUMNS)} if has_keys else {})
        | {"value": _shortened(each.preview, VALUE_COLUMNS), "error": _shortened(each.error, ERROR_COLUMNS)}
        for each in page.jobs
    ]
    show(rows, "table", "no job was found")
    if page.cursor:
        click.echo(f"for the next jobs, add --cursor {printable(page.cursor)}", err=True)


@click.command()
@group_argument
@click.argument("job_id", metavar="JOB")
@brokers_option
@output_option
def describe(group: str, job_id: str, brokers: BrokerList, output: str) -> None:
    """Show the record, the attempts, the last error and the next attempt of JOB, such as mails-0@17."""
    _validate((job_id,), None, None)
    with connect(brokers) as client:
        found = client.describe_job(group, job_id)
    if found is None:
        raise click.ClickException(f"{printable(group)} has no unfinished job {job_id}")
    row, record = _fields(found) | {"worker": found.worker, "error": found.error}, found.record
    if record is None:
        advise(HIDDEN)
    elif output == "json":
        row |= {"timestamp": record.timestamp, "key": record.key, "value": record.value, "headers": record.headers}
    else:
        row |= {"timestamp": record.timestamp, "key": _excerpt(record.key), "value": _excerpt(record.value)}
        row["headers"] = [f"{name}={_excerpt(value or b'')}" for name, value in record.headers] or None
    show_one(row | {"traceback": found.traceback} if output == "json" else row, output)
    if found.traceback and output != "json":
        click.echo("\n".join(["", *map(printable, found.traceback.splitlines())]))


def _excerpt(data: bytes | None) -> str | None:
    if data is None or len(data) <= DESCRIBED_BYTES:
        return None if data is None else printable(data)
    return f"{printable(data[:DESCRIBED_BYTES])}... ({len(data):,} bytes; -o json prints all)"


def selection_options[F: Callable[..., Any]](command: F) -> F:
    """The parameters `group`, `ids`, `error`, `key`, `is_all`, `yes` and `brokers`."""
    for decorator in (
        brokers_option,
        click.option("--yes", is_flag=True, help="Change the jobs. Without --yes, only count them."),
        click.option("--all", "is_all", is_flag=True, help="Select all jobs."),
        key_option,
        error_option,
        click.argument("ids", metavar="[JOB]...", nargs=-1),
        group_argument,
    ):
        command = decorator(command)
    return command


def _selection(
    ids: tuple[str, ...], error: str | None, key: str | None, is_all: bool, state: WaitingState | None = None
) -> dict[str, Any]:
    """The arguments of the client's methods."""
    is_filtered = error is not None or key is not None
    is_all = is_all or (state is not None and not ids and not is_filtered)
    if bool(ids) + is_filtered + is_all != 1:
        raise click.UsageError("select the jobs in one way: by their IDs, with --error and --key, or with --all")
    _validate(ids, error, key, state)
    return {"jobs": ids or None, "error": error, "key": key, "all": is_all}


def _conclude(count: int, ids: tuple[str, ...], yes: bool, kind: str, effect: str) -> int:
    """Print what is left to do. The exit status is 1 if a named job was not found."""
    missing = max(0, len(set(ids)) - count)
    if missing or not count:
        which = f" for {format_count(missing, 'ID')}" if missing else ""
        advise(f"no {kind} was found{which}; `nebula job list` shows the states of the jobs")
    if count and not yes:
        advise(f"nothing was changed; add --yes to {effect}", is_dry_run=True)
    return int(bool(missing))


def _announce(count: int, yes: bool, effect: str) -> None:
    if count:
        click.echo(f"{format_count(count, 'job')} {'' if yes else 'would be '}{printable(effect)}", err=True)


@click.command()
@selection_options
def retry(
    group: str, ids: tuple[str, ...], error: str | None, key: str | None, is_all: bool, yes: bool, brokers: BrokerList
) -> int:
    """Run waiting retries of the queue GROUP now. In a paused queue, they run when it is resumed.

    For dead letters, use `nebula job resend`.
    """
    selection = _selection(ids, error, key, is_all)
    with connect(brokers) as client, note_if_slow(SLOW):
        count = client.retry_jobs(group, dry_run=not yes, **selection)
    _announce(count, yes, "made due now")
    return _conclude(count, ids, yes, "stored retry", "run them")


def _parse_plan(_context: click.Context, _option: click.Parameter, text: str | None) -> dict[str, int] | None:
    if text is None:
        return None
    if not re.fullmatch(r"[^:,]+:[0-9]{1,18}(,[^:,]+:[0-9]{1,18})*", text):
        raise click.BadParameter("it must be the plan that this command prints without --yes")
    return {name: int(end) for name, end in (each.split(":") for each in text.split(","))}


@click.command()
@selection_options
@click.option(
    "--state",
    type=click.Choice(WAITING_STATES),
    help="Only jobs in this state. By default, IDs, --key and --error take both, and --all only retrying jobs.",
)
@click.option("--plan", "offsets", metavar="PLAN", callback=_parse_plan, help="Only the jobs of an earlier preview.")
def discard(
    group: str,
    ids: tuple[str, ...],
    error: str | None,
    key: str | None,
    is_all: bool,
    state: WaitingState | None,
    offsets: dict[str, int] | None,
    yes: bool,
    brokers: BrokerList,
) -> int:
    """Delete retrying or ready jobs of the queue GROUP. They never run again, and leave no dead letters.

    In a consumer group whose workers are stopped, this skips the named jobs, and no others.
    The exit status is 1 if selected jobs are left out.
    """
    from nebula.client import JobPlan

    selection = _selection(ids, error, key, is_all, state) | {"state": state}
    with connect(brokers) as client, note_if_slow(SLOW):
        plan = client.plan_discard(group, **selection) if offsets is None else JobPlan(offsets.pop(PLANNED, 0), offsets)
        count = plan.jobs
        if offsets is not None or (yes and count):
            count = client.discard_jobs(group, plan=plan, dry_run=not yes, **selection)
    _announce(count, yes, "discarded")
    if count < plan.jobs:
        others = format_count(plan.jobs - count, "other job")
        click.echo(f"{others} of the preview started or stopped waiting meanwhile", err=True)
    if plan.incomplete:
        advise(printable(plan.incomplete))
    status = _conclude(count, ids, yes, "job that can be discarded", "delete them for good")
    if not count and not ids and key is None and state is None:
        click.echo("only retrying jobs were selected; add --state ready for those that wait for a worker", err=True)
    if count and not yes and not ids and offsets is None:
        text = ",".join(f"{name}:{end}" for name, end in {PLANNED: plan.jobs, **plan.offsets}.items())
        advise(f"to leave later jobs alone, also add --plan {text}")
    return status or int(bool(plan.incomplete))


@click.command()
@selection_options
@all_groups_option
def resend(
    group: str,
    ids: tuple[str, ...],
    error: str | None,
    key: str | None,
    is_all: bool,
    all_groups: bool,
    yes: bool,
    brokers: BrokerList,
) -> int:
    """Send dead letters back to GROUP, from all dead letter topics. Fix the cause of the failures first.

    A queue gets them through its retry topic, and any other group through their own topics.
    If other groups read those, the command is refused without --all-groups.
    """
    selection = _selection(ids, error, key, is_all)
    with connect(brokers) as client, note_if_slow(SLOW):
        done = client.resend_jobs(group, all_groups=all_groups, dry_run=not yes, **selection)
    for topic, count in sorted(done.topics.items()):
        _announce(count, yes, f"sent back to {topic}, for all its groups" if all_groups else f"sent back to {group}")
    _announce(done.left, yes, "skipped, because the original record was deleted")
    return _conclude(sum(done.topics.values()) + done.left, ids, yes, "dead letter", "resend them")
