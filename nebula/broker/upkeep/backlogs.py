"""Backlogs: how much background work waits on a node, and the health problem if it does not keep up.

A backlog may be large for a while, as after the deletion of a topic. So it counts as growing only if its lowest size
has risen from each period to the next. The logs that are due for compaction cannot become more than the node has, so
there a long wait is a problem too.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from typing import NamedTuple

from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.counters import Sample
from nebula.errors.words import format_count

PERIOD_S, PERIODS = 300.0, 3
MIN_GROWING = 10
"""A smaller backlog is no problem, even if it has grown."""
MAX_COMPACTION_DELAY_S = 3600.0

CHECK_DISK = "Check whether the node's disk is saturated (`nebula_fsync_seconds`)."
LARGER_SEGMENTS = "A larger `segment.bytes` needs fewer operations."


class BacklogWords(NamedTuple):
    """The words for one kind of background work."""

    unit: str
    purpose: str
    todo: str


BACKLOGS = {
    "compaction": BacklogWords(
        "log",
        "compact",
        "Check the node's free disk space and CPU time. Raise `min.cleanable.dirty.ratio` or `max.compaction.lag.ms` "
        "of busy compacted topics, or spread them over more nodes.",
    ),
    "retention": BacklogWords("expired segment", "take out of its logs", f"{CHECK_DISK} {LARGER_SEGMENTS}"),
    "segment_removal": BacklogWords("segment", "delete from its disk", f"{CHECK_DISK} {LARGER_SEGMENTS}"),
    "replica_removal": BacklogWords("replica", "delete from its disk", CHECK_DISK),
    "small_files": BacklogWords("small file", "write, such as checkpoints and indexes", CHECK_DISK),
}


class Backlogs:
    """`tick` must be called about once a second."""

    def __init__(
        self,
        node: str,
        now: Callable[[], float],
        sizes: Callable[[], Mapping[str, int]],
        compaction_delay_s: Callable[[], float],
    ) -> None:
        """:param sizes: returns the size of each of the `BACKLOGS`."""
        self._node = node
        self._now = now
        self._sizes = sizes
        self._compaction_delay_s = compaction_delay_s
        self._period_ends = now() + PERIOD_S
        self._lowest: dict[str, int] = {}
        """The lowest size of each backlog in the present period."""
        self._periods: deque[dict[str, int]] = deque(maxlen=PERIODS)

    def tick(self) -> None:
        self._lowest = {name: min(size, self._lowest.get(name, size)) for name, size in self._sizes().items()}
        if self._now() >= self._period_ends:
            self._periods.append(self._lowest)
            self._lowest, self._period_ends = {}, self._now() + PERIOD_S

    def samples(self) -> Iterator[Sample]:
        for name, size in self._sizes().items():
            yield "nebula_backlog", (name,), size
        yield "nebula_compaction_delay_seconds", (), round(self._compaction_delay_s(), 1)

    def problems(self) -> Iterator[HealthProblem]:
        for name, size in self._sizes().items():
            if finding := self._finding(name, size):
                unit, purpose, todo = BACKLOGS[name]
                text = f"{self._node} has {format_count(size, unit)} to {purpose}. {finding}"
                yield health_problem(ProblemKind.BACKLOG, self._node, text, todo)

    def _finding(self, name: str, size: int) -> str:
        """Describe what is wrong with a backlog; empty if nothing is."""
        if name == "compaction" and (delay_s := self._compaction_delay_s()) >= MAX_COMPACTION_DELAY_S:
            return f"One has waited for {delay_s / 60:.0f} minutes."
        lows = [period[name] for period in self._periods]
        has_grown = len(lows) == PERIODS and all(earlier < later for earlier, later in pairwise(lows))
        if has_grown and min(size, self._lowest.get(name, size)) >= lows[-1] >= MIN_GROWING:
            return f"That backlog has grown for {(PERIODS - 1) * PERIOD_S / 60:.0f} minutes or more."
        return ""
