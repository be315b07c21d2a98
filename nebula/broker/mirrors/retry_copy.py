"""Delays the copy of a queue's positions until its retries are copied (rule 4).

In a group's position, a job that waits for a retry counts as finished. Its retry was stored earlier, so the retry lies
below the end offsets that the source's retry topic and schedule topic have after the position was read. A promotion
without the source can therefore repeat a job, but cannot lose one.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from nebula.broker.mirrors.comparison import Comparison
from nebula.broker.mirrors.sources import SourceClient, concurrently, describe_error
from nebula.client.core.consuming.offsets import LATEST
from nebula.model import Offset, TopicPartition
from nebula.records.retries import retry_topic
from nebula.records.schedules import schedule_topic

QueuePositions = dict[TopicPartition, tuple[Offset, bytes | None]]
"""A share group's start offset and packed spans in each partition."""
NOT_MIRRORED = "queues get no positions, and would repeat jobs, because these retry topics are not mirrored"
WAITING = "queues wait for retries that are not copied yet"


class HeldPositions(NamedTuple):
    """A queue's positions, and the end offsets that the mirror must reach before they are applied."""

    positions: QueuePositions
    needed_ends: dict[TopicPartition, Offset]

    def is_ready(self, ends: Mapping[TopicPartition, Offset]) -> bool:
        return all(ends.get(tp, -1) >= end for tp, end in self.needed_ends.items())


class RetryCopy:
    """The part of a round that selects the retry topics, and decides which positions of queues can be applied."""

    def __init__(self, client: SourceClient) -> None:
        self._client = client
        self.topics: set[str] = set()
        """The retry topics of the copied queues, which the next round mirrors."""
        self._held: dict[str, HeldPositions] = {}
        """The held positions of each group. They are not replaced while they wait, or a queue that keeps failing would
        never get any."""

    async def ready_positions(
        self,
        queues: Mapping[str, QueuePositions],
        retrying: Sequence[str],
        ends: Mapping[TopicPartition, Offset],
        comparison: Comparison,
    ) -> dict[str, QueuePositions]:
        """The newest positions that lose no retry, given those that were just read, and the partitions' ends here.

        :param retrying: the groups that read a topic with the name of their retry topic.
        """
        if any(self._is_users_topic(retry_topic(name)) for name in retrying):
            await self._client.refresh(None)  # a schedule topic may be newer than the round's metadata
        names = [name for name in retrying if not self._is_users_topic(retry_topic(name))]
        ready = {name: positions for name, positions in queues.items() if name not in names}
        outcomes = await concurrently([partial(self._source_ends, retry_topic(name)) for name in names])
        earlier, self._held = self._held, {}
        for name, outcome in zip(names, outcomes, strict=True):
            if (topic := retry_topic(name)) in self.topics and TopicPartition(topic, 0) not in ends:
                comparison.add("topics", NOT_MIRRORED, topic)
            elif isinstance(outcome, Exception):
                comparison.add(
                    "checking", "the ends of retry topics are unknown", topic, f"{topic} ({describe_error(outcome)})"
                )
            elif (newest := HeldPositions(queues[name], outcome)).is_ready(ends):
                ready[name] = newest.positions
            else:
                comparison.add("lag" if topic in self.topics else "checking", WAITING, name)
                self._held[name] = held = earlier.get(name, newest)
                if held.is_ready(ends):
                    ready[name], self._held[name] = held.positions, newest
        self.topics = {topic for topic in map(retry_topic, names) if self._client.cluster.metadata.partitions(topic)}
        return ready

    def _is_users_topic(self, name: str) -> bool:
        """Whether the source has this topic without a schedule topic, which workers create before their first retry."""
        metadata = self._client.cluster.metadata
        return bool(metadata.partitions(name)) and not metadata.partitions(schedule_topic(name))

    async def _source_ends(self, topic: str) -> dict[TopicPartition, Offset]:
        numbers = range(max(1, self._client.cluster.metadata.partitions(topic)))
        wanted = [TopicPartition(schedule_topic(topic), 0), *(TopicPartition(topic, number) for number in numbers)]
        return {tp: row[0] for tp, row in (await self._client.list_offsets(dict.fromkeys(wanted, LATEST))).items()}
