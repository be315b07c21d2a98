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

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, TypeVar

from twisted.internet.defer import Deferred, maybeDeferred, succeed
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
from nebula.broker.coordinators.shard import CoordinatedTopic, Shard, Shards
from nebula.broker.coordinators.share_state_shard import DEPOSED, ShareStateShard
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import Once, at_turn_end
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.shares import ShareRefused, StoredSpan
from nebula.cluster.shares.records import TOPIC, ShareKey, ShareState
from nebula.levels import SHARE_NOTICES, SHARE_STATES_BY_GROUP
from nebula.model import GroupID, NebulaError, NodeName, Offset, Term, TopicPartition
from nebula.rare_branches import mark_rare
from nebula.wire import errors

T = TypeVar("T")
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

        :param with_spans: needs level 5.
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
        if leader is not None and not self._calls.is_served_by(leader, reset_share_states):
            return await self._ask(operation, leader, rows)
        sender = coordinator.replica.group, coordinator.term
        return await self._call(leader, len(rows), reset_share_states, operation, sender, addressed)

    async def _call(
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
            elif leader is not None and self._cluster.finalized(SHARE_NOTICES):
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
        if cluster.finalized(SHARE_STATES_BY_GROUP) or key.topic_id in cluster.state.topics.by_id:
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
    return state._replace(spans=tuple(StoredSpan(*span) for span in state.spans))


def _encode_state(state: ShareState) -> Sequence[Any]:
    """Encode a state as a list. Only a delayed span has a fifth field, because nodes before level 4 expect four."""
    return [*state[:5], [span if span.due_ms else span[:4] for span in state.spans], *state[6:]]


def _state_result(code: int, state: ShareState | None) -> StateResult:
    return code, state and _encode_state(state)


def _write_result(code: int, state: ShareState | None) -> StateResult:
    """The result of a write. Its caller knows the state, but earlier releases expect one."""
    return code, state and [state.state_epoch]


def _gather(outcomes: Sequence[Deferred[Any]], to_result: Callable[[int, ShareState | None], T]) -> Deferred[list[T]]:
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
