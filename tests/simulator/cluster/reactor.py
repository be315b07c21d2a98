"""The reactor of a simulated process: what nodes and clients use of Twisted's."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from itertools import count
from typing import TYPE_CHECKING, Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorPluggableNameResolver, IReactorTCP, IReactorTime, IReactorUDP
from zope.interface import directlyProvides

from nebula import native
from nebula.broker.process.epoll import MAX_PASSES
from nebula.broker.replicas.fast_path import FastPath
from tests.simulator.clock import SimulatedTimer
from tests.simulator.cluster.network import Connector, Datagrams, End, Listening

if TYPE_CHECKING:
    from tests.simulator.cluster.machine import Process

TURN_S = 0.0002
"""How much a reactor reads before it ends its turn, in seconds, about."""
WITH_LANES = 0.8
"""The part of all processes that has lanes."""
UNREST = (0.0, 0.05, 0.3)
"""How often something is taken back from the lanes, or a socket takes only a part; each process has one of these."""


class SimulatedReactor:
    """One process has one. All that is due in the same turn is carried out together at its end, as `TurnReactor` does it."""

    def __init__(self, process: Process) -> None:
        directlyProvides(self, IReactorTime, IReactorTCP, IReactorUDP, IReactorPluggableNameResolver)
        self._process = process
        self._turn_end: list[Callable[[], object]] = []
        self._ending = False
        """The end of the present turn is due."""
        self.nameResolver = Resolver()
        self.sockets: dict[int, End] = {}
        self.lanes: FastPath | None = None
        self._readable: dict[End, None] = {}
        self._rng = random.Random(str(process.rng.getstate()[1][:4]))
        self.supports_fast_path = native.IN_C is not None and self._rng.random() < WITH_LANES
        self.unrest = self._rng.choice(UNREST)

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def seconds(self) -> float:
        return self._process.monotonic()

    def callLater(self, delay: float, call: Callable[..., object], *args: Any, **more: Any) -> SimulatedTimer:
        timer = SimulatedTimer(lambda: call(*args, **more))
        self._process.later(delay, timer.run)
        return timer

    def callFromThread(self, call: Callable[..., object], *args: Any, **more: Any) -> None:
        self._process.later(0.0, lambda: call(*args, **more))

    def getDelayedCalls(self) -> list[SimulatedTimer]:
        return []

    def at_turn_end(self, call: Callable[[], object]) -> None:
        """Call it when the present turn ends."""
        self._turn_end.append(call)
        if not self._ending:
            self._ending = True
            self._process.later(self._process.some(TURN_S), self._end_turn)

    def _end_turn(self) -> None:
        for _ in range(MAX_PASSES):
            calls, self._turn_end = self._turn_end, []
            for call in calls:
                call()
            if not self._turn_end:
                self._ending = False
                return self._play()
        self._process.later(0.0, self._end_turn)

    def stop(self) -> None:
        """End the process, as twistd does it: the services stop first."""
        self._process.later(0.0, lambda: self._process.stop().addBoth(lambda _over: self._process.end()))

    # ── lanes: this is their wait, and their hands ──────────────────────────────────────────────────────────────────

    def wait_in(self, lanes: FastPath) -> None:
        self.lanes = lanes

    def leaves_to_lanes(self, end: End) -> bool:
        """Something has arrived. Is it for the lanes? They read it a moment later, with what comes until then."""
        if self.lanes is None or not self.lanes.reads(end.number):
            return False
        if not end.has_bytes:
            end.protocol.recall()
            return False
        if not self._readable:
            self._process.later(self._rng.expovariate(2 / TURN_S), self._play)
        self._readable[end] = None
        return True

    def _play(self) -> None:
        lanes, node = self.lanes, self._process
        if lanes is not None and not lanes.stopped and node.alive:
            self._disturb(lanes)
            lanes.prepare()
            self._disturb(lanes)
            for replica in (loan.replica for loan in lanes.loans.values()):
                assert replica.raft.tail.idle and replica.raft.leader and not (replica.unusual or replica.stopped), (
                    replica.name
                )
            lanes.play(self, self._turns(lanes))
        readable, self._readable = self._readable, {}
        for end in readable:
            end.take([])

    def _disturb(self, lanes: FastPath) -> None:
        """Python may take back whatever it likes, at any time."""
        if lanes.loans and self._rng.random() < self.unrest:
            lanes.recall(self._rng.choice(list(lanes.loans.values())).replica)
        if self.sockets and self._rng.random() < self.unrest:
            getattr(self._rng.choice(list(self.sockets.values())).protocol, "recall", lambda: None)()

    def _turns(self, lanes: FastPath) -> Iterator[dict[int, bytes]]:
        """What has arrived, cut at any byte."""
        while ready := [end for end in self._readable if end.has_bytes and lanes.reads(end.number)]:
            chosen = self._rng.sample(ready, self._rng.randint(1, len(ready)))
            yield {
                end.number: end.read(self._rng.choice((1 << 20, 1 << 20, self._rng.randint(1, 300)))) for end in chosen
            }

    def write(self, file: int, data: bytes, at: int) -> int:
        try:
            while data:
                written = self._process.files.pwritev(file, [data], at)
                data, at = data[written:], at + written
        except OSError as error:
            return error.errno or -1
        return 0

    def sync(self, file: int) -> int:
        try:
            self._process.files.fdatasync(file)
        except OSError as error:
            return error.errno or -1
        return 0

    def send(self, socket: int, data: bytes) -> int:
        taken = self._rng.randrange(len(data)) if self._rng.random() < self.unrest / 3 else len(data)
        self.sockets[socket].write(data[:taken])
        return taken

    def microseconds(self) -> int:
        return int(self.seconds() * 1e6)

    # ── sockets ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def open(self, end: End) -> int:
        """The number of a new connection: the lowest that is free, so that one which is used too long soon is another's."""
        number = next(number for number in count() if number not in self.sockets)
        self.sockets[number] = end
        return number

    def listenTCP(self, port: int, factory: Any, _backlog: int = 50, _interface: str = "") -> Listening:
        return Listening(self._process.machine.network, self._process, port, factory)

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30.0, bindAddress: Any = None
    ) -> Connector:  # fmt: skip
        connector = Connector(self._process.machine.network, self._process, (host, port), factory, timeout)
        connector.connect()
        return connector

    def listenUDP(self, port: int, protocol: Any, _interface: str = "", _size: int = 8192) -> Datagrams:
        return Datagrams(self._process.machine.network, self._process, port, protocol)

    def resolve(self, name: str, _timeout: Any = None) -> Deferred[str]:
        return succeed(name)


class Resolver:
    """Every name here is an address."""

    def resolveHostName(self, receiver: Any, name: str, portNumber: int = 0, *_args: Any, **_more: Any) -> Any:
        receiver.resolutionBegan(self)
        receiver.addressResolved(IPv4Address("TCP", name, portNumber))
        receiver.resolutionComplete()
        return self
