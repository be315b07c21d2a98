"""Tables that `nebula topic produce --csv` publishes: CSV files whose first line names the columns."""

from __future__ import annotations

import csv
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, repeat
from typing import Any

import click

from nebula.cli.output import counted
from nebula.cli.record_lines import NAMES
from nebula.text_files import SAVE, UnclearText

SEPARATORS = ",;\t"
"""Excel separates columns by semicolons where the comma stands in numbers."""
NAMED_SEPARATOR = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
"""Excel's own first line."""
LINE = re.compile(r"[^\r\n]*(?:\r*\n|\r)|[^\r\n]+")
"""A line with its end, which is a CR alone in "CSV (Macintosh)"."""
TITLE_LINES = 10
"""Most lines with text above the one that names the columns."""
LONGEST_CELL = 64 << 20
"""Characters. No record can have more bytes."""


def lines_of_table(lines: Iterable[bytes], null: bool = False) -> Iterator[bytes]:
    """The rows of a table as JSON, for `JsonPublisher`. As many lines come as the table has, so that an error names the right one.

    With a column `value` the columns mean what they mean in a line of JSON. Without one, each row is published as a JSON object.

    :param null: an empty value is null. :raises UnclearText: the rest is no table. The rows before have been given.
    """
    texts = _decoded(lines)
    csv.field_size_limit(LONGEST_CELL)
    above, ahead, separator = _beginning(texts)
    yield from repeat(b"\n", above)
    spaced = bool(ahead) and 0 < ahead[0].count(separator) == ahead[0].count(separator + " ")
    rows = csv.reader(chain(ahead, texts), delimiter=separator, strict=True, skipinitialspace=spaced)
    head: list[str] = []
    names: list[str] = []
    read = above
    try:
        for cells in rows:
            bare = [cell.strip().lstrip("\ufeff") for cell in cells]
            if not names:
                head, names = bare, _names(bare)
                yield b"\n"
            elif not cells or (len(names) > 1 and (not any(bare) or bare == head)):  # joined files repeat their names
                yield b"\n"
            else:
                yield json.dumps(_record(_row(names, cells, read + 1), null)).encode() + b"\n"
            yield from repeat(b"\n", above + rows.line_num - read - 1)
            read = above + rows.line_num
    except csv.Error as wrong:
        raise UnclearText(f"line {read + 1:,} is no row of a table: {wrong}") from wrong


def _beginning(texts: Iterator[str]) -> tuple[int, list[str], str]:
    """How many lines stand above the one that names the columns, the lines that were read from that one on, and the separator.

    A line that does not fill its row may be a title. It counts as one only if the names of a record's parts stand below it.
    """
    above, told = 0, ""
    ahead: list[str] = []
    filled = 0
    for text in texts:
        if not ahead and not told and (named := NAMED_SEPARATOR.fullmatch(text)):
            above, told = above + 1, named[1]
            continue
        cells = _cells(text, told or _separator(text))
        if not ahead and not any(cells):
            above += 1
            continue
        ahead.append(text)
        if "value" in cells and (len(ahead) == 1 or len(NAMES.intersection(cells)) > 1):
            if len(ahead) > 1:
                click.echo(f"the table begins in line {above + len(ahead)}; what stands above is left out", err=True)
            return above + len(ahead) - 1, [text], told or _separator(text)
        filled += any(cells)
        if (len(cells) > 1 and cells[-1]) or filled > TITLE_LINES:
            break
    return above, ahead, told or _separator(ahead[0] if ahead else "")


def _separator(line: str) -> str:
    """The most frequent separator outside of quotes. Databases write bars, which count only where no other one is."""
    bare = re.sub(r'"[^"]*"', "", line)
    return max(SEPARATORS if any(each in bare for each in SEPARATORS) else ",|", key=bare.count)


def _cells(line: str, separator: str) -> list[str]:
    """The cells of one line, as names are compared."""
    return [cell.strip().lower() for cell in next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])]


def _decoded(lines: Iterable[bytes]) -> Iterator[str]:
    for number, line in enumerate(lines, 1):
        try:
            text = line.decode()
        except UnicodeDecodeError:
            raise UnclearText(f"line {number:,} is not UTF-8: it may be in a legacy code page. {SAVE}") from None
        if "\0" in text:
            raise UnclearText(f"line {number:,} has zero bytes, as UTF-16 without a byte-order mark does. {SAVE}")
        yield from LINE.findall(text.removesuffix("\x1a"))  # with which DOS ends a file


def _names(names: list[str]) -> list[str]:
    """The columns' names. In a table that has only parts of records they may be in any letters."""
    if NAMES.issuperset(name.lower() for name in names if name) and "value" in map(str.lower, names):
        names = [name.lower() for name in names]
    twice = sorted(name for name, count in Counter(names).items() if name and count > 1)
    if twice:
        raise UnclearText(f"the first line names {twice[0]!r} twice")
    if "value" not in names:
        click.echo("no column is called value, so each row is published as JSON", err=True)
    return names


def _row(names: list[str], cells: list[str], line: int) -> dict[str, str]:
    """A row's cells by their names. Columns without one are empty, or the first, where pandas writes its row numbers."""
    if any(names[len(cells) :]) or any(cell.strip() for cell in cells[len(names) :]):
        advice = "Delete a title above the names. " if len(names) == 1 else ""
        raise UnclearText(
            f"line {line:,} has {counted(len(cells), 'column')}, and the first line names {len(names)}. "
            f"{advice}A cell with the separator in it stands in double quotes"
        )
    for number, (name, cell) in enumerate(zip(names, cells, strict=False)):
        if not name and cell.strip() and (number or not cell.strip().isdigit()):
            raise UnclearText(
                f"line {line:,} has {cell[:30]!r} in column {number + 1}, which has no name. "
                "Name the column in the first line, or delete a title above the names"
            )
    return {name: cell for name, cell in zip(names, cells, strict=False) if name}


def _record(row: dict[str, str], null: bool) -> dict[str, Any]:
    """What a line of JSON would say of the same record. Empty cells say nothing."""
    if "value" not in row:
        return {"key": row.get("key", row.get("Key", row.get("KEY"))) or None, "value": row}
    found: dict[str, Any] = {name: cell.strip() for name, cell in row.items() if cell.strip()}
    found["key"], found["value"] = row.get("key") or None, row["value"] or (None if null else "")
    if "headers" in found:
        with suppress(ValueError):  # then the publisher says what is wrong with them
            found["headers"] = json.loads(found["headers"])
    return found
