"""GossipProtocol over memory: ticks, resolving, events and the end."""

import random
import time
from typing import Any

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.gossip import TICK, GossipProtocol, gossip_cluster
from nebula.broker.network.listeners import Listeners
from nebula.broker.node import NebulaNode
from nebula.broker.process.clock import NodeClock
from nebula.broker.settings import NodeSettings
from nebula.gossip import GossipCluster, Member, Seal
from nebula.gossip.messages import decode
from nebula.model import StartRefused, Voter

TIER = "quick"


class Reactor(Clock):
    """A clock that also resolves names, if a test allows it."""

    def __init__(self) -> None:
        super().__init__()
        self.lookups: list[tuple[str, Any]] = []
        self.nameResolver = self

    def resolveHostName(self, receiver: Any, name: str) -> None:
        self.lookups.append((name, receiver))

    def answer(self, *addresses: str) -> None:
        """End the latest lookup with these."""
        _name, receiver = self.lookups[-1]
        for address in addresses:
            receiver.addressResolved((IPv6Address if ":" in address else IPv4Address)("UDP", address, 0))
        receiver.resolutionComplete()


class Wire:
    """A transport that delivers datagrams to the listener at the address."""

    def __init__(self, wires: dict[tuple[str, int], GossipProtocol], address: tuple[str, int]) -> None:
        self.wires = wires
        self.address = address
        self.broken = False
        self.written = 0

    def write(self, data: bytes, address: tuple[str, int]) -> None:
        self.written += 1
        if self.broken:
            raise OSError("no route to host")
        if address in self.wires:
            self.wires[address].datagramReceived(data, self.address)


class ProtocolTests(SynchronousTestCase):
    """Two nodes, their protocols joined by memory."""

    def setUp(self) -> None:
        self.reactor = Reactor()
        self.wires: dict[tuple[str, int], GossipProtocol] = {}
        self.events: dict[str, list[tuple[str, str]]] = {}

    def make(
        self, name: str, port: int, seeds: list[tuple[str, int]], on_event: Any = None, seal: Seal | None = None
    ) -> GossipProtocol:
        own_member = Member(name, name, "10.0.0.1", port, "1")
        cluster = GossipCluster(own_member, "c", seeds, random.Random(port), self.reactor.seconds(), 1)
        events = self.events[name] = []
        protocol = GossipProtocol(
            cluster, self.reactor, on_event or (lambda *event: events.append(event)), self.reactor.seconds, seal
        )
        wire: Any = Wire(self.wires, ("10.0.0.1", port))
        protocol.transport = wire
        self.wires["10.0.0.1", port] = protocol
        protocol.startProtocol()
        return protocol

    def run_for(self, seconds: float) -> None:
        self.reactor.pump([TICK] * int(seconds / TICK))

    def test_meet_and_leave(self) -> None:
        """If this fails, datagrams or events do not get through,
        or a stopped protocol still ticks and keeps the reactor busy."""
        protocols = [self.make("n1", 1, []), self.make("n2", 2, [("10.0.0.1", 1)])]
        self.run_for(2)
        self.assertEqual(self.events, {"n1": [("n2", "alive")], "n2": [("n1", "alive")]})
        protocols[1].stop()
        protocols[1].stop()
        self.assertEqual(self.events["n1"][-1], ("n2", "left"))
        protocols[0].stop()
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_sealed(self) -> None:
        """If this fails, members of a secured cluster do not find each other, or a user who has no key is answered."""
        for number, key in enumerate((b"k", b"k", b"x"), 1):
            self.make(f"n{number}", number, [("10.0.0.1", 1)], seal=Seal([32 * key], f"n{number}", 1, random.Random(1)))
        outsider = self.make("n4", 4, [("10.0.0.1", 1)])
        outsider.datagramReceived = lambda *_: self.fail("it was answered")  # type: ignore[method-assign]
        self.run_for(2)
        self.assertEqual(self.events, {"n1": [("n2", "alive")], "n2": [("n1", "alive")], "n3": [], "n4": []})

    def test_lost_port(self) -> None:
        """If this fails, a port closed without stop() leaves a timer behind that writes to no transport."""
        protocol = self.make("n1", 1, [("10.0.0.1", 2)])
        protocol.stopProtocol()
        protocol.transport = None
        self.assertEqual(self.reactor.getDelayedCalls(), [])
        protocol.stop()
        protocol.start()
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_seed_by_name(self) -> None:
        """If this fails, names go to the transport, which takes addresses only; or every ping asks the resolver."""
        self.make("n1", 1, [])
        self.make("n2", 2, [("seed.example", 1)])
        self.run_for(1)
        self.assertEqual([name for name, _ in self.reactor.lookups], ["seed.example"])
        self.reactor.answer("2001:db8::1", "10.0.0.1")
        self.run_for(1)
        self.assertEqual(self.events["n2"], [("n1", "alive")])

    def test_both_versions_of_ip(self) -> None:
        """If this failed, a node that listens on all addresses would reach only members with IPv6,
        or believe none with IPv4."""
        protocol = self.make("n1", 1, [("10.0.0.2", 2), ("both.example", 2)])
        protocol._host = "::"
        sent: list[str] = []
        protocol._write = lambda _data, address: sent.append(address[0])  # type: ignore[method-assign]
        calls: list[str] = []
        protocol.cluster.receive = lambda _data, address, _now: calls.append(address[0])  # type: ignore[method-assign]
        self.run_for(1)
        self.reactor.answer("10.0.0.3")
        self.run_for(4)
        self.assertEqual(set(sent), {"::ffff:10.0.0.2", "::ffff:10.0.0.3"})
        protocol.datagramReceived(b"", ("::ffff:10.0.0.2", 2, 0, 0))
        self.assertEqual(calls, ["10.0.0.2"])

    def test_a_name_is_no_place_to_listen(self) -> None:
        """If this failed, `--host localhost` would end in a traceback."""
        from twisted.internet import reactor

        protocol = GossipProtocol(self.make("n1", 1, []).cluster, reactor, lambda *_: None)
        self.assertIn(
            "'localhost' is a host name", str(self.assertRaises(StartRefused, protocol.listen, "localhost", 5001))
        )

    def test_resolver_down(self) -> None:
        """If this fails, a failed lookup is an unhandled error, or is never tried again."""
        self.make("n2", 2, [("seed.example", 1)])
        self.run_for(1)
        self.reactor.answer()
        self.run_for(4)
        self.assertEqual(len(self.reactor.lookups), 2)

    def test_unreachable_network(self) -> None:
        """If this fails, a refused write ends the ticking, and gossip with it."""
        protocol = self.make("n1", 1, [("10.0.0.1", 2)])
        wire: Any = protocol.transport
        wire.broken = True
        self.run_for(1)
        before = wire.written
        self.run_for(1)
        self.assertGreater(wire.written, before)

    def test_failing_callback(self) -> None:
        """If this fails, a fault in what listens to events ends gossip."""

        def fail(name: str, what: str) -> None:
            raise RuntimeError(what)

        first = self.make("n1", 1, [], fail)
        self.make("n2", 2, [("10.0.0.1", 1)])
        self.run_for(2)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
        self.assertEqual(set(first.cluster.members()), {"n1", "n2"})


class Sevens(random.Random):
    """Every number that is drawn to be hard to guess is 7."""

    def getrandbits(self, k: int, /) -> int:
        return 7 if k >= 64 else super().getrandbits(k)


class SecretTests(SynchronousTestCase):
    """The random values that others must not guess."""

    def test_nonces_are_unpredictable(self) -> None:
        """If this failed, a member could compute all cookies from some hundred nonces, and so speak for any address."""
        settings, reactor = NodeSettings(node="n1"), MemoryReactorClock()
        with self.assertRaises(NotImplementedError):  # there is no state that could be computed
            NebulaNode(settings, reactor).rng.getstate()
        listeners = Listeners(settings, reactor)
        known = gossip_cluster(Voter("n1", "i"), "c", [("10.0.0.2", 5002)], listeners, Sevens(), NodeClock(reactor))
        known.tick(time.monotonic())
        self.assertEqual([decode(data).nonce for data, _ in known.outgoing()], [7], "the node's own source is used")
