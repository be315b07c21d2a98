"""LedSharePartition: a partition that this node leads, as one share group reads it: its state machine, and the state that outlives it.

1. The state is read before a record is given out, and nothing is given out where the group's coordinator has not begun yet.
2. What members answer is stored before they hear that it counts. One write is under way at a time, and has all that came until then.
3. When the leadership goes, or a later leader has the state, it ends: nothing more is given out, and whoever waits asks the new leader.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.replicas.replica import Replica
from nebula.cluster.shares import RecordSpan, SharePartition, ShareRefused, ShareSettings
from nebula.cluster.shares.partition import MemberAnswers
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.cluster.shares.settings import BY_DURATION, EARLIEST, duration_ms
from nebula.cluster.shares.spans import ShareOutcome
from nebula.model import Offset
from nebula.storage import DamagedLog
from nebula.wire import errors

AGAIN_S = 0.1
"""Seconds between two tries to read a state that is not there yet, or to write one that nobody takes now."""
UNUSED_S = 70.0
"""Seconds for which a state that is not there yet is waited for, after a member has asked: longer than a fetch may wait."""
STAMP_S = 300.0
"""Seconds after which the state of a partition that members read is written again: retention keeps for live groups what they need."""
FINAL = frozenset((errors.FENCED_LEADER_EPOCH, errors.FENCED_STATE_EPOCH, errors.GROUP_ID_NOT_FOUND))
"""Refusals of a write after which this leader has nothing more to say."""


WriteLetters = Callable[["LedSharePartition", RecordSpan], Awaitable[None]]
"""Writes dead letters for records, as far as that is possible."""


class LedSharePartition:
    """Fits `WatchedPartition`: it moves when there may be more for members."""

    log = Logger()

    def __init__(
        self, key: ShareKey, replica: Replica, states: ShareStates, clock: DatedClock, settings: Callable[[], ShareSettings],
        write_letters: WriteLetters, outcomes: Counter[ShareOutcome],
    ) -> None:  # fmt: skip
        self.key = key
        self._outcomes = outcomes
        self.replica = replica
        self.term = replica.term
        self._states = states
        self._clock = clock
        self._settings = settings
        self._write_letters = write_letters
        self._burying = False
        self.machine: SharePartition | None = None
        """None until the state is read, and it is stored where the group begins."""
        self.ended = 0
        """Why it is of no use any more: Kafka's error code."""
        self.used_at = clock.seconds()
        """When a member asked for it last."""
        self._state = ShareState(0)
        self._written_at = clock.seconds()
        self._stored_version = 0
        """The version of the machine that the stored state is of."""
        self._writing = False
        self._waiting: list[Deferred[int]] = []
        """Who waits for the next write."""
        self._watchers: list[Callable[[], None]] = []
        self._load()

    @property
    def settings(self) -> ShareSettings:
        """The group's, as they are configured now."""
        return self._settings()

    @property
    def alive(self) -> bool:
        """Does this node still lead the partition, in the same term?"""
        return not self.ended and self.replica.leads and self.replica.term == self.term

    @property
    def quiet(self) -> bool:
        """Is nothing out, and all stored? Then another object may take its place."""
        return (
            self.machine is not None
            and self.machine.quiet
            and self._stored_version == self.machine.version
            and not self._writing
        )

    # ── waiting for it ──────────────────────────────────────────────────────────────────────────────────────────────

    def watch(self, wake: Callable[[], None]) -> None:
        """Call `wake` whenever there may be more records for members, or the leadership goes."""
        self._watchers.append(wake)
        self.replica.watch(wake)

    def unwatch(self, wake: Callable[[], None]) -> None:
        if wake in self._watchers:
            self._watchers.remove(wake)
        self.replica.unwatch(wake)

    def moved(self) -> None:
        """There may be more for members."""
        for wake in list(self._watchers):
            wake()

    # ── the state ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _load(self) -> None:
        loaded = Deferred.fromCoroutine(self._read())
        loaded.addErrback(partial(self.log.failure, "the state of a share group cannot be read"))

    async def _read(self) -> None:
        while self.alive:
            if self._clock.seconds() - self.used_at > UNUSED_S:
                self.end(errors.NOT_LEADER_OR_FOLLOWER)
                return
            try:
                if not self.replica.serving:
                    raise ShareRefused(errors.NOT_LEADER_OR_FOLLOWER)
                self._state = await self._states.read(self.key, self.term)
                start = self._state.start if self._state.start != UNKNOWN else self._first()
            except ShareRefused as refused:
                if refused.kafka_code == errors.FENCED_LEADER_EPOCH:
                    self.end(errors.NOT_LEADER_OR_FOLLOWER)
                    return
            except (DamagedLog, OSError) as error:
                self.replica.damaged(error)
            else:
                machine = SharePartition(start, self._state.spans, self._outcomes, *self._moment())
                if self._state.start == UNKNOWN:  # the next leader must not begin elsewhere
                    machine.version += 1
                if machine.version:
                    await self._begin(machine)
                if not self.ended:
                    self.machine = machine
                    self._bury_given_up(machine)
                    self.moved()
                return
            await pause(self._clock, AGAIN_S)

    def _moment(self) -> tuple[float, int]:
        return self._clock.seconds(), self._clock.wall_ms()

    def _first(self) -> Offset:
        """Where the group begins that has not read the partition before. :raises DamagedLog, OSError: the log cannot be read."""
        reset, replica = self.settings.reset, self.replica
        if reset == EARLIEST:
            return replica.log_start
        if reset.startswith(BY_DURATION):
            found = replica.log.offset_for_time(self._clock.wall_ms() - duration_ms(reset.removeprefix(BY_DURATION)))
            return max(found[1], replica.log_start) if found is not None else replica.high_watermark
        return replica.high_watermark

    async def _begin(self, machine: SharePartition) -> None:
        """Store where the group begins, before anybody gets a record."""
        done: Deferred[int] = Deferred()
        self._waiting.append(done)
        self._writing = True
        await self._write(machine)
        await done

    def settle(self) -> Deferred[int]:
        """Have the state stored as it is now. Fires with an error code, or 0 when the next leader will find it."""
        if self.ended or self.machine is None:
            return succeed(self.ended or errors.NOT_LEADER_OR_FOLLOWER)
        if self.machine.version == self._stored_version and not self._writing:
            return succeed(0)
        done: Deferred[int] = Deferred()
        self._waiting.append(done)
        if not self._writing:
            self._writing = True
            Deferred.fromCoroutine(self._write(self.machine)).addErrback(self._failed)
        return done

    async def _write(self, machine: SharePartition) -> None:
        while self._waiting and not self.ended:
            waiting, self._waiting = self._waiting, []
            version = machine.version
            self._state = self._state._replace(
                leader_epoch=self.term, serial=self._state.serial + 1, start=machine.start, settled=machine.settled,
                spans=tuple(machine.stored(*self._moment())),
            )  # fmt: skip
            code = await self._store()
            if code:
                self._waiting += waiting
                self.end(code)
                break
            self._stored_version, self._written_at = version, self._clock.seconds()
            for done in waiting:
                done.callback(0)
        self._writing = False
        self._bury_given_up(machine)

    def _bury_given_up(self, machine: SharePartition) -> None:
        if not self._burying and not self.ended and machine.letters():
            self._burying = True
            Deferred.fromCoroutine(self._bury(machine)).addErrback(self._failed)

    async def _bury(self, machine: SharePartition) -> None:
        """It is stored that these records were given up. Now their dead letters are written, and then they count as archived. After a
        crash the next leader writes the letters again."""
        for letter in machine.letters():
            await self._write_letters(self, letter)
            machine.buried(letter)
        self._burying = False
        self.settle()

    async def _store(self) -> int:
        """Until somebody takes it: what members were told of the records before depends on it."""
        while self.alive:
            try:
                await self._states.write(self.key, self._state)
            except ShareRefused as refused:
                if refused.kafka_code in FINAL:
                    return errors.NOT_LEADER_OR_FOLLOWER
            else:
                return 0
            await pause(self._clock, AGAIN_S)
        return errors.NOT_LEADER_OR_FOLLOWER

    def _failed(self, failure: object) -> None:
        self.log.error("the state of share group {group} cannot be written: {why}", group=self.key.group, why=failure)
        self._writing = False
        self.end(errors.UNKNOWN_SERVER_ERROR)

    def end(self, code: int) -> None:
        """It is of no use any more. Whoever waits is told `code`."""
        self.ended = self.ended or code
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done.callback(code)
        self.moved()

    # ── what members do ─────────────────────────────────────────────────────────────────────────────────────────────

    def answer(self, member: str, rows: Iterable[MemberAnswers]) -> Deferred[int]:
        """Take a member's answers. Fires with an error code, or 0 when they count for good.

        :raises ShareRefused: one of them is wrong, and none counts.
        """
        if self.ended:
            raise ShareRefused(self.ended)
        if self.machine is None:
            raise ShareRefused(errors.INVALID_RECORD_STATE, "nothing is out yet")
        self.machine.answer(member, rows, self._clock.seconds(), self.settings)
        self.moved()
        return self.settle()

    def release(self, member: str) -> None:
        """The member's session is over: others may have what was out to it."""
        if self.machine is not None and self.machine.release(member, self.settings):
            self.settle()
            self.moved()

    def tick(self, now: float) -> None:
        """Take back what members have had for too long, end delays, and forget what is deleted. What has changed is stored."""
        machine = self.machine
        if machine is None:
            return
        deleted = machine.trim(self.replica.log_start)
        if machine.expire(now, self.settings) or deleted:
            self.moved()
        if now - self._written_at > STAMP_S and now - self.used_at < UNUSED_S:
            machine.version += 1
        if machine.version != self._stored_version and not self._writing:
            self.settle()
