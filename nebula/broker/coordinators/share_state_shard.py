"""ShareStateShard: what share groups have done with partitions, in one partition of ``__share_group_state``."""

from __future__ import annotations

from collections import Counter

from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.coordinators.shard import Shard
from nebula.broker.process.clock import DatedClock
from nebula.broker.replicas.replica import Replica
from nebula.cluster.shares import SharePartition, ShareRefused
from nebula.cluster.shares import records as formats
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.model import NotLeading, Offset, Term
from nebula.wire import errors

ROW, SPAN = 600, 120
"""Bytes of memory that a state takes beside its group's name, and each of its spans."""
MOST = 256 << 20
"""Bytes that the states of one shard may take. No new ones are taken then."""


class ShareStateShard(Shard):
    """States by key. What is in memory is ahead of the log; whoever asked is answered when the log has it."""

    def __init__(self, index: int, replica: Replica, clock: DatedClock) -> None:
        super().__init__(index, replica, clock.wall_ms)
        self.states: dict[ShareKey, ShareState] = {}
        self.nbytes = 0
        """What they take, about."""
        self._flying: Counter[ShareKey] = Counter()
        """How many changes of a state the log does not have yet."""

    def take_up(self, key: bytes, value: bytes) -> None:
        self._keep(formats.read_key(key), formats.read_value(value))

    def take_up_open(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """Nothing is written here in transactions."""

    def abandon(self) -> None:
        """Nobody waits for anything but a commit."""

    def _keep(self, key: ShareKey, state: ShareState | None) -> None:
        self.nbytes -= _size(key, self.states.pop(key, None))
        if state is not None:
            self.states[key] = state
            self.nbytes += _size(key, state)

    def known(self, key: ShareKey) -> ShareState:
        """:raises ShareRefused: the group's coordinator has not begun with this partition yet, or not any more."""
        state = self.states.get(key)
        if state is None:
            text = f"group {key.group} has no state for partition {key.partition} of topic {key.topic_id}"
            raise ShareRefused(errors.GROUP_ID_NOT_FOUND, text)
        return state

    def look(self, key: ShareKey, log_start: Offset = 0) -> ShareState:
        """Where the group is, without the spans. What lies before `log_start` is deleted, also if its leader has not stored that yet.

        :raises ShareRefused: there is no state.
        """
        state = self.known(key)
        if state.start != UNKNOWN and log_start > state.start:
            rest = SharePartition(state.start, state.spans)
            rest.trim(log_start)
            state = state._replace(start=rest.start, settled=rest.settled)
        return state._replace(spans=())

    # ── what is asked ───────────────────────────────────────────────────────────────────────────────────────────────

    def begin(self, key: ShareKey, state_epoch: int, start: Offset) -> Deferred[ShareState]:
        """Let a group begin with a partition. If it has a state there already, that is replaced, and its leader hears of it."""
        known, now_ms = self.states.get(key), self.wall_ms()
        if known is None and self.nbytes > MOST:
            return fail(ShareRefused(errors.POLICY_VIOLATION, "share groups read too many partitions"))
        epoch = max(state_epoch, known.state_epoch + 1 if known is not None else 0)
        leader_epoch = known.leader_epoch if known is not None else -1
        return self._store(key, ShareState(epoch, leader_epoch, start=start, created_ms=now_ms, written_ms=now_ms))

    def read(self, key: ShareKey, leader_epoch: Term) -> Deferred[ShareState]:
        """The state, for the partition's leader. From now on no earlier leader may write it.

        :raises ShareRefused: there is none, or a later leader has asked.
        """
        known = self.known(key)
        if leader_epoch < known.leader_epoch:
            raise ShareRefused(errors.FENCED_LEADER_EPOCH, f"a leader of term {known.leader_epoch} has the state")
        if leader_epoch == known.leader_epoch:
            return self._answer(key, known)
        return self._store(key, known._replace(leader_epoch=leader_epoch))

    def replace(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        """Store what a leader says. :raises ShareRefused: it may not write any more, or there is no state."""
        known = self.known(key)
        if state.state_epoch != known.state_epoch:
            raise ShareRefused(errors.FENCED_STATE_EPOCH, f"the state has epoch {known.state_epoch} now")
        if state.leader_epoch < known.leader_epoch:
            raise ShareRefused(errors.FENCED_LEADER_EPOCH, f"a leader of term {known.leader_epoch} has the state")
        if state.leader_epoch == known.leader_epoch and state.serial <= known.serial:
            if (state.serial, state.start, state.spans) != (known.serial, known.start, known.spans):
                raise ShareRefused(errors.FENCED_LEADER_EPOCH, "the leader has written a later state")
            return self._answer(key, known)  # it came twice
        return self._store(key, state._replace(created_ms=known.created_ms, written_ms=self.wall_ms()))

    def forget(self, key: ShareKey) -> Deferred[ShareState]:
        """The group has nothing to do with the partition any more."""
        return self._store(key, None)

    # ── the log ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _answer(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        """Answer with a state that stands already, once the log has it and it is certain that this node still coordinates."""
        if self._flying[key]:
            return self._store(key, state)

        def replaced(failure: Failure) -> None:
            failure.trap(NotLeading)
            raise ShareRefused(errors.NOT_COORDINATOR)

        return maybeDeferred(self.replica.confirmed).addErrback(replaced).addCallback(lambda _none: state)

    def _store(self, key: ShareKey, state: ShareState | None) -> Deferred[ShareState]:
        done: Deferred[ShareState] = Deferred()
        before = self.states.get(key)
        self._keep(key, state)
        self._flying[key] += 1

        def stored(code: int) -> None:
            self._flying[key] -= 1
            if not self._flying[key]:
                del self._flying[key]
            if code:
                if self.states.get(key) is state:
                    self._keep(key, before)
                done.errback(ShareRefused(code))
            else:
                done.callback(state or ShareState(0))

        value = formats.state_value(state) if state is not None else None
        self.write([(formats.state_key(key), value)], stored)
        return done


def _size(key: ShareKey, state: ShareState | None) -> int:
    return 0 if state is None else ROW + len(key.group) + SPAN * len(state.spans)
