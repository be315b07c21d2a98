"""Finds where the copy of a schedule topic disagrees with the copy of its target.

A delivery is a transaction, but a mirror or a tier copies each partition by itself.
So a copy can end with a part of a delivery:

- The target has a record whose schedule is still pending.
  It is recognized by its delivery ID, and the schedule gets its tombstone.
- A schedule has its tombstone, and the receipt names an offset beyond the target's copy. The record is scheduled again.

The same holds for the occurrences of a recurring schedule. Its progress is advanced beyond those that the target has,
and each that the target lacks becomes a schedule that does not recur.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from nebula.errors.words import format_count
from nebula.model import Offset
from nebula.records.record import HeaderPair, Record
from nebula.records.recurrence_rules import RecurrenceRule
from nebula.records.recurrences import Recurrences
from nebula.records.schedules import (
    DELIVERED,
    DUE,
    INVALID,
    PROGRESS,
    Receipt,
    RuleDeclaration,
    Schedule,
    ScheduleProgress,
    delivery_id,
    due_time,
    occurrence_id,
    schedule_topic,
    timing_of,
)

RECOVERED = b"recovered-"
"""The prefix of the ID under which a record is scheduled again. Its own ID may belong to a newer schedule."""
MAX_NAMED = 20
"""The maximum number of lost schedules whose IDs a message lists."""
CLOCK_MARGIN_MS = 60_000
"""How far before its due time a record is searched for.
With LogAppendTime, its timestamp is from another node's clock."""
NewRecord = tuple[bytes | None, bytes | None, Sequence[HeaderPair]]
"""A key, a value and headers."""


class TargetCopy(NamedTuple):
    """The copy of a schedule topic's target. The name and the IDs are those in the cluster that was copied."""

    name: str
    topic_id: str
    schedule_topic_id: str
    ends: list[Offset]
    """For each partition, an offset before which the copy is complete."""

    def encode(self) -> str:
        return json.dumps(self._asdict(), separators=(",", ":"))

    @classmethod
    def decode(cls, text: str) -> TargetCopy | None:
        """Parse the result of `encode`. Return None for any other text."""
        try:
            copy = cls(**json.loads(text))
            return copy._replace(name=str(copy.name), ends=list(map(int, copy.ends)))
        except ValueError, TypeError, OverflowError, RecursionError:
            return None

    def reaches(self, partition: int, end: Offset) -> bool:
        return partition < len(self.ends) and end <= self.ends[partition]


class Reconciliation(NamedTuple):
    """Sentences about what was corrected, and about what could not be."""

    notes: list[str]
    failures: list[str]


class StoredSchedule(NamedTuple):
    offset: Offset
    due_ms: int


class Occurrence(NamedTuple):
    rule: RecurrenceRule
    due_ms: int
    next_ms: int


class UnconfirmedDelivery(NamedTuple):
    """A tombstone or a progress record whose record the target's copy may lack."""

    schedule_id: bytes
    partition: int
    schedule: StoredSchedule | None
    """The delivered schedule; None if compaction has removed it."""
    occurrence: Occurrence | None = None


class Corrections(NamedTuple):
    """The changes that make a schedule topic agree with its target."""

    delivered: list[bytes]
    """The pending schedules whose records the target has."""
    new_ids: dict[Offset, bytes]
    """The new ID for each delivered schedule whose record the target lacks, by the schedule's offset."""
    advanced: dict[bytes, ScheduleProgress]
    """The progress of the recurring schedules whose pending occurrences the target has."""
    occurrences: dict[Offset, dict[bytes, Occurrence]]
    """The occurrences that the target lacks, by the offset of their declaration and by their new ID."""

    @property
    def offsets(self) -> set[Offset]:
        """The offsets of the records for `scheduled_again`."""
        return self.new_ids.keys() | self.occurrences.keys()

    def scheduled_again(self, record: Record) -> Iterator[NewRecord]:
        """The new schedules that are made from a record of the schedule topic."""
        if record.offset in self.new_ids:
            yield self.new_ids[record.offset], record.value, record.headers
        for new_id, (_rule, due_ms, next_ms) in self.occurrences.get(record.offset, {}).items():
            yield new_id, *Schedule.of(record).occurrence(due_ms, next_ms).stored()

    def removals(self) -> list[NewRecord]:
        """The tombstones and progress records. Write them last: a repeated run finds no gap behind a new progress."""
        tombstones: list[NewRecord] = [(schedule_id, None, ()) for schedule_id in self.delivered]
        return tombstones + [progress.stored(schedule_id) for schedule_id, progress in self.advanced.items()]

    def notes(self, target: str) -> list[str]:
        """A sentence about these changes, if there are any."""
        scheduled = len(self.new_ids) + sum(map(len, self.occurrences.values()))
        advanced = f", advanced {format_count(len(self.advanced), 'recurring schedule')}" if self.advanced else ""
        note = (
            f"{target}: removed {format_count(len(self.delivered), 'schedule')} whose record the topic has already"
            f"{advanced}, and scheduled {format_count(scheduled, 'record')} again that it lacks"
        )
        return [note] if any(self) else []


class ScheduleHistory:
    """The pending schedules of a schedule topic, and its deliveries that no receipt places within the target's copy."""

    def __init__(self, copy: TargetCopy, records: Iterable[Record]) -> None:
        self._copy = copy
        self._target_id = ""
        self.pending: dict[bytes, StoredSchedule] = {}
        """The schedules that do not recur."""
        self.recurrences = Recurrences()
        self.recovered: set[bytes] = set()
        self.unconfirmed: dict[Offset, UnconfirmedDelivery | None] = {}
        """The unconfirmed deliveries, by the offset of their tombstone or progress record. None for an occurrence that
        a cancellation preceded."""
        self.confirmed_ends: dict[int, Offset] = {}
        """The end of the last delivery that both copies have, by partition."""
        self.unnamed = 0
        """The number of records in incomplete deliveries whose tombstones compaction has removed too."""
        for record in records:
            self.add(record)

    def add(self, record: Record) -> None:
        schedule_id, headers = record.key or b"", dict(record.headers)
        if schedule_id.startswith(RECOVERED):
            self.recovered.add(schedule_id)
        timing, partition = timing_of(record), headers.get(DELIVERED) or b""
        if isinstance(timing, ScheduleProgress):
            schedule_id = schedule_id.removeprefix(PROGRESS)
            if partition.isdigit():
                occurrence = Occurrence(timing.rule, due_time(headers.get(DUE)), timing.next_ms)
                is_sent = self.recurrences.accepts(schedule_id, timing) and occurrence.due_ms != INVALID
                declaration = self._declaration(schedule_id, occurrence)
                delivery = UnconfirmedDelivery(schedule_id, int(partition), declaration, occurrence)
                self.unconfirmed[record.offset] = delivery if is_sent else None
            return self.recurrences.advance(schedule_id, timing)
        schedule = self.pending.pop(schedule_id, None)
        if isinstance(timing, RuleDeclaration):
            return self.recurrences.declare(schedule_id, record.offset, timing)
        self.recurrences.end(schedule_id, record.offset)
        if record.value is not None:
            self.pending[schedule_id] = StoredSchedule(record.offset, timing)
        elif partition.isdigit():
            self.unconfirmed[record.offset] = UnconfirmedDelivery(schedule_id, int(partition), schedule)
        elif schedule_id.startswith(PROGRESS):
            self.recurrences.delete_progress(schedule_id.removeprefix(PROGRESS))
        elif (receipt := Receipt.of(headers)) is not None:
            self._confirm(receipt)

    def _declaration(self, schedule_id: bytes, occurrence: Occurrence) -> StoredSchedule | None:
        """The last declaration so far, if it has the rule of an occurrence."""
        state = self.recurrences.states.get(schedule_id)
        if state is None or state.declared is None or state.rule != occurrence.rule:
            return None
        return StoredSchedule(state.declared, occurrence.due_ms)

    def _unconfirmed(self) -> Iterator[UnconfirmedDelivery]:
        """The unconfirmed deliveries. A later declaration stands in for one that compaction has removed."""
        for each in filter(None, self.unconfirmed.values()):
            if each.schedule is None and each.occurrence is not None:
                yield each._replace(schedule=self._declaration(each.schedule_id, each.occurrence))
            else:
                yield each

    def recurring(self) -> dict[bytes, ScheduleProgress]:
        """The progress of each recurring schedule."""
        return {key: each for key in self.recurrences.states if (each := self.recurrences.progress(key)) is not None}

    def _confirm(self, receipt: Receipt) -> None:
        copy = self._copy
        if receipt.topic_id != self._target_id:  # earlier deliveries went to another topic of that name
            self.unconfirmed = {offset: each for offset, each in self.unconfirmed.items() if offset >= receipt.first}
            self._target_id, self.confirmed_ends, self.unnamed = receipt.topic_id, {}, 0
        is_deleted = receipt.schedule_topic_id == copy.schedule_topic_id and receipt.topic_id != copy.topic_id
        ends = {} if is_deleted else receipt.ends
        incomplete = {partition for partition, end in ends.items() if not copy.reaches(partition, end)}
        self.confirmed_ends |= {partition: end for partition, end in ends.items() if partition not in incomplete}
        for offset in range(receipt.first, receipt.first + receipt.tombstones):
            if offset not in self.unconfirmed:
                self.unnamed += bool(incomplete)
            elif (delivery := self.unconfirmed[offset]) is None or delivery.partition not in incomplete:
                del self.unconfirmed[offset]

    def delivery_id(self, schedule_id: bytes, schedule: StoredSchedule) -> bytes:
        return delivery_id(self._copy.name, schedule_id, *schedule)

    def corrections(self, present: Collection[bytes | None]) -> Corrections:
        """The corrections, given the `delivery_mark` of each record in the target."""
        delivered = [key for key, each in self.pending.items() if present and self.delivery_id(key, each) in present]
        result, series = Corrections(delivered, {}, {}, {}), _occurrences_in(present)
        for schedule_id, _partition, schedule, occurrence in self._unconfirmed():
            if schedule is None:
                continue
            if occurrence is None:
                identity = self.delivery_id(schedule_id, schedule)
                if identity not in present and RECOVERED + identity not in self.recovered:
                    result.new_ids[schedule.offset] = RECOVERED + identity
            elif occurrence.due_ms not in series.get(self._series(schedule_id, occurrence.rule), ()):
                self._recover(result, schedule_id, schedule.offset, occurrence)
        for schedule_id, (rule, declared, next_ms) in self.recurring().items():
            for due_ms, after_ms in sorted(series.get(self._series(schedule_id, rule), {}).items()):
                if due_ms > next_ms:  # the pending occurrence went to a partition whose copy ends earlier
                    self._recover(result, schedule_id, declared, Occurrence(rule, next_ms, due_ms))
                if due_ms >= next_ms:
                    next_ms = after_ms
                    result.advanced[schedule_id] = ScheduleProgress(rule, declared, next_ms)
        return result

    def _series(self, schedule_id: bytes, rule: RecurrenceRule) -> bytes:
        """The part that the delivery IDs of a schedule's occurrences share."""
        return occurrence_id(self._copy.name, schedule_id, rule, 0).partition(b".")[0]

    def _recover(self, result: Corrections, schedule_id: bytes, declared: Offset, occurrence: Occurrence) -> None:
        new_id = RECOVERED + occurrence_id(self._copy.name, schedule_id, occurrence.rule, occurrence.due_ms)
        if new_id not in self.recovered:
            result.occurrences.setdefault(declared, {})[new_id] = occurrence

    def remaining(self, records: Iterable[Record], corrections: Corrections) -> Iterator[Record]:
        """The schedules that are pending after the corrections, for a topic with other offsets.
        Each declaration begins at its next occurrence. `records` are those of this history."""
        offsets = {self.pending[key].offset for key in self.pending.keys() - corrections.delivered}
        starts = {each.declared: each.next_ms for each in (self.recurring() | corrections.advanced).values()}
        for record in records:
            for key, value, headers in corrections.scheduled_again(record):
                yield record._replace(key=key, value=value, headers=tuple(headers))
            if record.offset in offsets:
                yield record
            elif record.offset in starts:
                value, headers = Schedule.of(record)._replace(due_ms=starts[record.offset]).stored()
                yield record._replace(value=value, headers=tuple(headers))

    def search_from_ms(self) -> int | None:
        """The earliest time at which the target can have records of pending schedules or unconfirmed deliveries.

        None if there are neither.
        """
        schedules = [*self.pending.values(), *(each.schedule for each in self._unconfirmed() if each.schedule)]
        times = [each.due_ms for each in schedules] + [each.next_ms for each in self.recurring().values()]
        return max(0, min(times) - CLOCK_MARGIN_MS) if times else None

    def losses(self, target: str) -> list[str]:
        """A sentence about the records that neither copy has, if there are any."""
        lost = [repr(each.schedule_id).removeprefix("b") for each in self._unconfirmed() if each.schedule is None]
        if len(lost) > MAX_NAMED:
            lost[MAX_NAMED:] = [f"and {len(lost) - MAX_NAMED:,} more"]
        lost += [f"up to {self.unnamed:,} with unknown IDs"] if self.unnamed else []
        what = f"scheduled records that were delivered after the copy of {target} ends"
        return [f"{what}, and that {schedule_topic(target)} has compacted: {'; '.join(lost)}"] if lost else []


def _occurrences_in(marks: Iterable[bytes | None]) -> dict[bytes, dict[int, int]]:
    """For each series of occurrences among the delivery marks: the time of each, and that of its successor."""
    found: dict[bytes, dict[int, int]] = {}
    for mark in marks:
        if mark and mark.count(b".") == 2:
            series, due, following = mark.split(b".")
            if INVALID < due_time(due) < due_time(following):
                found.setdefault(series, {})[int(due)] = int(following)
    return found
