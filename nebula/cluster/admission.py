"""Validates batches against a topic's configs. The configs are parsed once per change, not once per produce request.

A batch is first checked (`check`), then prepared (`take`): its records are inspected if the topic has per-record
requirements, and it gets the timestamp and compression that the topic specifies. This module uses no disk, clock or
client.
"""

import struct
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import islice
from typing import NamedTuple

from crc32c import crc32c

from nebula.cluster.configs import DEFINITIONS, FENCED, effective_config
from nebula.model import NebulaError
from nebula.records.batch import (
    CODEC_MASK,
    CRC_FROM,
    HEADER,
    HEADER_SIZE,
    HORIZON,
    LENGTH_FROM,
    LOG_APPEND_TIME,
    Header,
    RefusedBatch,
    check_produced,
)
from nebula.records.batch_memory import ALWAYS_FITS_BYTES, PROCESSED, STORED, check_batch_size
from nebula.records.compression import compress_to_fit
from nebula.records.record import scan_records, uncompressed_records
from nebula.wire import bodies


class TopicNotWritable(NebulaError):
    """The topic's configs forbid writes by producers at present."""

    code = "NEB-1112"


class Admission(NamedTuple):
    """The topic configs that apply to incoming batches."""

    configs: Mapping[str, str]
    """The configs from which these rules were parsed."""
    max_bytes: int = 0
    before_ms: int = 0
    after_ms: int = 0
    """How far a record's timestamp may differ from the broker's clock."""
    compacted: bool = False
    """Each record needs a key."""
    append_time: bool = False
    """Whether the broker sets the records' timestamps (LogAppendTime)."""
    codec: int | None = None
    """The compression codec for stored batches; None keeps the producer's."""
    level: int | None = None
    """The compression level; None for the library's default."""
    restoring: bool = False
    """Whether only batches from a backup are accepted."""
    schema_parts: tuple[str, ...] = ()
    """Which of "key" and "value" must name a registered schema."""
    refusal: str = ""
    """Why no producer's batch is accepted, as a sentence without its subject; empty if they are."""
    check_schedules: Callable[[memoryview, Header], Iterator[tuple[int, str]]] | None = None
    """Finds the invalid records for a topic with the name of a schedule topic. Configs do not decide that, so `of` does
    not set it.
    """

    @classmethod
    def of(cls, configs: Mapping[str, str]) -> Admission:
        compression = effective_config(configs, "compression.type")
        return cls(
            configs=configs,
            max_bytes=int(effective_config(configs, "max.message.bytes")),
            before_ms=int(effective_config(configs, "message.timestamp.before.max.ms")),
            after_ms=int(effective_config(configs, "message.timestamp.after.max.ms")),
            compacted="compact" in effective_config(configs, "cleanup.policy"),
            append_time=effective_config(configs, "message.timestamp.type") == "LogAppendTime",
            codec=CODECS.get(compression),
            level=_level(configs, compression),
            restoring=effective_config(configs, "nebula.restoring") == "true"
            and not effective_config(configs, "nebula.mirror"),
            schema_parts=tuple(
                part
                for part in ("key", "value")
                if effective_config(configs, f"confluent.{part}.schema.validation") == "true"
            ),
            refusal=_refusal(configs),
        )

    def check(self, label: str, batch: memoryview) -> Header:
        """The batch's header, if the partition `label` accepts writes, and the batch is whole and not too large.

        :raises TopicNotWritable: the writer should retry later. :raises RefusedBatch: with the reason.
        """
        if self.refusal:
            raise TopicNotWritable(f"{label} {self.refusal}")
        header = check_produced(batch, max_bytes=self.max_bytes)
        if header.length > ALWAYS_FITS_BYTES:
            check_batch_size(header.size)
        return header

    def take(self, label: str, batch: memoryview, header: Header, now_ms: int) -> tuple[memoryview, Header]:
        """A checked batch as it is to be stored: the very same one, or another buffer with the same records.

        :raises RecordsRefused: names each record that the topic does not take.
        :raises RefusedBatch: the batch has become too large. :raises InvalidBatch: the records cannot be read.
        """
        if self.check_schedules and (problems := list(islice(self.check_schedules(batch, header), MAX_RECORD_ERRORS))):
            _refuse(label, problems, len(problems), bad_timestamp=False)
        header = validated(self, label, batch, header, now_ms)
        if self.codec is None or self.codec == header.codec:
            return batch, header
        return recompressed(batch, header, self.codec, self.level, self.max_bytes)


def _refusal(configs: Mapping[str, str]) -> str:
    if effective_config(configs, "nebula.mirror"):
        return "is a mirror of another cluster. It accepts records after `nebula mirror promote`"
    if effective_config(configs, "nebula.restoring") == "true":
        return "is being restored from a backup; try again when the restore has finished"
    if effective_config(configs, FENCED) == "true":
        return f"is fenced, because another cluster has taken over. Use that cluster, or delete the config {FENCED}"
    return ""


def _level(configs: Mapping[str, str], compression: str) -> int | None:
    """The level that was set; the library's choice when none was, for Kafka's default of lz4 is a slow one."""
    config = LEVELS.get(compression)
    if config is None or effective_config(configs, config) == DEFINITIONS[config].default:
        return None
    return int(effective_config(configs, config))


NOTHING_KNOWN = Admission({})


# Enforcing compression.type: a batch with another codec than its topic's is recompressed. With `producer`, the default,
# batches are stored byte for byte as they were sent.

CODECS = {"uncompressed": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
LEVELS = {name: f"compression.{name}.level" for name in ("gzip", "lz4", "zstd")}


def recompressed(
    records: memoryview, header: Header, codec: int, level: int | None, max_bytes: int
) -> tuple[memoryview, Header]:
    """Return a copy of a batch, compressed with `codec`.

    :raises nebula.model.InvalidBatch: what is in it does not decompress, or is absurdly large.
    :raises RefusedBatch: it has become larger than the topic allows.
    """
    plain = uncompressed_records(records, header)
    packed = compress_to_fit(codec, plain, level, max_bytes) if codec else plain
    if packed is None:
        raise _too_large(codec, f"more than {max_bytes}", max_bytes)
    header = header._replace(
        length=HEADER_SIZE - LENGTH_FROM + len(packed), attributes=header.attributes & ~CODEC_MASK | codec
    )
    if header.size > max_bytes:
        raise _too_large(codec, str(header.size), max_bytes)
    batch = bytearray(HEADER.pack(*header)) + packed
    crc = crc32c(memoryview(batch)[CRC_FROM:])
    batch[CRC_FROM - 4 : CRC_FROM] = crc.to_bytes(4, "big")
    return memoryview(batch), header._replace(crc=crc)


def _too_large(codec: int, size: str, max_bytes: int) -> RefusedBatch:
    wanted = next(name for name, number in CODECS.items() if number == codec)
    return RefusedBatch("too_large", f"{size} bytes as {wanted}; max.message.bytes is {max_bytes}")


# Per-record requirements: a key if the topic is compacted, and a timestamp within its bounds (gotchas 22, 23, 39).
#
# A plausible batch header is trusted. Otherwise, or if the topic is compacted, the records are inspected: each rejected
# one is reported, and the header gets the largest timestamp. Some clients leave that field at -1, but retention,
# compaction and ListOffsets depend on it.

MAX_RECORD_ERRORS = 10_000
"""The maximum number of rejected records reported individually: 2 MB of response. A small batch can hold millions."""
BROKER_ATTRIBUTES = LOG_APPEND_TIME | HORIZON
"""Attributes that are the broker's to set."""
NO_TIME = -1
_ATTRIBUTES, _TIME, _CRC = struct.Struct(">h"), struct.Struct(">q"), struct.Struct(">I")
_ATTRIBUTES_FROM, _MAX_TIMESTAMP_FROM = 21, 35
"""The positions of these fields in a batch's header."""


class RecordsRefused(RefusedBatch):
    """Some records of a batch break a rule of their topic; nothing of the batch is stored."""

    def __init__(self, reason: str, text: str, problems: list[tuple[int, str]]) -> None:
        super().__init__(reason, text)
        self.record_errors: list[bodies.ProduceResponseRecordErrors] = [
            {"batch_index": number, "batch_index_error_message": problem} for number, problem in problems
        ]


class TimestampRefused(RecordsRefused):
    """A record's timestamp lies outside the topic's bounds."""

    code = "NEB-1007"


def inspects_records(rules: Admission, header: Header, now_ms: int) -> bool:
    """Whether each record of the batch must be inspected, which takes 2 µs per record."""
    if rules.compacted or rules.append_time:
        return rules.compacted
    plausible = now_ms - rules.before_ms <= header.base_timestamp <= header.max_timestamp <= now_ms + rules.after_ms
    return not plausible or header.max_timestamp < 0 or bool(header.attributes & BROKER_ATTRIBUTES)


def validated(rules: Admission, label: str, batch: memoryview, header: Header, now_ms: int) -> Header:
    """The header as it is stored; it and the checksum are corrected in place where the client's cannot be right.

    :raises RecordsRefused: names each record that is invalid. :raises InvalidBatch: the records cannot be read.
    """
    if rules.append_time:
        if header.attributes & LOG_APPEND_TIME:
            problem = "the batch has the timestamp type LogAppendTime, which only the broker may set"
            _refuse(
                label,
                [(number, problem) for number in range(min(header.count, MAX_RECORD_ERRORS))],
                header.count,
                bad_timestamp=True,
            )
        if rules.compacted:
            _check(label, batch, header, now_ms, None)
        return _update_header(batch, header, header.attributes & ~BROKER_ATTRIBUTES | LOG_APPEND_TIME, now_ms)
    if not inspects_records(rules, header, now_ms):
        return header
    bounds = now_ms - rules.before_ms, now_ms + rules.after_ms
    largest = _check(label, batch, header, now_ms, bounds, keys=rules.compacted)
    return _update_header(batch, header, header.attributes & ~BROKER_ATTRIBUTES, largest)


def _check(
    label: str, batch: memoryview, header: Header, now_ms: int, bounds: tuple[int, int] | None, keys: bool = True
) -> int:
    """The largest time of the records. :raises RecordsRefused: some have no key, or a time outside `bounds`."""
    problems: list[tuple[int, str]] = []
    count, bad_timestamp, largest = 0, False, NO_TIME
    divisor = PROCESSED if keys else STORED  # compaction will rewrite the batch
    for number, (time, keyed, _at) in enumerate(scan_records(uncompressed_records(batch, header, divisor), header)):
        largest = max(largest, time)
        if keys and not keyed:
            problem = f"Compacted topic cannot accept message without key in topic partition {label}"
        elif bounds is not None and time != NO_TIME and not bounds[0] <= time <= bounds[1]:
            earliest, latest = bounds
            limit = f"before {_format_time(earliest)}" if time < earliest else f"after {_format_time(latest)}"
            bad_timestamp = True
            problem = f"timestamp {time} ({_format_time(time)}) is {limit}, which is out of range for {label}"
            problem += f": the node's clock reads {_format_time(now_ms)}"
        else:
            continue
        count += 1
        if count <= MAX_RECORD_ERRORS:
            problems.append((number, problem))
    if count:
        _refuse(label, problems, count, bad_timestamp)
    return largest


def _format_time(time_ms: int) -> str:
    """Format a timestamp for a message, even if it is beyond the calendar, as when nanoseconds were given."""
    try:
        return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except ValueError, OverflowError, OSError:
        return "not a valid date; timestamps must be in milliseconds"


def _refuse(label: str, problems: list[tuple[int, str]], count: int, bad_timestamp: bool) -> None:
    number, problem = problems[0]
    text = f"{count} of the batch's records are invalid for {label}; record {number}: {problem}"
    raise (
        TimestampRefused("invalid_timestamp", text, problems)
        if bad_timestamp
        else RecordsRefused("invalid_record", text, problems)
    )


def _update_header(batch: memoryview, header: Header, attributes: int, max_timestamp: int) -> Header:
    if (header.attributes, header.max_timestamp) == (attributes, max_timestamp):
        return header
    _ATTRIBUTES.pack_into(batch, _ATTRIBUTES_FROM, attributes)
    _TIME.pack_into(batch, _MAX_TIMESTAMP_FROM, max_timestamp)
    crc = crc32c(batch[CRC_FROM:])
    _CRC.pack_into(batch, CRC_FROM - _CRC.size, crc)
    return header._replace(attributes=attributes, max_timestamp=max_timestamp, crc=crc)
