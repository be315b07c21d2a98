"""Measures how the topics on this node grow, and predicts when its disk will be full.

The sizes are sampled every few hours. A topic's growth is the smaller one of the last two days, so that an import or a
moved replica does not count. The samples are only in memory, so a node makes no prediction in its first half day.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.counters import Sample
from nebula.cluster.cleaning import RetentionConfig
from nebula.cluster.retention_words import limit_command
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import local_retention
from nebula.cluster.topics import Topic
from nebula.errors.words import format_duration, format_size, join_names

DAY_S = 86_400
SAMPLE_INTERVAL_S, WINDOW_S = DAY_S // 4, 2 * DAY_S
WARNING_DAYS, MAX_DAYS = 30, 3650
"""A disk is reported so many days before it is full, and no prediction reaches further than the maximum."""
MAX_NAMED_TOPICS = 3


class TopicGrowth(NamedTuple):
    per_day: float
    size: int
    room: float
    """The bytes by which it can still grow under its limits."""
    topic: Topic


class DiskGrowth:
    def __init__(
        self, node: str, now: Callable[[], float], state: Callable[[], ClusterState], free: Callable[[], float]
    ) -> None:
        """:param free: returns the bytes that the disk still has for records."""
        self._node, self._now, self._state, self._free = node, now, state, free
        self._samples: deque[tuple[float, Mapping[str, int]]] = deque()
        self._growing: list[TopicGrowth] = []
        """The topics that grow, the fastest first."""

    def add(self, sizes: Mapping[str, int]) -> None:
        """Take the present bytes of each topic's replicas on this node."""
        now, samples, topics = self._now(), self._samples, self._state().topics.topics
        while len(samples) > 2 and samples[1][0] <= now - WINDOW_S:
            samples.popleft()
        earlier = [each for each in samples if each[0] <= now - SAMPLE_INTERVAL_S]
        if len(earlier) == len(samples):
            samples.append((now, sizes))
        if len(earlier) < 2:
            return
        began, first = earlier[0]
        halfway, middle = min(earlier[1:], key=lambda each: abs(each[0] - (began + now) / 2))
        found = []
        for name, size in sizes.items():
            before, between = first.get(name, 0), middle.get(name, 0)
            per_day = DAY_S * min((between - before) / (halfway - began), (size - between) / (now - halfway))
            if per_day > 0 and name in topics and (room := self._room(topics[name], per_day) - size) > 0:
                found.append(TopicGrowth(per_day, size, room, topics[name]))
        self._growing = sorted(found, key=lambda each: (-each.per_day, each.topic.name))

    def _room(self, topic: Topic, per_day: float) -> float:
        """The size at which a topic's limits end its growth on this node."""
        policy = local_retention(topic.configs) or RetentionConfig.of(topic.configs)
        replicas = sum(self._node in each.hosts for each in topic.partitions)
        by_age = per_day * (policy.ms + policy.segment_ms) / 1000 / DAY_S if policy.ms >= 0 else math.inf
        return min(by_age, replicas * policy.bytes if policy.bytes >= 0 else math.inf) if policy.delete else math.inf

    def days_left(self) -> int | None:
        """The whole days until the disk is full; None if it is not known to fill."""

        def growth(days: int) -> float:
            return sum(min(each.per_day * days, each.room) for each in self._growing)

        days = bisect_left(range(1, MAX_DAYS + 1), self._free(), key=growth) if self._growing else MAX_DAYS
        return days if days < MAX_DAYS else None

    def samples(self) -> Iterator[Sample]:
        for each in self._growing:
            yield "nebula_topic_growth_bytes_per_day", (each.topic.name,), round(each.per_day)
        if (days := self.days_left()) is not None:
            yield "nebula_disk_full_seconds", (), days * DAY_S

    def problems(self) -> Iterator[HealthProblem]:
        if (days := self.days_left()) is None or days >= WARNING_DAYS:
            return
        named, others = self._growing[:MAX_NAMED_TOPICS], self._growing[MAX_NAMED_TOPICS:]
        shares = [f"{each.topic.name} by {format_size(each.per_day)}" for each in named]
        shares += [f"other topics by {format_size(sum(each.per_day for each in others))}"] if others else []
        when = f"in {format_duration(days * DAY_S)}" if days else "within a day"
        text = f"The disk of {self._node} will be full {when}. Each day, these topics grow: {join_names(shares)}."
        commands = [
            limit_command(topic.name, topic.configs, size / per_day) or f"`nebula topic describe {topic.name}`"
            for per_day, size, _room, topic in named
        ]
        todo = f"Enlarge the disk, or limit the topics, which deletes old records: {'; '.join(commands)}."
        yield health_problem(ProblemKind.GROWTH, self._node, text, todo)
