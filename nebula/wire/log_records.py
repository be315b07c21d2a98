"""The keys and values of internal topics, in Kafka's own formats. Each begins with its version number."""

import struct
from collections.abc import Mapping
from typing import Any

from nebula.model import Buffer, DecodeError
from nebula.wire.decoding import struct_decoder
from nebula.wire.encoding import struct_encoder
from nebula.wire.schema_parser import parse

MAX_ELEMENTS = 1_000_000
"""The maximum number of array elements in a record."""
_VERSION = struct.Struct(">h")
Form = tuple[str, int]
"""The key of a schema in the schema text: ("request", n) is a record's key, and ("response", n) its value."""


class LogRecords:
    """Encodes and decodes the records of one topic. A schema that is flexible from version 0 on has tagged fields."""

    def __init__(self, topic: str, text: str) -> None:
        self._topic = topic
        # The arguments of a codec's generator: fields, version, whether it is flexible, and name.
        rows = {form: (schema.fields, 0, not schema.flexible_from, schema.name) for form, schema in parse(text).items()}
        self.forms = frozenset(rows)
        self._encode = {form: struct_encoder(*row) for form, row in rows.items()}
        self._decode = {form: struct_decoder(*row) for form, row in rows.items()}

    def pack(self, form: Form, version: int, body: Mapping[str, Any]) -> bytes:
        """Encode a key or a value."""
        out: list[Buffer] = [_VERSION.pack(version)]
        self._encode[form](out, body)
        return b"".join(out)

    def version(self, data: bytes) -> int:
        """:raises DecodeError: the record is shorter than its version."""
        if len(data) < _VERSION.size:
            raise DecodeError(f"a record of {self._topic} without a version")
        return int(_VERSION.unpack_from(data)[0])

    def unpack(self, forms: Mapping[int, Form], data: bytes) -> dict[str, Any]:
        """Decode a key or a value with the schema that `forms` has for its version.

        :raises DecodeError: the data is corrupt, or its version is unknown.
        """
        version = self.version(data)
        if version not in forms:
            raise DecodeError(
                f"a record of {self._topic} of version {version}; the supported versions are {sorted(forms)}"
            )
        try:
            body: dict[str, Any] = self._decode[forms[version]](memoryview(data), _VERSION.size, [MAX_ELEMENTS])[0]
        except (struct.error, IndexError, UnicodeDecodeError) as error:
            raise DecodeError(f"a record of {self._topic} that cannot be decoded: {error}") from error
        return body
