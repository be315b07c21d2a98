"""Sweeps delete obsolete group records from the log, and find the groups that have become idle.

Offsets expire, topics are deleted, and groups become empty. This may affect 10,000 groups at once, and each needs a
batch in the log, so the work is spread over many reactor turns.

An unused offset stays while its topic exists, unless somebody has set `offsets_retention`. A group that has only such
offsets is idle (`nebula.cluster.groups.idle`), and no sweep visits it until one of its topics is deleted.
"""

from collections import deque
from collections.abc import Callable, Container, Generator, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from nebula.cluster.groups import Committed, Group, GroupError, GroupSettings
from nebula.cluster.groups.assigned import AssignedGroup, ConsumedTopic
from nebula.cluster.groups.idle import IdleGroups
from nebula.cluster.groups.offsets import OffsetsOwner, PartitionKey, unused_offsets
from nebula.cluster.groups.share import ShareGroup

SweptGroup = Group | AssignedGroup[Any, Any, Any]


class SweptShard(Protocol):
    """The parts of a `GroupShard` that sweeps use."""

    settings: GroupSettings
    idle: IdleGroups

    @property
    def alive(self) -> bool: ...
    @property
    def groups(self) -> Mapping[str, SweptGroup]: ...
    @property
    def active(self) -> dict[str, SweptGroup]: ...
    @property
    def topic(self) -> Callable[[str], ConsumedTopic | None]: ...
    def unused_before_ms(self) -> int: ...
    def activate(self, name: str) -> None: ...
    def tidy(self, group: SweptGroup) -> None: ...
    def forget(self, group: SweptGroup, partitions: Iterable[PartitionKey]) -> Deferred[None]: ...
    def delete(self, group: SweptGroup) -> Deferred[None]: ...
    def end_deleted(self, group: ShareGroup, topic_ids: Container[bytes]) -> int: ...


UNITS_PER_TICK = 300
"""Units of work in one tick, each some 10 µs."""
BATCH_UNITS = 15
"""The cost of a batch, in units of work. Each of its records adds one, as does scanning twenty offsets."""
MAX_DELETED_AT_ONCE = 1_000
"""The offsets that a sweep deletes in one batch, which takes a few milliseconds."""


class DeletedTopics(NamedTuple):
    """Topics whose offsets are still to be deleted."""

    ids: set[bytes]
    until_ms: dict[str, int]
    """When each name was deleted last."""

    def had(self, name: str, row: Committed) -> bool:
        """Whether this offset was committed for one of the deleted topics."""
        return row.topic_id in self.ids if any(row.topic_id) else row.time_ms <= self.until_ms.get(name, -1)


class Sweeps:
    """Runs the sweeps. `tick` must be called regularly with the shards that are led and loaded here."""

    def __init__(self, every_s: float, now: float) -> None:
        self._every_s = every_s
        self._next = now + every_s
        self._work: deque[Iterator[int]] = deque()
        self._deleted = DeletedTopics(set(), {})

    def topic_deleted(self, name: str, topic_id: bytes, now_ms: int) -> None:
        """Delete the offsets that were committed for this topic. A later topic of the same name has its own.

        Offsets without a topic ID, as the first release wrote them, are deleted if they were committed by `now_ms`.
        """
        self._deleted.ids.add(topic_id)
        self._deleted.until_ms[name] = now_ms

    def tick(self, now: float, shards: Callable[[], Iterable[SweptShard]]) -> None:
        """Do one tick's share of the pending work."""
        if not self._work and self._deleted.ids:
            self._work.extend(_forget(shard, self._deleted) for shard in shards())
            self._deleted = DeletedTopics(set(), {})
        elif not self._work and now >= self._next:
            self._next = now + self._every_s
            self._work.extend(map(_sweep_shard, shards()))
        left = UNITS_PER_TICK
        while self._work and left > 0:
            units = next(self._work[0], None)
            if units is None:
                self._work.popleft()
            else:
                left -= units


def _scan_units(group: OffsetsOwner) -> int:
    return 1 + len(group.offsets) // 20


def _forget(shard: SweptShard, deleted: DeletedTopics) -> Iterator[int]:
    idle = (name for topic in deleted.until_ms.keys() & shard.idle.topics for name in shard.idle.topics[topic].groups)
    for name in [*shard.active, *sorted(set(idle))]:
        group = shard.groups.get(name)
        if group is None or not shard.alive:
            continue
        yield _scan_units(group)
        rows = *group.offsets.items(), *group.offsets.waiting.rows()
        partitions = list({tp: None for tp, row in rows if deleted.had(tp[0], row)})
        for first in range(0, len(partitions), MAX_DELETED_AT_ONCE):
            if (current := shard.groups.get(name)) is not None and shard.alive:
                gone = [
                    each
                    for each in partitions[first : first + MAX_DELETED_AT_ONCE]
                    if _is_gone(shard, current, each, deleted)
                ]
                shard.forget(current, gone).addErrback(ignore_refusal)  # else they expire
                yield BATCH_UNITS + len(gone)
        if isinstance(group, ShareGroup):
            yield BATCH_UNITS * shard.end_deleted(group, deleted.ids)


def _is_gone(shard: SweptShard, group: SweptGroup, tp: PartitionKey, deleted: DeletedTopics) -> bool:
    """Whether the offset still belongs to a deleted topic. One for a later topic of the same name may have replaced it,
    or be in flight.
    """
    row, topic = group.offsets.get(tp), tp[0]
    if tp not in group.offsets.waiting and (row is None or not deleted.had(topic, row)):
        return False
    return not group.offsets.in_use(tp) or shard.topic(topic) is None


def _sweep_shard(shard: SweptShard) -> Iterator[int]:
    """Delete offsets that have expired, and groups of which nothing is left."""
    for topic in list(shard.idle.topics.values()):
        current = shard.topic(topic.name)
        if current is None or current.topic_id != topic.topic_id:
            for name in list(topic.groups):
                shard.activate(name)
                yield 1
        yield 1
    for name in list(shard.active):
        while shard.alive and name in shard.active and (yield from _expire(shard, shard.active[name])):
            pass
    for topic in [each for each in shard.idle.topics.values() if each.summary is None]:
        yield from map(_scan_units, topic.summarize())


def _is_expendable(shard: SweptShard, name: str, row: Committed) -> bool:
    """Whether an unused offset in the topic `name` may be deleted."""
    if shard.settings.is_retention_set:
        return True
    topic = shard.topic(name)
    return topic is not None and any(row.topic_id) and row.topic_id != topic.topic_id


def _set_aside(shard: SweptShard, group: SweptGroup) -> None:
    """Make a group idle, if its topics exist."""
    names = dict.fromkeys(name for name, _index in group.offsets)
    topic_ids = {name: topic.topic_id for name in names if (topic := shard.topic(name)) is not None}
    if len(topic_ids) == len(names):
        shard.idle.add(shard.active.pop(group.name), topic_ids)


def _expire(shard: SweptShard, group: SweptGroup) -> Generator[int, None, bool]:
    """Delete one batch of a group's expired offsets. True if there are more, and they can be deleted now."""
    yield _scan_units(group)
    if shard.active.get(group.name) is not group:
        return False
    unused = list(unused_offsets(group, shard.unused_before_ms()))
    expired = (tp for tp in unused if _is_expendable(shard, tp[0], group.offsets[tp]))
    old = list(islice(expired, MAX_DELETED_AT_ONCE))
    if not old and not group.is_deletable:
        if group.is_inactive and 0 < len(unused) == len(group.offsets):
            _set_aside(shard, group)
            yield 1 + len(unused) // 4
        return False
    refused: list[Failure] = []
    if not group.is_inactive or len(old) < len(group.offsets):
        shard.forget(group, old).addErrback(ignore_refusal, refused)
    elif group.is_unsaved:
        shard.tidy(group)
    else:
        shard.delete(group).addErrback(ignore_refusal, refused)
    yield BATCH_UNITS + len(old)
    return len(old) == MAX_DELETED_AT_ONCE and not refused


def ignore_refusal(failure: Failure, refused: list[Failure] | None = None) -> None:
    """Ignore a refused deletion; the next sweep retries it."""
    failure.trap(GroupError)
    if refused is not None:
        refused.append(failure)
