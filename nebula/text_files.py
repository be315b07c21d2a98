"""Decodes user-supplied text files (secrets, passwords, settings, records) as editors and shells save them.

A byte-order mark selects the encoding and is stripped. Everything else is UTF-8. Legacy code pages cannot be
distinguished from each other, so they are refused rather than guessed.
"""

from __future__ import annotations

import codecs
import os
import re
import stat
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import BinaryIO

from nebula.platforms import permissions_of_others

MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
"""Byte-order marks and their encodings. The mark of UTF-32 begins with that of UTF-16, so it comes first."""
SAVE = "Save the file as UTF-8"
FORMULA_START = r"^[=+\-@\t\r]"
PLAIN_NUMBER = r"^[+-][0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?$"
"""A spreadsheet runs a CSV cell that starts like a formula, unless it is a plain number.
Both patterns are also valid for RE2."""


def escape_formula(cell: str) -> str:
    """A CSV cell that a spreadsheet shows as text instead of running it."""
    return f"'{cell}" if re.match(FORMULA_START, cell) and not re.fullmatch(PLAIN_NUMBER, cell) else cell


class UnclearText(ValueError):
    """The text's encoding is ambiguous. The message gives the cause and the remedy."""


def byte_order_mark(start: bytes) -> tuple[bytes, str]:
    """The byte-order mark at the start of a file, and its encoding. A file without a mark is UTF-8."""
    return next((each for each in MARKS if start.startswith(each[0])), (b"", "utf-8"))


def decode_text(data: bytes) -> str:
    """The text of a whole file, without a byte-order mark.

    :raises UnclearText: its encoding is neither marked nor UTF-8.
    """
    mark, encoding = byte_order_mark(data)
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, len(mark) + error.start) + 1
        if mark:
            raise UnclearText(
                f"its byte-order mark indicates {encoding.upper()}, but line {line} is not valid in that encoding. "
                f"{SAVE}"
            ) from error
        raise UnclearText(f"line {line} is not UTF-8: it may be in a legacy code page. {SAVE}") from error
    if "\0" in text:
        raise UnclearText(f"it contains zero bytes, so it may be UTF-16 without a byte-order mark. {SAVE}")
    return text


def is_public(path: str) -> bool:
    """Whether the file is world-readable, which a file with a password or a key should not be."""
    try:
        mode = os.stat(path).st_mode
    except OSError:
        return False
    return stat.S_ISREG(mode) and bool(permissions_of_others(mode) & stat.S_IROTH)


def first_line(file: BinaryIO) -> str:
    """The first line of a file, such as a password file, without its line ending.

    :raises UnclearText: see `decode_text`.
    """
    data = file.readline()
    if byte_order_mark(data)[1] != "utf-8":  # the line's end has more than one byte there
        data += file.read()
    return decode_text(data).split("\n", 1)[0].rstrip("\r")


def lines_as_utf8(lines: Iterable[bytes]) -> Iterator[bytes]:
    """A file's lines without its byte-order mark, converted to UTF-8 if the mark indicates UTF-16 or UTF-32.

    The lines of a file without a mark are unchanged, and may contain any bytes.

    :raises UnclearText: the lines are not valid in the mark's encoding.
    """
    pieces = iter(lines)
    first = next(pieces, b"")
    mark, encoding = byte_order_mark(first)
    pieces = chain([first[len(mark) :]], pieces)
    if encoding == "utf-8":
        yield from filter(None, pieces)
        return
    decoder, rest, number = codecs.getincrementaldecoder(encoding)(), "", 1
    try:
        for piece in pieces:
            *complete_lines, rest = (rest + decoder.decode(piece)).split("\n")
            for line in complete_lines:
                yield f"{line}\n".encode()
                number += 1
        rest += decoder.decode(b"", True)
    except UnicodeDecodeError as error:
        raise UnclearText(
            f"line {number} is not valid {encoding.upper()}, the encoding that the file's byte-order mark indicates"
        ) from error
    if rest:
        yield rest.encode()
