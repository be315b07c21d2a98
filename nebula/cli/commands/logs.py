"""`nebula log ls|verify|dump|rescue`: reads a node's files. Nothing is changed, so the node may be running."""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import click

from nebula.broker.disk.offline import (
    ABORTED,
    CONTROLLER,
    UNDECIDED,
    PartitionFiles,
    batch_bytes,
    classified_records,
    find_partitions,
    journal_notice,
)
from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, printable, progress, show
from nebula.cli.running import UNHEALTHY
from nebula.model import InvalidBatch
from nebula.records.lines import as_text

AT = "nebula.cli.commands.logs:"
COMMANDS = {
    "ls": (AT + "ls", "List the partitions of a node."),
    "verify": (AT + "verify", "Check every byte for corruption."),
    "dump": (AT + "dump", "Print the records of a partition."),
    "rescue": (AT + "rescue", "Publish a node's records to another cluster."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def log() -> None:
    """Inspect the data files of a running or stopped node."""


DIRECTORY = click.argument("directory", type=click.Path(exists=True, file_okay=False))


@click.command("ls")
@DIRECTORY
@output_option
def ls(directory: str, output: str) -> None:
    """List the partitions in DIRECTORY (a node's --data-dir, or one partition's directory)."""
    show([_summary(files) for files in _partitions(directory)], output)


def _partitions(directory: str) -> list[PartitionFiles]:
    partitions = find_partitions(directory)
    _mention_journal(partitions)
    return partitions


def _mention_journal(partitions: Iterable[PartitionFiles]) -> None:
    if notice := journal_notice(partitions):
        advise(notice)


def _summary(files: PartitionFiles) -> dict[str, Any]:
    batches = sum(1 for _ in files.batches(check=False))
    return {
        "partition": files.name,
        "start": files.start.position.offset,
        "end": files.end.offset,
        "term": files.end.term,
        "batches": batches,
        "segments": len(files.bases),
        "disk_bytes": files.size(),
        "state": _state(files),
    }


def _state(files: PartitionFiles) -> str:
    if files.corruptions:
        return "DAMAGED"
    if files.quarantined:
        return "waits for repair"
    return "waits for replay" if files.needs_replay else "ok"


@click.command()
@DIRECTORY
@output_option
def verify(directory: str, output: str) -> int:
    """Verify every byte of the partitions in DIRECTORY. Exits with status 10 if any data is corrupt.

    An incomplete batch at the end of a log is not corruption: a crash can leave one, and the next start removes it.
    """
    rows, is_corrupt = [], False
    partitions = _partitions(directory)
    total = sum(files.size() for files in partitions)
    with progress("verifying", total, "B") as done:
        for files in partitions:
            for _file, batch in files.batches(check=True):
                done(batch.header.size)
            is_corrupt = is_corrupt or bool(files.corruptions)
            rows.append(_verification_row(files))
    show(rows, output)
    return UNHEALTHY if is_corrupt else 0


def _verification_row(files: PartitionFiles) -> dict[str, Any]:
    where = "; ".join(
        f"{corruption.segment} at byte {corruption.at}, after {corruption.position}: {corruption.why}"
        for corruption in files.corruptions
    )
    return {"partition": files.name, "end": str(files.end), "state": _state(files), "where": where or None}


@click.command()
@DIRECTORY
@click.option("--offset", default=0, type=click.IntRange(0), help="Start at this offset.")
@click.option("-n", "--count", type=click.IntRange(1), help="Maximum number to print.")
@click.option("--batches", is_flag=True, help="Print batches as stored, including control batches, instead of records.")
@output_option
def dump(directory: str, offset: int, count: int | None, batches: bool, output: str) -> None:
    """Print the records in one partition's DIRECTORY, one per line.

    Records that consumers do not receive are marked as deleted, aborted,
    or undecided (their transaction has no end marker in the log).
    """
    partitions = _partitions(directory)
    if len(partitions) != 1:
        names = ", ".join(files.name for files in partitions[:8])
        raise click.UsageError(f"{directory} contains {len(partitions)} partitions; specify one of them ({names} ...)")
    rows = _batches(partitions[0], offset) if batches else _records(partitions[0], offset)
    for number, row in enumerate(rows, 1):
        if output == "json":
            click.echo(json.dumps(row))
        else:
            click.echo("  ".join(f"{name}={printable(value)}" for name, value in row.items() if value is not None))
        if number == count:
            return


def _batches(files: PartitionFiles, first: int) -> Iterator[dict[str, Any]]:
    from nebula.records.control import ends_transaction, read_end

    for file, batch in files.batches(check=False, first=first):
        _, end, at, header = batch
        if end.offset <= first and not (header.is_term_marker and end.offset >= first):
            continue
        extra = {}
        if ends_transaction(header):
            with suppress(InvalidBatch):  # batches are listed unchecked
                extra["transaction"] = "committed" if read_end(batch_bytes(file, batch)).committed else ABORTED
        yield {
            "base_offset": header.base_offset,
            "end": str(end),
            "at": at,
            "bytes": header.size,
            "records": header.count,
            "kind": "marker" if header.is_term_marker else "control" if header.is_control else "data",
            "codec": header.codec,
            "producer_id": header.producer_id if header.producer_id >= 0 else None,
            "sequence": header.base_sequence if header.producer_id >= 0 else None,
            "time": _format_time(header.max_timestamp),
            **extra,
        }


def _records(files: PartitionFiles, first: int) -> Iterator[dict[str, Any]]:
    from nebula.cluster.commands import describe_command

    is_controller_log = files.name.startswith(CONTROLLER)  # its raw records contain password verifiers
    for record, state in classified_records(files, first):
        value = describe_command(bytes(record.value or b"")) if is_controller_log else as_text(record.value)
        yield {
            "offset": record.offset,
            **({"state": state} if state else {}),
            "time": _format_time(record.timestamp),
            "key": as_text(record.key),
            "value": value,
            "headers": [[name, as_text(data)] for name, data in record.headers] or None,
        }


def _format_time(timestamp_ms: int) -> str | None:
    if timestamp_ms < 0:
        return None
    try:
        return datetime.fromtimestamp(timestamp_ms / 1000, UTC).isoformat(timespec="milliseconds")
    except OverflowError, ValueError, OSError:
        return str(timestamp_ms)


# `nebula log rescue`: publish a node's files to another cluster, when a majority's disks are lost.


@click.command()
@DIRECTORY
@click.option(
    "-t", "--topic", "topics", multiple=True, help="Only this topic, without users, ACLs and quotas; may be repeated."
)
@click.option("--to", "target", metavar="TOPIC", help="Publish to this topic instead. Requires a single source topic.")
@click.option(
    "--undecided", is_flag=True, help="Include the records of transactions that have no end marker in the files."
)
@click.option(
    "-c",
    "--config",
    "configs",
    multiple=True,
    metavar="NAME=VALUE",
    help="Set a config of the topics, also of existing ones.",
)
@click.option("--yes", is_flag=True, help="Publish the records. Without --yes, only show what would be published.")
@brokers_option
def rescue(
    directory: str,
    topics: tuple[str, ...],
    target: str | None,
    undecided: bool,
    configs: tuple[str, ...],
    yes: bool,
    brokers: BrokerList,
) -> None:
    """Publish the records in DIRECTORY (the --data-dir of a stopped node,
    or one partition's directory) to a running cluster.

    Every record keeps its topic, partition, order, key, headers and timestamp, and gets a new offset. Records that were
    deleted, and those of aborted transactions, are skipped. Topics are created with their configs and partition counts.
    Groups, users, ACLs and quotas are restored if DIRECTORY contains them. A rerun skips the records that the
    cluster still has. A partition is skipped if its records would be repeated, reordered or changed. The exit
    status is 1 then, and if DIRECTORY lacks records or positions.
    """
    from nebula.backup.catalog import BackupFailed
    from nebula.backup.checking import join_abridged
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.rescue import Rescue
    from nebula.backup.survivor import Survivor
    from nebula.cli.arguments import parse_configs

    procedure = Rescue(Survivor(directory), topics, target, undecided, parse_configs(configs, click.ClickException))
    names = {tp.topic for tp, _files in procedure.partitions}
    absent = [name for name in topics if name not in names]
    if absent or not names:
        raise click.UsageError(f"{directory} contains no partition of {', '.join(absent) or 'a topic'}")
    if target is not None and len(names) > 1:
        raise click.UsageError(f"{directory} contains several topics; select one with --topic")
    _mention_journal(files for _tp, files in procedure.partitions)
    with connect(brokers) as client:
        cluster = ClusterAccess(client)
        procedure.plan(cluster)
        for state, count in procedure.left_out.items():
            more = (
                ": the files do not contain their outcome. Add --undecided to publish them"
                if state == UNDECIDED
                else ""
            )
            click.echo(f"skipped: {format_count(count, 'record')} of {state} transactions{more}", err=True)
        for note in procedure.notes:
            advise(printable(note))
        if not yes:
            rows = zip(procedure.partitions, procedure.counts, strict=True)
            show(
                [_rescue_row(*procedure.into(tp), count, procedure.present(tp)) for (tp, _files), count in rows],
                "table",
            )
            for each in procedure.missing:
                advise(printable(f"will not be rescued: {each}"))
            advise("nothing was changed; add --yes to publish these records", is_dry_run=True)
            return
        with progress("publishing", sum(procedure.counts), "records") as done:
            procedure.run(cluster, done)
    for note in procedure.notes:
        advise(printable(note))
    if procedure.skipped:
        click.echo(f"skipped: {format_count(procedure.skipped, 'record')} that the cluster had already", err=True)
    records = format_count(procedure.published, "record")
    click.echo(f"{records} of {format_count(len(procedure.counts), 'partition')} published", err=True)
    if procedure.missing:
        raise BackupFailed(f"everything is rescued, except for {join_abridged(list(procedure.missing))}")


def _rescue_row(topic: str, partition: int, count: int, present: int | None) -> dict[str, Any]:
    already = "unknown" if present is None else present
    return {"topic": topic, "partition": partition, "records": count, "in_the_cluster_already": already}
