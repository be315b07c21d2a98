"""Converts CSV files with a header row to JSON lines, for `nebula topic produce --csv`."""

from __future__ import annotations

import csv
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any

import click

from nebula.cli.output import format_count
from nebula.records.lines import FIELDS
from nebula.text_files import SAVE, UnclearText

if TYPE_CHECKING:
    pass

SEPARATORS = ",;\t"
"""Excel uses semicolons in locales that have a decimal comma."""
NAMED_SEPARATOR = re.compile(r'"?sep=(.)"?[,;\t]*\s*', re.IGNORECASE)
"""Matches Excel's optional first line, which names the separator."""
LINE = re.compile(r"[^\r\n]*(?:\r*\n|\r)|[^\r\n]+")
"""A line with its end, which is a CR alone in "CSV (Macintosh)"."""
TITLE_LINES = 10
"""The maximum number of title lines above the header row."""
MAX_CELL_LENGTH = 64 << 20
"""In characters. No record can have more bytes."""


def csv_as_json_lines(lines: Iterable[bytes], null: bool = False, whole_rows: bool = False) -> Iterator[bytes]:
    """Convert CSV to lines for `JsonPublisher`: one for each line of the input, so that errors have the right number.

    With a column `value`, the columns have the meanings of the fields of a JSON line. Without one, each row is
    published as a JSON object.

    :param null: publish an empty value as null.
    :param whole_rows: publish each row as a JSON object even if there is a column `value`.
    :raises UnclearText: a line is not valid CSV. The earlier rows have been yielded.
    """
    texts = _decoded(lines)
    csv.field_size_limit(MAX_CELL_LENGTH)
    skipped, buffered, separator = _find_header(texts)
    yield from repeat(b"\n", skipped)
    has_spaces = bool(buffered) and 0 < buffered[0].count(separator) == buffered[0].count(separator + " ")
    rows = csv.reader(chain(buffered, texts), delimiter=separator, strict=True, skipinitialspace=has_spaces)
    header: list[str] = []
    names: list[str] = []
    lines_read = skipped
    try:
        for cells in rows:
            stripped = [cell.strip().lstrip("\ufeff") for cell in cells]
            if not names:
                header = stripped
                names = _column_names(stripped, whole_rows)
                yield b"\n"
            elif not cells or (len(names) > 1 and (not any(stripped) or stripped == header)):  # a repeated header row
                yield b"\n"
            else:
                record = _record_fields(_cells_by_name(names, cells, lines_read + 1), null, whole_rows)
                yield json.dumps(record, ensure_ascii=False).encode() + b"\n"
            yield from repeat(b"\n", skipped + rows.line_num - lines_read - 1)
            lines_read = skipped + rows.line_num
    except csv.Error as error:
        raise UnclearText(f"line {lines_read + 1:,} is not a valid CSV row: {error}") from error


def _find_header(texts: Iterator[str]) -> tuple[int, list[str], str]:
    """Return the number of lines above the header row, the lines read from that row on, and the separator.

    A line with too few cells counts as a title only if a later row names the fields of a record.
    """
    skipped, declared = 0, ""
    buffered: list[str] = []
    filled = 0
    for text in texts:
        if not buffered and not declared and (match := NAMED_SEPARATOR.fullmatch(text)):
            skipped, declared = skipped + 1, match[1]
            continue
        cells = _cells(text, declared or _separator(text))
        if not buffered and not any(cells):
            skipped += 1
            continue
        buffered.append(text)
        if "value" in cells and (len(buffered) == 1 or len(FIELDS.intersection(cells)) > 1):
            if len(buffered) > 1:
                click.echo(
                    f"the table starts at line {skipped + len(buffered)}; the lines above it are skipped", err=True
                )
            return skipped + len(buffered) - 1, [text], declared or _separator(text)
        filled += any(cells)
        if (len(cells) > 1 and cells[-1]) or filled > TITLE_LINES:
            break
    return skipped, buffered, declared or _separator(buffered[0] if buffered else "")


def _separator(line: str) -> str:
    """The most frequent separator outside of quotes. Databases write bars, which count only where no other one is."""
    unquoted = re.sub(r'"[^"]*"', "", line)
    return max(SEPARATORS if any(each in unquoted for each in SEPARATORS) else ",|", key=unquoted.count)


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
        yield from LINE.findall(text.removesuffix("\x1a"))  # DOS's end-of-file mark


def _column_names(names: list[str], whole_rows: bool) -> list[str]:
    """Return the names of the columns. They are case-insensitive if all of them are fields of a record."""
    if (
        not whole_rows
        and FIELDS.issuperset(name.lower() for name in names if name)
        and "value" in map(str.lower, names)
    ):
        names = [name.lower() for name in names]
    duplicates = sorted(name for name, count in Counter(names).items() if name and count > 1)
    if duplicates:
        raise UnclearText(f"the header row names the column {duplicates[0]!r} twice")
    if whole_rows:
        return names
    if "value" not in names:
        click.echo("no column is named value, so each row is published as JSON", err=True)
    elif not FIELDS.issuperset(filter(None, names)):
        click.echo(
            "the value column is used as each record's value; --whole-rows publishes all columns as JSON", err=True
        )
    return names


def _cells_by_name(names: list[str], cells: list[str], line: int) -> dict[str, str]:
    """Return a row's cells by column. A column without a name must be empty, or have the row numbers of pandas."""
    if any(names[len(cells) :]) or any(cell.strip() for cell in cells[len(names) :]):
        advice = "Delete any title above the header row. " if len(names) == 1 else ""
        raise UnclearText(
            f"line {line:,} has {format_count(len(cells), 'column')}, but the header row has {len(names)}. "
            f"{advice}Put double quotes around a cell that contains the separator"
        )
    for number, (name, cell) in enumerate(zip(names, cells, strict=False)):
        if not name and cell.strip() and (number or not cell.strip().isdigit()):
            raise UnclearText(
                f"line {line:,} has {cell[:30]!r} in column {number + 1}, which has no name. "
                "Name the column in the header row, or delete any title above that row"
            )
    return {name: cell for name, cell in zip(names, cells, strict=False) if name}


def _record_fields(row: dict[str, str], null: bool, whole_rows: bool) -> dict[str, Any]:
    """Convert a CSV row to the fields of the equivalent JSON line. Empty cells are omitted."""
    if whole_rows or "value" not in row:
        return {"key": row.get("key", row.get("Key", row.get("KEY"))) or None, "value": row}
    fields: dict[str, Any] = {name: cell.strip() for name, cell in row.items() if cell.strip()}
    fields["key"], fields["value"] = row.get("key") or None, row["value"] or (None if null else "")
    return fields
