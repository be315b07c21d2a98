"""Users' text files (secrets, passwords, settings, records): their encoding, their permissions, and formulas in cells.

`json.detect_encoding` tells UTF-8, UTF-16 and UTF-32 apart. Legacy code pages are refused rather than guessed.
"""

import codecs
import json
import os
import re
import stat
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import BinaryIO

from nebula.platforms import permissions_of_others

BYTE_ORDER_MARKS = codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE
"""The fifth, of UTF-32-LE, begins with that of UTF-16-LE."""
SAVE = "Save the file as UTF-8"
FORMULA_START = r"^'*[=+\-@\t\r]"
PLAIN_NUMBER = r"^[+-][0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?$"
"""A spreadsheet runs a CSV cell that starts like a formula, unless it is a plain number.
Text that looks like an escaped formula is escaped too, so that `unescape_formula` restores every cell.
Both patterns are also valid for RE2."""
_match_formula = re.compile(FORMULA_START).match


def escape_formula(cell: str) -> str:
    """A CSV cell that a spreadsheet shows as text instead of running it."""
    return f"'{cell}" if _match_formula(cell) and not re.fullmatch(PLAIN_NUMBER, cell) else cell


def unescape_formula(cell: str) -> str:
    """The inverse of `escape_formula`."""
    return cell[1:] if cell.startswith("'") and escape_formula(cell[1:]) == cell else cell


class UnclearText(ValueError):
    """The text's encoding is ambiguous. The message gives the cause and the remedy."""


def decode_text(data: bytes) -> str:
    """The text of a whole file, without a byte-order mark.

    :raises UnclearText: it is not UTF-8, UTF-16 or UTF-32.
    """
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UnclearText(
            f"line {line} is not {error.encoding.upper()}: it may be in a legacy code page. {SAVE}"
        ) from error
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
    if not json.detect_encoding(data).startswith("utf-8"):  # the line's end has more than one byte there
        data += file.read()
    return decode_text(data).split("\n", 1)[0].rstrip("\r")


def lines_as_utf8(lines: Iterable[bytes]) -> Iterator[bytes]:
    """A file's lines without its byte-order mark, converted to UTF-8 if the mark indicates UTF-16 or UTF-32.

    The lines of a file without a mark are unchanged, and may contain any bytes.

    :raises UnclearText: the lines are not valid in the mark's encoding.
    """
    pieces = iter(lines)
    first = next(pieces, b"")
    encoding = json.detect_encoding(first) if first.startswith(BYTE_ORDER_MARKS) else "utf-8"
    if encoding.startswith("utf-8"):
        yield from filter(None, chain([first.removeprefix(codecs.BOM_UTF8)], pieces))
        return
    rest, number = "", 1
    try:
        for text in codecs.iterdecode(chain([first], pieces), encoding):
            *complete_lines, rest = (rest + text).split("\n")
            yield from (f"{line}\n".encode() for line in complete_lines)
            number += len(complete_lines)
    except UnicodeDecodeError as error:
        raise UnclearText(f"line {number} is not {error.encoding.upper()}, as the byte-order mark indicates") from error
    if rest:
        yield rest.encode()
