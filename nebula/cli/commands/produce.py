"""`nebula topic produce`: publishes lines of text as records."""

from __future__ import annotations

import io
import os
import shlex
from functools import partial
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from nebula.cli import names
from nebula.cli.arguments import parse_header, unescape
from nebula.cli.cluster import BrokerList, brokers_option, connect, parse_partition
from nebula.cli.csv_records import csv_as_json_lines
from nebula.cli.output import format_count, printable, progress
from nebula.cli.record_lines import (
    JsonPublisher,
    LinePublisher,
    TextFormat,
    TextPublisher,
    argument_bytes,
    batches,
    bytes_read,
    size_of,
)
from nebula.text_files import UnclearText

if TYPE_CHECKING:
    from nebula.client import NebulaClient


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
    "-m", "--message", "messages", multiple=True, help="Publish this text instead of a file; may be repeated."
)
@click.option(
    "-J", "--json", "as_json", is_flag=True, help="Read each line as a JSON record, in the format of `consume -J`."
)
@click.option(
    "--csv",
    "as_csv",
    is_flag=True,
    help="Read FILE as CSV with a header row. "
    "The columns are value, key, headers, timestamp and partition, as with -J. "
    "Without a value column, each row is published as JSON.",
)
@click.option(
    "--whole-rows", is_flag=True, help="With --csv: publish each row as JSON even if a column is named value."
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
@click.option(
    "--normalize-json/--no-normalize-json",
    default=None,
    help="With -J or --csv: store JSON keys, values and headers with spaces and ASCII escapes, as Nebula 0.2.0 did. "
    "By default they are stored as written.",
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
    compression: str | None,
    null: bool,
    by_key: bool,
    normalize_json: bool | None,
    brokers: BrokerList,
) -> None:
    """Publish each line of FILE (default: standard input) to TOPIC. Exits once a quorum has all records on disk.

    With -J, records keep the timestamp and partition given in their lines,
    so `consume -J` piped into `produce -J` copies a topic.
    """
    if as_csv and (as_json or key_delimiter or key is not None or headers):
        raise click.UsageError("with --csv, the columns define each record: omit -J, -K, -k and -H")
    if as_json and (key_delimiter or key is not None or headers or null):
        raise click.UsageError("with -J, each line defines its whole record: omit -K, -k, -H and -Z")
    if whole_rows and not as_csv:
        raise click.UsageError("--whole-rows applies to CSV files: add --csv")
    if normalize_json and not (as_json or as_csv):
        raise click.UsageError("--normalize-json applies to JSON lines and CSV rows: add -J or --csv")
    parsed_headers = [parse_header(text) for text in headers]
    delimiter = argument_bytes(unescape(key_delimiter)) if key_delimiter else None
    if messages:
        file = io.BytesIO(b"".join(argument_bytes(text) + b"\n" for text in messages))
    elif file.isatty():
        click.echo("enter one record per line; press Ctrl-D to finish", err=True)
    elif not as_csv and not as_json and str(getattr(file, "name", "")).endswith(".csv"):
        click.echo("each line is published unchanged, including the first; add --csv to read the file as CSV", err=True)
    fixed_key = None if key is None else argument_bytes(key)
    with connect(brokers, compression=compression) as client, progress("publishing", size_of(file), "B") as on_progress:
        topic, partition = parse_partition(client, topic, partition)
        is_new = _is_missing(client, topic)
        if as_json or as_csv:
            publisher: LinePublisher = JsonPublisher(client, topic, partition, by_key, bool(normalize_json))
        else:
            publisher = TextPublisher(client, topic, partition, TextFormat(delimiter, fixed_key, null, parsed_headers))
        try:
            position = bytes_read(file)
            table_lines = partial(csv_as_json_lines, null=null, whole_rows=whole_rows)
            for lines in batches(file, not messages, table_lines if as_csv else iter):
                publisher.publish(lines)
                previous, position = position, bytes_read(file)
                on_progress(position - previous)
        except UnclearText as error:
            raise click.ClickException(f"{error}. {publisher.stored()}") from error
    where = " (partition {partition}, offset {offset})".format(**publisher.last_result) if publisher.count == 1 else ""
    click.echo(f"{format_count(publisher.count, 'record')} published to {topic}{where}", err=True)
    if is_new and publisher.count:
        click.echo(f"the topic {topic} did not exist, and was created", err=True)
    if isinstance(publisher, JsonPublisher):
        _print_notices(publisher, chose_spelling=normalize_json is not None)


def _is_missing(client: NebulaClient, topic: str) -> bool:
    from nebula.errors import NoSuchTopic, NotAuthorised

    try:
        client.describe_topic(topic, offsets=False)
    except (NoSuchTopic, NotAuthorised) as refused:
        return isinstance(refused, NoSuchTopic)
    return False


def _print_notices(publisher: JsonPublisher, chose_spelling: bool) -> None:
    if publisher.key_depends_on_spelling and not chose_spelling:
        click.echo(
            "JSON keys were stored as written. "
            "To replace or delete keys that Nebula 0.2.0 stored, add --normalize-json; "
            "--no-normalize-json hides this notice",
            err=True,
        )
    if publisher.ignored_fields:
        left_out = ", ".join(printable(name.encode("utf-8", "replace")) for name in sorted(publisher.ignored_fields))
        click.echo(f"ignored: {left_out}. A record's fields are key, value, headers, timestamp and partition", err=True)
