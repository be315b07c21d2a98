"""One pass over a topic for a view: from the start of each partition, and then on. It runs in the core."""

import math
from collections import deque
from collections.abc import Callable
from heapq import heapify, heappop, heapreplace
from typing import NamedTuple

from nebula.client.core.client import Consume, Core
from nebula.client.core.consuming.consumer import Consumer
from nebula.client.core.consuming.offsets import COMMITTED, offsets_at, unblock_ends
from nebula.client.core.consuming.positions import CaughtUp, ReadPosition
from nebula.client.core.consuming.starts import Start
from nebula.client.core.loop import Loop, Promise
from nebula.client.core.records.building import Message
from nebula.errors.client import ClientError, NoSuchTopic, NotAuthorised, OffsetOutOfRange
from nebula.model import TopicPartition

STEP_RECORDS = 2000
"""About how many records are applied at once. An event loop does nothing else meanwhile."""
METADATA_CHECK_S = 5.0
"""Seconds between two checks for added partitions."""
MIN_TOMBSTONE_S = 2.0
"""A reader that was behind for less time is as current as a reader can be, so it does not start over."""
DEFAULT_TOMBSTONE_S = 86_400.0
"""The minimum time for which Nebula and Kafka keep a tombstone, unless `delete.retention.ms` is set."""


class Outdated(Exception):
    """A pass may have missed records, so a new one must replace it. The text is the reason."""


class PassStep(NamedTuple):
    """The next records of a pass."""

    records: list[Message]
    offsets: dict[int, int]
    """The position in each partition after these records."""


class ViewProgress:
    """A condition variable of the core: coroutines wait here until something that they test has changed."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._waiting: dict[Promise[None], Callable[[], object]] = {}

    def notify(self) -> None:
        for promise, is_done in self._waiting.items():
            if is_done():
                promise.resolve(None)

    async def until(self, is_done: Callable[[], object], deadline: float) -> bool:
        """Wait until `is_done` returns true. False: the deadline came first."""
        while not is_done():
            if self._loop.now >= deadline:
                return False
            promise = self._loop.promise()
            self._waiting[promise] = is_done
            timer = self._loop.at(deadline, promise.resolve, None)
            try:
                await promise
            finally:
                timer.cancel()
                del self._waiting[promise]
        return True


class PartitionPass:
    """The progress of a pass in one partition."""

    def __init__(self, position: ReadPosition, began: CaughtUp, end: int) -> None:
        self.position = position
        self.end = end
        """The end of the partition when the pass began."""
        self.records: deque[Message] = deque()
        """The records that are taken from the position, and are in no step yet."""
        self.current = began._replace(offset=end)
        """The latest end of the partition that the view has reached, or that it is loading."""
        self.next_end: CaughtUp | None = None
        self.gap_end = 0
        """The offset after the latest offsets without records. Compaction may have removed a tombstone there."""
        self._taken = 0

    @property
    def offset(self) -> int:
        return self.records[0].offset if self.records else self._taken

    def refill(self) -> None:
        position = self.position
        if self.records or position.handed < 0:
            return
        self.records += position.take(STEP_RECORDS, mark=True)
        position.settle()
        if position.handed - self._taken != len(self.records):
            self.gap_end = position.handed
        self._taken = position.handed


async def committed_ends(core: Core, topic: str, deadline: float) -> dict[int, int]:
    """The present end of each partition, including those that were just added."""
    cluster = core.cluster
    await cluster.retried(f"finding topic {topic!r}", lambda: cluster.refresh([topic]), deadline)
    count = len((await cluster.topic(topic, deadline)).leaders)
    wanted: dict[TopicPartition, Start] = {TopicPartition(topic, number): "latest" for number in range(count)}
    await unblock_ends(cluster, wanted, deadline)
    return {tp.partition: end for tp, end in (await offsets_at(cluster, wanted, deadline, COMMITTED)).items()}


class TopicPass:
    """Reads the committed records of a topic in steps. Asking for a step means that the previous one is applied."""

    def __init__(
        self, core: Core, topic: str, consumer: Consumer, began: CaughtUp, ends: dict[int, int], merges: bool
    ) -> None:
        self._core, self._cluster, self._loop = core, core.cluster, core.loop
        self._topic, self._began, self._merges = topic, began, merges
        self.consumer = consumer
        self.topic_id = core.cluster.metadata.topic_id(topic)
        self.is_loaded = False
        self._partitions = {
            tp.partition: PartitionPass(position, began, ends.get(tp.partition, 0))
            for tp, position in consumer.positions.items()
        }
        self._offsets: dict[int, int] = {}
        self._turn = 0
        self._check_at = self._loop.now + METADATA_CHECK_S
        self._fetched: Promise[None] = self._loop.promise()
        consumer.on_pollable = self.wake

    @classmethod
    async def open(cls, core: Core, topic: str, merges: bool, deadline: float) -> TopicPass:
        """Begin a pass. Until it is loaded, an outage may last as long as `deadline` is away now.

        :param merges: load the partitions together, in the order of their records' timestamps.
        """
        began = CaughtUp(0, core.loop.now, core.cluster.environment.wall_ms())
        ends = await committed_ends(core, topic, deadline)
        consumer = await core.consumer([topic], deadline, Consume(give_up=deadline - began.at))
        consumer.read_committed()
        return cls(core, topic, consumer, began, ends, merges)

    def wake(self) -> None:
        self._fetched.resolve(None)

    def close(self) -> None:
        self.consumer.close()
        self.wake()

    @property
    def is_replaced(self) -> bool:
        """Whether the client knows another topic of this name."""
        return self._cluster.metadata.topic_id(self._topic) not in (b"", self.topic_id)

    def stale_for(self, now: float) -> float:
        """The seconds since all partitions were known to be read to their ends. May be called in any thread."""
        return max(self._age(each.current, now) for each in list(self._partitions.values()))

    def _age(self, moment: CaughtUp, now: float) -> float:
        """The monotonic clock stands still while a machine sleeps, and the wall clock can be set back."""
        return max(0.0, now - moment.at, (self._cluster.environment.wall_ms() - moment.wall_ms) / 1000)

    def check_metadata_soon(self) -> None:
        self._check_at = min(self._check_at, self._loop.now)
        self.wake()

    async def next_step(self) -> PassStep:
        """Wait until a position advances.

        :raises Outdated: the pass cannot be continued.
        :raises ClientError: reading has failed permanently, or an outage has lasted too long for a load.
        """
        while True:
            if self.is_loaded:
                await self._note_current()
            self._fetched = self._loop.promise()
            self._follow_metadata()
            self._poll()
            records = self._merged() if self._merges and not self.is_loaded else self._in_turn()
            offsets = {number: each.offset for number, each in self._partitions.items()}
            if records or offsets != self._offsets:
                self._offsets = offsets
                return PassStep(records, offsets)
            timer = self._loop.at(self._check_at, self.wake)
            try:
                await self._fetched
            finally:
                timer.cancel()

    @property
    def has_reached_ends(self) -> bool:
        """Whether the steps so far have all records that existed when the pass began."""
        return bool(self._offsets) and all(each.offset >= each.end for each in self._partitions.values())

    async def end_load(self, _deadline: float) -> bool:
        """Go on to follow the topic. False: the load took so long that a tombstone may have been removed meanwhile."""
        self.is_loaded, self.consumer.outage.limit = True, math.inf
        has_gap = any(each.gap_end for each in self._partitions.values())
        return not (has_gap and await self._outlasts_tombstones(self._began, DEFAULT_TOMBSTONE_S))

    def _poll(self) -> None:
        try:
            self.consumer.poll(0, mark=False)  # it raises the consumer's errors, and continues fetching
        except OffsetOutOfRange as error:
            raise Outdated(error.text) from error
        except NoSuchTopic:
            if not self.is_loaded:  # otherwise the view waits for a new topic of that name
                raise

    def _follow_metadata(self) -> None:
        if self.is_replaced:
            raise Outdated("the topic was deleted and created again")
        if self._loop.now >= self._check_at and self.consumer.closed is None:
            self._check_at = self._loop.now + METADATA_CHECK_S
            self._cluster.refresh([self._topic]).then(lambda _refreshed: self.wake())
        if (count := self._cluster.metadata.partitions(self._topic)) > len(self._partitions):
            self.consumer.assign({TopicPartition(self._topic, number): "earliest" for number in range(count)})
            since = min((each.current for each in self._partitions.values()), key=lambda each: each.at)
            for tp, position in self.consumer.positions.items():
                self._partitions.setdefault(tp.partition, PartitionPass(position, since, 0))

    def _in_turn(self) -> list[Message]:
        records: list[Message] = []
        for _ in self._partitions:
            self._turn += 1
            each = self._partitions[self._turn % len(self._partitions)]
            each.refill()
            records += each.records
            each.records.clear()
            if len(records) >= STEP_RECORDS:
                break
        return records

    def _merged(self) -> list[Message]:
        """The oldest records of all partitions, up to the point at which one has to fetch more."""
        for each in self._partitions.values():
            each.refill()
        if any(not each.records and each.offset < each.end for each in self._partitions.values()):
            return []
        heads = [(each.records[0].timestamp, number) for number, each in self._partitions.items() if each.records]
        heapify(heads)
        records: list[Message] = []
        while heads and len(records) < STEP_RECORDS:
            each = self._partitions[number := heads[0][1]]
            records.append(each.records.popleft())
            if each.records:
                heapreplace(heads, (each.records[0].timestamp, number))
            elif each.offset < each.end:
                break
            else:
                heappop(heads)
        return records

    async def _note_current(self) -> None:
        """Note the ends that the applied steps have reached. :raises Outdated: a tombstone may be missing."""
        for each in list(self._partitions.values()):
            for end in (each.next_end, each.position.caught_up):
                if end is None or end.at <= each.current.at:
                    continue
                each.next_end = end
                if end.offset > each.offset:
                    break
                if each.gap_end > each.current.offset and await self._outlasts_tombstones(each.current, 0.0):
                    raise Outdated("it was behind for so long that compaction may have removed a tombstone")
                each.current = end

    async def _outlasts_tombstones(self, since: CaughtUp, unknown_s: float) -> bool:
        """Whether a tombstone that was written after that moment may be gone.

        :param unknown_s: the lifetime of tombstones if the user may not read the topic's configs.
        """
        if (age := self._age(since, self._loop.now)) < MIN_TOMBSTONE_S:
            return False
        try:
            configs = await self._core.admin.configs(self._topic, self._core.deadline(None))
        except NotAuthorised:
            return age >= unknown_s
        except ClientError as error:
            if not error.retriable:
                raise
            return True
        if "compact" not in (configs["cleanup.policy"].value or ""):
            return False
        lifetime_ms = int(configs["delete.retention.ms"].value or -1)
        return age >= (DEFAULT_TOMBSTONE_S if lifetime_ms < 0 else lifetime_ms / 1000)
