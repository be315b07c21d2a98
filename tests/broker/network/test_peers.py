"""Links between nodes: calls to peers that do not answer, and peers that listen everywhere."""

import json
from types import SimpleNamespace
from typing import Any
from unittest import mock

from OpenSSL import SSL
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionRefusedError, TimeoutError
from twisted.internet.interfaces import IReactorTCP
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer_only

from nebula.broker.calls.declaration import CALL_S
from nebula.broker.network import outgoing_calls, peers
from nebula.broker.network.call_order import NUMBERED_CALL
from nebula.broker.network.outgoing_calls import CALL_BYTES, MAX_CALLS, PeerGone
from nebula.broker.network.peers import (
    BULK_LIMIT,
    HELLO_S,
    MAX_JOINING_NODES,
    MAX_NAMELESS,
    MAX_NON_MEMBER_DIALS,
    PeerLink,
    PeerProtocol,
    Peers,
    RaftServer,
)
from nebula.broker.network.tls import TLSFactory, TLSProtocol
from nebula.broker.process.limited_warnings import LimitedWarnings
from nebula.broker.replicas.environment import Hello
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.stage import SecurityStage
from nebula.levels import OLDEST
from nebula.raft import codec
from tests.support.tiers import in_tier

TIER = "quick"


@implementer_only(IReactorTCP)  # with IReactorFDSet, `connect_tcp` would open real sockets
class ManyTimersReactor(MemoryReactorClock):
    """A reactor that sorts only the calls that are due. `Clock` sorts all of them whenever one is added or made."""

    def _sortCalls(self) -> None:
        """Leave the order to `advance`."""

    def advance(self, amount: float) -> None:
        self.rightNow += amount
        while due := [call for call in self.calls if call.getTime() <= self.rightNow]:
            for call in sorted(due, key=lambda each: each.getTime()):
                if call.active() and call.getTime() <= self.rightNow:
                    self.calls.remove(call)
                    call.called = 1
                    call.func(*call.args, **call.kw)


class Answerless:
    """A connection whose other side reads, and says nothing."""

    pending_bytes = 0
    remote = None

    def __init__(self) -> None:
        self.sent: list[Any] = []

    def send(self, chunks: list[bytes]) -> None:
        self.sent += chunks


class PeersTests(SynchronousTestCase):
    """One node's links."""

    def setUp(self) -> None:
        self.clock = ManyTimersReactor()
        self.met: list[Hello] = []
        self.dead: list[str] = []
        self.strangers: list[tuple[Any, ...]] = []
        self.peers = Peers(
            self.clock,
            lambda: self.hello("n1", "127.0.0.1"),
            "n1",
            lambda *stranger: self.strangers.append(stranger),
            is_member=lambda name: name in self.members,
            on_met=self.met.append,
            on_dead=self.dead.append,
        )
        self.members = {"n2"}

    def hello(self, name: str, host: str) -> Hello:
        return {
            "node": name,
            "incarnation": "i",
            "cluster": "c",
            "voters": [],
            "members": [],
            "host": host,
            "port": 5002,
            "raft": 6102,
        }

    def test_stopping_twice_while_a_redial_is_pending(self) -> None:
        """A disk failure stops the links, and the shutdown that follows stops them again."""
        self.peers.know("n2", "10.0.0.2", 6002)
        self.peers._links["n2"][0]._again()
        self.peers.stop()
        self.peers.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_peer_that_hangs_is_not_waited_for(self) -> None:
        """Broken: a frozen controller holds every create and registration for as long as its connections stand."""
        self.peers.know("n2", "10.0.0.2", 6002)
        link = self.peers._links["n2"][0]
        link.protocol_now = Answerless()  # type: ignore[assignment]
        calls = [self.peers.call("n2", "submit", str(number)) for number in range(MAX_CALLS)]
        self.failureResultOf(self.peers.call("n2", "submit", "one too many"), PeerGone)
        link.calls.answered({"id": 1, "result": "done"})
        self.assertEqual(self.successResultOf(calls[0]), "done")
        self.clock.advance(CALL_S + 0.1)
        for call in calls[1:]:
            self.failureResultOf(call, PeerGone)
        link.calls.answered({"id": 2, "result": "too late"})
        self.assertFalse(link.calls)

    @in_tier("gate")
    def test_large_calls_to_a_peer_that_hangs(self, limit=CALL_BYTES) -> None:
        """If this failed, a thousand publishes of a MiB each would be kept for a peer that hangs,
        in the queue of its heartbeats."""
        self.peers.know("n2", "10.0.0.2", 6002)
        link = self.peers._links["n2"][0]
        waits = link.protocol_now = Answerless()  # type: ignore[assignment]
        for _ in range(100):
            self.peers.call("n2", "publish", "x" * (limit // 16)).addErrback(lambda failure: failure.trap(PeerGone))
        self.assertLessEqual(sum(map(len, waits.sent)), limit)
        self.assertGreater(len(waits.sent), 10)
        self.clock.advance(CALL_S + 0.1)
        alone = self.peers.call("n2", "publish", "x" * (limit + 1))
        self.assertNoResult(alone)
        self.clock.advance(CALL_S + 0.1)
        self.failureResultOf(alone, PeerGone)

    def test_large_calls_to_a_peer_that_hangs_with_a_low_limit(self) -> None:
        """If this failed, a thousand publishes of a MiB each would be kept for a peer that hangs,
        in the queue of its heartbeats."""
        self.patch(outgoing_calls, "CALL_BYTES", 16 << 10)
        self.test_large_calls_to_a_peer_that_hangs(16 << 10)

    @in_tier("gate")
    def test_strangers_are_not_dialled_without_end(self, nodes=MAX_JOINING_NODES, dials=MAX_NON_MEMBER_DIALS) -> None:
        """If this failed, one connection could make this node dial any address a thousand times a second, for ever."""
        protocol = PeerProtocol(self.peers, None)
        protocol.makeConnection(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000)))
        self.peers.know("n2", "10.0.0.2", 6002)
        for number in range(10 * nodes):
            protocol._hello(self.hello(f"x{number}", "10.0.0.9"))
        self.assertEqual(len(self.peers._links), 1 + nodes)
        self.members.add(f"x{number}")  # this one was registered meanwhile
        for _ in range(2 * dials):
            for links in list(self.peers._links.values()):
                for link in links:
                    link.clientConnectionFailed(None, Failure(TimeoutError()))
            self.clock.advance(0.5)
        self.assertEqual(set(self.peers._links), self.members)
        self.assertEqual(set(self.peers.addresses), self.members)

    def test_strangers_are_not_dialled_without_end_with_low_limits(self) -> None:
        """If this failed, one connection could make this node dial any address a thousand times a second, for ever."""
        self.patch(peers, "MAX_JOINING_NODES", 3)
        self.patch(peers, "MAX_NON_MEMBER_DIALS", 4)
        self.test_strangers_are_not_dialled_without_end(3, 4)

    def test_a_connected_node_does_not_move(self) -> None:
        """If this failed, one hello under a member's name would lead this node's next connection to whoever sent it."""
        self.peers.know("n2", "10.0.0.2", 6002)
        link = self.peers._links["n2"][0]
        protocol = PeerProtocol(self.peers, link)
        link.greeted(protocol, self.hello("n2", "10.0.0.2"))
        self.peers.met(self.hello("n2", "10.0.0.66"))
        link.lost(protocol)
        self.assertEqual(self.peers.address_of("n2"), ("10.0.0.2", 6002))
        for host in ("10.0.0.66", "10.0.0.2"):  # it is gone from there: then it may have moved
            link.clientConnectionFailed(None, Failure(TimeoutError()))
            self.assertEqual(self.peers.address_of("n2")[0], host)
        self.peers.met(self.hello("n2", "10.0.0.7"))
        self.assertEqual(self.peers.address_of("n2"), ("10.0.0.7", 6102))

    def test_hellos_that_overtake_each_other(self) -> None:
        """If this failed, an empty node could miss the birth of its cluster,
        and wait for it until somebody restarts it."""
        self.peers.know("n2", "10.0.0.2", 6002)
        empty: Hello = {**self.hello("n2", "10.0.0.2"), "cluster": "", "run": "r", "said": 3}
        accepted, dialled = PeerProtocol(self.peers, None), PeerProtocol(self.peers, self.peers._links["n2"][0])
        self.peers.accepted[accepted] = None
        for protocol, hello in ((accepted, {**empty, "cluster": "c", "said": 4}), (dialled, empty)):
            protocol.makeConnection(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.2", 40000)))
            protocol._hello(hello)  # type: ignore[arg-type]
        self.assertEqual(self.peers.hellos()["n2"]["cluster"], "c")
        self.assertEqual(self.met[-1]["cluster"], "c")

    def test_another_node_has_the_address_now(self) -> None:
        """If this failed, two nodes that came back with each other's addresses could not be reached any
        more (scenario 56)."""
        self.members.add("n3")
        for name, host in (("n2", "10.0.0.2"), ("n3", "10.0.0.3")):
            self.peers.know(name, host, 6102)
        link = self.peers._links["n2"][0]
        protocol = PeerProtocol(self.peers, link)
        transport = StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.2", 6102))
        protocol.makeConnection(transport)
        protocol._hello(self.hello("n3", "10.0.0.2"))
        self.assertEqual((transport.disconnecting, self.peers.up("n2")), (True, False))
        self.peers.met(self.hello("n2", "10.0.0.3"))
        self.assertEqual([self.peers.address_of(name)[0] for name in ("n2", "n3")], ["10.0.0.3", "10.0.0.2"])

    def test_ended_or_cut_off(self) -> None:
        """Broken: when the network fails, people are told to start a node that runs."""
        self.peers.know("n2", "10.0.0.2", 6002)
        link = self.peers._links["n2"][0]
        for error, ended in ((ConnectionRefusedError(), True), (TimeoutError(), False)):
            link.clientConnectionFailed(None, Failure(error))
            self.assertEqual(self.peers.ended("n2"), ended)

    def test_steady(self) -> None:
        """Broken: a node that has just returned leads again while clients still wait before they connect to it."""
        self.peers.know("n2", "10.0.0.2", 6002)
        link = self.peers._links["n2"][0]
        self.assertFalse(self.peers.is_stable("n2", 0))
        hello = self.hello("n2", "10.0.0.2")
        for _ in range(2):
            protocol = PeerProtocol(self.peers, link)
            for _ in range(2):  # it says hello again when something about it changes: no new connection
                self.assertFalse(self.peers.is_stable("n2", 11))
                link.greeted(protocol, hello)
                self.clock.advance(6)
            self.assertTrue(self.peers.is_stable("n2", 11))
            link.lost(protocol)

    def test_a_call_that_fails_is_answered(self) -> None:
        """Broken: a call that this version does not understand, or a damaged log, costs the link to that peer."""

        def fails(_method: str, _params: Any) -> Any:
            raise KeyError("no such thing")

        self.peers.peer_calls.answer = fails
        protocol = PeerProtocol(self.peers, None)
        transport = StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000))
        protocol.makeConnection(transport)
        self.peers.call_received(protocol, {"id": 7, "method": "lags", "params": None})
        self.assertIn(b'{"id": 7, "error": "\'no such thing\'"}', transport.value())
        self.assertEqual(len(self.flushLoggedErrors(KeyError)), 1)

    def test_a_peer_that_listens_everywhere_is_where_it_speaks_from(self) -> None:
        """Broken: with --host 0.0.0.0 a node dials itself instead of its peers."""
        protocol = PeerProtocol(self.peers, None)
        protocol.makeConnection(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000)))
        protocol._hello(self.hello("n3", "0.0.0.0"))
        self.assertEqual(self.peers.address_of("n3"), ("10.0.0.3", 6102))
        self.assertEqual(self.met[-1]["host"], "10.0.0.3")

    def test_another_language(self) -> None:
        """Broken: whoever takes this port for the clients' leaves a traceback in the log for every try."""
        said: list[str] = []
        for data in (
            b"\x00\x12\x00\x04\x00\x00\x00\x01",  # Kafka's ApiVersions
            b"GET / HTTP/1.1\r\n\r\n",
            b"H{}",
            b"H[]",
            b"Hnothing",
            b"H" + b"[" * 100_000,
            b'H{"node": 7, "host": "a"}',
            b'Q{"id": 1}',
            b"R",
            b"",
        ):
            protocol = PeerProtocol(self.peers, None)
            protocol.warnings = LimitedWarnings()
            protocol.log = SimpleNamespace(warn=lambda text, **more: said.append(str(more["error"])))  # type: ignore[assignment]
            transport = StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000))
            protocol.makeConnection(transport)
            protocol.dataReceived(len(data).to_bytes(4, "big") + data)
            self.assertTrue(transport.disconnected or transport.disconnecting, data[:20])
        self.assertEqual(len(said), 10)
        self.assertEqual(self.met, [])

    def test_who_never_says_hello(self) -> None:
        """If this failed, whoever reaches the Raft port could take all descriptors, and keep the other nodes out."""
        server, transports = RaftServer(self.peers, lambda *_: None), []
        self.members.add("n3")
        for number in range(3 * MAX_NAMELESS):
            protocol = server.buildProtocol(None)
            transports.append(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000)))
            protocol.makeConnection(transports[-1])
            if number == 0:
                protocol._hello(self.hello("n3", "10.0.0.3"))
        self.assertEqual([t.disconnected for t in transports].count(False), 1 + MAX_NAMELESS)
        self.assertFalse(transports[0].disconnected)

    def test_a_hello_has_a_deadline(self) -> None:
        """Broken: whoever connects to the Raft port and says nothing keeps a descriptor,
        and the memory of a TLS handshake."""
        server, transports = RaftServer(self.peers, lambda *_: None), []
        for _ in range(2):
            protocol = server.buildProtocol(None)
            transports.append(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000)))
            protocol.makeConnection(transports[-1])
        protocol._hello(self.hello("n3", "10.0.0.3"))
        for seconds in (HELLO_S - 1, 2.0):
            self.assertEqual([transport.disconnected for transport in transports], [False, False])
            self.clock.advance(seconds)
            self.peers.beat()
        self.assertEqual([transport.disconnected for transport in transports], [True, False])

    def test_a_peer_that_says_half(self) -> None:
        """If this failed, a peer's message that lacks something would leave a traceback in the log for every try."""
        good = self.hello("n3", "10.0.0.3")
        nameless = {name: value for name, value in good.items() if name != "cluster"}
        frames = [b"H" + json.dumps({**good, "raft": wrong}).encode() for wrong in ("x", 0, 70_000, None)]
        frames += [b"H" + json.dumps(nameless).encode(), b'Q{"id": 1}', b'Q{"id": 1, "method": "lags"}', b"R\0\0"]
        vote = codec.HEAD.pack(codec.VOTE, 1, 1 << 31) + codec.POSITION.pack(1, 1)  # no batch could say this term
        frames.append(b"R" + len(vote).to_bytes(4, "big") + vote)
        for data in frames:
            protocol = PeerProtocol(self.peers, None)
            protocol.remote = good
            protocol.makeConnection(StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.3", 40000)))
            protocol.dataReceived(len(data).to_bytes(4, "big") + data)
            self.assertTrue(protocol.transport.disconnected, data)

    def test_another_cluster(self) -> None:
        """Broken: a node of another cluster is heard, is not told why it is refused,
        or is dialled fifty times a second."""
        self.peers.know("n2", "10.0.0.2", 6002)
        link = self.peers._links["n2"][0]
        stranger: Hello = {**self.hello("n2", "10.0.0.2"), "cluster": "other"}
        for side, dialled in ((None, None), (link, "n2")):
            protocol = PeerProtocol(self.peers, side)
            transport = StringTransport(peerAddress=IPv4Address("TCP", "10.0.0.2", 40000))
            protocol.makeConnection(transport)
            protocol._hello(stranger)
            self.assertIn(b'"cluster": "c"', transport.value())
            self.assertTrue(transport.disconnecting)
            self.assertEqual(self.strangers.pop(), (stranger, self.peers.hello() | {"said": mock.ANY}, dialled))
        self.assertEqual((self.met, self.peers.hellos()), ([], {}))
        before = len(self.clock.tcpClients)
        for _ in range(600):  # a minute
            link.clientConnectionLost(None, None)  # type: ignore[arg-type]
            self.clock.advance(0.1)
        self.assertIn(len(self.clock.tcpClients) - before, range(50, 150))

    def greeted_links(self, **fields):
        """Connect both links to n2, whose hello has these fields."""
        self.peers.know("n2", "127.0.0.2", 6002)
        for link in self.peers.channels("n2"):
            protocol = link.buildProtocol(None)
            protocol.makeConnection(StringTransport())
            frame = b"H" + json.dumps(self.hello("n2", "127.0.0.2") | fields).encode()
            protocol.dataReceived(len(frame).to_bytes(4) + frame)
        return self.peers.channels("n2")

    def test_only_a_refusal_after_a_connection_means_death(self):
        """If this failed, a timeout would start elections, or a killed node would not."""
        self.peers.know("n2", "127.0.0.2", 6002)
        refused = Failure(ConnectionRefusedError())
        self.peers.channels("n2")[0].clientConnectionFailed(None, refused)
        control, bulk = self.greeted_links()
        self.assertFalse(self.peers.ended("n2"))
        for link, reason, dead in (
            (control, Failure(TimeoutError()), []),
            (bulk, refused, []),
            (control, refused, ["n2"]),
            (control, refused, ["n2"]),
        ):
            link.clientConnectionFailed(None, reason)
            self.assertEqual(self.dead, dead)

    def test_calls_are_numbered(self):
        """If this failed, a peer could execute late calls, or get calls that its release does not know."""
        control, _bulk = self.greeted_links(level=OLDEST)
        self.peers.call("n2", "submit", None)
        self.assertIn(NUMBERED_CALL.encode(), control.protocol_now.transport.value())
        self.assertEqual(self.peers.level_for_calls("n2"), OLDEST)

    def test_the_process_of_a_peer_is_known_from_its_hello(self):
        """If this failed, a queue's limits would take a restarted node for its earlier process."""
        self.assertEqual(self.peers.run_of("n2"), "")
        self.greeted_links(run="second")
        self.assertEqual(self.peers.run_of("n2"), "second")

    def test_calls_without_a_connection_fail(self):
        """If this failed, a call that was never sent would count as done, or wait for its timeout."""
        self.peers.know("n2", "127.0.0.2", 6002)
        for name in ("n2", "n9"):
            self.failureResultOf(self.peers.call(name, "submit", None), PeerGone)
            self.assertEqual(self.peers.level_for_calls(name), 0)

    def test_an_error_without_a_text_is_an_error(self):
        """If this failed, a failed call would count as successful."""
        control, _bulk = self.greeted_links()
        call = self.peers.call("n2", "submit", None)
        control.calls.answered({"id": 1, "error": ""})
        self.failureResultOf(call, PeerGone)

    def test_a_closed_cluster_never_dials_in_plaintext(self):
        """If this failed, a failed handshake would make a secured node send its hello without TLS."""
        self.peers.trust = trust = NodeTrust("n1", (Secret(b"secret"),))
        self.peers.know("n2", "127.0.0.2", 6002)
        link = self.peers.channels("n2")[0]
        for trust.stage, kinds in (
            (SecurityStage.SPEAKS, {PeerLink, TLSFactory}),
            (SecurityStage.CLOSED, {TLSFactory}),
        ):
            self.clock.tcpClients.clear()
            for _ in range(2):
                link.clientConnectionLost(None, None)
                link.redial_now()
            self.assertEqual({type(each[2]) for each in self.clock.tcpClients}, kinds)

    def test_dialled_connections_are_checked_too(self):
        """If this failed, a closed cluster would keep sending records to a peer without the secret."""
        self.peers.trust = trust = NodeTrust("n1", (Secret(b"secret"),), stage=SecurityStage.SPEAKS)
        trust.lost = {"n2", "n3"}
        connections = [link.protocol_now for link in self.greeted_links()]
        self.assertEqual(trust.lost, {"n3"})
        trust.stage = SecurityStage.CLOSED
        self.peers.recheck_trust()
        for each in connections:
            self.assertTrue(each.transport.disconnecting)
            each.connectionLost()
        self.greeted_links()
        self.assertFalse(self.peers.up("n2"))

    def test_an_encrypted_peer_is_at_the_stage_that_it_reports(self):
        """If this failed, a node would reject plaintext while its peers still send it."""
        control, _bulk = self.greeted_links(secured=SecurityStage.READY)
        control.protocol_now.transport = mock.Mock(TLSProtocol)
        self.assertEqual(self.peers.stage_of("n2"), SecurityStage.READY)

    def test_a_new_disk_does_not_take_over_old_connections(self):
        """If this failed, messages for a new voter would go to the process of the old disk."""
        self.greeted_links(run="old", said=9)
        new = self.hello("n2", "127.0.0.2") | {"incarnation": "new", "run": "new", "said": 1}
        self.peers.met(new)
        self.assertEqual((self.peers.newest(new), self.peers.hellos()["n2"]["incarnation"]), (new, "i"))

    def test_the_end_of_a_replaced_connection(self):
        """If this failed, a working link would count as down."""
        old = self.greeted_links()[0].protocol_now
        self.greeted_links()
        old.connectionLost()
        self.assertTrue(self.peers.up("n2"))

    def test_a_stalled_peer_gets_no_endless_queue(self):
        """If this failed, messages for a peer that does not read would fill the memory."""
        _control, bulk = self.greeted_links()
        bulk.protocol_now.pending_bytes = BULK_LIMIT
        for chunk in (b"a", b"b"):
            bulk.queue([chunk], 1)
        self.assertEqual(bulk.outbox, [b"a"])

    def test_a_failed_handshake_is_remembered(self):
        """If this failed, a node with an outdated secret would keep serving clients."""
        self.peers.trust = trust = NodeTrust("n1", (Secret(b"secret"),))
        for name, error in (("n2", SSL.Error([("unknown ca",)])), ("n3", TimeoutError())):
            protocol = PeerLink(self.peers, name, "control").buildProtocol(None)
            protocol.warnings = LimitedWarnings()
            protocol.makeConnection(StringTransport())
            protocol.connectionLost(Failure(error))
        self.assertEqual(trust.lost, {"n2"})
