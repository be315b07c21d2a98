"""The state machine of a share partition: acquisitions, acknowledgements and expired locks."""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, dropwhile, islice, takewhile
from operator import itemgetter

from nebula.cluster.shares.acknowledgements import (
    MAX_DELAY_MS,
    OUTCOMES,
    AcknowledgementBatch,
    AcknowledgeType,
    ShareOutcome,
)
from nebula.cluster.shares.positions import KeyPositions
from nebula.cluster.shares.settings import MAX_WORKER_LOCKS, ShareSettings
from nebula.cluster.shares.spans import (
    ACKNOWLEDGED,
    ACQUIRED,
    ARCHIVED,
    ARCHIVING,
    AVAILABLE,
    GIVEN_UP_STATES,
    PASSED,
    TERMINAL_STATES,
    UNBOUNDED,
    Acquired,
    DeliveryRange,
    OffsetRange,
    RecordSpan,
    RecordState,
    StoredSpan,
    merge_adjacent,
)
from nebula.cluster.shares.volatile import UncountedDeliveries
from nebula.model import NebulaError, Offset
from nebula.wire import errors

NEVER = float("inf")
MANY_SPANS = 100
"""The number of spans from which it is faster to find the last delivered one than to examine all."""
_FIRST, _STATE, _DELIVERY_COUNT = itemgetter(0), itemgetter(2), itemgetter(3)
_new_tuple, _CODES = tuple.__new__, tuple(map(int, RecordState))
"""Faster than the constructors of a named tuple and of an integer, for the loop over all spans of each write."""
_NEVER_DELIVERED = AVAILABLE, 0, "", 0.0
_ACCEPT_ALL = [AcknowledgeType.ACCEPT]


class ShareRefused(NebulaError):
    """A request about a share partition that is refused; `kafka_code` says why."""

    def __init__(self, kafka_code: int, text: str = "") -> None:
        super().__init__(text or f"rejected with Kafka error code {kafka_code}")
        self.kafka_code = kafka_code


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
        """Load a stored state. `now` and `wall_ms` are the same moment on the monotonic clock and the wall clock.

        :param outcomes: the counter to which the records' outcomes are added.
        """
        self.start = self.end = start
        """The start and end offsets. All records before `start` are complete, and none from `end` on was delivered."""
        self._spans: list[RecordSpan] = []
        self.outcomes = outcomes if outcomes is not None else Counter()
        self.version = 0
        """Increases whenever the state must be stored again."""
        self._renewed_end: Offset = 0
        """The end of the last record that was renewed, or acquired by a worker. Earlier ones may be long jobs."""
        self.uncounted = UncountedDeliveries()
        self._workers: dict[str, bool] = {}
        """For each member that is a worker (rule 6), whether it runs its record alone."""
        self._halves: dict[int, tuple[Offset, int]] = {}
        """By delivery count: the end of the span of suspect records that is being delivered in halves,
        and the size of a half."""
        self.keys = KeyPositions()
        for first, end, state, delivery_count, due_ms in self.keys.load(stored):
            if end > self.end:
                self._extend(first)
                until = now + min(due_ms - wall_ms, MAX_DELAY_MS) / 1000 if due_ms > wall_ms else 0.0
                self._spans.append(RecordSpan(max(first, self.end), end, RecordState(state), delivery_count, "", until))
                self.end = end
        self.advance_start()

    def mark_dirty(self) -> None:
        """Require the state to be stored again, although it has not changed."""
        self.version += 1

    def restore_uncounted(self, uncounted: UncountedDeliveries) -> None:
        """Continue with the uncounted deliveries of an earlier instance. The stored state may end before their
        records.
        """
        self.uncounted = uncounted
        self._extend(max(uncounted.total, default=-1) + 1)

    @property
    def spans(self) -> Sequence[RecordSpan]:
        return self._spans

    @property
    def in_flight_count(self) -> int:
        """The number of records between `start` and `end` that count against `max_record_locks`."""
        return sum(
            end - first
            for first, end, state, delivery_count, _member, _until in self._spans
            if delivery_count or (state is not ACKNOWLEDGED and state is not ARCHIVED and state is not PASSED)
        )

    def acquirable_count(self, wanted: int, settings: ShareSettings) -> int:
        """The number of records after `end`, up to `wanted`, that the limit of record locks allows."""
        if self.end - self.start + wanted <= settings.max_record_locks:  # usually, which saves a pass over the spans
            return wanted
        return max(0, min(wanted, self.lock_limit(self._spans, settings) - self.in_flight_count))

    def lock_limit(self, spans: Iterable[RecordSpan], settings: ShareSettings) -> int:
        """The limit of record locks, which those of workers raise. `spans` must include the acquired ones."""
        with_workers = sum(span.size for span in spans if span.member in self._workers)
        return settings.max_record_locks + min(with_workers, settings.extra_worker_locks)

    @property
    def delivery_complete_count(self) -> int:
        """The number of offsets after `start` that are acknowledged or archived."""
        return sum(
            end - first
            for first, end, state, _count, _member, _until in self._spans
            if state is ACKNOWLEDGED or state is ARCHIVED or state is PASSED
        ) - self.keys.count_waiting(self._spans)

    @property
    def next_lock_expiry(self) -> float:
        """The time at which the next acquisition lock expires."""
        return min((span.until for span in self._spans if span.state is RecordState.ACQUIRED), default=NEVER)

    @property
    def acquired_count(self) -> int:
        """The number of records that members hold."""
        return sum(span.size for span in self._spans if span.state is RecordState.ACQUIRED)

    @property
    def is_quiescent(self) -> bool:
        """Whether no records are acquired."""
        return all(span.state is not RecordState.ACQUIRED for span in self._spans)

    def stored_spans(self, now: float = 0.0, wall_ms: int = 0, is_paged: bool = False) -> list[StoredSpan]:
        """The state that must survive a leader change, without the positions of keys if they are stored in pages.
        Acquired records are stored as if they had not been delivered."""
        rows = []
        for first, end, state, delivery_count, _member, until in self._spans:
            if state is ACQUIRED:
                state, delivery_count, until = AVAILABLE, delivery_count - 1, 0.0
            if delivery_count or state is not AVAILABLE:
                due_ms = wall_ms + round((until - now) * 1000) if until else 0
                rows.append(_new_tuple(StoredSpan, (first, end, _CODES[state], delivery_count, due_ms)))
        if self.keys.is_in_use:
            self.keys.store(rows, self.start, is_paged)
        return rows

    # ── acquisition ───────────────────────────────────────────────────────────────────────────────────────────────────

    def next_offset(self, settings: ShareSettings) -> Offset | None:
        """The first offset that a member may acquire; None if the limit of record locks is reached."""
        if (first := self.next_undelivered(1, settings)) is not None:
            return first
        found = next(self._deliverable(), None)
        if found is not None:
            return found.first
        return self.end if self.acquirable_count(1, settings) else None

    def next_undelivered(self, count: int, settings: ShareSettings) -> Offset | None:
        """The first of the next `count` records, if none of them has been delivered before,
        and the limit of locks allows all."""
        spans = self._spans
        if self.end - self.start + count > settings.max_record_locks or self.uncounted.crashes:
            return None
        if spans and spans[-1][2:] == _NEVER_DELIVERED:  # the rest of a batch
            return None if AVAILABLE in map(_STATE, spans[:-1]) else spans[-1].first
        return None if AVAILABLE in map(_STATE, spans) else self.end

    def acquire_undelivered(self, member: str, end: Offset, batch_end: Offset, until: float) -> None:
        """Acquire the records from `next_undelivered` on. `batch_end` is the end of the last one's batch."""
        spans, first = self._spans, self.end
        batch_end = max(batch_end, self.end)
        if spans and spans[-1].state is AVAILABLE:
            first = spans.pop().first
        spans.append(RecordSpan(first, end, ACQUIRED, 1, member, until))
        if end < batch_end:
            spans.append(RecordSpan(end, batch_end, AVAILABLE))
        self.end = batch_end
        self.outcomes[ShareOutcome.ACQUIRED] += end - first

    def first_deliverable(self) -> Offset:
        """The first offset that is available and not delayed, whatever the limit of record locks."""
        return next((span.first for span in self._deliverable()), self.end)

    def _deliverable(self, first: int = 0, end: int | None = None) -> Iterator[RecordSpan]:
        """The available spans that are not delayed, between two indexes."""
        return (span for span in islice(self._spans, first, end) if span.state is AVAILABLE and not span.until)

    def _delivered_span_count(self) -> int:
        """The number of spans up to the last one that has been delivered. After a discard, thousands can follow."""
        return bytes(map(bool, map(_DELIVERY_COUNT, self._spans))).rfind(1) + 1

    def next_delivery(
        self, settings: ShareSettings, skips_last_attempts: bool = False, only_crashed: bool = False
    ) -> DeliveryRange | None:
        """The next records that may be delivered together; None if the limit of record locks is reached.

        A record that crashes its member fails all records that the member holds. So records are *suspect* once they
        have used half of their deliveries. Each further delivery has half as many of them, and the last has only one.
        With `only_crashed`, a record that was in no crash is never suspect (rule 7).
        """
        spans = self._deliverable()
        if len(self._spans) > MANY_SPANS and not self.uncounted.crashes:  # one that is new stands for all later ones
            count = self._delivered_span_count()
            spans = chain(self._deliverable(0, count), islice(self._deliverable(count), 1))
        return self._delivery(spans, settings, skips_last_attempts, only_crashed) or (
            DeliveryRange(self.end) if self.acquirable_count(1, settings) else None
        )

    def delivery_of(self, offset: Offset, settings: ShareSettings, only_crashed: bool) -> DeliveryRange:
        """Like `next_delivery`, for one available record."""
        span = self.span_at(offset).part(offset, offset + 1)
        return self._delivery(iter([span]), settings, False, only_crashed) or DeliveryRange(offset)

    def _delivery(
        self, spans: Iterator[RecordSpan], settings: ShareSettings, skips_last_attempts: bool, only_crashed: bool
    ) -> DeliveryRange | None:
        """The first records of these spans that may be delivered together."""
        # Both thresholds are numbers of earlier deliveries.
        last_attempt = settings.delivery_count_limit - 1
        suspect_from = min(last_attempt, max(2, (settings.delivery_count_limit + 1) // 2))

        if self.uncounted.crashes or only_crashed:
            spans = _isolate_crashed(spans, self.uncounted.crashes, suspect_from, last_attempt, only_crashed)
        if skips_last_attempts:
            spans = dropwhile(lambda span: span.delivery_count == last_attempt, spans)

        span = next(spans, None)
        if span is None:
            return None
        if span.delivery_count < suspect_from:
            return DeliveryRange(span.first, _first_delivered(spans, at_least=suspect_from))
        if span.delivery_count > last_attempt:  # the limit was lowered, and `acquire` gives them up
            return DeliveryRange(span.first, span.end)
        if span.delivery_count == last_attempt:
            return DeliveryRange(span.first, span.first + 1, suspect=True, last_attempt=True)
        return DeliveryRange(
            span.first,
            self._end_of_half(span),
            suspect=True,
            halvings=span.delivery_count - suspect_from + 1,
            last_attempt_at=_first_delivered(spans, at_least=last_attempt),
        )

    def _end_of_half(self, span: RecordSpan) -> Offset:
        """The end of a suspect span's next half. The size is remembered, so that the rest is not halved again."""
        end, size = self._halves.get(span.delivery_count, (0, 0))
        if span.end != end:
            size = max(1, span.size // 2)
            self._halves[span.delivery_count] = span.end, size
        return min(span.end, span.first + size)

    def available(self, below: Offset, settings: ShareSettings) -> list[OffsetRange]:
        """The ranges before `below` that a member may acquire, in order."""
        found = [OffsetRange(span.first, span.end) for span in self._deliverable()]
        if self.acquirable_count(1, settings):
            found.append(OffsetRange(self.end, below))
        return [OffsetRange(first, min(end, below)) for first, end in found if first < below]

    def acquire(
        self, member: str, first: Offset, end: Offset, limit: int, now: float, settings: ShareSettings
    ) -> list[Acquired]:
        """Acquire up to `limit` available records between two offsets for a member."""
        if first == self.end < end and limit > 0:
            return [self._acquire_at_end(member, end, limit, now + settings.lock_s)]
        self._extend(end)
        found: list[Acquired] = []
        for span in self._between(first, end):
            if limit <= 0:
                break
            if span.state is not RecordState.AVAILABLE or span.until:
                continue
            if span.delivery_count >= settings.delivery_count_limit:
                self._update(span, lambda part: _given_up(part, settings))
                self.version += 1
                continue
            taken = span.part(span.first, span.first + limit)
            limit -= taken.size
            self.outcomes[ShareOutcome.ACQUIRED] += taken.size
            found.append(Acquired(taken.first, taken.end, taken.delivery_count + 1))
            until = now + settings.lock_s
            self._update(
                taken, lambda part: RecordSpan(part.first, part.end, ACQUIRED, part.delivery_count + 1, member, until)
            )
        self.advance_start()
        return found

    def _acquire_at_end(self, member: str, end: Offset, limit: int, until: float) -> Acquired:
        """Acquire records that follow all spans, as nearly all do. That needs no search and splits no span."""
        taken = Acquired(self.end, min(end, self.end + limit), 1)
        self._spans[-1:] = merge_adjacent(
            [*self._spans[-1:], RecordSpan(taken.first, taken.end, ACQUIRED, 1, member, until)]
        )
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
                self._update(span, lambda part: RecordSpan(part.first, part.end, RecordState.ARCHIVED))
                self.version += 1
        self.advance_start()

    # ── acknowledgements and expired locks ────────────────────────────────────────────────────────────────────────────

    def acknowledge(
        self, member: str, batches: Sequence[AcknowledgementBatch], now: float, settings: ShareSettings
    ) -> bool:
        """Apply a member's acknowledgements, all or none. Offsets before `start` are ignored.

        Returns whether more records may be available now.

        :raises ShareRefused: this member has not acquired the records, or the request is invalid.
        """
        was_full = self.end - self.start >= settings.max_record_locks
        is_accepted = len(batches) == 1 and self._accept_span(member, batches[0])
        if not is_accepted:
            self._acknowledge_atomically(member, batches, now, settings)
        self.advance_start()
        if self.start < self._renewed_end and self.end - self.start >= settings.max_record_locks:
            if not settings.restrictions.is_fair:  # `merge_complete` does more
                self._discount_after_long_jobs()
        return was_full or not is_accepted

    def _accept_span(self, member: str, batch: AcknowledgementBatch) -> bool:
        """Apply an acknowledgement if it accepts exactly one of the member's spans, as nearly all do."""
        spans, first, end = self._spans, batch.first, batch.last + 1
        low = bisect_right(spans, first, key=_FIRST) - 1
        if low < 0 or batch.types != _ACCEPT_ALL or batch.delay_ms or batch.lock_lost:
            return False
        span, high = spans[low], low + 1
        if span[:3] != (first, end, ACQUIRED) or span.member != member:
            return False
        accepted = ACKNOWLEDGED, span.delivery_count, "", 0.0
        self.outcomes[ShareOutcome.ACCEPTED] += end - first
        self.version += 1
        if not low:
            self.start = spans.pop(0).end
            return True
        # Merge with accepted neighbors. `[2:]` is all of a span but its offsets.
        if low and spans[low - 1][2:] == accepted:
            low, first = low - 1, spans[low - 1].first
        if high < len(spans) and spans[high][2:] == accepted:
            high, end = high + 1, spans[high].end
        spans[low:high] = [RecordSpan(first, end, *accepted)]
        return True

    def _acknowledge_atomically(
        self, member: str, batches: Iterable[AcknowledgementBatch], now: float, settings: ShareSettings
    ) -> None:
        before, outcomes = (self.start, list(self._spans), self.version), dict(self.outcomes)
        try:
            for batch in batches:
                self._apply_batch(member, batch, now, settings)
        except ShareRefused:
            self.start, self._spans, self.version = before
            self.outcomes.clear()
            self.outcomes.update(outcomes)
            raise

    def _apply_batch(self, member: str, batch: AcknowledgementBatch, now: float, settings: ShareSettings) -> None:
        size = batch.last + 1 - batch.first
        if size <= 0 or len(batch.types) not in (1, size):
            text = (
                f"{len(batch.types)} acknowledge types for the records {batch.first} to {batch.last}; "
                "there must be one in total, or one per record."
            )
            raise ShareRefused(errors.INVALID_REQUEST, text)
        if batch.lock_lost:
            self._accept_late(member, batch.first, batch.last + 1)
            return
        if batch.last >= self.end:
            text = f"The record {batch.last} has not been delivered yet. The next offset to deliver is {self.end}."
            raise ShareRefused(errors.INVALID_REQUEST, text)
        if not 0 <= batch.delay_ms <= MAX_DELAY_MS:
            raise ShareRefused(
                errors.INVALID_REQUEST, f"The delay must be between 0 and {MAX_DELAY_MS} ms, not {batch.delay_ms}."
            )
        due = now + batch.delay_ms / 1000 if batch.delay_ms else 0.0
        at = batch.first
        for kind, count in batch.runs():
            if not 0 <= kind < len(AcknowledgeType):
                text = (
                    f"{kind} is not a valid acknowledge type. Valid types: "
                    f"{', '.join(f'{each.value} {each.name}' for each in AcknowledgeType)}."
                )
                raise ShareRefused(errors.INVALID_REQUEST, text)
            for span in self._between(at, at + count):
                if kind == AcknowledgeType.RENEW and not settings.renew_enabled:
                    text = "The group has share.renew.acknowledge.enable=false."
                    raise ShareRefused(errors.INVALID_RECORD_STATE, text)
                if span.state in (ACKNOWLEDGED, PASSED) and member in self._workers:
                    continue  # another worker has finished it late
                if span.state is not RecordState.ACQUIRED or span.member != member:
                    text = (
                        f"The records {span.first} to {span.end - 1} are not acquired by this member, or their locks "
                        "have expired."
                    )
                    raise ShareRefused(errors.INVALID_RECORD_STATE, text)
                if kind == AcknowledgeType.RENEW:  # locks are not stored
                    self._renewed_end = max(self._renewed_end, span.end)
                else:
                    self.version += 1
                if batch.not_started and kind == AcknowledgeType.RELEASE:
                    self._update(span, _undelivered)
                    if batch.interrupted:
                        self.uncounted.total.update(range(span.first, span.end))
                else:
                    self._update(span, partial(_acknowledged, kind, now, due, settings))
                if kind != AcknowledgeType.GAP:
                    self.outcomes[OUTCOMES[AcknowledgeType(kind)]] += span.size
            at += count

    def _accept_late(self, member: str, first: Offset, end: Offset) -> None:
        """Accept those of the records that no member has, or a worker. The caller has checked that they exist."""
        self._extend(end)
        for span in self._between(first, end):
            if span.has_no_holder or span.member == member or span.member in self._workers:
                self._update(
                    span, lambda part: RecordSpan(part.first, part.end, ACKNOWLEDGED, max(1, part.delivery_count))
                )
                self.outcomes[ShareOutcome.ACCEPTED] += span.size
                self.version += 1

    def reclaim(
        self, member: str, running: Iterable[OffsetRange], now: float, settings: ShareSettings
    ) -> list[OffsetRange]:
        """Renew the locks of a worker's running records, and lock those that no member has (rule 4).

        The caller has checked that they exist. Returns the ranges that the worker holds now.
        """
        held, room = [], settings.max_record_locks + MAX_WORKER_LOCKS - self.acquired_count
        for first, end in running:
            self._extend(end)
            for span in self._between(first, end):
                added = span.size if span.state is not ACQUIRED else 0
                if (span.has_no_holder or span.member == member) and added <= room:
                    self._update(span, partial(_reclaimed, member, now + settings.lock_s))
                    self._workers.setdefault(member, False)
                    self._renewed_end, room = max(self._renewed_end, span.end), room - added
                    self.outcomes[ShareOutcome.RENEWED] += span.size
                    held.append(OffsetRange(span.first, span.end))
        return held

    def disown(self, member: str, until: float) -> None:
        """Keep a worker's records locked for no member, so that it can reclaim those that it runs."""
        for span in [span for span in self._spans if span.member == member]:
            self._update(span, lambda part: part._replace(member="", until=until))

    def extend_worker_locks(self, until: float) -> None:
        """Let no lock that a worker may renew or reclaim expire before `until`."""
        for span in [span for span in self._spans if span.state is ACQUIRED and span.until < until]:
            if span.has_no_holder or span.member in self._workers:
                self._update(span, lambda part: part._replace(until=until))

    def release(self, member: str, settings: ShareSettings) -> bool:
        """Release the records of a member that has left. Returns whether it had any."""
        found = self._release_locks(lambda span: span.member == member, ShareOutcome.RELEASED, settings)
        self._workers.pop(member, None)
        return found

    def expire(self, now: float, settings: ShareSettings) -> bool:
        """Release the records whose locks have expired, and end the delays that are over. Return whether any did."""
        self.uncounted.trim(self.start)
        due = [span for span in self._spans if 0 < span.until <= now and span.state is AVAILABLE]
        for span in due:
            self._update(span, lambda part: part._replace(until=0.0))
        return self._release_locks(lambda span: span.until <= now, ShareOutcome.EXPIRED, settings) or bool(due)

    def _release_locks(
        self, is_selected: Callable[[RecordSpan], bool], outcome: ShareOutcome, settings: ShareSettings
    ) -> bool:
        found = [span for span in self._spans if span.state is RecordState.ACQUIRED and is_selected(span)]
        for span in found:
            self._update(span, partial(self._after_lost_lock, settings))
            self.outcomes[outcome] += span.size
        self.version += len(found)
        self.advance_start()
        return bool(found)

    def _after_lost_lock(self, settings: ShareSettings, span: RecordSpan) -> RecordSpan:
        """An acquired span after its member has left, or has let the lock expire (rule 6)."""
        if span.has_no_holder:  # its worker has not crashed, but may have run it
            self.uncounted.total.update(range(span.first, span.end))
            return _undelivered(span)
        alone = self._workers.get(span.member)
        if alone is False:  # a worker that ran other records too, any of which may have crashed it
            self.uncounted.total.update(range(span.first, span.end))
            self.uncounted.crashes.update(range(span.first, span.end))
            return _undelivered(span)
        if alone and (crashes := self.uncounted.crashes[span.first]):
            if (
                span.first in self.uncounted.crashed_alone
                and span.delivery_count + crashes >= settings.delivery_count_limit
            ):
                return _given_up(span._replace(delivery_count=span.delivery_count + crashes), settings)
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
        self.advance_start()
        return True

    # ── dead letters ──────────────────────────────────────────────────────────────────────────────────────────────────

    def pending_dead_letters(self) -> list[RecordSpan]:
        """The spans whose dead letters are not written yet."""
        return [span for span in self._spans if span.state is ARCHIVING]

    def mark_dead_lettered(self, written: RecordSpan) -> None:
        """Archive records whose dead letters are written, or whose group no longer has a dead letter topic."""
        for span in self._between(written.first, written.end):
            if span.state is RecordState.ARCHIVING:
                self._update(span, lambda part: part._replace(state=RecordState.ARCHIVED))
                self.version += 1
        self.advance_start()

    # ── spans ─────────────────────────────────────────────────────────────────────────────────────────────────────────

    def span_at(self, offset: Offset) -> RecordSpan:
        """The span of any offset. Those before `start` are complete, and those from `end` on are available."""
        if offset >= self.end:
            return RecordSpan(self.end, UNBOUNDED, AVAILABLE)
        return self._spans[self._index(offset)] if offset >= self.start else RecordSpan(0, self.start, ACKNOWLEDGED)

    def merge_complete(self) -> list[RecordSpan]:
        """Give all complete records the same state, so that neighbors are one span.
        Returns the spans of the other records that have been delivered."""
        found = [span for span in self._spans if span.delivery_count or span.state is ARCHIVED]
        for span in found:
            if span.state in TERMINAL_STATES:
                self._update(span, lambda part: RecordSpan(part.first, part.end, ACKNOWLEDGED))
        return [span for span in found if span.state not in TERMINAL_STATES]

    def set_state(self, first: Offset, end: Offset, state: RecordState) -> None:
        """Move records into or out of the state PASSED, by the rules of `positions`."""
        if (first := max(first, self.start)) < (end := min(end, self.end)):
            spans, low, high = self._spans, self._index(first), self._index(end - 1)
            changed = spans[low].part(0, first), RecordSpan(first, end, state), spans[high].part(end, UNBOUNDED)
            around = [
                *spans[max(0, low - 1) : low],
                *(each for each in changed if each.size),
                *spans[high + 1 : high + 2],
            ]
            spans[max(0, low - 1) : high + 2] = merge_adjacent(around)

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
        spans = self._spans[self._index(low) : self._index(high - 1) + 1]
        for at in {0, len(spans) - 1}:
            spans[at] = spans[at].part(low, high)
        return spans

    def _update(self, part: RecordSpan, change: Callable[[RecordSpan], RecordSpan]) -> None:
        """Change a part of one span."""
        at, changed = self._index(part.first), change(part)
        whole = self._spans[at]
        if changed.delivery_count and changed.state in GIVEN_UP_STATES and part.state not in GIVEN_UP_STATES:
            self.outcomes[ShareOutcome.GIVEN_UP] += part.size
        if part.state is PASSED:
            self.keys.waiting = max(0, self.keys.waiting - part.size)
        before = [whole.part(whole.first, part.first)] if whole.first < part.first else []
        after = [whole.part(part.end, whole.end)] if part.end < whole.end else []
        low = max(0, at - 1)
        around = [*self._spans[low:at], *before, changed, *after, *self._spans[at + 1 : at + 2]]
        self._spans[low : at + 2] = merge_adjacent(around)

    def advance_start(self) -> None:
        """Advance `start` past the records in a terminal state."""
        if self.keys.end and self.keys.settle(self._spans):
            self.version += 1
        count = 0
        while count < len(self._spans) and self._spans[count].state in TERMINAL_STATES:
            count += 1
        if count:
            self.start = self._spans[count - 1].end
            del self._spans[:count]
        if self._spans and self._spans[0].state is AVAILABLE and self._spans[0].until:
            self._discount_after_delayed()

    def _discount_after_delayed(self) -> None:
        """Stop counting complete records after delayed ones as in flight, so that no delay blocks the partition."""
        prefix = list(takewhile(lambda span: span.delayed or span.state.is_terminal, self._spans))
        if any(span.delivery_count and not span.until for span in prefix):
            discounted = (span if span.until else RecordSpan(span.first, span.end, ACKNOWLEDGED) for span in prefix)
            self._spans[: len(prefix)] = merge_adjacent(discounted)

    def _discount_after_long_jobs(self) -> None:
        """Stop counting complete records after long jobs as in flight, so that no long job blocks the partition."""

        def is_skippable(span: RecordSpan) -> bool:
            return (
                span.state.is_terminal
                or span.delayed
                or (span.state is not ARCHIVING and span.first < self._renewed_end)
            )

        prefix = list(takewhile(is_skippable, self._spans[: self._delivered_span_count() + 1]))
        discounted = [
            RecordSpan(span.first, span.end, ACKNOWLEDGED) if span.state in TERMINAL_STATES else span for span in prefix
        ]
        if discounted != prefix:
            self._spans[: len(prefix)] = merge_adjacent(discounted)
            self.version += 1


def _isolate_crashed(
    spans: Iterable[RecordSpan], crashes: Counter[Offset], suspect_from: int, last_attempt: int, only_crashed: bool
) -> Iterator[RecordSpan]:
    """A copy of `spans` in which each suspect record that was in a crash appears as a last attempt.

    :param only_crashed: whether all other records appear as not suspect.
    """
    crashed = sorted(crashes)
    for span in spans:
        others = span._replace(delivery_count=suspect_from - 1) if only_crashed else span
        position = span.first
        for offset in crashed[bisect_left(crashed, span.first) : bisect_left(crashed, span.end)]:
            is_suspect = span.delivery_count + crashes[offset] >= suspect_from
            if is_suspect and span.delivery_count <= last_attempt:
                if position < offset:
                    yield others.part(position, offset)
                yield RecordSpan(offset, offset + 1, AVAILABLE, last_attempt)
                position = offset + 1
        if position < span.end:
            yield others.part(position, span.end)


def _first_delivered(spans: Iterable[RecordSpan], at_least: int) -> Offset:
    """The first offset that was delivered at least so many times."""
    for span in spans:
        if span.delivery_count >= at_least:
            return span.first
    return UNBOUNDED


def _given_up(span: RecordSpan, settings: ShareSettings) -> RecordSpan:
    """The span after its last delivery. Its records become dead letters if the group has a topic for them."""
    state = RecordState.ARCHIVING if settings.dead_letter_topic else RecordState.ARCHIVED
    return RecordSpan(span.first, span.end, state, span.delivery_count)


def _released(span: RecordSpan, settings: ShareSettings, due: float = 0.0) -> RecordSpan:
    """The span after a failed delivery: available from `due` on, or given up at the delivery count limit."""
    if span.delivery_count >= settings.delivery_count_limit:
        return _given_up(span, settings)
    return RecordSpan(span.first, span.end, RecordState.AVAILABLE, span.delivery_count, "", due)


def _undelivered(span: RecordSpan) -> RecordSpan:
    """The span as it was before it was acquired."""
    return RecordSpan(span.first, span.end, AVAILABLE, span.delivery_count - 1)


def _reclaimed(member: str, until: float, span: RecordSpan) -> RecordSpan:
    """The span with its worker again. One without a lock gets back the delivery that `_undelivered` has removed."""
    return RecordSpan(span.first, span.end, ACQUIRED, span.delivery_count + (span.state is not ACQUIRED), member, until)


def _acknowledged(kind: int, now: float, due: float, settings: ShareSettings, span: RecordSpan) -> RecordSpan:
    """Apply an acknowledgement to a span of acquired records."""
    if kind == AcknowledgeType.ACCEPT:
        return RecordSpan(span.first, span.end, ACKNOWLEDGED, span.delivery_count)
    if kind == AcknowledgeType.RELEASE:
        return _released(span, settings, due)
    if kind == AcknowledgeType.REJECT:
        return _given_up(span, settings)
    if kind == AcknowledgeType.RENEW:
        return span._replace(until=now + settings.lock_s)
    return RecordSpan(span.first, span.end, ARCHIVED)
