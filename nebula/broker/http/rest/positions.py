"""Resolves the parameters `from` and `until` of a read to offsets."""

from collections.abc import Callable, Iterable, Mapping
from hashlib import sha256

from nebula.broker.admin.source import RecordRequestRefused
from nebula.broker.http.rest.cores import RETRY_TIMEOUT_S, PooledCore
from nebula.broker.http.rest.registry import Aside
from nebula.client.core.consuming.blocked_ends import wait_for_transactions
from nebula.client.core.consuming.offsets import COMMITTED, ClusterLookup
from nebula.client.core.consuming.start_offsets import resolve_starts
from nebula.client.core.consuming.starts import TEXT_FORMS, Start, offsets_by_partition, scan_end, start_of, time_range
from nebula.cluster.topics import Topic
from nebula.errors.client import InvalidArgument
from nebula.model import Offset, TopicPartition

TRANSACTION_WAIT_S = 0.9 * RETRY_TIMEOUT_S
"""How long a range waits for an open transaction. The last lookup needs the rest of the time."""


class TopicRecreated(RecordRequestRefused):
    """A position belongs to a deleted topic with the same name."""


def topic_tag(topic: Topic) -> str:
    """A short digest of a topic's id. In an event id it distinguishes the topic from a later one with the same name."""
    return sha256(topic.topic_id.encode()).hexdigest()[:8]


def times_between(since: str, until: str, now_ms: int) -> range | None:
    """The timestamps that the parameters `from` and `until` select; None if neither is a time."""
    return time_range(_parse("from", since, now_ms), _parse("until", until, now_ms))


def _parse(name: str, text: str, now_ms: int) -> Start:
    try:
        return text if offsets_by_partition(text) else start_of(name, text, now_ms)
    except InvalidArgument:
        raise RecordRequestRefused(400, f"{name} is {text[:50]!r}. It should be {TEXT_FORMS}.") from None


class ThreadedLookup(ClusterLookup):
    """A lookup that decodes records on another thread."""

    def __init__(self, host: PooledCore, in_thread: Aside, isolation: int = COMMITTED) -> None:
        super().__init__(host.core.cluster, host.core.deadline(None), isolation)
        self._host, self._in_thread = host, in_thread

    async def compute[T](self, function: Callable[[], T]) -> T:
        return await self._host.promised(self._in_thread(function))


class TopicPositions:
    """The positions in some partitions of a topic. Its coroutines run on the core's loop."""

    def __init__(self, host: PooledCore, in_thread: Aside, indexes: Iterable[int]) -> None:
        self._host, self._in_thread = host, in_thread
        self._partitions = [TopicPartition(host.topic.name, index) for index in indexes]

    async def resolve(self, start: Start) -> dict[int, Offset]:
        """The offset of a start position in each partition."""
        lookup = ThreadedLookup(self._host, self._in_thread)
        found = await resolve_starts(lookup, dict.fromkeys(self._partitions, start))
        return {tp.partition: found[tp] for tp in self._partitions}

    async def of_parameter(self, name: str, text: str) -> dict[int, Offset]:
        """The offsets that `from`, `until` or `Last-Event-ID` stands for."""
        if by_partition := offsets_by_partition(text):
            return await self._given_offsets(name, *by_partition)
        start = _parse(name, text, self._host.wall_ms())
        try:
            if name == "until":
                start = scan_end(start)
                await self._unblock(dict.fromkeys(self._partitions, start))
            return await self.resolve(start)
        except InvalidArgument as error:
            raise RecordRequestRefused(400, f"{name}: {error}") from None

    async def _unblock(self, ends: Mapping[TopicPartition, Start]) -> None:
        """Wait until no open transaction hides committed records before the end in each partition."""
        loop = self._host.loop
        committed, uncommitted = (ThreadedLookup(self._host, self._in_thread, each) for each in (COMMITTED, 0))
        await wait_for_transactions(committed, uncommitted, ends, loop.sleep, lambda: loop.now, TRANSACTION_WAIT_S)

    async def _given_offsets(self, name: str, given: dict[int, Offset], tag: str) -> dict[int, Offset]:
        topic = self._host.topic
        if tag and tag != topic_tag(topic):
            raise TopicRecreated(416, f"{name} is a position in an earlier topic {topic.name}, which was deleted.")
        if name == "until":
            await self._unblock({tp: given.get(tp.partition, "latest") for tp in self._partitions})
        last = await self.resolve("latest")
        if name == "until":
            return {index: min(given.get(index, end), end) for index, end in last.items()}
        first = await self.resolve("earliest")
        for index in first.keys() & given:
            if not first[index] <= given[index] <= last[index]:
                text = (
                    f"{topic.name}-{index} has the offsets {first[index]} to {last[index]}, which do not include "
                    f"{given[index]}."
                )
                raise RecordRequestRefused(416, text)
        return {index: given.get(index, start) for index, start in first.items()}
