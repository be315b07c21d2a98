"""What a topic demands of each record: a key if it is compacted, and a time within its bounds (gotchas 22, 23, 39).

A batch is believed by its header as long as that can be right. Where it cannot, or where the topic is compacted, the records
are looked at: each one that is refused is named, and the header gets the largest time there is. Clients leave it at -1, and
retention, compaction and ListOffsets go by it.
"""

from __future__ import annotations

import struct
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from crc32c import crc32c

from nebula.records.batch import HORIZON, LOG_APPEND_TIME, Header, RefusedBatch
from nebula.records.keys_and_times import keys_and_times

if TYPE_CHECKING:
    from nebula.cluster.admission import Admission
    from nebula.wire.bodies.core import ProduceAnswerRecordErrors

NAMED = 10_000
"""Records that are named one by one: 2 MB of an answer. A small batch can hold millions."""
OWN = LOG_APPEND_TIME | HORIZON
"""Attributes that are the broker's to set."""
NO_TIME = -1
_ATTRIBUTES, _TIME, _CRC = struct.Struct(">h"), struct.Struct(">q"), struct.Struct(">I")


class RecordsRefused(RefusedBatch):
    """Some records of a batch break a rule of their topic; nothing of the batch is stored."""

    def __init__(self, reason: str, text: str, problems: list[tuple[int, str]]) -> None:
        super().__init__(reason, text)
        self.record_errors: list[ProduceAnswerRecordErrors] = [
            {"batch_index": number, "batch_index_error_message": problem} for number, problem in problems
        ]


class TimestampRefused(RecordsRefused):
    """A record's timestamp lies outside the topic's bounds."""

    code = "NEB-1007"


def looks_at_records(rules: Admission, header: Header, now_ms: int) -> bool:
    """Is each record of the batch looked at? That takes time: 2 us each."""
    if rules.compacted or rules.append_time:
        return rules.compacted
    plausible = now_ms - rules.before_ms <= header.base_timestamp <= header.max_timestamp <= now_ms + rules.after_ms
    return not plausible or header.max_timestamp < 0 or bool(header.attributes & OWN)


def validated(rules: Admission, place: str, batch: memoryview, header: Header, now_ms: int) -> Header:
    """The header as it is stored; it and the checksum are corrected in place where the client's cannot be right.

    :raises RecordsRefused: names each record that is invalid. :raises InvalidBatch: the records cannot be read.
    """
    if rules.append_time:
        if header.attributes & LOG_APPEND_TIME:
            problem = "the producer says that the time is the log's, which is the broker's to say"
            _refuse(place, [(number, problem) for number in range(min(header.count, NAMED))], header.count, True)
        if rules.compacted:
            _check(place, batch, header, now_ms, None)
        return _stamped(batch, header, header.attributes & ~OWN | LOG_APPEND_TIME, now_ms)
    if not looks_at_records(rules, header, now_ms):
        return header
    bounds = now_ms - rules.before_ms, now_ms + rules.after_ms
    largest = _check(place, batch, header, now_ms, bounds, keys=rules.compacted)
    return _stamped(batch, header, header.attributes & ~OWN, largest)


def _check(
    place: str, batch: memoryview, header: Header, now_ms: int, bounds: tuple[int, int] | None, keys: bool = True
) -> int:
    """The largest time of the records. :raises RecordsRefused: some have no key, or a time outside `bounds`."""
    problems: list[tuple[int, str]] = []
    count, late, largest = 0, False, NO_TIME
    for number, (time, keyed) in enumerate(keys_and_times(batch, header)):
        largest = max(largest, time)
        if keys and not keyed:
            problem = f"Compacted topic cannot accept message without key in topic partition {place}"
        elif bounds is not None and time != NO_TIME and not bounds[0] <= time <= bounds[1]:
            early = time < bounds[0]
            limit = f"{'before' if early else 'after'} {_moment(bounds[not early])}"
            problem, late = f"timestamp {time} ({_moment(time)}) is {limit}, which {place} does not take", True
            problem += f": the node's clock says {_moment(now_ms)}"
        else:
            continue
        count += 1
        if count <= NAMED:
            problems.append((number, problem))
    if count:
        _refuse(place, problems, count, late)
    return largest


def _moment(time_ms: int) -> str:
    """A time as people read it, or what it is if no calendar has it: somebody gave nanoseconds."""
    try:
        return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"
    except (ValueError, OverflowError, OSError):
        return "in no calendar: is it in milliseconds?"


def _refuse(place: str, problems: list[tuple[int, str]], count: int, late: bool) -> None:
    number, problem = problems[0]
    text = f"{count} of the batch's records are not what {place} takes; record {number}: {problem}"
    raise (
        TimestampRefused("invalid_timestamp", text, problems)
        if late
        else RecordsRefused("invalid_record", text, problems)
    )


def _stamped(batch: memoryview, header: Header, attributes: int, max_timestamp: int) -> Header:
    if (header.attributes, header.max_timestamp) == (attributes, max_timestamp):
        return header
    _ATTRIBUTES.pack_into(batch, 21, attributes)
    _TIME.pack_into(batch, 35, max_timestamp)
    crc = crc32c(batch[21:])
    _CRC.pack_into(batch, 17, crc)
    return header._replace(attributes=attributes, max_timestamp=max_timestamp, crc=crc)
