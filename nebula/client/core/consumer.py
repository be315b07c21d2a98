"""Reads records of the partitions that a program or a group has assigned, in order, and keeps the position in each."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from nebula.client.core.building import Message
from nebula.client.core.cluster import Cluster
from nebula.client.core.fetcher import Fetcher
from nebula.client.core.offsets import EARLIEST, LATEST, list_offsets, offsets_at
from nebula.client.core.outage import Outage
from nebula.client.core.positions import ReadPosition
from nebula.client.core.promise import Promise
from nebula.client.core.starts import Start, time_hint
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    CorruptRecords,
    NotAssigned,
    OffsetOutOfRange,
)
from nebula.model import TopicPartition
from nebula.wire.errors import OFFSET_OUT_OF_RANGE

MOST = 1000
"""Most records of one poll, by default."""


def one_by_one(consumer: Consumer, records: list[Message]) -> Iterator[Message]:
    """Iterate over the result of `records(mark=False)`. A record counts as processed when the program asks for the next one.

    Records that a seek or a rebalance has made invalid meanwhile are left out. May be called from another thread than the core's,
    because it only sets numbers.
    """
    positions: Mapping[tuple[str, int], ReadPosition] = dict(consumer.positions)  # type: ignore[arg-type]  # they equal tuples
    tokens = {place: each.token for place, each in positions.items()}
    for record in records:
        place = record[0], record[1]
        each = positions.get(place)
        if each is None or each.token != tokens[place]:
            continue
        each.given, each.tries, again = record, 0, True
        while again:
            each.handed = record.offset + 1
            yield record
            consumer.came_back = True
            again, each.again = each.again and each.token == tokens[place], False
        each.given = None
        if each.token == tokens[place]:
            each.done = record.offset + 1


class Consumer:
    """Reads partitions. `poll` returns the records that are there, without waiting; `wait` gives a promise that there are some."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.outage = Outage(cluster, self.fail)
        self._fetcher = Fetcher(cluster, name, self._wake, self.outage)
        self._waiting: list[Promise[None]] = []
        self._turn = 0
        self._bounded = False
        self.closed: ClientError | None = None
        self.error: ClientError | None = None
        """An error of the whole consumer; the next poll raises it."""
        self.polled_at = cluster.loop.now
        """When the program last asked for records."""
        self.came_back = False
        """The program has asked for the next record since the core last looked. Set from any thread; the core then updates `polled_at`."""
        self.loop_over = False
        """The program has waited for records in vain, and has asked for nothing since."""
        self.dropped = False
        """The program has let go of its iterator, as a loop does at its end, and cannot read on. Set from any thread."""

    @property
    def positions(self) -> dict[TopicPartition, ReadPosition]:
        """The position in each assigned partition."""
        return self._fetcher.positions

    # What is read.

    def assign(self, starts: Mapping[TopicPartition, Start], reset: Start | None = None) -> None:
        """Read these partitions and no others. Those that are read already keep their position."""
        self._fetcher.reset = reset
        kept = {place: self.positions[place] for place in starts if place in self.positions}
        for place, each in self.positions.items():
            if place not in kept:
                each.token += 1
        fresh = {place: ReadPosition(place, start) for place, start in starts.items() if place not in kept}
        self._fetcher.positions = {**kept, **fresh}
        self.outage.keep(self.positions)
        self._fetcher.pump_soon()

    def position(self, place: TopicPartition) -> ReadPosition:
        """The position in a partition. :raises NotAssigned: this consumer does not read it."""
        found = self.positions.get(place)
        if found is None:
            raise NotAssigned(f"{place} is not assigned to this consumer")
        return found

    def seek(self, place: TopicPartition, start: Start) -> None:
        """Continue from another offset. :raises NotAssigned: this consumer does not read the partition."""
        self.position(place).seek(start)
        self.loop_over = False
        self._fetcher.pump_soon()

    def pause(self, places: Iterable[TopicPartition], paused: bool = True) -> None:
        """Pause or resume these partitions or, if none are named, all. Fetched records are kept.

        :raises NotAssigned: this consumer does not read one of them.
        """
        for each in [self.position(place) for place in places] or list(self.positions.values()):
            each.paused = paused
        self._fetcher.pump_soon()
        self._wake()

    # Records.

    def poll(self, most: int = MOST, mark: bool = True) -> list[Message]:
        """Return the fetched records, at most `most`. With `mark`, the records returned before now count as processed.

        :raises OffsetOutOfRange: a partition does not hold the next offset. :raises ClientError: another error stops the consumer.
        """
        self._check()
        self.polled_at, self.loop_over = self._loop.now, False
        positions = list(self.positions.values())
        if mark:
            for each in positions:
                each.take_back()
                each.done = each.handed
        records: list[Message] = []
        for step in range(len(positions)):
            each = positions[(self._turn + step) % len(positions)]
            if each.has_records and len(records) < most:
                self._take(each, records, most, mark)
            each.settle()
        self._turn += 1
        self._fetcher.pump_soon()
        if not records:
            for each in positions:
                if each.error is not None:
                    raise self._told(each, each.error)
        return records

    def _told(self, each: ReadPosition, error: ClientError) -> ClientError:
        """The program gets an error now. If it polls again, the partition is tried again, unless only a seek can help."""
        if not isinstance(error, OffsetOutOfRange | CorruptRecords):
            each.error, each.not_before = None, self._loop.now + self._cluster.settings.retry_max
            self._fetcher.pump_soon()
        return error

    def _take(self, each: ReadPosition, records: list[Message], most: int, mark: bool) -> None:
        try:
            records += each.take(most - len(records), mark)
        except CorruptRecords as damaged:
            each.error = damaged

    def _check(self) -> None:
        if self.closed is not None:
            raise self.closed
        if self.error is not None:
            error, self.error = self.error, None
            raise error

    def wait(self) -> Promise[None]:
        """Resolved when `poll` would return records or raise an error; rejected when the consumer is closed."""
        promise: Promise[None] = self._loop.promise()
        if self.closed is not None:
            promise.reject(self.closed)
        elif self.error is not None or any(p.has_records or p.error is not None for p in self.positions.values()):
            promise.resolve(None)
        else:
            self._waiting.append(promise)
            promise.canceller = lambda: self._waiting.remove(promise) if promise in self._waiting else None
        return promise

    async def records(self, most: int, timeout: float | None, mark: bool = True) -> list[Message]:
        """Wait for records and return them. Returns none after `timeout` seconds (None: wait forever), and at the end, if there is one."""
        deadline = None if timeout is None else self._loop.now + timeout
        while True:
            found = self.poll(most, mark)
            if found or self.at_end:
                return found
            waiting = self.wait()
            if deadline is not None:
                if self._loop.now >= deadline:
                    waiting.cancel()
                    self._loop_ends(polls=mark)
                    return []
                timer = self._loop.at(deadline, waiting.resolve, None)
                try:
                    await waiting
                finally:
                    timer.cancel()
                    waiting.cancel()
                    if waiting in self._waiting:
                        self._waiting.remove(waiting)
            else:
                await waiting

    def _loop_ends(self, polls: bool) -> None:
        """No record has come for as long as the program waits, and it has processed all others. One that `polls` may well ask again."""
        self.loop_over = True
        for each in self.positions.values():
            each.done = each.handed

    def give_back(self, records: list[Message]) -> None:
        """Read these records again: they came just as the program stopped waiting for them, and it has not got them."""
        first: dict[TopicPartition, Message] = {}
        last = {TopicPartition(record.topic, record.partition): record for record in records}
        for record in reversed(records):
            first[TopicPartition(record.topic, record.partition)] = record
        for place, record in first.items():
            each = self.positions.get(place)
            if each is not None and each.taken == last[place].offset + 1:
                each.seek(record.offset)
        self._fetcher.pump_soon()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, []
        for promise in waiting:
            promise.resolve(None)

    def fail(self, error: ClientError) -> None:
        """Make the next poll raise `error`."""
        self.error = error
        self._wake()

    # The end.

    async def end_at(self, end: Start, deadline: float) -> None:
        """Stop reading there, or at the present end of a partition that does not reach so far.

        :raises OffsetOutOfRange: reading would begin behind the present end.
        """
        isolation = 1 if self._cluster.settings.isolation == "read_committed" else 0
        found = await offsets_at(self._cluster, dict.fromkeys(self.positions, end), deadline, isolation)
        self._bounded = True
        for place, offset in found.items():
            self.positions[place].stop = offset
        beyond = [place for place, stop in found.items() if self.positions[place].fetch_at > stop]
        if not beyond or self._fetcher.reset is not None:
            return
        highs = await list_offsets(self._cluster, dict.fromkeys(beyond, LATEST), deadline)  # with open transactions
        lows = await list_offsets(self._cluster, dict.fromkeys(beyond, EARLIEST), deadline)
        for place in beyond:
            start, low, high = self.positions[place].fetch_at, lows[place][0], highs[place][0]
            if start > high:
                text = f"{place} holds offsets {low} to {high}, and not {start}{time_hint(start)}"
                raise OffsetOutOfRange(text, low=low, high=high, kafka_code=OFFSET_OUT_OF_RANGE)

    @property
    def at_end(self) -> bool:
        """Has the program got all records before the end that `end_at` has set?"""
        return self._bounded and all(each.at_stop for each in self.positions.values())

    @property
    def endless(self) -> bool:
        """Does it read until somebody stops it?"""
        return not self._bounded

    def close(self) -> None:
        """Close at once. Calls that wait fail with `ClientClosed`."""
        if self.closed is None:
            self.closed = ClientClosed("the consumer was closed")
            self._fetcher.close()
            waiting, self._waiting = self._waiting, []
            for promise in waiting:
                promise.reject(self.closed)
