"""The rules for schedule topics: their names, their configs, and the records that they accept.

`nebula.records.schedules` defines their records, and `nebula.broker.schedules` delivers them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nebula.cluster.configs import BadConfig, effective
from nebula.cluster.topics import INTERNAL, BadTopicName, Topic
from nebula.levels import SCHEDULES, Level
from nebula.records.batch import Header
from nebula.records.schedules import INVALID, MAX_ID_BYTES, NO_DUE_TIME, due_times, target_of

CONFIGS = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "3600000",
    "min.compaction.lag.ms": "300000",
    "segment.bytes": str(32 << 20),
    "segment.ms": "3600000",
}
"""The default configs of a schedule topic. A new leader reads the whole log, so delivered schedules are removed soon. The
compaction lag is the time that a backup has to copy the schedules which were pending at its end offsets."""
FROM_TARGET = ("max.message.bytes", "min.insync.replicas")
"""The configs that a new schedule topic copies from its target."""
ONE_PARTITION = (
    "A schedule topic has exactly one partition, so that all clients write the records of a schedule to the same one."
)


def default_configs(target: Topic | None) -> dict[str, str]:
    """The configs of a new schedule topic, unless its creator gives others."""
    own = target.own if target is not None else {}
    return CONFIGS | {name: own[name] for name in FROM_TARGET if name in own}


def validate_new(name: str, level: Level) -> None:
    """Check that the schedule topic `name` may be created. :raises BadTopicName: it may not."""
    target = target_of(name)
    if target in INTERNAL or target_of(target):
        raise BadTopicName(f"Records cannot be scheduled for {target}.")
    if level < SCHEDULES:
        raise BadTopicName(
            "NEB-1111 The cluster's level is too low for scheduled records. When all nodes run the new release, run `nebula upgrade`."
        )


def validate_schedule_configs(name: str, configs: Mapping[str, str]) -> None:
    """Check a topic's own configs. :raises BadConfig: it is a schedule topic, and retention could delete its schedules."""
    is_restoring = effective(configs, "nebula.restoring") == "true"
    if target_of(name) and configs.get("cleanup.policy") != "compact" and not is_restoring:
        raise BadConfig(f"{name} needs cleanup.policy=compact, because retention would delete pending schedules.")


def invalid_schedules(batch: memoryview, header: Header) -> Iterator[tuple[int, str]]:
    """The index of each record of a produced batch that is not a schedule or a tombstone, and the reason.

    :raises InvalidBatch: the batch cannot be decoded.
    """
    for number, (offset, schedule_id, due_ms) in enumerate(due_times(batch, header)):
        if offset != header.base_offset + number:
            yield number, "the record's offset delta is not its position in the batch"
        elif due_ms == INVALID:
            yield number, NO_DUE_TIME
        elif not 0 < len(schedule_id) <= MAX_ID_BYTES:
            yield number, f"the key is the schedule's ID, and must have 1 to {MAX_ID_BYTES} bytes"
