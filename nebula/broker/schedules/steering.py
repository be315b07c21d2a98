"""Lists, runs and discards the waiting retries in a schedule topic that this node leads.

To run a retry now, the leader writes its schedule again with the present time. To discard it, it writes a tombstone.
A client could not do that safely: its write might follow the retry's delivery, and the job would run twice.

Rules:

1. A retry is checked and written in the same reactor turn. It must be pending, and in no delivery. A later delivery
   reads the write before it sends anything, as it does for a client's.
2. One step writes at a time, and it begins when the index has all earlier writes.
3. An action covers only the log before its beginning. So a step can be repeated, also at the next leader,
   and leaves a job alone that has failed again meanwhile.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from twisted.internet.defer import DeferredLock

from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.schedules.batching import PlainRow
from nebula.broker.schedules.calls import steer_keyed_retries, steer_retries
from nebula.broker.schedules.index import ENTRIES_PER_SLICE, OFFSET_SHIFT, Entry, due_of, label_of, offset_of
from nebula.broker.schedules.scheduler import INTERVAL_S, Scheduler
from nebula.broker.schedules.types import RetryAction, RetryCount, SteeringStep
from nebula.cluster.admission import TopicNotWritable
from nebula.model import InvalidBatch, NotLeading, Offset
from nebula.records.batch import read_header
from nebula.records.job_selection import ALL_JOBS, JobId, JobSelection
from nebula.records.record import Record, build_batch, record_size
from nebula.records.retries import RetryState, brought_forward, retry_topic
from nebula.records.schedules import Schedule
from nebula.storage import CorruptLog

STEP_RETRIES, STEP_S = 20_000, 2.0
"""The limits of one step, which must end within a call between nodes."""
BATCH_RETRIES, BATCH_BYTES = 100, 128 << 10
"""The size of a batch, which is built in one reactor turn."""
SEARCHED_RETRIES = 2000
"""The records that one page reads if the labels cannot tell which are selected."""
WAIT_S = 2.0
"""How long a step waits for the index, or for a delivery in progress."""
RETRY_COST = 40
"""The work of decoding a retry, in the units of `Pace`."""


@dataclass
class WaitingRetry:
    """A retry's record, which is decoded as far as it is used."""

    entry: Entry
    record: Record

    @cached_property
    def schedule(self) -> Schedule:
        """:raises InvalidBatch: the record is no schedule."""
        return Schedule.of(self.record)

    @cached_property
    def state(self) -> RetryState:
        """:raises InvalidBatch: the record is no retry."""
        if (state := RetryState.of(self.record.headers)) is None:
            raise InvalidBatch("the record lacks the headers of a retry")
        return state


SaveRetries = Callable[[list[WaitingRetry]], Awaitable[None]]
"""Stores copies of retries that are about to be discarded."""


class RetrySteering:
    """Each coroutine raises NotLeading if it should be repeated, here or at the next leader."""

    def __init__(self, scheduler: Scheduler, clock: DatedClock, turns: Turns) -> None:
        self._scheduler, self._index, self._replica = scheduler, scheduler.index, scheduler.replica
        self._clock, self._turns = clock, turns
        self._writing = DeferredLock()

    async def counts(self) -> list[RetryCount]:
        await self._wait_for_index(self._replica.high_watermark)
        return self._index.labels.counts(self._index.pending)

    async def page[T](
        self, selection: JobSelection, start: int, count: int, convert: Callable[[WaitingRetry], T]
    ) -> tuple[list[T], int | None]:
        """Up to `count` selected retries by their due times, and the start of the next page.
        A start is an entry's due time and offset, which are the same at every leader."""
        await self._wait_for_index(self._replica.high_watermark)
        labels, first, size = self._index.labels, start << OFFSET_SHIFT, count
        is_candidate = labels.filter(selection)
        if selection != ALL_JOBS and labels.count(selection, self._index.pending) is None:
            size = max(count, SEARCHED_RETRIES)
        if selection == ALL_JOBS and not start:
            entries = self._scheduler.first_entries(size + 1)
        else:
            entries = await self._smallest(size + 1, lambda each: each >= first and is_candidate(label_of(each)))
        read = self._read(sorted(entries[:size], key=offset_of), selection)
        found = {retry.entry: convert(retry) async for _offset, retry in read if retry is not None}
        selected = sorted(found)
        following = [*selected[count:], *entries[size:]]
        return [found[each] for each in selected[:count]], following[0] >> OFFSET_SHIFT if following else None

    async def scan(self, selection: JobSelection, start: Offset) -> AsyncIterator[tuple[Offset, WaitingRetry | None]]:
        """The offsets of the schedules from `start` on, each with its retry if that is selected."""
        await self._wait_for_index(end := self._replica.high_watermark)
        while entries := await self._in_log_order(start, end, self._index.labels.filter(selection)):
            async for found in self._read(entries, selection):
                yield found
            start = offset_of(entries[-1]) + 1

    async def step(
        self, action: RetryAction, selection: JobSelection, start: Offset, end: Offset, save: SaveRetries | None = None
    ) -> SteeringStep:
        """Apply an action to the first selected retries in the log from `start` to before `end`.
        With a negative `end`, only return the step from which a new action starts.

        :raises TopicNotWritable: the topic is a mirror, or is being restored.
        """
        if end < 0:
            await self._wait_for_index(end := self._replica.high_watermark)
            known = self._index.labels.count(selection, self._index.pending)
            is_finished = known == 0 or (known is not None and action == "count")
            return SteeringStep(known or 0, end, end) if is_finished else SteeringStep(0, 0, end)
        if action == "count":
            return await self._step(action, selection, start, end)
        async with self._writing:
            return await self._step(action, selection, start, end, save)

    async def _step(
        self, action: RetryAction, selection: JobSelection, start: Offset, end: Offset, save: SaveRetries | None = None
    ) -> SteeringStep:
        await self._wait_for_index(self._replica.end.offset)
        labels = self._index.labels
        # A tombstone needs only the key. That suffices if the labels tell which retries are selected.
        only_keys = action == "discard" and save is None and labels.count(selection, self._index.pending) is not None
        entries = await self._in_log_order(start, end, labels.filter(selection))
        after = offset_of(entries[-1]) + 1 if len(entries) == STEP_RETRIES else end
        until, count, size, batch = self._clock.seconds() + STEP_S, 0, 0, list[WaitingRetry]()
        async for offset, retry in self._read(entries, None if only_keys else selection):
            if retry is not None:
                nbytes = record_size(retry.record)
                if len(batch) == BATCH_RETRIES or size + nbytes > BATCH_BYTES:
                    count += await self._apply(action, batch, save)
                    size, batch = 0, []
                batch.append(retry)
                size += nbytes
            if self._clock.seconds() >= until:
                after = offset + 1
                break
        return SteeringStep(count + await self._apply(action, batch, save), after, end)

    async def _wait_for_index(self, offset: Offset) -> None:
        if not await self._scheduler.wait_for_index(offset, WAIT_S):
            raise NotLeading(f"the leader of {self._scheduler.name} has not read its log yet")

    # Finding retries.

    async def _smallest(self, count: int, is_wanted: Callable[[Entry], bool]) -> list[Entry]:
        """The wanted entries that are due first."""
        found: list[Entry] = []
        async for entries in self._slices():
            earlier = entries if len(found) < count else filter(found[-1].__gt__, entries)
            found = sorted([*found, *filter(is_wanted, earlier)])[:count]
        return found

    async def _in_log_order(self, start: Offset, end: Offset, is_candidate: Callable[[int], bool]) -> list[Entry]:
        """The first `STEP_RETRIES` candidates between two offsets. They are sorted in parts, to keep turns short."""
        parts, count = dict[int, list[Entry]](), 0
        async for entries in self._slices():
            for entry in entries:
                if start <= (offset := offset_of(entry)) < end and is_candidate(label_of(entry)):
                    parts.setdefault(offset // ENTRIES_PER_SLICE, []).append(entry)
                    count += 1
            for number in sorted(parts, reverse=True) if count > STEP_RETRIES + ENTRIES_PER_SLICE else ():
                if count - len(parts[number]) < STEP_RETRIES:
                    break
                count, end = count - len(parts.pop(number)), number * ENTRIES_PER_SLICE
        found, pace = list[Entry](), Pace(self._turns)
        for number in sorted(parts):
            found += sorted(parts[number], key=offset_of)
            if pace.spend(len(parts[number])):
                await pace.rest()
        return found[:STEP_RETRIES]

    async def _slices(self) -> AsyncIterator[list[Entry]]:
        pace = Pace(self._turns)
        for entries in self._index.slices():
            yield entries
            if pace.spend(len(entries)):
                await pace.rest()

    async def _read(
        self, entries: Sequence[Entry], selection: JobSelection | None
    ) -> AsyncIterator[tuple[Offset, WaitingRetry | None]]:
        """The offset of each entry, which must ascend, and its retry if that is selected.
        Without a selection, all are selected, and their records have only their keys."""
        pace = Pace(self._turns)
        decode_cost = 0 if selection is None else RETRY_COST + len(selection.ranges or ()) // 10
        try:
            for entry, record, cost in self._scheduler.read_in_order(entries, selection is None):
                retry = record and WaitingRetry(entry, record)
                yield (
                    offset_of(entry),
                    retry if retry and (selection is None or _is_selected(retry, selection)) else None,
                )
                if pace.spend(cost + decode_cost):
                    await pace.rest()
        except (CorruptLog, OSError) as error:
            self._replica.read_failed(error)
            raise NotLeading(f"{self._scheduler.name} cannot be read: {error}") from error

    # Changing retries.

    async def _apply(self, action: RetryAction, retries: list[WaitingRetry], save: SaveRetries | None) -> int:
        """Return the number of retries that were still waiting. One that is due already needs no write to run."""
        if save is not None:  # one that is delivered meanwhile may get a second copy, but none is lost
            await save([each for each in retries if self._index.is_current(each.entry)])
        count, until = 0, self._clock.seconds() + WAIT_S
        while retries and action != "count":
            if not self._scheduler.alive or self._clock.seconds() > until:
                raise NotLeading(f"a delivery from {self._scheduler.name} has not ended")
            if reason := self._scheduler.write_refusal():
                raise TopicNotWritable(reason)
            pending = [each for each in retries if self._index.is_current(each.entry)]
            delivering = self._scheduler.in_delivery(each.entry for each in pending)
            free = [each for each in pending if each.entry not in delivering]
            if rows := self._rows(action, free):
                batch = build_batch(rows)
                await self._replica.append(batch, read_header(batch))  # rule 1
                await self._turns.next()  # the commit is reported in the middle of the drain
            count += len(free)
            if retries := [each for each in pending if each.entry in delivering]:  # the delivery may still be aborted
                await pause(self._clock, INTERVAL_S)
        return count + len(retries)

    def _rows(self, action: RetryAction, retries: list[WaitingRetry]) -> list[PlainRow]:
        now_ms = self._clock.wall_ms()
        if action == "discard":
            return [(each.record.key, None, (), now_ms) for each in retries]
        return [
            (each.record.key, each.record.value, brought_forward(each.record.headers, each.state, now_ms), now_ms)
            for each in retries
            if due_of(each.entry) > now_ms
        ]


async def ask_for_step(
    cluster: ClusterView, group: str, action: RetryAction, jobs: JobSelection, last: SteeringStep | None
) -> SteeringStep:
    """Ask the leader of a group's retries for the step after `last`. Any node can ask.

    :raises NebulaError: the step has failed, and can be repeated.
    """
    topic = cluster.state.topics.schedules_of(retry_topic(group))
    if topic is None or cluster.state.topics.retries_of(group) is None:
        return SteeringStep(0, 0, 0)
    start, end = (0, -1) if last is None else last[1:]
    raft_group = topic.partitions[0].group
    if jobs.key is None:
        return await cluster.ask_leader(raft_group, steer_retries, topic.name, action, jobs[:2], start, end)
    return await cluster.ask_leader(raft_group, steer_keyed_retries, topic.name, action, jobs, start, end)


def _is_selected(retry: WaitingRetry, selection: JobSelection) -> bool:
    """Whether a record is a selected retry. Any other schedule is never selected: the topic may be a user's own."""
    with suppress(InvalidBatch):
        state, schedule = retry.state, retry.schedule
        return schedule.rule is None and selection.has(JobId(*state[:3]), state.error, schedule.key)
    return False
