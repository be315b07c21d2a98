"""ShareStates: what share groups have done with partitions, kept by whichever nodes lead the partitions of ``__share_group_state``.

The leaders of partitions read and write these states, and the groups' coordinators begin and end them. Both ask here, and the question goes
to the node that has the state.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.coordinated_topic import CoordinatedTopic
from nebula.broker.coordinators.shards import Shards
from nebula.broker.coordinators.share_state_shard import ShareStateShard
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.replicas.environment import ServeCall
from nebula.broker.replicas.replicas import Replicas
from nebula.cluster.shares import ShareRefused, StoredSpan
from nebula.cluster.shares.records import TOPIC, ShareKey, ShareState
from nebula.model import NebulaError, NodeName, Offset
from nebula.wire import errors

CALL = "share_states"
"""The name of the call between nodes."""
FORM = (str, [[object]])
"""What is to be done, and rows of a key's three parts and what else it takes."""
AGAIN = frozenset((
    errors.COORDINATOR_LOAD_IN_PROGRESS, errors.COORDINATOR_NOT_AVAILABLE, errors.NOT_COORDINATOR,
))  # fmt: skip
"""Answers that may be others in a moment."""
AGAIN_S = 0.1
"""Seconds between two tries: an election takes as long."""
PATIENCE_S = 10.0
"""Seconds for which a question is asked again, at most."""
IN_ONE_CALL = 1_000
"""Rows in one call to a node."""
StateRow = Sequence[Any]
StateAnswer = tuple[int, Any]
"""Kafka's error code, and the state as a list."""


class ShareStates(CoordinatedTopic[ShareStateShard]):
    """Each request fails with `ShareRefused` if it is refused, or nobody can answer it now."""

    def __init__(self, cluster: ClusterView, replicas: Replicas, links: Links, clock: DatedClock) -> None:
        shards = Shards(lambda index, replica: ShareStateShard(index, replica, clock), clock)
        super().__init__(TOPIC, ShareRefused, shards, cluster, replicas)
        self._links = links
        self._clock = clock

    async def read(self, key: ShareKey, leader_epoch: int) -> ShareState:
        """The state of a partition, for its leader."""
        return await self._one("read", [*key, leader_epoch])

    async def write(self, key: ShareKey, state: ShareState) -> None:
        """Store what a partition's leader says."""
        await self._one("write", [*key, _sent(state)])

    async def begin(self, rows: Sequence[tuple[ShareKey, Offset]], epoch: int) -> list[int]:
        """Let a group begin with partitions, each at an offset, also where it has begun before. Returns Kafka's error code for each."""
        answers = await self.ask("begin", [[*key, epoch, start] for key, start in rows])
        return [code for code, _state in answers]

    async def end(self, keys: Sequence[ShareKey]) -> list[int]:
        """Delete the states of partitions. Returns Kafka's error code for each."""
        return [code for code, _state in await self.ask("end", [list(key) for key in keys])]

    async def look(
        self, rows: Sequence[tuple[ShareKey, Offset]], patience_s: float = PATIENCE_S
    ) -> list[ShareState | None]:
        """States without their spans, for partitions and the starts of their logs; None where there is none, or nobody can say."""
        answers = await self.ask("look", [[*key, log_start] for key, log_start in rows], patience_s)
        return [_state(state) if not code else None for code, state in answers]

    async def _one(self, what: str, row: StateRow) -> ShareState:
        [(code, state)] = await self.ask(what, [row])
        if code:
            raise ShareRefused(code)
        return _state(state)

    async def ask(
        self, what: str, rows: Sequence[StateRow], patience_s: float = PATIENCE_S
    ) -> list[StateAnswer]:  # fmt: skip
        """Ask whoever has the states, again and again while that may help. The answers are in the order of the rows."""
        until = self._clock.seconds() + patience_s
        found: list[StateAnswer] = [(errors.COORDINATOR_NOT_AVAILABLE, None)] * len(rows)
        left = list(range(len(rows)))
        while True:
            for leader, numbers in self._by_leader(rows, left).items():
                for at in range(0, len(numbers), IN_ONE_CALL):
                    some = numbers[at : at + IN_ONE_CALL]
                    answers = await self._ask(leader, what, [rows[number] for number in some])
                    for number, answer in zip(some, answers, strict=True):
                        found[number] = answer
            left = [number for number in left if found[number][0] in AGAIN]
            if not left or self._clock.seconds() >= until:
                return found
            await pause(self._clock, AGAIN_S)

    def _by_leader(self, rows: Sequence[StateRow], numbers: Sequence[int]) -> dict[NodeName | None, list[int]]:
        found: dict[NodeName | None, list[int]] = {}
        for number in numbers:
            place = self.place_of(ShareKey(*rows[number][:3]).text)
            leader = self._cluster.live_leader(place[1])[0] if place is not None else None
            found.setdefault(leader, []).append(number)
        return found

    async def _ask(self, leader: NodeName | None, what: str, rows: Sequence[StateRow]) -> Sequence[StateAnswer]:
        if leader == self._cluster.me.node:
            return await self.here(what, rows)
        if leader is not None:
            try:
                answers = await self._links.call(leader, CALL, (what, rows))
                return [(code, state) for code, state in answers]
            except NebulaError:
                pass
        return [(errors.COORDINATOR_NOT_AVAILABLE, None)] * len(rows)

    # ── this node's states ──────────────────────────────────────────────────────────────────────────────────────────

    def serve_peers(self, serve: ServeCall) -> None:
        """Answer other nodes."""
        serve(CALL, self.here, FORM)

    def here(self, what: str, rows: Sequence[StateRow]) -> Deferred[list[StateAnswer]]:
        """Answer for the states that this node has."""

        async def answer() -> list[StateAnswer]:
            waits = [maybeDeferred(self._do, what, row) for row in rows]
            return [await done.addCallbacks(_answered, _refused) for done in waits]

        return Deferred.fromCoroutine(answer())

    def _do(self, what: str, row: StateRow) -> ShareState | Deferred[ShareState]:
        key, more = ShareKey(*row[:3]), row[3:]
        shard = self.shard_of(key.text)
        if what == "read":
            return shard.read(key, *more)
        if what == "write":
            return shard.replace(key, _state(*more))
        if what == "begin":
            return shard.begin(key, *more)
        if what == "end":
            return shard.forget(key)
        return shard.look(key, *more)


def _state(fields: Sequence[Any]) -> ShareState:
    """A state that came as a list."""
    state = ShareState(*fields)
    return state._replace(spans=tuple(StoredSpan(*span) for span in state.spans))


def _sent(state: ShareState) -> Sequence[Any]:
    """A state as a list. Only a delayed span has a fifth field, for nodes before level 4 know four."""
    return [*state[:5], [span if span.due_ms else span[:4] for span in state.spans], *state[6:]]


def _answered(state: ShareState) -> StateAnswer:
    return 0, _sent(state)


def _refused(failure: Failure) -> StateAnswer:
    refused = failure.value
    if not isinstance(refused, ShareRefused):
        failure.raiseException()
    return refused.kafka_code, None
