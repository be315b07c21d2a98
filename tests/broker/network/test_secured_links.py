"""The port for nodes of a secured cluster: who gets an answer there."""

import gc
import json
import socket
from collections.abc import Callable
from typing import Any
from unittest import mock

from twisted.internet import tcp
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.internet.ssl import optionsForClientTLS
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase
from zope.interface import implementedBy
from zope.interface.declarations import InstanceDeclarations

from nebula.broker.control.securing import NotJoined, ask
from nebula.broker.network.peer_frames import LENGTH
from nebula.broker.network.peers import Peers, raft_factory
from nebula.broker.network.tls import TLSFactory, TLSProtocol
from nebula.broker.network.transport import FramedProtocol, GatherServer, connect_tcp, listen_tcp
from nebula.broker.replicas.environment import Hello
from nebula.broker.security.trust.authority import host_name
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.security.trust.secret import Secret
from nebula.broker.security.trust.stage import SecurityStage
from nebula.broker.security.trust.token import JoinToken, authority_of
from nebula.ports import Ports

TIER = "quick"

OURS, THEIRS = (Secret(b"our own secret"),), (Secret(b"another secret"),)


def hello(name: str) -> Hello:
    return {
        "node": name,
        "incarnation": "i",
        "cluster": "c",
        "voters": [],
        "members": [],
        "host": "127.0.0.1",
        "port": 5002,
        "raft": 1,
    }


class Caller(Protocol):
    """Says hello, and keeps what it hears until the connection ends."""

    transport: Any

    def __init__(self, name: str, heard: Deferred[bytes]) -> None:
        self.data, self.heard = b"", heard
        self.said = b"H" + json.dumps(hello(name)).encode()

    def connectionMade(self) -> None:
        self.transport.write(LENGTH.pack(len(self.said)) + self.said)

    def dataReceived(self, data: bytes) -> None:
        self.data += data
        self.transport.loseConnection()

    def connectionLost(self, reason: Any = None) -> None:
        self.heard.callback(self.data)


class Guest(Caller):
    """Stays connected. Once it is greeted, the secret is replaced."""

    def replace(self) -> None:
        """A test says how."""

    def dataReceived(self, data: bytes) -> None:
        self.data += data
        self.replace()


class SecuredLinksTests(TestCase):
    """One node, and those who connect to it."""

    def setUp(self) -> None:
        from twisted.internet import reactor

        self.reactor = reactor
        self.met: list[str] = []
        self.kind: Callable[..., Protocol] = Caller
        self.trust = NodeTrust("n1", OURS)
        self.port = self.listen(self.trust)

    def listen(self, trust: NodeTrust) -> int:
        """Begin to listen as a node with this trust; the port."""
        peers = Peers(
            self.reactor,
            lambda: hello("n1"),
            "n1",
            lambda *_: None,
            trust,
            is_member=lambda _name: False,
            on_met=lambda there: self.met.append(there["node"]),
            on_dead=lambda _name: None,
        )
        peers.know = lambda *_: None  # type: ignore[method-assign]
        self.peers = peers
        port = listen_tcp(self.reactor, "127.0.0.1", 0, raft_factory(peers, lambda *_: None))
        self.addCleanup(port.stopListening)
        self.addCleanup(peers.stop)
        return int(port.getHost().port)

    def call(self, name: str, options: Any, port: int = 0) -> Deferred[bytes]:
        """Say hello under `name`; fires with the answer."""
        heard: Deferred[bytes] = Deferred()
        factory: Any = ClientFactory.forProtocol(lambda: self.kind(name, heard))
        factory.noisy = False
        wrapped = TLSFactory(options, True, factory) if options else factory
        connect_tcp(self.reactor, "127.0.0.1", port or self.port, wrapped)
        return heard

    async def test_who_is_answered(self) -> None:
        """Broken: whoever reaches the port for nodes reads, forges and erases every record."""
        self.assertIn(b"voters", await self.call("n2", NodeTrust("n2", OURS).towards("n1")))
        self.assertEqual(self.met, ["n2"])
        without = optionsForClientTLS(host_name("n1"), self.trust.roots)
        for case, name, options in (
            ("no TLS", "n2", None),
            ("no certificate", "n2", without),
            ("another secret", "n2", NodeTrust("n2", THEIRS).towards("n1")),
            ("another node's name", "n2", NodeTrust("n3", OURS).towards("n1")),
            ("another node expected here", "n2", NodeTrust("n2", OURS).towards("n3")),
        ):
            self.assertNotIn(b"voters", await self.call(name, options), case)
        self.assertEqual(self.met, ["n2"])

    async def test_connections_share_their_interface_declarations(self) -> None:
        """If this failed, each TLS connection would take a fifth more CPU time until it is authenticated."""
        await self.call("n2", NodeTrust("n2", OURS).towards("n1"))
        gc.collect()
        self.assertLessEqual({(TLSProtocol, each) for each in implementedBy(GatherServer)}, set(InstanceDeclarations))

    async def test_a_failed_dial_by_name_is_noticed(self) -> None:
        """Broken: a node that has lost the secret with its disk does not notice that its cluster still dials it."""
        await self.call("n2", NodeTrust("n2", THEIRS).towards("n3"))
        self.assertFalse(self.trust.was_dialled)
        await self.call("n2", NodeTrust("n2", THEIRS).towards("n1"))
        self.assertTrue(self.trust.was_dialled)

    async def test_a_secret_is_replaced(self) -> None:
        """Broken: nodes that have the new secret already, and those that have not, do not speak to each other."""
        both = NodeTrust("n2", (*THEIRS, *OURS))
        self.assertNotIn(b"voters", await self.call("n2", both.towards("n1")))
        self.trust.use((*OURS, *THEIRS))
        self.assertIn(b"voters", await self.call("n2", both.towards("n1")))

    async def test_an_open_cluster_is_secured(self) -> None:
        """If this failed, nodes without a secret would be cut off before they have it,
        or would still be heard once all have it."""
        port = self.listen(NodeTrust("n1", OURS, stage=SecurityStage.READY))
        self.assertIn(b"voters", await self.call("n2", None, port))
        self.assertIn(b"voters", await self.call("n2", NodeTrust("n2", OURS).towards("n1"), port))
        self.assertNotIn(b"voters", await self.call("n2", NodeTrust("n2", THEIRS).towards("n1"), port))
        self.peers.trust.stage = SecurityStage.CLOSED  # type: ignore[union-attr]
        self.assertNotIn(b"voters", await self.call("n2", None, port))
        self.assertIn(b"voters", await self.call("n2", NodeTrust("n2", OURS).towards("n1"), port))

    async def test_a_node_joins(self) -> None:
        """If this failed, a new node would show its token to a stranger, or take a secret from one."""
        shown: list[str] = []

        def invited(token: dict[str, str]) -> dict[str, list[str]]:
            shown.append(token["secret"])
            return {"secrets": ["s" * 32]}

        self.peers.invited = invited  # type: ignore[assignment]
        raft, ours = Ports.of(5001).raft - 5001, JoinToken.make(authority_of(OURS[0]))
        peers = {"n1": ("127.0.0.1", self.port - raft)}
        self.assertEqual(await deferToThread(ask, ours, "n2", peers, "claim"), (Secret(b"s" * 32),))
        self.assertEqual(shown, [ours.secret])
        for token, name in ((JoinToken.make(authority_of(THEIRS[0])), "n1"), (ours, "n7")):
            with self.assertRaises(NotJoined):
                await deferToThread(ask, token, "n2", {name: peers["n1"]}, "claim")
        self.assertEqual(shown, [ours.secret], "it was shown to somebody else")
        with socket.socket() as closed, self.assertRaises(NotJoined) as refused:
            closed.bind(("127.0.0.1", 0))  # nobody listens
            port = closed.getsockname()[1]
            await deferToThread(ask, ours, "n2", {"n1": ("127.0.0.1", port - raft)}, "claim")
        self.assertEqual(str(refused.exception), f"n1 (127.0.0.1:{port}): Connection refused")

    async def test_a_secret_that_is_gone(self) -> None:
        """Broken: a lost node reads on over the connection that it has, after the secret was replaced."""

        def replace(_guest: Guest) -> None:
            self.trust.use(THEIRS)
            self.peers.recheck_trust()

        self.patch(Guest, "replace", replace)
        self.kind = Guest
        self.assertIn(b"voters", await self.call("n2", NodeTrust("n2", OURS).towards("n1")))


class SocketOptionTests(TestCase):
    def test_no_delay(self) -> None:
        """If this failed, Nagle's algorithm would hold back responses and replication on TLS connections for tens
        of milliseconds."""
        with socket.socket() as sock:
            transport = mock.Mock(TLSProtocol, transport=mock.Mock(tcp.Connection, socket=sock))
            FramedProtocol().makeConnection(transport)
            self.assertTrue(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
