"""Reads records from lines for `nebula topic produce`: plain text, or JSON as `nebula topic consume -J` prints it."""

import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from typing import BinaryIO

from nebula.cli.output import printable
from nebula.platforms import input_is_ready
from nebula.records.lines import FIELDS, ORIGIN_FIELDS, LineHeaders, RecordLine, parse_line, record_line
from nebula.text_files import UnclearText, lines_as_utf8

MAX_LINE_BYTES = 128 << 20
"""The largest record has half as many. A file without line ends must not fill the memory."""
NumberedRecords = Iterator[tuple[int, RecordLine | None]]
"""Records with the numbers of their first lines. A line without a record gives None, so that its reader can act
before it waits for the next one. Iterating raises `UnclearText` at a line that cannot be read."""


def argument_bytes(text: str) -> bytes:
    """The bytes of an argument, also where they are not UTF-8: they are published as those of a file are."""
    return text.encode("utf-8", "surrogateescape")


def size_of(file: BinaryIO) -> int:
    """Bytes of a regular file, 0 for everything else."""
    try:
        status = os.fstat(file.fileno())
    except OSError, ValueError:
        return 0
    return status.st_size if stat.S_ISREG(status.st_mode) else 0


def would_wait(stream: BinaryIO) -> bool:
    """Whether a pipe or terminal has no more input ready."""
    try:
        return stream.isatty() or not input_is_ready(stream.fileno())
    except OSError, ValueError:
        return False


def lines_of(file: BinaryIO) -> Iterator[bytes]:
    """A file's lines with their ends. :raises UnclearText: one is too long, or does not match the byte-order mark."""

    def bounded() -> Iterator[bytes]:
        for number, line in enumerate(iter(partial(file.readline, MAX_LINE_BYTES + 1), b""), 1):
            if len(line) > MAX_LINE_BYTES:
                raise UnclearText(f"line {number:,} is longer than {MAX_LINE_BYTES >> 20} MiB")
            yield line

    return lines_as_utf8(bounded())


def without_ends(lines: Iterable[bytes]) -> Iterator[bytes]:
    return (line[:-1].removesuffix(b"\r") if line.endswith(b"\n") else line for line in lines)


def text_records(
    texts: Iterable[bytes], delimiter: bytes | None, key: bytes | None, null: bool, headers: LineHeaders
) -> NumberedRecords:
    """Each text as a value, or as key and value.

    :param key: the key of texts without the delimiter.
    :param null: empty values are null.
    """
    own_key: bytes | None
    empty = None if null else b""
    for number, text in enumerate(texts, 1):
        own_key, found, value = text.partition(delimiter) if delimiter else (b"", b"", b"")
        if not found:
            own_key, value = key, text
        yield number, record_line((own_key, value or empty, headers, None, None, ()))


def origin_names(names: Collection[str], noun: str) -> str:
    """List the `ORIGIN_FIELDS` among some names, as in "columns offset and topic"."""
    found = sorted(ORIGIN_FIELDS.intersection(names))
    return f"{noun}{'s' if found[1:] else ''} {' and '.join(found)}"


def json_records(lines: Iterable[bytes], notify: Callable[[str], object]) -> NumberedRecords:
    """:param notify: is told of the fields that are not stored, unless the line is as `consume -J` prints it."""
    for number, line in enumerate(lines, 1):
        try:
            record = parse_line(line)
        except ValueError as error:
            shown = printable(line.rstrip()[:60])
            raise UnclearText(
                f'line {number:,}: {shown}: not a record like {{"key": "k", "value": "v"}}: {printable(error)}'
            ) from error
        if record is not None and "offset" in record.fields and len(record.fields) < len(FIELDS):
            notify(f"not stored: the {origin_names(record.fields, 'field')}")
        yield number, record
