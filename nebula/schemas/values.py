"""Keys and values of records, decoded by the schemas that they name.

Confluent's serializers name a schema in one of two ways. The bytes begin with a 0 and the id in four bytes; or the
record has a header `__value_schema_id` or `__key_schema_id`, with a 1 and the guid in sixteen. For Protobuf, the index
of the message type follows.

Other data can look like an id: a long of Java's LongSerializer does from 2**24 on. So an id is accepted only if the
schema consumes all bytes. In data of a long's size, one of the id's subjects must also be able to belong to the topic
(`may_describe`).

A GUID in a header is always trusted. An Avro time outside the years 1 to 9999, or a `uuid` in another spelling, is
shown as it was written, and a `duration` as ISO 8601 text. A Protobuf extension becomes a field named `[package.name]`.
"""

import base64
import json
import math
import re
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from datetime import date, datetime, time
from decimal import Decimal
from functools import lru_cache
from typing import Any, SupportsIndex
from uuid import UUID

from nebula.records import json_text
from nebula.records.branches import BRANCH_KEY
from nebula.schemas import ParsedSchema, UndecodableValue, parsed
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore, context_of

UNSEEN = (
    f"the topic {SCHEMAS_TOPIC} does not exist or is not visible to this user. "
    f"To allow access, an administrator can run: nebula acl add {{user}} read topic {SCHEMAS_TOPIC}"
)
"""The reason why a value that seems to name a schema is not decoded. A cluster does not reveal hidden topics."""
MAX_REQUESTED_IDS = 1000
"""The maximum number of unknown IDs for which `_schemas` is read again.

Other values may begin with a 0 too, and each would seem to name a different schema.
"""
FREE_FORM = {f"google.protobuf.{name}" for name in ("Any", "Struct", "Value", "ListValue")}
"""Messages that hold values of any type. They are decoded to plain JSON."""
RESHAPED = (
    "Protobuf's Struct, Value and Any are decoded to plain JSON, and records in Avro unions get the field "
    f"{BRANCH_KEY}; "
    "{option} gives exactly the schema's fields"
)
LONG_BYTES = 8
MAX_PLAIN_EXPONENT = 1000
"""A decimal with a larger exponent is shown with it, and not with that many zeros."""


class NanosecondTime(datetime):
    """A datetime with nanosecond precision. Only `nanosecond` and `isoformat` show the extra digits."""

    nanosecond = 0
    """The nanoseconds beyond the microseconds, from 0 to 999."""

    def isoformat(self, sep: str = "T", timespec: str = "auto") -> str:
        if timespec != "auto":
            return super().isoformat(sep, timespec)
        text = super().isoformat(sep, "microseconds")
        return f"{text[:26]}{self.nanosecond:03}{text[26:]}"

    def __reduce_ex__(self, _protocol: SupportsIndex) -> tuple[Any, ...]:
        """Keep the nanoseconds in a copy."""
        return exact_time, (datetime.combine(self.date(), self.timetz()), self.microsecond * 1000 + self.nanosecond)


def exact_time(second: datetime, nanoseconds: int) -> datetime:
    """A plain datetime if that is exact, and otherwise a NanosecondTime.

    :raises ValueError: the nanoseconds are not within a second.
    """
    rounded = second.replace(microsecond=nanoseconds // 1000)
    if not nanoseconds % 1000:
        return rounded
    exact = NanosecondTime.combine(rounded.date(), rounded.timetz())
    exact.nanosecond = nanoseconds % 1000
    return exact


def is_repeated(field: Any) -> bool:
    """Whether a field of Google's library is a list or a map.
    Protobuf 5 has only `label`, and Protobuf 7 only `is_repeated`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


def parse_framing(
    data: bytes | None, headers: Sequence[tuple[str, bytes | None]] = (), part: str = "value"
) -> tuple[int | str, bytes] | None:
    """The id or guid that a key or value names, and the bytes for its schema's `decode`; None if it names none."""
    if data is None:
        return None
    for name, header_value in reversed(headers):
        if header_value and name == f"__{part}_schema_id":
            data = bytes(header_value) + data
            if header_value[0] == 1 and len(header_value) >= 17:
                return str(UUID(bytes=data[1:17])), data[17:]
            break
    return (int.from_bytes(data[1:5]), data[5:]) if len(data) >= 5 and data[0] == 0 else None


def may_describe(subject: str, topic: str, part: str) -> bool:
    """Whether a subject can be that of a topic's keys or values, under one of Confluent's three naming strategies.

    A topic whose name extends another's, such as `orders.dlq` or `dc1.orders`, may hold that topic's records.
    """
    name = context_of(subject)[1]
    owner, dash, last = name.rpartition("-")
    if not dash:
        return True  # a record's name
    if last in ("key", "value") and last != part:
        return False
    return owner == topic or topic.endswith(f".{owner}") or bool(re.match(rf"{re.escape(owner)}[._-]", topic))


def may_be_long(data: bytes | None) -> bool:
    """Whether a key or value may be a number that only looks as if it began with a schema id."""
    return len(data or b"") == LONG_BYTES


def is_reshaped(schema: ParsedSchema) -> bool:
    """Whether a schema's decoded values can have other fields than it declares; see RESHAPED."""
    return bool(getattr(schema, "reshapes", False))


@lru_cache(maxsize=64)
def declared_form(schema: ParsedSchema) -> ParsedSchema:
    """Return a copy of the schema that decodes values to exactly the fields that it declares."""
    if not is_reshaped(schema):
        return schema
    variant: Any = copy(schema)
    variant.as_declared = True
    return variant


class SchemaDecoder:
    """Decodes keys and values in a client, with the schemas that it reads from the topic `_schemas`."""

    def __init__(self, read: Callable[[int], Iterable[Any]]) -> None:
        """`read` returns the records of `_schemas` from an offset to the end. It is called once per unknown schema."""
        self._read = read
        self._store = SchemaStore()
        self._next_offset = 0
        self._known: dict[tuple[int | str, str], ParsedSchema | None] = {}

    def schema(self, name: int | str, subject: str = "") -> ParsedSchema | None:
        """The schema of an id or GUID; None if there is none, or if it cannot belong to the topic.

        :param subject: TOPIC-key or TOPIC-value. With any other, only its context matters.
        :raises RegistryRefusal: it cannot be parsed, or the extra is missing.
        """
        key = name, subject
        if key in self._known:
            return self._known[key]
        may_read = len(self._known) < MAX_REQUESTED_IDS
        if may_read and not self._store.named(name, subject):
            self._read_new_records()
        topic, _, part = context_of(subject)[1].rpartition("-")
        found = self._store.named(name, subject)
        if topic and part in ("key", "value") and isinstance(name, int):
            found = [each for each in found if may_describe(each.subject, topic, part)]
        schema = parsed(self._store.text(found[0].subject, found[0].content)) if found else None
        if may_read or schema is not None:
            self._known[key] = schema
        return schema

    def schema_of(self, data: bytes | None, name: int | str, subject: str) -> ParsedSchema | None:
        """Like `schema`, for a key or value. Unless that may be a number, a schema of another topic is accepted too."""
        found = self.schema(name, subject)
        return self.schema(name) if found is None and not may_be_long(data) and self._store.named(name) else found

    def latest(self, subject: str) -> ParsedSchema | None:
        """The newest schema of a subject; None if it has none. :raises RegistryRefusal: see `schema`."""
        self._read_new_records()
        versions = self._store.versions(subject)
        return self.schema(versions[-1].id, subject) if versions else None

    def _read_new_records(self) -> None:
        for record in self._read(self._next_offset):
            self._store.apply(record.key, record.value)
            self._next_offset = record.offset + 1

    def decode(
        self, data: bytes | None, topic: str = "", part: str = "value", headers: Sequence[tuple[str, bytes | None]] = ()
    ) -> Any:
        """A key or value as dicts, lists and plain values.

        :raises UndecodableValue: it names no schema that is known, or does not fit it.
        :raises RegistryRefusal: see `schema`.
        """
        framed = parse_framing(data, headers, part)
        schema = self.schema_of(data, framed[0], f"{topic}-{part}") if framed is not None else None
        if framed is None:
            raise UndecodableValue(f"the {part} does not refer to a schema")
        if schema is None:
            raise UndecodableValue(self.why_foreign(framed[0], f"{topic}-{part}") or f"schema {framed[0]} is unknown")
        return decode_value(schema, framed[1])

    def why_foreign(self, name: int | str, subject: str) -> str:
        """After `schema` has found nothing, explain that only other topics have this ID, if that is the reason."""
        if not self._store.named(name, subject):
            return ""
        return (
            f"schema {name} belongs to other topics. "
            f"If it describes this one too, register it under the subject {subject}"
        )


def decode_value(schema: ParsedSchema, payload: bytes) -> Any:
    """:raises UndecodableValue: the bytes do not fit the schema."""
    try:
        return schema.decode(payload)
    except Exception as error:  # each library raises its own errors as well as Python's
        raise UndecodableValue(f"the bytes do not match their schema: {error!r}") from None


def jsonable(value: Any) -> Any:
    """Convert a decoded value for JSON: bytes to base64, times to ISO 8601, decimals and infinities to strings."""
    if isinstance(value, dict):
        return {str(name): jsonable(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [jsonable(each) for each in value]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, date | time):
        return value.isoformat()
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, Decimal) and value.is_finite() and abs(int(value.as_tuple().exponent)) <= MAX_PLAIN_EXPONENT:
        return f"{value:f}"
    return str(value)


def decoded_json(schema: ParsedSchema, payload: bytes) -> str:
    """The decoded value as one line of JSON. :raises UndecodableValue: the bytes do not fit the schema."""
    value = decode_value(schema, payload)
    if schema.kind == "JSON":
        return json_text.dumps(value, (", ", ": "), jsonable)
    return json.dumps(jsonable(value), ensure_ascii=False)
