"""The persistent state of share partitions, stored by the leaders of the partitions of ``__share_group_state``.

Partition leaders read and write these states, and group coordinators initialize and delete them. A write passes three
classes: `StateWriteBatcher` collects acknowledgements, `ShareStates` forwards the new states to the node that owns
them, and there `ShareStateShard` checks their epochs and appends them to the log.

Initializing or deleting a state discards the group's acknowledgements, so an outdated *reset* of either kind must never
be executed (call rule 2). A reset is outdated once a later one of the group has been executed:

- A coordinator sends the resets of a group one after the other,
  and the same owner refuses a late copy by the call's number.
- A reset names its coordinator's term, and the owner refuses it if a later coordinator has sent one.
- The owner remembers that only for its own term, so a reset names that term too, and is refused in any other. The
  coordinator confirms its leadership after it has chosen the term, so no later coordinator can have sent a reset to
  an earlier owner.
"""

from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf
from operator import attrgetter
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred, fail, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.calls.declaration import PeerCall
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import (
    StateResult,
    StateRow,
    access_share_states,
    notify_share_leader,
    reset_share_states,
)
from nebula.broker.coordinators.shard import CoordinatedTopic, KeyedRow, Shard, Shards
from nebula.broker.process.clock import Clock, DatedClock, Timer, pause
from nebula.broker.process.turns import Once, at_turn_end
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.shares import RecordState, SharePartition, ShareRefused, StoredSpan
from nebula.cluster.shares import records as formats
from nebula.cluster.shares.records import TOPIC, UNKNOWN, ShareKey, ShareState
from nebula.cluster.wrapping import is_later, wrap_counter
from nebula.model import GroupID, NebulaError, NodeName, NotLeading, Offset, Term, TopicPartition
from nebula.rare_branches import mark_rare
from nebula.wire import errors

STATE_BYTES, SPAN_BYTES, PAGE_BYTES = 600, 120, 48
"""Bytes of memory that a state takes beside its group's name, each of its spans, and each page beside its rows."""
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
_SPAN_STATE, _CONTENT = attrgetter("state"), attrgetter("serial", "start", "spans", "pages")
INITIALIZE, READ, WRITE, DELETE, DESCRIBE = "begin", "read", "write", "end", "look"
"""The operations on states, as calls between nodes spell them."""
REPLACED, DEAD_LETTERS = "replaced", "letters"
"""The kinds of notices: a state was reset or deleted, or it has dead letters to write."""
DEAD_LETTER_NOTICE_INTERVAL_S = 2.0
"""Seconds between the notices of dead letters."""
RETRIABLE_ERRORS = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
))  # fmt: skip
"""The retriable error codes."""
RETRY_BACKOFF_S = 0.1
"""Seconds between attempts, which is about the duration of an election."""
RETRY_TIMEOUT_S = 10.0
"""The maximum time for which a request is retried."""
MAX_ROWS_PER_CALL = 1_000
"""Rows in one call to a node."""
AskOwner = Callable[[NodeName | None, Sequence[StateRow]], Awaitable[Sequence[StateResult]]]
"""Sends rows once to the node that owns their states; None stands for an unknown one."""
MAX_DELAY_S = 0.02
"""The longest time for which a round is put off."""
MAX_PARTITIONS = 500
"""The partitions in one round, which take some milliseconds to encode."""
WriteStates = Callable[[Sequence[tuple[ShareKey, ShareState]]], Deferred[list[int]]]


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
        self.taken_over_at = clock.seconds() if replica.end.offset else -inf
        """The time until which an earlier leader may have served the states."""
        self.states: dict[ShareKey, ShareState] = {}
        """The states as they are stored. Their spans are complete only after `without_pages`."""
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
        self._set_state(*formats.read_record(self.states, key, value))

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
            if RecordState.ARCHIVING in map(_SPAN_STATE, state.spans):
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
        state = state.without_pages() if with_spans or log_start > state.start else state
        if state.start != UNKNOWN and log_start > state.start:
            rest = SharePartition(state.start, state.spans)
            rest.trim(log_start)
            state = state._replace(start=rest.start, delivery_complete_count=rest.delivery_complete_count)
        return state if with_spans else state._replace(spans=(), pages=())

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
        state = state.with_pages_of(current)
        if state.leader_epoch == current.leader_epoch and not is_later(state.serial, current.serial):
            if _CONTENT(state) != _CONTENT(current):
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
        self._changes.append(StateChange(key, before := self.states.get(key), state, done))
        for name, value in formats.change_records(key, before, state):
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
            self.write(records, partial(self._stored, changes))  # calls back when a majority has them on disk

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
    if state is None:
        return 0
    paged = PAGE_BYTES * len(state.pages) + sum(map(len, filter(None, state.pages))) if state.pages else 0
    return STATE_BYTES + len(key.group) + SPAN_BYTES * len(state.spans) + paged


class PendingWrites(NamedTuple):
    """The rows of one call, and for each caller the number of its rows and the Deferred for their codes."""

    rows: list[StateRow]
    callers: list[tuple[int, Deferred[list[int]]]]


class ShareStates(CoordinatedTopic[ShareStateShard]):
    """The interface to share states.
    Each request fails with `ShareRefused` if it is refused, or no coordinator is available."""

    def __init__(self, cluster: ClusterView, replicas: Replicas, links: Links, clock: DatedClock) -> None:
        shards = Shards(lambda index, replica: ShareStateShard(index, replica, clock), clock)
        super().__init__(TOPIC, ShareRefused, shards, cluster, replicas)
        self._calls = links.peer_calls
        self._clock = clock
        self._writes: dict[NodeName | None, list[PendingWrites]] = {}
        """The writes of this reactor turn."""
        self._send_soon = Once(partial(at_turn_end, clock), self._send_writes)
        self._next_notice_at = 0.0
        self.on_notice: Callable[[str, ShareKey, Replica], None] = lambda kind, key, replica: None
        """Called with each notice about a partition that this node leads."""

    async def read(self, key: ShareKey, leader_epoch: int) -> ShareState:
        """The state of a partition, for its leader."""
        [(code, state)] = await self.ask(READ, [[*key, leader_epoch]])
        if code:
            raise ShareRefused(code)
        return _decode_state(state)

    def locator(self, key: ShareKey) -> str:
        """A string that is equal for states which are always stored in the same partition."""
        return self._cluster.state.share_state_locator(key)

    def shard_with(self, key: ShareKey) -> ShareStateShard:
        """:raises ShareRefused: this node does not own the state, or has not loaded it yet."""
        return self.shard_of(self.locator(key))

    def write(self, states: Sequence[tuple[ShareKey, ShareState]]) -> Deferred[list[int]]:
        """Try once to store states that have one locator.
        Fires with an error code for each, or with 0 once it is durable.

        The writes of a reactor turn are one call to each other node that owns some.
        """
        owner = self._owner(states[0][0])[0]
        if owner == self._cluster.me.node:
            return _gather([maybeDeferred(self._replace, *each) for each in states], lambda code, _state: code)
        done: Deferred[list[int]] = Deferred()
        calls = self._writes.setdefault(owner, [PendingWrites([], [])])
        if len(calls[-1].rows) >= MAX_ROWS_PER_CALL:
            calls.append(PendingWrites([], []))
        calls[-1].rows.extend([(*key, _encode_state(state)) for key, state in states])
        calls[-1].callers.append((len(states), done))
        self._send_soon()
        return done

    def _send_writes(self) -> None:
        writes, self._writes = self._writes, {}
        for owner, calls in writes.items():
            for call in calls:
                Deferred.fromCoroutine(self._write_at(owner, call))

    async def _write_at(self, owner: NodeName | None, call: PendingWrites) -> None:
        try:
            results = await self._call(owner, len(call.rows), access_share_states, WRITE, call.rows)
            codes = iter([code for (code, _state), _row in zip(results, call.rows, strict=True)])
        except Exception:  # every write needs a result, whatever the error
            failure = Failure()
            for _count, done in call.callers:
                done.errback(failure)
        else:
            for count, done in call.callers:
                done.callback(list(islice(codes, count)))

    async def describe(
        self,
        rows: Sequence[tuple[ShareKey, Offset]],
        timeout_s: float = RETRY_TIMEOUT_S,
        with_spans: bool = False,
        strict: bool = False,
    ) -> list[ShareState | None]:
        """The state of each partition in `rows`, given with its log start offset;
        None if it has none or the state is unavailable.

        :raises ShareRefused: with `strict`, if a state is unavailable.
        """
        arguments = [True] if with_spans else []
        responses = await self.ask(DESCRIBE, [[*key, log_start, *arguments] for key, log_start in rows], timeout_s)
        is_unavailable = strict and any(code in RETRIABLE_ERRORS for code, _fields in responses)
        if is_unavailable and self._cluster.topic(TOPIC) is not None:
            raise ShareRefused(errors.COORDINATOR_NOT_AVAILABLE, f"A partition of {TOPIC} is unavailable.")
        return [_decode_state(state) if not code else None for code, state in responses]

    async def ask(
        self, operation: str, rows: Sequence[StateRow], timeout_s: float = RETRY_TIMEOUT_S
    ) -> list[StateResult]:
        """Send the rows to the nodes that own their states, retrying retriable errors.
        The results are in the order of the rows."""
        return await self._ask_owners(partial(self._ask, operation), rows, timeout_s)

    async def reset(self, operation: str, rows: Sequence[StateRow], coordinator: Shard) -> list[int]:
        """Execute `INITIALIZE` or `DELETE` for a group of `coordinator`, for as long as that leads.
        Return an error code for each row."""
        results = await self._ask_owners(partial(self._reset_at, operation, coordinator), rows, RETRY_TIMEOUT_S)
        return [errors.NOT_COORDINATOR if code == DEPOSED else code for code, _state in results]

    async def _ask_owners(self, ask: AskOwner, rows: Sequence[StateRow], timeout_s: float) -> list[StateResult]:
        until = self._clock.seconds() + timeout_s
        found: list[StateResult] = [(errors.COORDINATOR_NOT_AVAILABLE, None)] * len(rows)
        pending = list(range(len(rows)))
        while True:
            for leader, indexes in self._by_leader(rows, pending).items():
                for at in range(0, len(indexes), MAX_ROWS_PER_CALL):
                    chunk = indexes[at : at + MAX_ROWS_PER_CALL]
                    responses = await ask(leader, [rows[index] for index in chunk])
                    for index, response in zip(chunk, responses, strict=True):
                        found[index] = response
            pending = [index for index in pending if found[index][0] in RETRIABLE_ERRORS]
            if not pending or self._clock.seconds() >= until:
                return found
            await pause(self._clock, RETRY_BACKOFF_S)

    def _by_leader(self, rows: Sequence[StateRow], indexes: Sequence[int]) -> dict[NodeName | None, list[int]]:
        found: dict[NodeName | None, list[int]] = {}
        for index in indexes:
            found.setdefault(self._owner(rows[index])[0], []).append(index)
        return found

    def _owner(self, row: StateRow) -> tuple[NodeName | None, Term]:
        location = self.locate(self.locator(ShareKey(*row[:3])))
        return self._cluster.live_leader(location[1]) if location is not None else (None, 0)

    async def _ask(self, operation: str, leader: NodeName | None, rows: Sequence[StateRow]) -> Sequence[StateResult]:
        if leader == self._cluster.me.node:
            return await self.serve_locally(operation, rows)
        return await self._call(leader, len(rows), access_share_states, operation, rows)

    async def _reset_at(
        self, operation: str, coordinator: Shard, leader: NodeName | None, rows: Sequence[StateRow]
    ) -> Sequence[StateResult]:
        addressed = [(self._owner(row)[1], row) for row in rows]
        if not await coordinator.still_leads():
            mark_rare("a deposed coordinator gives up the reset of a share state")
            return [(DEPOSED, None)] * len(rows)
        sender = coordinator.replica.group, coordinator.term
        return await self._call(leader, len(rows), reset_share_states, operation, sender, addressed)

    async def _call[**P](
        self,
        leader: NodeName | None,
        count: int,
        call: PeerCall[P, list[StateResult]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Sequence[StateResult]:
        if leader is not None:
            with suppress(NebulaError):
                return await self._calls.ask(leader, call, *args, **kwargs)
        return [(errors.COORDINATOR_NOT_AVAILABLE, None)] * count

    # ── notices to the partitions' leaders ────────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Do the periodic work, and remind the leaders of waiting dead letters. A new leader would otherwise read a
        state only when a member fetches."""
        super().tick()
        if self.now() >= self._next_notice_at:
            self._next_notice_at = self.now() + DEAD_LETTER_NOTICE_INTERVAL_S
            self._notify(DEAD_LETTERS, [key for shard in self.shards() for key in shard.with_dead_letters])

    def _notify(self, kind: str, keys: Iterable[ShareKey]) -> None:
        """Send a notice to the leaders of these partitions.
        A leader that misses `REPLACED` is fenced by its next write."""
        by_leader: dict[NodeName | None, list[ShareKey]] = {}
        for key in keys:
            topic = self._cluster.state.topics.by_id.get(key.topic_id)
            if topic is not None and 0 <= key.partition < len(topic.partitions):
                leader = self._cluster.live_leader(topic.partitions[key.partition].group)[0]
                by_leader.setdefault(leader, []).append(key)
        for leader, rows in by_leader.items():
            if leader == self._cluster.me.node:
                self._handle_notice(kind, rows)
            elif leader is not None:
                for at in range(0, len(rows), MAX_ROWS_PER_CALL):
                    sent = self._calls.ask(leader, notify_share_leader, kind, rows[at : at + MAX_ROWS_PER_CALL])
                    sent.addErrback(lambda failure: failure.trap(NebulaError))

    def _handle_notice(self, kind: str, keys: Sequence[ShareKey]) -> None:
        for key in keys:
            topic = self._cluster.state.topics.by_id.get(key.topic_id)
            replica = self._replicas.by_name.get(TopicPartition(topic.name, key.partition)) if topic else None
            if replica is not None and replica.serving:
                self.on_notice(kind, key, replica)

    # ── this node's states ────────────────────────────────────────────────────────────────────────────────────────────

    def serve_peers(self) -> None:
        access_share_states.serve(self._calls, self.serve_locally)
        reset_share_states.serve(self._calls, self._serve_reset)
        notify_share_leader.serve(self._calls, self._handle_notice)

    async def _serve_reset(
        self, operation: str, coordinator: tuple[GroupID, Term], rows: Sequence[tuple[Term, StateRow]]
    ) -> list[StateResult]:
        codes = [self._admit_reset(term, row, coordinator) for term, row in rows]
        admitted = [row for (_term, row), code in zip(rows, codes, strict=True) if not code]
        results = iter(await self.serve_locally(operation, admitted))
        return [(code, None) if code else next(results) for code in codes]

    def _admit_reset(self, term: Term, row: StateRow, coordinator: tuple[GroupID, Term]) -> int:
        try:
            self.shard_with(ShareKey(*row[:3])).admit_reset(term, *coordinator)
        except ShareRefused as refused:
            return refused.kafka_code
        return 0

    def serve_locally(self, operation: str, rows: Sequence[StateRow]) -> Deferred[list[StateResult]]:
        """Serve a request for the states that this node owns."""
        keys = [ShareKey(*row[:3]) for row in rows] if operation in (INITIALIZE, DELETE) else []
        replaced = list(filter(self._was_read, keys))
        outcomes = [maybeDeferred(self._execute, operation, row) for row in rows]
        self._notify(REPLACED, replaced)
        return _gather(outcomes, _write_result if operation == WRITE else _state_result)

    def _replace(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        return self.shard_with(key).replace(key, state)

    def _was_read(self, key: ShareKey) -> bool:
        """Whether this node owns the state, and a leader may have it in memory."""
        try:
            return self.shard_with(key).state_of(key).leader_epoch >= 0
        except ShareRefused:
            return False

    def _is_located(self, key: ShareKey, operation: str) -> bool:
        """Whether this node can tell where a state belongs.
        An unknown topic may be from after a level that it has not applied yet."""
        cluster = self._cluster
        if cluster.state.is_migrated or key.topic_id in cluster.state.topics.by_id:
            return True
        return operation == DELETE and cluster.caught_up  # the topic was deleted

    def _execute(self, operation: str, row: StateRow) -> ShareState | Deferred[ShareState]:
        key, arguments = ShareKey(*row[:3]), row[3:]
        if operation in (INITIALIZE, DELETE) and not self._is_located(key, operation):
            raise ShareRefused(errors.COORDINATOR_LOAD_IN_PROGRESS)
        shard = self.shard_with(key)
        if operation == READ:
            return shard.read(key, *arguments)
        if operation == WRITE:
            return shard.replace(key, _decode_state(*arguments))
        if operation == INITIALIZE:
            return shard.initialize(key, *arguments)
        if operation == DELETE:
            return shard.delete(key)
        return shard.describe(key, *arguments)


def _decode_state(fields: Sequence[Any]) -> ShareState:
    """Decode a state from the list in a call between nodes."""
    state = ShareState(*fields)
    pages = tuple([None if page is None else b64decode(page) for page in state.pages])
    return state._replace(spans=tuple(StoredSpan(*span) for span in state.spans), pages=pages)


def _encode_state(state: ShareState) -> Sequence[Any]:
    """Encode a state as a list. Only a delayed span has a fifth field, and only a state with pages has a ninth."""
    fields = [*state[:5], [span if span.due_ms else span[:4] for span in state.spans], *state[6:8]]
    if state.pages:
        fields.append([None if page is None else b64encode(page).decode() for page in state.pages])
    return fields


def _state_result(code: int, state: ShareState | None) -> StateResult:
    return code, state and _encode_state(state.without_pages())


def _write_result(code: int, _state: ShareState | None) -> StateResult:
    """The result of a write, whose caller knows the state."""
    return code, None


def _gather[T](
    outcomes: Sequence[Deferred[Any]], to_result: Callable[[int, ShareState | None], T]
) -> Deferred[list[T]]:
    """Fire with a result for each outcome, made of its error code and its state. Fail at an unexpected error."""
    done: Deferred[list[T]] = Deferred()
    results: dict[int, T] = {}

    def settle(outcome: ShareState | Failure, index: int) -> None:
        if not isinstance(outcome, Failure):
            results[index] = to_result(0, outcome)
        elif isinstance(outcome.value, ShareRefused):
            results[index] = to_result(outcome.value.kafka_code, None)
        elif not done.called:
            done.errback(outcome)
        if len(results) == len(outcomes):
            done.callback([results[each] for each in range(len(results))])

    for index, each in enumerate(outcomes):
        each.addBoth(settle, index)
    return done if outcomes else succeed([])


class StoredPartition(Protocol):
    key: ShareKey

    def begin_write(self) -> ShareState | None:
        """The state to store; None if the partition is no longer served."""

    def end_write(self, code: int) -> bool:
        """Take the write's error code. Return False if the write has to be repeated."""


class StateWriteBatcher:
    """Stores the acknowledgements of many members and partitions of a group with one replicated write, a *round*.

    A batcher serves those partitions whose states are in one partition of the state topic.

    Rules:

    1. One round is in flight at a time.
       It has the whole state of each of its partitions, so it includes all earlier changes.
    2. Nothing is confirmed before its round is durable.
    3. A fetch confirms its acknowledgements only with its response, which waits for records. So while enough other
       members wait for the next records, a write would speed nothing up, and is put off for at most `MAX_DELAY_S`.
    """

    log = Logger()

    def __init__(self, write: WriteStates, clock: Clock, has_spare_members: Callable[[int], bool]) -> None:
        """:param has_spare_members: whether enough members wait for records, while so many wait for a write."""
        self._write = write
        self._clock = clock
        self._has_spare_members = has_spare_members
        self._partitions: dict[StoredPartition, None] = {}
        """The partitions of the next round."""
        self._callers = 0
        self._due_at = 0.0
        self._is_in_flight = False
        self._timer: Timer | None = None
        self._begin_soon = Once(partial(at_turn_end, clock), self._begin)

    def add(self, partition: StoredPartition, may_delay: bool) -> None:
        """Store a partition's state with the next round.
        `may_delay`: its caller goes on to wait for records (rule 3)."""
        if not may_delay:
            self._due_at = 0.0
        elif not self._partitions:
            self._due_at = self._clock.seconds() + MAX_DELAY_S
        self._partitions[partition] = None
        self._callers += 1
        self.check()

    def check(self) -> None:
        """Begin the next round at the end of this reactor turn, or set its timer."""
        if self._is_in_flight or not self._partitions:
            return
        delay_s = self._due_at - self._clock.seconds() if self._has_spare_members(self._callers) else 0.0
        if delay_s <= 0:
            self._begin_soon()
        elif self._timer is None:
            self._timer = self._clock.callLater(delay_s, self._begin)

    def _begin(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = None
        if self._is_in_flight:
            return
        taken = list(self._partitions)
        self._partitions = dict.fromkeys(islice(self._partitions, MAX_PARTITIONS, None))
        self._callers, self._due_at = 0, 0.0
        self._is_in_flight = True
        states = {each: state for each in taken[:MAX_PARTITIONS] if (state := each.begin_write()) is not None}
        if not states:
            return self._finish_round()
        written = self._write([(each.key, state) for each, state in states.items()])
        written.addErrback(self._failed, len(states)).addCallback(self._end, list(states))

    def _failed(self, failure: Failure, count: int) -> list[int]:
        self.log.failure("the states of a share group cannot be written", failure)
        return [errors.UNKNOWN_SERVER_ERROR] * count

    def _end(self, codes: list[int], partitions: list[StoredPartition]) -> None:
        to_retry = [each for each, code in zip(partitions, codes, strict=True) if not each.end_write(code)]
        if to_retry:
            self._partitions, self._due_at = dict.fromkeys(to_retry) | self._partitions, 0.0
            self._clock.callLater(RETRY_BACKOFF_S, self._finish_round)
        else:
            self._finish_round()

    def _finish_round(self) -> None:
        self._is_in_flight = False
        self.check()
