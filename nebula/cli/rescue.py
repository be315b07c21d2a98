"""`nebula log rescue`: publish a node's files to another cluster, when a majority's disks are lost."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from nebula.cli.cluster import brokers_option, connect
from nebula.cli.files import PartitionFiles, partitions
from nebula.cli.logs import DIRECTORY, UNDECIDED, judged_batches, judged_records
from nebula.cli.output import counted, show
from nebula.cli.progress import progress
from nebula.cluster.topics import INTERNAL

AT_ONCE = 5000
"""Records published before their answers are looked at."""


@click.command()
@DIRECTORY
@click.option("-t", "--topic", "topics", multiple=True, help="Only this topic; may be repeated.")
@click.option("--to", "target", metavar="TOPIC", help="Publish to this topic instead; for a single topic.")
@click.option("--undecided", is_flag=True, help="Also the records of transactions whose end is not in the files.")
@click.option("--yes", is_flag=True, help="Really do it; without it, say what would be published.")
@brokers_option
def rescue(
    directory: str, topics: tuple[str, ...], target: str | None, undecided: bool, yes: bool, brokers: Any
) -> None:
    """Publish the records in DIRECTORY (the --data-dir of a stopped node, or one partition's directory) to a running cluster.

    Every record keeps its topic, partition, order, key, headers and time. Offsets of groups and configs of topics are not
    copied: if a topic needs configs, create it with them first. Running this twice publishes every record twice.
    Records that were deleted, and those of aborted transactions, are left out.
    """
    found = [(place, files) for files in partitions(directory) if (place := _place(files.name)) is not None]
    found = [(place, files) for place, files in found if not topics or place[0] in topics]
    if not found:
        raise click.UsageError(f"{directory} holds no partition of {', '.join(topics) or 'a topic'}")
    if target is not None:
        if len({place[0] for place, _ in found}) > 1:
            raise click.UsageError(f"{directory} holds several topics: name one with --topic")
        found = [((target, place[1]), files) for place, files in found]
    wanted = ("", UNDECIDED) if undecided else ("",)
    states = [_states(files) for _, files in found]
    counts = [sum(each[state] for state in wanted) for each in states]
    for state, count in sum(states, Counter[str]()).items():
        if state not in wanted:
            more = ": the files do not say how they ended. --undecided publishes them" if state == UNDECIDED else ""
            click.echo(f"left out: {counted(count, 'record')} of {state} transactions{more}", err=True)
    with connect(brokers) as client:
        there = set(client.topics())
        if not yes:
            held = {topic: client.offsets(topic) for topic in there.intersection(place[0] for place, _ in found)}
            show([_row(held, *place, count) for (place, _), count in zip(found, counts, strict=True)], "table")
            click.echo("nothing was done; add --yes to publish these records", err=True)
            return
        for topic, last in dict(sorted(place for place, _ in found)).items():
            if topic not in there:
                client.create_topic(topic, last + 1)
            elif len(client.offsets(topic)) <= last:
                client.add_partitions(topic, last + 1)
        total = 0
        with progress("publishing", sum(counts), "records") as done:
            for place, files in found:
                for some in _some(files, wanted):
                    _publish(client, *place, some)
                    total += len(some)
                    done(len(some))
    click.echo(f"{counted(total, 'record')} of {counted(len(found), 'partition')} published", err=True)


def _place(name: str) -> tuple[str, int] | None:
    """Topic and partition; None for the cluster's own logs."""
    match = re.fullmatch(r"\d+-(.+)-(\d+)", name)
    return None if match is None or match[1] in INTERNAL else (match[1], int(match[2]))


def _states(files: PartitionFiles) -> Counter[str]:
    """How many records that are not deleted have each state."""
    start, found = files.start.log_start, Counter[str]()
    for _file, batch, state in judged_batches(files, start):
        found[state] += min(batch.header.count, batch.end.offset - start)
    return found


def _row(held: dict[str, dict[int, tuple[int, int]]], topic: str, partition: int, count: int) -> dict[str, Any]:
    first, end = held.get(topic, {}).get(partition, (0, 0))
    return {"topic": topic, "partition": partition, "records": count, "in_the_cluster_already": end - first}


def _some(files: PartitionFiles, wanted: tuple[str, ...]) -> Iterator[list[Any]]:
    some: list[Any] = []
    for record, state in judged_records(files, files.start.log_start):
        if state in wanted:
            some.append(record)
        if len(some) == AT_ONCE:
            yield some
            some = []
    yield some


def _publish(client: Any, topic: str, partition: int, records: list[Any]) -> None:
    """In order, and all acknowledged when it returns."""
    from nebula.client.core.values import KeptTime

    sent = [
        client.publish_later(
            topic,
            each.key,
            each.value,
            partition=partition,
            headers=each.headers,
            timestamp_ms=KeptTime(each.timestamp),
        )
        for each in records
    ]
    for future in sent:
        future.result()
