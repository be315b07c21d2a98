"""One share partition on its leader: loads and stores the state, runs the timers, and writes the dead letters."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.queues.excerpts import ShareExcerpts
from nebula.broker.queues.reader import ShareReader, deliverable_end
from nebula.broker.queues.waiting import ShareQueue, TopicIdIndex
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.tail_reader import TailReader
from nebula.cluster.shares import RecordSpan, SharePartition, ShareRefused, ShareSettings
from nebula.cluster.shares.acknowledgements import AcknowledgementBatch, ShareOutcome
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.cluster.shares.settings import BY_DURATION, EARLIEST, duration_ms
from nebula.cluster.shares.spans import OffsetRange
from nebula.cluster.shares.volatile import UncountedDeliveries, VolatileState
from nebula.cluster.wrapping import wrap_counter
from nebula.errors.words import format_count
from nebula.model import Offset
from nebula.storage import CorruptLog, NotLocal
from nebula.wire import errors

IDLE_S = 300.0
"""Seconds after which an unused partition is evicted. Its state can be read again."""
CRASHED_IDLE_S = 24 * 3600.0
"""The idle time of a partition with uncounted deliveries, which are not stored. A worker that crashes repeatedly
may be restarted only rarely.
"""
RETRY_BACKOFF_S = 0.1
"""Seconds between attempts to read a state that does not exist yet."""
UNUSED_S = 70.0
"""Seconds after a member's last request at which loading stops. No fetch waits as long."""
RESET_OR_DELETED = frozenset((errors.FENCED_STATE_EPOCH, errors.GROUP_ID_NOT_FOUND))
FATAL_ERRORS = RESET_OR_DELETED | {errors.FENCED_LEADER_EPOCH, errors.UNKNOWN_SERVER_ERROR}
"""Write errors after which this leader must stop serving the partition."""
LATE_ACCEPT_S = 2.0
"""Seconds for which a new leader withholds the records of earlier terms from workers, so that they can accept the
finished ones and reclaim the running ones. A worker notices the change, and reconnects, within a second."""
STUCK_WRITE_S = 0.4
"""Seconds after which a state write counts as stuck. A worker that waits for it cannot reclaim jobs on this node."""
AFTER_STUCK_WRITE_S = 1.0
"""Seconds for which records stay withheld after a stuck write of their group."""
MAX_WITHHOLD_S = 10.0 + LATE_ACCEPT_S
"""The longest time for which records are withheld. By then, a worker's default `request_timeout` has ended its wait."""


OnStored = Callable[[int], None]


class StateWrite(NamedTuple):
    """A write that is in flight."""

    version: int
    pending_dead_letters: list[RecordSpan]
    """The records that it stores as given up, whose dead letters can be written afterwards."""
    callers: list[OnStored]


WriteDeadLetters = Callable[["LedSharePartition", RecordSpan], Awaitable[None]]
"""Writes dead letters for records, as far as that is possible."""


class LedSharePartition:
    """One share group's view of a partition that this node leads: the state machine and its persistent state.

    1. The state is read before any record is delivered, and nothing is delivered until the group's coordinator has
       initialized the partition.
    2. Acknowledgements are stored before they are confirmed (`StateWriteBatcher`).
    3. When leadership is lost, or a later leader owns the state, delivery stops and waiting members are sent to the new
       leader.

    Implements `StoredPartition` and `QueuedPartition`:
    the group's queue is notified when more records may be available.
    """

    log = Logger()

    def __init__(
        self,
        key: ShareKey,
        replica: Replica,
        states: ShareStates,
        clock: DatedClock,
        settings: Callable[[], ShareSettings],
        write_dead_letters: WriteDeadLetters,
        outcomes: Counter[ShareOutcome],
        catch_up: Callable[[], Awaitable[None]],
        queue: ShareQueue,
        volatile: VolatileState,
        on_write: OnStored,
        excerpts: ShareExcerpts,
    ) -> None:
        self.key = key
        self.volatile = volatile
        self._on_write = on_write
        self.tp = TopicIdIndex(bytes.fromhex(key.topic_id), key.partition)
        self.queue = queue
        self.outcomes = outcomes
        self._catch_up = catch_up
        self.replica = replica
        self._batcher = queue.write_batcher(is_spread=states.locator(key) != key.group)
        self.reader, self.tail = ShareReader(replica), TailReader(replica)
        self.excerpts = excerpts
        self.term = replica.first_led_term
        """The leader epoch of the stored state."""
        self._states = states
        self._clock = clock
        self._settings = settings
        self._write_dead_letters = write_dead_letters
        self._writing_dead_letters = False
        self.dead_letter_error = ""
        """The reason why the next dead letter cannot be written; empty if none is waiting."""
        self.machine: SharePartition | None = None
        """The state machine; None until the state is loaded and the group's start offset is stored."""
        self.end_code = 0
        """The error code with which serving ended; 0 while it continues."""
        self.used_at = clock.seconds()
        """The time of a member's last request; negative after `LedSharePartitions.forget`."""
        self._state = ShareState(0)
        self._stored_version = 0
        """The last version of the state machine that is durable."""
        self._stored_machine: SharePartition | None = None
        """The machine whose state is written. Unlike `machine`, it is set while the group's start is being stored."""
        self._waiting: list[OnStored] = []
        """The callers that wait for the next write."""
        self._in_flight: StateWrite | None = None
        self._end_at_tick: Offset = 0
        self._write_progress = 0, clock.seconds()
        """The stored version, and the last tick that found it changed, or found nothing to write."""
        self._watching = False
        """Whether the replica reports its commits. Each report costs a return from the fast path."""
        self._load()

    @property
    def settings(self) -> ShareSettings:
        """The group's current settings."""
        return self._settings()

    @property
    def alive(self) -> bool:
        """Whether this node has led the partition ever since this object was created."""
        return not self.end_code and self.replica.first_led_term == self.term >= 0

    @property
    def is_quiescent(self) -> bool:
        """Whether no records are acquired and everything is stored, so that this object can be replaced."""
        return (
            self.machine is not None
            and self.machine.is_quiescent
            and self._stored_version == self.machine.version
            and not self._is_writing
            and not self._writing_dead_letters
        )

    def reached_limit(self) -> str:
        """Describe the limit that holds back the next job; empty if there is none."""
        if (machine := self.machine) is None:
            return ""
        if self.queue.fair is not None:
            return self.queue.fair.reached_limit(self)
        delivery, name = machine.next_delivery(self.settings, only_crashed=True), self.replica.name
        if delivery is None and machine.end < self.replica.high_watermark:
            return (
                f"{name} delivers no new jobs: with {format_count(machine.acquired_count, 'acquired job')} "
                f"among {machine.in_flight_count:,} that count, it has reached "
                f"share.partition.max.record.locks ({self.settings.max_record_locks})"
            )
        if delivery is not None and delivery.last_attempt:
            return f"offset {delivery.first} of {name} must run alone, and waits for a worker without other jobs"
        return ""

    def is_idle(self, now: float) -> bool:
        """Whether no member has asked for the partition for so long that it can be evicted."""
        if self.volatile.uncounted.total:
            return now - self.volatile.last_used_at > CRASHED_IDLE_S
        return now - self.used_at > IDLE_S

    # ── waiting fetches ───────────────────────────────────────────────────────────────────────────────────────────────

    def is_fetchable(self) -> bool:
        """Whether a member would get records or an error. The queue is notified of the log's next change."""
        if not self.alive:
            return not self.end_code  # members hear of a lost leadership before the partition is dropped
        machine, replica = self.machine, self.replica
        if not self._watching:
            self._watching = True
            replica.watch_commits(self._log_changed)
        if machine is None or not replica.serving:
            return False
        settings = self.settings
        if self.queue.fair is not None:
            return self.queue.fair.is_fetchable(self)
        first = machine.next_offset(settings)
        if first is None or first >= replica.peek_high_watermark():
            return False
        if settings.committed_only and replica.had_open_transactions:
            return first < deliverable_end(replica, settings)
        return True

    def has_backlog(self) -> bool:
        """Whether the log has records that were never delivered.
        Unlike `is_fetchable`, this does not subscribe to the log's changes."""
        return self.machine is not None and self.machine.end < self.replica.peek_high_watermark()

    def _log_changed(self) -> None:
        if self.queue.fair is not None:
            self.queue.fair.note_appended(self)
        self.notify_available()
        if not self.queue.waiting and self.queue.fair is None:  # the next fetch visits the partition in any case
            self._unwatch()

    def _unwatch(self) -> None:
        self._watching = False
        self.replica.watch_commits(self._log_changed, is_watching=False)

    def notify_available(self) -> None:
        """Notify the queue that more records may be available."""
        if not self.end_code:
            self.queue.notify_available(self)

    # ── the persistent state ──────────────────────────────────────────────────────────────────────────────────────────

    def _load(self) -> None:
        Deferred.fromCoroutine(self._load_with_retries()).addErrback(self._failed)

    async def _load_with_retries(self) -> None:
        end: Offset | None = None
        while self.alive:
            if self._clock.seconds() - self.used_at > UNUSED_S:
                self.end(errors.NOT_LEADER_OR_FOLLOWER)
                return
            try:
                if not self.replica.serving:
                    raise ShareRefused(errors.NOT_LEADER_OR_FOLLOWER)
                # Records that arrive while the member waits count as new.
                end = self.replica.high_watermark if end is None else end
                start = await self._read_state(end)
            except ShareRefused as refused:
                if refused.kafka_code == errors.FENCED_LEADER_EPOCH:
                    self.end(errors.NOT_LEADER_OR_FOLLOWER)
                    return
            except (CorruptLog, NotLocal, OSError) as error:
                self.replica.read_failed(error)
            else:
                await self._start_serving(start)
                return
            await pause(self._clock, RETRY_BACKOFF_S)

    async def _read_state(self, end: Offset) -> Offset:
        """Read the stored state, and return the group's start offset. `end` is the offset that `latest` stands for.

        :raises ShareRefused: the state cannot be read now.
        :raises CorruptLog, NotLocal, OSError: the log cannot be read.
        """
        self._state = await self._states.read(self.key, self.term)
        if self._state.start == UNKNOWN:
            await self._catch_up()  # another node may just have accepted a config that sets the start offset
            return await self._initial_start_offset(end)
        return self._state.start

    async def _start_serving(self, start: Offset) -> None:
        """Build the state machine from the state that was read, and store it before any record is delivered."""
        machine = SharePartition(start, self._state.spans, self.outcomes, *self._clock_readings())
        machine.restore_uncounted(self._sync_volatile_state().uncounted)
        if not self._state.serial:  # the next leader must begin here too, and expect earlier deliveries
            machine.mark_dirty()
        self._stored_machine = machine
        await self.persist()
        if not self.end_code:
            self.machine = machine
            if machine.keys.is_in_use:
                self.queue.review_settings()
            self._start_dead_letters(machine, machine.pending_dead_letters())
            self.notify_available()

    def _sync_volatile_state(self) -> VolatileState:
        """Return the volatile state, after clearing it if the loaded state is new: in a new term, or after a reset."""
        volatile, state = self.volatile, self._state
        if volatile.state_id != (state.state_epoch, state.created_ms):
            is_inherited = volatile.state_id is None and state.serial > 0
            volatile.state_id, volatile.uncounted = (state.state_epoch, state.created_ms), UncountedDeliveries()
            volatile.earlier_end = self.replica.log.epoch_end(self.term - 1)[1] if is_inherited else 0
            volatile.withheld_since = self._clock.seconds()
            volatile.withheld_until = volatile.withheld_since + LATE_ACCEPT_S
        return volatile

    def _clock_readings(self) -> tuple[float, int]:
        return self._clock.seconds(), self._clock.wall_ms()

    async def _initial_start_offset(self, end: Offset) -> Offset:
        """The start offset of a group that has not read the partition before.

        :raises CorruptLog, OSError: the log cannot be read.
        """
        reset, replica = self.settings.auto_offset_reset, self.replica
        if reset == EARLIEST:
            return replica.log_start
        if reset.startswith(BY_DURATION):
            found = await replica.offset_for_time(self._clock.wall_ms() - duration_ms(reset.removeprefix(BY_DURATION)))
            return max(found[1], replica.log_start) if found is not None else end
        return end

    @property
    def _is_writing(self) -> bool:
        return bool(self._waiting) or self._in_flight is not None

    def when_stored(self, done: OnStored, may_delay: bool = False) -> None:
        """Store the current state, and call `done` with an error code, or with 0 once it is durable.
        See `StateWriteBatcher.add`."""
        machine, in_flight = self._stored_machine, self._in_flight
        if self.end_code or machine is None:
            done(self.end_code or errors.NOT_LEADER_OR_FOLLOWER)
        elif machine.version == self._stored_version:
            done(0)
        elif in_flight is not None and in_flight.version == machine.version:
            in_flight.callers.append(done)
        else:
            self._waiting.append(done)
            self._batcher.add(self, may_delay)

    def persist(self, may_delay: bool = False) -> Deferred[int]:
        """Like `when_stored`, with a Deferred."""
        done: Deferred[int] = Deferred()
        self.when_stored(done.callback, may_delay)
        return done

    def probe_state_epoch(self) -> None:
        """Store the state although it has not changed.
        If an operator has replaced it, the write is fenced and serving ends."""
        if self.machine is not None:
            self.machine.mark_dirty()
            self.store_changes()

    def begin_write(self) -> ShareState | None:
        machine, last = self._stored_machine, self._state
        if machine is None or not self.alive:
            self.end(errors.NOT_LEADER_OR_FOLLOWER)
            return None
        letters = [] if self._writing_dead_letters or self.machine is None else machine.pending_dead_letters()
        self._in_flight, self._waiting = StateWrite(machine.version, letters, self._waiting), []
        pages = machine.keys.take_changed_pages()
        spans = tuple(machine.stored_spans(*self._clock_readings(), is_paged=bool(pages)))
        self._state = ShareState(
            last.state_epoch,
            self.term,
            wrap_counter(last.serial + 1),
            machine.start,
            machine.delivery_complete_count,
            spans,
            last.created_ms,
            pages=pages,
        )
        return self._state

    def end_write(self, code: int) -> bool:
        """Handle a write's result. Return False to have it retried, because responses to members depend on it."""
        write, self._in_flight = self._in_flight, None
        if write is None:
            return True  # serving has ended
        self._on_write(code)
        if code:
            self._waiting[:0] = write.callers
            if self._stored_machine is not None:
                self._stored_machine.keys.forget_pages()
            if code in FATAL_ERRORS or not self.alive:
                self.end(code if code == errors.UNKNOWN_SERVER_ERROR else errors.NOT_LEADER_OR_FOLLOWER)
            return bool(self.end_code)
        self._stored_version = write.version
        if self.machine is not None:
            self._start_dead_letters(self.machine, write.pending_dead_letters)
        self._call_back(write.callers, 0)
        return True

    def _call_back(self, callers: list[OnStored], code: int) -> None:
        for done in callers:
            try:
                done(code)
            except Exception:  # the others need their results all the same
                self.log.failure("responding to an acknowledgement has failed")

    def _start_dead_letters(self, machine: SharePartition, letters: list[RecordSpan]) -> None:
        if letters and not self.end_code:
            self._writing_dead_letters = True
            Deferred.fromCoroutine(self._dead_letter_and_archive(machine, letters)).addErrback(self._failed)

    async def _dead_letter_and_archive(self, machine: SharePartition, letters: list[RecordSpan]) -> None:
        """Write the dead letters of records whose abandonment is already stored, then archive these records. After a
        crash, the next leader writes the dead letters again.
        """
        for letter in letters:
            await self._write_dead_letters(self, letter)
            if not self.alive:
                return
            machine.mark_dead_lettered(letter)
        self._writing_dead_letters = False
        machine.mark_dirty()  # this write also finds the records that were given up meanwhile
        self.persist()

    def _failed(self, failure: object) -> None:
        self.log.error(
            "the state of share group {group} cannot be read or written: {why}", group=self.key.group, why=failure
        )
        self.end(errors.UNKNOWN_SERVER_ERROR)

    def end(self, code: int) -> None:
        """Stop serving the partition, and fail waiting callers with `code`."""
        self.end_code = self.end_code or code
        self._unwatch()
        self.queue.ended(self)
        if self.queue.limiter is not None:
            self.queue.limiter.forget(self, LATE_ACCEPT_S)
        if self.queue.fair is not None:
            self.queue.fair.forget(self)
        callers = [*(self._in_flight.callers if self._in_flight is not None else ()), *self._waiting]
        self._in_flight, self._waiting = None, []
        self._call_back(callers, code)

    # ── acknowledgements and timers ───────────────────────────────────────────────────────────────────────────────────

    def acknowledge(self, member: str, rows: Sequence[AcknowledgementBatch], may_block: bool = False) -> None:
        """Apply a member's acknowledgements. They may be confirmed only `when_stored`.

        :raises ShareRefused: one of them is invalid, and none is applied.
        """
        if self.end_code:
            raise ShareRefused(self.end_code)
        if self.machine is None:
            raise ShareRefused(errors.INVALID_RECORD_STATE, "no records have been delivered yet")
        for row in rows:
            if row.lock_lost and row.last >= max(self.machine.end, self.volatile.earlier_end):
                raise ShareRefused(errors.INVALID_REQUEST, "No leader has delivered these records.")
        if self.machine.acknowledge(member, rows, self._clock.seconds(), self.settings.for_member(may_block)):
            self.notify_available()
        if self.queue.limiter is not None:
            self.queue.limiter.note_settled()
        if self.queue.fair is not None:
            self.queue.fair.note_changed(self)

    def reclaim(self, member: str, running: Sequence[OffsetRange], may_block: bool) -> list[OffsetRange]:
        """Keep a worker's running records locked, or lock them again. Returns those that no other member can get.

        :raises ShareRefused: the partition is not served, or its group forbids renewals.
        """
        machine, settings, log_start = self.machine, self.settings.for_member(may_block), self.replica.log_start
        if self.end_code or machine is None:
            raise ShareRefused(self.end_code or errors.COORDINATOR_LOAD_IN_PROGRESS)
        if not settings.renew_enabled:
            raise ShareRefused(errors.INVALID_RECORD_STATE, "The group has share.renew.acknowledge.enable=false.")
        delivered_end, acquired = max(machine.end, self.volatile.earlier_end), machine.acquired_count
        delivered = [OffsetRange(first, min(end, delivered_end)) for first, end in running if first < delivered_end]
        held = machine.reclaim(member, delivered, self._clock.seconds(), settings)
        if self.queue.limiter is not None and machine.acquired_count > acquired:
            self.queue.limiter.note_reclaimed(self)
        if self.queue.fair is not None:
            self.queue.fair.note_changed(self)
        deleted = [OffsetRange(first, min(end, log_start)) for first, end in running if first < log_start]
        return deleted + held

    def disown(self, member: str) -> None:
        """Begin a worker's new session. It may have missed a response, so it keeps only the jobs that it reclaims."""
        if self.machine is not None:
            self.machine.disown(member, self._clock.seconds() + LATE_ACCEPT_S)

    def resume_after_stall(self, now: float, stall_s: float) -> None:
        """Give workers time to renew and reclaim their locks, which they could not while this node stood still."""
        if self.machine is not None:
            self.machine.extend_worker_locks(now + LATE_ACCEPT_S)
        if self.volatile.withheld_until:
            self.volatile.withheld_until = min(self.volatile.withheld_until + stall_s, now + LATE_ACCEPT_S)

    def release(self, member: str) -> None:
        """Release the records of a member whose session has ended."""
        if self.machine is not None and self.machine.release(member, self.settings):
            if self.queue.fair is not None:
                self.queue.fair.note_changed(self)
            self.persist()
            self.notify_available()

    def tick(self, now: float) -> None:
        """Expire acquisition locks and delays, drop deleted records, and store any changes."""
        machine = self.machine
        if machine is None:
            return
        self.reader.forget()
        if machine.end == self._end_at_tick:
            self.tail.forget()
        self.excerpts.expire(now)
        self._end_at_tick = machine.end
        deleted = machine.trim(self.replica.log_start)
        expired = machine.expire(now, self.settings)
        if self.queue.fair is not None:
            self.queue.fair.tick_partition(self)
        self._withhold_during_stuck_writes(now)
        if 0 < self.volatile.withheld_until <= now:
            self.volatile.withheld_until, expired = 0.0, True
        # A changed config can also make the partition fetchable.
        if expired or deleted or (self.tp not in self.queue.ready and self.is_fetchable()):
            self.notify_available()
        self.store_changes()

    def _withhold_during_stuck_writes(self, now: float) -> None:
        """A session has one request at a time, so an unconfirmed acknowledgement delays reclaims in all partitions."""
        volatile, (version, since) = self.volatile, self._write_progress
        if not self._is_writing or version != self._stored_version:
            self._write_progress = self._stored_version, now
        elif now - since >= STUCK_WRITE_S:
            self.queue.write_stuck_at = now
        if volatile.withheld_until:
            until = min(self.queue.write_stuck_at + AFTER_STUCK_WRITE_S, volatile.withheld_since + MAX_WITHHOLD_S)
            volatile.withheld_until = max(volatile.withheld_until, until)

    def store_changes(self) -> None:
        """Begin to store the state if it has changed, unless a write is in flight."""
        if self.machine is not None and self.machine.version != self._stored_version and not self._is_writing:
            self.persist()
