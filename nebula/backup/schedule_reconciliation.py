"""Makes the copy of a schedule topic agree with the copy of its target, before it delivers anything.

`nebula.records.schedule_history` finds the differences. After a promotion, the nodes do this work.

The config `UNRECONCILED` stops deliveries and compaction meanwhile. Its value has all that `reconcile` needs,
so an interrupted run can be repeated, also after producers have written to the target.

A record can be scheduled again for the schedule topic's `min.compaction.lag.ms` after its delivery, and named for its
`delete.retention.ms`. If the schedule topic's copy is behind, it lacks the latest schedules and cancellations, and
repeats records that the target has already deleted.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import chain

from nebula.backup.cluster_access import ClusterAccess
from nebula.client import Message, NebulaClient
from nebula.cluster.configs import UNRECONCILED
from nebula.cluster.mirrors import MIRROR
from nebula.errors.client import ClientError, InvalidConfig
from nebula.model import Offset
from nebula.records.record import Record
from nebula.records.schedule_history import Reconciliation, ScheduleHistory, TargetCopy
from nebula.records.schedules import delivery_mark, schedule_topic


def _config(client: NebulaClient, topic: str, name: str) -> str:
    config = client.topic_configs(topic).get(name)
    return "" if config is None else config.value or ""


def reconcile(client: NebulaClient, targets: Iterable[str]) -> Reconciliation:
    """Correct the schedule topics of these targets that wait for it, and let them deliver."""
    outcome = Reconciliation([], [])
    for target in targets:
        name = schedule_topic(target)
        try:
            if (text := _config(client, name, UNRECONCILED)) and not _config(client, name, MIRROR):
                _correct(client, target, _decoded(text), outcome)
                client.alter_topic_configs(name, {UNRECONCILED: None})
        except ClientError as failed:
            outcome.failures.append(
                f"the schedules of {target}, which wait for `nebula schedule reconcile {target}` "
                f"({failed.text or failed.what})"
            )
    return outcome


def _decoded(text: str) -> TargetCopy:
    if (copy := TargetCopy.decode(text)) is not None:
        return copy
    raise InvalidConfig(f"{UNRECONCILED} was not set by a restore or a promotion; delete this config")


def _correct(client: NebulaClient, target: str, copy: TargetCopy, outcome: Reconciliation) -> None:
    name = schedule_topic(target)
    history = ScheduleHistory(copy, map(_record, client.consume(name, until_end=True)))
    corrections = history.corrections(set(_delivery_marks(client, target, history)))
    stored = map(_record, _records_at(client, name, corrections.offsets))
    for records in (chain.from_iterable(map(corrections.scheduled_again, stored)), corrections.removals()):
        for sent in [client.publish_later(name, key, value, headers=headers) for key, value, headers in records]:
            sent.result()
    outcome.notes.extend(corrections.notes(target))
    outcome.failures.extend(history.losses(target))


def _record(message: Message) -> Record:
    return Record(
        offset=message.offset,
        timestamp=message.timestamp,
        key=message.key,
        value=message.value,
        headers=message.headers,
    )


def _delivery_marks(client: NebulaClient, target: str, history: ScheduleHistory) -> Iterator[bytes | None]:
    """The delivery marks in the part of the target that can have the records of pending schedules and
    unconfirmed deliveries."""
    if (since_ms := history.search_from_ms()) is None:
        return
    for partition, start in ClusterAccess(client).offsets_at(target, since_ms).items():
        first = max(start, history.confirmed_ends.get(partition, 0))
        for record in client.consume(target, partition, first, until_end=True):
            yield delivery_mark(record.headers)


def _records_at(client: NebulaClient, topic: str, offsets: Collection[Offset]) -> Iterator[Message]:
    records = client.consume(topic, 0, min(offsets), until=max(offsets) + 1) if offsets else ()
    return (record for record in records if record.offset in offsets)
