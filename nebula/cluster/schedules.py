"""The rules for schedule topics: their names, their configs, and the records that they accept.

`nebula.records.schedules` defines their records, and `nebula.broker.schedules` delivers them.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from nebula.cluster.configs import ORDINARY, BadConfig, effective_config
from nebula.cluster.topics import INTERNAL, BadTopicName, Topic
from nebula.records.batch import Header, RefusedBatch, read_header
from nebula.records.batch_memory import PROCESSED
from nebula.records.columns import decompress_batch
from nebula.records.record import Record, read_records
from nebula.records.recurrence_rules import InvalidRule
from nebula.records.schedules import (
    AT,
    CANCELLED,
    FROM,
    INVALID,
    MAX_ID_BYTES,
    NO_DUE_TIME,
    PROGRESS,
    RULE_HEADERS,
    RuleDeclaration,
    ScheduleProgress,
    Timing,
    due_times,
    target_of,
    timing_of,
)

CONFIGS = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "3600000",
    "min.compaction.lag.ms": "300000",
    "segment.bytes": str(32 << 20),
    "segment.ms": "3600000",
}
"""The default configs of a schedule topic. A new leader reads the whole log, so delivered schedules are removed soon.
The compaction lag is the time that a backup has to copy the schedules which were pending at its end offsets."""
FROM_TARGET = ("max.message.bytes", "min.insync.replicas")
"""The configs that a new schedule topic copies from its target, and follows while it has the same values."""
ONE_PARTITION = (
    "A schedule topic has exactly one partition, so that all clients write the records of a schedule to the same one."
)
RULE_HEADER_NAME = re.compile("|".join(map(re.escape, sorted(RULE_HEADERS))).encode())
"""Finds the few batches whose records must be decoded whole."""
MAX_BATCH_RULES = 250
"""The recurring schedules in one batch, which are validated in one reactor turn.
The Python client and Java's producer split a batch that is too large."""
AdmitSchedules = Callable[[Sequence[bytes]], Iterable[tuple[int, str]]]
"""Takes the IDs of a valid batch's schedules, and returns the position of each that is refused now, with the reason."""


def default_configs(target: Topic | None) -> dict[str, str]:
    """The configs of a new schedule topic, unless its creator gives others."""
    own = target.own if target is not None else {}
    return CONFIGS | {name: own[name] for name in FROM_TARGET if name in own}


def is_created_ordinary(name: str, configs: Mapping[str, str]) -> bool:
    """Whether a new topic with these configs has only the name of a schedule topic."""
    return bool(target_of(name)) and configs.get(ORDINARY) == "true"


def validate_new(name: str) -> None:
    """Check that the schedule topic `name` may be created. :raises BadTopicName: it may not."""
    target = target_of(name)
    if target in INTERNAL or target_of(target):
        raise BadTopicName(f"Records cannot be scheduled for {target}.")


def validate_schedule_configs(name: str, configs: Mapping[str, str]) -> None:
    """Check a schedule topic's own configs. :raises BadConfig: retention could delete its schedules."""
    is_restoring = effective_config(configs, "nebula.restoring") == "true"
    if configs.get("cleanup.policy") != "compact" and not is_restoring:
        raise BadConfig(f"{name} needs cleanup.policy=compact, because retention would delete pending schedules.")


def invalid_schedules(batch: memoryview, header: Header, admit: AdmitSchedules) -> Iterator[tuple[int, str]]:
    """The index of each record of a produced batch that a schedule topic refuses, and the reason.

    :raises InvalidBatch: the batch cannot be decoded, is too large to deliver, or has too many recurring schedules.
    """
    plain = memoryview(decompress_batch(batch, header, PROCESSED))
    records = _records_with_rules(plain, header)
    numbers, ids, is_valid = list[int](), list[bytes](), True
    decoded = ((each.offset, each.key or b"", timing_of(each)) for each in records)
    for number, (offset, key, timing) in enumerate(decoded if records else due_times(plain, read_header(plain))):
        if offset != header.base_offset + number:
            reason = "the record's offset delta is not its position in the batch"
        elif records and (reason := _rule_refusal(records[number])):
            yield number, reason
            return  # the search for an occurrence that does not exist takes milliseconds, so name only one
        else:
            reason = _record_refusal(key, timing)
        if reason:
            is_valid = False
            yield number, reason
        elif timing != CANCELLED and not isinstance(timing, ScheduleProgress):
            numbers.append(number)
            ids.append(key)
    if is_valid:
        yield from ((numbers[position], reason) for position, reason in admit(ids))


def _records_with_rules(plain: memoryview, header: Header) -> list[Record]:
    """All records of an uncompressed batch if some may have rules, and otherwise none."""
    if not RULE_HEADER_NAME.search(plain):
        return []
    if min(header.count, bytes(plain).count(FROM.encode())) > MAX_BATCH_RULES:
        raise RefusedBatch("too_large", f"a batch may have at most {MAX_BATCH_RULES} recurring schedules")
    return read_records(plain)


def _rule_refusal(record: Record) -> str:
    """Why the headers of a recurring schedule are refused; empty if they are valid, or the record has none."""
    headers = dict(record.headers)
    if record.value is None or RULE_HEADERS.isdisjoint(headers):
        return ""
    if AT in headers:
        return f"a recurring schedule has the header {FROM} in the place of {AT}"
    try:
        if (record.key or b"").startswith(PROGRESS):
            ScheduleProgress.of(headers)
        else:
            rule, from_ms = RuleDeclaration.of(headers)
            rule.validate(from_ms)
    except InvalidRule as invalid:
        return str(invalid)
    return ""


def _record_refusal(key: bytes, timing: Timing) -> str:
    if timing == INVALID:
        return NO_DUE_TIME
    if not 0 < len(key.removeprefix(PROGRESS)) <= MAX_ID_BYTES:
        return f"the key is the schedule's ID, and must have 1 to {MAX_ID_BYTES} bytes"
    return ""


def misplaced_schedules(batch: memoryview, header: Header) -> Iterator[tuple[int, str]]:
    """Like `invalid_schedules`, for an ordinary topic with the name of a schedule topic, which would never deliver a
    schedule.
    """
    reason = "the topic is an ordinary one of an earlier release, and delivers no schedules"
    timings = (timing for _offset, _key, timing in due_times(batch, header))
    return ((number, reason) for number, timing in enumerate(timings) if timing not in (CANCELLED, INVALID))


def following_edits(
    schedules: Topic, before: Mapping[str, str], after: Mapping[str, str]
) -> tuple[tuple[str, str, str | None], ...]:
    """The edits of a schedule topic's configs when its target's own configs change from `before` to `after`."""
    names = (name for name in FROM_TARGET if schedules.own.get(name) == before.get(name) != after.get(name))
    return tuple((name, "set" if name in after else "delete", after.get(name)) for name in names)
