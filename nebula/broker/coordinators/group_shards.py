"""GroupShards: all consumer groups that this node coordinates, with what they share: time, ids, limits, a memory of rebalances."""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from twisted.logger import Logger

from nebula.broker.coordinators.group_shard import AnyGroup, GroupShard
from nebula.broker.coordinators.group_topics import GroupTopics
from nebula.broker.coordinators.shard import Shards
from nebula.broker.coordinators.share_states import NoStates, StateKeeper
from nebula.broker.process.clock import DatedClock
from nebula.cluster.groups import Cause, Committed, GroupSettings, Rebalance, RebalanceLog
from nebula.cluster.groups.consumer import ConsumerGroupSettings
from nebula.cluster.groups.offsets import expired
from nebula.cluster.groups.share import ShareGroup
from nebula.cluster.groups.streams import StreamsGroupSettings

CONSUMER_DEFAULTS, STREAMS_DEFAULTS = ConsumerGroupSettings(), StreamsGroupSettings()
NO_STATES = NoStates()


class GroupShards(Shards[GroupShard]):
    """Fits `GroupShardOwner`."""

    log = Logger()

    def __init__(
        self, settings: GroupSettings, clock: DatedClock, new_id: Callable[[], str],
        heard: Callable[[Rebalance], None] = lambda _rebalance: None, topics: GroupTopics | None = None,
        consumer_settings: ConsumerGroupSettings = CONSUMER_DEFAULTS, states: StateKeeper = NO_STATES,
        streams_settings: StreamsGroupSettings = STREAMS_DEFAULTS,
    ) -> None:  # fmt: skip
        """`heard` is called with every rebalance when it begins and when it is over. Groups whose coordinator assigns need `topics`, and
        share groups need `states`."""
        super().__init__(lambda index, replica: GroupShard(self, index, replica), clock)
        self.settings, self.consumer_settings, self.streams_settings = settings, consumer_settings, streams_settings
        self.topics = topics or GroupTopics()
        self.rebalances = RebalanceLog(self._rebalanced)
        self._heard = heard
        self.causes: Counter[Cause] = Counter()
        """How often each ended a generation since this node's start."""
        self.wall_ms, self.doubt_ms, self.new_id = clock.wall_ms, clock.doubt_ms, new_id
        self._alarms: list[tuple[float, int, AnyGroup]] = []
        """One for each change of a group's `wake_at`. An alarm that is out of date does nothing."""
        self._serial = 0
        self.sweeps = Sweeps(settings.sweep_s, self.now())
        self.states = states

    @property
    def nbytes(self) -> int:
        """What the groups of all shards take, about."""
        return sum(shard.nbytes for shard in self._shards.values())

    def members_bytes(self) -> Counter[str]:
        """What members take, by the addresses of their clients."""
        taken: Counter[str] = Counter()
        for shard in self._shards.values():
            taken.update(shard.members_bytes)
        return taken

    def alarm(self, group: AnyGroup, at: float) -> None:
        """Tick `group` at a time."""
        self._serial += 1
        heapq.heappush(self._alarms, (at, self._serial, group))

    def tick(self) -> None:
        """Let time pass for those groups that have something to do."""
        super().tick()
        now = self.now()
        while self._alarms and self._alarms[0][0] <= now:
            heapq.heappop(self._alarms)[2].tick(now)
        self.sweeps.look(now, self.all)

    def _rebalanced(self, row: Rebalance) -> None:
        if row.over is None:
            self.causes[row.cause] += 1
            self.log.info(
                "group {group}: generation {generation} of {members} ends: {cause}",
                group=row.group, generation=row.generation, members=row.members, cause=row.text,
            )  # fmt: skip
        else:
            self.log.info(
                "group {group}: rebalanced in {seconds:.1f} s, {members} members",
                group=row.group, seconds=row.over - row.began, members=row.ended_with,
            )  # fmt: skip
        self._heard(row)


# Sweep: deletes what groups no longer need from their log, a little at each tick.
#
# Offsets expire, topics are deleted, and groups are left with nothing. This may concern ten thousand groups at once, and each takes a
# batch in the log. So the work is spread over many turns.

UNITS = 1_000
"""Units of work in one tick, each some 10 µs."""
WRITE = 15
"""Units of a batch; and one more for each of its records, or for twenty offsets looked at."""
EXPIRED_MAX = 1_000
"""Offsets that expire in one batch: some milliseconds to write."""


class DeletedTopics(NamedTuple):
    """Topics whose offsets are still to be deleted."""

    ids: set[bytes]
    until_ms: dict[str, int]
    """When each name was deleted last."""

    def had(self, name: str, row: Committed) -> bool:
        """Was this offset committed for one of them?"""
        return row.topic_id in self.ids if any(row.topic_id) else row.time_ms <= self.until_ms.get(name, -1)


class Sweeps:
    """`look` is to be called at every tick, with the shards that are led and loaded here."""

    def __init__(self, every_s: float, now: float) -> None:
        self._every_s = every_s
        self._next = now + every_s
        self._work: deque[Iterator[int]] = deque()
        self._deleted = DeletedTopics(set(), {})

    def topic_deleted(self, name: str, topic_id: bytes, now_ms: int) -> None:
        """Delete the offsets that were committed for this topic. A later topic of the same name has its own.

        `now_ms`: of offsets that do not say for which topic they are, as the first release wrote them, those until then go.
        """
        self._deleted.ids.add(topic_id)
        self._deleted.until_ms[name] = now_ms

    def look(self, now: float, shards: Callable[[], Iterable[GroupShard]]) -> None:
        """Do some of what there is to do."""
        if not self._work and self._deleted.ids:
            self._work.extend(_forget(shard, self._deleted) for shard in shards())
            self._deleted = DeletedTopics(set(), {})
        elif not self._work and now >= self._next:
            self._next = now + self._every_s
            self._work.extend(_sweep(shard) for shard in shards())
        left = UNITS
        while self._work and left > 0:
            units = next(self._work[0], None)
            if units is None:
                self._work.popleft()
            else:
                left -= units


def _forget(shard: GroupShard, deleted: DeletedTopics) -> Iterator[int]:
    """Delete the offsets of deleted topics."""
    for name in list(shard.groups):
        group = shard.groups.get(name)
        if group is None or not shard.alive:
            continue
        yield 1 + len(group.offsets) // 20
        gone = [place for place, row in group.offsets.items() if deleted.had(place[0], row)]
        if gone:
            shard.forget(group, gone, lambda _code: None)  # else they expire
            yield WRITE + len(gone)
        if isinstance(group, ShareGroup):
            yield WRITE * shard.end_deleted(group, deleted.ids)


def _sweep(shard: GroupShard) -> Iterator[int]:
    """Delete offsets that have expired, and groups of which nothing is left."""
    for name in list(shard.groups):
        while shard.alive and name in shard.groups and (yield from _expire(shard, shard.groups[name])):
            pass


def _expire(shard: GroupShard, group: AnyGroup) -> Generator[int, None, bool]:
    """Delete one batch of a group's expired offsets. True if there are more, and they can be deleted now."""
    yield 1 + len(group.offsets) // 20
    before_ms = shard.wall_ms() - shard.doubt_ms() - shard.settings.retention_ms
    old = list(islice(expired(group, before_ms), EXPIRED_MAX))
    if not old and not group.idle:
        return False
    codes: list[int] = []
    if not group.unused or len(old) < len(group.offsets):
        shard.forget(group, old, codes.append)
    elif group.blank:
        shard.tidy(group)
    else:
        shard.delete(group, codes.append)
    yield WRITE + len(old)
    return len(old) == EXPIRED_MAX and not any(codes)
