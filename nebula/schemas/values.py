"""Keys and values of records, decoded by the schemas that they name.

Confluent's serializers name a schema in one of two ways. The bytes begin with a 0 and the id in four bytes; or the record has a header
`__value_schema_id` or `__key_schema_id`, with a 1 and the guid in sixteen. A message of Protobuf has its place in the file behind that.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Callable, Iterable, Sequence
from datetime import date, time
from typing import Any
from uuid import UUID

from nebula.schemas import ParsedSchema, UndecodableValue, parsed
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore

UNSEEN = f"no topic {SCHEMAS_TOPIC} is to be seen. If there is one, ask for: nebula acl add {{user}} read topic {SCHEMAS_TOPIC}"
"""Why a user's value that seems to name a schema is not decoded. A cluster does not say whether it has a topic that it hides."""
MAX_REQUESTED_IDS = 1000
"""Ids for which the topic is read. Values of other kinds may begin with a 0 too, and each seems to name another."""


def framing(
    data: bytes | None, headers: Sequence[tuple[str, bytes | None]] = (), part: str = "value"
) -> tuple[int | str, bytes] | None:
    """The id or guid that a key or value names, and the bytes for its schema's `decode`; None if it names none."""
    if data is None:
        return None
    for name, said in reversed(headers):
        if said and name == f"__{part}_schema_id":
            data = bytes(said) + data
            if said[0] == 1 and len(said) >= 17:
                return str(UUID(bytes=data[1:17])), data[17:]
            break
    return (int.from_bytes(data[1:5]), data[5:]) if len(data) >= 5 and data[0] == 0 else None


class SchemaDecoder:
    """Decodes in a client, which reads the topic `_schemas` for that."""

    def __init__(self, read: Callable[[int], Iterable[Any]]) -> None:
        """:param read: gives the records of that topic from an offset up to its end, each with `offset`, `key` and `value`.

        It is asked once for each schema that is not known.
        """
        self._read = read
        self._store = SchemaStore()
        self._next = 0
        self._known: dict[tuple[int | str, str], ParsedSchema | None] = {}

    def schema(self, name: int | str, subject: str = "") -> ParsedSchema | None:
        """The schema of an id or guid; None if there is none. :raises RegistryRefusal: it cannot be parsed, or the extra is missing."""
        key = name, subject
        if key in self._known:
            return self._known[key]
        curious = len(self._known) < MAX_REQUESTED_IDS
        if curious and not self._store.named(name, subject):
            self._read_on()
        found = self._store.named(name, subject)
        schema = parsed(self._store.text(found[0].subject, found[0].content)) if found else None
        if curious or schema is not None:
            self._known[key] = schema
        return schema

    def latest(self, subject: str) -> ParsedSchema | None:
        """The newest schema of a subject; None if it has none. :raises RegistryRefusal: see `schema`."""
        self._read_on()
        versions = self._store.versions(subject)
        return self.schema(versions[-1].id, subject) if versions else None

    def _read_on(self) -> None:
        for record in self._read(self._next):
            self._store.apply(record.key, record.value)
            self._next = record.offset + 1

    def decode(
        self, data: bytes | None, topic: str = "", part: str = "value", headers: Sequence[tuple[str, bytes | None]] = ()
    ) -> Any:
        """A key or value as dicts, lists and plain values.

        :raises UndecodableValue: it names no schema that is known, or does not fit it. :raises RegistryRefusal: see `schema`.
        """
        framed = framing(data, headers, part)
        schema = self.schema(framed[0], f"{topic}-{part}") if framed is not None else None
        if framed is None or schema is None:
            raise UndecodableValue(
                f"the {part} names no schema" if framed is None else f"schema {framed[0]} is unknown"
            )
        return decoded(schema, framed[1])


def decoded(schema: ParsedSchema, payload: bytes) -> Any:
    """:raises UndecodableValue: the bytes do not fit the schema."""
    try:
        return schema.decode(payload)
    except Exception as wrong:  # each library has errors of its own, and lets those of Python through
        raise UndecodableValue(f"the bytes do not fit their schema: {wrong!r}") from None


def jsonable(value: Any) -> Any:
    """A decoded value as JSON can hold it: bytes in base64, times as in ISO 8601, decimals and endless numbers as strings."""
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
    return str(value)
