"""`nebula topic produce` and `nebula topic consume`: records from and to lines of text."""

from __future__ import annotations

import difflib
import heapq
import io
import os
import re
import shlex
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from itertools import chain, tee
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from nebula.cli import names
from nebula.cli.cluster import BrokerList, brokers_option, connect, named, parse_partition
from nebula.cli.output import format_count, printable, progress
from nebula.cli.record_lines import (
    JsonPublisher,
    LinePublisher,
    TextForm,
    TextPublisher,
    batches,
    lines_of_table,
    read_of,
    size_of,
    typed,
)
from nebula.records.lines import format_line
from nebula.text_files import UnclearText

if TYPE_CHECKING:
    from nebula.client import Message, NebulaClient
    from nebula.client.core.client import GroupProtocol
    from nebula.model import TopicPartition

ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "\\": "\\", "0": "\0"}
as_declared_option = click.option(
    "--as-declared/--no-as-declared",
    default=None,
    help="Decode values to exactly the fields that their schema declares, as Nebula 0.2.0 did. "
    "By default, Protobuf's Struct, Value "
    "and Any become plain JSON, and a record in an Avro union of records gets the field -type.",
)


def unescape(text: str) -> str:
    r"""`\n`, `\t`, `\r`, `\\` and `\0` as what they stand for."""
    return re.sub(r"\\([ntr\\0])", lambda match: ESCAPES[match[1]], text)


class RecordsFile(click.File):
    """A file of records. A text that is none was probably meant as a record."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Open it."""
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
    "as_table",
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
    as_table: bool,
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
    if as_table and (as_json or key_delimiter or key is not None or headers):
        raise click.UsageError("with --csv, the columns define each record: omit -J, -K, -k and -H")
    if as_json and (key_delimiter or key is not None or headers or null):
        raise click.UsageError("with -J, each line defines its whole record: omit -K, -k, -H and -Z")
    if whole_rows and not as_table:
        raise click.UsageError("--whole-rows applies to CSV files: add --csv")
    if normalize_json and not (as_json or as_table):
        raise click.UsageError("--normalize-json applies to JSON lines and CSV rows: add -J or --csv")
    pairs = [parse_header(text) for text in headers]
    delimiter = typed(unescape(key_delimiter)) if key_delimiter else None
    if messages:
        file = io.BytesIO(b"".join(typed(text) + b"\n" for text in messages))
    elif file.isatty():
        click.echo("enter one record per line; press Ctrl-D to finish", err=True)
    elif not as_table and not as_json and str(getattr(file, "name", "")).endswith(".csv"):
        click.echo("each line is published unchanged, including the first; add --csv to read the file as CSV", err=True)
    every = None if key is None else typed(key)
    with connect(brokers, compression=compression) as client, progress("publishing", size_of(file), "B") as done:
        topic, partition = parse_partition(client, topic, partition)
        is_new = _is_missing(client, topic)
        if as_json or as_table:
            publisher: LinePublisher = JsonPublisher(client, topic, partition, by_key, bool(normalize_json))
        else:
            publisher = TextPublisher(client, topic, partition, TextForm(delimiter, every, null, pairs))
        try:
            read = read_of(file)
            table_lines = partial(lines_of_table, null=null, whole_rows=whole_rows)
            for lines in batches(file, not messages, table_lines if as_table else iter):
                publisher.publish(lines)
                before, read = read, read_of(file)
                done(read - before)
        except UnclearText as unclear:
            raise click.ClickException(f"{unclear}. {publisher.stored()}") from unclear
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
    if publisher.strange:
        left_out = ", ".join(printable(name.encode("utf-8", "replace")) for name in sorted(publisher.strange))
        click.echo(f"ignored: {left_out}. A record's fields are key, value, headers, timestamp and partition", err=True)


def parse_header(text: str) -> tuple[str, bytes]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"-H {printable(typed(text))}: a header must be NAME=VALUE")
    return named(name), typed(value)


@click.command()
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...", shell_complete=names.topics)
@click.option("-n", "--count", "--max-messages", "count", type=click.IntRange(1), help="Stop after this many records.")
@click.option("-e", "--exit-at-end", is_flag=True, help="Stop at the current end of the topic.")
@click.option(
    "-s",
    "--from",
    "start",
    default="earliest",
    show_default=True,
    help="Where to start: earliest, latest, an offset, -10 (the last ten records), 10m (ten minutes ago), a time such "
    "as 2026-11-25T10:00:00, @SECONDS or @MILLISECONDS, or 0:12,1:40 (an offset for each partition).",
)
@click.option("--from-beginning", is_flag=True, help="The same as --from earliest, which is the default.")
@click.option(
    "-u",
    "--until",
    help=(
        "Where to stop, in the same forms as --from. The record at that position is excluded. "
        "A future time means the current end."
    ),
)
@click.option(
    "-p",
    "--partition",
    "partitions",
    multiple=True,
    type=click.IntRange(0, (1 << 31) - 1),
    help="Read only this partition; may be repeated.",
)
@click.option(
    "-g",
    "--group",
    shell_complete=names.groups,
    help="Consume as a member of this group, and commit the offsets of the printed records.",
)
@click.option(
    "--protocol",
    type=click.Choice(["classic", "consumer", "share"]),
    default="classic",
    show_default=True,
    help="With -g: the group protocol. classic: the members assign partitions. consumer: the broker assigns them. "
    "share: a share group (queue), in which each record goes to one member.",
)
@click.option("--key", help="Print only records whose key matches this regular expression.")
@click.option("--grep", help="Print only records whose value matches this regular expression.")
@click.option(
    "-f",
    "--format",
    "text",
    default=r"%s\n",
    show_default=True,
    help="Output format: %s value, %k key, %o offset, %p partition, %t topic, %T timestamp, %D date and time, %h "
    "headers, %S value size, %K key size, %% a percent sign.",
)
@click.option("-J", "--json", "as_json", is_flag=True, help="Print each record as a line of JSON.")
@click.option("-r", "--raw", is_flag=True, help="Do not escape control characters when printing to a terminal.")
@click.option(
    "--decode/--no-decode",
    default=None,
    help="Decode keys and values that refer to a registered schema, and print them as JSON. "
    "This is the default, except with -J or -r. In a pipe, the default applies only to schemas that were "
    "registered in Nebula's registry.",
)
@as_declared_option
@brokers_option
def consume(
    topics: tuple[str, ...],
    count: int | None,
    exit_at_end: bool,
    start: str,
    from_beginning: bool,
    until: str | None,
    partitions: tuple[int, ...],
    group: str | None,
    protocol: GroupProtocol,
    key: str | None,
    grep: str | None,
    text: str,
    as_json: bool,
    raw: bool,
    decode: bool | None,
    as_declared: bool | None,
    brokers: BrokerList,
) -> None:
    """Print the records of one or more TOPICs, then wait for new ones until Ctrl-C. Use -n or -e to stop earlier.

    `orders-2` is partition 2 of orders.
    """
    if from_beginning and start != "earliest":
        raise click.UsageError(f"--from-beginning contradicts --from {start}: omit one of them")
    if group and (partitions or exit_at_end or until):
        raise click.UsageError(
            "-g cannot be combined with -p, -u or -e: a group assigns its own partitions and has no end offset"
        )
    if protocol != "classic" and not group:
        raise click.UsageError(f"--protocol {protocol} applies only to groups: add -g")
    if until and exit_at_end:
        raise click.UsageError("-e is the same as --until latest: omit one of them")
    last = newest_of(start)
    if group and last is not None:
        raise click.UsageError("-g cannot be combined with -s: a group resumes from its committed offsets")
    pieces, begin = None if as_json else parse_format(text), "latest" if last is not None else parse_start(start)
    if last is not None and until:
        raise click.UsageError(f"-s {start} is relative to the current end: omit --until")
    end = "latest" if exit_at_end else until and parse_start(until, "--until")
    wanted, topics = matching(key, grep), tuple(map(named, topics))
    with connect(brokers) as client:
        if not partitions and not group and len(topics) == 1:
            topic, number = parse_partition(client, topics[0])
            topics, partitions = (topic,), () if number is None else (number,)
        _tell_missing(client, topics)
        chosen = list(partitions) or None
        before, offsets = newest(client, topics, chosen, last) if last is not None else ([], {})
        goal = _goal(client, topics, chosen) if exit_at_end and begin == "earliest" and not sys.stdout.isatty() else 0
        with ExitStack() as stack:
            found: Iterator[Message] = iter(before)
            if last is None or not exit_at_end:
                records = stack.enter_context(
                    client.consume(topics, chosen, begin, until=end, group=group, protocol=protocol)
                )
                for tp, offset in offsets.items():
                    records.seek(tp.topic, tp.partition, offset)
                found = chain(before, records)
            if decode or (decode is None and not as_json and not raw):
                found = _decoded(client, found, not decode and not sys.stdout.isatty(), as_declared)
            done = stack.enter_context(progress("consuming", min(goal, count or goal)))
            _print(limited(found, wanted, count), pieces, raw, done)
            if group:
                records.commit()  # closing does not commit the last record


class DecodedBytes(bytes):
    """The JSON text that is printed in place of a key or value."""

    stored_size: int


def _decoded(
    client: NebulaClient, records: Iterator[Message], own_schemas_only: bool, as_declared: bool | None
) -> Iterator[Message]:
    """Records whose keys and values are decoded by their schemas, and remember their stored sizes."""
    from nebula.cli.commands.schemas import decoded_records

    def sized(data: bytes | None, stored: bytes | None) -> bytes | None:
        if data is None or stored is None:
            return data
        result = DecodedBytes(data)
        result.stored_size = len(stored)
        return result

    originals, copies = tee(records)
    for stored, record in zip(originals, decoded_records(client, copies, own_schemas_only, as_declared), strict=True):
        if record is not stored:
            record = record._replace(key=sized(record.key, stored.key), value=sized(record.value, stored.value))
        yield record


def _goal(client: NebulaClient, topics: Iterable[str], partitions: list[int] | None) -> int:
    """How many records there are, for a progress bar. On a terminal the records themselves are the progress."""
    return sum(
        high - low
        for topic in topics
        for number, (low, high) in client.offsets(topic).items()
        if partitions is None or number in partitions
    )


def _tell_missing(client: NebulaClient, topics: Iterable[str]) -> None:
    """Warn about topics that do not exist. The name may be mistyped, and a group would wait for it forever."""
    known = client.topics(internal=True)
    for topic in topics:
        if topic not in known:
            near = difflib.get_close_matches(topic, known, 1, 0.6)
            hint = f" Did you mean {near[0]!r}?" if near else ""
            click.echo(f"there is no topic {topic!r} yet; waiting for it.{hint}", err=True)


def _print(
    records: Iterable[Message], pieces: list[tuple[str, bytes]] | None, raw: bool, done: Callable[[int], object]
) -> None:
    out, harmless = sys.stdout.buffer, sys.stdout.isatty() and not raw
    for record in records:
        out.write(_json(record) if pieces is None else render(pieces, record, harmless))
        out.flush()
        done(1)


def parse_start(text: str, option: str = "--from") -> Any:
    """A place in a topic, as the client takes it. :raises click.UsageError: neither an offset, a word nor a time."""
    from nebula.client.core.consuming.starts import TEXT_FORMS, start_of
    from nebula.errors.client import InvalidArgument

    try:
        return start_of(option, text, int(time.time() * 1000))
    except InvalidArgument:
        raise click.UsageError(f"{option} {text!r}: {TEXT_FORMS}") from None


def parse_format(text: str) -> list[tuple[str, bytes]]:
    """kcat's format as (letter, b"") and ("", literal) pieces. :raises click.UsageError: an unknown letter."""
    pieces: list[tuple[str, bytes]] = []
    for found in re.finditer(r"%(.?)|([^%]+)", unescape(text), re.S):
        letter, literal = found[1], found[2]
        if literal is not None or letter == "%":
            pieces.append(("", (literal or "%").encode()))
        elif letter and letter in "skoptTDhSK":
            pieces.append((letter, b""))
        else:
            raise click.UsageError(
                f"-f: %{letter} is unknown; the valid fields are %s %k %o %p %t %T %D %h %S %K and %%"
            )
    return pieces


def render(pieces: list[tuple[str, bytes]], record: Message, harmless: bool = False) -> bytes:
    """One record in kcat's format.
    With `harmless`, control characters of the record are escaped: they would steer a terminal."""
    shown = _harmless if harmless else bytes
    return b"".join(literal if not letter else shown(_value(letter, record)) for letter, literal in pieces)


def _harmless(data: bytes) -> bytes:
    return b"\n".join(printable(line).encode() for line in data.split(b"\n"))


def _value(letter: str, record: Message) -> bytes:
    if letter in "sk":
        return (record.value if letter == "s" else record.key) or b""
    if letter in "SK":
        data = record.value if letter == "S" else record.key
        return str(-1 if data is None else getattr(data, "stored_size", len(data))).encode()
    if letter == "h":
        return b",".join(name.encode() + b"=" + (value or b"") for name, value in record.headers)
    if letter == "D":
        try:
            return datetime.fromtimestamp(record.timestamp / 1000).isoformat(" ", "milliseconds").encode()
        except (OverflowError, ValueError, OSError):  # beyond the year 9999: somebody published microseconds
            return str(record.timestamp).encode()
    return str({"o": record.offset, "p": record.partition, "t": record.topic, "T": record.timestamp}[letter]).encode()


def _json(record: Message) -> bytes:
    line = format_line(
        record.topic, record.partition, record.offset, record.timestamp, record.key, record.value, record.headers
    )
    return line.encode() + b"\n"


# Selecting a topic's records: the newest, those since some time, or those that contain something.

NEWEST = 100_000
"""The maximum number of records that `-s -NUMBER` shows. They are held in memory for sorting."""


def newest_of(text: str) -> int | None:
    """The number in `-10`, which means the last ten records; None if it is something else."""
    return -int(text) if re.fullmatch(r"-\d+", text) else None


def newest(
    client: NebulaClient, topics: Sequence[str], partitions: list[int] | None, count: int
) -> tuple[list[Message], dict[TopicPartition, int]]:
    """The last `count` records of all partitions together, in the order of their times;
    and where each partition continues."""
    count = min(count, NEWEST)
    with client.consume(topics, partitions, -count or "latest", until_end=True) as records:
        found = heapq.nlargest(count, records, key=_age)
        return sorted(found, key=_age), {tp: records.position(*tp) for tp in records.assignment()}


def _age(record: Message) -> tuple[int, int]:
    return record.timestamp, record.offset


def matching(key: str | None, value: str | None) -> Callable[[Message], bool]:
    """Whether a record's key and value contain these patterns.

    :raises click.UsageError: one is no regular expression.
    """
    try:
        wanted = [
            (name, re.compile(typed(text))) for name, text in (("key", key), ("value", value)) if text is not None
        ]
    except re.error as wrong:
        raise click.UsageError(f"{wrong.pattern!r} is not a valid regular expression: {wrong}") from wrong
    return lambda record: all(pattern.search(getattr(record, name) or b"") for name, pattern in wanted)


def limited(records: Iterable[Message], wanted: Callable[[Message], bool], count: int | None) -> Iterator[Message]:
    """The records that are wanted, up to `count` of them."""
    shown = 0
    for record in records:
        if wanted(record):
            yield record
            shown += 1
            if shown == count:
                return
