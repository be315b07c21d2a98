"""`nebula job list|describe|retry|discard|resend`: the unfinished jobs of a group."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from nebula.cli import names
from nebula.cli.advice import with_cluster
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.doctor.restricted_queues import describe_restrictions
from nebula.cli.output import note_if_slow, output_option, printable, show, show_one
from nebula.errors.words import format_count
from nebula.records.job_selection import LISTED_STATES, JobSelection, ListedState

if TYPE_CHECKING:
    from nebula.client import JobInfo, JobPage

F = TypeVar("F", bound=Callable[..., Any])
AT = "nebula.cli.commands.jobs:"
COMMANDS = {
    "list": (AT + "list_", "List a group's running, retrying, dead and ready jobs, summed up by error."),
    "describe": (AT + "describe", "Show a job's record, attempts, last error and next attempt."),
    "retry": (AT + "retry", "Run waiting retries now."),
    "discard": (AT + "discard", "Delete waiting retries, or skip jobs of a consumer group."),
    "resend": (AT + "resend", "Send dead letters back to their group."),
}
VALUE_COLUMNS, ERROR_COLUMNS = 30, 60
HIDDEN = "errors and records are left out: they need read on the topic, and the node setting console_values"
SLOW = "still working; after an interruption, the command can be repeated"

group_argument = click.argument("group", shell_complete=names.groups)
error_option = click.option(
    "--error", metavar="TEXT", help="Only jobs whose last error contains TEXT. With a leading =, it is the whole error."
)
all_groups_option = click.option(
    "--all-groups", is_flag=True, help="Publish to the original topics, even if other groups get the records again."
)


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def job() -> None:
    """List and steer a queue's jobs, retries and dead letters.

    `nebula group pause` pauses a whole queue, and `nebula group alter` limits its rate or its running jobs.
    """


def _validate(ids: tuple[str, ...], error: str | None) -> None:
    try:
        JobSelection.parse(ids or None, error)
    except ValueError as invalid:
        raise click.UsageError(printable(invalid)) from None


def _fields(found: JobInfo) -> dict[str, Any]:
    due = found.next_attempt and f"{found.next_attempt:%Y-%m-%dT%H:%M:%SZ}"
    return {"id": found.id, "state": found.state, "attempts": found.attempts, "next_attempt": due}


def _shortened(text: str | None, columns: int) -> str | None:
    shown = text and printable(text)
    return shown if shown is None or len(shown) <= columns else shown[: columns - 3] + "..."


@click.command("list")
@group_argument
@click.option("--state", type=click.Choice(LISTED_STATES), help="Only jobs in this state.")
@error_option
@click.option("--limit", type=click.IntRange(0, 100_000), default=20, metavar="N", help="List at most N jobs (20).")
@click.option("--cursor", metavar="CURSOR", help="Continue an earlier list, which has named this cursor.")
@brokers_option
@output_option
def list_(
    group: str,
    state: ListedState | None,
    error: str | None,
    limit: int,
    cursor: str | None,
    brokers: BrokerList,
    output: str,
) -> int:
    """List the unfinished jobs of GROUP, after their sums by state and by error.

    Errors and values need the permission to read the topic. The exit status is 1 if jobs may be missing.
    """
    _validate((), error)
    with connect(brokers) as client:
        page = client.list_jobs(group, state=state, error=error, limit=limit, cursor=cursor)
        restrictions = describe_restrictions(client, group) if output == "table" and cursor is None else []
    if output == "json":
        jobs = [
            _fields(each) | {"worker": each.worker, "preview": each.preview, "error": each.error} for each in page.jobs
        ]
        show_one(page._asdict() | {"jobs": jobs, "errors": [each._asdict() for each in page.errors]}, output)
    else:
        if cursor is None:
            _show_sums(group, page, restrictions or [])
        if limit:
            _show_jobs(page)
    if any(each.hidden for each in page.jobs):
        click.echo(HIDDEN, err=True)
    if page.incomplete:
        click.echo(printable(page.incomplete), err=True)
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


def _show_jobs(page: JobPage) -> None:
    rows = [
        _fields(each)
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
    _validate((job_id,), None)
    with connect(brokers) as client:
        found = client.describe_job(group, job_id)
    if found is None:
        raise click.ClickException(f"{printable(group)} has no unfinished job {job_id}")
    row, record = _fields(found) | {"worker": found.worker, "error": found.error}, found.record
    if record is None:
        click.echo(HIDDEN, err=True)
    else:
        headers = [f"{name}={printable(value or b'')}" for name, value in record.headers] or None
        row |= {"timestamp": record.timestamp, "key": record.key, "value": record.value}
        row["headers"] = record.headers if output == "json" else headers
    show_one(row | {"traceback": found.traceback} if output == "json" else row, output)
    if found.traceback and output != "json":
        click.echo("\n".join(["", *map(printable, found.traceback.splitlines())]))


def selection_options(command: F) -> F:
    """The parameters `group`, `ids`, `error`, `is_all`, `yes` and `brokers`."""
    for decorator in (
        brokers_option,
        click.option("--yes", is_flag=True, help="Change the jobs. Without --yes, only count them."),
        click.option("--all", "is_all", is_flag=True, help="Select all jobs."),
        error_option,
        click.argument("ids", metavar="[JOB]...", nargs=-1),
        group_argument,
    ):
        command = decorator(command)
    return command


def _selection(ids: tuple[str, ...], error: str | None, is_all: bool, yes: bool) -> dict[str, Any]:
    """The arguments of the client's methods."""
    if bool(ids) + (error is not None) + is_all != 1:
        raise click.UsageError("select the jobs in one way: by their IDs, with --error, or with --all")
    _validate(ids, error)
    return {"jobs": ids or None, "error": error, "all": is_all, "dry_run": not yes}


def _conclude(count: int, ids: tuple[str, ...], yes: bool, kind: str, effect: str) -> int:
    """Print what is left to do. The exit status is 1 if a named job was not found."""
    missing = max(0, len(set(ids)) - count)
    if missing or not count:
        which = f" for {format_count(missing, 'ID')}" if missing else ""
        click.echo(f"no {kind} was found{which}; `nebula job list` shows the states of the jobs", err=True)
    if count and not yes:
        click.echo(f"nothing was changed; add --yes to {effect}", err=True)
    return int(bool(missing))


def _announce(count: int, yes: bool, effect: str) -> None:
    if count:
        click.echo(f"{format_count(count, 'job')} {'' if yes else 'would be '}{printable(effect)}", err=True)


@click.command()
@selection_options
def retry(group: str, ids: tuple[str, ...], error: str | None, is_all: bool, yes: bool, brokers: BrokerList) -> int:
    """Run waiting retries of the queue GROUP now. In a paused queue, they run when it is resumed.

    For dead letters, use `nebula job resend`.
    """
    selection = _selection(ids, error, is_all, yes)
    with connect(brokers) as client, note_if_slow(SLOW):
        count = client.retry_jobs(group, **selection)
    _announce(count, yes, "made due now")
    return _conclude(count, ids, yes, "stored retry", "run them")


@click.command()
@selection_options
def discard(group: str, ids: tuple[str, ...], error: str | None, is_all: bool, yes: bool, brokers: BrokerList) -> int:
    """Delete waiting retries of the queue GROUP. Their jobs never run again, and leave no dead letters.

    In a consumer group whose workers are stopped, this skips the named jobs, and no others.
    """
    selection = _selection(ids, error, is_all, yes)
    with connect(brokers) as client, note_if_slow(SLOW):
        count = client.discard_jobs(group, **selection)
    _announce(count, yes, "discarded")
    return _conclude(count, ids, yes, "job that can be discarded", "delete them for good")


@click.command()
@selection_options
@all_groups_option
def resend(
    group: str, ids: tuple[str, ...], error: str | None, is_all: bool, all_groups: bool, yes: bool, brokers: BrokerList
) -> int:
    """Send dead letters back to GROUP, from all dead letter topics. Fix the cause of the failures first.

    A queue gets them through its retry topic, and any other group through their own topics.
    If other groups read those, the command is refused without --all-groups.
    """
    selection = _selection(ids, error, is_all, yes)
    with connect(brokers) as client, note_if_slow(SLOW):
        done = client.resend_jobs(group, all_groups=all_groups, **selection)
    for topic, count in sorted(done.topics.items()):
        _announce(count, yes, f"sent back to {topic}, for all its groups" if all_groups else f"sent back to {group}")
    _announce(done.left, yes, "skipped, because the original record was deleted")
    return _conclude(sum(done.topics.values()) + done.left, ids, yes, "dead letter", "resend them")
