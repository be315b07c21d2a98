"""ClientSockets: a client that publishes is lent to the lanes (`replicas/lanes.py`), and Python's answers leave at the end of the turn.

The kernel takes a client's publishes only to topics that it was *granted*, under the client id and transactional id that it had then.
In front of any other request the client comes back, and Python answers that. It is lent again with its next publish.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING

from nebula import wire
from nebula.broker.kafka.answer_slots import AnsweredConnection, RunAnswers
from nebula.broker.process.clock import Clock
from nebula.broker.process.reactor import at_turn_end
from nebula.broker.replicas.lanes import CLIENT, NEVER, Lanes, Owed, Released
from nebula.model import Position

if TYPE_CHECKING:
    from nebula.broker.kafka.produce_runs import ProduceRuns

MOST_PASSED = 63
"""Publishes that a client waits at most to be lent again, if the kernel could take none of them: lending costs some microseconds."""
SILENT_S = 3.0
"""A client without a whole publish for so long is taken back: Python looks after those that are idle or stuck (`IdleClients`)."""


class ClientSockets:
    """The sockets of one node's clients."""

    def __init__(self, reactor: Clock, runs: ProduceRuns | None, lanes: Lanes | None) -> None:
        self._reactor = reactor
        self._runs = runs
        self._lanes = lanes
        self._lent: dict[AnsweredConnection, tuple[int, int]] = {}
        """Their numbers, and how many publishes the kernel had taken at the last look."""
        self._ready: dict[AnsweredConnection, None] = {}
        """Clients whose answers may leave, as far as they are at the head of their rows."""

    @property
    def by_lanes(self) -> int:
        """How many publishes the kernel has answered."""
        return self._lanes.answered if self._lanes is not None else 0

    def ready(self, connection: AnsweredConnection) -> None:
        """Let `connection` send at the end of the turn: pipelined publishes are answered together."""
        if not self._ready:
            at_turn_end(self._reactor, self._send)
        self._ready[connection] = None

    def _send(self) -> None:
        ready, self._ready = self._ready, {}
        for connection in ready:
            connection.flush()

    def published(self, connection: AnsweredConnection) -> None:
        """Python has got a publish. Let the kernel take the next ones."""
        writable, lanes = connection.writable, self._lanes
        if writable.passed:
            writable.passed -= 1
        elif lanes is not None:
            lanes.offer(connection, partial(self._lend, lanes, connection))

    def _lend(self, lanes: Lanes, connection: AnsweredConnection) -> None:
        writable = connection.writable
        grants = writable.granted(lanes.rules, writable.who)
        allowance = self._runs.allowance(connection) if self._runs is not None else None
        nbytes, give_back = allowance or (NEVER, lambda _left: None)
        back = partial(self._back, lanes, connection, give_back)
        number = lanes.watch(connection, CLIENT, back, 0, grants, writable.who) if nbytes else -1
        if number >= 0:
            lanes.allow(number, nbytes)
            self._lent[connection] = number, 0
        else:
            give_back(nbytes)
            writable.passed = MOST_PASSED

    def look(self) -> None:
        """Called about once a second."""
        now = perf_counter()
        for connection, (number, before) in list(self._lent.items()):
            assert self._lanes is not None
            publishes = self._lanes.publishes(number)
            if publishes > before:
                self._lent[connection], connection.asked = (number, publishes), now
            elif now - connection.asked >= SILENT_S:
                connection.recall()

    def _back(
        self, lanes: Lanes, connection: AnsweredConnection, give_back: Callable[[int], None], released: Released
    ) -> None:
        """Python owes the client what the kernel did. `give_back` gets what is left of its quota's advance."""
        give_back(released.allowance)
        if released.publishes > self._lent.pop(connection)[1]:
            connection.asked = perf_counter()
        if not connection.open:
            return
        rows: list[Owed] = []
        for row in map(Owed._make, released.owed):
            rows.append(row)
            if row.answer:
                self._owe(lanes, connection, rows)
                rows = []
        granted = released.asks is not None and self._grant(lanes, connection, released.asks, released.rest)
        writable = connection.writable
        writable.passed = writable.patience = (
            0 if granted or released.publishes else min(MOST_PASSED, 2 * writable.patience + 1)
        )

    def _owe(self, lanes: Lanes, connection: AnsweredConnection, rows: list[Owed]) -> None:
        """The answer to one request."""
        headers = b"".join(row.header for row in rows)
        slot = RunAnswers(connection, (rows[-1].answer, 1, (), rows[-1].version, headers))
        connection.owe(slot)
        for number, row in enumerate(rows):
            replica = lanes.led[row.group]
            if row.committed or (replica.applied.term == row.term and replica.applied.offset >= row.end):
                slot.committed()
            else:
                replica.appends.wait(Position(row.term, row.end), partial(slot.settled, number))
                lanes.heed(replica)

    def _grant(self, lanes: Lanes, connection: AnsweredConnection, who: bytes, rest: bytes) -> bool:
        """Grant the topics of the request at the head of `rest`. False if one of them has to stay in Python."""
        try:
            request = wire.decode_request(memoryview(rest)[4 : 4 + int.from_bytes(rest[:4], "big")])
            return self._runs is not None and self._runs.grant(lanes, connection, who, request)
        except Exception:  # the request's own way meets the same error, and ends this connection alone
            return False
