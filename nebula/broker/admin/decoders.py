"""Decoders: convert the keys and values of records to readable text. JSON, text and hex are recognized here.

A package adds another format by an entry point in the group ``nebula.decoders``: a function of (topic, "key" or
"value", bytes) that returns what `json.dumps` takes, or None if the bytes are not of its format. Decoders are asked in
the order of their names.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from importlib.metadata import entry_points
from typing import Any, Protocol

from nebula.broker.admin.responses.records import RecordPart
from nebula.model import Buffer
from nebula.records.record import Record

Decoder = Callable[[str, str, bytes], Any]
ENTRY_POINT_GROUP = "nebula.decoders"
MAX_TEXT_LENGTH = 64 << 10
"""The number of characters that are shown. A record may have a MiB, and a page shows thirty records."""
PARTS = "key", "value"
DecodedRecord = tuple[Record, Mapping[str, tuple[str, str]]]
"""A record, and for its "key" and "value", if a schema decodes them, the schema's type and the content as JSON."""
_find_control_character = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f]").search


class RecordSchemas(Protocol):
    """The interface through which the node's schema registry decodes records."""

    def describes(self, topic: str) -> bool: ...
    def decoded(
        self, topic: str, records: Iterable[Record], parts: Sequence[str], as_declared: bool
    ) -> Iterator[DecodedRecord]: ...


def with_decoded_parts(
    schemas: RecordSchemas | None,
    topic: str,
    records: Iterable[Record],
    parts: Sequence[str] = PARTS,
    as_declared: bool = False,
) -> Iterator[DecodedRecord]:
    """The records with what their schemas decode, which is nothing without a registry. Not for the reactor's thread."""
    return ((each, {}) for each in records) if schemas is None else schemas.decoded(topic, records, parts, as_declared)


def installed_decoders() -> dict[str, Decoder]:
    """The decoders of all installed packages by name.

    :raises ImportError, AttributeError: one of them cannot be loaded.
    """
    return {
        each.name: each.load() for each in sorted(entry_points(group=ENTRY_POINT_GROUP), key=lambda each: each.name)
    }


def describe_bytes(
    data: Buffer | None,
    topic: str = "",
    part: str = "value",
    decoders: Mapping[str, Decoder] | None = None,
    cut: int = MAX_TEXT_LENGTH,
    by_schema: tuple[str, str] | None = None,
) -> RecordPart | None:
    """Describe a key or a value in the format of the console's API; None for null."""
    if data is None:
        return None
    data = bytes(data)
    kind, text = _try_decoders(data, topic, part, decoders or {}) or by_schema or _detect_format(data, cut)
    return {"kind": kind, "text": text[:cut], "bytes": len(data), "cut": len(text) > cut}


def describe_hidden_bytes(data: Buffer | None) -> RecordPart | None:
    """Describe a key or value that the user may not see, by its size alone."""
    return None if data is None else {"kind": "hidden", "text": "", "bytes": len(data), "cut": False}


def _try_decoders(data: bytes, topic: str, part: str, decoders: Mapping[str, Decoder]) -> tuple[str, str] | None:
    for name, decode in decoders.items():
        try:
            decoded = decode(topic, part, data)
            if decoded is not None:
                return name, json.dumps(decoded, ensure_ascii=False)
        except Exception as error:  # third-party code: a record that it cannot decode is still shown
            return "hex", f"{data.hex()} (the decoder {name} failed: {error!r})"
    return None


def _detect_format(data: bytes, cut: int) -> tuple[str, str]:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return "hex", data[: cut // 2 + 1].hex()
    if _find_control_character(text, 0, 1000):
        return "hex", data[: cut // 2 + 1].hex()
    if text[:1] in ("{", "[") and len(text) <= cut:
        try:
            json.loads(text)
            return "json", text
        except ValueError, RecursionError:
            pass
    return "text", text
