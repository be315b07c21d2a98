"""`nebula mirror create|status|promote|delete`: follow another cluster with the same offsets, and take over from it."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any

import click

from nebula.cli.cluster import brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import counted, output_option, printable, show, show_one, table
from nebula.errors.client import ClientError

AT = "nebula.cli.mirror:"
COMMANDS = {
    "create": (AT + "create", "Start mirroring a cluster from the nodes' sources file."),
    "status": (AT + "status", "Show lag, errors, and what a promotion would wait for."),
    "promote": (AT + "promote", "Stop following, and open the topics to producers."),
    "delete": (AT + "delete", "Delete a mirror, and keep its topics."),
}
ALIASES = {"list": "status", "ls": "status", "describe": "status", "add": "create", "rm": "delete", "remove": "delete"}
POLL_S = 0.5


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def mirror() -> None:
    """Follow a Kafka or Nebula cluster with the same offsets, and take over from it."""


def _mirrors(client: Any, name: str | None = None) -> list[dict[str, Any]]:
    """The status of one mirror, or of all. :raises ClickException: there is no such mirror, or the cluster refuses."""
    report = client.report("mirrors")
    if report is None:
        raise click.ClickException("this cluster is not Nebula. Pass the address of the cluster that follows, with -b")
    if "error" in report:
        is_older = report["error"]["code"] == "NEB-2401"
        raise click.ClickException(
            "this node runs a release without mirrors. Upgrade it first" if is_older else report["error"]["text"]
        )
    found = [each for each in report["mirrors"] if name in (None, each["name"])]
    if name is not None and not found:
        known = ", ".join(each["name"] for each in report["mirrors"]) or "none"
        raise click.ClickException(f"there is no mirror {name!r}. The mirrors are: {known}")
    return found


def _order(client: Any, order: str, **fields: Any) -> None:
    """Send an order to the first node that can be reached. All of them can be repeated."""
    nodes = sorted(client.nodes(), key=lambda node: not node.running)
    for node in nodes:
        try:
            return client.order(node.id, f"mirror-{order}", json.dumps(fields))  # type: ignore[no-any-return]
        except ClientError as failed:
            if failed.kafka_code is not None:
                raise click.ClickException(failed.text) from None
            if node is nodes[-1]:
                raise


@click.command()
@click.argument("name")
@click.option(
    "--topics", default=".*", show_default=True, metavar="REGEX", help="The topics to follow, by their whole names."
)
@click.option(
    "--groups",
    default=".*",
    show_default=True,
    metavar="REGEX",
    help="The groups whose offsets are copied; '' for none.",
)
@click.option("--access", is_flag=True, help="Also copy ACLs and quotas.")
@brokers_option
def create(name: str, topics: str, groups: str, access: bool, brokers: Any) -> None:
    """Follow the source NAME of the nodes' --sources-file. Run it again to change the options.

    Consumers can read mirrored topics, and producers are refused until `nebula mirror promote`. An existing topic is adopted if the source
    continues its records.
    """
    with connect(brokers) as client:
        _mirrors(client)
        _order(client, "create", name=name, topics=topics, groups=groups, access=access)
    click.echo(f"following {name}; `nebula mirror status {name}` shows the progress", err=True)


@click.command()
@click.argument("name", required=False)
@click.option("--partitions", is_flag=True, help="Show a row for each partition instead of each topic.")
@brokers_option
@output_option
def status(name: str | None, partitions: bool, brokers: Any, output: str) -> None:
    """List the mirrors, or show the topics of the mirror NAME, its errors, and what a promotion would wait for."""
    with connect(brokers) as client:
        found = _mirrors(client, name)
    if name is None:
        columns = ("name", "state", "topics", "lag_records", "lag_seconds", "contact_seconds", "error")
        rows = found if output == "json" else [{column: each[column] for column in columns} for each in found]
        show(rows, output, "no mirrors; `nebula mirror create` starts one")
    elif output == "json":
        show_one(found[0], output)
    else:
        click.echo("\n".join(_description(found[0], partitions)))


def _description(found: dict[str, Any], partitions: bool) -> Iterator[str]:
    if found["state"] == "promoted":
        yield f"{found['name']} is promoted: its topics are ordinary ones"
        return
    contact = "none yet" if found["contact_seconds"] is None else f"{found['contact_seconds']:.0f} s ago"
    yield f"{found['name']} is {counted(found['lag_records'], 'record')} behind; last contact: {contact}"
    rows = found["partitions"] if partitions else _by_topic(found["partitions"])
    yield from table(rows) if rows else [f"no topic is mirrored yet; the pattern is {found['topics']!r}"]
    yield from (f"note: {printable(note)}" for note in found["notes"])
    if found["error"]:
        yield f"error: {printable(found['error'])}"
    elif found["obstacles"]:
        yield from (f"promotion would wait: {printable(obstacle)}" for obstacle in found["obstacles"])
    else:
        yield "ready for promotion"


def _by_topic(partitions: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """A row for each topic, with the state of its worst partition."""
    topics: dict[str, list[dict[str, Any]]] = {}
    for row in partitions:
        topics.setdefault(row["topic"], []).append(row)
    rows = []
    for topic, own in topics.items():
        worst = max(own, key=lambda row: ("copying", "checking", "failing", "stopped").index(row["state"]))
        rows.append(
            {
                "topic": topic,
                "partitions": len(own),
                "state": worst["state"],
                "lag_records": sum(row["lag_records"] or 0 for row in own),
                "lag_seconds": max(row["lag_seconds"] or 0.0 for row in own),
                "skipped_records": sum(row["skipped_records"] for row in own),
                "reason": worst["reason"] and f"partition {worst['partition']}: {worst['reason']}",
            }
        )
    return rows


def _last_known_lag(found: dict[str, Any]) -> str:
    unknown = sum(row["lag_records"] is None for row in found["partitions"])
    text = f"last known lag: {counted(found['lag_records'], 'record')}, {found['lag_seconds']:.0f} s"
    return f"{text}; unknown for {counted(unknown, 'partition')}" if unknown else text


@click.command()
@click.argument("name")
@click.option(
    "--now", is_flag=True, help="Do not wait for the source. Records that are not copied yet remain only at the source."
)
@click.option(
    "--wait",
    type=click.FloatRange(min=0),
    default=300,
    show_default=True,
    metavar="SECONDS",
    help="Timeout in seconds.",
)
@brokers_option
def promote(name: str, now: bool, wait: float, brokers: Any) -> None:
    """Make the topics of the mirror NAME ordinary ones. First stop the source's producers and consumers.

    The command waits until everything is copied, the source has had no new records for five seconds, no transaction is open there, and
    its groups have no members. If it gives up or is interrupted, the mirror keeps running.
    """
    with connect(brokers) as client:
        (found,) = _mirrors(client, name)
        if found["state"] == "promoted":
            click.echo(f"{name} is already promoted", err=True)
        elif now:
            _order(client, "promote", name=name, now=True)
            click.echo(
                f"promoted {name} without waiting: {_topics(found)} open to producers; {_last_known_lag(found)}",
                err=True,
            )
        else:
            topics = _topics(_promote_when_ready(client, found, wait))
            click.echo(
                f"promoted {name}: {topics} open to producers. Start the clients with this cluster's address", err=True
            )


def _promote_when_ready(client: Any, found: dict[str, Any], wait: float) -> dict[str, Any]:
    """Repeat the request for a promotion until it is done. Return the last status before it. :raises ClickException: time is over."""
    name = found["name"]
    deadline = time.monotonic() + wait
    shown: list[str] = []
    _order(client, "promote", name=name)
    try:
        while time.monotonic() < deadline:
            for obstacle in found["obstacles"]:
                if obstacle not in shown:
                    click.echo(f"waiting: {printable(obstacle)}", err=True)
            shown = found["obstacles"]
            time.sleep(POLL_S)
            (latest,) = _mirrors(client, name)
            if latest["state"] == "promoted":
                return found
            found = latest
            _order(client, "promote", name=name, again=True)
    except KeyboardInterrupt:
        _order(client, "promote", name=name, withdraw=True)
        raise
    _order(client, "promote", name=name, withdraw=True)
    if _mirrors(client, name)[0]["state"] == "promoted":
        return found
    why = "; ".join(found["obstacles"]) or "the last check has not finished"
    raise click.ClickException(f"{name} is not promoted after {wait:g} s: {why}. Run the command again, or add --now")


def _topics(found: dict[str, Any]) -> str:
    return counted(len({row["topic"] for row in found["partitions"]}), "topic")


@click.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Delete the mirror. Without --yes, only show what would be done.")
@brokers_option
def delete(name: str, yes: bool, brokers: Any) -> None:
    """Stop and delete the mirror NAME. Its topics keep their records, and become ordinary ones."""
    with connect(brokers) as client:
        (found,) = _mirrors(client, name)
        if yes:
            _order(client, "delete", name=name)
    opened = f"; {_topics(found)} {'now' if yes else 'then'} open to producers" if found["partitions"] else ""
    click.echo(
        f"deleted mirror {name}{opened}" if yes else f"would delete mirror {name}{opened}; add --yes to do it", err=True
    )
