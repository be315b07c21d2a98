"""Finds the partitions in which compaction may have left other records than at the source, and compares them.

A partition judges by its topic's configs whether tombstones can have expired before it copied them. That is unsound if
the source has changed those configs while the mirror was down or behind, because nobody knows when it did. And when
compaction is switched off, the two clusters may have compacted different records. Both cases are reported as a possible
loss, which is an obstacle until a comparison of all records finds them equal.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial

from nebula.broker.mirrors.comparison import Comparison, Obstacle
from nebula.broker.mirrors.sources import concurrently, describe_error
from nebula.broker.mirrors.types import MirroredPartitionStatus
from nebula.cluster.configs import effective_config, tombstone_ms
from nebula.cluster.topics import Topic
from nebula.model import GroupID, Offset, TopicPartition

CLOSE_FOLLOWING_S = 30.0
"""The longest lag, and the longest pause between two rounds, with which a topic is followed closely."""
PARTITIONS_AT_ONCE = 4
"""The number of partitions whose records are compared at the same time."""
TRANSIENT_OBSTACLES = ("lag", "producers", "failing", "checking", "error")
"""The obstacles that would soon invalidate the result of a comparison."""
LossState = tuple[Offset | None, int]
"""A partition's end, and the time of its latest loss. The result of a comparison holds while both stay the same."""


def _tombstone_retention_s(configs: Mapping[str, str]) -> float | None:
    """For how long compaction keeps tombstones; None if the topic is not compacted."""
    is_compacted = "compact" in effective_config(configs, "cleanup.policy")
    return tombstone_ms(configs) / 1000 if is_compacted else None


class CompactionChanges:
    """The topics that were followed closely since their configs were last read. A new controller knows none."""

    def __init__(self) -> None:
        self._followed_at: dict[str, float] = {}

    def note_configs(self, topic: str, now: float) -> None:
        """Record that the topic's configs equal the source's at this time."""
        self._followed_at[topic] = now

    def note_lags(self, rows: Mapping[TopicPartition, MirroredPartitionStatus], now: float) -> None:
        """Update the closely followed topics from a round's partition statuses."""
        behind = {
            tp.topic for tp, row in rows.items() if row["lag_seconds"] is None or row["lag_seconds"] > CLOSE_FOLLOWING_S
        }
        close = {tp.topic for tp in rows} - behind
        self._followed_at = {topic: now for topic in close if self._is_followed(topic, now)}

    def may_differ(self, topic: str, old: Mapping[str, str], new: Mapping[str, str], now: float) -> bool:
        """Whether a change from the configs here to those that the source has now may have left other records."""
        before, after = _tombstone_retention_s(old), _tombstone_retention_s(new)
        if before == after or after is None:
            return before != after
        return not self._is_followed(topic, now) or min(after, before or after) <= 2 * CLOSE_FOLLOWING_S

    def _is_followed(self, topic: str, now: float) -> bool:
        return topic in self._followed_at and now - self._followed_at[topic] <= CLOSE_FOLLOWING_S


class PossibleLosses:
    """Compares the records of partitions with a possible loss, between the rounds of `verify` or `promote`."""

    def __init__(self) -> None:
        self._due: dict[GroupID, LossState] = {}
        self._results: dict[GroupID, tuple[LossState, str]] = {}
        """The compared partitions, and their differences."""

    def report(
        self, topic: Topic, tp: TopicPartition, state: LossState, comparison: Comparison, accepted: Collection[str]
    ) -> None:
        """Add the obstacle of a partition with a possible loss, unless its records are known to be equal."""
        group = topic.partitions[tp.partition].group
        compared, difference = self._results.get(group, (None, ""))
        if compared == state and not difference:
            return
        text = "records may differ, or tombstones may be lost, so that deleted keys remain"
        if _tombstone_retention_s(topic.configs) is None:
            text = "compaction was switched off, and may have left other records than at the source"
        detail = f"{tp} ({difference})" if compared == state else str(tp)
        comparison.obstacles.append(obstacle := Obstacle("losses", text, topic.name, detail))
        if not comparison.is_complete:
            self._results.pop(group, None)  # the comparison may have failed, so the next command repeats it
        elif compared != state and not obstacle.is_among(accepted):
            self._due[group] = state

    def end_round(self, comparison: Comparison) -> None:
        """Drop the comparisons that are due if the source is in use. Otherwise make the command wait for them."""
        if any(each.kind in TRANSIENT_OBSTACLES for each in comparison.obstacles):
            self._due = {}
        elif self._due:
            comparison.add("checking", "the records of partitions with a possible loss are being compared")

    async def compare(self, compare_one: Callable[[GroupID], Awaitable[tuple[int, str]]]) -> None:
        """Run the comparisons that are due."""
        due, self._due = self._due, {}
        outcomes = await concurrently([partial(compare_one, group) for group in due], PARTITIONS_AT_ONCE)
        for (group, state), outcome in zip(due.items(), outcomes, strict=True):
            self._results[group] = state, describe_error(outcome) if isinstance(outcome, Exception) else outcome[1]
