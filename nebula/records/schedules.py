"""The format of schedules, which clients write and the broker reads.

The schedules of a topic are the records of its *schedule topic*, `__schedules.TOPIC`, which is compacted. A record's
key is the schedule's ID, and a tombstone cancels the schedule. The value and all headers but the following are those of
the record to deliver.

    nebula.at           the due time in milliseconds since 1970, as decimal digits
    nebula.key          optional: the key of the record to deliver
    nebula.partition    optional: its partition, as decimal digits
    nebula.tombstone    optional: if present, the record to deliver has a null value

Of headers with the same name, the last one counts.

A delivery writes three things in one transaction.
With them, `nebula.records.schedule_history` can correct a partial copy of it.

    a tombstone for each schedule   with the header nebula.delivered: the partition of its record, as decimal digits
    the records, in the target      with the header nebula.id: the `delivery_id`
    one more tombstone              with the header nebula.receipt: a `Receipt` as a JSON array

The *declaration* of a recurring schedule has a rule (`nebula.records.recurrence_rules`), and `nebula.from` in the place
of `nebula.at`. Releases without recurring schedules therefore refuse it, and do not deliver it just once.

    nebula.from         the time of the first occurrence, or one before it, in the form of nebula.at

Its delivery writes a `ScheduleProgress` in the place of the tombstone; `nebula.records.recurrences` explains why.
That has the key `PROGRESS` + ID, an empty value, the headers of the rule, and these:

    nebula.declared     the offset of the declaration that its writer had read
    nebula.next         the time of the next occurrence; the delivered record has it too
    nebula.due          in a delivery: the time of the delivered occurrence; the delivered record has it too
    nebula.delivered    in a delivery: as in a tombstone
"""

import json
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

from nebula.model import MAX_TOPIC_NAME, InvalidBatch, Offset
from nebula.records.batch import Header
from nebula.records.columns import RecordColumns, decompress_batch
from nebula.records.record import HeaderPair, Record, read_records
from nebula.records.recurrence_rules import CRON, EVERY, ZONE, InvalidRule, RecurrenceRule

PREFIX = "__schedules."
AT, KEY, PARTITION, TOMBSTONE = "nebula.at", "nebula.key", "nebula.partition", "nebula.tombstone"
FROM, DECLARED, DUE, NEXT = "nebula.from", "nebula.declared", "nebula.due", "nebula.next"
OWN_HEADERS = frozenset((AT, KEY, PARTITION, TOMBSTONE))
RULE_HEADERS = frozenset((FROM, CRON, ZONE, EVERY))
"""The headers that make a record without `AT` a declaration."""
RESERVED_HEADERS = OWN_HEADERS | RULE_HEADERS
PROGRESS = b"\xffprogress-"
"""The prefix of the keys of progress records. It is not UTF-8, unlike the IDs of schedules."""
DELIVERED, DELIVERY_ID, RECEIPT = "nebula.delivered", "nebula.id", "nebula.receipt"
MAX_DELIVERY_RECORDS = 500
"""The maximum number of records in one delivery."""
MAX_TARGET_LENGTH = MAX_TOPIC_NAME - len(PREFIX)
MAX_ID_BYTES = 255
"""The longest ID. The tombstones of one delivery must fit into a batch."""
DUE_MS = range(10**12, 253_402_300_800_000)
"""Valid due times: September 2001 to the year 9999. Other numbers were meant as seconds, microseconds or a delay."""
CANCELLED, INVALID = -1, -2
"""The sentinels for the due time of a tombstone, and of a record without a valid one."""


def schedule_topic(target: str) -> str:
    """The name of the topic that holds the schedules of `target`."""
    return PREFIX + target


def target_of(topic: str) -> str:
    """The topic whose schedules `topic` holds; empty if it is not a schedule topic."""
    return topic[len(PREFIX) :] if topic.startswith(PREFIX) else ""


class Schedule(NamedTuple):
    """A record, and when to deliver it."""

    due_ms: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[HeaderPair]
    partition: int | None = None
    rule: RecurrenceRule | None = None
    """If there is one, the schedule recurs from `due_ms` on."""

    def stored(self) -> tuple[bytes, list[HeaderPair]]:
        """The value and the headers of the record in the schedule topic."""
        headers: list[HeaderPair] = [*self.headers]
        if self.key is not None:
            headers.append((KEY, self.key))
        if self.partition is not None:
            headers.append((PARTITION, b"%d" % self.partition))
        if self.value is None:
            headers.append((TOMBSTONE, b""))
        if self.rule is not None:
            headers += self.rule.headers()
        return self.value or b"", [*headers, (AT if self.rule is None else FROM, b"%d" % self.due_ms)]

    @classmethod
    def of(cls, record: Record) -> Schedule:
        """Decode a record of a schedule topic that is not a tombstone.

        :raises InvalidBatch: it is not a valid schedule.
        """
        schedule_headers = {name: content for name, content in record.headers if name in RESERVED_HEADERS}
        rule, due_ms = (
            RuleDeclaration.of(schedule_headers)
            if is_declaration(schedule_headers)
            else (None, due_time(schedule_headers.get(AT)))
        )
        if due_ms == INVALID:
            raise InvalidBatch(NO_DUE_TIME)
        partition = schedule_headers.get(PARTITION)
        if partition is not None and not (partition.isdigit() and len(partition) < 10):
            raise InvalidBatch(f"the header {PARTITION} must be the number of a partition in decimal digits")
        removed = OWN_HEADERS if rule is None else RESERVED_HEADERS | {DUE, NEXT}
        headers = [header for header in record.headers if header[0] not in removed and header[0] != DELIVERY_ID]
        value = None if TOMBSTONE in schedule_headers else record.value
        return cls(
            due_ms, schedule_headers.get(KEY), value, headers, None if partition is None else int(partition), rule
        )

    def occurrence(self, due_ms: int, next_ms: int) -> Schedule:
        """One occurrence of a recurring schedule, as a schedule that does not recur."""
        headers = [*self.headers, (DUE, b"%d" % due_ms), (NEXT, b"%d" % next_ms)]
        return self._replace(due_ms=due_ms, headers=headers, rule=None)


def reserved_header(headers: Iterable[HeaderPair], is_recurring: bool) -> str | None:
    """The first of a user's headers that a schedule needs for itself."""
    reserved = RESERVED_HEADERS if is_recurring else OWN_HEADERS
    return next((name for name, _content in headers if name in reserved), None)


def is_declaration(headers: Mapping[str, bytes | None]) -> bool:
    return AT not in headers and not RULE_HEADERS.isdisjoint(headers)


class RuleDeclaration(NamedTuple):
    """The times of a recurring schedule."""

    rule: RecurrenceRule
    from_ms: int

    @classmethod
    def of(cls, headers: Mapping[str, bytes | None]) -> RuleDeclaration:
        """:raises InvalidRule: the headers do not have the form of a declaration."""
        rule, from_ms = RecurrenceRule.of(headers), due_time(headers.get(FROM))
        if from_ms == INVALID:
            raise InvalidRule(
                f"a recurring schedule needs the header {FROM} with its start in milliseconds since 1970, "
                "in decimal digits"
            )
        return cls(rule, from_ms)


class ScheduleProgress(NamedTuple):
    """The next occurrence of a recurring schedule."""

    rule: RecurrenceRule
    declared: Offset
    """The offset of the declaration from which it was derived."""
    next_ms: int

    def stored(self, schedule_id: bytes) -> tuple[bytes, bytes, list[HeaderPair]]:
        """The key, value and headers of the record in the schedule topic."""
        times = (DECLARED, b"%d" % self.declared), (NEXT, b"%d" % self.next_ms)
        return PROGRESS + schedule_id, b"", [*self.rule.headers(), *times]

    @classmethod
    def of(cls, headers: Mapping[str, bytes | None]) -> ScheduleProgress:
        """:raises InvalidRule: the headers do not have the form of a progress record."""
        declared, next_ms = headers.get(DECLARED) or b"", due_time(headers.get(NEXT))
        if next_ms == INVALID or not (declared.isdigit() and len(declared) < 19):
            raise InvalidRule(f"a progress record needs the headers {DECLARED} and {NEXT}")
        return cls(RecurrenceRule.of(headers), int(declared), next_ms)


Timing = int | RuleDeclaration | ScheduleProgress
"""The meaning of a record for the due times. A number is a due time, `CANCELLED` or `INVALID`."""
DueRow = tuple[Offset, bytes, Timing]
"""A record's offset, key and timing."""


def delivery_id(target: str, schedule_id: bytes, offset: Offset, due_ms: int) -> bytes:
    """Twelve characters that identify one version of a schedule.
    With them, a record is still smaller than its schedule."""
    identity = b"%s %d %d %s" % (target.encode(), offset, due_ms, schedule_id)
    return urlsafe_b64encode(blake2b(identity, digest_size=9).digest())


def occurrence_id(target: str, schedule_id: bytes, rule: RecurrenceRule, due_ms: int) -> bytes:
    """The `delivery_id` of an occurrence: a part for the schedule and its rule, a dot, and the time.
    It has no offset, because each process may declare the schedule again."""
    return b"%s.%d" % (delivery_id(target, b"%s %s" % (json.dumps(rule).encode(), schedule_id), -1, 0), due_ms)


def delivery_mark(headers: Sequence[HeaderPair]) -> bytes | None:
    """The evidence of a delivery in a record of the target: its ID and, for an occurrence, a dot and the next one's
    time. None if the record was not scheduled."""
    found = dict(headers)
    identity = found.get(DELIVERY_ID)
    return b"%s.%s" % (identity, found.get(NEXT) or b"") if identity and b"." in identity else identity


class Receipt(NamedTuple):
    """The offsets that a delivery has written."""

    topic_id: str
    """The ID of the target."""
    schedule_topic_id: str
    first: Offset
    """The offset of the first tombstone."""
    tombstones: int
    ends: dict[int, Offset]
    """For each partition of the target that got records, the offset after them."""

    def stored(self) -> tuple[bytes, None, list[HeaderPair]]:
        """The key, value and headers of the record in the schedule topic.
        The key is not UTF-8, unlike the IDs of schedules."""
        return b"\xffreceipt-%d" % self.first, None, [(RECEIPT, json.dumps(self, separators=(",", ":")).encode())]

    @classmethod
    def of(cls, headers: Mapping[str, bytes | None]) -> Receipt | None:
        """Decode the headers of a tombstone; None if it is not a receipt."""
        try:
            topic_id, schedule_topic_id, first, tombstones, ends = json.loads(headers[RECEIPT] or b"")
            offsets = {int(partition): int(end) for partition, end in ends.items()}
            return cls(topic_id, schedule_topic_id, int(first), min(int(tombstones), MAX_DELIVERY_RECORDS), offsets)
        except KeyError, ValueError, TypeError, AttributeError:
            return None


NO_DUE_TIME = f"a schedule needs the header {AT} with its due time in milliseconds since 1970, in decimal digits"


def due_time(header: bytes | None) -> int:
    """The value of the header `AT` in milliseconds, or `INVALID`."""
    due_ms = int(header) if header is not None and len(header) < 20 and header.isdigit() else INVALID
    return due_ms if DUE_MS.start <= due_ms < DUE_MS.stop else INVALID


def timing_of(record: Record) -> Timing:
    if record.value is None:
        return CANCELLED
    headers = dict(record.headers)
    if not is_declaration(headers):
        return due_time(headers.get(AT))
    try:
        return ScheduleProgress.of(headers) if (record.key or b"").startswith(PROGRESS) else RuleDeclaration.of(headers)
    except InvalidRule:
        return INVALID


def due_times(batch: memoryview, header: Header) -> Iterator[DueRow]:
    """The timing of each record of a batch. :raises InvalidBatch: it cannot be decoded."""
    uncompressed = decompress_batch(batch, header)
    columns = RecordColumns.of(uncompressed) if header.count > 1 else None
    if columns is not None:
        return due_times_in(columns)
    return ((each.offset, each.key or b"", timing_of(each)) for each in read_records(uncompressed))


def due_times_in(columns: RecordColumns) -> Iterator[DueRow]:
    """The timing of each record. A new leader runs this loop for its whole log, so the columns are read in place."""
    keys, key_ends, has_value = columns.keys.data, columns.keys.ends.tolist(), columns.values.validity
    names, name_ends = columns.header_names.data, columns.header_names.ends.tolist()
    contents, content_ends = columns.header_values.data, columns.header_values.ends.tolist()
    header_ends, wanted = columns.header_ends.tolist(), AT.encode()
    for row, offset in enumerate(columns.offsets):
        timing: Timing = CANCELLED
        if has_value[row >> 3] >> (row & 7) & 1:  # the row's bit in Arrow's validity bitmap
            at, first = header_ends[row + 1] - 1, header_ends[row]
            while at >= first and names[name_ends[at] : name_ends[at + 1]] != wanted:
                at -= 1
            if at >= first:
                timing = due_time(contents[content_ends[at] : content_ends[at + 1]])
            else:
                timing = timing_of(columns.record(row))
        yield offset, keys[key_ends[row] : key_ends[row + 1]], timing
