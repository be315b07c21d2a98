"""`nebula topic consume`: selects records, and prints them."""

import difflib
import heapq
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, islice
from typing import TYPE_CHECKING

import click

from nebula.cli import names
from nebula.cli.advice import advise
from nebula.cli.arguments import as_declared_option, parse_start
from nebula.cli.cluster import BrokerList, brokers_option, check_utf8, connect, parse_partition
from nebula.cli.output import progress
from nebula.cli.record_format import RecordFormatter, format_json, parse_format
from nebula.cli.record_lines import argument_bytes

if TYPE_CHECKING:
    from nebula.client import Message, NebulaClient
    from nebula.client.core.client import GroupProtocol
    from nebula.model import TopicPartition

MAX_TAIL_RECORDS = 100_000
"""The maximum number of records that `-s -NUMBER` shows. They are held in memory for sorting."""


@click.command()
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...", shell_complete=names.topics)
@click.option(
    "-n",
    "--count",
    "--max-messages",
    "count",
    type=click.IntRange(1, (1 << 31) - 1),
    help="Stop after this many records.",
)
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
        "With -u or -e, times select the records by their timestamps, up to the current end."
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
@click.option("-k", "--exact-key", help="Print only records that have exactly this key, as it is stored.")
@click.option("--grep", help="Print only records whose value matches this regular expression.")
@click.option(
    "-f",
    "--format",
    "format_string",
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
    exact_key: str | None,
    grep: str | None,
    format_string: str,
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
    if group:
        _check_group_options(bool(partitions or exit_at_end or until), (key, exact_key, grep) != (None,) * 3)
    elif protocol != "classic":
        raise click.UsageError(f"--protocol {protocol} applies only to groups: add -g")
    if until and exit_at_end:
        raise click.UsageError("-e is the same as --until latest: omit one of them")
    tail_count = _parse_tail_count(start)
    if group and tail_count is not None:
        raise click.UsageError("-g cannot be combined with -s: a group resumes from its committed offsets")
    is_terminal = sys.stdout.isatty()
    formatter = format_json if as_json else parse_format(format_string, escape_controls=is_terminal and not raw)
    begin = "latest" if tail_count is not None else parse_start(start)
    if tail_count is not None and until:
        raise click.UsageError(f"-s {start} is relative to the current end: omit --until")
    end = "latest" if exit_at_end else until and parse_start(until, "--until")
    filters = [_record_filter(part, text) for part, text in (("key", key), ("value", grep)) if text is not None]
    topics, stored_key = tuple(map(check_utf8, topics)), None if exact_key is None else argument_bytes(exact_key)
    with connect(brokers) as client:
        if not partitions and not group and len(topics) == 1:
            topic, number = parse_partition(client, topics[0])
            topics, partitions = (topic,), () if number is None else (number,)
        _warn_of_missing_topics(client, topics)
        chosen = list(partitions) or None
        tail, offsets = ([], {}) if tail_count is None else _read_tail(client, topics, chosen, tail_count, stored_key)
        total = _count_offsets(client, topics, chosen) if exit_at_end and begin == "earliest" and not is_terminal else 0
        with ExitStack() as stack:
            selected: Iterator[Message] = iter(tail)
            if tail_count is None or not exit_at_end:
                records = stack.enter_context(
                    client.consume(topics, chosen, begin, until=end, group=group, protocol=protocol, key=stored_key)
                )
                for tp, offset in offsets.items():
                    records.seek(tp.topic, tp.partition, offset)
                selected = chain(tail, records)
            if decode or (decode is None and not as_json and not raw):
                from nebula.cli.record_decoding import decoded_records

                selected = decoded_records(client, selected, not decode and not is_terminal, as_declared)
            on_progress = stack.enter_context(progress("consuming", min(total, count or total)))
            for matches in filters:
                selected = filter(matches, selected)
            _print(islice(selected, count), formatter, on_progress, is_buffered=bool(end) and not is_terminal)
            if group:
                records.commit()  # closing does not commit the last record


def _check_group_options(has_range: bool, has_filter: bool) -> None:
    if has_range:
        raise click.UsageError(
            "-g cannot be combined with -p, -u or -e: a group assigns its own partitions and has no end offset"
        )
    if has_filter:
        raise click.UsageError(
            "-g cannot be combined with -k, --key or --grep: the group would also finish the records that are not "
            "printed. Omit -g to search the topic"
        )


def _count_offsets(client: NebulaClient, topics: Iterable[str], partitions: list[int] | None) -> int:
    """The number of offsets, for a progress bar. On a terminal the records themselves are the progress."""
    return sum(
        high - low
        for topic in topics
        for number, (low, high) in client.offsets(topic).items()
        if partitions is None or number in partitions
    )


def _warn_of_missing_topics(client: NebulaClient, topics: Iterable[str]) -> None:
    """Warn about topics that do not exist. The name may be mistyped, and a group would wait for it forever."""
    known = client.topics(internal=True)
    for topic in topics:
        if topic not in known:
            similar = difflib.get_close_matches(topic, known, 1, 0.6)
            hint = f" Did you mean {similar[0]!r}?" if similar else ""
            advise(f"there is no topic {topic!r} yet; waiting for it.{hint}")


def _print(
    records: Iterable[Message], formatter: RecordFormatter, on_progress: Callable[[int], object], is_buffered: bool
) -> None:
    """:param is_buffered: no group commits the records, and nobody waits for each one."""
    out = sys.stdout.buffer
    try:
        for record in records:
            out.write(formatter(record))
            if not is_buffered:
                out.flush()
            on_progress(1)
    finally:
        out.flush()


def _parse_tail_count(text: str) -> int | None:
    """The number in `-10`, which means the last ten records; None if it is something else."""
    if not re.fullmatch(r"-\d{1,40}", text):
        return None
    if -int(text) > MAX_TAIL_RECORDS:
        raise click.UsageError(f"-s {text}: at most the last {MAX_TAIL_RECORDS:,} records; give a time or an offset")
    return -int(text)


def _read_tail(
    client: NebulaClient, topics: Sequence[str], partitions: list[int] | None, count: int, key: bytes | None
) -> tuple[list[Message], dict[TopicPartition, int]]:
    """The last `count` records of all partitions together, in the order of their times;
    and where each partition continues."""
    start: int | str = -count if key is None else "earliest"  # a key's last records can lie anywhere
    with client.consume(topics, partitions, start if count else "latest", until_end=True, key=key) as records:
        found = heapq.nlargest(count, records, key=_time_order)
        return sorted(found, key=_time_order), {tp: records.position(*tp) for tp in records.assignment()}


def _time_order(record: Message) -> tuple[int, int]:
    return record.timestamp, record.offset


def _record_filter(part: str, text: str) -> Callable[[Message], object]:
    """Return a test of whether a record's key or value contains a pattern.

    :raises click.UsageError: the pattern is not a regular expression.
    """
    try:
        search = re.compile(argument_bytes(text)).search
    except re.error as error:
        raise click.UsageError(f"{text!r} is not a valid regular expression: {error}") from error
    return lambda record: search(getattr(record, part) or b"")
