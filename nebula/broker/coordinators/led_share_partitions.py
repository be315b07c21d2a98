"""LedSharePartitions: the partitions that this node leads, as share groups read them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.share_excerpts import ShareExcerpts
from nebula.broker.coordinators.share_queue import ShareQueue, TopicIdIndex
from nebula.broker.coordinators.share_reader import ShareReader, deliverable_end
from nebula.broker.coordinators.share_states import LETTERS, REPLACED, ShareStates
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.counters import Sample
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.tail_reader import TailReader
from nebula.cluster.group_configs import ISOLATION, LETTERS_TO, RESET, in_effect, share_settings
from nebula.cluster.shares import RecordSpan, SharePartition, ShareRefused, ShareSettings
from nebula.cluster.shares.partition import (
    BY_DURATION,
    EARLIEST,
    MemberAcknowledgements,
    ShareOutcome,
    TermMemory,
    UncountedDeliveries,
    duration_ms,
)
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.cluster.wrapping import wrap_counter
from nebula.errors.words import format_count
from nebula.model import Offset
from nebula.storage import CorruptLog, NotLocal
from nebula.wire import errors

LOCK_CHECK_INTERVAL_S = 0.25
"""Seconds between checks for expired acquisition locks."""
IDLE_S = 300.0
"""Seconds after which an unused partition is evicted. Its state can be read again."""
CRASHED_IDLE_S = 24 * 3600.0
"""The idle time of a partition with uncounted deliveries, which are not stored. A worker that crashes repeatedly
may be restarted only rarely.
"""
MAX_IDLE_COUNTS = 10_000
MAX_REPORTED_LIMITS = 10
LOST_REPORTED_S = 3600.0
"""Seconds for which a group's jobs that were given up without a dead letter are reported, after the last one."""
UNWRITABLE_AFTER_S = 15.0
"""Seconds for which all writes of a state must have failed before that is reported. An election takes less."""
UNWRITABLE_REPORTED_S = 60.0
"""Seconds for which a failed write is remembered if no other write follows it."""


class FailedWrites(NamedTuple):
    """The writes of a partition's state since the last successful one."""

    replica: Replica
    first_at: float
    last_at: float
    code: int
    """The error code of the last failed write."""


class GroupTopic(NamedTuple):
    """A share group, and a topic that it reads."""

    group: str
    topic_id: str


class KnownSettings(NamedTuple):
    """A group's settings, and the configs that they were parsed from.
    The cluster's state replaces configs, and never changes them."""

    own: Mapping[str, str] | None
    cluster: Mapping[str, str]
    settings: ShareSettings


class LedSharePartitions:
    """`tick` must be called every few tens of milliseconds."""

    def __init__(
        self, states: ShareStates, cluster: ClusterView, clock: DatedClock, turns: Turns, write_letters: WriteLetters
    ) -> None:
        self.states = states
        self._write_letters = write_letters
        self._cluster = cluster
        self._clock = clock
        self._turns = turns
        self._queues: dict[str, ShareQueue] = {}
        self._settings: dict[str, KnownSettings] = {}
        """For the groups that have a queue. Each request needs them several times."""
        self._led: dict[ShareKey, LedSharePartition] = {}
        self._outcomes: dict[GroupTopic, Counter[ShareOutcome]] = {}
        """Counts of record outcomes per group and topic, since this node began to lead their partitions."""
        self._given_up_earlier: dict[GroupTopic, int] = {}
        """The jobs given up by groups whose outcomes were dropped when they became idle, the oldest first."""
        self._given_up_seen = Counter[GroupTopic]()
        self._lost: dict[str, tuple[int, float]] = {}
        """For each group, the jobs that it has given up without a dead letter, and when it lost the last one."""
        self._failed_writes: dict[ShareKey, FailedWrites] = {}
        """The failed writes of each partition's state. They outlast its `LedSharePartition`, which some errors end."""
        self.is_stopping = False
        """Whether the node is closing its connections. That is no fault of their members, which keep their locks."""
        self._look_at = 0.0
        states.on_notice = self._noticed

    def now(self) -> float:
        """Seconds on a monotonic clock."""
        return self._clock.seconds()

    def settings(self, group: str) -> ShareSettings:
        """A group's current settings."""
        state, known = self._cluster.state, self._settings.get(group)
        own = state.group_configs.get(group)
        if known is None or known.own is not own or known.cluster is not state.cluster_configs:
            known = KnownSettings(own, state.cluster_configs, share_settings(self._configs(group)))
            if group in self._queues:
                self._settings[group] = known
        return known.settings

    def queue(self, group: str) -> ShareQueue:
        """A group's partitions with records, and its waiting members.
        It is dropped when it has neither partitions nor members."""
        if group not in self._queues:
            self._queues[group] = ShareQueue(self._turns.soon, self.states.write, self._clock)
        return self._queues[group]

    def has_start(self, group: str) -> bool:
        """Whether the group's start offset is configured."""
        return RESET.name in self._configs(group)

    def has_isolation(self, group: str) -> bool:
        """Whether the group's isolation level is configured."""
        return ISOLATION.name in self._configs(group)

    def _configs(self, group: str) -> Mapping[str, str]:
        return in_effect(self._cluster.state.group_configs.get(group, {}), self._cluster.state.cluster_configs)

    def get(self, key: ShareKey, replica: Replica) -> LedSharePartition:
        """The partition for a group that reads it. `replica` leads it here."""
        led = self._led.get(key)
        if led is None or not led.alive or led.replica is not replica or (led.used_at < 0 and led.quiet):
            if led is not None:
                led.end(errors.NOT_LEADER_OR_FOLLOWER)
            outcomes = self._outcomes.setdefault(GroupTopic(key.group, key.topic_id), Counter())
            earlier = led if led is not None and led.replica is replica and led.term == replica.term else None
            led = LedSharePartition(
                key,
                replica,
                self.states,
                self._clock,
                partial(self.settings, key.group),
                self._write_letters,
                outcomes,
                partial(self._cluster.wait_for_controller, patient=True),
                self.queue(key.group),
                TermMemory() if earlier is None else earlier.memory,
                partial(self._note_write, key, replica),
            )
            self._led[key] = led
        led.used_at = led.memory.last_used_at = self._clock.seconds()
        return led

    def _note_write(self, key: ShareKey, replica: Replica, code: int) -> None:
        earlier = self._failed_writes.pop(key, None)
        if code and code not in RESET_OR_DELETED:
            now = self._clock.seconds()
            self._failed_writes[key] = FailedWrites(replica, earlier.first_at if earlier else now, now, code)

    def _noticed(self, kind: str, key: ShareKey, replica: Replica) -> None:
        """Act on a notice from the coordinator of a partition's state."""
        led = self._led.get(key)
        if led is not None and led.alive:
            if kind == REPLACED:
                led.verify()
        elif kind == LETTERS and self.settings(key.group).letters_to:
            self.get(key, replica)

    def known(self, key: ShareKey) -> LedSharePartition | None:
        """The partition, if some member has asked for it here."""
        return self._led.get(key)

    def keep_locks(self) -> None:
        """The node is about to close its connections."""
        self.is_stopping = True

    def release(self, group: str, member: str) -> None:
        """Release the records of a member whose session has ended."""
        for led in [led for key, led in self._led.items() if key.group == group and not self.is_stopping]:
            led.release(member)

    def forget(self, group: str) -> None:
        """Mark the group's partitions as unused, so that changes made meanwhile apply to its next member."""
        for key in [key for key in self._led if key.group == group]:
            self._led[key].used_at = float("-inf")

    def tick(self) -> None:
        """Run the timers, and drop partitions that this node no longer leads."""
        self.states.tick()
        now = self._clock.seconds()
        if now < self._look_at:
            return
        self._look_at, before = now + LOCK_CHECK_INTERVAL_S, len(self._led)
        for key, led in list(self._led.items()):
            if not led.alive or (led.is_idle(now) and led.quiet):
                led.end(errors.NOT_LEADER_OR_FOLLOWER)
                del self._led[key]
            else:
                led.tick(now)
        self._count_lost(now)
        self._failed_writes = {
            key: failed
            for key, failed in self._failed_writes.items()
            if failed.replica.leads and now - failed.last_at < UNWRITABLE_REPORTED_S
        }
        groups = {key.group for key in self._led}
        self._queues = {group: queue for group, queue in self._queues.items() if group in groups or queue.waiting}
        self._settings = {group: known for group, known in self._settings.items() if group in self._queues}
        if len(self._led) < before:
            left = {GroupTopic(key.group, key.topic_id) for key in self._led}
            for each in self._outcomes.keys() - left:
                if count := self.given_up(*each):
                    self._given_up_earlier[each] = count
                del self._outcomes[each], self._given_up_seen[each]
            while len(self._given_up_earlier) > MAX_IDLE_COUNTS:
                del self._given_up_earlier[next(iter(self._given_up_earlier))]

    def _count_lost(self, now: float) -> None:
        for each, counts in self._outcomes.items():
            if new := counts[ShareOutcome.GIVEN_UP] - self._given_up_seen[each]:
                self._given_up_seen[each] += new
                self._lost[each.group] = self._lost.get(each.group, (0, now))[0] + new, now
        self._lost = {
            group: lost
            for group, lost in self._lost.items()
            if now - lost[1] < LOST_REPORTED_S and LETTERS_TO.name not in self._configs(group)
        }

    def lost_jobs(self) -> list[tuple[str, int]]:
        """The groups without a dead letter topic that have recently given up jobs here, and how many."""
        return [(group, count) for group, (count, _at) in self._lost.items()]

    def given_up(self, group: str, topic_id: str) -> int:
        """The jobs that a group has given up in partitions that this node has led since it started."""
        key = GroupTopic(group, topic_id)
        return self._given_up_earlier.get(key, 0) + self._outcomes.get(key, Counter())[ShareOutcome.GIVEN_UP]

    def reached_limits(self, group: str) -> list[str]:
        """Describe the limits that hold back a group's jobs."""
        found = (led.reached_limit() for key, led in self._led.items() if key.group == group and led.alive)
        return list(islice(filter(None, found), MAX_REPORTED_LIMITS))

    def blocked_dead_letters(self) -> list[LedSharePartition]:
        """The partitions whose next dead letter cannot be written."""
        return [led for led in self._led.values() if led.dead_letter_error and led.alive]

    def unwritable_states(self) -> list[tuple[str, FailedWrites]]:
        """The group and the failed writes of each partition whose state cannot be written."""
        return [
            (key.group, failed)
            for key, failed in self._failed_writes.items()
            if failed.last_at - failed.first_at >= UNWRITABLE_AFTER_S
        ]

    def samples(self) -> Iterator[Sample]:
        """The metrics about share groups."""
        out = Counter[GroupTopic]()
        for key, led in self._led.items():
            out[GroupTopic(key.group, key.topic_id)] += led.machine.out if led.machine is not None else 0
        for each, counts in list(self._outcomes.items()):
            topic = self._cluster.topic(None, bytes.fromhex(each.topic_id))
            if topic is not None:
                yield "nebula_group_records_out", (each.group, topic.name), out[each]
                for outcome in ShareOutcome:
                    yield "nebula_group_records", (each.group, topic.name, outcome.value), counts[outcome]


AGAIN_S = 0.1
"""Seconds between attempts to read a state that does not exist yet."""
UNUSED_S = 70.0
"""Seconds for which a state that is not there yet is waited for, after a member has asked:
longer than a fetch may wait."""
STAMP_S = 300.0
"""Seconds after which the state of a partition that is being read is rewritten,
so that nodes up to 0.5.0 see the group as active in their retention."""
RESET_OR_DELETED = frozenset((errors.FENCED_STATE_EPOCH, errors.GROUP_ID_NOT_FOUND))
FINAL = RESET_OR_DELETED | {errors.FENCED_LEADER_EPOCH, errors.UNKNOWN_SERVER_ERROR}
"""Write errors after which this leader must stop serving the partition."""
LATE_ACCEPT_S = 2.0
"""Seconds for which a new leader withholds the records of earlier terms from workers, so that they can accept the
finished ones. A worker notices the change within half a second, and reconnects within one."""


OnStored = Callable[[int], None]


class StateWrite(NamedTuple):
    """A write that is in flight."""

    version: int
    letters: list[RecordSpan]
    """The records that it stores as given up, whose dead letters can be written afterwards."""
    callers: list[OnStored]


WriteLetters = Callable[["LedSharePartition", RecordSpan], Awaitable[None]]
"""Writes dead letters for records, as far as that is possible."""


class LedSharePartition:
    """One share group's view of a partition that this node leads: the state machine and its persistent state.

    1. The state is read before any record is delivered, and nothing is delivered until the group's coordinator has
       initialized the partition.
    2. Acknowledgements are stored before they are confirmed (`share_rounds.py`).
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
        write_letters: WriteLetters,
        outcomes: Counter[ShareOutcome],
        catch_up: Callable[[], Awaitable[None]],
        queue: ShareQueue,
        memory: TermMemory,
        on_write: OnStored,
    ) -> None:
        self.key = key
        self.memory = memory
        self._on_write = on_write
        self.tp = TopicIdIndex(bytes.fromhex(key.topic_id), key.partition)
        self._queue = queue
        self.outcomes = outcomes
        self._catch_up = catch_up
        self.replica = replica
        self._rounds = queue.rounds(is_spread=states.locator(key) != key.group)
        self.reader, self.tail = ShareReader(replica), TailReader(replica)
        self.excerpts = ShareExcerpts()
        self.term = replica.term
        self._states = states
        self._clock = clock
        self._settings = settings
        self._write_letters = write_letters
        self._writing_dead_letters = False
        self.dead_letter_error = ""
        """The reason why the next dead letter cannot be written; empty if none is waiting."""
        self.machine: SharePartition | None = None
        """None until the state is read, and it is stored where the group begins."""
        self.ended = 0
        """The error code with which serving ended; 0 while it continues."""
        self.used_at = clock.seconds()
        """When a member asked for it last."""
        self._state = ShareState(0)
        self._written_at = clock.seconds()
        self._stored_version = 0
        """The version of the machine that the stored state is of."""
        self._stored_machine: SharePartition | None = None
        """The machine whose state is written. Unlike `machine`, it is set while the group's start is being stored."""
        self._waiting: list[OnStored] = []
        """The callers that wait for the next write."""
        self._in_flight: StateWrite | None = None
        self._end_at_tick: Offset = 0
        self._watching = False
        """Whether the replica reports its commits. Each report costs a return from the fast path."""
        self._load()

    @property
    def settings(self) -> ShareSettings:
        """The group's current settings."""
        return self._settings()

    @property
    def alive(self) -> bool:
        """Whether this node still leads the partition in the same term."""
        return not self.ended and self.replica.leads and self.replica.term == self.term

    @property
    def quiet(self) -> bool:
        """Whether no records are acquired and everything is stored, so that this object can be replaced."""
        return (
            self.machine is not None
            and self.machine.quiet
            and self._stored_version == self.machine.version
            and not self._is_writing
            and not self._writing_dead_letters
        )

    def reached_limit(self) -> str:
        """Describe the limit that holds back the next job; empty if there is none."""
        if (machine := self.machine) is None:
            return ""
        portion, name = machine.portion(self.settings, only_crashed=True), self.replica.name
        if portion is None and machine.end < self.replica.high_watermark:
            return (
                f"{name} delivers no new jobs: with {format_count(machine.out, 'acquired job')} among {machine.held:,} "
                f"that count, it has reached share.partition.max.record.locks ({self.settings.most_out})"
            )
        if portion is not None and portion.last_try:
            return f"offset {portion.first} of {name} must run alone, and waits for a worker without other jobs"
        return ""

    def is_idle(self, now: float) -> bool:
        """Whether no member has asked for the partition for so long that it can be evicted."""
        if self.memory.uncounted.total:
            return now - self.memory.last_used_at > CRASHED_IDLE_S
        return now - self.used_at > IDLE_S

    # ── waiting for it ──────────────────────────────────────────────────────────────────────────────────────────────

    def has_news(self) -> bool:
        """Whether a member would get records or an error. The queue is notified of the log's next change."""
        if not self.alive:
            return not self.ended  # members hear of a lost leadership before the partition is dropped
        machine, replica = self.machine, self.replica
        if not self._watching:
            self._watching = True
            replica.watch_commits(self._log_changed)
        if machine is None or not replica.serving:
            return False
        settings = self.settings
        first = machine.next_offset(settings)
        if first is None or first >= replica.peek_high_watermark():
            return False
        return not (settings.committed_only and replica.had_open_transactions) or first < deliverable_end(
            replica, settings
        )

    def has_backlog(self) -> bool:
        """Whether records follow all that were read. This watches nothing."""
        return self.machine is not None and self.machine.end < self.replica.peek_high_watermark()

    def _log_changed(self) -> None:
        self.moved()
        if not self._queue.waiting:  # the next fetch visits the partition in any case
            self._unwatch()

    def _unwatch(self) -> None:
        self._watching = False
        self.replica.watch_commits(self._log_changed, is_watching=False)

    def moved(self) -> None:
        """Notify the queue that more records may be available."""
        if not self.ended:
            self._queue.moved(self)

    # ── the state ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _load(self) -> None:
        Deferred.fromCoroutine(self._read()).addErrback(self._failed)

    async def _read(self) -> None:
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
                self._state = await self._states.read(self.key, self.term)
                if (
                    self._state.start == UNKNOWN
                ):  # another node may just have accepted a config that sets the start position
                    await self._catch_up()
                start = self._state.start if self._state.start != UNKNOWN else await self._first(end)
            except ShareRefused as refused:
                if refused.kafka_code == errors.FENCED_LEADER_EPOCH:
                    self.end(errors.NOT_LEADER_OR_FOLLOWER)
                    return
            except (CorruptLog, NotLocal, OSError) as error:
                self.replica.read_failed(error)
            else:
                machine = SharePartition(start, self._state.spans, self.outcomes, *self._moment())
                machine.recall(self._recall().uncounted)
                if not self._state.serial:  # the next leader must begin here too, and expect earlier deliveries
                    machine.version += 1
                self._stored_machine = machine
                await self.settle()  # before any record is delivered
                if not self.ended:
                    self.machine = machine
                    self._start_dead_letters(machine, machine.letters())
                    self.moved()
                return
            await pause(self._clock, AGAIN_S)

    def _recall(self) -> TermMemory:
        """The memory of the state that was just read. It begins anew with each term, and after a reset of the group."""
        memory, state = self.memory, self._state
        if memory.state_id != (state.state_epoch, state.created_ms):
            is_inherited = memory.state_id is None and state.serial > 0
            memory.state_id, memory.uncounted = (state.state_epoch, state.created_ms), UncountedDeliveries()
            memory.earlier_end = self.replica.log.epoch_end(self.term - 1)[1] if is_inherited else 0
            memory.withheld_until = self._clock.seconds() + LATE_ACCEPT_S
        return memory

    def _moment(self) -> tuple[float, int]:
        return self._clock.seconds(), self._clock.wall_ms()

    async def _first(self, end: Offset) -> Offset:
        """The start offset of a group that has not read the partition before.

        :raises CorruptLog, OSError: the log cannot be read.
        """
        reset, replica = self.settings.reset, self.replica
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
        See `StoreRounds.add`."""
        machine, in_flight = self._stored_machine, self._in_flight
        if self.ended or machine is None:
            done(self.ended or errors.NOT_LEADER_OR_FOLLOWER)
        elif machine.version == self._stored_version:
            done(0)
        elif in_flight is not None and in_flight.version == machine.version:
            in_flight.callers.append(done)
        else:
            self._waiting.append(done)
            self._rounds.add(self, may_delay)

    def settle(self, may_delay: bool = False) -> Deferred[int]:
        """Like `when_stored`, with a Deferred."""
        done: Deferred[int] = Deferred()
        self.when_stored(done.callback, may_delay)
        return done

    def verify(self) -> None:
        """Store the state although it has not changed.
        If an operator has replaced it, the write is fenced and serving ends."""
        if self.machine is not None:
            self.machine.version += 1
            self.store_changes()

    def begin_write(self) -> ShareState | None:
        machine, last = self._stored_machine, self._state
        if machine is None or not self.alive:
            self.end(errors.NOT_LEADER_OR_FOLLOWER)
            return None
        letters = [] if self._writing_dead_letters or self.machine is None else machine.letters()
        self._in_flight, self._waiting = StateWrite(machine.version, letters, self._waiting), []
        spans = tuple(machine.stored(*self._moment()))
        self._state = ShareState(
            last.state_epoch, self.term, wrap_counter(last.serial + 1), machine.start, machine.settled, spans, *last[6:]
        )
        return self._state

    def end_write(self, code: int) -> bool:
        """A write is repeated until it is accepted: earlier responses to members depend on it."""
        write, self._in_flight = self._in_flight, None
        if write is None:
            return True  # serving has ended
        self._on_write(code)
        if code:
            self._waiting[:0] = write.callers
            if code in FINAL or not self.alive:
                self.end(code if code == errors.UNKNOWN_SERVER_ERROR else errors.NOT_LEADER_OR_FOLLOWER)
            return bool(self.ended)
        self._stored_version, self._written_at = write.version, self._clock.seconds()
        if self.machine is not None:
            self._start_dead_letters(self.machine, write.letters)
        self._call_back(write.callers, 0)
        return True

    def _call_back(self, callers: list[OnStored], code: int) -> None:
        for done in callers:
            try:
                done(code)
            except Exception:  # the others need their results all the same
                self.log.failure("responding to an acknowledgement has failed")

    def _start_dead_letters(self, machine: SharePartition, letters: list[RecordSpan]) -> None:
        if letters and not self.ended:
            self._writing_dead_letters = True
            Deferred.fromCoroutine(self._write_dead_letters(machine, letters)).addErrback(self._failed)

    async def _write_dead_letters(self, machine: SharePartition, letters: list[RecordSpan]) -> None:
        """Write the dead letters of records whose abandonment is already stored, then archive these records. After a
        crash, the next leader writes the dead letters again.
        """
        for letter in letters:
            await self._write_letters(self, letter)
            if not self.alive:
                return
            machine.buried(letter)
        self._writing_dead_letters = False
        machine.version += 1  # this write also finds the records that were given up meanwhile
        self.settle()

    def _failed(self, failure: object) -> None:
        self.log.error(
            "the state of share group {group} cannot be read or written: {why}", group=self.key.group, why=failure
        )
        self.end(errors.UNKNOWN_SERVER_ERROR)

    def end(self, code: int) -> None:
        """Stop serving the partition, and fail waiting callers with `code`."""
        self.ended = self.ended or code
        self._unwatch()
        self._queue.ended(self)
        callers = [*(self._in_flight.callers if self._in_flight is not None else ()), *self._waiting]
        self._in_flight, self._waiting = None, []
        self._call_back(callers, code)

    # ── what members do ─────────────────────────────────────────────────────────────────────────────────────────────

    def answer(self, member: str, rows: Sequence[MemberAcknowledgements], may_block: bool = False) -> None:
        """Apply a member's acknowledgements. They may be confirmed only `when_stored`.

        :raises ShareRefused: one of them is invalid, and none is applied.
        """
        if self.ended:
            raise ShareRefused(self.ended)
        if self.machine is None:
            raise ShareRefused(errors.INVALID_RECORD_STATE, "no records have been delivered yet")
        for row in rows:
            if row.lock_lost and row.last >= max(self.machine.end, self.memory.earlier_end):
                raise ShareRefused(errors.INVALID_REQUEST, "No leader has delivered these records.")
        if self.machine.answer(member, rows, self._clock.seconds(), self.settings.for_member(may_block)):
            self.moved()

    def release(self, member: str) -> None:
        """Release the records of a member whose session has ended."""
        if self.machine is not None and self.machine.release(member, self.settings):
            self.settle()
            self.moved()

    def tick(self, now: float) -> None:
        """Expire acquisition locks and delays, drop deleted records, and store any changes."""
        machine = self.machine
        if machine is None:
            return
        self.reader.forget()
        if machine.end == self._end_at_tick:
            self.tail.forget()
            self.excerpts.forget()
        self._end_at_tick = machine.end
        deleted = machine.trim(self.replica.log_start)
        expired = machine.expire(now, self.settings)
        if 0 < self.memory.withheld_until <= now:
            self.memory.withheld_until, expired = 0.0, True
        if expired or deleted or (self.tp not in self._queue.ready and self.has_news()):  # configs may have changed
            self.moved()
        if now - self._written_at > STAMP_S and now - self.used_at < UNUSED_S:
            machine.version += 1
        self.store_changes()

    def store_changes(self) -> None:
        """Begin to store the state if it has changed, unless a write is in flight."""
        if self.machine is not None and self.machine.version != self._stored_version and not self._is_writing:
            self.settle()
