"""Decides whether a rescue can publish to a partition that exists already.

A partition must end up with the rescued records once each, in order and unchanged. So a rescue only appends to the
records of an earlier one, and only if the partition will accept all the others. It deletes nothing.

Records are recognized by their key, value, headers and timestamp. If a partition has deleted all rescued records since,
they are published again, with a warning. Two rescues at once repeat records, and one of them then fails.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import NamedTuple

from nebula.cluster.admission import Admission
from nebula.model import NebulaError, Offset, TopicPartition
from nebula.records.record import Record, build_batch
from nebula.records.schedules import DELIVERY_ID
from nebula.schemas.store import SCHEMAS_TOPIC


class TargetComparison(NamedTuple):
    """The result of comparing a partition with the records to rescue."""

    present: int
    """How many of the first records the partition has."""
    refusal: str = ""
    """Why the other records must not be published; empty if they may."""
    follows_others: bool = False
    """Whether the other records will follow records that are not among them, or that were deleted."""


def _delivery_id(record: Record) -> bytes | None:
    return next((value for name, value in record.headers if name == DELIVERY_ID), None)


def _content(record: Record) -> int:
    """A hash of everything but the offset. A collision can only cause a false alarm.

    Two clusters deliver the same schedule with different timestamps, so only the ID of a delivery counts.
    """
    return hash(_delivery_id(record) or record[1:])


def compare_target(
    tp: TopicPartition,
    admission: Admission,
    span: tuple[Offset, Offset],
    stored: Iterable[Record],
    records: Iterator[Record],
    newest_ms: int,
    on_present: Callable[[Offset, Offset], object],
) -> TargetComparison:
    """Compare the `stored` records of `tp`, which has the offsets `span`, with the `records` to rescue.

    :param newest_ms: no record to rescue has a later timestamp.
    :param on_present: is called with the old and the new offset of each record that counts as `present`.
    """
    pending, present, others = next(records, None), 0, set[int]()
    after_present, later = 0, 0
    for record in stored:
        if pending is None:
            break
        if record[1:] == pending[1:]:
            on_present(pending.offset, record.offset)
            pending, present, after_present, later = next(records, None), present + 1, record.offset + 1, 0
            if span[0] > 0:  # of identical records, the first may have been deleted
                others.add(_content(record))
        else:
            later += 1
            if record.timestamp <= newest_ms or _delivery_id(record):
                others.add(_content(record))
    if pending is None:
        return TargetComparison(present)
    # Compaction leaves a gap, and the later record that has replaced the one in the gap.
    may_be_compacted = admission.compacted and present > 0 and 0 < later < span[1] - after_present
    now_ms, refusal = int(time.time() * 1000), ""
    for record in chain([pending], records):
        if may_be_compacted or _content(record) in others:
            text = "it has some of them, and the others would be repeated or out of order"
            return TargetComparison(present, f"{text}; to copy all, {exact_copy_advice(tp.topic)}")
        refusal = refusal or _refusal(tp, admission, record, now_ms)
    return TargetComparison(present, refusal, later > 0 or (not present and span[1] > 0))


def exact_copy_advice(topic: str) -> str:
    """How to get an exact copy of a topic that the cluster has already. The registry reads no topic of another name."""
    if topic == SCHEMAS_TOPIC:
        return "rescue into a cluster that never had schemas"
    return f"use --topic {topic} --to NEW_TOPIC"


def _refusal(tp: TopicPartition, admission: Admission, record: Record, now_ms: int) -> str:
    """Why the partition would refuse or change a record; empty if it would not."""
    if admission.append_time:
        reason = "message.timestamp.type=LogAppendTime would replace their timestamps"
    else:
        batch = memoryview(build_batch([(record.key, record.value, record.headers, record.timestamp)]))
        try:
            admission.take(str(tp), batch, admission.check(str(tp), batch), now_ms)
            return ""
        except NebulaError as refused:
            reason = f"it would refuse the record at the old offset {record.offset}: {refused}"
    return f"{reason}; change the config with `nebula topic alter {tp.topic}`, and rerun"


def surplus_keys(stored: Iterable[Record], records: Iterable[Record]) -> list[bytes]:
    """The keys that have a value in the `stored` records of a compacted partition, and none of the `records` to rescue.
    The source may have deleted them, and removed their tombstones."""
    keys: dict[bytes | None, None] = {}
    for record in stored:
        if record.value is not None:
            keys[record.key] = None
        else:
            keys.pop(record.key, None)
    for record in records if keys else ():
        keys.pop(record.key, None)
    return [key for key in keys if key is not None]


def count_repeated(others: Iterable[Record], records: Iterable[Record]) -> int:
    """How many of the records of `others`, which this rescue has not published, are copies of its `records`."""
    contents = set(map(_content, records))
    return sum(_content(record) in contents for record in others)
