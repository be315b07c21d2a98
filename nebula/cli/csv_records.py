"""Reads records from CSV files with a header row, for `nebula topic produce --csv`.

A file that quotes every name of its header row quotes all its text, as Nebula's exports do. There, an empty cell
without quotes is null, and the `'` that protects a spreadsheet from a formula is removed.
"""

import csv
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any

from nebula.cli.output import format_count, printable
from nebula.cli.record_lines import NumberedRecords, origin_names
from nebula.records.json_text import JsonMember
from nebula.records.lines import (
    FIELDS,
    NULL,
    ORIGIN_FIELDS,
    SPLIT_VALUES,
    TABLE_COLUMNS,
    RecordLine,
    has_split_values,
    parse_fields,
    record_fields,
)
from nebula.text_files import SAVE, UnclearText, unescape_formula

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
DOWNLOAD_START, DOWNLOAD_END = ["partition", "offset", "time", "key", "value"], ["headers", "other fields"]
"""The columns of the console's download. Those between them repeat the fields of `value`."""
_to_json = json.JSONEncoder(ensure_ascii=False).encode


def csv_records(
    lines: Iterable[bytes], notify: Callable[[str], object], null: bool = False, whole_rows: bool = False
) -> NumberedRecords:
    """If the columns are the fields of a JSON line, they have those meanings. Otherwise a row becomes a JSON object.

    :param null: publish an empty value as null.
    :param whole_rows: publish each row as a JSON object in any case.
    """
    texts = _decoded(lines)
    csv.field_size_limit(MAX_CELL_LENGTH)
    skipped, buffered, separator = _find_header(texts, notify)
    has_spaces = bool(buffered) and 0 < buffered[0].count(separator) == buffered[0].count(separator + " ")
    quotes_text = bool(
        buffered and re.fullmatch(rf'(?:(?:"[^"]*")++(?:{re.escape(separator)} ?|\s*\Z))++', buffered[0])
    )
    rows = csv.reader(
        chain(buffered, texts),
        delimiter=separator,
        strict=True,
        skipinitialspace=has_spaces,
        quoting=csv.QUOTE_NOTNULL if quotes_text else csv.QUOTE_MINIMAL,
    )
    line = skipped + 1
    try:
        columns = Columns(next(rows, []), notify, whole_rows, quotes_text)
        line = skipped + rows.line_num + 1
        for cells in rows:
            yield line, None if columns.is_filler(cells) else columns.record(cells, line, null)
            line = skipped + rows.line_num + 1
    except csv.Error as error:
        raise UnclearText(f"line {line:,} is not a valid CSV row: {error}") from error


def _find_header(texts: Iterator[str], notify: Callable[[str], object]) -> tuple[int, list[str], str]:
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
                notify(f"the table starts at line {skipped + len(buffered)}; the lines above it are skipped")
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
    cells = next(csv.reader([line], delimiter=separator, skipinitialspace=True), [])
    return [TABLE_COLUMNS.get(name := cell.strip().lower()) or name for cell in cells]


def _decoded(lines: Iterable[bytes]) -> Iterator[str]:
    for number, line in enumerate(lines, 1):
        try:
            text = line.decode()
        except UnicodeDecodeError:
            raise UnclearText(f"line {number:,} is not UTF-8: it may be in a legacy code page. {SAVE}") from None
        if "\0" in text:
            raise UnclearText(f"line {number:,} has zero bytes, as UTF-16 without a byte-order mark does. {SAVE}")
        yield from LINE.findall(text.removesuffix("\x1a"))  # DOS's end-of-file mark


def _stripped(cells: list[Any]) -> list[str]:
    return [(cell or "").strip().lstrip("\ufeff") for cell in cells]


def _download_fields(names: list[str]) -> list[str] | None:
    """Like `record_fields`, for the console's download."""
    start, repeated, end = names[:5], names[5:-2], names[-2:]
    if (start, end) != (DOWNLOAD_START, DOWNLOAD_END) or not all(name.startswith("value.") for name in repeated):
        return None
    return ["partition", "", "timestamp", "key", "value", *[""] * len(repeated), "headers", ""]


class Columns:
    """The header row of a table. With `quotes_text`, a cell of the other rows may be None."""

    def __init__(self, cells: list[str], notify: Callable[[str], object], whole_rows: bool, quotes_text: bool) -> None:
        self._notify, self._quotes_text = notify, quotes_text
        self._header = _stripped(cells)
        fields = None if whole_rows else record_fields(self._header)
        if quotes_text and not whole_rows and not fields and (fields := _download_fields(self._header)):
            notify("the records get their values from the column value, and not from the columns of its fields")
        if not whole_rows and has_split_values(self._header):
            raise UnclearText(f"the file is not imported, because {SPLIT_VALUES}. --whole-rows publishes rows as JSON")
        self._are_fields = fields is not None
        self._is_export = self._are_fields and {"_key", "_value"}.issubset(self._header)
        self._names = fields or (list(map(unescape_formula, self._header)) if quotes_text else self._header)
        if duplicates := sorted(name for name, count in Counter(self._names).items() if name and count > 1):
            raise UnclearText(f"the header row names the column {duplicates[0]!r} twice")
        if self._are_fields and not ORIGIN_FIELDS.isdisjoint(self._names):
            if not FIELDS.issubset(self._names):  # so it is no copy of what `consume -J` prints
                raise UnclearText(
                    f"a record cannot store the {origin_names(self._names, 'column')}. "
                    "Add --whole-rows to publish each row as JSON, or remove what is not needed from the file"
                )
            notify(f"not stored: the {origin_names(self._names, 'column')}; --whole-rows publishes each row as JSON")
        if cells and not whole_rows and not self._are_fields:
            notify("the columns are not just a record's value, key and so on, so each row is published as JSON")
        self._key = next((name for name in ("key", "Key", "KEY") if name in self._names), "")
        self._other_fields = [name for name in self._names if name not in ("", "key", "value")]
        self._has_unnamed = "" in self._header
        self._rows = self._row_number = 0

    def is_filler(self, cells: list[Any]) -> bool:
        """Whether a row is empty, or repeats the header."""
        if self._quotes_text and self._are_fields:
            if not any(cells) and "" not in cells:
                self._notify("rows without any cell are skipped")
                return True
            if None in cells or (any(_stripped(cells)) and cells[1:] != self._header[1:]):
                return False
        if len(self._names) <= 1 or not cells:
            return not cells
        return _stripped(cells[:1]) in ([""], self._header[:1]) and (
            not any(stripped := _stripped(cells)) or stripped == self._header
        )

    def record(self, cells: list[Any], line: int, null: bool) -> RecordLine:
        """:raises UnclearText: the row is not a record."""
        self._rows += 1
        if self._rows <= TITLE_LINES and not self._are_fields and cells[1:] and record_fields(_stripped(cells)):
            raise UnclearText(f"line {line:,} looks like the header row. Delete the lines above it")
        if self._quotes_text or self._is_export:
            cells = [cell and unescape_formula(cell) for cell in cells]
        if len(cells) != len(self._names) or self._has_unnamed:
            self._check_cells([cell or "" for cell in cells], line)
        row = dict(zip(self._names, cells, strict=False))
        row.pop("", None)
        fields: dict[str, JsonMember] = {}
        if self._are_fields:  # empty cells are omitted
            for name in self._other_fields:
                if cell := (row[name] or "").strip():
                    fields[name] = _to_json(cell), cell
            value = row["value"]
            if value is None:
                self._notify("this file quotes its text, so an empty value without quotes is null (a tombstone)")
            elif not value and self._is_export and not self._quotes_text and not null:
                raise UnclearText(
                    f"line {line:,} may have an empty value or a tombstone, because the export was saved again without "
                    "its quotes. Add -Z for tombstones, and write an empty value as `base64:`"
                )
            fields["value"] = NULL if value is None or (null and not value) else ("", value)
        else:
            fields["value"] = _to_json(row), None
        if row.get(self._key):
            fields["key"] = "", row[self._key]
        try:
            return parse_fields(fields)
        except ValueError as error:
            raise UnclearText(f"line {line:,} is not a record: {printable(error)}") from error

    def _check_cells(self, cells: list[str], line: int) -> None:
        """A column without a name must be empty, or only count the rows, as the first one of pandas does."""
        names = self._header
        if any(names[len(cells) :]) or any(cell.strip() for cell in cells[len(names) :]):
            advice = "Delete any title above the header row. " if len(names) == 1 else ""
            raise UnclearText(
                f"line {line:,} has {format_count(len(cells), 'column')}, but the header row has {len(names)}. "
                f"{advice}Put double quotes around a cell that contains the separator"
            )
        for number, (name, cell) in enumerate(zip(names, cells, strict=False)):
            if name or not cell.strip():
                continue
            if number or cell.strip() not in ("0", "1", str(self._row_number + 1)):
                raise UnclearText(
                    f"line {line:,} has {cell[:30]!r} in column {number + 1}, which has no name. "
                    "Name the column in the header row, or delete any title above that row"
                )
            self._row_number = int(cell)
