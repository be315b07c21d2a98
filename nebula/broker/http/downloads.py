"""Encodes the results of a search: as lines for the console, and as JSON or CSV files for download."""

import csv
import io
import json
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Literal

from nebula.broker.admin.responses.records import RecordPart, RecordRow, SearchLine
from nebula.model import NebulaError
from nebula.records.json_text import JsonNumber, dumps
from nebula.records.lines import as_base64, as_text, unclear_cells
from nebula.text_files import escape_formula

LINES, TABLE = b"application/x-ndjson", b"text/csv; charset=utf-8"
SAMPLE_RECORDS, SAMPLE_BYTES = 1000, 8 << 20
"""The records and bytes sampled to choose a table's columns, because the header is sent before the rest is found."""
MAX_COLUMNS, MAX_DEPTH = 500, 8
EPOCH = datetime.fromtimestamp(0, UTC)
WRITE_BYTES = 64 << 10
"""The bytes of a download that are written together."""
_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode
_decode = json.JSONDecoder(parse_float=JsonNumber, parse_constant=int).decode
"""Parses JSON. `int` rejects NaN and Infinity, which are not JSON."""
_find_unclear = {field: re.compile(unclear_cells(field)).search for field in ("key", "value")}


class IncompleteDownload(NebulaError):
    """The search failed midway. The connection is aborted, so that the client does not take the file for complete."""


def encoded(response: object) -> bytes:
    """Encode a response as JSON. :raises ValueError: it has a non-finite number, which browsers cannot parse."""
    return _encode(response).encode("utf-8", "replace")


def form_of(download: str) -> tuple[str, bytes, Callable[[SearchLine], bytes]]:
    """The file extension, content type and line encoder that the parameter `download` selects.
    The encoder returns the bytes to write now."""
    if download in ("", "0"):
        return "", LINES, lambda line: encoded(line) + b"\n"
    table = RecordTable()
    forms = {"csv": table.add, "json": _json_line}
    encode_record = forms.get(download, lambda record: encoded(record) + b"\n")
    unsent = bytearray()

    def encode_line(line: SearchLine) -> bytes:
        if "record" in line:
            unsent.extend(encode_record(line["record"]))
            if len(unsent) < WRITE_BYTES:
                return b""
        elif (why := line["searched"]["why"]) not in (None, "end", "limit"):
            raise IncompleteDownload(why)
        elif why and download == "csv":
            unsent.extend(table.begin())
        chunk = bytes(unsent)
        unsent.clear()
        return chunk

    return ("csv", TABLE, encode_line) if download == "csv" else ("jsonl", LINES, encode_line)


def _text(part: RecordPart | None) -> str | None:
    if part is None:
        return None
    is_hex = part["kind"] == "hex"
    return as_text(bytes.fromhex(part["text"].partition(" ")[0]) if is_hex else part["text"].encode(errors="replace"))


def _importable(record: RecordRow, field: Literal["key", "value"]) -> str | None:
    """The key or the value as a cell from which `nebula produce --csv` gets the same bytes."""
    text = _text(record[field])
    return as_base64(text.encode()) if text is not None and _find_unclear[field](text) else text


def _structure_text(part: RecordPart | None) -> str | None:
    """The text of a value that is a JSON object or array; None for any other value."""
    if part is None or part["kind"] in ("text", "hex") or not (text := part["text"]).startswith(("{", "[")):
        return None
    # Python has parsed or written the text already, but it accepts these words as numbers.
    return None if ("NaN" in text or "Infinity" in text) and _parsed(text) is None else text


def _parsed(text: str | None) -> object:
    """An object or array, with its numbers as they are written; None if there is no text, or it is not JSON."""
    try:
        return None if text is None else _decode(text)
    except ValueError, ArithmeticError, RecursionError:
        return None


def _json_line(record: RecordRow) -> bytes:
    """Encode a record as a line. A JSON value is copied verbatim, so that long numbers keep their digits.
    Stored JSON that a line cannot hold unchanged is written as a string."""
    part = record["value"]
    structure = _structure_text(part) or ""
    value = structure.replace("\n", " ").replace("\r", " ").rstrip()
    if not value or (part is not None and part["kind"] == "json" and value != structure):
        value = _quoted(part)
    headers = ",".join([f"[{_encode(each['name'])},{_quoted(each['value'])}]" for each in record["headers"]])
    return (
        f'{{"topic":{_encode(record["topic"])},"partition":{record["partition"]},"offset":{record["offset"]},'
        f'"timestamp":{record["timestamp"]},"key":{_quoted(record["key"])},"headers":[{headers}],"value":{value}}}\n'
    ).encode("utf-8", "replace")


def _quoted(part: RecordPart | None) -> str:
    return "null" if part is None else _encode(_text(part))


def _add_fields(row: dict[str, object], name: str, value: object, depth: int = 0) -> None:
    """Add the fields of an object to a row. Nested fields get dotted names."""
    if isinstance(value, dict) and value and depth < MAX_DEPTH:
        for inner, each in value.items():
            _add_fields(row, f"{name}.{inner.replace('.', '..')}", each, depth + 1)
    else:
        row[name] = value


def _cell(value: object) -> object:
    if isinstance(value, str):
        return escape_formula(value)
    return None if value is None else dumps(value, (", ", ": "))


class RecordTable:
    """Records as CSV, with a column for the whole value, and one for each of its fields.

    All cells but nulls are quoted, which lets `nebula produce --csv` tell a tombstone from an empty value.
    Fields that first appear after the header was sent go into the last column, as JSON.
    """

    def __init__(self) -> None:
        self._columns: dict[str, None] = {}
        self._buffered_rows: list[dict[str, object]] | None = []
        """The rows that wait for the header; None once that is sent."""
        self._bytes = 0
        self._output = io.StringIO()
        self._writer = csv.writer(self._output, quoting=csv.QUOTE_NOTNULL)

    def add(self, record: RecordRow) -> bytes:
        """Add a record, and return the bytes that can be sent now."""
        structure = _parsed(_structure_text(record["value"]))
        row: dict[str, object] = {
            "partition": record["partition"],
            "offset": record["offset"],
            "time": _format_time(record["timestamp"]),
            "key": _importable(record, "key"),
            "value": _importable(record, "value"),
        }
        if isinstance(structure, dict) and structure:
            _add_fields(row, "value", structure)
        row["headers"] = [[each["name"], _text(each["value"])] for each in record["headers"]] or None
        if self._buffered_rows is None:
            return self._lines([self._cells(row)])
        self._buffered_rows.append(row)
        self._bytes += record["value"]["bytes"] if record["value"] is not None else 0
        return self.begin() if len(self._buffered_rows) >= SAMPLE_RECORDS or self._bytes >= SAMPLE_BYTES else b""

    def begin(self) -> bytes:
        """The header and the buffered rows, unless they were already sent.
        A byte-order mark makes Excel read them as UTF-8."""
        rows, self._buffered_rows = self._buffered_rows, None
        if rows is None:
            return b""
        names = dict.fromkeys(name for row in rows for name in row if name.startswith("value."))
        self._columns = dict.fromkeys(
            ["partition", "offset", "time", "key", "value", *[*names][:MAX_COLUMNS], "headers"]
        )
        return "\ufeff".encode() + self._lines([[*self._columns, "other fields"], *map(self._cells, rows)])

    def _cells(self, row: dict[str, object]) -> list[object]:
        other = {name: value for name, value in row.items() if name not in self._columns and value is not None}
        return [*map(_cell, map(row.get, self._columns)), _cell(other or None)]

    def _lines(self, rows: list[list[object]]) -> bytes:
        self._output.truncate(self._output.seek(0))
        self._writer.writerows(rows)
        return self._output.getvalue().encode("utf-8", "replace")


def _format_time(ms: int) -> str | None:
    """A record's time in UTC, or in milliseconds if it is beyond the year 9999; None if it has none."""
    try:
        return (EPOCH + timedelta(milliseconds=ms)).isoformat(timespec="milliseconds") if ms >= 0 else None
    except OverflowError:
        return str(ms)
