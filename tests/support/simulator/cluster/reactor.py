"""The reactor of a simulated process: what nodes and clients use of Twisted's."""

import math
import random
from collections.abc import Callable, Iterator
from itertools import count
from typing import TYPE_CHECKING, Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorPluggableNameResolver, IReactorTCP, IReactorTime, IReactorUDP
from zope.interface import directlyProvides

from nebula import native
from nebula.broker.process.turns import MAX_PASSES, TIME_SLICE_S
from nebula.broker.replicas.fast_path import FastPath
from tests.support.simulator.clock import SimulatedTimer
from tests.support.simulator.cluster.network import Connector, Datagrams, End, Listening

if TYPE_CHECKING:
    from tests.support.simulator.cluster.machine import Process

TURN_S = 0.0002
"""How much a reactor reads before it ends its turn, in seconds, about."""
WITH_FAST_PATH = 0.8
"""The share of processes that have the fast path."""
UNREST = (0.0, 0.05, 0.3)
"""How often something is taken off the fast path, or a socket takes only a part; each process has one of these."""


class SimulatedReactor:
    """One process has one. All that is due in the same turn is carried out together at its end,
    as `TurnReactor` does it."""

    def __init__(self, process: Process) -> None:
        directlyProvides(self, IReactorTime, IReactorTCP, IReactorUDP, IReactorPluggableNameResolver)
        self._process = process
        self._turn_end: list[Callable[[], object]] = []
        self._ending = False
        """The end of the present turn is due."""
        self.nameResolver = Resolver()
        self.sockets: dict[int, End] = {}
        self.fast_path: FastPath | None = None
        self._deadline = math.inf
        self._readable: dict[End, None] = {}
        self._is_due = False
        self._has_work = False
        """Whether the next wait has deferred batches to frame or to acknowledge, or a held request to resume."""
        self._rng = random.Random(str(process.rng.getstate()[1][:4]))
        self.supports_fast_path = native.EXTENSION is not None and self._rng.random() < WITH_FAST_PATH
        self.unrest = self._rng.choice(UNREST)
        self._full_turns = random.Random(str(process.rng.getstate()[1][:5]))

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def seconds(self) -> float:
        return self._process.monotonic()

    def turn_seconds(self) -> float:
        """The most restless processes often find their turn full, so that work waits for a time slice."""
        return 2 * TIME_SLICE_S if 0 < self.unrest == UNREST[-1] and self._full_turns.random() < 0.1 else 0.0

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

    # ── the fast path: its wait, and its I/O ────────────────────────────────────────────────────────────────────────

    def wait_in(self, fast_path: FastPath) -> None:
        self.fast_path = fast_path

        def deferred_synced() -> None:
            FastPath.deferred_synced(fast_path)
            self._has_work = True

        def resume(fd: int) -> None:
            FastPath.resume(fast_path, fd)
            self._has_work = True

        def grant_credit(fd: int, credit: int, wants_sample: bool) -> None:
            FastPath.grant_credit(fast_path, fd, credit, wants_sample)
            self._has_work = True

        fast_path.deferred_synced, fast_path.resume, fast_path.grant_credit = deferred_synced, resume, grant_credit

    def leaves_to_fast_path(self, end: End) -> bool:
        """Return whether the fast path reads what has arrived.
        It does so a moment later, together with what arrives until then."""
        if self.fast_path is None or not self.fast_path.reads(end.number):
            return False
        if not end.has_bytes:
            end.protocol.detach()
            return False
        if not self._readable:
            self._process.later(self._rng.expovariate(2 / TURN_S), self._play)
        self._readable[end] = None
        return True

    def after_event(self) -> None:
        """A real reactor waits in the fast path after every event. Here it does so only if there is something to do."""
        if (
            self.fast_path is not None
            and (self.fast_path.partitions.submitted or self.fast_path.partitions.markers.queued or self._has_work)
            and not self._is_due
        ):
            self._is_due = True
            self._process.later(0.0, self._play)

    def _play(self) -> None:
        fast_path, self._is_due, self._has_work = self.fast_path, False, False
        if fast_path is not None and not fast_path.stopped and self._process.alive:
            self._disturb(fast_path)
            fast_path.prepare()
            self._disturb(fast_path)
            for replica, *_rest in fast_path.partitions.attached.values():
                assert replica.leader and not (replica.unusual or replica.stopped), replica.name
                is_submitted = replica.group in fast_path.partitions.submitted
                assert replica.take_progress or is_submitted or replica.raft.tail.idle  # a check must not refresh it
            fast_path.simulate(self, self._turns(fast_path))
            self._wake_at(fast_path.next_deadline)
            self._has_work |= fast_path.has_work
        readable, self._readable = self._readable, {}
        for end in readable:
            end.take([])

    def _wake_at(self, deadline: float) -> None:
        """Run the fast path again when a fetch that waits there expires."""
        if deadline != self._deadline and deadline < math.inf:
            self._deadline = deadline
            self._process.later(max(0.0, deadline - self.seconds()) + 0.001, self._play)

    def _disturb(self, fast_path: FastPath) -> None:
        """Python may take back whatever it likes, at any time."""
        attached = fast_path.partitions.attached
        if attached and self._rng.random() < self.unrest:
            fast_path.detach(self._rng.choice(list(attached.values())).replica)
        if self.sockets and self._rng.random() < self.unrest:
            getattr(self._rng.choice(list(self.sockets.values())).protocol, "detach", lambda: None)()

    def _turns(self, fast_path: FastPath) -> Iterator[dict[int, bytes]]:
        """Yield what has arrived, cut at any byte."""
        while ready := [end for end in self._readable if end.has_bytes and fast_path.reads(end.number)]:
            chosen = self._rng.sample(ready, self._rng.randint(1, len(ready)))
            yield {
                end.number: end.read(self._rng.choice((1 << 20, 1 << 20, self._rng.randint(1, 300)))) for end in chosen
            }

    def read(self, file: int, size: int, at: int) -> bytes:
        try:
            return self._process.files.pread(file, size, at)
        except OSError:
            return b""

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

    def has_sync_ended(self) -> bool:
        return self._rng.random() < 0.5

    def send(self, socket: int, data: bytes) -> int:
        taken = self._rng.randrange(len(data)) if self._rng.random() < self.unrest / 3 else len(data)
        self.sockets[socket].write(data[:taken])
        return taken

    def microseconds(self) -> int:
        return int(self.seconds() * 1e6)

    # ── sockets ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def open(self, end: End) -> int:
        """The number of a new connection: the lowest that is free,
        so that one which is used too long soon is another's."""
        number = next(number for number in count() if number not in self.sockets)
        self.sockets[number] = end
        return number

    def listenTCP(self, port: int, factory: Any, _backlog: int = 50, _interface: str = "") -> Listening:
        return Listening(self._process.machine.network, self._process, port, factory)

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30.0, bindAddress: Any = None
    ) -> Connector:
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
