"""The loop that delivers the schedules of one schedule topic, for one term of its leader."""

from base64 import b64encode
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import DatedClock, Timer, pause
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.schedules.batching import DeliveryPlan, DueRecord
from nebula.broker.schedules.index import Entry, ScheduleIndex, due_of, offset_of
from nebula.broker.schedules.log_reader import RULE_COST, ScheduleReader
from nebula.broker.schedules.pending_limit import PendingLimit
from nebula.broker.schedules.transactions import DeliveryProducer, TransactionCalls
from nebula.broker.schedules.types import Delivery, ListedSchedule, RecentDeliveries, ScheduleStatus
from nebula.cluster.admission import Admission
from nebula.cluster.configs import FENCED, MAX_PENDING, UNRECONCILED, effective_config, is_being_promoted
from nebula.cluster.topics import Topic
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import NebulaError, Offset
from nebula.records.batch import read_header
from nebula.records.batch_memory import BatchExceedsMemory
from nebula.records.job_selection import key_name
from nebula.records.record import Record, build_batch, record_size
from nebula.records.recurrence_rules import InvalidRule, RecurrenceRule
from nebula.records.retries import PREFIX as RETRY_PREFIX
from nebula.records.schedules import (
    KEY,
    MAX_DELIVERY_RECORDS,
    PROGRESS,
    Receipt,
    RuleDeclaration,
    target_of,
    timing_of,
)
from nebula.storage import CorruptLog
from nebula.wire.queue_restrictions import QueueRestrictions

MAX_BYTES = 1 << 20
"""The size of one delivery, each of whose steps takes one reactor turn."""
MAX_OCCURRENCES = 200
"""The records of one delivery in a topic with more recurring schedules than that. Each needs a progress record."""
INTERVAL_S = 0.025
"""The minimum time between the starts of two deliveries, unless the first was full.
Each costs several commits, whatever its size."""
RETRY_S = 1.0
"""Seconds between attempts to deliver refused records, and between looks at the wall clock, which may jump."""
PAUSED_S = 0.25
"""Seconds between two checks of whether a queue is still paused."""
AFTER_ERROR_S = 0.1
STATUS_WAIT_S = 4.0
"""How long a status waits for the loop, which reads no records while it waits for a coordinator.
It must be less than `CALL_S`."""
ADMISSION_WAIT_S = 4.0
"""How long a batch waits for the loop near the limit of pending schedules. After that, it is checked whatever the cost.
It must be less than `CALL_S`."""
MAX_REMEMBERED = 1000
"""The number of recent deliveries that are kept for backups."""


class Scheduler:
    """Only the coroutine `_run` changes the index."""

    log = Logger()

    def __init__(
        self,
        name: str,
        replica: Replica,
        cluster: ClusterView,
        calls: TransactionCalls,
        clock: DatedClock,
        turns: Turns,
    ) -> None:
        self.name, self.target, self.replica = name, target_of(name), replica
        self._cluster, self._calls, self._clock, self._turns = cluster, calls, clock, turns
        self.index = ScheduleIndex(self._now_ms())
        self._reader = ScheduleReader(replica, self.index, turns, calls.memory, self.target.startswith(RETRY_PREFIX))
        self.read_in_order = self._reader.in_order
        self._limit = PendingLimit(self.index)
        self._producer = DeliveryProducer(name, calls)
        self.loaded = False
        self.memory_error = ""
        """Why the loop has ended, if a stored batch is too large for this node."""
        self._first_offset = replica.end.offset
        """The offset from which the log is of this term."""
        self.delivered = 0
        self.done_before_ms = 0
        """At the loop's last step, no schedule that was due before this time waited for its delivery.
        This also advances while new schedules keep the loop busy, and `is_done_until` stays false."""
        self._serial = 0
        """The number of deliveries that this leader has tried to commit."""
        self._recent = deque[Delivery](maxlen=MAX_REMEMBERED)
        self._taken: Sequence[Entry] = ()
        self._size = MAX_DELIVERY_RECORDS
        """The number of records in the next delivery.
        It shrinks while schedules are rewritten just as they are delivered."""
        self._failing: dict[int, str] = {}
        """The partitions whose last write failed, with the error. Their records wait with the refused ones."""
        self._retry_at = 0.0
        self._refusal = self._error = self._logged = ""
        self._sleep: tuple[Deferred[None], Timer | None] | None = None
        self._running: Deferred[None] | None = None

    @property
    def alive(self) -> bool:
        return self._reader.leads

    def start(self) -> None:
        self.replica.watch(self.wake)
        self.replica.admit_schedules, self.replica.schedules_wait = self._admit, self._admission_wait
        self._running = Deferred.fromCoroutine(self._run())
        self._running.addErrback(lambda failure: failure.trap(CancelledError) and None)

    def stop(self) -> None:
        self.replica.unwatch(self.wake)
        self.replica.admit_schedules = lambda _ids: ()  # which frees the index
        self.replica.schedules_wait = lambda: None
        if self._running is not None:
            self._running.cancel()

    def _admit(self, ids: Sequence[bytes]) -> list[tuple[int, str]]:
        """The position of each ID for which the limit of pending schedules leaves no room, and the reason."""
        limit = self._max_pending()
        self._limit.release(self._reader.read_until, self.replica.end.offset)
        reason = (
            f"{self.target} has reached its limit of {limit:,} pending schedules. "
            f"Wait for deliveries, cancel schedules, or raise the topic's config {MAX_PENDING}"
        )
        return [(position, reason) for position in self._limit.admit(ids, limit, self.replica.end.offset)]

    def _max_pending(self) -> int:
        target = self._cluster.topic(self.target)
        return int(effective_config(target.configs if target is not None else {}, MAX_PENDING))

    def _admission_wait(self) -> Deferred[None] | None:
        """Fires when the index has read enough for the next batch to be admitted; None if it has already."""
        return Deferred.fromCoroutine(self._wait_for_admission()) if self._must_wait() else None

    def _must_wait(self) -> bool:
        self._limit.release(self._reader.read_until, self.replica.end.offset)
        return self._limit.must_wait(self._max_pending())

    async def _wait_for_admission(self) -> None:
        until = self._clock.seconds() + ADMISSION_WAIT_S
        while self.alive and self._must_wait() and self._clock.seconds() < until:
            await pause(self._clock, INTERVAL_S)

    def _now_ms(self) -> int:
        """The time that has certainly come (rule 1)."""
        return self._clock.wall_ms() - self._clock.doubt_ms()

    # ── the loop ────────────────────────────────────────────────────────────────────────────────────────────────────

    async def _run(self) -> None:
        await pause(self._clock)  # leadership changes in the middle of the drain
        while self.alive:
            try:
                await self._step()
                continue
            except CancelledError:
                raise
            except (CorruptLog, OSError) as error:
                self.replica.read_failed(error)
                self._error = f"{self.name} cannot be read: {error}"
            except BatchExceedsMemory as error:  # only another node, or another start, can read on
                self.memory_error = self._error = f"{self.name} cannot be read: {error}"
                self.loaded = False
                self.log.warn("{problem}", problem=self._error)
                return
            except NebulaError as error:
                self._error = f"the transaction failed: {error}"
            except Exception as error:
                self.log.failure("delivering the schedules of {topic} failed", topic=self.target)
                self._error = f"an internal error: {error!r}"
                await pause(self._clock, RETRY_S)
            self._producer.reset()
            await pause(self._clock, AFTER_ERROR_S)

    async def _step(self) -> None:
        """Catch up with the log, and then either make one delivery or wait."""
        if not self.replica.serving:
            return await self._wait(RETRY_S)
        read_at_ms = self._now_ms()  # each change that was acknowledged before this time is read next
        await self._reader.catch_up()
        self._limit.release(self._reader.read_until, self.replica.end.offset)
        for _ in self.index.drop_stale():
            await self._turns.next()
        self.loaded = True
        began, now_ms = self._clock.seconds(), min(read_at_ms, self._now_ms())
        has_more = self.index.advance(now_ms)
        next_ms = self.index.next_due_ms
        self.done_before_ms = now_ms if next_ms is None else min(now_ms, next_ms)
        self._reader.expire(now_ms)
        await self._save_progress()
        if not self.index.pending:
            self._error = ""
            return await self._idle(None)
        target = self._cluster.topic(self.target)
        if self._pause_reason() or self._target_refusal() or target is None:
            return await (self._turns.next() if has_more else self._idle(RETRY_S))
        producer = await self._producer.ready()  # it aborts what an earlier leader, or a failure, has left open
        if self._queue_pause():
            return await (self._turns.next() if has_more else self._idle(PAUSED_S))
        is_retry = self.index.has_refused and began >= self._retry_at
        if len(self.index.recurrences.states) > MAX_OCCURRENCES:
            self._size = min(self._size, MAX_OCCURRENCES)
        self._taken = self.index.take(now_ms, self._size, refused=is_retry)
        is_full = len(self._taken) == self._size
        if self._taken or is_retry:
            await self._deliver_taken(target, producer, is_retry)
            return await pause(self._clock, 0 if is_full else max(0, began + INTERVAL_S - self._clock.seconds()))
        self._error = ""
        due_ms = self.index.next_due_ms
        await self._idle(RETRY_S if due_ms is None else min(RETRY_S, (due_ms - self._now_ms()) / 1000))

    async def _save_progress(self) -> None:
        """Write the progress of schedules that were declared with a new rule, and delete that of cancelled ones."""
        unsaved = self.index.unsaved(MAX_DELIVERY_RECORDS)
        if unsaved and not self.write_refusal() and self.alive:
            rows = [(PROGRESS + key, None, []) if each is None else each.stored(key) for key, each in unsaved.items()]
            batch = build_batch((*row, self._clock.wall_ms()) for row in rows)
            await self.replica.append(batch, read_header(batch))

    def write_refusal(self) -> str:
        """Why the leader must not change schedules; empty if it may."""
        return self._pause_reason() or self._unreconciled()

    def _pause_reason(self) -> str:
        """Why this cluster must not deliver the schedules (rule 3); empty if it may."""
        topic = self._cluster.topic(self.name)
        if topic is None or not self._cluster.caught_up:
            return "this node has not caught up with the cluster yet"
        is_closed = topic.copies_offsets or topic.configs.get(FENCED) == "true"
        return f"{self.name} {Admission.of(topic.configs).refusal}" if is_closed else ""

    def _queue_pause(self) -> str:
        """Why the schedules wait, if they are the retries of a paused queue (rule 5); otherwise empty."""
        target = self._cluster.topic(self.target)
        if target is None or (owner := target.retries) is None or self._unreconciled():
            return ""
        configs = self._cluster.state.group_configs.get(owner.group, {})
        return "its queue is paused" if QueueRestrictions.of(configs, self._clock.wall_ms()).paused else ""

    def _unreconciled(self) -> str:
        """The advice for a copy that has not been compared with its target yet (rule 3); empty for any other topic."""
        topic = self._cluster.topic(self.name)
        if topic is not None and is_being_promoted(topic.configs):
            return f"the nodes are finishing a promotion, for which each partition of {self.target} needs a leader"
        if topic is None or not topic.configs.get(UNRECONCILED):
            return ""
        return (
            "a restore or promotion is unfinished. "
            f"If its command has ended, run `nebula schedule reconcile {self.target}`"
        )

    def _target_refusal(self) -> str:
        """Why no record may be written to the target; empty if they may."""
        target = self._cluster.topic(self.target)
        if target is None:
            return f"the topic {self.target} does not exist"
        if target.copies_offsets:
            return f"{self.target} {Admission.of(target.configs).refusal}"
        return self._unreconciled()

    async def _idle(self, seconds: float | None) -> None:
        """Wait, unless the log has grown meanwhile."""
        self._log_problem()
        await self._wait(0 if self._reader.position < self.replica.high_watermark else seconds)

    def _wait(self, seconds: float | None) -> Deferred[None]:
        """Fires after `seconds`, or after `wake`."""
        done: Deferred[None] = Deferred()
        self._sleep = done, None if seconds is None else self._clock.callLater(max(0, seconds), done.callback, None)
        return done.addBoth(self._awake)

    def _awake(self, outcome: Any) -> Any:
        timer, self._sleep = self._sleep and self._sleep[1], None
        if timer is not None and timer.active():
            timer.cancel()
        return outcome

    def wake(self) -> None:
        """End the loop's wait in the next reactor turn."""
        if self._sleep is not None:
            done, timer = self._sleep
            if timer is not None:
                timer.cancel()
            self._sleep = done, self._clock.callLater(0, done.callback, None)

    # ── one delivery ────────────────────────────────────────────────────────────────────────────────────────────────

    async def _deliver_taken(self, target: Topic, producer: ProducerEpoch, is_retry: bool) -> None:
        refused: dict[Entry, str] = {}
        before = self.delivered
        try:
            records = await self._read_taken()
            with self._reader.memory.holding(sum(map(record_size, records.values()))):
                plan = await self._plan(records, target, is_retry)
                refused = plan.refused
                if plan.batches:
                    await self._deliver(plan, producer)
        finally:
            self.index.refuse(refused)
            self.index.put_back(entry for entry in self._taken if entry not in refused)
            self._taken = ()
            self._refusal = next(iter(refused.values()), self._refusal)
            if is_retry:
                is_accepted = self.delivered > before and not refused
                self._retry_at = self._clock.seconds() + (0 if is_accepted else RETRY_S)

    async def _read_taken(self) -> dict[Entry, Record]:
        found = await self._reader.records(self._taken, MAX_BYTES, self._now_ms())
        for entry in [entry for entry, record in found.items() if record is None]:
            self.index.forget(entry)
        return {entry: record for entry, record in found.items() if record is not None}

    async def _plan(self, records: Mapping[Entry, Record], target: Topic, is_retry: bool) -> DeliveryPlan:
        large_bytes = min(MAX_BYTES, int(effective_config(target.configs, "max.message.bytes"))) // 2
        large = (entry for entry, record in records.items() if len(record.value or b"") > large_bytes)
        codecs = {entry: self._reader.codec_of(entry) for entry in large}
        next_times = await self._next_times(records) if self.index.recurrences.states else {}
        await self._turns.next()
        plan = DeliveryPlan(records, next_times, codecs, target, self._calls.admitted, self._clock.wall_ms())
        for partition in list(plan.batches):
            group = target.partitions[partition].group
            if self._cluster.live_leader(group)[0] is None and not self._cluster.unled_lately(group):
                plan.refuse_partition(partition, f"{target.name}-{partition} has no leader")
            elif partition in self._failing and not is_retry:
                plan.refuse_partition(partition, self._failing[partition])
        return plan

    async def _next_times(self, records: Mapping[Entry, Record]) -> dict[Entry, int | InvalidRule]:
        """For each recurring schedule, the time of the occurrence after the due one, or why it is unknown."""
        found, now_ms, pace = dict[Entry, int | InvalidRule](), self._now_ms(), Pace(self._turns)
        for entry, record in records.items():
            if isinstance(timing := timing_of(record), RuleDeclaration):
                try:  # a copied rule may need newer time zones
                    found[entry] = timing.rule.next_ms(due_of(entry), now_ms)
                except InvalidRule as invalid:
                    found[entry] = invalid
                if pace.spend(RULE_COST):
                    await pace.rest()
        return found

    async def _deliver(self, plan: DeliveryPlan, producer: ProducerEpoch) -> None:
        """Run the transaction that the package's docstring describes."""
        await self._turns.next()
        due_records = plan.records
        removed = [due.entry for due in due_records if due.progress is None]
        first = await self._producer.append_here(self.replica, plan.tombstones(producer))
        await self._reader.catch_up()
        if self._reader.position <= first or any(self.index.is_rewritten_before(entry, first) for entry in removed):
            self._size = max(1, len(due_records) // 2)
            return await self._producer.end(commit=False)
        self._size = min(MAX_DELIVERY_RECORDS, 2 * self._size)
        written: dict[int, tuple[Offset, Offset]] = {}
        # A partition that fails again should do so before the others get records that are then aborted.
        for partitions in (plan.batches.keys() & self._failing.keys(), plan.batches.keys() - self._failing.keys()):
            if not await self._send(plan, sorted(partitions), producer, written):
                return await self._producer.end(commit=False)
        ends = {partition: end for partition, (_first, end) in written.items()}
        topic = self._cluster.topic(self.name)
        receipt = Receipt(plan.target.topic_id, topic.topic_id if topic else "", first, len(due_records), ends)
        last = await self._producer.append_here(self.replica, plan.receipt(receipt, producer))
        self._serial += 1
        records = [[partition, *offsets] for partition, offsets in written.items()]
        self._recent.append({"tombstones": [first, last + 1], "records": records})
        await self._producer.end(commit=True)
        self.delivered += sum(map(self._is_wanted, due_records))
        self._error = ""

    def in_delivery(self, entries: Iterable[Entry]) -> set[Entry]:
        """Return the entries whose delivery has begun, under this leader or an earlier one."""
        taken = set(self._taken)
        return {each for each in entries if each in taken or self.index.is_in_transaction(each)}

    def _is_wanted(self, due: DueRecord) -> bool:
        """Whether a record is still to be delivered. An occurrence is if its progress record takes effect."""
        if due.progress is None:
            return self.index.is_current(due.entry)
        return self.index.recurrences.accepts(due.schedule_id, due.progress)

    async def _send(
        self,
        plan: DeliveryPlan,
        partitions: Iterable[int],
        producer: ProducerEpoch,
        written: dict[int, tuple[Offset, Offset]],
    ) -> bool:
        """Write to these partitions concurrently, and return whether all have their records.
        The others' are refused."""
        sent = {
            partition: Deferred.fromCoroutine(
                self._producer.send(plan.target, partition, batches, partition not in self._failing)
            )
            for partition in partitions
            if (batches := plan.encoded(partition, self._is_wanted, producer))
        }
        outcomes: list[tuple[bool, Any]] = await DeferredList(sent.values(), consumeErrors=True)
        for partition, (is_written, outcome) in zip(sent, outcomes, strict=True):
            if is_written:
                written[partition] = outcome
                self._failing.pop(partition, None)
            elif outcome.check(NebulaError):
                self._failing[partition] = f"{plan.target.name}-{partition}: {outcome.value}"
                plan.refuse_partition(partition, self._failing[partition])
            else:
                outcome.raiseException()
        return all(is_written for is_written, _outcome in outcomes)

    # ── reporting ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _problem(self) -> str:
        """Why pending schedules are not delivered, although they should be; empty if nothing hinders them."""
        refusal = self._refusal if self.index.has_refused or self._taken else ""
        return (self._target_refusal() if self.index.pending else self._unreconciled()) or self._error or refusal

    def _log_problem(self) -> None:
        """Log when delivery begins to fail, and when it has recovered."""
        if not self.index.has_refused:
            self._refusal = ""
        problem = "" if self._pause_reason() else self._problem()
        if problem and not self._logged:
            self.log.warn("scheduled records for {topic} are waiting: {problem}", topic=self.target, problem=problem)
        elif self._logged and not problem:
            self.log.info("scheduled records for {topic} are no longer waiting", topic=self.target)
        self._logged = problem

    def status(self) -> ScheduleStatus:
        if not self.loaded:
            return unknown_status(self.target, "unavailable" if self.memory_error else "loading", self._error)
        paused, problem = self._pause_reason() or self._queue_pause(), self._problem()
        due_ms = next(map(due_of, self.first_entries(1)), None)
        return {
            "topic": self.target,
            "state": "paused" if paused else "failing" if problem else "running",
            "pending": self.index.pending,
            "due": self.index.due,
            "next_due_ms": due_ms,
            "error": paused or problem,
            "late_s": 0.0 if due_ms is None else max(0, self._clock.wall_ms() - due_ms) / 1000,
            "next": [],
        }

    def is_done_until(self, due_ms: int) -> bool:
        """Whether the loop has done what it can for the schedules that are due at this time."""
        if self._sleep is None or not self.loaded or self._reader.position < self.replica.high_watermark:
            return False
        next_ms = self.index.next_due_ms
        hindrance = self._pause_reason() or self._target_refusal() or self._queue_pause()
        return next_ms is None or next_ms > due_ms or bool(hindrance)

    def first_entries(self, count: int) -> list[Entry]:
        return sorted([*filter(self.index.is_current, self._taken), *self.index.first(count)])[:count]

    async def wait_for_index(self, offset: Offset, seconds: float) -> bool:
        """Wait until the index has all records before an offset. Return whether it has."""
        until = self._clock.seconds() + seconds
        while not (self.loaded and self._reader.position >= offset):
            if self._clock.seconds() >= until:
                return False
            await pause(self._clock, INTERVAL_S)
        return True

    async def current_status(self, count: int, recurring: bool = False) -> ScheduleStatus:
        """The status with the next `count` schedules, or with as many recurring ones.
        It waits briefly for the loop to read what is already committed."""
        await self.wait_for_index(self.replica.high_watermark, STATUS_WAIT_S)
        status = self.status()
        try:
            status["next"] = await self._listed(count, recurring)
        except (CorruptLog, OSError) as error:
            return unknown_status(self.target, "unavailable", f"{self.name} cannot be read: {error}")
        return status

    def deliveries(self, after: int) -> RecentDeliveries:
        """The transactions that follow the first `after` of this term."""
        count = max(0, self._serial - after)
        is_settled = self.loaded and not self.index.has_tombstones_open_before(self._first_offset)
        rows = list(self._recent)[len(self._recent) - count :] if count <= len(self._recent) else None
        return {"term": self.replica.term, "serial": self._serial, "settled": is_settled, "rows": rows}

    async def _first_recurring(self, count: int) -> list[Entry]:
        entries: list[Entry] = []
        for more in self.index.recurring_entries():
            entries = sorted(entries + more)[:count]
            await pause(self._clock)
        return entries

    async def _listed(self, count: int, recurring: bool) -> list[ListedSchedule]:
        """The `count` schedules that are due first."""
        if not self.loaded:
            return []
        entries = await self._first_recurring(count) if recurring else self.first_entries(count)
        return await self._read_listed(entries, recurring)

    async def find(self, schedule_id: str) -> list[ListedSchedule]:
        """The pending schedule with this ID, or none."""
        entry = self.index.pending_entry(schedule_id.encode()) if self.loaded else None
        return [] if entry is None else await self._read_listed([entry], recurring=False)

    async def _read_listed(self, entries: list[Entry], recurring: bool) -> list[ListedSchedule]:
        reader = ScheduleReader(self.replica, ScheduleIndex(0), self._turns, self._calls.memory)
        rows: list[ListedSchedule] = []
        while entries:
            found = await reader.records(entries, MAX_BYTES, 0)
            entries = entries[len(found) :]
            rows += [_listed_schedule(entry, record) for entry, record in found.items() if record is not None]
        # A schedule that does not recur may just have replaced a rule.
        return [row for row in rows if row["cron"] or row["every_ms"] or not recurring]


def _listed_schedule(entry: Entry, record: Record) -> ListedSchedule:
    timing = timing_of(record)
    cron, zone, every_ms = timing.rule if isinstance(timing, RuleDeclaration) else RecurrenceRule()
    shown = (schedule_id := record.key or b"").decode("utf-8", "backslashreplace")
    return {
        "id": shown,
        "id_base64": None if shown.encode() == schedule_id else b64encode(schedule_id).decode(),
        "key": key_name(dict(record.headers).get(KEY)),
        "preview": (record.value or b"")[:100].decode(errors="backslashreplace"),
        "due_ms": due_of(entry),
        "offset": offset_of(entry),
        "cron": cron or None,
        "zone": zone or None,
        "every_ms": every_ms or None,
    }


def unknown_status(target: str, state: Any, error: str) -> ScheduleStatus:
    """The status of a topic whose schedules cannot be counted now."""
    return {
        "topic": target,
        "state": state,
        "pending": None,
        "due": None,
        "late_s": None,
        "next_due_ms": None,
        "error": error,
        "next": [],
    }
