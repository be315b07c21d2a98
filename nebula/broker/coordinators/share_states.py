"""The persistent state of share partitions, stored by the leaders of the partitions of ``__share_group_state``.

Partition leaders read and write these states, and group coordinators initialize and delete them. Both use this module,
which forwards each request to the node that owns the state.

Initializing or deleting a state discards the group's acknowledgements, so an outdated *reset* of either kind must never
be executed (call rule 2). A reset is outdated once a later one of the group has been executed:

- A coordinator sends the resets of a group one after the other,
  and the same owner refuses a late copy by the call's number.
- A reset names its coordinator's term, and the owner refuses it if a later coordinator has sent one.
- The owner remembers that only for its own term, so a reset names that term too, and is refused in any other. The
  coordinator confirms its leadership after it has chosen the term, so no later coordinator can have sent a reset to
  an earlier owner.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, fail, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.calls.declaration import P, PeerCall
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
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import Once, at_turn_end
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import NewState, ShareGroup
from nebula.cluster.shares import RecordState, SharePartition, ShareRefused, StoredSpan
from nebula.cluster.shares import records as formats
from nebula.cluster.shares.records import TOPIC, UNKNOWN, ShareKey, ShareState
from nebula.cluster.wrapping import is_later, wrap_counter
from nebula.levels import SHARE_NOTICES, SHARE_STATES_BY_GROUP
from nebula.model import GroupID, NebulaError, NodeName, NotLeading, Offset, Term, TopicPartition
from nebula.rare_branches import mark_rare
from nebula.wire import errors

ROW, SPAN = 600, 120
"""Bytes of memory that a state takes beside its group's name, and each of its spans."""
MAX_SHARD_BYTES = 256 << 20
"""Bytes that the states of one shard may take. No new ones are taken then."""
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

    def __init__(self, index: int, replica: Replica, clock: DatedClock) -> None:
        super().__init__(index, replica, clock.wall_ms)
        self.states: dict[ShareKey, ShareState] = {}
        self.nbytes = 0
        """Approximate memory use in bytes."""
        self.with_letters: dict[ShareKey, None] = {}
        """The states that have dead letters to write."""
        self._flying: Counter[ShareKey] = Counter()
        """The number of uncommitted changes of each state."""
        self._coordinator_terms: dict[GroupID, Term] = {}
        """For each partition of ``__consumer_offsets``, the latest term in which its leader has sent a reset."""
        self._changes: list[StateChange] = []
        self._records: list[KeyedRow] = []
        self._record_bytes = 0
        self._flush_soon = Once(partial(at_turn_end, clock), self._flush)

    def take_up(self, key: bytes, value: bytes) -> None:
        self._keep(formats.read_key(key), formats.read_value(value))

    def take_up_open(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """Do nothing: this topic has no transactional writes."""

    def abandon(self) -> None:
        """Do nothing: every waiter is waiting for a commit, which fails by itself."""

    def _keep(self, key: ShareKey, state: ShareState | None) -> None:
        self.nbytes -= _size(key, self.states.pop(key, None))
        self.with_letters.pop(key, None)
        if state is not None:
            self.states[key] = state
            self.nbytes += _size(key, state)
            if any(span.state == RecordState.ARCHIVING for span in state.spans):
                self.with_letters[key] = None

    def known(self, key: ShareKey) -> ShareState:
        """:raises ShareRefused: the group's coordinator has not begun with this partition yet, or not any more."""
        state = self.states.get(key)
        if state is None:
            text = f"group {key.group} has no state for partition {key.partition} of topic {key.topic_id}"
            raise ShareRefused(errors.GROUP_ID_NOT_FOUND, text)
        return state

    def describe(self, key: ShareKey, log_start: Offset = 0, with_spans: bool = False) -> ShareState:
        """Where the group is. What lies before `log_start` is deleted, also if its leader has not stored that yet.

        :raises ShareRefused: there is no state.
        """
        state = self.known(key)
        if state.start != UNKNOWN and log_start > state.start:
            rest = SharePartition(state.start, state.spans)
            rest.trim(log_start)
            state = state._replace(start=rest.start, settled=rest.settled)
        return state if with_spans else state._replace(spans=())

    # ── what is asked ───────────────────────────────────────────────────────────────────────────────────────────────

    def admit_reset(self, term: Term, coordinator: GroupID, coordinator_term: Term) -> None:
        """Check the terms that a reset names, before `begin` or `forget`. :raises ShareRefused: it may be outdated."""
        if term != self.term:
            raise ShareRefused(errors.NOT_COORDINATOR)
        if coordinator_term < self._coordinator_terms.get(coordinator, 0):
            raise ShareRefused(DEPOSED)
        self._coordinator_terms[coordinator] = coordinator_term

    def begin(self, key: ShareKey, state_epoch: int, start: Offset, *rows: Sequence[int]) -> Deferred[ShareState]:
        """Initialize a group's state for a partition. An existing state is replaced, which fences the partition's
        leader.

        :param rows: the fields of the initial spans.
        """
        known, now_ms = self.states.get(key), self.wall_ms()
        if known is None and self.nbytes > MAX_SHARD_BYTES:
            return fail(ShareRefused(errors.POLICY_VIOLATION, "share groups are consuming too many partitions"))
        epoch = wrap_counter(max(state_epoch, known.state_epoch + 1 if known is not None else 0))
        leader_epoch = known.leader_epoch if known is not None else -1
        spans = tuple(StoredSpan(*row) for row in rows)
        machine = SharePartition(start, spans)
        return self._store(
            key, ShareState(epoch, leader_epoch, 0, machine.start, machine.settled, spans, now_ms, now_ms)
        )

    def read(self, key: ShareKey, leader_epoch: Term) -> Deferred[ShareState]:
        """The state, for the partition's leader. From now on no earlier leader may write it.

        :raises ShareRefused: there is none, or a later leader has asked.
        """
        known = self.known(key)
        if leader_epoch < known.leader_epoch:
            raise ShareRefused(
                errors.FENCED_LEADER_EPOCH, f"the state belongs to a leader of term {known.leader_epoch}"
            )
        if leader_epoch == known.leader_epoch:
            return self._answer(key, known)
        return self._store(key, known._replace(leader_epoch=leader_epoch))

    def replace(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        """Store a leader's state. :raises ShareRefused: the leader is fenced, or there is no state."""
        known = self.known(key)
        if state.state_epoch != known.state_epoch:
            raise ShareRefused(errors.FENCED_STATE_EPOCH, f"the state epoch is now {known.state_epoch}")
        if state.created_ms != known.created_ms:  # a group that was deleted and created again repeats its epochs
            raise ShareRefused(errors.FENCED_STATE_EPOCH, "the state was deleted, and has been created again")
        if state.leader_epoch < known.leader_epoch:
            raise ShareRefused(
                errors.FENCED_LEADER_EPOCH, f"the state belongs to a leader of term {known.leader_epoch}"
            )
        if state.leader_epoch == known.leader_epoch and not is_later(state.serial, known.serial):
            if (state.serial, state.start, state.spans) != (known.serial, known.start, known.spans):
                raise ShareRefused(errors.FENCED_LEADER_EPOCH, "the leader has written a newer state")
            return self._answer(key, known)  # it came twice
        return self._store(key, state._replace(written_ms=self.wall_ms()))

    def forget(self, key: ShareKey) -> Deferred[ShareState]:
        """Delete the group's state for the partition."""
        return self._store(key, None)

    # ── the log ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _answer(self, key: ShareKey, state: ShareState) -> Deferred[ShareState]:
        """Respond with an unchanged state, once it is committed and this node is confirmed as the coordinator."""
        if self._flying[key]:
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
        self._keep(key, state)
        self._flying[key] += 1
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
            self._flying[key] -= 1
            if not self._flying[key]:
                del self._flying[key]
            if code and self.states.get(key) is state:
                self._keep(key, before)
        for change in changes:
            if code:
                change.done.errback(ShareRefused(code))
            else:
                change.done.callback(change.state or ShareState(0))


def _size(key: ShareKey, state: ShareState | None) -> int:
    return 0 if state is None else ROW + len(key.group) + SPAN * len(state.spans)


REPLACED, LETTERS = "replaced", "letters"
"""The kinds of notices: a state was reset or deleted, or it has dead letters to write."""
LETTERS_INTERVAL_S = 2.0
"""Seconds between the notices of dead letters."""
AGAIN = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
))  # fmt: skip
"""The retriable error codes."""
AGAIN_S = 0.1
"""Seconds between two tries: an election takes as long."""
RETRY_TIMEOUT_S = 10.0
"""The maximum time for which a request is retried."""
IN_ONE_CALL = 1_000
"""Rows in one call to a node."""
AskOwner = Callable[[NodeName | None, Sequence[StateRow]], Awaitable[Sequence[StateResult]]]
"""Sends rows once to the node that owns their states; None stands for an unknown one."""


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
        self._letters_at = 0.0
        self.on_notice: Callable[[str, ShareKey, Replica], None] = lambda kind, key, replica: None
        """Called with each notice about a partition that this node leads."""

    async def read(self, key: ShareKey, leader_epoch: int) -> ShareState:
        """The state of a partition, for its leader."""
        [(code, state)] = await self.ask("read", [[*key, leader_epoch]])
        if code:
            raise ShareRefused(code)
        return _state(state)

    def locator(self, key: ShareKey) -> str:
        """A string that is equal for states which are always stored in the same partition."""
        return self._cluster.state.share_state_locator(key)

    def shard_with(self, key: ShareKey) -> ShareStateShard:
        """:raises ShareRefused: this node does not own the state, or has not loaded it yet."""
        return self.shard_of(self.locator(key))

    def write(self, states: Sequence[tuple[ShareKey, ShareState]]) -> Deferred[list[int]]:
        """Try once to store states that have one locator.
        Fires with an error code for each, or with 0 once it is durable.

        The writes of a reactor turn are one call to each owner's node.
        """
        done: Deferred[list[int]] = Deferred()
        owner = self._owner(states[0][0])[0]
        calls = self._writes.setdefault(owner, [PendingWrites([], [])])
        if len(calls[-1].rows) >= IN_ONE_CALL:
            calls.append(PendingWrites([], []))
        calls[-1].rows.extend([(*key, _sent(state)) for key, state in states])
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
            results = await self._ask("write", owner, call.rows)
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
        patience_s: float = RETRY_TIMEOUT_S,
        with_spans: bool = False,
        strict: bool = False,
    ) -> list[ShareState | None]:
        """The state of each partition in `rows`, given with its log start offset;
        None if it has none or the state is unavailable.

        :param with_spans: needs level 5.
        :raises ShareRefused: with `strict`, if a state is unavailable.
        """
        more = [True] if with_spans else []
        responses = await self.ask("look", [[*key, log_start, *more] for key, log_start in rows], patience_s)
        if strict and self._cluster.topic(TOPIC) is not None and any(code in AGAIN for code, _fields in responses):
            raise ShareRefused(errors.COORDINATOR_NOT_AVAILABLE, f"A partition of {TOPIC} is unavailable.")
        return [_state(state) if not code else None for code, state in responses]

    async def ask(self, what: str, rows: Sequence[StateRow], patience_s: float = RETRY_TIMEOUT_S) -> list[StateResult]:
        """Send the rows to the nodes that own their states, retrying retriable errors.
        The results are in the order of the rows."""
        return await self._ask_owners(partial(self._ask, what), rows, patience_s)

    async def reset(self, what: str, rows: Sequence[StateRow], coordinator: Shard) -> list[int]:
        """Execute "begin" or "end" for a group of `coordinator`, for as long as that leads.
        Return an error code for each row."""
        results = await self._ask_owners(partial(self._reset_at, what, coordinator), rows, RETRY_TIMEOUT_S)
        return [errors.NOT_COORDINATOR if code == DEPOSED else code for code, _state in results]

    async def _ask_owners(self, ask: AskOwner, rows: Sequence[StateRow], patience_s: float) -> list[StateResult]:
        until = self._clock.seconds() + patience_s
        found: list[StateResult] = [(errors.COORDINATOR_NOT_AVAILABLE, None)] * len(rows)
        left = list(range(len(rows)))
        while True:
            for leader, numbers in self._by_leader(rows, left).items():
                for at in range(0, len(numbers), IN_ONE_CALL):
                    some = numbers[at : at + IN_ONE_CALL]
                    responses = await ask(leader, [rows[number] for number in some])
                    for number, response in zip(some, responses, strict=True):
                        found[number] = response
            left = [number for number in left if found[number][0] in AGAIN]
            if not left or self._clock.seconds() >= until:
                return found
            await pause(self._clock, AGAIN_S)

    def _by_leader(self, rows: Sequence[StateRow], numbers: Sequence[int]) -> dict[NodeName | None, list[int]]:
        found: dict[NodeName | None, list[int]] = {}
        for number in numbers:
            found.setdefault(self._owner(rows[number])[0], []).append(number)
        return found

    def _owner(self, row: StateRow) -> tuple[NodeName | None, Term]:
        location = self.locate(self.locator(ShareKey(*row[:3])))
        return self._cluster.live_leader(location[1]) if location is not None else (None, 0)

    async def _ask(self, what: str, leader: NodeName | None, rows: Sequence[StateRow]) -> Sequence[StateResult]:
        if leader == self._cluster.me.node:
            return await self.here(what, rows)
        return await self._call(leader, len(rows), access_share_states, what, rows)

    async def _reset_at(
        self, what: str, coordinator: Shard, leader: NodeName | None, rows: Sequence[StateRow]
    ) -> Sequence[StateResult]:
        addressed = [(self._owner(row)[1], row) for row in rows]
        if not await coordinator.still_leads():
            mark_rare("a deposed coordinator gives up the reset of a share state")
            return [(DEPOSED, None)] * len(rows)
        if leader is not None and not self._calls.is_served_by(leader, reset_share_states):
            return await self._ask(what, leader, rows)
        sender = coordinator.replica.group, coordinator.term
        return await self._call(leader, len(rows), reset_share_states, what, sender, addressed)

    async def _call(
        self,
        leader: NodeName | None,
        count: int,
        call: PeerCall[P, list[StateResult]],
        /,
        *args: P.args,
        **none: P.kwargs,
    ) -> Sequence[StateResult]:
        if leader is not None:
            with suppress(NebulaError):
                return await self._calls.ask(leader, call, *args, **none)
        return [(errors.COORDINATOR_NOT_AVAILABLE, None)] * count

    # ── notices to the partitions' leaders ──────────────────────────────────────────────────────────────────────────

    def tick(self) -> None:
        """Also remind the leaders of waiting dead letters.
        A new leader would otherwise read a state only when a member fetches."""
        super().tick()
        if self.now() >= self._letters_at:
            self._letters_at = self.now() + LETTERS_INTERVAL_S
            self._notify(LETTERS, [key for shard in self.shards() for key in shard.with_letters])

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
                self._noticed(kind, rows)
            elif leader is not None and self._cluster.finalized(SHARE_NOTICES):
                for at in range(0, len(rows), IN_ONE_CALL):
                    sent = self._calls.ask(leader, notify_share_leader, kind, rows[at : at + IN_ONE_CALL])
                    sent.addErrback(lambda failure: failure.trap(NebulaError))

    def _noticed(self, kind: str, keys: Sequence[ShareKey]) -> None:
        for key in keys:
            topic = self._cluster.state.topics.by_id.get(key.topic_id)
            replica = self._replicas.by_name.get(TopicPartition(topic.name, key.partition)) if topic else None
            if replica is not None and replica.serving:
                self.on_notice(kind, key, replica)

    # ── this node's states ──────────────────────────────────────────────────────────────────────────────────────────

    def serve_peers(self) -> None:
        access_share_states.serve(self._calls, self.here)
        reset_share_states.serve(self._calls, self._reset_here)
        notify_share_leader.serve(self._calls, self._noticed)

    async def _reset_here(
        self, what: str, coordinator: tuple[GroupID, Term], rows: Sequence[tuple[Term, StateRow]]
    ) -> list[StateResult]:
        codes = [self._admit_reset(term, row, coordinator) for term, row in rows]
        results = iter(await self.here(what, [row for (_term, row), code in zip(rows, codes, strict=True) if not code]))
        return [(code, None) if code else next(results) for code in codes]

    def _admit_reset(self, term: Term, row: StateRow, coordinator: tuple[GroupID, Term]) -> int:
        try:
            self.shard_with(ShareKey(*row[:3])).admit_reset(term, *coordinator)
        except ShareRefused as refused:
            return refused.kafka_code
        return 0

    def here(self, what: str, rows: Sequence[StateRow]) -> Deferred[list[StateResult]]:
        """Serve a request for the states that this node owns."""

        async def answer() -> list[StateResult]:
            replaced = [ShareKey(*row[:3]) for row in rows] if what in ("begin", "end") else []
            replaced = [key for key in replaced if self._was_read(key)]
            waits = [maybeDeferred(self._do, what, row) for row in rows]
            self._notify(REPLACED, replaced)
            answered = _written if what == "write" else _answered
            return [await done.addCallbacks(answered, _refused) for done in waits]

        return Deferred.fromCoroutine(answer())

    def _was_read(self, key: ShareKey) -> bool:
        """Whether this node owns the state, and a leader may have it in memory."""
        try:
            return self.shard_with(key).known(key).leader_epoch >= 0
        except ShareRefused:
            return False

    def _is_located(self, key: ShareKey, what: str) -> bool:
        """Whether this node can tell where a state belongs.
        An unknown topic may be from after a level that it has not applied yet."""
        cluster = self._cluster
        if cluster.finalized(SHARE_STATES_BY_GROUP) or key.topic_id in cluster.state.topics.by_id:
            return True
        return what == "end" and cluster.caught_up  # the topic was deleted

    def _do(self, what: str, row: StateRow) -> ShareState | Deferred[ShareState]:
        key, more = ShareKey(*row[:3]), row[3:]
        if what in ("begin", "end") and not self._is_located(key, what):
            raise ShareRefused(errors.COORDINATOR_LOAD_IN_PROGRESS)
        shard = self.shard_with(key)
        if what == "read":
            return shard.read(key, *more)
        if what == "write":
            return shard.replace(key, _state(*more))
        if what == "begin":
            return shard.begin(key, *more)
        if what == "end":
            return shard.forget(key)
        return shard.describe(key, *more)


def _state(fields: Sequence[Any]) -> ShareState:
    """A state that came as a list."""
    state = ShareState(*fields)
    return state._replace(spans=tuple(StoredSpan(*span) for span in state.spans))


def _sent(state: ShareState) -> Sequence[Any]:
    """A state as a list. Only a delayed span has a fifth field, for nodes before level 4 know four."""
    return [*state[:5], [span if span.due_ms else span[:4] for span in state.spans], *state[6:]]


def _answered(state: ShareState) -> StateResult:
    return 0, _sent(state)


def _written(state: ShareState) -> StateResult:
    """The result of a write. Its caller knows the state, but earlier releases expect one."""
    return 0, [state.state_epoch]


def _refused(failure: Failure) -> StateResult:
    refused = failure.value
    if not isinstance(refused, ShareRefused):
        failure.raiseException()
    return refused.kafka_code, None


class ShareGroupStates:
    """Initializes and deletes share partition states for one group coordinator.
    Both return an error code per partition, or 0."""

    log = Logger()

    def __init__(self, coordinator: Shard, states: ShareStates | None) -> None:
        """Without `states`, no state is stored."""
        self._coordinator = coordinator
        self._states = states
        self._queues: dict[str, deque[tuple[str, Sequence[StateRow], Deferred[list[int]]]]] = {}
        """The resets that wait for one in progress, by the group's name:
        those of a deleted group precede those of its successor."""

    def begin(self, group: ShareGroup, rows: Sequence[NewState]) -> Deferred[list[int]]:
        """Set a group's start offset in each of these partitions, even in those that it has read before."""
        fields = [[*_key(group, row.tp), group.epoch, row.start, *row.spans] for row in rows]
        return self._reset(group.name, "begin", fields)

    def end(self, group: ShareGroup, partitions: Iterable[TopicIdPartition]) -> Deferred[list[int]]:
        """Delete the group's states for these partitions."""
        return self._reset(group.name, "end", [[*_key(group, tp)] for tp in partitions])

    def _reset(self, name: str, what: str, rows: Sequence[StateRow]) -> Deferred[list[int]]:
        if self._states is None:
            return succeed([errors.COORDINATOR_NOT_AVAILABLE] * len(rows))
        done: Deferred[list[int]] = Deferred()
        is_idle = name not in self._queues
        self._queues.setdefault(name, deque()).append((what, rows, done))
        if is_idle:
            Deferred.fromCoroutine(self._send_in_order(self._states, name))
        return done

    async def _send_in_order(self, states: ShareStates, name: str) -> None:
        queue = self._queues[name]
        while queue:
            what, rows, done = queue.popleft()
            try:
                codes = await states.reset(what, rows, self._coordinator)
            except Exception:  # every reset needs a result, whatever the error
                self.log.failure("the states of a share group cannot be changed")
                codes = [errors.UNKNOWN_SERVER_ERROR] * len(rows)
            done.callback(codes)
        del self._queues[name]


def _key(group: ShareGroup, tp: TopicIdPartition) -> ShareKey:
    return ShareKey(group.name, tp.topic_id.hex(), tp.partition)
