"""`nebula topic produce`: publishes lines of text as records."""

import os
import shlex
from collections.abc import Callable, Iterable
from functools import cache, partial
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from nebula.cli import names
from nebula.cli.arguments import parse_header, unescape
from nebula.cli.cluster import BrokerList, brokers_option, connect, parse_partition
from nebula.cli.csv_records import csv_records
from nebula.cli.output import format_count, progress
from nebula.cli.record_ids import id_finder
from nebula.cli.record_lines import (
    NumberedRecords,
    argument_bytes,
    json_records,
    lines_of,
    size_of,
    text_records,
    unless_json_document,
    without_ends,
    would_wait,
)

if TYPE_CHECKING:
    from nebula.cli.record_import import RecordImport


class RecordsFile(click.File):
    """A file of records. If it does not exist, the argument was probably meant as a record."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and value != "-" and not os.path.exists(value):
            self.fail(f"there is no file {value!r}. To publish this text: -m {shlex.quote(value)}", param, ctx)
        return super().convert(value, param, ctx)


@click.command()
@click.argument("topic", shell_complete=names.topics)
@click.argument("file", type=RecordsFile("rb"), default="-")
@click.option(
    "-m",
    "--message",
    "messages",
    multiple=True,
    help="Publish this text as one record, instead of a file; may be repeated.",
)
@click.option(
    "-J", "--json", "as_json", is_flag=True, help="Read each line as a JSON record, in the format of `consume -J`."
)
@click.option(
    "--csv",
    "as_csv",
    is_flag=True,
    help="Read FILE as CSV with a header row. "
    "Columns named value, key, headers, timestamp and partition are those fields, as with -J, "
    "and so are the columns of Nebula's own exports. "
    "With any other column, or without value, each row is published as JSON.",
)
@click.option(
    "--whole-rows", is_flag=True, help="With --csv: publish each row as JSON even if its columns are a record's fields."
)
@click.option(
    "-K",
    "--key-delimiter",
    help="Separator between the key and the value in each line. Without it, records have no key.",
)
@click.option("-k", "--key", help="Use this key for every record.")
@click.option(
    "-p", "--partition", type=click.IntRange(0, (1 << 31) - 1), help="Publish to this partition, regardless of the key."
)
@click.option("-H", "--header", "headers", multiple=True, metavar="NAME=VALUE", help="Add this header to every record.")
@click.option(
    "--id",
    "common_id",
    metavar="ID",
    help="Store the input once, even if the command is repeated. "
    "A single -m gets this ID, and otherwise each record gets ID/LINE_NUMBER.",
)
@click.option("--id-header", metavar="NAME", help="Store each record once, by the ID in its header NAME.")
@click.option("-z", "--compression", type=click.Choice(["gzip", "snappy", "lz4", "zstd"]), help="Compress the records.")
@click.option(
    "-Z",
    "--null",
    is_flag=True,
    help="Publish empty values as null (tombstones), which deletes their keys in a compacted topic.",
)
@click.option(
    "--by-key", is_flag=True, help="With -J or --csv: partition by key, and ignore the partitions in the input."
)
@brokers_option
def produce(
    topic: str,
    file: BinaryIO,
    messages: tuple[str, ...],
    as_json: bool,
    as_csv: bool,
    whole_rows: bool,
    key_delimiter: str | None,
    key: str | None,
    partition: int | None,
    headers: tuple[str, ...],
    common_id: str | None,
    id_header: str | None,
    compression: str | None,
    null: bool,
    by_key: bool,
    brokers: BrokerList,
) -> None:
    """Publish each line of FILE (default: standard input) to TOPIC. Exits once a quorum has all records on disk.

    A regular file is checked completely before its first record is published. A pipe is published as it arrives.
    A file that ends with .gz, .bz2, .xz or .zst is decompressed.

    With -J, records keep the timestamp and partition given in their lines,
    so `consume -J` piped into `produce -J` copies a topic.
    """
    if as_csv and (as_json or key_delimiter or key is not None or headers):
        raise click.UsageError("with --csv, the columns define each record: omit -J, -K, -k and -H")
    if as_json and (key_delimiter or key is not None or headers or null):
        raise click.UsageError("with -J, each line defines its whole record: omit -K, -k, -H and -Z")
    if whole_rows and not as_csv:
        raise click.UsageError("--whole-rows applies to CSV files: add --csv")
    find_id = id_finder(common_id, id_header, len(messages) == 1)
    delimiter = argument_bytes(unescape(key_delimiter)) if key_delimiter else None
    fixed_key, pairs = None if key is None else argument_bytes(key), list(map(parse_header, headers))
    notify = cache(partial(click.echo, err=True))  # a file is read twice

    def records(lines: Iterable[bytes]) -> NumberedRecords:
        if as_csv:
            return csv_records(lines, notify, null, whole_rows)
        if not messages and not file.isatty():
            lines = unless_json_document(lines)
        if as_json:
            return json_records(lines, notify)
        return text_records(lines if messages else without_ends(lines), delimiter, fixed_key, null, tuple(pairs))

    if not messages and file.isatty():
        notify("enter one record per line; press Ctrl-D to finish")
    elif not as_csv and not as_json and ".csv" in PurePath(str(getattr(file, "name", "")).lower()).suffixes:
        notify("each line is published unchanged, including the first; add --csv to read the file as CSV")
    from nebula.cli.record_import import RecordImport

    with connect(brokers, compression=compression) as client:
        topic, partition = parse_partition(client, topic, partition)
        importer = RecordImport(client, topic, partition, by_key, compression, find_id)
        if messages:
            for batch in list(importer.batches(records(map(argument_bytes, messages)))):
                importer.publish(batch)
        elif size_of(file):
            _publish_file(importer, file, records)
        else:
            for batch in importer.batches(records(lines_of(file)), partial(would_wait, file)):
                importer.publish(batch)
    _report(importer, topic, notify)


def _report(importer: RecordImport, topic: str, notify: Callable[[str], object]) -> None:
    where = " (partition {partition}, offset {offset})".format(**importer.last_result) if importer.count == 1 else ""
    notify(f"{format_count(importer.count, 'record')} published to {topic}{where}")
    if importer.duplicates:
        notify(f"{importer.duplicates:,} of them had a known ID, so nothing was stored again")
    if importer.is_new_topic and importer.count:
        notify(f"the topic {topic} did not exist, and was created")


def _publish_file(
    importer: RecordImport, file: BinaryIO, records: Callable[[Iterable[bytes]], NumberedRecords]
) -> None:
    """Read a regular file twice: to check all its records, and then to publish them."""
    start = file.tell()
    for activity in "checking", "publishing":
        position = file.seek(start)
        with progress(activity, size_of(file) - start, "B") as on_progress:
            for batch in importer.batches(records(lines_of(file))):
                if activity == "publishing":
                    importer.publish(batch)
                previous, position = position, file.tell()
                on_progress(position - previous)
