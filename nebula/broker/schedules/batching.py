"""Turns due schedules into batches that their target accepts, and names the schedules that it would refuse."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from nebula.broker.schedules.index import Entry, due_of, offset_of
from nebula.cluster.admission import RecordsRefused
from nebula.cluster.topics import Topic
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import InvalidBatch, TopicPartition
from nebula.records.batch import TRANSACTIONAL
from nebula.records.partitioner import partition_of
from nebula.records.record import HeaderPair, Record, build_batch
from nebula.records.recurrence_rules import InvalidRule
from nebula.records.retries import RetryState
from nebula.records.schedules import (
    DELIVERED,
    DELIVERY_ID,
    DUE,
    Receipt,
    Schedule,
    ScheduleProgress,
    delivery_id,
    occurrence_id,
)

PlainRow = tuple[bytes | None, bytes | None, Sequence[HeaderPair], int]
"""The key, value, headers and timestamp of a record."""
CheckBatch = Callable[[Topic, TopicPartition, bytearray], object]
"""Validates a batch against the topic's configs, and raises the error that the partition's leader would raise."""


class DueRecord(NamedTuple):
    """A schedule that is about to be delivered."""

    entry: Entry
    schedule_id: bytes
    schedule: Schedule
    progress: ScheduleProgress | None = None
    """For an occurrence of a recurring schedule: the next one."""


class DeliveryPlan:
    """The records of one delivery. The constructor raises a NebulaError if they cannot be validated now."""

    def __init__(
        self,
        records: Mapping[Entry, Record],
        next_times: Mapping[Entry, int | InvalidRule],
        codecs: Mapping[Entry, int],
        target: Topic,
        check: CheckBatch,
        now_ms: int,
    ) -> None:
        """
        :param next_times: for each recurring schedule, the time of its next occurrence, or why to refuse it.
        :param codecs: for each large record, the compression with which its schedule was accepted.
        """
        self._codecs = codecs
        self.target, self._next_times, self._check, self._now_ms = target, next_times, check, now_ms
        self.batches: dict[int, list[list[DueRecord]]] = {}
        """The records of each partition in order, in groups that fit into a batch."""
        self.refused: dict[Entry, str] = {}
        """The reason for each record that the target refuses."""
        by_partition: dict[int, list[DueRecord]] = {}
        for entry, record in records.items():
            try:
                due = self._with_delivery_id(entry, record.key or b"", Schedule.of(record))
                by_partition.setdefault(self._partition(due), []).append(due)
            except InvalidBatch as invalid:
                self._refuse(entry, str(invalid))
        for partition, rows in by_partition.items():
            if groups := list(self._split_accepted(TopicPartition(target.name, partition), rows)):
                self.batches[partition] = groups

    @property
    def records(self) -> list[DueRecord]:
        return [due for groups in self.batches.values() for group in groups for due in group]

    def _with_delivery_id(self, entry: Entry, schedule_id: bytes, schedule: Schedule) -> DueRecord:
        name, rule, progress = self.target.name, schedule.rule, None
        if rule is None:
            identity = delivery_id(name, schedule_id, offset_of(entry), schedule.due_ms)
        elif isinstance(next_ms := self._next_times[entry], InvalidRule):
            raise InvalidBatch(str(next_ms))
        else:
            identity = occurrence_id(name, schedule_id, rule, due_of(entry))
            progress = ScheduleProgress(rule, offset_of(entry), next_ms)
            schedule = schedule.occurrence(due_of(entry), next_ms)
        headers = [*schedule.headers, (DELIVERY_ID, identity)]
        return DueRecord(entry, schedule_id, schedule._replace(headers=headers), progress)

    def _partition(self, due: DueRecord) -> int:
        schedule, count = due.schedule, len(self.target.partitions)
        if count > 1 and self.target.retries is not None and (state := RetryState.of(schedule.headers)) is not None:
            if (partition := self.target.retries.partition_for(state.topic, count)) is not None:
                return partition
        if schedule.partition is None:
            return offset_of(due.entry) % count if schedule.key is None else partition_of(schedule.key, count)
        if schedule.partition >= count:
            raise InvalidBatch(f"{self.target.name} has no partition {schedule.partition}")
        return schedule.partition

    def _split_accepted(self, tp: TopicPartition, rows: list[DueRecord]) -> Iterator[list[DueRecord]]:
        """Split the records into groups that the partition accepts, and refuse the others."""
        try:
            self._check(self.target, tp, build_batch(self._rows(rows), codec=self._codec(rows)))
        except InvalidBatch as refused:
            record_errors = refused.record_errors if isinstance(refused, RecordsRefused) else []
            problems = {row["batch_index"]: row["batch_index_error_message"] or str(refused) for row in record_errors}
            if len(rows) == 1 and not problems:
                problems = {0: str(refused)}
            for number, problem in problems.items():
                self._refuse(rows[number].entry, problem)
            rest = [due for number, due in enumerate(rows) if number not in problems]
            # If the refusal names no record, as for a batch that is too large, try each half.
            half = len(rest) // 2
            for part in [rest] if problems else [rest[:half], rest[half:]]:
                if part:
                    yield from self._split_accepted(tp, part)
        else:
            yield rows

    def _refuse(self, entry: Entry, problem: str) -> None:
        """Record a refusal. Its reason names no ID, because users who may not read the topic see it too."""
        self.refused[entry] = f"the schedule at offset {offset_of(entry)}: {problem}"

    def refuse_partition(self, partition: int, problem: str) -> None:
        for group in self.batches.pop(partition):
            self.refused |= {due.entry: problem for due in group}

    def _rows(self, rows: Sequence[DueRecord]) -> list[PlainRow]:
        return [(due.schedule.key, due.schedule.value, due.schedule.headers, self._now_ms) for due in rows]

    def _codec(self, rows: Sequence[DueRecord]) -> int:
        return max(self._codecs.get(due.entry, 0) for due in rows) if self._codecs else 0

    def encoded(
        self, partition: int, is_wanted: Callable[[DueRecord], bool], producer: ProducerEpoch
    ) -> list[bytearray]:
        """The batches for a partition, as the first ones of a producer's transaction."""
        batches, sequence = [], 0
        for group in self.batches[partition]:
            if wanted := [due for due in group if is_wanted(due)]:
                batches.append(_transactional_batch(self._rows(wanted), producer, sequence, self._codec(group)))
                sequence += len(wanted)
        return batches

    def tombstones(self, producer: ProducerEpoch) -> bytearray:
        """The batch that removes the records from the schedule topic, and advances the recurring ones."""
        rows: list[PlainRow] = []
        for partition, groups in self.batches.items():
            delivered = DELIVERED, b"%d" % partition
            for due in chain.from_iterable(groups):
                if due.progress is None:
                    rows.append((due.schedule_id, None, [delivered], self._now_ms))
                else:
                    key, value, headers = due.progress.stored(due.schedule_id)
                    rows.append((key, value, [*headers, (DUE, b"%d" % due_of(due.entry)), delivered], self._now_ms))
        return _transactional_batch(rows, producer, 0)

    def receipt(self, receipt: Receipt, producer: ProducerEpoch) -> bytearray:
        """The batch that follows the tombstones in the schedule topic."""
        return _transactional_batch([(*receipt.stored(), self._now_ms)], producer, receipt.tombstones)


def _transactional_batch(rows: Sequence[PlainRow], producer: ProducerEpoch, sequence: int, codec: int = 0) -> bytearray:
    producer_id, epoch = producer
    return build_batch(
        rows,
        codec=codec,
        producer_id=producer_id,
        producer_epoch=epoch,
        base_sequence=sequence,
        attributes=TRANSACTIONAL,
    )
