"""LogRecords: keys and values of an internal topic, in Kafka's own formats.
Each begins with the number of its version."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any

from nebula.model import Buffer, DecodeError
from nebula.wire.decoding import struct_decoder
from nebula.wire.encoding import struct_encoder
from nebula.wire.schema_parser import parse

MAX_ELEMENTS = 1_000_000
"""Elements of all arrays in one record."""
_VERSION = struct.Struct(">h")
Form = tuple[str, int]
"""A schema of the text: ("request", n) is a key, ("response", n) a value."""


class LogRecords:
    """The records of one topic, by the schemas in `text`. A message that is flexible from version 0 on has tags."""

    def __init__(self, topic: str, text: str) -> None:
        self._topic = topic
        rows = {form: (schema.fields, 0, not schema.flexible_from, schema.name) for form, schema in parse(text).items()}
        self.forms = frozenset(rows)
        self._encode = {form: struct_encoder(*row) for form, row in rows.items()}
        self._decode = {form: struct_decoder(*row) for form, row in rows.items()}

    def pack(self, form: Form, version: int, body: Mapping[str, Any]) -> bytes:
        """The bytes of a key or a value."""
        out: list[Buffer] = [_VERSION.pack(version)]
        self._encode[form](out, body)
        return b"".join(out)

    def version(self, data: bytes) -> int:
        """:raises DecodeError: the record is shorter than its version."""
        if len(data) < _VERSION.size:
            raise DecodeError(f"a record of {self._topic} without a version")
        return int(_VERSION.unpack_from(data)[0])

    def unpack(self, forms: Mapping[int, Form], data: bytes) -> dict[str, Any]:
        """Decode the fields with the version's entry in `forms`. :raises DecodeError: the data is corrupt, or its
        version is unknown.
        """
        version = self.version(data)
        if version not in forms:
            raise DecodeError(
                f"a record of {self._topic} of version {version}; the supported versions are {sorted(forms)}"
            )
        try:
            body: dict[str, Any] = self._decode[forms[version]](memoryview(data), _VERSION.size, [MAX_ELEMENTS])[0]
        except (struct.error, IndexError, UnicodeDecodeError) as bad:
            raise DecodeError(f"a record of {self._topic} that cannot be decoded: {bad}") from bad
        return body
