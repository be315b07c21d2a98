"""Encodes values as Avro. A schema is compiled to one function for each of its types,
which checks a value and appends its bytes.

fastavro's writer would drop unknown fields silently, write an `int` beyond 32 bits, and not name the field that is
wrong. Checking a value before fastavro writes it takes several times as long as writing it here.
"""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property, lru_cache
from struct import Struct
from struct import error as StructError
from typing import Any
from uuid import UUID

from nebula.client.serialization.models import ModelFields, fields_of
from nebula.client.serialization.pydantic_models import CACHED_CLASSES
from nebula.client.serialization.text_forms import as_text
from nebula.records.branches import BRANCH_KEY, loose_name, short_name
from nebula.schemas import SchemaText

Write = Callable[[Any, bytearray], None]
"""Appends the encoding of a value. It raises `AvroMismatch` if the value does not fit."""
RECORDS = "record", "error"
NAMED = *RECORDS, "enum", "fixed"
PYTHON_TYPES: dict[str, Any] = {
    "null": type(None), "boolean": bool, "int": int, "long": int, "float": float | int, "double": float | int,
    "string": str, "bytes": bytes | bytearray, "fixed": bytes | bytearray,
}  # fmt: skip
BITS = {"int": 32, "long": 64}
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
UNITS_PER_SECOND = {"millis": 10**3, "micros": 10**6, "nanos": 10**9}
TIMESTAMP_UNITS = {"timestamp-millis": timedelta(milliseconds=1), "timestamp-micros": timedelta(microseconds=1)}
ABSENT: Any = object()


class AvroMismatch(ValueError):
    """A value does not fit its type.
    The path to the value is added while the error passes through the enclosing types."""

    def __init__(self, *problems: str) -> None:
        """Each problem continues a path, as in ".total is missing". A union has one for each branch."""
        self.problems = problems

    def within(self, step: str) -> AvroMismatch:
        return AvroMismatch(*(step + each for each in self.problems))

    def __str__(self) -> str:
        return "; or ".join(f"value{each}" for each in self.problems)


def _wrong_type(schema: Any, value: Any) -> AvroMismatch:
    wanted = schema.get("logicalType") or schema.get("name") or schema["type"]
    return AvroMismatch(f" is {value!r:.60}, and should be of type {wanted}")


def _put_long(number: int, out: bytearray) -> None:
    number = number << 1 ^ number >> 63
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)


class AvroWriter:
    """Compiles the types of one schema."""

    def __init__(self, root: Any, defaults: bool = False) -> None:
        """:param defaults: the values are the schema's own defaults, in which bytes are written as text."""
        self._root = root
        self._defaults = defaults
        self._named: dict[str, Any] = {}
        """Records, enums and fixed types by full name."""
        self._full_names: dict[int, str] = {}
        """The full name of each named type, by the identity of its definition."""
        self._records: dict[int, Write] = {}
        """The compiled records, by the identity of their definitions. A record may contain itself."""
        self._index(root, "")
        self._write = self.compiled(root)

    def _index(self, schema: Any, namespace: str) -> None:
        if isinstance(schema, list):
            for branch in schema:
                self._index(branch, namespace)
        elif isinstance(schema, dict):
            if schema["type"] in NAMED:
                name = schema["name"]
                full = name if "." in name else f"{schema.get('namespace', namespace) or ''}.{name}".lstrip(".")
                self._named[full] = schema
                self._full_names[id(schema)] = full
                namespace = full.rpartition(".")[0]
            for inner in (
                schema.get("items"),
                schema.get("values"),
                *(each["type"] for each in schema.get("fields", ())),
            ):
                self._index(inner, namespace)

    def write(self, value: Any) -> bytes:
        """:raises ValueError: the value does not fit."""
        if self._root == "bytes":  # Confluent's serializers write no length then
            return bytes(_scalar({"type": "bytes"}, value))
        out = bytearray()
        self._write(value, out)
        return bytes(out)

    def _resolved(self, schema: Any) -> Any:
        return self._named.get(schema) or {"type": schema} if isinstance(schema, str) else schema

    def compiled(self, schema: Any) -> Write:
        """The function that writes a type of this schema."""
        if isinstance(schema, list):
            branches = [self._resolved(each) for each in schema]
            names = [self._full_names.get(id(each), each["type"]) for each in branches]
            return AvroUnion(branches, names, [self.compiled(each) for each in branches]).write
        schema = self._resolved(schema)
        kind = schema["type"]
        if kind in RECORDS:
            return self._records.get(id(schema)) or self._record(schema)
        if kind == "array":
            return _array(schema, self.compiled(schema["items"]))
        if kind == "map":
            return _map(schema, self.compiled(schema["values"]))
        write = SCALARS[kind](schema)
        if self._defaults and kind in ("bytes", "fixed"):
            return lambda value, out: write(value.encode("latin-1") if isinstance(value, str) else value, out)
        return write

    def _record(self, schema: Any) -> Write:
        fields: list[tuple[str, Write]] = []
        by_name = {field["name"]: field for field in schema["fields"]}
        default = cache(lambda name: self._default(by_name[name]))
        names = self._full_names[id(schema)], schema["name"]

        def write(value: Any, out: bytearray) -> None:
            members = value if value.__class__ is dict else fields_of(value)
            if members is None:
                raise _wrong_type(schema, value)
            get, used = members.get, len(fields)
            try:
                for name, put in fields:
                    member = get(name, ABSENT)
                    if member is ABSENT:
                        out += default(name)
                        used -= 1
                    else:
                        put(member, out)
            except AvroMismatch as mismatch:
                raise mismatch.within(f".{name}") from None
            if used != len(members):
                if get(BRANCH_KEY, names[0]) not in names:
                    raise AvroMismatch(f" is a {get(BRANCH_KEY)!s:.60}, not a {names[0]}")
                if unknown := members.keys() - by_name.keys() - {BRANCH_KEY}:
                    raise AvroMismatch(f" has fields that {names[1]} lacks: {', '.join(sorted(map(str, unknown)))}")

        self._records[id(schema)] = write
        fields += [(name, self.compiled(field["type"])) for name, field in by_name.items()]
        return write

    @cached_property
    def _default_writer(self) -> AvroWriter:
        return self if self._defaults else AvroWriter(self._root, defaults=True)

    def _default(self, field: Any) -> bytes:
        """The encoding of a field's default."""
        if "default" not in field:
            raise AvroMismatch(" is missing, and has no default")
        out = bytearray()
        try:
            self._default_writer.compiled(field["type"])(field["default"], out)
        except AvroMismatch:
            raise AvroMismatch(" is missing, and its default does not fit its type") from None
        return bytes(out)


class AvroUnion:
    """Chooses the branch for a value: the one that the value names, or else the first that fits without loss.

    A value names its branch by its class, by the key "-type", or as a pair of name and value.
    """

    def __init__(self, branches: list[Any], names: list[str], writers: list[Write]) -> None:
        self._branches = branches
        self._names = names
        self._writers = writers
        self._records = [at for at, each in enumerate(branches) if each["type"] in RECORDS]
        has_array = any(each["type"] == "array" for each in branches)
        self._by_name = {
            name: at for form in (short_name, str) for at, name in reversed(list(enumerate(map(form, names))))
        }
        self._pair_names = {name for name, at in self._by_name.items() if "name" in branches[at] or not has_array}
        """The names with which a tuple is a pair, and not an array of two strings."""
        self._ranked = lru_cache(CACHED_CLASSES)(self._rank)

    def write(self, value: Any, out: bytearray) -> None:
        cls = value.__class__
        if cls is tuple and len(value) == 2 and isinstance(value[0], str) and value[0] in self._pair_names:
            order, guessed, value = [self._by_name[value[0]]], list[int](), value[1]
        elif cls is dict and self._records and BRANCH_KEY in value and str(value[BRANCH_KEY]) in self._by_name:
            order, guessed = [self._by_name[str(value[BRANCH_KEY])]], []
        else:
            order, guessed = self._ranked(value.cls if cls is ModelFields else cls)
        start = len(out)
        problems: tuple[str, ...] = ()
        for at in order:
            _put_long(at, out)
            try:
                self._writers[at](value, out)
            except AvroMismatch as mismatch:
                del out[start:]
                problems += mismatch.problems
            else:
                if at in guessed:
                    self._refuse_ambiguous(value, at, guessed)
                return
        raise AvroMismatch(*problems or (" should be None",))

    def _rank(self, cls: type) -> tuple[list[int], list[int]]:
        """The branches to try for a class, and those of them that are records which only its fields can tell apart."""
        branches = self._branches
        bases = [base.__name__ for base in cls.__mro__ if base.__module__ != "builtins"]
        if named := [at for at in self._records if short_name(self._names[at]) in bases[:1]]:
            return named, []
        preferred = [at for base in bases for at in self._records if loose_name(self._names[at]) == loose_name(base)]
        is_plain = issubclass(cls, int | str | bytes) and not issubclass(cls, Enum)
        is_model = not issubclass(cls, Mapping)

        def rank(at: int) -> int:
            kind, logical = branches[at]["type"], "logicalType" in branches[at]
            if kind == "null" or short_name(branches[at].get("name", "")) == cls.__name__:
                return 0
            lossy = kind == "double" and issubclass(cls, int)
            as_plain_text = kind == "string" and not logical and not (is_plain and issubclass(cls, str))
            changes_type = (logical and is_plain) or (kind == "map" and is_model)
            if kind == "float":
                return 3
            return 2 if lossy or as_plain_text or changes_type else 1

        possible = (at for at, each in enumerate(branches) if each["type"] != "null" or cls is type(None))
        guessed = [at for at in self._records if at not in preferred] if is_model else []
        return list(dict.fromkeys([*preferred, *sorted(possible, key=rank)])), guessed if guessed[1:] else []

    def _refuse_ambiguous(self, value: Any, chosen: int, records: list[int]) -> None:
        """:raises AvroMismatch: an instance fits a later record at least as well, so the choice would be a guess."""
        for at in (each for each in records if each > chosen):
            try:
                self._writers[at](value, bytearray())
            except AvroMismatch:
                continue
            if self._count_inexact_fields(value, at) > self._count_inexact_fields(value, chosen):
                continue
            cls = value.cls if isinstance(value, ModelFields) else type(value)
            raise AvroMismatch(
                f" is a {cls.__name__}, which fits both {self._names[chosen]} and {self._names[at]}: "
                "name the class as its record"
            )

    def _count_inexact_fields(self, value: Any, at: int) -> int:
        """How many fields of a record would get their defaults, or an integer as a floating-point number."""
        members = fields_of(value) or {}
        return sum(
            each["name"] not in members or (each["type"] in ("float", "double") and type(members[each["name"]]) is int)
            for each in self._branches[at]["fields"]
        )


def _array(schema: Any, put: Write) -> Write:
    def write(value: Any, out: bytearray) -> None:
        if not isinstance(value, list | tuple | set | frozenset):
            raise _wrong_type(schema, value)
        if value:
            _put_long(len(value), out)
            for at, each in enumerate(value):
                try:
                    put(each, out)
                except AvroMismatch as mismatch:
                    raise mismatch.within(f"[{at}]") from None
        out.append(0)

    return write


def _map(schema: Any, put: Write) -> Write:
    put_key = _string({"type": "string"})

    def refuse_conflicts(value: Any) -> None:
        """Keys of different types can have the same text, and a reader would keep only the last value."""
        seen: dict[bytes, bytearray] = {}
        for key, each in value.items():
            text, data = bytearray(), bytearray()
            put_key(key, text)
            put(each, data)
            if seen.setdefault(bytes(text), data) != data:
                raise AvroMismatch(f" has two values for {key!r:.60}")

    def write(value: Any, out: bytearray) -> None:
        if not isinstance(value, dict | Mapping):
            raise _wrong_type(schema, value)
        if value:
            _put_long(len(value), out)
            for key, each in value.items():
                try:
                    put_key(key, out)
                except AvroMismatch:
                    raise AvroMismatch(f" has the key {key!r:.60}, which should be of type string") from None
                try:
                    put(each, out)
                except AvroMismatch as mismatch:
                    raise mismatch.within(f"[{key!r}]") from None
            if len(set(map(type, value))) > 1:
                refuse_conflicts(value)
        out.append(0)

    return write


# Scalars. Each function writes the usual Python type at once, and leaves all others to `_scalar`.


def _null(schema: Any) -> Write:
    def write(value: Any, _out: bytearray) -> None:
        if value is not None:
            raise _wrong_type(schema, value)

    return write


def _boolean(schema: Any) -> Write:
    return lambda value, out: out.append(value if value.__class__ is bool else _scalar(schema, value))


def _integer(schema: Any) -> Write:
    high = 1 << BITS[schema["type"]] - 1
    low = -high
    unit = TIMESTAMP_UNITS.get(schema.get("logicalType")) if schema["type"] == "long" else None

    def write(value: Any, out: bytearray) -> None:
        if value.__class__ is not int or not low <= value < high:
            is_utc = unit is not None and value.__class__ is datetime and value.tzinfo is UTC
            value = (value - EPOCH) // unit if is_utc else _scalar(schema, value)
        value = value << 1 ^ value >> 63
        while value > 127:
            out.append(value & 127 | 128)
            value >>= 7
        out.append(value)

    return write


def _floating(schema: Any) -> Write:
    pack = Struct("<f" if schema["type"] == "float" else "<d").pack

    def write(value: Any, out: bytearray) -> None:
        try:
            out += pack(value if value.__class__ is float else _scalar(schema, value))
        except OverflowError, StructError:
            raise AvroMismatch(f" is {value!r:.60}, which exceeds the type {schema['type']}") from None

    return write


def _string(schema: Any) -> Write:
    def write(value: Any, out: bytearray) -> None:
        try:
            data = (value if value.__class__ is str else _scalar(schema, value)).encode()
        except UnicodeEncodeError:
            raise AvroMismatch(f" is {value!r:.60}, which cannot be encoded as UTF-8") from None
        size = len(data)
        if size < 64:
            out.append(size << 1)
        else:
            _put_long(size, out)
        out += data

    return write


def _bytes(schema: Any) -> Write:
    def write(value: Any, out: bytearray) -> None:
        data = value if value.__class__ is bytes else _scalar(schema, value)
        _put_long(len(data), out)
        out += data

    return write


def _fixed(schema: Any) -> Write:
    return lambda value, out: out.extend(_scalar(schema, value))


def _enum(schema: Any) -> Write:
    indexes = {symbol: at for at, symbol in enumerate(schema["symbols"])}

    def write(value: Any, out: bytearray) -> None:
        for symbol in (value.value, value.name) if value.__class__ is not str and isinstance(value, Enum) else (value,):
            if isinstance(symbol, str) and symbol in indexes:
                return _put_long(indexes[symbol], out)
        raise AvroMismatch(f" is {value!r:.60}, and should be one of {', '.join(indexes)}")

    return write


SCALARS: dict[str, Callable[[Any], Write]] = {
    "null": _null, "boolean": _boolean, "int": _integer, "long": _integer, "float": _floating, "double": _floating,
    "string": _string, "bytes": _bytes, "fixed": _fixed, "enum": _enum,
}  # fmt: skip


def _scalar(schema: Any, value: Any) -> Any:
    """A value as the Python type that stores it. :raises AvroMismatch: it does not fit."""
    kind = schema["type"]
    datum = _underlying(schema, value.value if isinstance(value, Enum) else value)
    if not isinstance(datum, PYTHON_TYPES[kind]) or (kind != "boolean" and isinstance(datum, bool)):
        raise _wrong_type(schema, value)
    if kind in BITS and not -(1 << BITS[kind] - 1) <= datum < 1 << BITS[kind] - 1:
        raise AvroMismatch(f" is {datum}, which exceeds the {BITS[kind]} bits of the type {kind}")
    if kind == "fixed" and len(datum) != schema["size"]:
        raise AvroMismatch(f" has {len(datum)} bytes, and should have {schema['size']}")
    return datum


def _underlying(schema: Any, value: Any) -> Any:
    """A date, time, decimal or UUID as the type that stores it. Any other value is returned as it is."""
    kind, logical = schema["type"], schema.get("logicalType", "")
    if kind == "string":
        return as_text(value) or value
    if logical == "decimal" and isinstance(value, Decimal | int) and not isinstance(value, bool):
        return _decimal_bytes(schema, Decimal(value))
    if logical == "uuid" and isinstance(value, UUID):
        return value.bytes
    if logical == "date" and isinstance(value, date) and not isinstance(value, datetime):
        return (value - EPOCH.date()).days
    if logical == "duration" and isinstance(value, str):
        return _duration_bytes(value)
    family, _, unit = str(logical).rpartition("-")
    if unit not in UNITS_PER_SECOND:
        return value
    if family == "time" and isinstance(value, time):
        since = datetime.combine(EPOCH, value, UTC) - EPOCH
    elif family == "timestamp" and isinstance(value, datetime):
        since = value.astimezone(UTC) - EPOCH
    elif family == "local-timestamp" and isinstance(value, datetime):
        since = value.replace(tzinfo=UTC) - EPOCH
    else:
        return value
    nanoseconds = since // timedelta(microseconds=1) * 1000 + getattr(value, "nanosecond", 0)
    return nanoseconds * UNITS_PER_SECOND[unit] // 10**9


def _decimal_bytes(schema: Any, value: Decimal) -> bytes:
    """The unscaled value in two's complement. Nothing is rounded."""
    precision, scale = schema["precision"], schema.get("scale", 0)
    if value.is_finite() and (not value or -scale <= value.adjusted() < precision - scale):
        numerator, denominator = value.as_integer_ratio()
        unscaled, rest = divmod(numerator * 10**scale, denominator)
        if not rest:
            size = schema.get("size") or (unscaled + (unscaled < 0)).bit_length() // 8 + 1
            return unscaled.to_bytes(size, signed=True)  # type: ignore[no-any-return]
    raise AvroMismatch(f" is {value}, which does not fit a decimal of precision {precision} and scale {scale}")


def _duration_bytes(text: str) -> bytes | str:
    """An Avro duration from the text that decoding gives. Any other text is returned as it is."""
    found = re.fullmatch(r"P(\d+)M(\d+)DT(\d+)\.(\d{3})S", text)
    parts = (int(found[1]), int(found[2]), int(found[3] + found[4])) if found else ()
    return Struct("<3I").pack(*parts) if parts and max(parts) < 1 << 32 else text


def writer(parsed: Any, _text: SchemaText, _message: None) -> Callable[[Any], bytes]:
    """The encoder for a schema."""
    return AvroWriter(parsed.definition).write
