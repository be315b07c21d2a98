"""The records in a POST request, and the batches that carry them.
Everything is validated here, before the first batch is sent."""

import base64
import io
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from nebula.broker.admin.source import HttpCall, RecordRequestRefused
from nebula.broker.settings import WORDS
from nebula.cluster.configs import effective_config
from nebula.cluster.topics import INTERNAL, Topic
from nebula.records.batch import HEADER_SIZE
from nebula.records.ids import ID_HEADER, MAX_ID_BYTES, numbered_id
from nebula.records.lines import BASE64, MAX_HEADERS, RecordLine, parse_line, unknown_fields
from nebula.records.partitioner import partition_of
from nebula.records.record import HeaderPair, PlainRecord, build_batch
from nebula.text_files import UnclearText, lines_as_utf8

MAX_RECORDS = 50_000
MAX_TOTAL_BYTES = 16 << 20
"""Size of all records of a request.
It can exceed the body's, because a key or header in the URL is repeated for each record."""
MAX_REQUEST_ID_BYTES = MAX_ID_BYTES - 24
"""This leaves room for the number of a line."""
LINE_TYPES = frozenset(
    f"application/{prefix}{name}" for prefix in ("", "x-") for name in ("ndjson", "jsonl", "jsonlines")
)
"""Media types of a body in which each line is a record."""
NDJSON = "application/x-ndjson"
"""With the other types, a body that has no record line is one value."""
STORED_WHOLE = "No line of the body is a record, so the body was stored as one value. lines=true refuses such a body"
STORED_AS_LINES = "Each line was stored as a record. lines=false stores the body as one value"
CREDENTIALS = ("authorization", "proxy-authorization", "cookie")
"""Request headers that are never copied into records."""


class PostedRecord(NamedTuple):
    """A record of a request."""

    key: bytes | None
    value: bytes | None
    headers: Sequence[HeaderPair]
    timestamp: int
    partition: int | None


class PostedBody(NamedTuple):
    """The records of a request."""

    records: list[PostedRecord]
    has_lines: bool
    notices: Sequence[str] = ()
    id: bytes | None = None
    """The ID of the request. Each record has it in a header, followed by its number if the body has lines."""


@dataclass(slots=True)
class PostedBatch:
    """Records of a request that fit into one batch."""

    numbers: list[int] = field(default_factory=list)
    """The indexes of the records in the request."""
    rows: list[PlainRecord] = field(default_factory=list)
    size: int = HEADER_SIZE
    """An upper bound of the batch's bytes."""


def flag(call: HttpCall, name: str) -> bool | None:
    """A boolean parameter, or None if it is absent. :raises RecordRequestRefused: it has another value."""
    if name not in call.query:
        return None
    word = call.query[name][-1].lower() or "true"
    if word not in WORDS:
        raise RecordRequestRefused(400, f"{name} is {word[:50]!r}, which is neither true nor false.")
    return WORDS[word]


def may_have_lines(call: HttpCall) -> bool:
    """Whether the request's parameters or media type say that each line of the body is a record."""
    chosen = flag(call, "lines")
    return _media_type(call) in LINE_TYPES if chosen is None else chosen


def is_slow_to_read(call: HttpCall) -> bool:
    """Whether `posted_records` may have to decompress or parse the body, and so belongs on another thread."""
    return may_have_lines(call) or "content-encoding" in call.headers


def _media_type(call: HttpCall) -> str:
    return call.headers.get("content-type", "").partition(";")[0].strip().lower()


def _whole_body_notices(body: bytes) -> list[str]:
    """The notices for a body whose lines are not meant as records; none for any other.
    At most `MAX_RECORDS` lines are examined."""
    notices = [STORED_WHOLE] if body.strip() else []
    try:
        for number, line in enumerate(islice(lines_as_utf8(io.BytesIO(body)), MAX_RECORDS), 1):
            if (unknown := unknown_fields(line)) == set():
                return []
            if unknown and len(notices) == 1:
                notices.append(f"Line {number} has a value, but a record has no field {min(unknown)[:50]!a}")
    except UnclearText:
        return []
    return notices


def whole_number(name: str, text: str) -> int:
    """A parameter as a non-negative integer. :raises RecordRequestRefused: it is not one."""
    if not re.fullmatch(r"[0-9]{1,18}", text):
        raise RecordRequestRefused(400, f"{name} is {text[:50]!r}, which is not a whole number of 0 or more.")
    return int(text)


def checked_partition(index: int, topic: Topic) -> int:
    """:raises RecordRequestRefused: the topic has no such partition."""
    if index >= len(topic.partitions):
        raise RecordRequestRefused(
            400, f"{topic.name} has no partition {index}: its partitions are 0 to {len(topic.partitions) - 1}."
        )
    return index


def posted_records(call: HttpCall, now_ms: int) -> PostedBody:
    """The body as one value, or as record lines. The URL's parameters apply to lines that lack the corresponding field.

    :raises RecordRequestRefused: the request is not valid.
    """
    body = call.content()
    key = _parameter_bytes("key", call.query["key"][-1]) if "key" in call.query else None
    partition = whole_number("partition", call.query["partition"][-1]) if "partition" in call.query else None
    headers = [_header_parameter(each) for each in call.query.get("header", ())]
    copied = tuple(_copied_headers(call))
    default_headers = (*headers, *copied)
    if len(default_headers) > MAX_HEADERS:
        raise RecordRequestRefused(400, f"A record may have at most {MAX_HEADERS:,} headers.")
    whole = [PostedRecord(key, body, default_headers, now_ms, partition)]
    if not may_have_lines(call):
        return PostedBody(whole, False)
    notices = []
    if flag(call, "lines") is None and _media_type(call) != NDJSON:
        if reasons := _whole_body_notices(body):
            return PostedBody(whole, False, reasons)
        notices.append(STORED_AS_LINES)
    records: list[PostedRecord] = []
    for line in _lines(body):
        if len(records) >= MAX_RECORDS:
            raise RecordRequestRefused(413, f"One request may have at most {MAX_RECORDS:,} records.")
        record = PostedRecord(
            line.key if "key" in line.fields else key,
            line.value,
            line.headers + copied if "headers" in line.fields else default_headers,
            now_ms if line.timestamp_ms is None else line.timestamp_ms,
            line.partition if "partition" in line.fields else partition,
        )
        records.append(record)
    return PostedBody(records, True, notices)


def request_id(call: HttpCall) -> bytes | None:
    """The content of the header that `id_header` names, or else of Idempotency-Key.

    :raises RecordRequestRefused: it is not valid, or the header that is named is missing.
    """
    name = call.query.get("id_header", ["Idempotency-Key"])[-1]
    if name.lower() in CREDENTIALS:
        raise RecordRequestRefused(400, f"The header {name} holds credentials, and cannot be an ID.")
    found = {value for each, value in call.raw_headers if each == name.lower()}
    if not found and "id_header" not in call.query:
        return None
    if len(found) != 1 or not 0 < len(content := found.pop()) <= MAX_REQUEST_ID_BYTES:
        text = f"The request needs one header {name[:100]} with its ID, of 1 to {MAX_REQUEST_ID_BYTES:,} bytes."
        raise RecordRequestRefused(400, text)
    return content


def identified_records(call: HttpCall, now_ms: int) -> PostedBody:
    """Like `posted_records`, with the request's ID if it has one."""
    posted, common = posted_records(call, now_ms), request_id(call)
    if common is None:
        return posted
    records = []
    for number, record in enumerate(posted.records, 1):
        others = (pair for pair in record.headers if pair[0] != ID_HEADER)
        own = numbered_id(common, number) if posted.has_lines else common
        records.append(record._replace(headers=(*others, (ID_HEADER, own))))
    return posted._replace(records=records, id=common)


def _lines(body: bytes) -> Iterator[RecordLine]:
    number = 0
    try:
        for text in lines_as_utf8(io.BytesIO(body)):
            number += 1
            if (line := parse_line(text)) is not None:
                yield line
    except UnclearText as error:
        raise RecordRequestRefused(400, f"The body cannot be decoded: {error}.") from None
    except ValueError as error:
        raise RecordRequestRefused(400, f"Line {number} is not a record: {error}.") from None


def _parameter_bytes(name: str, text: str) -> bytes:
    """The bytes that a parameter was sent as, or those after `base64:`."""
    if not text.startswith(BASE64):
        return text.encode(errors="surrogateescape")
    try:
        return base64.b64decode(text.removeprefix(BASE64), validate=True)
    except ValueError:
        raise RecordRequestRefused(400, f"{name} is not valid base64. In a URL, write + as %2B.") from None


def _header_parameter(text: str) -> HeaderPair:
    name, _, value = text.partition("=")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise RecordRequestRefused(400, "The name of a header is not UTF-8.") from None
    return name, _parameter_bytes("header", value)


def _copied_headers(call: HttpCall) -> list[HeaderPair]:
    """The request headers that `copy_header` selects, by name or by a prefix followed by `*`."""
    patterns = [each.lower() for each in call.query.get("copy_header", ())]
    for pattern in patterns:
        if pattern in CREDENTIALS:
            raise RecordRequestRefused(400, f"The header {pattern} holds credentials, and cannot be copied.")
    names = set(patterns)
    prefixes = tuple(each[:-1] for each in patterns if each.endswith("*"))
    return [
        (name, value)
        for name, value in call.raw_headers
        if name not in CREDENTIALS and (name in names or name.startswith(prefixes))
    ]


def batches_of(records: list[PostedRecord], topic: Topic, turn: int) -> dict[int, list[PostedBatch]]:
    """The batches for each partition. Records without a key stay together, and so in order.

    :raises RecordRequestRefused: the topic would refuse one of the records.
    """
    count, limit = len(topic.partitions), int(effective_config(topic.configs, "max.message.bytes"))
    needs_keys = "compact" in effective_config(topic.configs, "cleanup.policy") and topic.name not in INTERNAL
    batches: dict[int, list[PostedBatch]] = {}
    total = 0
    for number, (key, value, headers, timestamp, index) in enumerate(records):
        if key is None and needs_keys:
            raise RecordRequestRefused(422, f"Record {number + 1} has no key, and {topic.name} is compacted.")
        if index is None:
            index = turn % count if key is None else partition_of(key, count)
        elif index >= count:
            checked_partition(index, topic)
        size = 32 + len(key or b"") + len(value or b"")
        for name, content in headers:
            size += 10 + len(name.encode()) + len(content or b"")
        total += size
        if total > MAX_TOTAL_BYTES:
            raise RecordRequestRefused(413, f"The records of one request may have at most {MAX_TOTAL_BYTES >> 20} MiB.")
        row = key, value, headers, timestamp
        if index not in batches or (batch := batches[index][-1]).size + size > limit:
            if HEADER_SIZE + size > limit and (exact := len(build_batch([row]))) > limit:
                text = f"Record {number + 1} needs {exact:,} bytes, and max.message.bytes is {limit:,}."
                raise RecordRequestRefused(413, text)
            batches.setdefault(index, []).append(batch := PostedBatch())
        batch.numbers.append(number)
        batch.rows.append(row)
        batch.size += size
    return batches
