"""Tables as Arrow's stream, Parquet, CSV or lines of JSON, piece by piece: so a file or an answer can be larger than memory."""

from __future__ import annotations

import base64
import io
import json
import math
from datetime import date, time
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nebula.errors.client import InvalidArgument
from nebula.tables import FORMATS

ROW_GROUP = 32 << 20
"""Bytes of small tables that are gathered for Parquet, whose readers are slow with many small groups of rows."""


def plain(value: Any) -> Any:
    """A cell as JSON can hold it. Bytes are `base64:…`, times as in ISO 8601, decimals and endless numbers are text."""
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, dict):
        return {str(name): plain(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [plain(each) for each in value]
    if isinstance(value, bytes):
        return "base64:" + base64.b64encode(value).decode()
    return value.isoformat() if isinstance(value, date | time) else str(value)


def json_text(value: Any) -> str:
    """A cell or row as JSON."""
    return json.dumps(plain(value), ensure_ascii=False, separators=(",", ":"))


def plain_cells(column: pa.Array | pa.ChunkedArray) -> list[Any]:
    """The cells of a column as JSON can hold them."""
    try:
        maps = {"maps_as_pydicts": "lossy"} if "map<" in str(column.type) else {}
        return [plain(each) for each in column.to_pylist(**maps)]
    except (OverflowError, ValueError):  # a time beyond the year 9999, as when somebody published microseconds
        return [_plain_scalar(each) for each in column]


def _plain_scalar(cell: pa.Scalar) -> Any:
    try:
        return plain(cell.as_py())
    except (OverflowError, ValueError):
        if pa.types.is_struct(cell.type):
            return {name: _plain_scalar(each) for name, each in cell.items()}
        return [_plain_scalar(each) for each in cell.values] if pa.types.is_nested(cell.type) else str(cell.value)


class _Gathered(io.RawIOBase):
    """A file whose bytes are taken away as they come."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self.pieces.append(bytes(data))
        return len(self.pieces[-1])


class TableWriter:
    """Makes the bytes of one file from tables of one schema: those that `write` returns each time, and then those of `close`."""

    def __init__(self, form: str, schema: pa.Schema, *, seekable: bool = False) -> None:
        """:param seekable: Arrow's format for files, in place of that for streams. :raises InvalidArgument: no such form."""
        if form not in FORMATS:
            raise InvalidArgument(f"the format is {form!r}; it should be one of {', '.join(FORMATS)}")
        self._form, self._file = form, _Gathered()
        self._held: list[pa.Table] = []
        self._held_bytes = 0
        self._writer: Any = None
        if form == "arrow":
            self._writer = (pa.ipc.new_file if seekable else pa.ipc.new_stream)(self._file, schema)
        elif form == "parquet":
            from pyarrow import parquet

            self._writer = parquet.ParquetWriter(self._file, schema, compression="zstd")
        elif form == "csv":
            from pyarrow import csv

            self._writer = csv.CSVWriter(self._file, _flat(schema.empty_table()).schema)

    def write(self, table: pa.Table) -> bytes:
        """The next bytes. Some may come later."""
        if self._form == "ndjson":
            rows = zip(*map(plain_cells, table.columns), strict=True)
            encode, names = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode, table.column_names
            return "".join(encode(dict(zip(names, row, strict=True))) + "\n" for row in rows).encode()
        self._held.append(_flat(table) if self._form == "csv" else table)
        self._held_bytes += table.nbytes
        if self._form != "parquet" or self._held_bytes >= ROW_GROUP:
            self._pass_on()
        return self._taken()

    def close(self) -> bytes:
        """The last bytes."""
        if self._writer is not None:
            self._pass_on()
            self._writer.close()
        return self._taken()

    def _pass_on(self) -> None:
        if any(map(len, self._held)):
            self._writer.write_table(pa.concat_tables(self._held))
        self._held, self._held_bytes = [], 0

    def _taken(self) -> bytes:
        pieces, self._file.pieces = self._file.pieces, []
        return b"".join(pieces)


def _flat(table: pa.Table) -> pa.Table:
    """A table for CSV: lists and objects as JSON, and other cells that it has no form for as text."""
    is_ = pa.types
    for number, field in enumerate(table.schema):
        if not any(each(field.type) for each in (is_.is_primitive, is_.is_string, is_.is_decimal)) or is_.is_interval(
            field.type
        ):
            if is_.is_list(field.type) and not table[number].null_count and not len(pc.list_flatten(table[number])):
                # Most records have no headers.
                table = table.set_column(number, field.name, pa.repeat("[]", len(table)))
                continue
            cells = [
                each if each is None or isinstance(each, str) else json_text(each)
                for each in plain_cells(table[number])
            ]
            table = table.set_column(number, field.name, pa.array(cells, pa.string()))
    return table
