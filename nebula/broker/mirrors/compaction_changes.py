"""Finds the changes of a topic's compaction that the mirror has not followed closely.

A partition judges by its topic's configs whether tombstones can have expired before it copied them. That is unsound if
the source has changed those configs while the mirror was down or behind, because nobody knows when it did.
"""

from __future__ import annotations

from collections.abc import Mapping

from nebula.broker.mirrors.types import MirroredPartitionStatus
from nebula.cluster.configs import effective_config
from nebula.model import TopicPartition

CLOSE_S = 30.0
"""The longest lag, and the longest pause between two rounds, with which a topic is followed closely."""


def _tombstone_ms(configs: Mapping[str, str]) -> str | None:
    """For how long compaction keeps tombstones; None if the topic is not compacted."""
    is_compacted = "compact" in effective_config(configs, "cleanup.policy")
    return effective_config(configs, "delete.retention.ms") if is_compacted else None


class CompactionChanges:
    """The topics that were followed closely since their configs were last read. A new controller knows none."""

    def __init__(self) -> None:
        self._followed_at: dict[str, float] = {}

    def note_configs(self, topic: str, now: float) -> None:
        """The topic has the source's configs of now."""
        self._followed_at[topic] = now

    def note_lags(self, rows: Mapping[TopicPartition, MirroredPartitionStatus], now: float) -> None:
        """Take the partitions of a round."""
        behind = {tp.topic for tp, row in rows.items() if row["lag_seconds"] is None or row["lag_seconds"] > CLOSE_S}
        close = {tp.topic for tp in rows} - behind
        self._followed_at = {topic: now for topic in close if self._is_followed(topic, now)}

    def risks_tombstones(self, topic: str, old: Mapping[str, str], new: Mapping[str, str], now: float) -> bool:
        """Whether tombstones may have expired uncopied, given the configs here and those that the source has now."""
        return _tombstone_ms(old) != _tombstone_ms(new) and not self._is_followed(topic, now)

    def _is_followed(self, topic: str, now: float) -> bool:
        return topic in self._followed_at and now - self._followed_at[topic] <= CLOSE_S
