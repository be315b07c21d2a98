"""The share coordinator of one partition of ``__share_group_state``: checks epochs, and writes states to the log."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from twisted.internet.defer import Deferred, fail, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.coordinators.shard import KeyedRow, Shard
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.turns import Once, at_turn_end
from nebula.broker.replicas.replica import Replica
from nebula.cluster.shares import RecordState, SharePartition, ShareRefused, StoredSpan
from nebula.cluster.shares import records as formats
from nebula.cluster.shares.records import UNKNOWN, ShareKey, ShareState
from nebula.cluster.wrapping import is_later, wrap_counter
from nebula.model import GroupID, NotLeading, Offset, Term
from nebula.wire import errors

STATE_BYTES, SPAN_BYTES = 600, 120
"""Bytes of memory that a state takes beside its group's name, and each of its spans."""
MAX_SHARD_BYTES = 256 << 20
"""The memory use of one shard's states above which new states are refused."""
REFUSAL_REPORTED_MS = 60_000
"""The time for which a refused group is reported. While it has members, each heartbeat requests its states again."""
MAX_REFUSED_GROUPS = 100
"""The maximum number of refused groups that one shard reports."""
BATCH_BYTES = 1 << 20
"""Bytes of records at which a shard writes its batch before the reactor turn ends."""
DEPOSED = errors.FENCED_STATE_EPOCH
"""The error code for a reset of a group coordinator that has been replaced."""


class StateChange(NamedTuple):
    """A change that is not committed yet. None stands for no state."""

    key: ShareKey
    before: ShareState | None
    state: ShareState | None
    done: Deferred[ShareState]


class ShareStateShard(Shard):
    """The share partition states in one partition of ``__share_group_state``.

    The in-memory state is ahead of the log; a request completes once the log has its change.
    All changes of a reactor turn are one batch.
    """

    log = Logger()

    def __init__(self, index: int, replica: Replica, clock: DatedClock) -> None:
        super().__init__(index, replica, clock.wall_ms)
        self.states: dict[ShareKey, ShareState] = {}
        self.nbytes = 0
        """Approximate memory use in bytes."""
        self.with_dead_letters: dict[ShareKey, None] = {}
        """The states that have dead letters to write."""
        self._refused_ms: dict[str, int] = {}
        """The time at which each group was last refused a new state for lack of memory."""
        self._uncommitted: Counter[ShareKey] = Counter()
        """The number of uncommitted changes of each state."""
        self._coordinator_terms: dict[GroupID, Term] = {}
        """For each partition of ``__consumer_offsets``, the latest term in which its leader has sent a reset."""
        self._changes: list[StateChange] = []
        self._records: list[KeyedRow] = []
        self._record_bytes = 0
        self._flush_soon = Once(partial(at_turn_end, clock), self._flush)

    def load_record(self, key: bytes, value: bytes) -> None:
        self._set_state(formats.read_key(key), formats.read_value(value))

    def load_open_record(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """Do nothing: this topic has no transactional writes."""

    def abandon(self) -> None:
        """Do nothing: every waiter is waiting for a commit, which fails by itself."""

    def _set_state(self, key: ShareKey, state: ShareState | None) -> None:
        self.nbytes -= _size(key, self.states.pop(key, None))
        self.with_dead_letters.pop(key, None)
        if state is not None:
            self.states[key] = state
            self.nbytes += _size(key, state)
            if any(span.state == RecordState.ARCHIVING for span in state.spans):
                self.with_dead_letters[key] = None

    def state_of(self, key: ShareKey) -> ShareState:
        """Look up a state. :raises ShareRefused: the group's coordinator has not initialized it, or has deleted it."""
        state = self.states.get(key)
        if state is None:
            text = f"group {key.group} has no state for partition {key.partition} of topic {key.topic_id}"
            raise ShareRefused(errors.GROUP_ID_NOT_FOUND, text)
        return state

    def describe(self, key: ShareKey, log_start: Offset = 0, with_spans: bool = False) -> ShareState:
        """The state without the records before `log_start`, even if its leader has not stored their deletion yet.

        :raises ShareRefused: there is no state.
        """
        state = self.state_of(key)
        if state.start != UNKNOWN and log_start > state.start:
            rest = SharePartition(state.start, state.spans)
            rest.trim(log_start)
            state = state._replace(start=rest.start, delivery_complete_count=rest.delivery_complete_count)
        return state if with_spans else state._replace(spans=())

    # ── requests ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def admit_reset(self, term: Term, coordinator: GroupID, coordinator_term: Term) -> None:
        """Check a reset's terms, before `initialize` or `delete`. :raises ShareRefused: it may be outdated."""
        if term != self.term:
            raise ShareRefused(errors.NOT_COORDINATOR)
        if coordinator_term < self._coordinator_terms.get(coordinator, 0):
            raise ShareRefused(DEPOSED)
        self._coordinator_terms[coordinator] = coordinator_term

    def initialize(self, key: ShareKey, state_epoch: int, start: Offset, *rows: Sequence[int]) -> Deferred[ShareState]:
        """Initialize a group's state for a partition. An existing state is replaced, which fences the partition's
        leader.

        :param rows: the fields of the initial spans.
        """
        current, now_ms = self.states.get(key), self.wall_ms()
        if current is None and self.nbytes > MAX_SHARD_BYTES:
            self._note_refusal(key.group, now_ms)
            return fail(ShareRefused(errors.POLICY_VIOLATION, "share groups are consuming too many partitions"))
        epoch = wrap_counter(max(state_epoch, current.state_epoch + 1 if current is not None else 0))
        leader_epoch = current.leader_epoch if current is not None else -1
        spans = tuple(StoredSpan(*row) for row in rows)
        machine = SharePartition(start, spans)
        return self._store(
            key,
            ShareState(epoch, leader_epoch, 0, machine.start, machine.delivery_complete_count, spans, now_ms, now_ms),
        )

    def _note_refusal(self, group: str, now_ms: int) -> None:
        if group not in self._refused_ms:
            self._refused_ms = {name: self._refused_ms[name] for name in self.refused_groups()}
            if len(self._refused_ms) >= MAX_REFUSED_GROUPS:
                return
            if not self._refused_ms:
                self.log.warn("{text} `nebula doctor` lists the affected groups.", text=self.describe_refusal(group))
        self._refused_ms[group] = now_ms

    def refused_groups(self) -> list[str]:
        """The groups that were recently refused a new state, if the memory limit is still exceeded."""
        if self.nbytes <= MAX_SHARD_BYTES:
            return []
        since_ms = self.wall_ms() - REFUSAL_REPORTED_MS
        return [group for group, at_ms in self._refused_ms.items() if at_ms >= since_ms]

    def describe_refusal(self, group: str) -> str:
        return (
            f"Share group {group} is not assigned its new partitions, because the states in {self.replica.name} "
            f"have reached their memory limit of {MAX_SHARD_BYTES >> 20} MiB."
        )

    def read(self, key: ShareKey, leader_epoch: Term) -> Deferred[ShareState]:
        """The state, for the partition's leader. From now on no earlier leader may write it.

        :raises ShareRefused: there is none, or a later leader has asked.
        """
        current = self.state_of(key)
        if leader_epoch < current.leader_epoch:
            raise ShareRefused(
                errors.FENCED_LEADER_EPOCH, f"the state belongs to a leader of term {current.leader_epoch}"
            )
        if leader_epoch == current.leader_epoch:
            return self._confirm_unchanged(key, current)
        return self._store(key, current._replace(leader_epoch=leader_epoch))

    def replace(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        """Store a leader's state. :raises ShareRefused: the leader is fenced, or there is no state."""
        current = self.state_of(key)
        if state.state_epoch != current.state_epoch:
            raise ShareRefused(errors.FENCED_STATE_EPOCH, f"the state epoch is now {current.state_epoch}")
        if state.created_ms != current.created_ms:  # a group that was deleted and created again repeats its epochs
            raise ShareRefused(errors.FENCED_STATE_EPOCH, "the state was deleted, and has been created again")
        if state.leader_epoch < current.leader_epoch:
            raise ShareRefused(
                errors.FENCED_LEADER_EPOCH, f"the state belongs to a leader of term {current.leader_epoch}"
            )
        if state.leader_epoch == current.leader_epoch and not is_later(state.serial, current.serial):
            if (state.serial, state.start, state.spans) != (current.serial, current.start, current.spans):
                raise ShareRefused(errors.FENCED_LEADER_EPOCH, "the leader has written a newer state")
            return self._confirm_unchanged(key, current)  # a repeated write
        return self._store(key, state._replace(written_ms=self.wall_ms()))

    def delete(self, key: ShareKey) -> Deferred[ShareState]:
        """Delete the group's state for the partition."""
        return self._store(key, None)

    # ── the log ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def _confirm_unchanged(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        """Respond with an unchanged state, once it is committed and this node is confirmed as the coordinator."""
        if self._uncommitted[key]:
            return self._store(key, state)

        def replaced(failure: Failure) -> None:
            failure.trap(NotLeading)
            raise ShareRefused(errors.NOT_COORDINATOR)

        return maybeDeferred(self.replica.confirmed).addErrback(replaced).addCallback(lambda _none: state)

    def _store(self, key: ShareKey, state: ShareState | None) -> Deferred[ShareState]:
        done: Deferred[ShareState] = Deferred()
        name, value = formats.state_key(key), formats.state_value(state) if state is not None else None
        self._changes.append(StateChange(key, self.states.get(key), state, done))
        self._records.append((name, value))
        self._record_bytes += len(name) + len(value or b"")
        self._set_state(key, state)
        self._uncommitted[key] += 1
        if self._record_bytes >= BATCH_BYTES:
            self._flush()
        else:
            self._flush_soon()
        return done

    def _flush(self) -> None:
        changes, records = self._changes, self._records
        self._changes, self._records, self._record_bytes = [], [], 0
        if changes:
            self.write(records, partial(self._stored, changes))

    def _stored(self, changes: list[StateChange], code: int) -> None:
        for key, before, state, _done in reversed(changes):
            self._uncommitted[key] -= 1
            if not self._uncommitted[key]:
                del self._uncommitted[key]
            if code and self.states.get(key) is state:
                self._set_state(key, before)
        for change in changes:
            if code:
                change.done.errback(ShareRefused(code))
            else:
                change.done.callback(change.state or ShareState(0))


def _size(key: ShareKey, state: ShareState | None) -> int:
    return 0 if state is None else STATE_BYTES + len(key.group) + SPAN_BYTES * len(state.spans)
