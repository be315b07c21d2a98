"""A simulated network: connections that are ordered, slow and cut, and datagrams that are lost.

What was written before a cut arrives after it, as TCP repeats it. A connection ends if its bytes were on their way for
PATIENCE_S. A process that dies is missed at once, because its system closes the connections. A machine without power is
missed when nothing comes back.

Between most addresses, any number of bytes arrives at once. `SimulatedNetwork.set_link` gives a path a fixed delay and
a bandwidth, which its connections share in turns.
"""

import math
import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.interfaces import ITCPTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from nebula.platforms import SendProgress
from tests.support.simulator.clock import SimulatedClock

if TYPE_CHECKING:
    from tests.support.simulator.cluster.machine import Machine, Process

PATIENCE_S = 10.0
"""Seconds after which a system gives up a connection on which nothing arrives (TCP_USER_TIMEOUT)."""
AGAIN_S = 0.1
"""Between two tries to get through a cut."""
WINDOW = 256 << 10
"""Bytes on their way, or unread, from which on a writer is asked to wait."""
MTU = 1400
CLOSED = b""
"""Travels as the last bytes: the other side has closed."""
READ_AHEAD = 64 << 10
"""The bytes of one read under TLS."""
TURN_S = 0.02
"""For how long one connection may occupy a link before the next has its turn."""


@dataclass
class Link:
    """One direction of the path between two addresses."""

    delay_s: float
    bytes_per_s: float
    busy_until: float = 0.0
    sent_bytes: int = 0
    """The bytes of all connections that have crossed the link."""

    def occupy(self, nbytes: int, now: float) -> float:
        """Queue bytes behind those of other connections. Return the seconds until they have crossed."""
        self.busy_until = max(self.busy_until, now) + nbytes / self.bytes_per_s
        self.sent_bytes += nbytes
        return self.busy_until - now


class SimulatedNetwork:
    """All machines are connected by it."""

    def __init__(self, clock: SimulatedClock, rng: random.Random) -> None:
        self.clock = clock
        self.rng = rng
        self.delay = 0.0005
        """Seconds that a packet takes, about."""
        self.loss = 0.0
        """The part of datagrams that is lost."""
        self.cuts: set[tuple[str, str]] = set()
        """(from, to): the addresses between which nothing arrives."""
        self.no_dialling: set[tuple[str, str]] = set()
        """(from, to): the connections and datagrams that the first address begins are dropped,
        as by a firewall's egress rule."""
        self.small_packets: set[tuple[str, str]] = set()
        """(from, to): the addresses between which packets above `MTU` are lost.
        One such write blocks its connection."""
        self.extra_delay: dict[str, float] = {}
        """Seconds that are added to the bytes from and to an address."""
        self.links: dict[tuple[str, str], Link] = {}
        """(from, to): the paths that have a distance or a bandwidth. These are no faults, so `repair` keeps them."""
        self.late_senders: dict[str, float] = {}
        """For a client's address, the probability that a request arrives late,
        after the client has seen its connection fail."""
        self.late_requests = 0
        self.ports: dict[tuple[str, int], Listening] = {}
        self.udp: dict[tuple[str, int], Datagrams] = {}
        self.ends: dict[Process, dict[End, None]] = {}
        self.machines: dict[str, Machine] = {}

    def set_link(self, one: str, other: str, rtt_s: float = 0.0, bytes_per_s: float = math.inf) -> None:
        """Give the path between two addresses a round-trip time, and a bandwidth in each direction."""
        for path in (one, other), (other, one):
            self.links[path] = Link(rtt_s / 2, bytes_per_s)

    def passes(self, sender: str, to: str) -> bool:
        return (sender, to) not in self.cuts

    def may_dial(self, sender: str, to: str) -> bool:
        return self.passes(sender, to) and (sender, to) not in self.no_dialling

    def travel(self, *addresses: str) -> float:
        """How long the next packet takes, between these addresses."""
        extra = sum(self.extra_delay.get(each, 0.0) for each in addresses) if self.extra_delay else 0.0
        return self.delay * 0.5 + self.rng.expovariate(2 / self.delay) + extra

    def repair(self) -> None:
        for faults in (self.cuts, self.no_dialling, self.small_packets, self.extra_delay, self.late_senders):
            faults.clear()

    def forget(self, process: Process, quietly: bool) -> None:
        """A process is no more. Its ports are free, and its connections are closed;
        `quietly` if nobody can say so any more."""
        at = process.machine.address
        for known in (self.ports, self.udp):
            for address in [address for address in known if address[0] == at]:
                del known[address]  # type: ignore[attr-defined]
        for end in self.ends.pop(process, {}):
            end.dead = True
            if not quietly:
                end.send(CLOSED)


class Listening:
    """Twisted's IListeningPort."""

    def __init__(self, network: SimulatedNetwork, process: Process, port: int, factory: Any) -> None:
        self.network = network
        self.process = process
        self.at = process.machine.address, port
        self.factory = factory
        if self.at in network.ports:
            raise error.CannotListenError(*self.at, OSError(98, "Address already in use"))
        network.ports[self.at] = self
        factory.doStart()

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", *self.at)

    def stopListening(self) -> None:
        if self.network.ports.get(self.at) is self:
            del self.network.ports[self.at]
            self.factory.doStop()

    loseConnection = stopListening


class Datagrams:
    """The transport of a DatagramProtocol."""

    def __init__(self, network: SimulatedNetwork, process: Process, port: int, protocol: Any) -> None:
        self.network = network
        self.process = process
        self.at = process.machine.address, port
        self.protocol = protocol
        if self.at in network.udp:
            raise error.CannotListenError(*self.at, OSError(98, "Address already in use"))
        network.udp[self.at] = self
        protocol.makeConnection(self)

    def getHost(self) -> IPv4Address:
        return IPv4Address("UDP", *self.at)

    def write(self, data: bytes, address: tuple[str, int]) -> None:
        """Send a datagram. It may be lost, and overtake others."""
        network = self.network
        if network.may_dial(self.at[0], address[0]) and network.rng.random() >= network.loss:
            network.clock.later(network.travel(), lambda: self._arrive(bytes(data), address))

    def _arrive(self, data: bytes, address: tuple[str, int]) -> None:
        there = self.network.udp.get(address)
        if there is not None:
            there.process.later(0.0, lambda: there.protocol.datagramReceived(data, self.at))

    def stopListening(self) -> None:
        if self.network.udp.get(self.at) is self:
            del self.network.udp[self.at]
            self.protocol.doStop()


@implementer(ITCPTransport)
class End:
    """One side of a connection: the transport of its protocol."""

    disconnecting = False
    reads_ahead = False
    """Whether the last bytes and the close behind them are delivered although reading is paused, as TLS does it."""

    def __init__(self, network: SimulatedNetwork, process: Process, here: tuple[str, int]) -> None:
        self.network = network
        self.process = process
        self.here = here
        self.other: End
        self.dialled = "", ""
        """The address that has opened the connection, and the other one."""
        self.protocol: Any = None
        self.on_lost: Callable[[Failure], object] = lambda _reason: None
        self.dead = False
        """Nothing is told to the protocol any more."""
        self.gave_up = False
        """Whether this side has ended the connection without telling the other."""
        self._sent: deque[tuple[float, bytes]] = deque()
        """What has not arrived yet, and since when it is on its way."""
        self._moving = False
        self._arrived_bytes = 0
        self._crossing: int | None = None
        """The first bytes of `_sent`, for which a `Link` is occupied."""
        self._unread: deque[bytes] = deque()
        self._reading = True
        self._producer: Any = None
        self._held = False
        network.ends.setdefault(process, {})[self] = None
        self.number = process.reactor.open(self)

    # ── bytes on their way ──────────────────────────────────────────────────────────────────────────────────────────

    def send(self, data: bytes) -> None:
        """Let bytes travel, behind all that were sent before."""
        self._sent.append((self.network.clock.now, data))
        if not self._moving:
            self._moving = True
            self.network.clock.later(self.network.travel(self.here[0], self.other.here[0]), self._arrive)

    def _arrive(self) -> None:
        """Deliver what has crossed the network, or try again."""
        network, there = self.network, self.other
        crossed, self._crossing = self._crossing, None
        if there.dead and there.process.alive and not there.gave_up:  # it was aborted there
            self._sent.clear()
            self._moving = False
            return
        if not self._passes() or not there.process.alive or there.gave_up:
            if network.clock.now - self._sent[0][0] > PATIENCE_S or self._is_refused():
                self._sent.clear()
                self._moving, self.gave_up = False, True
                self.lose(error.ConnectionLost())
            else:
                network.clock.later(AGAIN_S, self._arrive)
            return
        link = network.links.get((self.here[0], there.here[0]))
        if link is None or crossed is not None:
            arrived = self._take_sent(math.inf if link is None or crossed is None else crossed)
            there.process.later(0.0, lambda: there.take(arrived))
        self._moving = bool(self._sent)
        if link is not None and self._sent:
            self._cross(link)
        self._look()

    def _take_sent(self, nbytes: float) -> list[bytes]:
        taken = []
        while self._sent and (nbytes > 0 or self._sent[0][1] == CLOSED):
            at, data = self._sent.popleft()
            if len(data) > nbytes:
                data, rest = data[: int(nbytes)], data[int(nbytes) :]
                self._sent.appendleft((at, rest))
            taken.append(data)
            nbytes -= len(data)
            self._arrived_bytes += len(data)
        return taken

    def _cross(self, link: Link) -> None:
        """Wait until the first bytes have travelled the link's distance, and then take a turn at its bandwidth."""
        clock = self.network.clock
        due = max(clock.now, self._sent[0][0] + link.delay_s)
        if due > clock.now + 1e-9:
            return clock.later(due - clock.now, self._arrive)
        waiting = sum(len(data) for at, data in self._sent if at + link.delay_s <= due)
        self._crossing = int(min(waiting, max(MTU, link.bytes_per_s * TURN_S)))
        clock.later(link.occupy(self._crossing, clock.now), self._arrive)

    def _passes(self) -> bool:
        network, path = self.network, (self.here[0], self.other.here[0])
        if path in network.small_packets and any(len(data) > MTU for _at, data in self._sent):
            return False
        return network.passes(*path) and self.dialled not in network.no_dialling

    def _arrive_late(self, data: bytes) -> None:
        """The client sees its connection fail now. The server gets the request when the client has long repeated it."""
        network, there = self.network, self.other
        network.late_requests += 1
        arrived = [data, CLOSED]
        network.clock.later(
            network.rng.uniform(0.1, 1.5), lambda: there.process.later(0.0, lambda: there.take(arrived))
        )
        self.lose(error.ConnectionLost())

    def _is_refused(self) -> bool:
        """The other machine has started again or given up, and knows nothing of this connection."""
        there = self.other
        return self._passes() and there.process.machine.process is not None

    def take(self, arrived: list[bytes]) -> None:
        """Bytes have arrived here."""
        self._unread.extend(arrived)
        while self._unread and self._reading and not self.dead:
            if self.process.reactor.leaves_to_fast_path(self):
                return
            data = self._unread.popleft()
            if data == CLOSED:
                self.lose(error.ConnectionDone())
            else:
                self.protocol.dataReceived(data)
        if self.reads_ahead and not self.dead and CLOSED in self._unread and sum(map(len, self._unread)) <= READ_AHEAD:
            self.protocol.detach()
            rest, self._unread = b"".join(self._unread), deque()
            self.protocol.dataReceived(rest)
            self.lose(error.ConnectionDone())
        self.other._look()

    @property
    def has_bytes(self) -> bool:
        """Is something to be read, and is it not the connection's end?"""
        return bool(self._unread and self._unread[0] != CLOSED and self._reading and not self.dead)

    def read(self, most: int) -> bytes:
        """Some of what has arrived, for the fast path."""
        data = b""
        while self.has_bytes and len(data) < most:
            data += self._unread.popleft()
        if data[most:]:
            self._unread.appendleft(data[most:])
        return data[:most]

    def fileno(self) -> int:
        return self.number

    @property
    def is_writable(self) -> bool:
        return not self._held

    def send_progress(self) -> SendProgress | None:
        """What TCP_INFO reports of a real socket."""
        waiting, crossing = sum(len(data) for _at, data in self._sent), self._crossing or 0
        link = self.network.links.get((self.here[0], self.other.here[0]))
        rtt_s = 2 * link.delay_s if link is not None else 0.0
        return None if self.dead else SendProgress(self._arrived_bytes, crossing, max(0, waiting - crossing), rtt_s)

    def _pending(self) -> int:
        return sum(len(data) for _at, data in self._sent) + sum(map(len, self.other._unread))

    def _look(self) -> None:
        """Ask the producer to wait, or to go on."""
        if self._producer is None or self.dead:
            return
        full = self._pending() > WINDOW
        if full != self._held:
            self._held = full
            if full:
                self._producer.pauseProducing()  # within the write, as Twisted does
            else:
                self.process.later(0.0, self._producer.resumeProducing)

    def lose(self, why: Exception) -> None:
        """The connection is over on this side."""
        if self.dead:
            return
        self.dead = True
        self.network.ends.get(self.process, {}).pop(self, None)
        reason = Failure(why)

        def tell() -> None:
            if self._producer is not None:
                self._producer.stopProducing()
            self.process.reactor.sockets.pop(self.number)
            self.protocol.connectionLost(reason)
            self.on_lost(reason)

        self.process.later(0.0, tell)

    # ── Twisted's transport ─────────────────────────────────────────────────────────────────────────────────────────

    def write(self, data: bytes) -> None:
        if data and not self.dead and not self.disconnecting:
            chance = self.network.late_senders.get(self.here[0])
            if chance and not self._sent and self.network.rng.random() < chance:
                return self._arrive_late(bytes(data))
            self.send(bytes(data))
            self._look()

    def writeSequence(self, data: Any) -> None:
        self.write(b"".join(data))

    def loseConnection(self, *_reason: Any) -> None:
        """Close it when all that was written is on its way."""
        if not self.dead and not self.disconnecting:
            self.disconnecting = True
            self.send(CLOSED)
            self.lose(error.ConnectionDone())

    loseWriteConnection = loseConnection

    def abortConnection(self) -> None:
        if not self.dead:
            self._sent.clear()
            self.send(CLOSED)
            self.lose(error.ConnectionAborted())

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming, "nobody here pulls"
        self._producer, self._held = producer, False

    def unregisterProducer(self) -> None:
        self._producer, self._held = None, False

    def pauseProducing(self) -> None:
        self._reading = False

    def resumeProducing(self) -> None:
        if not self._reading:
            self._reading = True
            self.process.later(0.0, lambda: self.take([]))

    def stopProducing(self) -> None:
        self.loseConnection()

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", *self.here)

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", *self.other.here)

    def getHandle(self) -> None:
        """There is no socket."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Nothing waits here."""

    def getTcpNoDelay(self) -> bool:
        return True

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Nobody is asked for a sign of life."""

    def getTcpKeepAlive(self) -> bool:
        return False


class Connector:
    """Twisted's IConnector: one connection that is made, and may be made again."""

    def __init__(
        self, network: SimulatedNetwork, process: Process, to: tuple[str, int], factory: Any, timeout: float
    ) -> None:
        self.network = network
        self.process = process
        self.to = to
        self.factory = factory
        self._timeout = timeout
        self._end: End | None = None
        self._tries = 0

    def connect(self) -> None:
        self._tries += 1
        tries = self._tries
        self.factory.doStart()
        self.factory.startedConnecting(self)
        self.process.later(self._timeout, lambda: self._fail(tries, error.TimeoutError()))
        self.network.clock.later(self.network.travel(), lambda: self._knock(tries))

    def _knock(self, tries: int) -> None:
        """The wish has arrived at the other machine."""
        network, here = self.network, self.process.machine.address
        if not (network.may_dial(here, self.to[0]) and network.passes(self.to[0], here)):
            return  # until the time is over
        there = network.ports.get(self.to)
        if there is None:
            if network.machines[self.to[0]].has_power:
                refused = error.ConnectionRefusedError()
                self.process.later(network.travel(), lambda: self._fail(tries, refused))
            return
        there.process.later(0.0, lambda: self._accept(tries, there))

    def _accept(self, tries: int, there: Listening) -> None:
        if tries != self._tries or not self.process.alive:
            return
        port = self.network.rng.randrange(32768, 61000)
        mine = End(self.network, self.process, (self.process.machine.address, port))
        theirs = End(self.network, there.process, self.to)
        mine.other, theirs.other = theirs, mine
        mine.dialled = theirs.dialled = mine.here[0], theirs.here[0]
        mine.pauseProducing()  # until its protocol is made
        theirs.protocol = there.factory.buildProtocol(mine.getHost())
        if theirs.protocol is None:
            theirs.dead = True
            self.process.later(self.network.travel(), lambda: self._fail(tries, error.ConnectionRefusedError()))
            return
        self.process.later(self.network.travel(), lambda: self._made(tries, mine))
        theirs.protocol.makeConnection(theirs)

    def _made(self, tries: int, end: End) -> None:
        if tries != self._tries:
            end.protocol = _Nobody()
            return end.abortConnection()
        self._tries += 1  # the time that it had is over
        self._end = end
        end.protocol = self.factory.buildProtocol(end.getPeer())
        if end.protocol is None:
            end.protocol = _Nobody()
            return end.abortConnection()
        end.on_lost = self._lost
        end.protocol.makeConnection(end)
        end.resumeProducing()

    def _fail(self, tries: int, why: Exception) -> None:
        if tries == self._tries:
            self._tries += 1
            self.factory.clientConnectionFailed(self, Failure(why))
            self.factory.doStop()

    def _lost(self, reason: Failure) -> None:
        self._end = None
        self.factory.clientConnectionLost(self, reason)
        self.factory.doStop()

    def disconnect(self) -> None:
        if self._end is not None:
            self._end.loseConnection()
        else:
            self.stopConnecting()

    def stopConnecting(self) -> None:
        tries = self._tries
        self.process.later(0.0, lambda: self._fail(tries, error.UserError()))

    def getDestination(self) -> IPv4Address:
        return IPv4Address("TCP", *self.to)


class _Nobody:
    """The protocol of a connection that nobody wants any more."""

    def dataReceived(self, data: bytes) -> None: ...
    def connectionLost(self, reason: Failure) -> None: ...
