"""The types of columns: those that a program states, that values have, and that a schema declares.

During inference a type is a *kind*: None if only nulls were seen, an Arrow type, a `NumberKind`, a list with the kind
of its items, a map's pair of kinds, or a dict with the kind of each field.

Protobuf's `Timestamp` has microseconds, or nanoseconds if a value needs them. It is text if another value is then
outside the years 1678 to 2261. Old Avro records get the defaults and the renamed top-level fields of the newest schema.
A topic without values has the columns of the newest schema of `TOPIC-value`.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import reduce
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nebula.errors.client import InvalidArgument
from nebula.records.branches import BRANCH_KEY
from nebula.records.json_text import JsonNumber, fits_double
from nebula.schemas.values import (
    FREE_FORM,
    NanosecondTime,
    is_repeated,
)
from nebula.tables.conversion import MAX_EXACT_INT, TimeCount, exact_decimal
from nebula.tables.writing import NANOSECONDS

TEXT = pa.string()
BYTES = pa.binary()
INT64 = pa.int64()
FLOAT64 = pa.float64()
BOOLEAN = pa.bool_()
TIME = pa.timestamp("ms", "UTC")
FOUND = {
    str: TEXT, bytes: BYTES, int: INT64, float: FLOAT64, bool: BOOLEAN, datetime: pa.timestamp("us", "UTC"),
    date: pa.date32(), time: pa.time64("us"), timedelta: pa.duration("us"), NanosecondTime: pa.timestamp("ns", "UTC"),
}  # fmt: skip
"""The column type for each Python type. All other values become text."""
NAMED = {"text": TEXT, "bytes": BYTES, "int": INT64, "float": FLOAT64, "timestamp": TIME, "date": pa.date32()}
"""Names of types beside Arrow's own."""
MAX_FIELDS, MAX_DEPTH = 200, 16
"""The limits on a nested object's distinct field names, and on its depth.

Beyond them it becomes text, because a struct column needs memory for each name in each row.
"""
MAX_DECLARED_TYPES = 20_000
"""The maximum number of types that are taken from one schema; the rest become text.

A short schema that uses each of its types twice expands to millions.
"""
AVRO = {
    "boolean": BOOLEAN,
    "int": pa.int32(),
    "long": INT64,
    "float": pa.float32(),
    "double": FLOAT64,
    "bytes": BYTES,
    "fixed": BYTES,
    "fixed duration": TEXT,
    "int date": pa.date32(),
    "int time-millis": pa.time32("ms"),
    "long time-micros": pa.time64("us"),
} | {
    f"long {local}timestamp-{name}": pa.timestamp(unit, None if local else "UTC")
    for local in ("", "local-")
    for name, unit in (("millis", "ms"), ("micros", "us"), ("nanos", "ns"))
}
"""The Arrow type for each Avro type, or pair of type and logical type. Others become text."""
PROTOBUF = {
    1: FLOAT64, 2: pa.float32(), 3: INT64, 4: pa.uint64(), 5: pa.int32(), 6: pa.uint64(), 7: pa.uint32(), 8: BOOLEAN,
    12: BYTES, 13: pa.uint32(), 15: pa.int32(), 16: INT64, 17: pa.int32(), 18: INT64,
}  # fmt: skip
"""The Arrow type for each number of `FieldDescriptorProto.Type`. Others become text."""
NANOSECOND_YEARS = range(1678, 2262)
"""The years that a timestamp in nanoseconds can hold."""
MAX_DECIMAL_DIGITS = 38
"""The digits of an inferred decimal. DuckDB and polars have no wider one."""
WHOLE_DECIMAL = pa.decimal128(MAX_DECIMAL_DIGITS, 0)


class NumberKind(Enum):
    """Kinds of numbers that a float64 would round."""

    LARGE_INT = INT64


def stated_types(argument: str, given: Any) -> dict[str, pa.DataType]:
    """Convert the types that a caller states to Arrow types. :raises InvalidArgument: one is not a type."""
    if isinstance(given, pa.Schema):
        return dict(zip(given.names, given.types, strict=True))
    if given is not None and not (isinstance(given, Mapping) and all(isinstance(name, str) for name in given)):
        raise InvalidArgument(
            f"{argument} is {given!r}; it should be a dict such as {{'id': 'int64'}}, or an Arrow schema"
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
        except KeyError, ValueError, AttributeError, OverflowError:
            known = f"{', '.join(NAMED)}, bool, decimal(12,2), or an Arrow type such as int32"
            raise InvalidArgument(f"the type of {name!r} is {kind!r}; it should be {known}") from None
    return found


def merge_kind(kind: Any, value: Any, depth: int) -> Any:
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
            fields[name] = merge_kind(fields.get(name), each, depth - 1)
        return fields
    if isinstance(value, list | tuple):
        if not depth or not (kind is None or isinstance(kind, list)):
            return TEXT
        item = kind and kind[0]
        for each in value:
            item = merge_kind(item, each, depth - 1)
        return [item]
    value_kind = FOUND.get(type(value), TEXT)
    if value_kind is INT64 and abs(value) > MAX_EXACT_INT:
        value_kind = NumberKind.LARGE_INT if -(1 << 63) <= value < 1 << 63 else WHOLE_DECIMAL
    elif isinstance(value, JsonNumber):
        value_kind = FLOAT64 if fits_double(value.text) else WHOLE_DECIMAL
    elif isinstance(value, Decimal):
        value_kind = WHOLE_DECIMAL
    merged = value_kind if kind is None or kind is value_kind else wider_kind(kind, value_kind)
    return _with_scale_of(value, merged) if isinstance(merged, pa.Decimal128Type) else merged


def _with_scale_of(number: Any, kind: pa.DataType) -> pa.DataType:
    """A decimal type with enough places for a number. One that no such type holds changes nothing, and is invalid."""
    with suppress(ArithmeticError, ValueError):  # NaN, infinity, or an absurd exponent
        exact = exact_decimal(number)
        scale = -int(exact.as_tuple().exponent)
        if kind.scale < scale <= MAX_DECIMAL_DIGITS - max(exact.adjusted() + 1, 0):
            return pa.decimal128(MAX_DECIMAL_DIGITS, scale)
    return kind


def wider_kind(one: Any, other: Any) -> Any:
    """The narrowest kind that holds what two kinds hold."""
    if one is None or other is None:
        return other if one is None else one
    if isinstance(one, dict) and isinstance(other, dict):
        return {name: wider_kind(one.get(name), other.get(name)) for name in one | other}
    if isinstance(one, list) and isinstance(other, list):
        return [wider_kind(one[0], other[0])]
    if isinstance(one, tuple) and isinstance(other, tuple) and one[0] == other[0]:
        return one[0], wider_kind(one[1], other[1])
    if isinstance(one, NumberKind) or isinstance(other, NumberKind):
        return _with_large_int(other if isinstance(one, NumberKind) else one)
    if not (isinstance(one, pa.DataType) and isinstance(other, pa.DataType)):
        return TEXT
    if one == other:
        return one

    def both(*tests: Callable[[Any], bool]) -> bool:
        return all(any(test(each) for test in tests) for each in (one, other))

    if both(pa.types.is_integer):
        if both(pa.types.is_unsigned_integer):
            return pa.uint64()
        return WHOLE_DECIMAL if pa.uint64() in (one, other) else INT64
    if both(pa.types.is_decimal):
        scale = max(one.scale, other.scale)
        if one.precision == other.precision == MAX_DECIMAL_DIGITS:  # inferred ones use few of their digits
            return _decimal(MAX_DECIMAL_DIGITS, scale)
        return _decimal(max(each.precision - each.scale for each in (one, other)) + scale, scale)
    if both(pa.types.is_time) or (both(pa.types.is_timestamp) and one.tz == other.tz):
        return max(one, other, key=lambda each: ("ms", "us", "ns").index(each.unit))
    if both(pa.types.is_integer, pa.types.is_floating):
        return FLOAT64
    if both(pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal):
        decimal = one if pa.types.is_decimal(one) else other
        return _decimal(max(decimal.precision, MAX_DECIMAL_DIGITS), decimal.scale)
    return TEXT


def _with_large_int(kind: Any) -> Any:
    wider = INT64 if isinstance(kind, NumberKind) else wider_kind(kind, INT64)
    return NumberKind.LARGE_INT if wider == INT64 else WHOLE_DECIMAL if wider == FLOAT64 else wider


def with_large_ints(kind: Any, columns: Iterator[pa.ChunkedArray]) -> Any:
    """The kind with LARGE_INT wherever its column has one.
    `columns` yields the scalar columns of this kind in order."""
    if isinstance(kind, list):
        return [with_large_ints(kind[0], columns)]
    if isinstance(kind, dict) and kind:
        return {name: with_large_ints(each, columns) for name, each in kind.items()}
    column = next(columns)
    if kind is INT64 and any(abs(each or 0) > MAX_EXACT_INT for each in pc.min_max(column).as_py().values()):
        return NumberKind.LARGE_INT
    return kind


def has_times(kind: Any) -> bool:
    inner = kind.values() if isinstance(kind, dict) else kind if isinstance(kind, list | tuple) else ()
    return isinstance(kind, pa.TimestampType) or any(map(has_times, inner))


def with_units(kind: Any, value: Any) -> Any:
    """A decoded value with a `TimeCount` in place of each number that its kind declares as a timestamp."""
    if isinstance(kind, pa.TimestampType) and type(value) is int:
        count = TimeCount(value)
        count.unit_ns = NANOSECONDS[kind.unit]
        return count
    if isinstance(value, dict) and isinstance(kind, dict | tuple):
        return {
            name: with_units(kind.get(name) if isinstance(kind, dict) else kind[1], each)
            for name, each in value.items()
        }
    if isinstance(value, list) and isinstance(kind, list):
        return [with_units(kind[0], each) for each in value]
    return value


def has_decimals(kind: pa.DataType) -> bool:
    return pa.types.is_decimal(kind) or any(has_decimals(kind.field(at).type) for at in range(kind.num_fields))


def _decimal(digits: Any, scale: Any) -> pa.DataType:
    """The decimal type with these digits, or Arrow's widest. Text if they describe no decimal."""
    if not (type(digits) is type(scale) is int and 0 <= scale <= digits and digits > 0):
        return TEXT
    return pa.decimal128(digits, scale) if digits <= 38 else pa.decimal256(min(digits, 76), min(scale, 76))


class DeclaredKinds:
    """Derives the kinds that one schema declares. A recursive use of a type becomes text."""

    def __init__(self, as_declared: bool | None = None) -> None:
        self._as_declared = as_declared
        self._remaining_types = MAX_DECLARED_TYPES
        self._named: dict[str, Any] = {}
        self._decimals = 0
        """The number of Protobuf decimals seen.
        Each value has its own scale, so such a field's type is inferred from its values."""

    def fields(self, avro: Any, message: Any) -> dict[str, Any]:
        """The columns of an Avro definition, or of a message's descriptor. None: infer it from the values."""
        kind = self._avro(avro, ()) if message is None else self._message(message, ())
        if isinstance(kind, dict):
            return kind
        return {} if kind is None or isinstance(kind, tuple) else {"value": kind}

    def _exceeds_limits(self, name: str, within: tuple[str, ...]) -> bool:
        self._remaining_types -= 1
        return self._remaining_types < 0 or len(within) > MAX_DEPTH or (bool(name) and name in within)

    def _avro(self, avro_type: Any, within: tuple[str, ...]) -> Any:
        if isinstance(avro_type, list):
            kinds = [self._avro(each, within) for each in avro_type]
            names_branch = not self._as_declared and sum(isinstance(each, dict) for each in kinds) > 1
            return reduce(wider_kind, kinds, {BRANCH_KEY: TEXT} if names_branch else None)
        if avro_type is None or avro_type == "null":
            return None
        avro_type = self._named.get(avro_type, {"type": avro_type}) if isinstance(avro_type, str) else avro_type
        kind, name = avro_type["type"], ""
        if kind in ("record", "error", "enum", "fixed"):
            space = "." not in avro_type["name"] and avro_type.get("namespace")
            name = f"{space}.{avro_type['name']}" if space else avro_type["name"]
            self._named[name] = avro_type
        if self._exceeds_limits(name, within):
            return TEXT
        if kind in ("record", "error"):
            return {each["name"]: self._avro(each["type"], (*within, name)) for each in avro_type["fields"]}
        if kind == "array":
            return [self._avro(avro_type["items"], (*within, ""))]
        if kind == "map":
            return TEXT, self._avro(avro_type["values"], (*within, ""))
        if avro_type.get("logicalType") == "decimal" and kind in ("bytes", "fixed"):
            return _decimal(avro_type.get("precision"), avro_type.get("scale", 0))
        return AVRO.get(f"{kind} {avro_type.get('logicalType')}", AVRO.get(kind, TEXT))

    def _message(self, message: Any, within: tuple[str, ...]) -> Any:
        if message.full_name == "google.protobuf.Timestamp":
            return FOUND[datetime]
        if message.full_name == "confluent.type.Decimal":
            self._decimals += 1
            return None
        if message.file.name == "google/protobuf/wrappers.proto":
            return PROTOBUF.get(message.fields[0].type, TEXT)
        if self._exceeds_limits(message.full_name, within) or (
            message.full_name in FREE_FORM and not self._as_declared
        ):
            return TEXT
        found: dict[str, Any] = {}
        extensions = message.file.pool.FindAllExtensions(message) if message.extension_ranges else ()
        for field in (*message.fields, *sorted(extensions, key=lambda each: each.number)):
            name = f"[{field.full_name}]" if field.is_extension else field.name
            inner, before = field.message_type, self._decimals
            self._remaining_types -= 1
            kind = (
                PROTOBUF.get(field.type, TEXT) if inner is None else self._message(inner, (*within, message.full_name))
            )
            if self._decimals > before:
                found[name] = None
            elif inner is not None and inner.GetOptions().map_entry:
                found[name] = tuple(kind.values()) if isinstance(kind, dict) else TEXT
            else:
                found[name] = [kind] if is_repeated(field) else kind
        return found


def kind_of(arrow_type: pa.DataType) -> Any:
    """The inverse of `arrow_type_of`."""
    if pa.types.is_map(arrow_type):
        return arrow_type.key_type, kind_of(arrow_type.item_type)
    if pa.types.is_list(arrow_type):
        return [kind_of(arrow_type.value_type)]
    if pa.types.is_struct(arrow_type):
        return {each.name: kind_of(each.type) for each in arrow_type}
    return next((each for each in FOUND.values() if each == arrow_type), arrow_type)  # kinds are compared by identity


def arrow_type_of(kind: Any, max_decimal_digits: int) -> pa.DataType:
    """The Arrow type of a kind.
    A field that has only been null or empty is text, because Parquet has no objects without fields."""
    if isinstance(kind, list):
        return pa.list_(arrow_type_of(kind[0], max_decimal_digits))
    if isinstance(kind, tuple):
        return pa.map_(kind[0], arrow_type_of(kind[1], max_decimal_digits))
    if isinstance(kind, dict):
        return (
            pa.struct({name: arrow_type_of(each, max_decimal_digits) for name, each in kind.items()}) if kind else TEXT
        )
    if isinstance(kind, NumberKind):
        return kind.value
    if kind is not None and pa.types.is_decimal(kind) and kind.precision > max_decimal_digits:
        return _decimal(max_decimal_digits, min(kind.scale, max_decimal_digits))
    return TEXT if kind is None else kind
