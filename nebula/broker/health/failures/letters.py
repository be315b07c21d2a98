"""LedLetters: counts the dead letters in the partitions that this node leads."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from twisted.internet.defer import Deferred

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators
from nebula.broker.health.failures.calls import LetterCount, get_resent_offsets
from nebula.broker.health.failures.measurement import Measurement
from nebula.broker.health.failures.tally import ErrorCounts, LetterTally, count_letters
from nebula.broker.process.jobs import JobRunner
from nebula.broker.process.turns import Pace, TimedPace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.groups import GroupError
from nebula.cluster.topics import Topic
from nebula.model import NebulaError, NotLeading, Offset, TopicPartition
from nebula.records.letters import is_letter_topic, resend_group
from nebula.records.resends import ResendProgress
from nebula.storage import CorruptLog, NotLocal

READ_BYTES, READS_PER_STEP = 256 << 10, 16
"""The size of one read, and the maximum number of reads per partition in one step."""
MAX_OFFSETS = 1_000_000
"""The newest offsets of a partition that are counted. An ordinary topic may have the name of a dead letter topic."""


@dataclass
class LedPartition:
    """A partition of a dead letter topic that this node leads."""

    replica: Replica
    tally: LetterTally = field(default_factory=LetterTally)
    counts: ErrorCounts = field(default_factory=dict)
    """The tally's totals after the last step. During a step they can be too low."""
    resent_groups: str = ""
    """The metadata of the resends' commit with which the tally was counted."""
    is_complete: bool = False
    """Whether the last step has counted all letters that are not resent."""


async def letter_topics(cluster: ClusterView, pace: Pace) -> list[Topic]:
    """The cluster's dead letter topics."""
    topics = pace.through(cluster.state.topics.topics.values(), 1)
    return [topic async for topic in topics if is_letter_topic(topic.name, topic.own)]


class LedLetters:
    """Counts the dead letters in the partitions led here. The counts are updated whenever `measurement` runs."""

    def __init__(
        self,
        cluster: ClusterView,
        replicas: Replicas,
        groups: Coordinators,
        calls: PeerCalls,
        jobs: JobRunner,
        turns: Turns,
    ) -> None:
        self._cluster, self._replicas, self._groups = cluster, replicas, groups
        self._calls, self._jobs, self._turns = calls, jobs, turns
        self._led: dict[TopicPartition, LedPartition] = {}
        self.measurement = Measurement(turns.clock, self._step)

    def _still_led(self) -> list[tuple[TopicPartition, LedPartition]]:
        return [(tp, led) for tp, led in self._led.items() if led.replica.leads and self._replicas.has(led.replica)]

    def counts(self, group: str | None = None) -> Iterator[LetterCount]:
        """The counts of the last step, for one group or for all."""
        for tp, led in self._still_led():
            for key, count in led.counts.items():
                if group in (None, key.group):
                    yield LetterCount(tp.topic, key.group, key.pattern, count.letters, count.newest_ms, count.error)

    def complete_partitions(self) -> list[TopicPartition]:
        return [tp for tp, led in self._still_led() if led.is_complete]

    def resent_offsets(self, topic: str) -> list[tuple[int, Offset, str]]:
        """Handle the peer call "resent_offsets"."""
        name = resend_group(topic)
        try:
            group = self._groups.shard_of(name).groups.get(name)
        except GroupError as refused:
            raise NotLeading(f"the group {name} is not loaded here") from refused
        return [
            (partition, row.offset, row.metadata)
            for (committed_topic, partition), row in (group.offsets.items() if group is not None else ())
            if committed_topic == topic and self._cluster.is_current_topic(topic, row)
        ]

    async def _ask_for_resent_offsets(self, topic: str) -> dict[int, tuple[Offset, str]] | None:
        """Return the offsets up to which a topic's letters were resent, or None if they are unknown."""
        if (location := self._groups.locate(resend_group(topic))) is None:
            return {}
        leader = self._cluster.live_leader(location[1])[0]
        if leader is None:
            return None
        try:
            offsets = await self._calls.ask(leader, get_resent_offsets, topic)
        except NebulaError:
            return None
        return {partition: (offset, metadata) for partition, offset, metadata in offsets}

    async def _step(self) -> bool:
        """Count more letters in every partition. Return whether any partition has unread letters."""
        pace, has_more = TimedPace(self._turns), False
        self._led = dict(self._still_led())
        topics = await letter_topics(self._cluster, pace)
        async for topic in pace.through(topics, 20):
            partitions = self._led_partitions(topic)
            has_records = any(led.replica.log_start < led.replica.high_watermark for led in partitions.values())
            resent = await self._ask_for_resent_offsets(topic.name) if has_records else {}
            for index, led in partitions.items():
                if resent is None or not led.replica.serving:
                    led.is_complete = False
                else:
                    has_more |= await self._advance(led, *resent.get(index, (0, "")))
        names = {topic.name for topic in topics}
        self._led = {tp: led for tp, led in self._led.items() if tp.topic in names}
        return has_more

    def _led_partitions(self, topic: Topic) -> dict[int, LedPartition]:
        partitions = {}
        for index in range(len(topic.partitions)):
            replica = self._replicas.by_name.get(tp := TopicPartition(topic.name, index))
            if replica is not None and replica.leads:
                if tp not in self._led or self._led[tp].replica is not replica:
                    self._led[tp] = LedPartition(replica)
                partitions[index] = self._led[tp]
        return partitions

    async def _advance(self, led: LedPartition, resent: Offset, resent_groups: str) -> bool:
        """Count some of a partition's letters. Return whether more can be read."""
        if resent_groups != led.resent_groups:
            led.tally, led.resent_groups = LetterTally(), resent_groups
        replica, tally = led.replica, led.tally
        start, end = max(resent, replica.log_start), replica.producers.last_stable(replica.high_watermark)
        tally.move_start(max(start, end - MAX_OFFSETS))
        is_readable = True
        try:
            for _ in range(READS_PER_STEP):
                if (gap := next(tally.gaps(end), None)) is None or not replica.serving or gap[0] < replica.log_start:
                    break
                await self._read(replica, tally, *gap, ResendProgress(resent, resent_groups))
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            is_readable = False
        has_gaps = any(tally.gaps(end))
        led.counts, led.is_complete = dict(tally.totals), not has_gaps and end - start <= MAX_OFFSETS
        return has_gaps and is_readable

    async def _read(
        self, replica: Replica, tally: LetterTally, first: Offset, end: Offset, resent: ResendProgress
    ) -> None:
        """Count the letters at the beginning of a gap."""
        batches = await replica.await_batches(first, READ_BYTES, replica.high_watermark)
        end = min(end, batches.end) if batches.chunks else end
        done: Deferred[ErrorCounts] = Deferred()
        self._jobs.run(
            count_letters(batches.chunks, first, end, batches.aborted.between(first, end), resent),
            lambda counts, error: done.callback(counts or {}) if error is None else done.errback(error),
        )
        tally.add(first, end, batches.size, await done)
