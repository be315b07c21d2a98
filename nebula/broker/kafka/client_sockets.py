"""ClientSockets: the clients that have sent something in a turn are read by one call of the kernel, and answered by another.

This is for what is everyday: publishes over plain TCP, and answers that a socket takes at once. Everything else goes on by the connection's
own transport: TLS, the middle of a frame, large frames, a client that waits, the end of a connection, and what a socket did not take.

A number of a descriptor is never kept. The system gives it to the next client as soon as a connection is closed, and an answer would reach
that one. So each call asks the transports for their numbers, and a closed one has none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING, Any

from nebula.broker.kafka.answer_slots import AnsweredConnection, AnswerSlot
from nebula.broker.network.transport import GatherTransport
from nebula.broker.process.clock import Clock
from nebula.broker.process.counters import Histogram
from nebula.broker.process.reactor import at_turn_end
from nebula.kernel import answer, receive
from nebula.model import Buffer

if TYPE_CHECKING:
    from nebula.broker.kafka.produce_runs import ProduceRuns
    from nebula.kernel.reference import Answers

BLOCK = 256 << 10
"""Bytes that are read in one call: four sockets that are full, or a thousand small publishes."""


class ClientSockets:
    """The sockets of one node's clients."""

    def __init__(self, reactor: Clock, runs: ProduceRuns | None, timings: Histogram) -> None:
        """`timings`: how long publishes have taken."""
        self._reactor = reactor
        self._runs = runs
        self._timings = timings
        self._block = bytearray(BLOCK)
        self._ready: dict[AnsweredConnection, None] = {}
        """Clients whose answers may leave, as far as they are at the head of their rows."""
        self._answered: list[dict[AnsweredConnection, Answers]] = []

    def read(self, transports: Iterable[GatherTransport]) -> list[tuple[GatherTransport, Callable[[], Any]]]:
        """Read clients' connections, and take their everyday publishes. Returns what is left to do, one connection at a time."""
        runs = self._runs
        if runs is None or runs.off:
            return [(transport, transport.doRead) for transport in transports]
        left: list[tuple[GatherTransport, Callable[[], Any]]] = []
        connections: list[AnsweredConnection] = []
        for transport in transports:
            connection: AnsweredConnection = transport.protocol  # type: ignore[assignment]  # only they are read together
            if connection.shares_reads:
                connections.append(connection)
            else:
                left.append((transport, transport.doRead))
        while connections:
            sizes = receive([each.transport.fileno() for each in connections], self._block)
            ends = list(accumulate([size if size > 0 else 0 for size in sizes]))
            read, connections = connections[: len(sizes)], connections[len(sizes) :]
            rests = runs.take_all(self, read, self._block, ends)
            for connection, size, rest, end in zip(read, sizes, rests, ends, strict=True):
                if size <= 0:
                    left.append((connection.transport, connection.transport.doRead))
                elif rest < end:
                    left.append((connection.transport, partial(connection.dataReceived, bytes(self._block[rest:end]))))
        return left

    def ready(self, connection: AnsweredConnection) -> None:
        """Let `connection` send at the end of the turn: pipelined publishes are answered together."""
        self._send_later()
        self._ready[connection] = None

    def answered(self, answers: dict[AnsweredConnection, Answers], seconds: float) -> None:
        """These answers are true now: let them leave at the end of the turn. Their requests took so long."""
        self._timings.observe(seconds, sum([count for _frame, count, *_ in answers.values()]))
        self._send_later()
        self._answered.append(answers)

    def _send_later(self) -> None:
        if not (self._ready or self._answered):
            at_turn_end(self._reactor, self._send)

    def _send(self) -> None:
        answered, self._answered = self._answered, []
        transports: list[GatherTransport] = []
        frames: list[Buffer] = []
        for answers in answered:
            for connection, (frame, count, *_) in answers.items():
                if len(connection.row) == 1 and not connection.paused and connection.transport.is_free:
                    connection.row.clear()
                    connection.owed = 0
                    transports.append(connection.transport)
                    frames.append(frame)
                elif connection.open:
                    connection.row[0] = slot = AnswerSlot(connection, count)  # in the place of what it shared
                    slot.chunks, slot.done = [frame], True
                    self._ready[connection] = None
        if transports:
            answer_all(transports, frames)
        ready, self._ready = self._ready, {}
        for connection in ready:
            connection.flush()


def answer_all(transports: list[GatherTransport], frames: list[Buffer]) -> None:
    """Send each connection its frame. What a socket does not take, its transport keeps."""
    sizes = answer([transport.fileno() for transport in transports], frames)
    for transport, frame, size in zip(transports, frames, sizes, strict=True):
        if size != len(frame):
            transport.keep(frame, max(0, size))
