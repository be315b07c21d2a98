"""`nebula schedule create|status|list|cancel|reconcile`: scheduled records, which may recur."""

import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from nebula.cli.advice import advise
from nebula.cli.arguments import parse_header
from nebula.cli.celery_priorities import note_priority_topics
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import output_option, printable, show
from nebula.cli.record_lines import argument_bytes
from nebula.cli.terminal import TERMINAL
from nebula.client.core.producing.schedules import RuleOptions, due_ms_of_text, interval_of_text, schedule_times
from nebula.errors import ClientError, InvalidArgument, NotAuthorised
from nebula.errors.words import format_count
from nebula.operations.schedules import resume_deliveries
from nebula.records.schedules import MAX_ID_BYTES, schedule_topic, target_of

if TYPE_CHECKING:
    from nebula.client import NebulaClient

AT = "nebula.cli.commands.schedules:"
COMMANDS = {
    "create": (AT + "create", "Schedule a record once, by a cron expression, or at an interval."),
    "status": (AT + "status", "Show how many scheduled records are pending and late."),
    "list": (AT + "list_", "List the schedules of a topic that are due first."),
    "cancel": (AT + "cancel", "Cancel scheduled records."),
    "reconcile": (AT + "reconcile", "Resume deliveries after an interrupted restore or promotion."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def schedule() -> None:
    """Create, list and cancel scheduled records."""


def _format_time(when: datetime | None) -> str | None:
    return None if when is None else when.isoformat(timespec="milliseconds").replace("+00:00", "Z")


@click.command()
@click.argument("topic")
@click.argument("schedule_id", metavar="ID")
@click.option("-m", "--message", required=True, metavar="TEXT", help="The value of the record.")
@click.option("-k", "--key", help="The key of the record.")
@click.option("-H", "--header", "headers", multiple=True, metavar="NAME=VALUE", help="Add this header to the record.")
@click.option(
    "--at",
    metavar="TIME",
    help="The due time, or the start of --cron or --every: a delay such as 10m, @SECONDS, @MILLISECONDS, or a date.",
)
@click.option("--cron", metavar="EXPRESSION", help="Deliver the record whenever this cron expression matches.")
@click.option("--zone", metavar="NAME", help="The time zone of --cron, such as Europe/Berlin (UTC).")
@click.option("--every", metavar="INTERVAL", help="Deliver the record at this interval, such as 10m.")
@brokers_option
def create(
    topic: str,
    schedule_id: str,
    message: str,
    key: str | None,
    headers: tuple[str, ...],
    at: str | None,
    cron: str | None,
    zone: str | None,
    every: str | None,
    brokers: BrokerList,
) -> None:
    """Schedule a record for TOPIC. It replaces the pending schedule with this ID.

    If that has the same --cron and --zone, or the same --every, its due time stays.
    """
    if at is None and cron is None and every is None:
        raise click.UsageError("give the time of the delivery with --at, --cron or --every")
    pairs, now_ms = [parse_header(text) for text in headers], int(time.time() * 1000)
    try:
        start = (
            None if at is None else datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=due_ms_of_text(at, now_ms))
        )
        rule = RuleOptions(cron, zone, None if every is None else interval_of_text(every))
        schedule_times(start, schedule_id, rule, now_ms)
    except InvalidArgument as invalid:
        raise click.UsageError(printable(invalid.text)) from None
    with connect(brokers) as client:
        record = None if key is None else argument_bytes(key), argument_bytes(message)
        client.publish(topic, *record, headers=pairs, at=start, schedule_id=schedule_id, **rule._asdict())
    click.echo(f"scheduled in {topic}: {printable(schedule_id)}", err=True)


@click.command()
@click.argument("topic", required=False)
@brokers_option
@output_option
def status(topic: str | None, brokers: BrokerList, output: str) -> int:
    """Show how many scheduled records of TOPIC, or of each topic, are pending and late.

    The exit status is 1 if the delivery of a topic is failing, or its state is unknown.
    """
    with connect(brokers) as client:
        statuses = client.schedules(topic, limit=0)
    rows = [
        {
            "topic": each.topic,
            "state": each.state,
            "pending": each.pending,
            "due": each.due,
            "late_s": each.late_s,
            "next_at": _format_time(each.next_at),
            "error": each.error,
        }
        for each in statuses
    ]
    show(rows, output, "no topic has scheduled records")
    return int(any(each.state not in ("running", "paused") for each in statuses))


@click.command("list")
@click.argument("topic")
@click.option("--limit", type=click.IntRange(1, 1000), default=100, metavar="N", help="List at most N schedules (100).")
@click.option("--recurring", is_flag=True, help="List only the schedules that recur.")
@brokers_option
@output_option
def list_(topic: str, limit: int, recurring: bool, brokers: BrokerList, output: str) -> int:
    """List the pending schedules of TOPIC that are due first, with the rules of those that recur.

    This needs the permission to read TOPIC.
    """
    with connect(brokers) as client:
        (schedules,) = client.schedules(topic, limit=limit, recurring=recurring)
        note_priority_topics(client, topic)
    if schedules.pending is None:
        advise(f"the schedules of {topic} are {schedules.state}: {schedules.error or 'try again shortly'}")
        return 1
    rows: list[dict[str, Any]] = [
        {"id": each.id, "at": _format_time(each.at), "offset": each.offset} for each in schedules.next
    ]
    if output == "json" or any(each.cron or each.every for each in schedules.next):
        for row, each in zip(rows, schedules.next, strict=True):
            row |= {"cron": each.cron, "zone": each.zone, "every_s": each.every and each.every.total_seconds()}
    kind = "recurring schedule" if recurring else "schedule"
    show(rows, output, f"no {kind} can be listed" if schedules.pending else "no schedule is pending")
    if schedules.pending > len(rows) and (len(rows) == limit or not recurring):
        click.echo(f"{len(rows):,} of {format_count(schedules.pending, 'pending schedule')} listed", err=True)
    return 0


@click.command()
@click.argument("topic")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@brokers_option
def cancel(topic: str, ids: tuple[str, ...], brokers: BrokerList) -> None:
    """Cancel the schedules of TOPIC with these IDs, which discards their records and ends their recurrence.

    An unknown ID is not an error. Give a binary ID as `nebula schedule list` prints it.
    """
    with connect(brokers) as client:
        client.schedules(topic, limit=0)  # a mistyped topic fails without a wait
        for each in ids:
            if "\\" not in each or len(each.encode()) <= MAX_ID_BYTES:
                client.cancel_schedule(topic, each)
        if escaped := {printable(each) for each in ids if "\\" in each}:
            _cancel_escaped(client, topic, escaped)
    click.echo(f"cancelled in {topic}, if pending: {printable(', '.join(ids))}", err=True)


def _cancel_escaped(client: NebulaClient, topic: str, shown: set[str]) -> None:
    """Cancel the schedules whose IDs `list` prints like this. Its escapes are ambiguous, so the IDs are looked up."""
    name = schedule_topic(topic)
    try:
        keys = {each.key for each in client.consume(name, until_end=True) if printable(each.key) in shown}
    except NotAuthorised:
        click.echo("warning: backslashes are taken literally, because this user may not look up binary IDs", err=True)
        return
    for key in keys:
        client.publish(name, key, None)


def pending_counts(client: NebulaClient, topic: str | None = None) -> dict[str, int | None]:
    """The number of pending schedules of each topic that may have any; None where it is unknown."""
    targets = [
        target for name in client.topics(internal=True) if (target := target_of(name)) and topic in (None, target)
    ]
    counts: dict[str, int | None] = dict.fromkeys(targets)
    with suppress(ClientError):
        found = {each.topic: each.pending for each in client.schedules(topic, limit=0)} if targets else {}
        counts = {target: found.get(target, 0) for target in targets}
    return {target: count for target, count in counts.items() if count != 0}


@click.command()
@click.argument("topic")
@brokers_option
def reconcile(topic: str, brokers: BrokerList) -> None:
    """Compare the schedules of TOPIC with its records, so that each is delivered once, and resume the deliveries.

    A restore and a promotion do this themselves.
    Run it if `nebula schedule status` asks for it; otherwise it changes nothing.
    """
    with connect(brokers) as client:
        resume_deliveries(client, topic, TERMINAL)
    click.echo(f"the schedules of {topic} are reconciled", err=True)
