"""Reads records from lines for `nebula topic produce`: plain text, or JSON as `nebula topic consume -J` prints it."""

import json
import os
import re
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from importlib import import_module
from itertools import chain
from typing import BinaryIO

from nebula.cli.output import printable
from nebula.platforms import input_is_ready
from nebula.records.lines import FIELDS, ORIGIN_FIELDS, LineHeaders, RecordLine, parse_line, record_line
from nebula.text_files import UnclearText, lines_as_utf8

MAX_LINE_BYTES = 128 << 20
"""The largest record has half as many. A file without line ends must not fill the memory."""
COMPRESSIONS = {".gz": "gzip", ".bz2": "bz2", ".xz": "lzma", ".zst": "compression.zstd"}
"""The module that reads a file with each suffix."""
BINARY_FORMATS = {
    rb"\x1f\x8b\x08": "compressed with gzip", rb"BZh[1-9]1AY&SY": "compressed with bzip2",
    rb"\xfd7zXZ\0": "compressed with xz", rb"\x28\xb5\x2f\xfd": "compressed with zstd",
    rb"\x04\x22\x4d\x18": "compressed with lz4", rb"PK\x03\x04": "a ZIP archive or an Excel workbook",
    rb"PAR1\x15": "a Parquet file", rb"ARROW1\0|\xff{4}..\0\0|\xff{4}\n": "an Arrow file", rb"Obj\x01": "an Avro file",
    rb"(?s:.{257})ustar[ \0]": "a tar archive",
}  # fmt: skip
"""The first bytes of files that have no lines. Lines may have any other bytes."""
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
    """A file's lines with their ends. The suffix of its name says whether it is compressed.

    :raises UnclearText: the file has no lines, or one is too long, or does not match the byte-order mark.
    """
    module = COMPRESSIONS.get(os.path.splitext(str(getattr(file, "name", "")))[1].lower())
    lines = iter(partial(file.readline, MAX_LINE_BYTES + 1), b"") if module is None else _decompressed(file, module)

    def checked() -> Iterator[bytes]:
        for number, line in enumerate(lines, 1):
            if number == 1:
                _refuse_binary(line)
            if len(line) > MAX_LINE_BYTES:
                raise UnclearText(f"line {number:,} is longer than {MAX_LINE_BYTES >> 20} MiB")
            yield line

    return lines_as_utf8(checked())


def _decompressed(file: BinaryIO, module: str) -> Iterator[bytes]:
    try:
        with import_module(module).open(file) as content:
            yield from iter(partial(content.readline, MAX_LINE_BYTES + 1), b"")
    except Exception as error:  # each module has exceptions of its own
        raise UnclearText(f"the file cannot be decompressed: {printable(error)}") from error


def _refuse_binary(first_line: bytes) -> None:
    for start, what in BINARY_FORMATS.items():
        if re.match(start, first_line):
            remedy = "Unpack it, or save it as CSV or JSON lines"
            if what.startswith("compressed"):
                remedy = f"Decompress it, or give a file whose name ends with one of {', '.join(COMPRESSIONS)}"
            raise UnclearText(f"the input is {what}, and has no lines. {remedy}")


def unless_json_document(lines: Iterable[bytes]) -> Iterator[bytes]:
    """:raises UnclearText: the first line that is not blank begins JSON that continues on the next."""
    rest = iter(lines)
    blank: list[bytes] = []
    for line in rest:
        if text := line.strip().decode(errors="replace"):
            if text.startswith(("{", "[")) and _is_unfinished_json(text):
                raise UnclearText(
                    "the input is JSON that spans several lines, and each line would become a record. "
                    "`jq -c .` puts a document on one line, and `jq -c '.[]'` each item of an array"
                )
            yield from chain(blank, [line], rest)
            return
        blank.append(line)
    yield from blank


def _is_unfinished_json(text: str) -> bool:
    try:
        json.loads(text, parse_int=len)
    except (json.JSONDecodeError, RecursionError) as error:
        return getattr(error, "pos", None) == len(text)
    return False


def without_ends(lines: Iterable[bytes]) -> Iterator[bytes]:
    """:raises UnclearText: the input has no line feed, and may have lines that end with a carriage return."""
    for number, line in enumerate(lines):
        if line.endswith(b"\n"):
            yield line[:-1].removesuffix(b"\r")
        elif not number and b"\r" in line[:-1]:
            raise UnclearText(
                "the input has carriage returns, but no line feed, so it would become one record. "
                r"Convert its line ends with `tr '\r' '\n'`, or end it with a line feed if it is one record"
            )
        else:
            yield line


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
