"""Formats a record for `nebula topic consume`: by a format string like kcat's, or as JSON."""

import re
from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING

import click

from nebula.cli.arguments import unescape
from nebula.cli.output import printable
from nebula.records.lines import format_line

if TYPE_CHECKING:
    from nebula.client import Message


class DecodedBytes(bytes):
    """The JSON text that is printed in place of a key or value."""

    stored_size: int


def _size(data: bytes | None) -> int:
    if data is None:
        return -1
    return data.stored_size if isinstance(data, DecodedBytes) else len(data)


def _local_time(timestamp_ms: int) -> str:
    try:
        return datetime.fromtimestamp(timestamp_ms / 1000).isoformat(" ", "milliseconds")
    except OverflowError, ValueError, OSError:  # beyond the year 9999, as when a producer has sent microseconds
        return str(timestamp_ms)


RecordFormatter = Callable[["Message"], bytes]
FIELDS: dict[str, RecordFormatter] = {
    "s": lambda record: record.value or b"",
    "k": lambda record: record.key or b"",
    "o": lambda record: b"%d" % record.offset,
    "p": lambda record: b"%d" % record.partition,
    "t": lambda record: record.topic.encode(),
    "T": lambda record: b"%d" % record.timestamp,
    "D": lambda record: _local_time(record.timestamp).encode(),
    "h": lambda record: b",".join(name.encode() + b"=" + (value or b"") for name, value in record.headers),
    "S": lambda record: b"%d" % _size(record.value),
    "K": lambda record: b"%d" % _size(record.key),
}
"""The fields of a format string, by the letter after the percent sign."""


def parse_format(text: str, escape_controls: bool = False) -> RecordFormatter:
    """Return the formatter for a format string.

    :param escape_controls: escape a record's control characters, which a terminal would interpret.
    :raises click.UsageError: a field is unknown.
    """
    template, fields = b"", list[RecordFormatter]()
    for letter, literal in re.findall(r"%(.?)|([^%]+)", unescape(text), re.S):
        if literal or letter == "%":
            template += (literal or "%%").encode()
        elif letter in FIELDS:
            template += b"%s"
            fields.append(FIELDS[letter])
        else:
            valid = " ".join(f"%{each}" for each in FIELDS)
            raise click.UsageError(f"-f: %{letter} is unknown; the valid fields are {valid} and %%")
    if escape_controls:
        return lambda record: template % tuple(_escape_controls(field(record)) for field in fields)
    if len(fields) == 1:  # as the default has
        return lambda record: template % fields[0](record)
    return lambda record: template % tuple([field(record) for field in fields])


def _escape_controls(data: bytes) -> bytes:
    return b"\n".join(printable(line).encode() for line in data.split(b"\n"))


def format_json(record: Message) -> bytes:
    line = format_line(
        record.topic, record.partition, record.offset, record.timestamp, record.key, record.value, record.headers
    )
    return line.encode() + b"\n"
