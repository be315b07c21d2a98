"""Reads records of the partitions that a program or a group has assigned, in order, and keeps the position in each."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.consuming.fetcher import Fetcher
from nebula.client.core.consuming.offsets import COMMITTED, EARLIEST, LATEST, list_offsets, offsets_at, require_read
from nebula.client.core.consuming.outage import Outage
from nebula.client.core.consuming.positions import ReadPosition, Unconfirmed
from nebula.client.core.consuming.starts import Start, partition_offsets, time_hint, time_range
from nebula.client.core.loop import Promise
from nebula.client.core.producing.outputs import CollectedOutputs
from nebula.client.core.records.building import Message
from nebula.errors.client import (
    ClientClosed,
    ClientError,
    CorruptRecords,
    InvalidArgument,
    NotAssigned,
    OffsetOutOfRange,
)
from nebula.model import TopicPartition
from nebula.wire.errors import OFFSET_OUT_OF_RANGE

DEFAULT_MAX_RECORDS = 1000
"""The default maximum number of records per poll."""
SEARCH_CHECK_S = 0.05
"""Seconds between two checks of whether a loop whose timeout has expired still has records to search for its key."""


def one_by_one(consumer: Consumer, records: Iterable[Message]) -> Iterator[Message | None]:
    """Yield the result of `records(mark=False)`, one record at a time.
    A record counts as processed when the program asks for the next one.
    None interrupts the loop, because an output has failed; the iterator can be continued afterwards.

    Records that a seek or a rebalance has made invalid meanwhile are left out.
    May be called from another thread than the core's, because it only sets numbers.
    """
    positions: Mapping[tuple[str, int], ReadPosition] = dict(consumer.positions)  # type: ignore[arg-type]  # they equal tuples
    tokens = {tp: position.token for tp, position in positions.items()}
    outputs = consumer.outputs
    for record in records:
        tp = record[0], record[1]  # topic and partition; a plain tuple is faster than a `TopicPartition`
        position = positions.get(tp)
        if position is None or position.token != tokens[tp]:
            continue
        offset = record.offset
        position.tries = 0
        while True:  # the record is yielded again if the program asks for that
            with position.lock:
                if offset >= position.limit:
                    break
                position.given = record
                position.handed = offset + 1
            yield record
            consumer.has_requested_record = True
            if outputs and (published := outputs.take()) and position.token == tokens[tp]:
                position.unconfirmed.append(Unconfirmed(position.done, offset + 1, published))
            must_repeat = position.again and position.token == tokens[tp]
            position.again = False
            if not must_repeat:
                if position.token == tokens[tp]:
                    position.done = offset + 1
                break
        position.given = None
        if position.unconfirmed and not position.confirm():
            consumer.is_interrupted = True
            yield None


class Consumer:
    """Reads partitions. `poll` returns the fetched records without waiting, and `wait` waits until there are some."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster = cluster
        self._loop = cluster.loop
        self.outage = Outage(cluster, self.fail)
        self._fetcher = Fetcher(cluster, name, self._wake, self.outage)
        self._waiting: list[Promise[None]] = []
        self._turn = 0
        self._has_raised = False
        """Whether the last poll has raised the error of a partition."""
        self._until: Start | None = None
        """The end that the program has asked for."""
        self.on_pollable: Callable[[], object] = lambda: None
        """Called when `poll` may have records or an error. A worker uses this instead of `wait`."""
        self.batch: Sequence[Message] = ()
        """The records that the program has last polled."""
        self.outputs = CollectedOutputs()
        """The records that the program has published since it got its current input. Empty without a group."""
        self.is_interrupted = False
        """Whether the program must look at a failed output before it gets further records."""
        self.is_hook_due = False
        """Whether the program must run `on_assign` or `on_revoke` before it gets further records."""
        self.closed: ClientError | None = None
        self.error: ClientError | None = None
        """An error of the whole consumer; the next poll raises it."""
        self.polled_at = cluster.loop.now
        """When the program last asked for records."""
        self.has_requested_record = False
        """Whether the program has requested a record since the core last checked.
        Set from any thread; the core then updates `polled_at`."""
        self.reader: Any = None
        """The thread that has last asked for records, if the program has any."""
        self._warned_of_timeout = False
        self.has_timed_out = False
        """Whether the program's last wait for records has timed out."""
        self.dropped = False
        """Whether the program has dropped its iterator, as a loop does at its end. Set from any thread."""

    @property
    def positions(self) -> dict[TopicPartition, ReadPosition]:
        """The position in each assigned partition."""
        return self._fetcher.positions

    # Assignment.

    def assign(self, starts: Mapping[TopicPartition, Start], reset: Start | None = None) -> None:
        """Read exactly these partitions. Partitions that are already assigned keep their position."""
        self._fetcher.reset = reset
        kept = {tp: self.positions[tp] for tp in starts if tp in self.positions}
        for tp, each in self.positions.items():
            if tp not in kept:
                each.token += 1
        fresh = {tp: ReadPosition(tp, start, self._loop.new_lock()) for tp, start in starts.items() if tp not in kept}
        self._fetcher.positions = {**kept, **fresh}
        self.outage.keep(self.positions)
        self._fetcher.pump_soon()

    async def fix_latest(self, topics: Sequence[str], deadline: float) -> None:
        """Let the start "latest" mean the present end of these topics, also in partitions that a group assigns later.
        The consumer is closed if that fails."""
        cluster, latest = self._cluster, dict[str, dict[int, int]]((topic, {}) for topic in topics)
        try:
            if not (partitions := list(self.positions)):
                for topic in sorted(latest.keys() - await cluster.missing_topics(list(topics), deadline)):
                    known = await cluster.topic(topic, deadline)
                    partitions += (TopicPartition(topic, number) for number in range(len(known.leaders)))
            ends = await offsets_at(cluster, dict.fromkeys(partitions, "latest"), deadline, self._fetcher.isolation)
        except BaseException:
            self.close()
            raise
        for tp, end in ends.items():
            latest[tp.topic][tp.partition] = end
            if (position := self.positions.get(tp)) is not None and position.fetch_at < 0:
                position.resolved(end)
        self._fetcher.latest = latest
        self._fetcher.pump_soon()

    def select_key(self, key: bytes | None) -> None:
        """Give the program only the records with this key, from the partitions that are assigned now. None: all."""
        for each in self.positions.values():
            each.key = key

    @property
    def _is_searching(self) -> bool:
        """Whether records of the selected key may lie in a part that has not been read yet."""
        has_key = any(each.key is not None for each in self.positions.values())
        return has_key and self.outage.error is None and not self.is_drained

    def read_committed(self) -> None:
        """Read only committed records, whatever the client's `isolation`. Call this before the first fetch."""
        self._fetcher.isolation = COMMITTED

    def position(self, tp: TopicPartition) -> ReadPosition:
        """The position in a partition. :raises NotAssigned: this consumer does not read it."""
        found = self.positions.get(tp)
        if found is None:
            raise NotAssigned(f"{tp} is not assigned to this consumer")
        return found

    def seek(self, tp: TopicPartition, start: Start) -> None:
        """Continue from another offset. :raises NotAssigned: this consumer does not read the partition."""
        if offsets := partition_offsets(start):
            if tp.partition not in offsets:
                raise InvalidArgument(f"the position {start!r} has no offset for {tp}")
            start = offsets[tp.partition]
        position = self.position(tp)
        position.seek(start)
        if self._until is not None:
            position.times = time_range(start, self._until)
        if position.is_recreated:
            position.forget_source()
        self.has_timed_out = False
        self._fetcher.pump_soon()

    def pause(self, partitions: Iterable[TopicPartition], paused: bool = True) -> None:
        """Pause or resume these partitions or, if none are named, all. Fetched records are kept.

        :raises NotAssigned: this consumer does not read one of them.
        """
        for each in [self.position(tp) for tp in partitions] or list(self.positions.values()):
            each.paused = paused
        self._fetcher.pump_soon()
        self._wake()

    # Records.

    def poll(self, max_records: int = DEFAULT_MAX_RECORDS, mark: bool = True) -> list[Message]:
        """Return the fetched records, at most `max_records`.
        With `mark`, the records returned before now count as processed.

        The error of a partition comes before the records of others, which may never run out. After an error, records
        come first, so that a lasting error stops no other partition.

        :raises OffsetOutOfRange: a partition does not hold the next offset.
        :raises ClientError: another error stops the consumer.
        """
        self._check()
        self.polled_at, self.has_timed_out = self._loop.now, False
        positions = list(self.positions.values())
        if mark:
            for each in positions:
                each.take_back()
                each.done = each.handed
        first = self._turn % (len(positions) or 1)
        in_turn = positions[first:] + positions[:first]
        stopped = [] if self._has_raised else [each for each in in_turn if each.has_reached_error]
        records: list[Message] = []
        for each in in_turn:
            if not stopped and each.has_records and len(records) < max_records:
                self._take(each, records, max_records, mark)
            each.settle()
        if not stopped:
            self._turn += 1
        self._has_raised = False
        self.batch = records if mark else ()
        self._fetcher.pump_soon()
        if not records:
            for each in stopped or in_turn:
                if each.error is not None:
                    self._has_raised = True
                    raise self._deliver_error(each, each.error)
        return records

    def _deliver_error(self, position: ReadPosition, error: ClientError) -> ClientError:
        """Return an error for the program. The partition is retried at the next poll, unless only a seek can help."""
        if not isinstance(error, OffsetOutOfRange | CorruptRecords):
            position.error, position.not_before = None, self._loop.now + self._cluster.settings.retry_max
            self._fetcher.pump_soon()
        return error

    def _take(self, position: ReadPosition, records: list[Message], max_records: int, mark: bool) -> None:
        """Append a partition's fetched records to `records`, up to `max_records` in all.

        Without `mark`, only one fetch response is used, because `ReadPosition.take_back` can undo no more than that.
        """
        try:
            records += position.take(max_records - len(records), mark)
            while mark and position.has_records and len(records) < max_records:
                records += position.take(max_records - len(records), mark)
        except CorruptRecords as corrupt:
            position.error = corrupt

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
        elif self.error is not None or any(
            each.has_records or each.error is not None for each in self.positions.values()
        ):
            promise.resolve(None)
        else:
            self._waiting.append(promise)
            promise.canceller = lambda: self._waiting.remove(promise) if promise in self._waiting else None
        return promise

    async def records(self, max_records: int, timeout: float | None, mark: bool = True) -> list[Message]:
        """Wait for records and return them.
        Returns none after `timeout` seconds (None: wait forever), and at the end, if there is one."""
        deadline = None if timeout is None else self._loop.now + timeout
        while True:
            found = self.poll(max_records, mark)
            if found or self.at_end or self.is_interrupted or self.is_hook_due:
                return found
            waiting = self.wait()
            if deadline is not None:
                if self._loop.now >= deadline and not mark and self._is_searching:
                    deadline = self._loop.now + SEARCH_CHECK_S
                if self._loop.now >= deadline:
                    waiting.cancel()
                    if not mark and self.outage.error is None and not self.is_drained:
                        self._warn_of_timeout(timeout)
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

    @property
    def is_drained(self) -> bool:
        """Whether the leader of each partition has reported that no further records wait."""
        return all(each.is_drained or each.paused or each.at_stop for each in self.positions.values())

    def _warn_of_timeout(self, timeout: float | None) -> None:
        if not self._warned_of_timeout:
            self._warned_of_timeout = True
            self._cluster.environment.warn(
                f"the loop ends by timeout={timeout:g} before the cluster has reported whether more records wait. "
                "To read them all, use a longer timeout or, without a group, until_end=True"
            )

    def _loop_ends(self, polls: bool) -> None:
        """Record that the program's wait has timed out, and that it has processed all earlier records.

        :param polls: whether the program polls, and so may ask again, instead of iterating. A group member uses this
            to decide whether it may leave its group.
        """
        self.has_timed_out = True
        for each in self.positions.values():
            each.done = each.handed

    def give_back(self, records: list[Message]) -> None:
        """Read these records again, because they arrived just as the program stopped waiting for them."""
        first: dict[TopicPartition, Message] = {}
        last = {TopicPartition(record.topic, record.partition): record for record in records}
        for record in reversed(records):
            first[TopicPartition(record.topic, record.partition)] = record
        for tp, record in first.items():
            each = self.positions.get(tp)
            if each is None:
                continue
            # The position may have moved past transaction markers that follow the last record.
            if each.taken == last[tp].offset + 1 or each.done <= record.offset < each.taken:
                each.seek(record.offset)
        self._fetcher.pump_soon()

    def set_hook_due(self, is_due: bool) -> None:
        self.is_hook_due = is_due
        self._fetcher.pump_soon()
        self._wake()

    def _wake(self) -> None:
        self.on_pollable()
        waiting, self._waiting = self._waiting, []
        for promise in waiting:
            promise.resolve(None)

    def fail(self, error: ClientError) -> None:
        """Make the next poll raise `error`."""
        self.error = error
        self._wake()

    # Bounded reading, and closing.

    async def end_at(self, until: Start, ends: Mapping[TopicPartition, Start], deadline: float) -> None:
        """Stop reading at `ends`, or at the present end of a partition that does not reach so far.

        :param until: the position that `ends` stand for. If it or the start is a time, timestamps select the records.
        :raises OffsetOutOfRange: reading would begin after the present end.
        :raises NotAuthorised: the user may not read a topic, even if its range is empty.
        """
        isolation = self._fetcher.isolation
        found = await offsets_at(self._cluster, ends, deadline, isolation)
        self._until = until
        for tp, offset in found.items():
            position = self.positions[tp]
            position.stop, position.times = offset, time_range(position.start, until)
        fetched = {tp.topic for tp, stop in found.items() if 0 <= self.positions[tp].fetch_at < stop}
        for tp in {tp.topic: tp for tp in found if tp.topic not in fetched}.values():
            await require_read(self._cluster, tp, found[tp], deadline, isolation)
        beyond = [tp for tp, stop in found.items() if self.positions[tp].fetch_at > stop]
        if not beyond or self._fetcher.reset is not None:
            return
        highs = await list_offsets(self._cluster, dict.fromkeys(beyond, LATEST), deadline)  # with open transactions
        lows = await list_offsets(self._cluster, dict.fromkeys(beyond, EARLIEST), deadline)
        for tp in beyond:
            start, low, high = self.positions[tp].fetch_at, lows[tp][0], highs[tp][0]
            if start > high:
                text = f"{tp} has the offsets {low} to {high}, which do not include {start}{time_hint(start)}"
                raise OffsetOutOfRange(text, low=low, high=high, kafka_code=OFFSET_OUT_OF_RANGE)

    @property
    def at_end(self) -> bool:
        """Whether the program has received all records before the end that `end_at` has set."""
        return not self.endless and all(each.at_stop for each in self.positions.values())

    @property
    def endless(self) -> bool:
        """Whether the consumer reads until it is closed."""
        return self._until is None

    def close(self) -> None:
        """Close at once. Calls that wait fail with `ClientClosed`."""
        if self.closed is None:
            self.closed = ClientClosed("the consumer was closed")
            self._fetcher.close()
            self.outputs.close()
            waiting, self._waiting = self._waiting, []
            for promise in waiting:
                promise.reject(self.closed)
