"""SharePartition: which records of a partition are out to members of one share group, and what came of them.
Its spans, and its limits."""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from functools import partial
from itertools import dropwhile, groupby, takewhile
from operator import itemgetter
from typing import NamedTuple

from nebula.model import NebulaError, Offset
from nebula.wire import errors

# Spans: records that lie side by side and are in the same state.


class RecordState(IntEnum):
    """A record's delivery state. The values are stored in the log."""

    AVAILABLE = 0
    ACQUIRED = 1
    """Out to a member. This is never stored."""
    ACKNOWLEDGED = 2
    ARCHIVING = 3
    """Given up. Its dead letter is yet to be written."""
    ARCHIVED = 4
    """Given up, or no record at all."""

    @property
    def settled(self) -> bool:
        """Whether the state is final."""
        return self in (RecordState.ACKNOWLEDGED, RecordState.ARCHIVED)


class AcknowledgeType(IntEnum):
    """A member's acknowledgement type for a record."""

    GAP = 0
    """There is no record at this offset."""
    ACCEPT = 1
    RELEASE = 2
    """Make the record available for redelivery."""
    REJECT = 3
    """Never deliver the record again."""
    RENEW = 4
    """The member needs more time."""


class ShareOutcome(StrEnum):
    """The outcomes of a share group's records, as counted in metrics."""

    ACQUIRED = "acquired"
    """Given to a member."""
    ACCEPTED = "accepted"
    RELEASED = "released"
    """Released by the member, or because it left."""
    REJECTED = "rejected"
    RENEWED = "renewed"
    EXPIRED = "expired"
    """The acquisition lock expired before the member acknowledged them."""
    GIVEN_UP = "given_up"
    """Rejected, or given out as often as they may be."""


OUTCOMES = {
    AcknowledgeType.ACCEPT: ShareOutcome.ACCEPTED, AcknowledgeType.RELEASE: ShareOutcome.RELEASED,
    AcknowledgeType.REJECT: ShareOutcome.REJECTED,
    AcknowledgeType.RENEW: ShareOutcome.RENEWED,
}  # fmt: skip


class RecordSpan(NamedTuple):
    """Records from `first` to before `end`."""

    first: Offset
    end: Offset
    state: RecordState
    deliveries: int = 0
    """How often they were given out. Settled with 0: they do not count against the limit of records that are out."""
    member: str = ""
    """The member that holds the records while they are acquired."""
    until: float = 0.0
    """The time at which the member's lock expires or, for records released with a delay,
    at which they become available."""

    def part(self, first: Offset, end: Offset) -> RecordSpan:
        """The part of the span between two offsets."""
        return RecordSpan(max(first, self.first), min(end, self.end), *self[2:])

    @property
    def size(self) -> int:
        return self.end - self.first

    @property
    def delayed(self) -> bool:
        """Were they given back with a delay that is not over?"""
        return self.until > 0 and self.state is RecordState.AVAILABLE


class OffsetRange(NamedTuple):
    """The offsets from `first` to before `end`."""

    first: Offset
    end: Offset


class Acquired(NamedTuple):
    """Records that were just given out, from `first` to before `end`."""

    first: Offset
    end: Offset
    deliveries: int


class StoredSpan(NamedTuple):
    """A span as it is stored."""

    first: Offset
    end: Offset
    state: int
    deliveries: int
    due_ms: int = 0
    """When their delay is over, in milliseconds since 1970; 0 if they have none."""


def joined(spans: Iterable[RecordSpan]) -> Iterator[RecordSpan]:
    """The same spans, as few as possible."""
    last: RecordSpan | None = None
    for span in spans:
        if last is not None and last.end == span.first and last[2:] == span[2:]:
            last = RecordSpan(last.first, *span[1:])
        else:
            if last is not None:
                yield last
            last = span
    if last is not None:
        yield last


NEVER = float("inf")
AVAILABLE, ACQUIRED, ACKNOWLEDGED, ARCHIVING, ARCHIVED = RecordState
"""Module-level aliases for the loops over thousands of spans per acknowledgement,
where attribute lookups would dominate."""
GIVEN_UP, _SETTLED = (ARCHIVING, ARCHIVED), (ACKNOWLEDGED, ARCHIVED)
_FIRST, _STATE = itemgetter(0), itemgetter(2)
_NEVER_DELIVERED = AVAILABLE, 0, "", 0.0
_ACCEPT_ALL = [AcknowledgeType.ACCEPT]
MAX_DELAY_MS = 24 * 3_600_000
"""The longest delay with which a record may be given back."""
ENDLESS: Offset = 1 << 63
MAX_WORKER_LOCKS = 20_000
"""The records that workers may hold beyond the default limit of locks. Each can add two spans to the stored state."""


class ShareRefused(NebulaError):
    """A request about a share partition that is refused; `kafka_code` says why."""

    def __init__(self, kafka_code: int, text: str = "") -> None:
        super().__init__(text or f"rejected with Kafka error code {kafka_code}")
        self.kafka_code = kafka_code


class MemberAcknowledgements(NamedTuple):
    """A member's acknowledgements of the records from `first` to `last`, inclusive."""

    first: Offset
    last: Offset
    kinds: Sequence[int]
    """The `AcknowledgeType` values: one for all records, or one for each."""
    delay_ms: int = 0
    """The time for which released records are withheld from all members."""
    not_started: bool = False
    """Whether the member has not looked at the records that it releases. This delivery then does not count."""
    interrupted: bool = False
    """With `not_started`: the records did start, and an orderly stop has interrupted them."""
    lock_lost: bool = False
    """Whether the member accepts these records although it may have lost their locks."""


@dataclass(slots=True)
class UncountedDeliveries:
    """The deliveries to workers that may have run a record, and do not count towards its limit. They are not stored
    (rule 4).
    """

    total: Counter[Offset] = field(default_factory=Counter)
    crashes: Counter[Offset] = field(default_factory=Counter)
    """Those of them that ended with the loss of a worker that may have run other records too."""
    crashed_alone: set[Offset] = field(default_factory=set)
    """The records of such crashes with which a worker was then lost that ran nothing else."""

    def trim(self, start: Offset) -> None:
        """Forget the records before an offset."""
        for offset in [each for each in self.total if each < start]:
            del self.total[offset], self.crashes[offset]
            self.crashed_alone.discard(offset)


@dataclass(slots=True)
class TermMemory:
    """The facts about a share partition that are not stored, and are kept until the leader's term ends."""

    state_id: tuple[int, int] | None = None
    """The epoch and creation time of the state that the facts are about."""
    uncounted: UncountedDeliveries = field(default_factory=UncountedDeliveries)
    earlier_end: Offset = 0
    """The end of the records that an earlier leader may have delivered."""
    withheld_until: float = 0.0
    """Until when those are withheld from workers."""
    last_used_at: float = 0.0


class Portion(NamedTuple):
    """The records that one response may deliver to a member: the available ones from `first` to before `end`."""

    first: Offset
    end: Offset = ENDLESS
    suspect: bool = False
    """Whether the records have failed repeatedly, so that few others are delivered with them."""
    last_try: bool = False
    """Whether this is a single record that is abandoned if it fails again. It must be delivered alone."""
    halvings: int = 0
    """The number of times that the batch size is halved, for suspect records before their last delivery."""
    last_try_at: Offset = ENDLESS

    def within(self, batch_end: Offset, count: int) -> tuple[Offset, int]:
        """Where it ends, and how many records it has at most,
        if it begins in a batch of `count` records that ends there.

        A few suspects in a large batch go with others of that batch, as in Kafka.
        """
        share = count >> self.halvings if self.halvings else 0
        return (min(batch_end, self.last_try_at), share) if share > self.end - self.first else (self.end, ENDLESS)


class SharePartition:
    """The state of one partition for one share group.
    Its spans cover all offsets from `start` to `end`, without gaps."""

    def __init__(
        self,
        start: Offset,
        stored: Iterable[StoredSpan] = (),
        outcomes: Counter[ShareOutcome] | None = None,
        now: float = 0.0,
        wall_ms: int = 0,
    ) -> None:
        """`outcomes`: counts records by what happens to them. `now` and `wall_ms` are one moment, by both clocks."""
        self.start = self.end = start
        """Everything before `start` is settled. Nothing from `end` on was given out yet."""
        self._spans: list[RecordSpan] = []
        self.outcomes = outcomes if outcomes is not None else Counter()
        self.version = 0
        """Rises whenever `stored` is something else."""
        self._renewed_end: Offset = 0
        """The end of the last record whose lock was renewed. Acquired records before it count as long jobs, as all of
        workers do.
        """
        self.uncounted = UncountedDeliveries()
        self._workers: dict[str, bool] = {}
        """For each member that is a worker (rule 6), whether it runs its record alone."""
        self._halves: dict[int, tuple[Offset, int]] = {}
        """By delivery count: the end of the span of suspect records that is being delivered in halves,
        and the size of a half."""
        for first, end, state, deliveries, due_ms in stored:
            if end > self.end:
                self._extend(first)
                until = now + min(due_ms - wall_ms, MAX_DELAY_MS) / 1000 if due_ms > wall_ms else 0.0
                self._spans.append(RecordSpan(max(first, self.end), end, RecordState(state), deliveries, "", until))
                self.end = end
        self._advance()

    def recall(self, uncounted: UncountedDeliveries) -> None:
        """Continue with the uncounted deliveries of an earlier instance. The stored state may end before their
        records.
        """
        self.uncounted = uncounted
        self._extend(max(uncounted.total, default=-1) + 1)

    @property
    def spans(self) -> Sequence[RecordSpan]:
        return self._spans

    @property
    def held(self) -> int:
        """The number of records between `start` and `end`, settled or not.
        Offsets without a record for the group do not count."""
        return sum(
            end - first
            for first, end, state, deliveries, _member, _until in self._spans
            if deliveries or (state is not ACKNOWLEDGED and state is not ARCHIVED)
        )

    def room(self, wanted: int, settings: ShareSettings) -> int:
        """How many of `wanted` records after `end` may be given out."""
        if self.end - self.start + wanted <= settings.most_out:  # usually, which saves a pass over the spans
            return wanted
        with_workers = sum(span.size for span in self._spans if span.member in self._workers)
        return max(0, min(wanted, settings.most_out + min(with_workers, settings.worker_locks) - self.held))

    @property
    def settled(self) -> int:
        """Offsets behind `start` for which nothing is to be done any more."""
        return sum(
            end - first
            for first, end, state, _deliveries, _member, _until in self._spans
            if state is ACKNOWLEDGED or state is ARCHIVED
        )

    @property
    def wake_at(self) -> float:
        """When the next record is taken from its member."""
        return min((span.until for span in self._spans if span.state is RecordState.ACQUIRED), default=NEVER)

    @property
    def out(self) -> int:
        """How many records members have now."""
        return sum(span.size for span in self._spans if span.state is RecordState.ACQUIRED)

    @property
    def quiet(self) -> bool:
        """Whether no records are acquired."""
        return all(span.state is not RecordState.ACQUIRED for span in self._spans)

    def stored(self, now: float = 0.0, wall_ms: int = 0) -> list[StoredSpan]:
        """The state that must survive a leader change.
        Acquired records are stored as if they had not been delivered."""
        rows = []
        for first, end, state, deliveries, _member, until in self._spans:
            if state is ACQUIRED:
                state, deliveries, until = AVAILABLE, deliveries - 1, 0.0
            if deliveries or state is not AVAILABLE:
                due_ms = wall_ms + round((until - now) * 1000) if until else 0
                rows.append(StoredSpan(first, end, int(state), deliveries, due_ms))
        return rows

    # ── giving out ──────────────────────────────────────────────────────────────────────────────────────────────────

    def next_offset(self, settings: ShareSettings) -> Offset | None:
        """The first record that a member may get; `end` if it was never given out. None: as many are out as may be."""
        if (first := self.next_new(1, settings)) is not None:
            return first
        found = next(self._free(), None)
        return found.first if found is not None else self.end if self.room(1, settings) else None

    def next_new(self, count: int, settings: ShareSettings) -> Offset | None:
        """The first of the next `count` records, if none of them has been delivered before,
        and the limit of locks allows all."""
        spans = self._spans
        if self.end - self.start + count > settings.most_out or self.uncounted.crashes:
            return None
        if spans and spans[-1][2:] == _NEVER_DELIVERED:  # the rest of a batch
            return None if AVAILABLE in map(_STATE, spans[:-1]) else spans[-1].first
        return None if AVAILABLE in map(_STATE, spans) else self.end

    def acquire_new(self, member: str, end: Offset, batch_end: Offset, until: float) -> None:
        """Acquire the records from `next_new` on. `batch_end` is the end of the last one's batch."""
        spans, first, batch_end = self._spans, self.end, max(batch_end, self.end)
        if spans and spans[-1].state is AVAILABLE:
            first = spans.pop().first
        spans.append(RecordSpan(first, end, ACQUIRED, 1, member, until))
        if end < batch_end:
            spans.append(RecordSpan(end, batch_end, AVAILABLE))
        self.end = batch_end
        self.outcomes[ShareOutcome.ACQUIRED] += end - first

    def _free(self) -> Iterator[RecordSpan]:
        return (span for span in self._spans if span.state is AVAILABLE and not span.until)

    def _isolated(self, spans: Iterable[RecordSpan], often: int, last: int, only_crashed: bool) -> Iterator[RecordSpan]:
        """A copy of `spans` in which each suspect record that was in a crash appears as a last attempt."""
        crashes = self.uncounted.crashes
        crashed = sorted(crashes)
        for span in spans:
            at, others = span.first, span._replace(deliveries=often - 1) if only_crashed else span
            for offset in crashed[bisect_left(crashed, at) : bisect_left(crashed, span.end)]:
                if often - crashes[offset] <= span.deliveries <= last:
                    if at < offset:
                        yield others.part(at, offset)
                    yield RecordSpan(offset, at := offset + 1, AVAILABLE, last)
            if at < span.end:
                yield others.part(at, span.end)

    def portion(
        self, settings: ShareSettings, skips_last_tries: bool = False, only_crashed: bool = False
    ) -> Portion | None:
        """The next records that may go out together. None: as many are out as may be.

        A record that kills its member takes all with it that the member has. So from half of their deliveries on,
        records go out in halves, and the last time each alone: then only the deadly one is given up.
        With `only_crashed`, a record that was in no crash is never suspect (rule 7).
        """
        last = settings.deliveries - 1
        often, free = min(last, max(2, (settings.deliveries + 1) // 2)), self._free()
        if self.uncounted.crashes or only_crashed:
            free = self._isolated(free, often, last, only_crashed)
        if skips_last_tries:
            free = dropwhile(lambda span: span.deliveries == last, free)
        span = next(free, None)
        if span is None:
            return Portion(self.end) if self.room(1, settings) else None
        if span.deliveries < often:
            return Portion(span.first, next((each.first for each in free if each.deliveries >= often), ENDLESS))
        if span.deliveries > last:  # the limit was lowered, and `acquire` gives them up
            return Portion(span.first, span.end)
        if span.deliveries == last:
            return Portion(span.first, span.first + 1, suspect=True, last_try=True)
        end, half = self._halves.get(span.deliveries, (0, 0))
        if span.end != end:
            end, half = self._halves[span.deliveries] = span.end, max(1, span.size // 2)
        last_try_at = next((each.first for each in free if each.deliveries >= last), ENDLESS)
        return Portion(span.first, min(end, span.first + half), True, False, span.deliveries - often + 1, last_try_at)

    def available(self, below: Offset, settings: ShareSettings) -> list[OffsetRange]:
        """Where the records before an offset lie that a member may get, in order."""
        found = [OffsetRange(span.first, span.end) for span in self._free()]
        if self.room(1, settings):
            found.append(OffsetRange(self.end, below))
        return [OffsetRange(first, min(end, below)) for first, end in found if first < below]

    def acquire(
        self, member: str, first: Offset, end: Offset, limit: int, now: float, settings: ShareSettings
    ) -> list[Acquired]:
        """Acquire up to `limit` available records between two offsets for a member."""
        if first == self.end < end and limit > 0:
            return [self._acquire_last(member, end, limit, now + settings.lock_s)]
        self._extend(end)
        found: list[Acquired] = []
        for span in self._between(first, end):
            if span.state is not RecordState.AVAILABLE or span.until or limit <= 0:
                continue
            if span.deliveries >= settings.deliveries:
                self._set(span, lambda part: _given_up(part, settings))
                self.version += 1
                continue
            taken = span.part(span.first, span.first + limit)
            limit -= taken.size
            self.outcomes[ShareOutcome.ACQUIRED] += taken.size
            found.append(Acquired(taken.first, taken.end, taken.deliveries + 1))
            until = now + settings.lock_s
            self._set(
                taken, lambda part: RecordSpan(part.first, part.end, ACQUIRED, part.deliveries + 1, member, until)
            )
        self._advance()
        return found

    def _acquire_last(self, member: str, end: Offset, limit: int, until: float) -> Acquired:
        """Acquire records that follow all spans, as nearly all do. That needs no search and splits no span."""
        taken = Acquired(self.end, min(end, self.end + limit), 1)
        self._spans[-1:] = joined([*self._spans[-1:], RecordSpan(taken.first, taken.end, ACQUIRED, 1, member, until)])
        self.outcomes[ShareOutcome.ACQUIRED] += taken.end - taken.first
        self.end = taken.end
        self._extend(end)
        return taken

    def note_worker(self, member: str, alone: bool) -> None:
        """Note that a worker has just acquired records (rule 6). `alone`: it runs nothing beside this one record."""
        self._workers[member] = alone
        self._renewed_end = self.end

    def skip(self, first: Offset, end: Offset) -> None:
        """Skip a range without deliverable records, because compaction has removed them or their
        transaction was aborted."""
        self._extend(end)
        for span in self._between(first, end):
            if span.state is RecordState.AVAILABLE:
                self._set(span, lambda part: RecordSpan(part.first, part.end, RecordState.ARCHIVED))
                self.version += 1
        self._advance()

    # ── what comes of them ──────────────────────────────────────────────────────────────────────────────────────────

    def answer(self, member: str, rows: Sequence[MemberAcknowledgements], now: float, settings: ShareSettings) -> bool:
        """Apply a member's acknowledgements, all or none. Offsets before `start` are already settled.

        Returns whether more records may be available now.

        :raises ShareRefused: this member has not acquired the records, or the request is invalid.
        """
        was_full = self.end - self.start >= settings.most_out
        is_accepted = len(rows) == 1 and self._accept_span(member, rows[0])
        if not is_accepted:
            self._answer_all(member, rows, now, settings)
        self._advance()
        if self.start < self._renewed_end and self.end - self.start >= settings.most_out:
            self._pass_long_jobs()
        return was_full or not is_accepted

    def _accept_span(self, member: str, row: MemberAcknowledgements) -> bool:
        """Apply an acknowledgement if it accepts exactly one of the member's spans, as nearly all do."""
        spans, first, end = self._spans, row.first, row.last + 1
        low = bisect_right(spans, first, key=_FIRST) - 1
        if low < 0 or row.kinds != _ACCEPT_ALL or row.delay_ms or row.lock_lost:
            return False
        span, high = spans[low], low + 1
        if span[:3] != (first, end, ACQUIRED) or span.member != member:
            return False
        accepted = ACKNOWLEDGED, span.deliveries, "", 0.0
        self.outcomes[ShareOutcome.ACCEPTED] += end - first
        if low and spans[low - 1][2:] == accepted:
            low, first = low - 1, spans[low - 1].first
        if high < len(spans) and spans[high][2:] == accepted:
            high, end = high + 1, spans[high].end
        spans[low:high] = [RecordSpan(first, end, *accepted)]
        self.version += 1
        return True

    def _answer_all(
        self, member: str, rows: Iterable[MemberAcknowledgements], now: float, settings: ShareSettings
    ) -> None:
        before, outcomes = (self.start, list(self._spans), self.version), dict(self.outcomes)
        try:
            for row in rows:
                self._answer(member, row, now, settings)
        except ShareRefused:
            self.start, self._spans, self.version = before
            self.outcomes.clear()
            self.outcomes.update(outcomes)
            raise

    def _answer(self, member: str, row: MemberAcknowledgements, now: float, settings: ShareSettings) -> None:
        size = row.last + 1 - row.first
        if size <= 0 or len(row.kinds) not in (1, size):
            text = (
                f"{len(row.kinds)} acknowledge types for the records {row.first} to {row.last}; "
                "there must be one in total, or one per "
                "record."
            )
            raise ShareRefused(errors.INVALID_REQUEST, text)
        if row.lock_lost:
            self._accept_late(member, row.first, row.last + 1)
            return
        if row.last >= self.end:
            text = f"The record {row.last} has not been delivered yet. The next offset to deliver is {self.end}."
            raise ShareRefused(errors.INVALID_REQUEST, text)
        if not 0 <= row.delay_ms <= MAX_DELAY_MS:
            raise ShareRefused(
                errors.INVALID_REQUEST, f"The delay must be between 0 and {MAX_DELAY_MS} ms, not {row.delay_ms}."
            )
        due = now + row.delay_ms / 1000 if row.delay_ms else 0.0
        runs = (
            [(row.kinds[0], size)]
            if len(row.kinds) == 1
            else [(kind, len([*same])) for kind, same in groupby(row.kinds)]
        )
        at = row.first
        for kind, count in runs:
            if not 0 <= kind < len(AcknowledgeType):
                text = (
                    f"{kind} is not a valid acknowledge type. Valid types: "
                    f"{', '.join(f'{each.value} {each.name}' for each in AcknowledgeType)}."
                )
                raise ShareRefused(errors.INVALID_REQUEST, text)
            for span in self._between(at, at + count):
                if kind == AcknowledgeType.RENEW and not settings.renews:
                    text = "The group has share.renew.acknowledge.enable=false."
                    raise ShareRefused(errors.INVALID_RECORD_STATE, text)
                if span.state is ACKNOWLEDGED and member in self._workers:
                    continue  # another worker has finished it late
                if span.state is not RecordState.ACQUIRED or span.member != member:
                    text = (
                        f"The records {span.first} to {span.end - 1} are not acquired by this member, or their locks "
                        "have expired."
                    )
                    raise ShareRefused(errors.INVALID_RECORD_STATE, text)
                if kind == AcknowledgeType.RENEW:
                    self._renewed_end = max(self._renewed_end, span.end)
                unseen = row.not_started and kind == AcknowledgeType.RELEASE
                self._set(span, _undelivered if unseen else partial(_answered, kind, now, due, settings))
                if unseen and row.interrupted:
                    self.uncounted.total.update(range(span.first, span.end))
                if kind != AcknowledgeType.GAP:
                    self.outcomes[OUTCOMES[AcknowledgeType(kind)]] += span.size
                self.version += kind != AcknowledgeType.RENEW
            at += count

    def _accept_late(self, member: str, first: Offset, end: Offset) -> None:
        """Accept those of the records that are available, or with a worker. The caller has checked that they exist."""
        self._extend(end)
        for span in self._between(first, end):
            if span.state is AVAILABLE or span.member == member or span.member in self._workers:
                self._set(span, lambda part: RecordSpan(part.first, part.end, ACKNOWLEDGED, max(1, part.deliveries)))
                self.outcomes[ShareOutcome.ACCEPTED] += span.size
                self.version += 1

    def release(self, member: str, settings: ShareSettings) -> bool:
        """Release the records of a member that has left. Returns whether it had any."""
        found = self._take_back(lambda span: span.member == member, ShareOutcome.RELEASED, settings)
        self._workers.pop(member, None)
        return found

    def expire(self, now: float, settings: ShareSettings) -> bool:
        """Take back what members have had for too long, and end the delays that are over.
        Returns whether there was any."""
        self.uncounted.trim(self.start)
        due = [span for span in self._spans if 0 < span.until <= now and span.state is AVAILABLE]
        for span in due:
            self._set(span, lambda part: part._replace(until=0.0))
        return self._take_back(lambda span: span.until <= now, ShareOutcome.EXPIRED, settings) or bool(due)

    def _take_back(self, chosen: Callable[[RecordSpan], bool], why: ShareOutcome, settings: ShareSettings) -> bool:
        found = [span for span in self._spans if span.state is RecordState.ACQUIRED and chosen(span)]
        for span in found:
            self._set(span, partial(self._lost, settings))
            self.outcomes[why] += span.size
        self.version += len(found)
        self._advance()
        return bool(found)

    def _lost(self, settings: ShareSettings, span: RecordSpan) -> RecordSpan:
        """An acquired span after its member has left, or has let the lock expire (rule 6)."""
        alone = self._workers.get(span.member)
        if alone is False:
            self.uncounted.total.update(range(span.first, span.end))
            self.uncounted.crashes.update(range(span.first, span.end))
            return _undelivered(span)
        if alone and (crashes := self.uncounted.crashes[span.first]):
            if span.first in self.uncounted.crashed_alone and span.deliveries + crashes >= settings.deliveries:
                return _given_up(span._replace(deliveries=span.deliveries + crashes), settings)
            self.uncounted.crashed_alone.add(span.first)
        return _released(span, settings)

    def trim(self, log_start: Offset) -> bool:
        """Drop the records before `log_start`, which were deleted. Return whether anything changed."""
        if log_start <= self.start:
            return False
        self._extend(log_start)
        self._spans = [span.part(log_start, span.end) for span in self._spans if span.end > log_start]
        self.start = log_start
        self.version += 1
        self._advance()
        return True

    # ── dead letters ────────────────────────────────────────────────────────────────────────────────────────────────

    def letters(self) -> list[RecordSpan]:
        """Records that were given up, and whose dead letters are yet to be written."""
        return [span for span in self._spans if span.state is RecordState.ARCHIVING]

    def buried(self, letter: RecordSpan) -> None:
        """The dead letters of these records are written, or the group no longer wants any."""
        for span in self._between(letter.first, letter.end):
            if span.state is RecordState.ARCHIVING:
                self._set(span, lambda part: part._replace(state=RecordState.ARCHIVED))
                self.version += 1
        self._advance()

    # ── spans ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _extend(self, end: Offset) -> None:
        """Cover the offsets up to `end`, too."""
        if end > self.end:
            self._spans.append(RecordSpan(self.end, end, RecordState.AVAILABLE))
            self.end = end

    def _index(self, offset: Offset) -> int:
        return bisect_right(self._spans, offset, key=_FIRST) - 1

    def _between(self, first: Offset, end: Offset) -> list[RecordSpan]:
        """The spans, or their parts, between two offsets."""
        low, high = max(first, self.start), min(end, self.end)
        if low >= high:
            return []
        return [span.part(low, high) for span in self._spans[self._index(low) : self._index(high - 1) + 1]]

    def _set(self, part: RecordSpan, change: Callable[[RecordSpan], RecordSpan]) -> None:
        """Change a part of one span."""
        at, changed = self._index(part.first), change(part)
        whole = self._spans[at]
        if changed.deliveries and changed.state in GIVEN_UP and part.state not in GIVEN_UP:
            self.outcomes[ShareOutcome.GIVEN_UP] += part.size
        before = [whole.part(whole.first, part.first)] if whole.first < part.first else []
        after = [whole.part(part.end, whole.end)] if part.end < whole.end else []
        low = max(0, at - 1)
        around = [*self._spans[low:at], *before, changed, *after, *self._spans[at + 1 : at + 2]]
        self._spans[low : at + 2] = joined(around)

    def _advance(self) -> None:
        """Advance `start` past the settled records, whose state is no longer needed."""
        count = 0
        while count < len(self._spans) and self._spans[count].state in _SETTLED:
            count += 1
        if count:
            self.start = self._spans[count - 1].end
            del self._spans[:count]
        if self._spans and self._spans[0].state is AVAILABLE and self._spans[0].until:
            self._pass_delayed()

    def _pass_delayed(self) -> None:
        """Stop counting settled records that follow delayed ones as `held`.
        Otherwise one delay would block the whole partition."""
        front = list(takewhile(lambda span: span.delayed or span.state.settled, self._spans))
        if any(span.deliveries and not span.until for span in front):
            passed = (span if span.until else RecordSpan(span.first, span.end, ACKNOWLEDGED) for span in front)
            self._spans[: len(front)] = joined(passed)

    def _pass_long_jobs(self) -> None:
        """Stop counting settled records that follow long jobs as `held`, and join their spans.
        Otherwise one long job would block the whole partition."""

        def is_passed(span: RecordSpan) -> bool:
            return (
                span.state.settled or span.delayed or (span.state is not ARCHIVING and span.first < self._renewed_end)
            )

        front = list(takewhile(is_passed, self._spans))
        passed = [RecordSpan(span.first, span.end, ACKNOWLEDGED) if span.state in _SETTLED else span for span in front]
        if passed != front:
            self._spans[: len(front)] = joined(passed)
            self.version += 1


def _given_up(span: RecordSpan, settings: ShareSettings) -> RecordSpan:
    state = RecordState.ARCHIVING if settings.letters_to else RecordState.ARCHIVED
    return RecordSpan(span.first, span.end, state, span.deliveries)


def _released(span: RecordSpan, settings: ShareSettings, due: float = 0.0) -> RecordSpan:
    if span.deliveries >= settings.deliveries:
        return _given_up(span, settings)
    return RecordSpan(span.first, span.end, RecordState.AVAILABLE, span.deliveries, "", due)


def _undelivered(span: RecordSpan) -> RecordSpan:
    """The span as it was before it was acquired."""
    return RecordSpan(span.first, span.end, AVAILABLE, span.deliveries - 1)


def _answered(kind: int, now: float, due: float, settings: ShareSettings, span: RecordSpan) -> RecordSpan:
    """Apply an acknowledgement to a span of acquired records."""
    if kind == AcknowledgeType.ACCEPT:
        return RecordSpan(span.first, span.end, ACKNOWLEDGED, span.deliveries)
    if kind == AcknowledgeType.RELEASE:
        return _released(span, settings, due)
    if kind == AcknowledgeType.REJECT:
        return _given_up(span, settings)
    if kind == AcknowledgeType.RENEW:
        return span._replace(until=now + settings.lock_s)
    return RecordSpan(span.first, span.end, ARCHIVED)


LATEST, EARLIEST, BY_DURATION = "latest", "earliest", "by_duration:"
READ_COMMITTED = "read_committed"
_DURATION = re.compile(r"P(?:(\d+)D)?(?:T(?=\d)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+)(?:\.(\d{1,3})\d*)?S)?)?", re.IGNORECASE)
"""An ISO 8601 duration as Java parses it, without signs."""


def duration_ms(text: str) -> int:
    """An ISO 8601 duration, such as ``PT12H``, in milliseconds. :raises ValueError: it is none."""
    found = _DURATION.fullmatch(text)
    if found is None or not any(found.groups()):
        raise ValueError(f"{text!r} is not a duration such as PT30M, PT12H or P7D")
    days, hours, minutes, seconds, fraction = found.groups()
    whole = ((int(days or 0) * 24 + int(hours or 0)) * 60 + int(minutes or 0)) * 60 + int(seconds or 0)
    return whole * 1000 + int((fraction or "").ljust(3, "0"))


class ShareSettings(NamedTuple):
    """The limits of one share group.

    The names are Kafka's settings of brokers and configs of groups.
    """

    lock_s: float = 30.0
    """share.record.lock.duration.ms: how long a member may take for a record."""
    deliveries: int = 5
    """share.delivery.count.limit: a record that came so often is archived in the end."""
    most_out: int = 2_000
    """share.partition.max.record.locks: records of one partition that may be out or unsettled behind the first one."""
    reset: str = LATEST
    """share.auto.offset.reset: where a group without a state begins:
    `latest`, `earliest`, or `by_duration:` and an ISO 8601 duration."""
    isolation: str = "read_uncommitted"
    """share.isolation.level"""
    renews: bool = True
    """share.renew.acknowledge.enable: may members ask for more time?"""
    letters_to: str = ""
    """errors.deadletterqueue.topic.name: the dead letter topic; empty for none."""
    letters_copy: bool = False
    """errors.deadletterqueue.copy.record.enable: with key, value and headers?"""
    worker_locks: int = MAX_WORKER_LOCKS
    """The records that workers may hold beyond `most_out`; none if that is configured."""
    long_lock_s: float = 0.0
    """The lock duration for members whose jobs can block them; 0 if it is `lock_s` too."""

    def for_member(self, may_block: bool) -> ShareSettings:
        """The settings with the lock duration of one member."""
        return self._replace(lock_s=self.long_lock_s) if may_block and self.long_lock_s else self

    @property
    def committed_only(self) -> bool:
        """Whether records of open and aborted transactions are withheld from members."""
        return self.isolation == READ_COMMITTED
