"""Columns of bytes get their types, and values become a column for each field.

pyarrow's reader of JSON is told the types, and does nearly all the work. Where it refuses some rows, they are cut into parts until few are
left, and Python reads those: it finds wider types, or names the odd record. Values with a schema are always read by Python.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import reduce
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from nebula.errors.client import InvalidArgument, OddRecord
from nebula.schemas import ParsedSchema, UndecodableValue
from nebula.schemas.values import decoded, framing
from nebula.tables.batches import json_lines
from nebula.tables.writing import json_text

Registered = Callable[[int | str | None, str], ParsedSchema | None]
"""Finds the schema of an id or guid, or without one the newest. It also gets the subject."""
VALUES, ODD = ("auto", "json", "schema", "text", "bytes"), ("error", "skip", "keep")
TEXT, BYTES, WHOLE, REAL, TRUTH, TIME = (
    pa.string(),
    pa.binary(),
    pa.int64(),
    pa.float64(),
    pa.bool_(),
    pa.timestamp("ms", "UTC"),
)
FOUND = {
    str: TEXT, bytes: BYTES, int: WHOLE, float: REAL, bool: TRUTH, datetime: pa.timestamp("us", "UTC"), date: pa.date32(),
    time: pa.time64("us"), timedelta: pa.duration("us"),
}  # fmt: skip
"""The type of a column that has such values. That of all others is text."""
NAMED = {"text": TEXT, "bytes": BYTES, "int": WHOLE, "float": REAL, "timestamp": TIME, "date": pa.date32()}
"""Names of types beside Arrow's own."""
OWN = ("_partition", "_offset", "_time", "_key", "_headers", "_value", "_error")
MAX_COLUMNS, MAX_FIELDS, MAX_DEPTH = 1000, 200, 16
"""An object within a value that has more names in all records together, or lies deeper, is text: it would take rows times names."""
MAX_DECLARED_TYPES = 20_000
"""Types that are taken from one schema; the rest is text. A short schema that uses each of its types twice spells out millions."""
AVRO = {
    "boolean": TRUTH, "int": pa.int32(), "long": WHOLE, "float": pa.float32(), "double": REAL, "bytes": BYTES, "fixed": BYTES,
    "int date": pa.date32(), "int time-millis": pa.time32("ms"), "long time-micros": pa.time64("us"),
} | {
    f"long {local}timestamp-{name}": pa.timestamp(unit, None if local else "UTC")
    for local in ("", "local-") for name, unit in (("millis", "ms"), ("micros", "us"), ("nanos", "ns"))
}  # fmt: skip
"""By type, or type and logical type. Others are text."""
PROTOBUF = {
    1: REAL, 2: pa.float32(), 3: WHOLE, 4: pa.uint64(), 5: pa.int32(), 6: pa.uint64(), 7: pa.uint32(), 8: TRUTH, 12: BYTES,
    13: pa.uint32(), 15: pa.int32(), 16: WHOLE, 17: pa.int32(), 18: WHOLE,
}  # fmt: skip
"""By the numbers of `FieldDescriptorProto.Type`. Others are text."""
FEW, PARTS = 128, 16
"""Rows that Python reads, and into how many parts more of them are cut."""
UNREADABLE = (ValueError, TypeError, ArithmeticError, RecursionError, pa.ArrowException)


class Shape:
    """The columns of one topic's table. `find` looks at a sample; then `schema` holds, and `rows` gives tables that have it."""

    def __init__(
        self,
        topic: str,
        *,
        values: str | Callable[[bytes], Any] = "auto",
        types: Mapping[str, Any] | None = None,
        columns: Mapping[str, Any] | pa.Schema | None = None,
        odd: str = "error",
        registered: Registered | None = None,
        threads: bool = True,
    ) -> None:
        """`NebulaClient.table` explains the arguments. :param threads: JSON is read on all cores. :raises InvalidArgument: one is wrong."""
        for name, given, known in (("values", "auto" if callable(values) else values, VALUES), ("odd", odd, ODD)):
            if given not in known:
                raise InvalidArgument(f"{name} is {given!r}; it should be one of {', '.join(known)}")
        if types is not None and columns is not None:
            raise InvalidArgument("columns states all fields with their types, and types some of them: leave out one")
        self._stated = _stated("types" if columns is None else "columns", types if columns is None else columns)
        if self._stated and values in ("text", "bytes"):
            raise InvalidArgument(f"with values={values!r} there are no fields: leave out their types")
        self._topic, self._odd, self.registered, self._threads = topic, odd, registered, threads
        self._asked, self._values = values, values
        self._finds = columns is None
        self._found: dict[str, Any] = {}
        """The fields that were seen: None, a type, a list with the kind of its items, a map's pair of kinds, or a dict like this one."""
        self._declared: dict[object, set[str]] = {}
        """Of each schema or type of message that was seen, the fields whose types it states."""
        self._plain = {"key": TEXT, "header": TEXT, "value": BYTES if values == "bytes" else TEXT}
        self._keys_have_schemas = False
        self.skipped = 0
        """Odd records that were left out."""
        self._settle()

    # ── finding ──

    def may_name_schemas(self, sample: Sequence[pa.RecordBatch]) -> bool:
        """Is `registered` needed for records like these?"""
        return self._asked == "schema" or self._needs_latest(sample) or any(
            (data[:1] == b"\0" and len(data) > 4) or any(name.endswith("_schema_id") for name, _value in headers)
            for raw in sample for part in ("key", "value") for data, headers in _cells(raw, part)
        )  # fmt: skip

    def _needs_latest(self, sample: Sequence[pa.RecordBatch]) -> bool:
        """Without any value, only the topic's newest schema can tell its columns."""
        wanted = self._finds and self._asked in ("auto", "schema")
        return wanted and all(raw["value"].null_count == len(raw) for raw in sample)

    def find(self, sample: Iterable[pa.RecordBatch]) -> None:
        """Find in some records what the values are, and their types."""
        every = list(sample)
        if self._asked == "auto":
            kinds = Counter(
                self._kind(value, "value", headers) for raw in every for value, headers in _cells(raw, "value")
            )
            fielded = self._stated or 2 * (kinds["json"] + kinds["schema"]) >= max(1, kinds.total())
            self._values = "text" if not fielded else "schema" if kinds["schema"] else "json"
        if self.registered and self._needs_latest(every) and (latest := self.registered(None, f"{self._topic}-value")):
            self._values = "schema"
            with suppress(*UNREADABLE):  # a file of Protobuf may have no message
                self._declare(latest, b"\0")
        keys = (self._kind(key, "key", headers) for raw in every for key, headers in _cells(raw, "key"))
        self._keys_have_schemas = next(keys, "") == "schema" and all(kind == "schema" for kind in keys)
        self._settle()
        for raw in every:
            self.widened(raw)

    def _kind(self, data: bytes, part: str, headers: Sequence[tuple[str, bytes | None]]) -> str:
        try:
            if data.lstrip()[:1] == b"{":
                _json_object(data)
                return "json"
            if self.registered is not None:
                self._by_schema(data, part, headers)
                return "schema"
        except UNREADABLE:
            pass
        return "other"

    def _by_schema(
        self, data: bytes, part: str, headers: Sequence[tuple[str, bytes | None]], widen: bool = False
    ) -> tuple[Any, Container[str]]:
        """A key or value as its schema decodes it. With `widen` also the fields whose types that states, which are noted."""
        framed = framing(data, headers, part)
        if framed is None or self.registered is None:
            raise ValueError(f"its {part} {data[:20]!r} is no JSON, and no schema is known that it could name")
        schema = self.registered(framed[0], f"{self._topic}-{part}")
        if schema is None:
            raise ValueError(f"schema {framed[0]} is unknown")
        try:
            return decoded(schema, framed[1]), self._declare(schema, framed[1]) if widen else ()
        except UndecodableValue as wrong:
            raise ValueError(str(wrong)) from None

    def _declare(self, schema: Any, payload: bytes) -> set[str]:
        """Note the types that a schema states, once, and return their fields. JSON Schema leaves too much open to state any."""
        message = schema.message_type(payload)[0] if hasattr(schema, "message_type") else None
        if (message or schema) not in self._declared:
            kinds = DeclaredKinds().fields(getattr(schema, "definition", None), message)
            self._make_room(kinds)
            for name, kind in kinds.items():
                self._found[name] = None if name in self._stated else _wider(self._found.get(name), kind)
            self._declared[message or schema] = {name for name, kind in kinds.items() if kind is not None}
        return self._declared[message or schema]

    def _settle(self) -> None:
        """Make the schema of what is known."""
        self._fielded = self._values not in ("auto", "text", "bytes")
        found = {name: _type_of(kind) for name, kind in self._found.items()}
        self._fields = pa.schema({**found, **self._stated} if self._fielded else {})
        pair = pa.struct([("name", TEXT), ("value", self._plain["header"])])
        own = dict(zip(OWN, (pa.int32(), WHOLE, TIME, self._plain["key"], pa.list_(pair)), strict=False))
        taken = {*OWN, *self._fields.names}
        for field in self._fields:
            name = field.name
            while field.name in OWN and name in taken:
                name += "_"
            taken.add(name)
            own[name] = field.type
        if not self._fielded:
            own["_value"] = self._plain["value"]
        if self._odd == "keep":
            own |= {"_value": own.get("_value", BYTES), "_error": TEXT}
        self.schema = pa.schema(own)

    def widened(self, raw: pa.RecordBatch) -> pa.Table | None:
        """Like `rows`, but types that were found grow with these records. None if they did, or if one is odd that may not be."""
        before = self.schema
        pairs = raw["headers"].flatten()
        for part, column in (("key", raw["key"]), ("header", pairs.field("value")), ("value", raw["value"])):
            fixed = {"key": self._keys_have_schemas, "header": False, "value": self._fielded or self._asked != "auto"}[
                part
            ]
            if not fixed and self._plain[part] == TEXT and _as_text(column) is None:
                self._plain[part] = BYTES
                self._settle()
        odd: dict[int, str] = {}
        parts = self._parts(raw, 0, odd, self._finds) if self._fielded else []
        if self.schema != before:
            return None
        try:
            return self._joined(raw, parts, odd)
        except OddRecord:
            return None

    # ── converting ──

    def rows(self, raw: pa.RecordBatch) -> pa.Table:
        """Records as a table with `schema`. :raises OddRecord: one does not fit, and should neither be skipped nor kept."""
        odd: dict[int, str] = {}
        return self._joined(raw, self._parts(raw, 0, odd, False) if self._fielded else [], odd)

    def _parts(self, raw: pa.RecordBatch, at: int, odd: dict[int, str], widen: bool) -> list[pa.Table]:
        """The fields of records that begin with row `at`. `odd` gets why rows have none."""
        if not len(raw):
            return []
        if self._values == "json":
            if (table := self._read_by_arrow(raw["value"])) is not None:
                return [table]
            if len(raw) > FEW:
                step = max(FEW, -(-len(raw) // PARTS))
                starts = range(0, len(raw), step)
                return [
                    part for start in starts for part in self._parts(raw.slice(start, step), at + start, odd, widen)
                ]
        return [self._read_by_python(raw, at, odd, widen)]

    def _read_by_arrow(self, values: pa.Array) -> pa.Table | None:
        lines, others, longest = json_lines(values)
        if others > values.null_count or not self._fields:
            return None
        reading = pyarrow.json.ReadOptions(use_threads=self._threads, block_size=(1 << 20) + 2 * longest)
        parsing = pyarrow.json.ParseOptions(
            self._fields, unexpected_field_behavior="error" if self._finds else "ignore"
        )
        try:
            table = pyarrow.json.read_json(pa.BufferReader(lines), reading, parsing)
            table.validate(full=True)  # the reader lets through what is no UTF-8
        except pa.ArrowException:
            return None
        return table if len(table) == len(values) else None

    def _read_by_python(self, raw: pa.RecordBatch, at: int, odd: dict[int, str], widen: bool) -> pa.Table:
        objects: list[dict[str, Any]] = []
        for row, (value, headers) in enumerate(zip(raw["value"].to_pylist(), _headers(raw), strict=True), at):
            try:
                found = {} if value is None else self._decoded(value, headers, widen)
            except UNREADABLE as wrong:
                found, odd[row] = {}, _why(wrong)
            objects.append(found)
        if widen:
            self._settle()
        fit = _fitter(pa.struct(self._fields), "", self._stated if self._finds else None)
        for row, found in enumerate(objects):
            try:
                objects[row] = fit(found)
            except UNREADABLE as wrong:
                objects[row], odd[at + row] = {}, _why(wrong)
        return pa.Table.from_struct_array(_array(objects, pa.struct(self._fields), at, odd))

    def _decoded(self, value: bytes, headers: Sequence[tuple[str, bytes | None]], widen: bool) -> dict[str, Any]:
        declared: Container[str] = ()
        if callable(self._values):
            try:
                found = self._values(value)
            except Exception as wrong:  # somebody else's code
                raise ValueError(f"its value cannot be decoded: {wrong!r}") from wrong
        elif value[:1] == b"\0" or (headers and any(name == "__value_schema_id" for name, _said in headers)):
            found, declared = self._by_schema(value, "value", headers, widen)
        else:
            found = _json_object(value)
        fields = found if isinstance(found, dict) else {"value": found}
        if widen:
            self._learn({name: each for name, each in fields.items() if name not in declared} if declared else fields)
        return fields

    def _make_room(self, found: dict[str, Any]) -> None:
        if len(self._found) + len(found) > MAX_COLUMNS and len(self._found.keys() | found.keys()) > MAX_COLUMNS:
            raise ValueError(
                f"with its fields the table would have more than {MAX_COLUMNS} columns; state those that you need"
            )

    def _learn(self, found: dict[str, Any]) -> None:
        self._make_room(found)
        for name, value in found.items():
            if name not in self._found:
                name.encode()  # JSON can spell half a letter
            self._found[name] = None if name in self._stated else _merged(self._found.get(name), value, MAX_DEPTH)

    def _joined(self, raw: pa.RecordBatch, parts: list[pa.Table], odd: dict[int, str]) -> pa.Table:
        """The records' own columns and the fields, with the odd ones treated."""
        times = raw["time"]
        if len(raw) and pc.min(times).as_py() < 0:
            times = pc.if_else(pc.equal(times, -1), None, times)
        made = [raw["partition"], raw["offset"], times.view(TIME), self._keys(raw, odd), self._header_lists(raw, odd)]
        if self._fielded:
            made += pa.concat_tables(parts).columns if parts else self._fields.empty_table().columns
        else:
            made.append(self._plain_column(raw["value"], "value", odd))
        if odd and self._odd == "error":
            row = min(odd)
            raise OddRecord(f"offset {raw['offset'][row]} of {self._topic}-{raw['partition'][row]}: {odd[row]}")
        errors = pa.array([odd.get(row) for row in range(len(raw))], TEXT) if odd else pa.nulls(len(raw), TEXT)
        if self._odd == "keep":
            made += [pc.if_else(errors.is_valid(), raw["value"], None), errors][not self._fielded :]
        table = pa.Table.from_arrays(made, schema=self.schema)
        if odd and self._odd == "skip":
            self.skipped += len(odd)
            return table.filter(errors.is_null())
        return table

    def _plain_column(self, column: pa.Array, part: str, odd: dict[int, str]) -> pa.Array:
        """Bytes as they are, or as text."""
        if self._plain[part] == BYTES:
            return column
        if (text := _as_text(column)) is not None:
            return text
        return _array(column.to_pylist(), TEXT, 0, odd, f"its {part} is no text, unlike those that were looked at")

    def _keys(self, raw: pa.RecordBatch, odd: dict[int, str]) -> pa.Array:
        if not self._keys_have_schemas or self.registered is None:
            return self._plain_column(raw["key"], "key", odd)
        keys: list[str | None] = []
        for row, (key, headers) in enumerate(zip(raw["key"].to_pylist(), _headers(raw), strict=True)):
            try:
                keys.append(None if key is None else _text(self._by_schema(key, "key", headers)[0]))
            except UNREADABLE as wrong:
                keys.append(None)
                odd[row] = _why(wrong)
        return _array(keys, TEXT, 0, odd)

    def _header_lists(self, raw: pa.RecordBatch, odd: dict[int, str]) -> pa.Array:
        wanted = self.schema.field("_headers").type
        try:
            return raw["headers"].cast(wanted)
        except pa.ArrowInvalid:
            return _array(_headers(raw), wanted, 0, odd, "a header is no text, unlike those that were looked at")


def _headers(raw: pa.RecordBatch) -> list[list[tuple[str, bytes | None]]]:
    if not len(raw["headers"].flatten()):
        return [[]] * len(raw)
    return [
        [(pair["name"].decode(errors="replace"), pair["value"]) for pair in row] for row in raw["headers"].to_pylist()
    ]


def _cells(raw: pa.RecordBatch, part: str) -> list[tuple[bytes, list[tuple[str, bytes | None]]]]:
    """The keys or values that are not null, each with its record's headers."""
    return [each for each in zip(raw[part].to_pylist(), _headers(raw), strict=True) if each[0] is not None]


def _as_text(column: pa.Array) -> pa.Array | None:
    try:
        return column.cast(TEXT)
    except pa.ArrowInvalid:
        return None


def _array(objects: list[Any], kind: pa.DataType, at: int, odd: dict[int, str], why: str = "") -> pa.Array:
    """Objects as a column, with null for those that Arrow refuses. `odd` gets their rows, counted from `at`."""
    try:
        return pa.array(objects, kind)
    except UNREADABLE as wrong:
        if len(objects) == 1:
            odd.setdefault(at, why or _why(wrong))
            return pa.nulls(1, kind)
    half = len(objects) // 2
    return pa.concat_arrays(
        [_array(objects[:half], kind, at, odd, why), _array(objects[half:], kind, at + half, odd, why)]
    )


def _json_object(value: bytes) -> dict[str, Any]:
    try:
        found = json.loads(value.decode("utf-8-sig"))
    except ValueError as wrong:
        raise ValueError(f"its value {value[:40]!r} is no JSON: {wrong}") from None
    if not isinstance(found, dict):
        raise ValueError(f"its value {value[:40]!r} is no object of JSON")
    return found


def _why(wrong: Exception) -> str:
    said = "its value is nested too deeply" if isinstance(wrong, RecursionError) else str(wrong)[:300]
    return said.encode(errors="replace").decode()


# ── types ───────────────────────────────────────────────────────────────────────────────────────────────────────────


def _stated(argument: str, given: Any) -> dict[str, pa.DataType]:
    """The types that a caller states. :raises InvalidArgument: they are none."""
    if isinstance(given, pa.Schema):
        return dict(zip(given.names, given.types, strict=True))
    if given is not None and not (isinstance(given, Mapping) and all(isinstance(name, str) for name in given)):
        raise InvalidArgument(
            f"{argument} is {given!r}; it should be a dict such as {{'id': 'int64'}}, or a schema of Arrow"
        )
    found = {}
    for name, kind in (given or {}).items():
        try:
            if isinstance(kind, pa.DataType):
                found[name] = kind
            elif isinstance(kind, type):
                found[name] = FOUND[kind]
            elif digits := re.fullmatch(r"decimal\((\d+), ?(\d+)\)", kind.lower()):
                found[name] = pa.decimal128(int(digits[1]), int(digits[2]))
            else:
                found[name] = NAMED.get(kind.lower()) or pa.type_for_alias(kind)
        except (KeyError, ValueError, AttributeError, OverflowError):
            known = f"{', '.join(NAMED)}, bool, decimal(12,2), or one of Arrow such as int32"
            raise InvalidArgument(f"the type of {name!r} is {kind!r}; it should be {known}") from None
    return found


def _merged(kind: Any, value: Any, depth: int) -> Any:
    """The narrowest kind that holds what `kind` holds, and this value. Text holds everything."""
    if value is None or kind is TEXT:
        return kind
    if isinstance(value, dict):
        if not depth or not (kind is None or isinstance(kind, dict)):
            return TEXT
        fields = {} if kind is None else kind
        for name, each in value.items():
            if name not in fields and not (isinstance(name, str) and name.isprintable() and len(fields) < MAX_FIELDS):
                return TEXT
            fields[name] = _merged(fields.get(name), each, depth - 1)
        return fields
    if isinstance(value, list | tuple):
        if not depth or not (kind is None or isinstance(kind, list)):
            return TEXT
        item = kind and kind[0]
        for each in value:
            item = _merged(item, each, depth - 1)
        return [item]
    own = FOUND.get(type(value), TEXT)
    if own is WHOLE and not -(1 << 63) <= value < 1 << 63:
        return TEXT
    if isinstance(value, Decimal) and value.is_finite():
        scale = max(-int(value.as_tuple().exponent), getattr(kind, "scale", 0))
        fits = (kind is None or hasattr(kind, "scale")) and scale + max(value.adjusted(), 0) < 38
        return pa.decimal128(38, scale) if fits else TEXT
    return own if kind is None or kind is own else _wider(kind, own)


def _wider(one: Any, other: Any) -> Any:
    """The narrowest kind that holds what two kinds hold."""
    if one is None or other is None:
        return other if one is None else one
    if isinstance(one, dict) and isinstance(other, dict):
        return {name: _wider(one.get(name), other.get(name)) for name in one | other}
    if isinstance(one, list) and isinstance(other, list):
        return [_wider(one[0], other[0])]
    if isinstance(one, tuple) and isinstance(other, tuple) and one[0] == other[0]:
        return one[0], _wider(one[1], other[1])
    if not (isinstance(one, pa.DataType) and isinstance(other, pa.DataType)):
        return TEXT
    if one == other:
        return one

    def both(*tests: Callable[[Any], bool]) -> bool:
        return all(any(test(each) for test in tests) for each in (one, other))

    is_ = pa.types
    if both(is_.is_integer):
        return pa.uint64() if both(is_.is_unsigned_integer) else TEXT if pa.uint64() in (one, other) else WHOLE
    if both(is_.is_decimal):
        scale = max(one.scale, other.scale)
        return _decimal(max(each.precision - each.scale for each in (one, other)) + scale, scale)
    if both(is_.is_time) or (both(is_.is_timestamp) and one.tz == other.tz):
        return max(one, other, key=lambda each: ("ms", "us", "ns").index(each.unit))
    return REAL if both(is_.is_integer, is_.is_floating) else TEXT


def _decimal(digits: Any, scale: Any) -> pa.DataType:
    if not (type(digits) is type(scale) is int and 0 <= scale <= digits and 0 < digits <= 76):
        return TEXT
    return (pa.decimal128 if digits <= 38 else pa.decimal256)(digits, scale)


class DeclaredKinds:
    """The kinds that one schema states. A type within itself is text there."""

    def __init__(self) -> None:
        self._left = MAX_DECLARED_TYPES
        self._named: dict[str, Any] = {}
        self._decimals = 0
        """Of Protobuf. Each value has its own scale, so the kind of a field with one is found from values."""

    def fields(self, avro: Any, message: Any) -> dict[str, Any]:
        """The columns of an Avro definition, or of a message's descriptor. None: the values have to tell."""
        kind = self._avro(avro, ()) if message is None else self._message(message, ())
        return kind if isinstance(kind, dict) else {} if kind is None or isinstance(kind, tuple) else {"value": kind}

    def _beyond(self, name: str, within: tuple[str, ...]) -> bool:
        self._left -= 1
        return self._left < 0 or len(within) > MAX_DEPTH or (bool(name) and name in within)

    def _avro(self, said: Any, within: tuple[str, ...]) -> Any:
        if isinstance(said, list):
            return reduce(_wider, [self._avro(each, within) for each in said], None)
        if said is None or said == "null":
            return None
        said = self._named.get(said, {"type": said}) if isinstance(said, str) else said
        kind, name = said["type"], ""
        if kind in ("record", "error", "enum", "fixed"):
            space = "." not in said["name"] and said.get("namespace")
            name = f"{space}.{said['name']}" if space else said["name"]
            self._named[name] = said
        if self._beyond(name, within):
            return TEXT
        if kind in ("record", "error"):
            return {each["name"]: self._avro(each["type"], (*within, name)) for each in said["fields"]}
        if kind == "array":
            return [self._avro(said["items"], (*within, ""))]
        if kind == "map":
            return TEXT, self._avro(said["values"], (*within, ""))
        if said.get("logicalType") == "decimal" and kind in ("bytes", "fixed"):
            return _decimal(said.get("precision"), said.get("scale", 0))
        return AVRO.get(f"{kind} {said.get('logicalType')}", AVRO.get(kind, TEXT))

    def _message(self, message: Any, within: tuple[str, ...]) -> Any:
        if message.full_name == "google.protobuf.Timestamp":
            return FOUND[datetime]
        if message.full_name == "confluent.type.Decimal":
            self._decimals += 1
            return None
        if message.file.name == "google/protobuf/wrappers.proto":
            return PROTOBUF.get(message.fields[0].type, TEXT)
        if self._beyond(message.full_name, within):
            return TEXT
        found: dict[str, Any] = {}
        for field in message.fields:
            inner, before = field.message_type, self._decimals
            self._left -= 1
            kind = (
                PROTOBUF.get(field.type, TEXT) if inner is None else self._message(inner, (*within, message.full_name))
            )
            if self._decimals > before:
                found[field.name] = None
            elif inner is not None and inner.GetOptions().map_entry:
                found[field.name] = tuple(kind.values()) if isinstance(kind, dict) else TEXT
            else:
                found[field.name] = [kind] if field.is_repeated else kind
        return found


def _type_of(kind: Any) -> pa.DataType:
    """Arrow's type of a kind. What has only been null or empty is text: Parquet has no objects without fields."""
    if isinstance(kind, list):
        return pa.list_(_type_of(kind[0]))
    if isinstance(kind, tuple):
        return pa.map_(kind[0], _type_of(kind[1]))
    if isinstance(kind, dict):
        return pa.struct({name: _type_of(each) for name, each in kind.items()}) if kind else TEXT
    return TEXT if kind is None else kind


def _text(value: Any) -> str:
    """Text as it is, and anything else as JSON."""
    if isinstance(value, str):
        return value
    text = json_text(value)
    return json.loads(text) if text.startswith('"') else text


def _fitter(kind: pa.DataType, path: str, stated: Mapping[str, Any] | None) -> Callable[[Any], Any]:
    """A function that makes of a value what Arrow takes for this type, or raises ValueError. Arrow itself would cut 1.5 to 1.

    :param stated: the fields whose objects may have names that their types lack; None: all.
    """
    convert = _converter(kind, path, stated)

    def fit(value: Any) -> Any:
        found = None if value is None else convert(value)
        if found is NotImplemented:
            raise ValueError(f"its field {path[1:]!r} is {_text(value)[:40]!r}, and the column has the type {kind}")
        return found

    return fit


def _converter(kind: pa.DataType, path: str, stated: Mapping[str, Any] | None) -> Callable[[Any], Any]:
    """The same for a value that is not None. It returns NotImplemented for one of another type."""
    is_ = pa.types
    if is_.is_struct(kind):
        inner = {
            each.name: _fitter(each.type, f"{path}.{each.name}", None if stated is None or each.name in stated else {})
            for each in kind
        }

        def fields(value: Any) -> Any:
            if not isinstance(value, dict):
                return NotImplemented
            if stated is not None and not value.keys() <= inner.keys():
                new = next(name for name in value if name not in inner)
                full = f"and a table has at most {MAX_COLUMNS} columns" if len(inner) >= MAX_COLUMNS else ""
                raise ValueError(
                    f"it has a field {f'{path}.{new}'[1:]!r}, {full or 'unlike the records that were looked at'}"
                )
            return {name: inner[name](each) for name, each in value.items() if name in inner}

        return fields
    if is_.is_map(kind):
        item = _fitter(kind.item_type, path, stated)
        return lambda value: (
            [(name, item(each)) for name, each in value.items()] if isinstance(value, dict) else NotImplemented
        )
    if is_.is_list(kind) or is_.is_large_list(kind):
        item = _fitter(kind.value_type, path, stated)
        return lambda value: [item(each) for each in value] if isinstance(value, list | tuple) else NotImplemented
    if is_.is_string(kind) or is_.is_large_string(kind):
        return _text
    if is_.is_integer(kind):
        return lambda value: (
            int(value) if type(value) is int or (type(value) is float and value.is_integer()) else NotImplemented
        )
    if is_.is_floating(kind):
        return lambda value: float(value) if type(value) in (int, float, Decimal) else NotImplemented
    if is_.is_boolean(kind):
        return lambda value: value if type(value) is bool else NotImplemented
    if is_.is_decimal(kind):
        return _parser(lambda value: Decimal(str(value)), str, int, float, Decimal)
    if is_.is_timestamp(kind):
        return _parser(_moment, str, int, datetime)
    if is_.is_date(kind):
        return _parser(lambda value: date.fromisoformat(value) if isinstance(value, str) else value, str, int, date)
    return lambda value: value


def _parser(parse: Callable[[Any], Any], *takes: type) -> Callable[[Any], Any]:
    def convert(value: Any) -> Any:
        try:
            return parse(value) if type(value) in takes else NotImplemented
        except (ValueError, ArithmeticError):
            return NotImplemented

    return convert


def _moment(value: str | int | datetime) -> int | datetime:
    """A number counts the column's units since 1970. A time without a zone is in UTC, as it is for Arrow's reader."""
    found = datetime.fromisoformat(value) if isinstance(value, str) else value
    return found.replace(tzinfo=UTC) if isinstance(found, datetime) and found.tzinfo is None else found
