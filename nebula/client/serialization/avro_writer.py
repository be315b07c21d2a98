"""Encodes values as Avro. The schema directs how each member is converted, and fastavro writes the result.

fastavro alone would drop unknown fields silently, write an `int` beyond 32 bits, and not name the field that is wrong.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from io import BytesIO
from typing import Any
from uuid import UUID

import fastavro

from nebula.client.core.models import as_text, fields_of
from nebula.schemas import SchemaText

NAMED = "record", "error", "enum", "fixed"
PYTHON_TYPES: dict[str, Any] = {
    "null": type(None), "boolean": bool, "int": int, "long": int, "float": float | int, "double": float | int, "string": str,
    "bytes": bytes | bytearray, "fixed": bytes | bytearray,
}  # fmt: skip
BITS = {"int": 32, "long": 64}
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
UNITS_PER_SECOND = {"millis": 10**3, "micros": 10**6, "nanos": 10**9}


class AvroWriter:
    """Converts values to what fastavro writes without guessing: logical types as their underlying ones, and named union branches."""

    def __init__(self, parsed: Any) -> None:
        self._root = parsed.definition
        self._compiled = parsed.for_fastavro
        self._named: dict[str, Any] = {}
        """Records, enums and fixed types by full name."""
        self._full_names: dict[int, str] = {}
        """The full name of each named type, by the identity of its definition."""
        self._index(self._root, "")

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
        datum = self._convert(self._root, value, "value")
        if self._root == "bytes":  # Confluent's serializers write no length then
            return bytes(datum)
        out = BytesIO()
        fastavro.schemaless_writer(out, self._compiled, datum)
        return out.getvalue()

    def _resolved(self, schema: Any) -> Any:
        return self._named.get(schema) or {"type": schema} if isinstance(schema, str) else schema

    def _convert(self, schema: Any, value: Any, path: str, default: bool = False) -> Any:
        """:param default: the value is a default from the schema, where bytes are written as text. :raises ValueError: it does not fit."""
        if isinstance(schema, list):
            return self._union(schema, value, path, default)
        schema = self._resolved(schema)
        kind = schema["type"]
        if kind in ("record", "error") and (members := fields_of(value)) is not None:
            return self._record(schema, members, path, default)
        if kind == "array" and isinstance(value, list | tuple | set | frozenset):
            return [self._convert(schema["items"], each, f"{path}[{at}]", default) for at, each in enumerate(value)]
        if kind == "map" and isinstance(value, Mapping):
            return {
                self._convert("string", key, f"a key of {path}"): self._convert(
                    schema["values"], each, f"{path}[{key!r}]", default
                )
                for key, each in value.items()
            }
        if kind == "enum":
            for symbol in (value.value, value.name) if isinstance(value, Enum) else (value,):
                if symbol in schema["symbols"]:
                    return symbol
            raise ValueError(f"{path} is {value!r:.60}, and should be one of {', '.join(schema['symbols'])}")
        if default and kind in ("bytes", "fixed") and isinstance(value, str):
            value = value.encode("latin-1")
        return _scalar(schema, value.value if isinstance(value, Enum) else value, path)

    def _record(self, schema: Any, members: Mapping[str, Any], path: str, default: bool) -> dict[str, Any]:
        datum = {}
        for field in schema["fields"]:
            name, hint = field["name"], field["type"]
            if name in members:
                datum[name] = self._convert(hint, members[name], f"{path}.{name}", default)
            elif "default" in field:
                datum[name] = self._convert(hint, field["default"], f"the default of {path}.{name}", default=True)
            else:
                raise ValueError(f"{path}.{name} is missing, and has no default")
        if unknown := members.keys() - datum.keys():
            raise ValueError(f"{path} has fields that {schema['name']} lacks: {', '.join(sorted(map(str, unknown)))}")
        return datum

    def _union(self, schema: list[Any], value: Any, path: str, default: bool) -> Any:
        """Use the first branch that fits. One that is named as the value's class comes first; those that lose information come last."""

        def rank(branch: Any) -> int:
            if branch.get("name", "").rpartition(".")[2] == type(value).__name__:
                return 0
            lossy = branch["type"] in ("float", "double") and isinstance(value, int)
            as_plain_text = branch["type"] == "string" and not isinstance(value, str) and "logicalType" not in branch
            return 3 if branch["type"] == "float" else 2 if lossy or as_plain_text else 1

        errors = []
        for branch in sorted(map(self._resolved, schema), key=rank):
            try:
                datum = self._convert(branch, value, path, default)
            except ValueError as error:
                errors += [str(error)] if branch["type"] != "null" else []
                continue
            return self._full_names.get(id(branch), branch["type"]), datum
        raise ValueError("; or ".join(errors) or f"{path} should be None")


def _scalar(schema: Any, value: Any, path: str) -> Any:
    kind = schema["type"]
    datum = _underlying(schema, value, path)
    fits = isinstance(datum, PYTHON_TYPES.get(kind, ())) and (kind == "boolean" or not isinstance(datum, bool))
    if not fits:
        raise ValueError(
            f"{path} is {value!r:.60}, and should be of type {schema.get('logicalType') or schema.get('name') or kind}"
        )
    if kind in BITS and not -(1 << BITS[kind] - 1) <= datum < 1 << BITS[kind] - 1:
        raise ValueError(f"{path} is {datum}, which exceeds the {BITS[kind]} bits of the type {kind}")
    if kind == "fixed" and len(datum) != schema["size"]:
        raise ValueError(f"{path} has {len(datum)} bytes, and should have {schema['size']}")
    return datum


def _underlying(schema: Any, value: Any, path: str) -> Any:
    """A date, time, decimal or UUID as the type that stores it. Any other value is returned as it is."""
    kind, logical = schema["type"], schema.get("logicalType", "")
    family, _, unit = logical.rpartition("-")
    if kind == "string":
        return as_text(value) or value
    if logical == "decimal" and isinstance(value, Decimal | int) and not isinstance(value, bool):
        return _decimal_bytes(schema, Decimal(value), path)
    if logical == "uuid" and isinstance(value, UUID):
        return value.bytes
    if logical == "date" and isinstance(value, date) and not isinstance(value, datetime):
        return (value - EPOCH.date()).days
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


def _decimal_bytes(schema: Any, value: Decimal, path: str) -> bytes:
    """The unscaled value in two's complement. Nothing is rounded."""
    precision, scale = schema["precision"], schema.get("scale", 0)
    if value.is_finite() and (not value or -scale <= value.adjusted() < precision - scale):
        numerator, denominator = value.as_integer_ratio()
        unscaled, rest = divmod(numerator * 10**scale, denominator)
        if not rest:
            size = schema.get("size") or (unscaled + (unscaled < 0)).bit_length() // 8 + 1
            return unscaled.to_bytes(size, signed=True)
    raise ValueError(f"{path} is {value}, which does not fit a decimal of precision {precision} and scale {scale}")


def writer(parsed: Any, _text: SchemaText, _message: None) -> Callable[[Any], bytes]:
    """The encoder for a schema."""
    return AvroWriter(parsed).write
