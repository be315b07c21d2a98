"""The record line: one record as a line of JSON.
The CLI, the HTTP API and the console's downloads all read and write it here.

    {"key": "k", "value": {"amount": 1.10}, "headers": [["trace", "base64:/w=="]], "partition": 0,
     "timestamp": 1795600800000}

A key, value or header value is null, a string (UTF-8, or other bytes after `base64:`), or any other JSON,
which is stored as written. A row of a table with the column `_value` is a record line too.
"""

import base64
import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from itertools import islice
from json.encoder import encode_basestring_ascii as _quote
from typing import Any, NamedTuple

from nebula.model import Buffer
from nebula.records.json_text import WHITESPACE, JsonMember, members
from nebula.records.record import RECENT_SECONDS

BASE64 = "base64:"
"""The prefix of bytes that are not text."""
OWN_FIELDS = frozenset({"key", "value", "headers", "timestamp", "partition"})
ORIGIN_FIELDS = frozenset({"topic", "offset"})
"""The fields that say where a record was read. They are not published."""
FIELDS = OWN_FIELDS | ORIGIN_FIELDS
"""The fields of a stored record's line."""
TABLE_COLUMNS = {
    "_key": "key", "_value": "value", "_headers": "headers", "_time": "timestamp", "_partition": "partition",
    "_offset": "",
}  # fmt: skip
"""The field that each of a table's own columns holds. The offset is left out."""
SPLIT_VALUES = (
    "it is from a table with a column for each field, which does not tell how the values were stored; "
    "export the topic with `--values text`, or `--values bytes` for binary values (over HTTP, `values=`)"
)
MAX_HEADERS = 10_000
"""The maximum number of headers in a line. Each takes about 400 bytes of memory until it is stored."""
MAX_HEADER_NAME_BYTES = 32_767
NUMBER = re.compile(r"-?[0-9]{1,19}(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,2})?")
LONG_NUMBER = re.compile(r"[0-9]{9}")
"""The start of a text that is a number of milliseconds. Python would read some of those as dates in the year 1701."""
LineHeaders = tuple[tuple[str, bytes | None], ...]
_NO_NAMES = frozenset[str]()
NULL: JsonMember = "null", None


class RecordLine(NamedTuple):
    """A record as a line describes it."""

    key: bytes | None
    value: bytes | None
    headers: LineHeaders
    timestamp_ms: int | None
    """The record's timestamp; None for the current time."""
    partition: int | None
    """The partition; None if the key selects it."""
    fields: Collection[str]
    """The names in the line."""


record_line: Callable[[tuple[Any, ...]], RecordLine] = partial(tuple.__new__, RecordLine)
"""Makes a `RecordLine` from all its fields, in half the time of its constructor."""


def as_text(data: Buffer | None) -> str | None:
    """UTF-8 as text, and other bytes as `base64:…`.
    Text that starts with that prefix is encoded too, so the result is unambiguous."""
    if data is None:
        return None
    try:
        text = bytes(data).decode()
    except UnicodeDecodeError:
        text = BASE64
    return as_base64(data) if text.startswith(BASE64) else text


def as_base64(data: Buffer) -> str:
    return BASE64 + base64.b64encode(data).decode()


def from_text(text: str) -> bytes:
    """The inverse of `as_text`.
    Text that only starts like base64 stays text: files of the first release contain such values."""
    if text.startswith(BASE64):
        with suppress(ValueError):
            return base64.b64decode(text[len(BASE64) :].replace("\r", "").replace("\n", ""), validate=True)
    return _utf8(text)


def unclear_cells(field: str) -> str:
    """A pattern, also for RE2, of the keys or values that a CSV file must have in base64 to be read back.

    Zero bytes indicate UTF-16, a row of column names is a repeated header, and a blank key is no key.
    """
    return r"\x00|^\s*$" if field == "key" else r"\x00|(?i:^_?value$)"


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
    key_text, value_text = (decoded and decoded.get("key")), (decoded and decoded.get("value"))
    pairs = ", ".join([f"[{_quote(name)}, {_json_of(each)}]" for name, each in headers]) if headers else ""
    line = (
        f'{{"topic": {_quote(topic)}, "partition": {partition}, "offset": {offset}, "timestamp": {timestamp_ms}, '
        f'"key": {key_text or _json_of(key)}, "value": {value_text or _json_of(value)}, "headers": [{pairs}]}}'
    )
    return line.replace("\r", " ").replace("\n", " ").encode(errors="backslashreplace").decode() if decoded else line


def _json_of(data: Buffer | None) -> str:
    text = as_text(data)
    return "null" if text is None else _quote(text)


def foreign_fields(names: Collection[str]) -> AbstractSet[str]:
    """The names whose values a record would lose.
    Without a partition and an offset, `topic` and `offset` are the user's data, and not a record's origin."""
    allowed = FIELDS if "offset" in names and "partition" in names else OWN_FIELDS
    return _NO_NAMES if allowed.issuperset(names) else set(names) - allowed


def record_fields(columns: Sequence[str]) -> list[str] | None:
    """The field that each column of a table holds, or "" for none. None if the rows are not records."""
    fields = [TABLE_COLUMNS.get(name, name) for name in map(str.lower, columns)]
    return fields if "value" in fields and not foreign_fields(set(fields) - {""}) else None


def has_split_values(columns: Collection[str]) -> bool:
    """Whether columns are those of an exported topic whose values were split into their fields."""
    return "_key" in columns and "_value" not in columns and ("_headers" in columns or "_offset" in columns)


def unknown_fields(line: bytes) -> AbstractSet[str] | None:
    """The fields of a line that records do not have. None if the line is not an object that has a value."""
    with suppress(ValueError, RecursionError):
        names = {TABLE_COLUMNS.get(name, name) for name, _value in members(_decode_line(line))} - {""}
        return names - FIELDS if "value" in names else None
    return None


def parse_line(line: bytes) -> RecordLine | None:
    """The record in a line, or None for a blank line.

    :raises ValueError: the line is not a record. The message gives the reason.
    """
    if not line or line.isspace():
        return None
    try:
        fields = _fields_in(_decode_line(line))
    except (json.JSONDecodeError, RecursionError) as error:
        raise _invalid_json(error) from None
    if foreign := foreign_fields(fields):
        raise ValueError(f"a record has no field {min(foreign)[:50]!r}; move it into the value or the headers")
    return parse_fields(fields)


def parse_fields(fields: Mapping[str, JsonMember]) -> RecordLine:
    """The record that has these fields. A key or value that is a string needs no source text.

    :raises ValueError: a field is invalid.
    """
    headers: LineHeaders = ()
    if "headers" in fields and fields["headers"][0] != "[]":
        try:
            headers = tuple(islice(_parse_headers(_unquoted(fields["headers"])), MAX_HEADERS + 1))
        except (json.JSONDecodeError, RecursionError) as error:
            raise _invalid_json(error) from None
        if len(headers) > MAX_HEADERS:
            raise ValueError(f"it has more than {MAX_HEADERS:,} headers")
    key, value = _field_bytes(fields.get("key", NULL)), _field_bytes(fields["value"])
    partition = _parse_partition(fields["partition"]) if "partition" in fields else None
    timestamp = _parse_timestamp(fields["timestamp"], "offset" in fields) if "timestamp" in fields else None
    return record_line((key, value, headers, timestamp, partition, tuple(fields)))


def _invalid_json(error: json.JSONDecodeError | RecursionError) -> ValueError:
    if isinstance(error, RecursionError):
        return ValueError("it is nested too deeply")
    if error.msg == "Extra data":
        return ValueError("more text follows the record; end each record with a line feed")
    return ValueError(f"it is not valid JSON at character {error.pos + 1}: {error.msg}")


def _decode_line(line: bytes) -> str:
    if 0 in line:
        raise ValueError(
            "it contains zero bytes, so it may be UTF-16 without a byte-order mark; save the file as UTF-8"
        )
    try:
        return line.decode().removeprefix("\ufeff")
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8, and may be in a legacy code page; save the file as UTF-8") from None


def _fields_in(text: str) -> dict[str, JsonMember]:
    if text[:1] != "{" and (start := text.lstrip(WHITESPACE)[:1]) != "{":
        if start == "[":
            raise ValueError("it has no value, because it is an array; `jq -c '.[]'` turns an array into lines")
        json.loads(text)  # a syntax error is the better explanation
        raise ValueError("it has no value, because it is not a JSON object")
    row: dict[str, JsonMember] = {}
    for name, value in members(text):
        if name in row:
            raise ValueError(f"it has the field {name[:50]!r} twice")
        row[name] = value
    return row if "value" in row and row.keys() <= FIELDS else _fields_of_table_row(row)


def _fields_of_table_row(row: dict[str, JsonMember]) -> dict[str, JsonMember]:
    fields = {TABLE_COLUMNS.get(name, name): value for name, value in row.items()}
    if len(fields) < len(row):
        raise ValueError("it has a field twice, with and without a leading underscore")
    if "_offset" in row:
        del fields[""]
    if has_split_values(row):
        raise ValueError(SPLIT_VALUES)
    if "value" not in fields:
        raise ValueError("it has no value")
    return fields


def _unquoted(member: JsonMember) -> str:
    """The content of a JSON string, or the source text of any other value."""
    source, text = member
    return source if text is None else text


def _field_bytes(member: JsonMember) -> bytes | None:
    source, text = member
    if text is not None:
        return from_text(text)
    return None if source == "null" else source.encode()


def _utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise ValueError(f"it has the unpaired surrogate {text[error.start]!a}, which UTF-8 cannot store") from None


def _parse_headers(source: str) -> Iterator[tuple[str, bytes | None]]:
    """Headers from an object or an array of pairs. Either may be inside a string, as in a cell of a CSV file."""
    source = source.strip(WHITESPACE)
    if source in ("null", ""):
        return
    if not source.startswith(("{", "[")):
        raise ValueError("its headers are neither an object nor a list of [name, value] pairs")
    for name, value in members(source):
        if source.startswith("["):
            name, value = _header_pair(value[0])
        if len(_utf8(name)) > MAX_HEADER_NAME_BYTES:
            raise ValueError(f"a header name is longer than {MAX_HEADER_NAME_BYTES:,} bytes")
        yield name, _field_bytes(value)


def _header_pair(source: str) -> tuple[str, JsonMember]:
    """The name and the value from `[name, value]`, or from a table's `{"name": …, "value": …}`."""
    match list(islice(members(source), 3)) if source.startswith(("{", "[")) else None:
        case [("", name), ("", value)] | [("name", name), ("value", value)] | [("value", value), ("name", name)]:
            if name != NULL and not name[0].startswith(("{", "[")):
                return _unquoted(name), value
    raise ValueError(f"its headers contain {source[:40]!r}, which is not a [name, value] pair")


def _parse_number(member: JsonMember) -> Decimal | int | None:
    """A number, also one that is quoted or written as 3.0: pandas does that in columns with gaps."""
    if len(source := member[0]) < 20 and source.isdigit():
        return int(source)
    text = _unquoted(member)
    return Decimal(text) if NUMBER.fullmatch(text) else None


@lru_cache(maxsize=1024)
def _parse_partition(member: JsonMember) -> int | None:
    if (source := member[0]) == "null":
        return None
    number = _parse_number(member)
    if number is None or not 0 <= number < 1 << 31 or number != int(number):
        raise ValueError(f"its partition is {source[:40]!r}, which is not a partition number")
    return int(number)


def _parse_timestamp(member: JsonMember, is_copy: bool) -> int | None:
    """Milliseconds from a number or an ISO 8601 date. -1 means none.

    :param is_copy: the line has an offset, so it is a copy of a stored record,
        and keeps a time that looks like seconds.
    """
    source, text = member
    if source == "null":
        return None
    if text is not None and (date := _date_ms(text)) is not None:
        if date < 0:
            raise ValueError(f"its timestamp is {source[:40]}, before 1970")
        return date
    number = _parse_number(member)
    if number == -1:
        return None
    if not is_copy and number is not None and int(number) in RECENT_SECONDS:
        raise ValueError(f"its timestamp is {number}, in seconds; give milliseconds ({int(number * 1000)}) or a date")
    if number is None or not 0 <= number < 1 << 62 or number != int(number):
        raise ValueError(f"its timestamp is {source[:40]!r}, which is neither whole milliseconds nor an ISO 8601 date")
    return int(number)


def _date_ms(text: str) -> int | None:
    if LONG_NUMBER.match(text):
        return None
    try:
        since_epoch = datetime.fromisoformat(text).astimezone(UTC) - datetime.fromtimestamp(0, UTC)
    except ValueError, OverflowError, OSError:
        return None
    return since_epoch // timedelta(milliseconds=1)
