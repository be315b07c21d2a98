"""Writes tables incrementally as an Arrow stream, Parquet, CSV or JSON lines, so output can be larger than memory."""

import io
import json
import math
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import Decimal
from functools import partial
from itertools import count, groupby, islice
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pyarrow as pa
import pyarrow.compute as pc

from nebula.errors.client import InvalidArgument
from nebula.records.json_text import dumps
from nebula.records.lines import BASE64, as_base64, record_fields, unclear_cells
from nebula.tables import FORMATS
from nebula.text_files import FORMULA_START, PLAIN_NUMBER, escape_formula

ROW_GROUP = 32 << 20
"""The size in bytes to which tables are buffered for Parquet, whose readers are slow with many small row groups."""
NANOSECONDS = {"s": 10**9, "ms": 10**6, "us": 1000, "ns": 1}
"""The length of each of Arrow's time units."""
CALENDAR_S = range(-62_135_596_800, 253_402_300_800)
"""The years 1 to 9999 in seconds since 1970. Python, and Arrow's CSV writer, can format no others."""
DAYS_IN_400_YEARS = 146_097
_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
"""Writes a result of `plain_cells` as JSON."""
_encode_as_lines = json.JSONEncoder(ensure_ascii=False, separators=("\n", ":")).encode
"""Writes a list of scalars with a line for each."""
TEXT = pa.large_string()
TEXT_HEADERS, BINARY_HEADERS = (
    pa.list_(pa.struct({"name": pa.string(), "value": kind})) for kind in (pa.string(), pa.binary())
)
TextParts = list[Any]
"""The text of each row in parts: a `str` is the same in all rows, and an array of `TEXT` has a cell for each."""
UNESCAPED_IN_JSON = bytes(each for each in range(0x20, 0x100) if each not in b'"\\')
PLAIN_FRACTION = r"^-?([1-9][0-9]*\.|0\.0{0,3}[1-9])[0-9]*$"
"""The floats that Arrow and Python write alike. They differ in whole numbers, and in when they use an exponent."""


def plain(value: Any) -> Any:
    """Convert a scalar for JSON. Bytes become `base64:…`, times ISO 8601, and decimals and non-finite floats text."""
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, bytes):
        return as_base64(value)
    if isinstance(value, Decimal) and value.is_finite() and abs(value.adjusted()) < 100:
        return f"{value:f}"
    return value.isoformat() if isinstance(value, date | time) else str(value)


def json_text(value: Any) -> str:
    """A cell or row as JSON."""
    return dumps(value, convert=plain)


def plain_cells(column: pa.Array | pa.ChunkedArray) -> list[Any]:
    """The cells of a column as JSON can hold them.
    Times are formatted from their counts, because Python's types hold less than Arrow's."""
    kind = column.type
    if isinstance(column, pa.ChunkedArray):
        return [cell for chunk in column.chunks for cell in plain_cells(chunk)]
    if pa.types.is_integer(kind) or pa.types.is_string(kind) or pa.types.is_boolean(kind):
        return list(column.to_pylist())
    if pa.types.is_nested(kind):
        return _nested_cells(column)
    if pa.types.is_dictionary(kind):
        return plain_cells(column.dictionary_decode())
    if pa.types.is_temporal(kind) and not pa.types.is_interval(kind):
        counts = column.view(pa.int32() if kind.bit_width == 32 else pa.int64()).to_pylist()
        format_count = _time_format(kind)
        return [None if each is None else format_count(each) for each in counts]
    if pa.types.is_float32(kind):  # as a double, 0.1 would gain spurious digits
        column = column.cast(pa.string()).cast(pa.float64())
    convert = int if pa.types.is_decimal(kind) and kind.scale == 0 else plain
    return [None if each is None else convert(each) for each in column.to_pylist()]


def _nested_cells(column: pa.Array) -> list[Any]:
    kind = column.type
    if pa.types.is_union(kind):
        return [plain_cells(pa.repeat(each.value, 1))[0] if each.is_valid else None for each in column]
    if pa.types.is_struct(kind):
        names = [each.name for each in kind]
        rows = zip(column.is_valid().to_pylist(), *map(plain_cells, column.flatten()), strict=True)
        return [dict(zip(names, row, strict=True)) if valid else None for valid, *row in rows]
    if pa.types.is_map(kind):
        entries = plain_cells(column.cast(pa.list_(pa.struct([kind.key_field, kind.item_field]))))
        return [None if each is None else {str(k): v for k, v in map(dict.values, each)} for each in entries]
    items = iter(plain_cells(column.flatten()))
    return [None if size is None else list(islice(items, size)) for size in pc.list_value_length(column).to_pylist()]


def json_cells(column: pa.Array | pa.ChunkedArray) -> pa.Array:
    """The JSON text of each of `plain_cells`. Arrow assembles objects and arrays from the texts of their members."""
    if not len(column):
        return pa.array([], TEXT)
    if isinstance(column, pa.ChunkedArray):
        return pa.concat_arrays(list(map(json_cells, column.chunks)))
    return _concatenated(_json_parts(column), len(column))


def _json_parts(column: pa.Array) -> TextParts:
    kind = column.type
    if pa.types.is_struct(kind):
        parts = _object_parts([each.name for each in kind], column.flatten())
    elif pa.types.is_nested(kind) and not pa.types.is_map(kind) and not pa.types.is_union(kind):
        ends = pc.cumulative_sum(pc.list_value_length(column).cast(pa.int64()).fill_null(0))
        items = pa.LargeListArray.from_arrays(pa.concat_arrays([pa.array([0]), ends]), json_cells(column.flatten()))
        parts = ["[", pc.binary_join(items, pa.scalar(",", TEXT)), "]"]
    elif pa.types.is_nested(kind) or pa.types.is_dictionary(kind):
        return [pa.array(map(_encode, plain_cells(column)), TEXT)]
    else:
        parts = _scalar_parts(column)
    if not column.null_count:
        return parts
    return [pc.if_else(column.is_valid(), _concatenated(parts, len(column)), pa.scalar("null", TEXT))]


def _scalar_parts(column: pa.Array) -> TextParts:
    """Arrow's text of the cells or, where JSON has another, that of `json`."""
    if pa.types.is_integer(column.type) or pa.types.is_boolean(column.type):
        return [column.cast(TEXT)]
    if pa.types.is_string(column.type) and not bytes(column.buffers()[2] or b"").translate(None, UNESCAPED_IN_JSON):
        return ['"', column.cast(TEXT), '"']
    if not pa.types.is_float64(column.type):
        return [_encoded_cells(column)]
    differs = pc.invert(pc.match_substring_regex(texts := column.cast(TEXT), PLAIN_FRACTION)).fill_null(False)
    return [
        pc.replace_with_mask(texts, differs, _encoded_cells(column.filter(differs))) if differs.true_count else texts
    ]


def _encoded_cells(column: pa.Array) -> pa.Array:
    return pc.split_pattern(pa.array([_encode_as_lines(plain_cells(column))[1:-1]], TEXT), "\n").flatten()


def _object_parts(names: Sequence[str], columns: Sequence[pa.Array]) -> TextParts:
    parts: TextParts = ["{"]
    for at, (name, column) in enumerate(dict(zip(names, columns, strict=True)).items()):
        parts += f"{',' if at else ''}{_encode(name)}:", *_json_parts(column)
    return [*parts, "}"]


def _concatenated(parts: TextParts, count: int) -> pa.Array:
    """The text of each of `count` rows. Adjacent constants are merged, because Arrow's time grows with the parts."""
    texts: list[Any] = []
    for is_constant, group in groupby(parts, lambda each: isinstance(each, str)):
        run = list(group)
        texts += [pa.scalar("".join(run), TEXT)] if is_constant else run
    if len(texts) > 1:
        return pc.binary_join_element_wise(*texts, pa.scalar("", TEXT))
    return pa.repeat(*texts, count) if isinstance(parts[0], str) else texts[0]


def _json_lines(rows: pa.RecordBatch) -> bytes:
    lines = _concatenated([*_object_parts(rows.column_names, rows.columns), "\n"], len(rows))
    return b"".join(lines.cast(pa.large_binary()).to_pylist())


def _time_format(kind: pa.DataType) -> Callable[[int], str]:
    """A function that formats a count of this type's units."""
    if pa.types.is_date(kind):
        return _format_date if pa.types.is_date32(kind) else lambda count: _format_date(count // 86_400_000)
    unit_ns = NANOSECONDS[kind.unit]
    if pa.types.is_timestamp(kind):
        return partial(_format_timestamp, unit_ns, _zone_named(kind.tz) if kind.tz else None)
    return lambda count: _format_time_of_day(count * unit_ns)


def _zone_named(name: str) -> tzinfo:
    """The zone of a column. DuckDB knows names that Python does not; the times then show their offset in UTC."""
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError:
        return UTC


def _format_fraction(ns: int) -> str:
    if ns % 1000:
        return f".{ns:09}"
    return f".{ns // 1000:06}" if ns else ""


def _format_time_of_day(ns: int) -> str:
    seconds, rest = divmod(abs(ns), 10**9)
    return f"{'-' * (ns < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{_format_fraction(rest)}"


def _format_date(days: int) -> str:
    if abs(days) == (1 << 31) - 1:  # DuckDB's representation
        return "infinity" if days > 0 else "-infinity"
    cycles, rest = divmod(days, DAYS_IN_400_YEARS)
    day = date(1970, 1, 1) + timedelta(rest)
    year = day.year + 400 * cycles
    return f"{year:04}-{day:%m-%d}" if 0 <= year <= 9999 else f"{year:+07}-{day:%m-%d}"


def _format_timestamp(unit_ns: int, zone: tzinfo | None, count: int) -> str:
    """ISO 8601, with the offset of the zone. A time outside the years 1 to 9999 is written as milliseconds since 1970,
    which a stated type reads back."""
    seconds, rest = divmod(count * unit_ns, 10**9)
    if seconds in CALENDAR_S:
        moment, offset = datetime(1970, 1, 1) + timedelta(seconds=seconds), "+00:00" if zone else ""
        if zone and zone is not UTC and 1 < moment.year < 9999:  # the local time may be outside the calendar
            local = moment.replace(tzinfo=UTC).astimezone(zone)
            moment, offset = local.replace(tzinfo=None), f"{local:%:z}"
        return moment.isoformat() + _format_fraction(rest) + offset
    if abs(count) == (1 << 63) - 1 and unit_ns == NANOSECONDS["us"]:  # DuckDB's representation
        return "infinity" if count > 0 else "-infinity"
    return f"{Decimal(f'{count * unit_ns}e-6'):f}".rstrip("0").rstrip(".")


def unique_names(names: Sequence[str], renamed: Callable[[str, int], bool] = lambda _name, seen: seen > 0) -> list[str]:
    """Names that differ even if case is ignored. Of those that collide, some get the suffix `_1`, `_2` and so on.

    :param renamed: selects them, given a name and how many colliding ones come before it.
    """
    counts = Counter(name.lower() for name in names)
    taken = set(counts)
    seen = Counter[str]()
    result = []
    for name in names:
        folded = name.lower()
        if counts[folded] > 1 and renamed(name, seen[folded]):
            name = next(new for number in count(1) if (new := f"{name}_{number}").lower() not in taken)
            taken.add(name.lower())
        seen[folded] += 1
        result.append(name)
    return result


class _OutputBuffer(io.RawIOBase):
    """A file that collects the written bytes in memory, until `TableWriter` takes them."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self.pieces.append(bytes(data))
        return len(self.pieces[-1])


class TableWriter:
    """Encodes tables of one schema as one file: the results of each `write`, followed by the result of `close`."""

    def __init__(self, form: str, schema: pa.Schema, *, seekable: bool = False, escape_formulas: bool = True) -> None:
        """:param seekable: use Arrow's file format instead of its stream format.
        :param escape_formulas: in CSV, put `'` before text that a spreadsheet would run.
        :raises InvalidArgument: there is no such format.
        """
        if form not in FORMATS:
            raise InvalidArgument(f"the format is {form!r}; it should be one of {', '.join(FORMATS)}")
        self._form, self._file = form, _OutputBuffer()
        self._escape_formulas = escape_formulas
        self.escaped = 0
        """Cells and column names that were escaped."""
        self._record_fields = record_fields(schema.names) if form in ("csv", "ndjson") else None
        self._buffered: list[pa.Table] = []
        self._buffered_bytes = 0
        self._writer: Any = None
        if form == "arrow":
            self._writer = (pa.ipc.new_file if seekable else pa.ipc.new_stream)(self._file, schema)
        elif form == "parquet":
            from pyarrow import parquet

            self._writer = parquet.ParquetWriter(self._file, schema, compression="zstd")
        elif form == "csv":
            names = [escape_formula(name) if escape_formulas else name for name in schema.names]
            self.escaped = sum(new != old for new, old in zip(names, schema.names, strict=True))
            self._write_csv(pa.table([pa.nulls(0)] * len(names), names), header=True)

    def write(self, table: pa.Table) -> bytes:
        """Add a table, and return the file's next bytes. Some of the table may be buffered for a later call."""
        if self._record_fields:
            columns = map(self._importable, self._record_fields, table.columns, strict=True)
            table = pa.table(list(columns), table.column_names)
        if self._form == "ndjson":
            return b"".join(map(_json_lines, filter(len, table.to_batches())))
        if self._form == "csv":
            self._write_csv(pa.table(list(map(self._csv_column, table.columns)), table.column_names), header=False)
            return self._take_output()
        self._buffered.append(table)
        self._buffered_bytes += table.nbytes
        if self._form != "parquet" or self._buffered_bytes >= ROW_GROUP:
            self._flush()
        return self._take_output()

    def close(self) -> bytes:
        """End the file, and return its last bytes."""
        if self._writer is not None:
            self._flush()
            self._writer.close()
        return self._take_output()

    def _importable(self, field: str, column: pa.ChunkedArray) -> pa.Array | pa.ChunkedArray:
        """A field of records, with base64 in place of the text that `nebula produce` would read as other bytes."""
        if field == "headers" and column.type == TEXT_HEADERS:
            values = pc.struct_field(pc.list_flatten(column), "value")
            return column.cast(BINARY_HEADERS) if pc.any(pc.starts_with(values, BASE64)).as_py() else column
        if field not in ("key", "value") or not pa.types.is_string(column.type):
            return column
        patterns = [f"^{BASE64}"]
        if self._form == "csv":
            patterns += [unclear_cells(field)] + [f"^'{FORMULA_START[1:]}"] * (not self._escape_formulas)
        column = column.combine_chunks()
        is_unclear = pc.match_substring_regex(column, "|".join(patterns)).fill_null(False)
        encoded = [as_base64(each.encode()) for each in column.filter(is_unclear).to_pylist()]
        return pc.replace_with_mask(column, is_unclear, pa.array(encoded, column.type)) if encoded else column

    def _write_csv(self, table: pa.Table, header: bool) -> None:
        from pyarrow import csv

        buffer = pa.BufferOutputStream()
        # For an empty first chunk, Arrow would write uninitialized memory.
        table = pa.Table.from_batches(filter(len, table.to_batches()), table.schema)
        csv.write_csv(table, buffer, csv.WriteOptions(include_header=header))
        self._file.write(buffer.getvalue())

    def _csv_column(self, column: pa.ChunkedArray) -> pa.Array | pa.ChunkedArray:
        """Lists and objects as JSON, and other cells that Arrow's writer cannot format as text."""
        if _can_arrow_format(column):
            return column
        if pa.types.is_nested(column.type) and not pa.types.is_union(column.type):  # no bracket starts a formula
            return pc.if_else(column.is_valid(), json_cells(column), None)
        if not pa.types.is_string(column.type):
            cells = [each if each is None or isinstance(each, str) else _encode(each) for each in plain_cells(column)]
            is_number = pa.types.is_temporal(column.type) or pa.types.is_decimal(column.type)
            column = pa.array(cells, pa.string())
            if is_number:
                return column
        if self._escape_formulas and pc.any(starts := pc.match_substring_regex(column, FORMULA_START)).as_py():
            formulas = pc.and_not(starts, pc.match_substring_regex(column, PLAIN_NUMBER))
            self.escaped += pc.sum(formulas).as_py()
            return pc.if_else(formulas, pc.binary_join_element_wise("'", column, ""), column)
        return column

    def _flush(self) -> None:
        if any(map(len, self._buffered)):
            self._writer.write_table(pa.concat_tables(self._buffered))
        self._buffered, self._buffered_bytes = [], 0

    def _take_output(self) -> bytes:
        pieces, self._file.pieces = self._file.pieces, []
        return b"".join(pieces)


def _can_arrow_format(column: pa.ChunkedArray) -> bool:
    """Whether Arrow's CSV writer formats all cells of a column correctly, and none can be a formula."""
    kind = column.type
    if pa.types.is_decimal(kind):
        return bool(kind.scale <= 6)  # beyond that it writes 0E-10
    if not pa.types.is_temporal(kind):
        return bool(pa.types.is_primitive(kind))
    if pa.types.is_interval(kind):
        return False
    if pa.types.is_duration(kind) or column.null_count == len(column):
        return True
    unit_ns = 86_400 * 10**9 if pa.types.is_date32(kind) else NANOSECONDS[getattr(kind, "unit", "ms")]
    extremes = pc.min_max(column.cast(pa.int32() if kind.bit_width == 32 else pa.int64())).as_py().values()
    valid_seconds = range(86_400) if pa.types.is_time(kind) else CALENDAR_S
    return all(each * unit_ns // 10**9 in valid_seconds for each in extremes)
