"""Compares the starts, ends and leader epochs of a mirror's partitions with the source's."""

from collections.abc import Hashable, Mapping
from typing import NamedTuple

from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.comparison import Comparison, Stillness
from nebula.broker.mirrors.source_logs import NO_EPOCH, Diverged, check_epoch, epoch_ends
from nebula.broker.mirrors.sources import SourceClient, describe_error
from nebula.broker.mirrors.tail_comparison import is_compacted
from nebula.broker.mirrors.types import LocalLog, MirroredPartitionStatus
from nebula.broker.process.clock import DatedClock
from nebula.client.core.connections.cluster import KnownTopic
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST, LATEST
from nebula.errors.client import ClientError
from nebula.errors.words import format_count
from nebula.model import NebulaError, Offset, TopicPartition

MAX_LAG_S = 10.0
"""The largest lag in seconds with which a partition counts as equal to its source."""
CHECKING = "still being compared with the source"


class SourceLog(NamedTuple):
    start: Offset
    stable_end: Offset
    end: Offset


class LogComparison:
    """The last part of a round.

    If the source's end offsets are unchanged at this point, they were so while everything else was copied.
    """

    def __init__(self, client: SourceClient, cluster: ClusterView, clock: DatedClock) -> None:
        self._client = client
        self._metadata = client.cluster.metadata
        self._cluster = cluster
        self._clock = clock
        self._stillness = Stillness("producers", "topics have received records at the source")

    async def compare(
        self,
        sources: Mapping[str, KnownTopic],
        rows: Mapping[TopicPartition, MirroredPartitionStatus],
        logs: Mapping[TopicPartition, LocalLog],
        comparison: Comparison,
    ) -> dict[TopicPartition, Offset]:
        """Compare the mirrored partitions, and return their ends at the source.

        :raises ClientError: the source does not respond.
        """
        partitions = [
            TopicPartition(name, number) for name, topic in sources.items() for number in range(len(topic.leaders))
        ]
        source_logs = await self._source_logs([tp for tp in partitions if self._metadata.leader(tp) >= 0])
        ends: dict[str, Hashable] = {
            name: tuple(
                log.end
                for number in range(len(topic.leaders))
                if (log := source_logs.get(TopicPartition(name, number)))
            )
            for name, topic in sources.items()
        }
        self._stillness.observe(ends, self._clock.seconds(), comparison)
        copying = {}
        for tp in partitions:
            row = rows.get(tp)
            if row is not None and row["state"] == "stopped":
                comparison.add_partition("stopped", "not being copied", tp)
            elif tp not in source_logs:
                comparison.add_partition("failing", "without a leader at the source", tp)
            elif row is None or row["state"] == "failing":
                comparison.add_partition("failing", "copying fails", tp)
            elif row["state"] == "checking":
                comparison.add_partition("checking", CHECKING, tp)
            else:
                copying[tp] = row["end"] or 0
                self._compare_offsets(tp, row, logs.get(tp), source_logs[tp], comparison)
        topics = format_count(len({tp.topic for tp in copying}), "topic")
        starts = len(copying.keys() & logs.keys())
        comparison.compared.append(
            f"the log starts and ends of {format_count(starts, 'partition')} in {topics}"
            if starts == len(copying)
            else (
                f"the ends of {format_count(len(copying), 'partition')} in {topics}, and the log starts of "
                f"{starts:,} of them"
            )
        )
        await self._compare_epochs({tp: end for tp, end in copying.items() if tp in logs}, logs, comparison)
        return {tp: source_logs[tp].end for tp in copying}

    async def _source_logs(self, partitions: list[TopicPartition]) -> dict[TopicPartition, SourceLog]:
        starts = await self._client.list_offsets(dict.fromkeys(partitions, EARLIEST))
        stable = await self._client.list_offsets(dict.fromkeys(partitions, LATEST), COMMITTED)
        ends = await self._client.list_offsets(dict.fromkeys(partitions, LATEST))
        return {tp: SourceLog(starts[tp][0], stable[tp][0], ends[tp][0]) for tp in partitions}

    def _compare_offsets(
        self,
        tp: TopicPartition,
        row: MirroredPartitionStatus,
        log: LocalLog | None,
        source: SourceLog,
        comparison: Comparison,
    ) -> None:
        end = row["end"] or 0
        if end == source.stable_end < source.end == row["source_end"]:
            comparison.add_partition("producers", "transactions are open at the source", tp)
        is_settled = log is None or (log.appended_end, log.leader_epoch) == (end, self._metadata.term(tp))
        if end < source.end:
            comparison.add_partition("lag", "behind the source", tp)
        elif end > source.end or (row["lag_seconds"] or 0.0) > MAX_LAG_S or not is_settled:
            comparison.add_partition("checking", CHECKING, tp)
        if log is not None and log.start > source.start:
            detail = f"offsets {source.start:,} to {log.start - 1:,}"
            comparison.add_partition("starts", "the source has older records, which were deleted here", tp, detail)
        elif log is not None and log.start < source.start:
            comparison.add_partition("lag", "behind the source", tp)

    async def _compare_epochs(
        self, ends: Mapping[TopicPartition, Offset], logs: Mapping[TopicPartition, LocalLog], comparison: Comparison
    ) -> None:
        by_broker: dict[int, dict[TopicPartition, tuple[int, int]]] = {}
        for tp in ends:
            if logs[tp].last_epoch != NO_EPOCH:
                epochs = self._metadata.term(tp), logs[tp].last_epoch
                by_broker.setdefault(self._metadata.leader(tp), {})[tp] = epochs
        count = 0
        for broker, wanted in by_broker.items():
            for tp, result in (await epoch_ends(self._client, broker, wanted)).items():
                topic = self._cluster.topic(tp.topic)
                try:
                    if isinstance(result, ClientError):
                        raise result
                    check_epoch(wanted[tp][1], ends[tp], result, wanted[tp][0], bool(topic and is_compacted(topic)))
                    count += result[0] != NO_EPOCH
                except Diverged as diverged:
                    comparison.add_partition("stopped", "diverged from the source", tp, str(diverged))
                except NebulaError as error:
                    comparison.add_partition("checking", CHECKING, tp, describe_error(error))
        comparison.compared.append(f"the leader epochs of {format_count(count, 'partition')}")
