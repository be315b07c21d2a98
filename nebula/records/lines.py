"""The record line: one record as a line of JSON.
The CLI, the HTTP API and the console's downloads all read and write it here.

    {"key": "k", "value": {"amount": 1.10}, "headers": [["trace", "base64:/w=="]], "partition": 0,
     "timestamp": 1795600800000}

A key, value or header value is null, a string (UTF-8, or other bytes after `base64:`), or any other JSON,
which is stored as written.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import islice
from typing import NamedTuple

from nebula.model import Buffer
from nebula.records.json_text import WHITESPACE, members, normalized
from nebula.records.record import RECENT_SECONDS

BASE64 = "base64:"
"""The prefix of bytes that are not text."""
FIELDS = frozenset({"key", "value", "headers", "timestamp", "partition", "topic", "offset"})
MAX_HEADERS = 10_000
"""The maximum number of headers in a line. Each takes about 400 bytes of memory until it is stored."""
MAX_HEADER_NAME_BYTES = 32_767
NUMBER = re.compile(r"-?[0-9]{1,19}(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,2})?")
LONG_NUMBER = re.compile(r"[0-9]{9}")
"""The start of a text that is a number of milliseconds. Python would read some of those as dates in the year 1701."""
LineHeaders = list[tuple[str, bytes | None]]


class RecordLine(NamedTuple):
    """A record as a line describes it."""

    key: bytes | None
    value: bytes | None
    headers: LineHeaders
    partition: int | None
    """The partition; None if the key selects it."""
    timestamp_ms: int | None
    """The record's timestamp; None for the current time."""
    fields: frozenset[str] = frozenset()
    """The names in the line, including any that are not in FIELDS."""
    has_json_key: bool = False
    """Whether the key is neither null nor a string."""

    def key_depends_on_spelling(self) -> bool:
        """Whether normalized JSON, which 0.2.0 stored, would be another key."""
        with suppress(ValueError, RecursionError):
            return self.has_json_key and self.key is not None and normalized(self.key.decode()).encode() != self.key
        return False


def as_text(data: Buffer | None) -> str | None:
    """UTF-8 as text, and other bytes as `base64:…`.
    Text that starts with that prefix is encoded too, so the result is unambiguous."""
    if data is None:
        return None
    try:
        text = bytes(data).decode()
    except UnicodeDecodeError:
        text = BASE64
    return BASE64 + base64.b64encode(data).decode() if text.startswith(BASE64) else text


def from_text(text: str) -> bytes:
    """The inverse of `as_text`.
    Text that only starts like base64 stays text: files of the first release contain such values."""
    if text.startswith(BASE64):
        with suppress(ValueError):
            return base64.b64decode(text[len(BASE64) :].replace("\r", "").replace("\n", ""), validate=True)
    return _utf8(text)


def format_line(
    topic: str,
    partition: int,
    offset: int,
    timestamp_ms: int,
    key: Buffer | None,
    value: Buffer | None,
    headers: Sequence[tuple[str, Buffer | None]],
    decoded: Mapping[str, str] | None = None,
) -> str:
    """A stored record as a line, without the line end.

    :param decoded: JSON text to insert as the "key" or "value" instead of the bytes.
    """
    row = {
        "topic": topic,
        "partition": partition,
        "offset": offset,
        "timestamp": timestamp_ms,
        "key": as_text(key),
        "value": as_text(value),
        "headers": [[name, as_text(each)] for name, each in headers],
    }
    if not decoded:
        return json.dumps(row)
    line = ", ".join(f'"{name}": {decoded.get(name) or json.dumps(each)}' for name, each in row.items())
    return "{" + line.replace("\r", " ").replace("\n", " ").encode(errors="backslashreplace").decode() + "}"


def unknown_fields(line: bytes) -> set[str] | None:
    """The fields of a line that records do not have. None if the line is not an object that has a value."""
    with suppress(ValueError, RecursionError):
        names = {name for name, _source in members(_decode_line(line))}
        return names - FIELDS if "value" in names else None
    return None


def parse_line(line: bytes, normalize: bool = False) -> RecordLine | None:
    """The record in a line, or None for a blank line.

    :param normalize: store JSON as `json_text.normalized` spells it.
    :raises ValueError: the line is not a record. The message gives the reason.
    """
    if not line.strip():
        return None
    try:
        row = _field_sources(_decode_line(line))
        headers = list(islice(_parse_headers(row.get("headers", "null"), normalize), MAX_HEADERS + 1))
        key_source = row.get("key", "null")
        key, value = _field_bytes(key_source, normalize), _field_bytes(row["value"], normalize)
    except json.JSONDecodeError as error:
        if error.msg == "Extra data":
            raise ValueError("more text follows the record; end each record with a line feed") from None
        raise ValueError(f"it is not valid JSON at character {error.pos + 1}: {error.msg}") from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    if len(headers) > MAX_HEADERS:
        raise ValueError(f"it has more than {MAX_HEADERS:,} headers")
    partition = _parse_partition(row.get("partition", "null"))
    timestamp = _parse_timestamp(row.get("timestamp", "null"), is_copy="offset" in row)
    has_json_key = key is not None and not key_source.startswith('"')
    return RecordLine(key, value, headers, partition, timestamp, frozenset(row), has_json_key)


def _decode_line(line: bytes) -> str:
    if b"\0" in line:
        raise ValueError(
            "it contains zero bytes, so it may be UTF-16 without a byte-order mark; save the file as UTF-8"
        )
    try:
        return line.decode().removeprefix("\ufeff")
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8, and may be in a legacy code page; save the file as UTF-8") from None


def _field_sources(text: str) -> dict[str, str]:
    """The source text of each field."""
    start = text.lstrip(WHITESPACE)[:1]
    if start == "[":
        raise ValueError("it has no value, because it is an array; `jq -c '.[]'` turns an array into lines")
    if start != "{":
        json.loads(text)  # a syntax error is the better explanation
        raise ValueError("it has no value, because it is not a JSON object")
    row: dict[str, str] = {}
    for name, source in members(text):
        if name in row and name in FIELDS:
            raise ValueError(f"it has the field {name!r} twice")
        row[name] = source
    if "value" not in row:
        raise ValueError("it has no value")
    return row


def _unquote(source: str) -> str:
    """The content of a JSON string, or the source text of any other value."""
    return str(json.loads(source)) if source.startswith('"') else source


def _field_bytes(source: str, normalize: bool) -> bytes | None:
    if source == "null":
        return None
    if source.startswith('"'):
        return from_text(_unquote(source))
    return (normalized(source) if normalize else source).encode()


def _utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise ValueError(f"it has the unpaired surrogate {text[error.start]!a}, which UTF-8 cannot store") from None


def _parse_headers(source: str, normalize: bool) -> Iterator[tuple[str, bytes | None]]:
    """Headers from an object or an array of pairs. Either may be inside a string, as in a cell of a CSV file."""
    source = _unquote(source).strip(WHITESPACE)
    if source in ("null", ""):
        return
    if not source.startswith(("{", "[")):
        raise ValueError("its headers are neither an object nor a list of [name, value] pairs")
    for name, value in members(source):
        if source.startswith("["):
            name, value = _header_pair(value)
        if len(_utf8(name)) > MAX_HEADER_NAME_BYTES:
            raise ValueError(f"a header name is longer than {MAX_HEADER_NAME_BYTES:,} bytes")
        yield name, _field_bytes(value, normalize)


def _header_pair(source: str) -> tuple[str, str]:
    """The name and the value's source text from `[name, value]`, or from a table's `{"name": …, "value": …}`."""
    match list(islice(members(source), 3)) if source.startswith(("{", "[")) else None:
        case [("", name), ("", value)] | [("name", name), ("value", value)] | [("value", value), ("name", name)]:
            if name != "null" and not name.startswith(("{", "[")):
                return _unquote(name), value
    raise ValueError(f"its headers contain {source[:40]!r}, which is not a [name, value] pair")


def _parse_number(source: str) -> Decimal | None:
    """A number, also one that is quoted or written as 3.0: pandas does that in columns with gaps."""
    text = _unquote(source)
    return Decimal(text) if NUMBER.fullmatch(text) else None


def _parse_partition(source: str) -> int | None:
    if source == "null":
        return None
    number = _parse_number(source)
    if number is None or not 0 <= number < 1 << 31 or number != int(number):
        raise ValueError(f"its partition is {source[:40]!r}, which is not a partition number")
    return int(number)


def _parse_timestamp(source: str, is_copy: bool) -> int | None:
    """Milliseconds from a number or an ISO 8601 date. -1 means none.

    :param is_copy: the line has an offset, so it is a copy of a stored record,
        and keeps a time that looks like seconds.
    """
    date = _date_ms(_unquote(source)) if source.startswith('"') else None
    if date is not None:
        if date < 0:
            raise ValueError(f"its timestamp is {source[:40]}, before 1970")
        return date
    number = _parse_number(source)
    if source == "null" or number == -1:
        return None
    if number is not None and int(number) in RECENT_SECONDS and not is_copy:
        raise ValueError(f"its timestamp is {number}, in seconds; give milliseconds ({int(number * 1000)}) or a date")
    if number is None or not 0 <= number < 1 << 62 or number != int(number):
        raise ValueError(f"its timestamp is {source[:40]!r}, which is neither whole milliseconds nor an ISO 8601 date")
    return int(number)


def _date_ms(text: str) -> int | None:
    if LONG_NUMBER.match(text):
        return None
    try:
        since_epoch = datetime.fromisoformat(text).astimezone(UTC) - datetime.fromtimestamp(0, UTC)
    except (ValueError, OverflowError, OSError):
        return None
    return since_epoch // timedelta(milliseconds=1)
