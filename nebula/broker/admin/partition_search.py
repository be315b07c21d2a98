"""Searches a part of a partition, on a node that has a replica and off the reactor's thread."""

import json
import re
import time
from base64 import b64encode
from bisect import bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from functools import partial
from traceback import clear_frames
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred

from nebula.broker.admin.decoders import (
    MAX_TEXT_LENGTH,
    PARTS,
    Decoder,
    RecordSchemas,
    describe_bytes,
    describe_hidden_bytes,
    installed_decoders,
    with_decoded_parts,
)
from nebula.broker.admin.responses.records import RecordPart, RecordRow, Uncommitted
from nebula.broker.process.jobs import Job, JobRunner
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import Buffer, NebulaError, Offset, TopicPartition
from nebula.records.batch import HEADER_SIZE, Header, walk
from nebula.records.batch_memory import PROCESSED, BatchExceedsMemory, check_batch_size
from nebula.records.columns import batch_records
from nebula.records.compression import decompress
from nebula.records.record import MAX_RECORDS_BYTES, Record, record_size
from nebula.records.tier_objects import AbortedRow
from nebula.schemas.values import parse_framing
from nebula.storage import CorruptLog, NotLocal

PART_BYTES = 512 << 10
"""The bytes of a log that one call searches."""
STEP_S = 0.002
"""Seconds after which the thread lets the reactor have its turn."""
MAX_MATCHES = 1000
"""The maximum number of matches in one piece. The piece ends before the next one."""
RAW = "raw"
"""A flag of the call "look", and the `kind` of the parts in its result: their text is the stored bytes in base64."""


class NotHere(NebulaError):
    """This node has no replica of the partition, or it is not ready."""

    code = "NEB-2403"


class SearchedPiece(NamedTuple):
    """The results of searching one piece of a partition."""

    records: list[RecordRow]
    """The matching records, oldest first."""
    until: Offset
    """The piece ends here."""
    number: int
    """The number of records scanned."""
    nbytes: int
    oldest_ms: int
    """The smallest timestamp of its batches. Earlier records are usually older."""


class UncommittedRecords:
    """Which batches of a piece belong to transactions that were aborted, or are open.
    It is a copy, for another thread."""

    def __init__(self, open_since: Mapping[int, Offset], aborted: Iterable[AbortedRow]) -> None:
        self._open = dict(open_since)
        self._aborted: dict[int, list[tuple[Offset, Offset]]] = {}
        for producer_id, first, end in aborted:
            self._aborted.setdefault(producer_id, []).append((first, end))

    def state(self, header: Header) -> Uncommitted | None:
        """Return the state of a batch's transaction, or None if consumers get its records."""
        if not header.is_transactional:
            return None
        offset, spans = header.base_offset, self._aborted.get(header.producer_id, [])
        if offset >= self._open.get(header.producer_id, offset + 1):
            return "open"
        before = bisect_right(spans, offset, key=lambda span: span[0])
        return "aborted" if before and offset < spans[before - 1][1] else None


class PartitionSearcher:
    """Answers the peers' calls "span" and "look"."""

    def __init__(self, replicas: Replicas, jobs: JobRunner, hide: bool, schemas: RecordSchemas | None = None) -> None:
        """:param hide: do not show keys and values."""
        self._schemas = schemas
        self._replicas = replicas
        self._jobs = jobs
        self._hide = hide
        self._decoders: dict[str, Decoder] | None = None

    def has(self, topic: str, partition: int, end: Offset) -> bool:
        """Whether this node can search the partition locally, up to an offset. A follower learns of commits later."""
        replica = self._replicas.by_name.get(TopicPartition(topic, partition))
        if replica is None or replica.stopped or replica.high_watermark < end:
            return False
        return replica.leads or (replica.leader is not None and not replica.has_cold_records)

    def _replica(self, topic: str, partition: int) -> Replica:
        replica = self._replicas.by_name.get(TopicPartition(topic, partition))
        if replica is None or replica.stopped:
            raise NotHere(f"{topic}-{partition} is not on this node")
        return replica

    async def span(self, topic: str, partition: int, from_ms: int, to_ms: int) -> tuple[Offset, Offset, int]:
        """The first and the end offset of a time range, and the average size of a record in bytes."""
        replica = self._replica(topic, partition)
        start, end = replica.log_start, replica.high_watermark
        if from_ms > 0:
            found = await replica.offset_for_time(from_ms)
            start = max(start, found[1]) if found is not None else end
        if to_ms < 1 << 62:
            found = await replica.offset_for_time(to_ms)
            end = min(end, found[1]) if found is not None else end
        size = replica.log.size_bytes
        if replica.has_cold_records and (tier := replica.tier) is not None:
            await tier.listed()
            size += tier.status()["stored_bytes"]
        record_bytes = size // max(1, replica.high_watermark - replica.log.log_start)
        return start, max(start, end), record_bytes

    async def scan(
        self, topic: str, partition: int, low: Offset, high: Offset, wanted: Mapping[str, Any], whole: bool
    ) -> SearchedPiece:
        """Search one piece of a partition, from `low` up to at most `high`. With `whole`, values are not truncated.

        Records of aborted and open transactions are marked if `wanted` has "marked", and counted if it has
        "uncommitted".
        """
        replica = self._replica(topic, partition)
        low = max(low, replica.log_start)
        high = min(high, replica.high_watermark)
        if low >= high:
            return SearchedPiece([], high, 0, 0, 0)
        try:
            chunks, end, aborted = await replica.await_batches(low, PART_BYTES, high)
            if not chunks:  # reads return whole batches, and the range ends inside one
                chunks, end, aborted = await replica.await_batches(low, 1, replica.high_watermark)
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            raise NotHere(f"{topic}-{partition} cannot be read on this node: {error}") from error
        until = min(high, end) if chunks else high
        uncommitted = UncommittedRecords(replica.producers.state.transactions.open, aborted.between(low, until))
        tp, flags = TopicPartition(topic, partition), (bool(wanted.get("marked")), bool(wanted.get("uncommitted")))
        rows = partial(self._rows, tp, bool(wanted.get(RAW)), whole)
        try:
            return await self._run(
                self._scan_chunks(chunks, tp, (low, until), RecordFilter.of(wanted), rows, uncommitted, *flags)
            )
        except BatchExceedsMemory as error:
            clear_frames(error.__traceback__)  # they would keep the batch until the next garbage collection
            raise NotHere(f"{tp} cannot be read on this node: {error}") from error

    async def describe(self, tp: TopicPartition, record: Record, is_raw: bool) -> RecordRow:
        """One record as a search would show it."""

        def job() -> Job[RecordRow]:
            self._load_decoders()
            yield
            return self._rows(tp, is_raw, False, [record], None)[0]

        return await self._run(job())

    def _load_decoders(self) -> None:
        if self._decoders is None:
            self._decoders = installed_decoders()

    async def _run[T](self, job: Job[T]) -> T:
        done: Deferred[T] = Deferred()

        def on_done(result: T | None, error: BaseException | None) -> None:
            if result is not None:
                done.callback(result)
            else:
                done.errback(error or NotHere("the node is stopping"))

        self._jobs.run(job, on_done)
        return await done

    def _scan_chunks(
        self,
        chunks: list[Buffer],
        tp: TopicPartition,
        span: tuple[Offset, Offset],
        wanted: RecordFilter,
        rows: Callable[[list[Record], Uncommitted | None], list[RecordRow]],
        uncommitted: UncommittedRecords,
        marked: bool,
        counts_uncommitted: bool,
    ) -> Generator[None, None, SearchedPiece]:
        """Scan the chunks, on the search thread."""
        self._load_decoders()
        found: list[RecordRow] = []
        count, nbytes, found_bytes, oldest, began = 0, 0, 0, 1 << 62, time.perf_counter()
        for chunk in chunks:
            for at, header in walk(chunk):
                nbytes += header.size
                if header.is_control or not header.count:  # a gap has no timestamp
                    continue
                if found_bytes > PART_BYTES:  # compressed batches can have any multiple of that
                    return SearchedPiece(found, header.base_offset, count, nbytes - header.size, oldest)
                state = uncommitted.state(header)
                is_counted = state is None or counts_uncommitted
                if marked or state is None:
                    matches = self._matching_records(tp.topic, chunk, at, header, span, wanted)
                    space = MAX_MATCHES - len(found)
                    found_bytes += sum(map(record_size, matches)) if header.codec else 0
                    found += rows(matches[:space], state)
                    if len(matches) > space:
                        until = matches[space].offset
                        count += is_counted * _count_records(chunk, at, header, span[0], until)
                        return SearchedPiece(found, until, count, nbytes, min(oldest, header.base_timestamp))
                count += is_counted * _count_records(chunk, at, header, *span)
                oldest = min(oldest, header.base_timestamp)
                if time.perf_counter() - began > STEP_S:
                    yield
                    began = time.perf_counter()
        return SearchedPiece(found, span[1], count, nbytes, oldest if count else 0)

    def _rows(
        self, tp: TopicPartition, is_raw: bool, whole: bool, records: list[Record], state: Uncommitted | None
    ) -> list[RecordRow]:
        """Records in the API's form."""
        topic, partition = tp
        if is_raw or whole:
            check_batch_size(sum(map(record_size, records)), PROCESSED)
        part = _raw_part if is_raw else partial(self._part, topic, whole)
        return [
            {
                "topic": topic,
                "partition": partition,
                "offset": record.offset,
                "ts": record.timestamp / 1000,
                "timestamp": record.timestamp,
                "key": part(record, "key", record.key, decoded.get("key")),
                "value": part(record, "value", record.value, decoded.get("value")),
                "headers": [{"name": name, "value": part(record, "header", data)} for name, data in record.headers],
                "transaction": state,
            }
            for record, decoded in with_decoded_parts(None if is_raw or self._hide else self._schemas, topic, records)
        ]

    def _part(
        self,
        topic: str,
        whole: bool,
        record: Record,
        part: str,
        data: bytes | None,
        decoded: tuple[str, str] | None = None,
    ) -> RecordPart | None:
        """A key, a value or a header's value for display."""
        if self._hide or data is None:
            return describe_hidden_bytes(data)
        found = describe_bytes(data, topic, part, self._decoders, 1 << 30 if whole else MAX_TEXT_LENGTH, decoded)
        if found is None or whole or (decoded is None and found["kind"] not in (self._decoders or ())):
            return found
        if len(data) <= MAX_TEXT_LENGTH:
            found["base64"] = b64encode(data).decode()
        if decoded is not None and (framed := parse_framing(data, record.headers, part)) is not None:
            found["schema"] = framed[0]
        return found

    def _matching_records(
        self, topic: str, chunk: Buffer, at: int, header: Header, span: tuple[Offset, Offset], wanted: RecordFilter
    ) -> list[Record]:
        """The wanted records of one batch. Keys and values that have a schema are judged as they are shown."""
        if header.newest_ms < wanted.from_ms:
            return []
        schemas, parts = self._schemas, [part for part in PARTS if wanted.said[part]]
        is_decoded = parts and schemas is not None and schemas.describes(topic)
        if not is_decoded:
            data = bytes(chunk[at + HEADER_SIZE : at + header.size])
            if not wanted.may_be_in(decompress(header.codec, data, MAX_RECORDS_BYTES) if header.codec else data):
                return []
        low, high = span
        records = [record for record in batch_records(chunk, at, header) if low <= record.offset < high]
        if not is_decoded:
            return list(filter(wanted.matches, records))
        return [each[0] for each in with_decoded_parts(schemas, topic, records, parts) if wanted.matches(_shown(*each))]


def _count_records(chunk: Buffer, at: int, header: Header, low: Offset, high: Offset) -> int:
    """The records of a batch between two offsets. Compaction may have removed some."""
    if low <= header.base_offset and header.end_offset <= high:
        return header.count
    if header.count == header.width:
        return max(0, min(high, header.end_offset) - max(low, header.base_offset))
    return sum(low <= record.offset < high for record in batch_records(chunk, at, header))


def _shown(record: Record, decoded: Mapping[str, tuple[str, str]]) -> Record:
    texts: dict[str, Any] = {part: text.encode() for part, (_kind, text) in decoded.items()}
    return record._replace(**texts)


def _raw_part(_record: Record, _part: str, data: bytes | None, _decoded: object = None) -> RecordPart | None:
    return None if data is None else {"kind": RAW, "text": b64encode(data).decode(), "bytes": len(data), "cut": False}


FIELD = re.compile(r"([^=]+)=(.*)", re.DOTALL)
JSON_START = re.compile(rb"(?:\xef\xbb\xbf)?\s*[{\[]")
MAX_PATTERN_LENGTH = 20
"""The characters of a value that a pattern looks for. A search can take that many steps for each byte."""
FieldTest = Callable[[bytes | None], bool]
_parse_json = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal).decode


class RecordFilter:
    """The conditions of a search on key, value, headers and time. All of them must hold."""

    def __init__(
        self, key: str = "", value: str = "", header: str = "", from_ms: int = 0, to_ms: int = 1 << 62
    ) -> None:
        self.said = {"key": key, "value": value, "header": header, "from_ms": from_ms, "to_ms": to_ms}
        """The filter as it is sent between nodes."""
        self.from_ms, self.to_ms = from_ms, to_ms
        self._key, self._value = _compile_test(key), _compile_test(value)
        self._header = header
        self._needles = [_needles(each) for each in (key, value, header) if each]

    @classmethod
    def of(cls, said: Mapping[str, Any]) -> RecordFilter:
        """Parse a filter from another node. :raises TypeError, ValueError: it is malformed."""
        return cls(str(said["key"]), str(said["value"]), str(said["header"]), int(said["from_ms"]), int(said["to_ms"]))

    def may_be_in(self, data: bytes) -> bool:
        """Whether these bytes may contain a matching record. This skips most batches without decoding them."""
        return all(any(needle in data for needle in needles) for needles in self._needles)

    def matches(self, record: Record) -> bool:
        return (
            self.from_ms <= record.timestamp < self.to_ms
            and (self._key is None or self._key(record.key))
            and (self._value is None or self._value(record.value))
            and (not self._header or any(self._is_header(name, content) for name, content in record.headers))
        )

    def _is_header(self, name: str, content: bytes | None) -> bool:
        text, data = self._header, content or b""
        wanted, equals, part = text.partition("=")
        if equals and wanted:
            return name == wanted and part.encode() in data
        return text in name or text.encode() in data


def _compile_test(text: str) -> FieldTest | None:
    """A test of bytes; None if there is no condition."""
    if not text:
        return None
    if text.startswith("="):
        whole = text[1:].encode()
        return lambda data: data == whole
    part, field = text.encode(), FIELD.fullmatch(text)
    if field is None:
        return lambda data: data is not None and part in data
    readings = {(field[1], field[2]), (_bare(field[1]), _bare(field[2]))}
    find_value = re.compile(b"|".join({each for _path, value in readings for each in _spellings(value)})).search
    return lambda data: (
        data is not None
        and find_value(data) is not None
        and (part in data or any(_has_json_field(data, path, value) for path, value in readings))
    )


def _bare(text: str) -> str:
    """A field's name or value without the spaces and the quotation marks around it, as in `status = "failed"`."""
    text = text.strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def _spellings(value: str) -> Iterator[bytes]:
    """Patterns of which one occurs in any text that has this value, also as JSON. Most records then need no parsing."""
    if value.startswith(("{", "[")):  # its whitespace may differ
        yield b""
    yield re.escape(value.encode()[:MAX_PATTERN_LENGTH])
    if not value.isprintable() or {*value} & {*'/"\\'}:
        yield rb"\\"
    yield rb"\\u00[2-7]" if value.isascii() else rb"\\u"
    with suppress(InvalidOperation):  # an equal number has the same digits, apart from zeros at both ends
        digits = "".join(map(str, Decimal(value).as_tuple().digits)).rstrip("0")
        yield r"\.?".join(digits[:MAX_PATTERN_LENGTH]).encode()


def _has_json_field(data: bytes, path: str, value: str) -> bool:
    """Whether `data` is JSON with this value at this path."""
    if not JSON_START.match(data):
        return False
    try:
        return any(_is_value(each, value) for each in _at(_parse_json(data.decode("utf-8-sig", "surrogatepass")), path))
    except ValueError, RecursionError:
        return False


def _at(node: object, path: str | None) -> Iterator[object]:
    """The values at a path of names with dots between them. A name may have dots, and an array stands for its items."""
    if path is None:
        yield node
    if isinstance(node, list):
        for item in node:
            yield from _at(item, path)
    elif isinstance(node, dict) and path is not None:
        for name, item in node.items():
            if path == name or path.startswith(f"{name}."):
                yield from _at(item, None if path == name else path[len(name) + 1 :])


def _is_value(found: object, value: str) -> bool:
    if not isinstance(found, Decimal):
        return value == (found if isinstance(found, str) else json.dumps(found, default=_plain_number))
    try:
        return found == Decimal(value)  # compared exactly: a float would round long numbers
    except InvalidOperation:
        return False


def _plain_number(number: Decimal) -> int | float:
    return int(number) if number.as_tuple().exponent == 0 else float(number)


def _needles(text: str) -> tuple[bytes, ...]:
    """Bytes of which every match of a condition contains one: of a field, its last name or an escape in it."""
    if (field := FIELD.fullmatch(text)) is None:
        return (text.removeprefix("=").encode(),)
    name = _bare(field[1]).rpartition(".")[2]
    return name.encode(), b"\\u" if name.isprintable() and not {*name} & {*'/"\\'} else b"\\"
