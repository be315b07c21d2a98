"""Endpoint strings: what is understood, what is refused, what clients are told, and connections through each kind."""

import os
import socket
import tempfile
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import quoteStringArgument
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase, TestCase

from nebula.broker.kafka.server import NodeServer
from nebula.broker.network.listeners import Listeners, parse_address, parse_tls_endpoint, parse_udp
from nebula.broker.network.transport import GatherTransport
from nebula.broker.settings import NodeSettings, load_settings
from nebula.model import StartRefused
from tests.support.authorities import pem, sign

TIER = "quick"


def listeners(**given: Any) -> Listeners:
    return Listeners(NodeSettings(node="n1", **given), MemoryReactorClock())


class ParsingTests(SynchronousTestCase):
    """Strings of settings."""

    def refused(self, call: Any, *args: Any, **given: Any) -> str:
        refusal = self.assertRaises(StartRefused, call, *args, **given)
        self.assertIn("NEB-1206", str(refusal))
        return str(refusal)

    def test_bad_endpoints(self) -> None:
        """Broken: a mistyped listener ends in a traceback, or the node serves nobody and says nothing."""
        for text in (
            "",
            "7001",
            "tcp",
            "tcp:x",
            "tcp:7001:inter=1",
            "quic:7001",
            "ssl:7001:privateKey=/no/such",
            ":",
            "tls:/no/such:7001",
            "systemd:domain=INET:index=9",
        ):
            self.assertIn("--listen-clients", self.refused(listeners, listen_clients=(text,)))
        self.assertIn("--listen-raft", self.refused(listeners, listen_raft="unix:somewhere"))
        self.refused(listeners, listen_clients=("tcp:7001",) * 17)
        self.refused(listeners, advertise=("a:1", "b:2"))

    def test_private_keys_that_everybody_can_read(self) -> None:
        """If this failed, any user of the machine could pretend to be the node, and nobody would be told."""
        root = os.path.abspath(self.mktemp())
        os.mkdir(root)
        for name, holds, mode in (
            ("a.pem", "PRIVATE KEY", 0o644),
            ("b.pem", "PRIVATE KEY", 0o640),
            ("c.pem", "", 0o644),
        ):
            with open(os.path.join(root, name), "w") as file:
                file.write(f"-----BEGIN {holds or 'CERTIFICATE'}-----\n")
            os.chmod(file.name, mode)
        bad, good = f"{root}/a.pem", f"{root}/b.pem"
        for text, found in (
            (f"tls:{root}:7001", [bad]),
            (f"ssl:7001:privateKey={bad}:certKey={root}/c.pem", [bad]),
            (f"ssl:7001:privateKey={good}:certKey={root}/c.pem", []),
            (f"ssl:7001:privateKey={good}:passwordFile={root}/c.pem", [f"{root}/c.pem"]),
        ):
            endpoint = parse_tls_endpoint(text)
            assert endpoint is not None
            self.assertEqual(endpoint.files.world_readable_secrets(), found)
        self.assertIsNone(parse_tls_endpoint("tcp:7001"))

    def test_udp(self) -> None:
        """Broken: gossip binds elsewhere than it was told, or everywhere."""
        self.assertEqual(parse_udp("udp:5001", "127.0.0.1"), ("127.0.0.1", 5001))
        self.assertEqual(parse_udp("udp:5001:interface=10.0.0.7", "127.0.0.1"), ("10.0.0.7", 5001))
        self.assertEqual(parse_udp("udp:5001:interface=\\:\\:1", "127.0.0.1"), ("::1", 5001))
        for text in ("5001", "tcp:5001", "udp:0", "udp:70000", "udp:5001:iface=x"):
            self.refused(parse_udp, text, "127.0.0.1")

    def test_advertised_addresses(self) -> None:
        """Broken: clients are sent where nobody listens."""
        self.assertEqual(parse_address("kafka.example.org:9092"), ("kafka.example.org", 9092))
        self.assertEqual(parse_address("[2001:db8::1]:9092"), ("2001:db8::1", 9092))
        for text in ("host", "host:", "host:0", "host:70000", ":9092", "0.0.0.0:9092", "2001:db8::1:9092", "a b:1"):
            self.refused(parse_address, text)

    def test_sources_of_lists(self) -> None:
        """Broken: a variable, a flag or a TOML key names several listeners and only one is opened."""
        flags = {"node": "n1", "listen_clients": ["tcp:1 tcp:2", "tcp:3"]}
        self.assertEqual(load_settings(flags, {}).listen_clients, ("tcp:1", "tcp:2", "tcp:3"))
        blanks = ("ssl:7001:privateKey=/my keys/a key:certKey=/my keys/a cert", "tls:/my keys:7002", "tcp:7003")
        self.assertEqual(load_settings({"node": "n1", "listen_clients": [" ".join(blanks)]}, {}).listen_clients, blanks)
        rules = ("CN={user},OU=Data Platform", "DNS={user}.example.org")
        given = {"NEBULA_ID": "n1", "NEBULA_CERTIFICATE_USERS": " ".join(rules)}
        self.assertEqual(load_settings({}, given).certificate_users, rules)
        environ = {"NEBULA_ID": "n1", "NEBULA_ADVERTISE": "a:1 b:2"}
        self.assertEqual(load_settings({}, environ).advertise, ("a:1", "b:2"))
        path = self.mktemp()
        with open(path, "w") as file:
            file.write('id = "n1"\nlisten-clients = ["tcp:1", "tcp:2"]\nlisten-gossip = "udp:9"\n')
        settings = load_settings({"config": path}, {})
        self.assertEqual((settings.listen_clients, settings.listen_gossip), (("tcp:1", "tcp:2"), "udp:9"))
        with open(path, "w") as file:
            file.write('id = "n1"\nlisten-clients = [7001]\n')
        self.refused(load_settings, {"config": path}, {})


class _Silent(Protocol):
    listener = 0


class ListeningTests(TestCase):
    """Real sockets."""

    def setUp(self) -> None:
        from twisted.internet import reactor

        self.reactor: Any = reactor
        self.accepted: list[Any] = []
        self.changed: Deferred[Any] = Deferred()

    def open(self, *texts: str, advertise: tuple[str, ...] = (), host: str = "127.0.0.1") -> Listeners:
        def build(addr: Any) -> Any:
            protocol = _Silent()
            self.accepted.append(protocol)
            self.reactor.callLater(0, self.changed.callback, None)
            return protocol

        settings = NodeSettings(node="n1", host=host, listen_clients=texts, listen_raft="tcp:0", advertise=advertise)
        opened = Listeners(settings, self.reactor)
        server = NodeServer(Clock(), lambda *_: None)
        server.buildProtocol = build
        opened.open_raft(Factory.forProtocol(Protocol), self.fail)
        opened.open_clients(server, self.fail)
        self.addCleanup(lambda: self.end(opened))
        return opened

    async def end(self, opened: Listeners) -> None:
        for protocol in self.accepted:
            protocol.transport.abortConnection()
        await opened.close_clients()
        await opened.close_raft()

    async def through(self, family: int, address: Any) -> Any:
        self.changed = Deferred()
        with socket.socket(family) as client:
            client.setblocking(False)
            client.connect_ex(address)
            await self.changed
        return self.accepted[-1]

    async def test_connections_know_their_listener(self) -> None:
        """Broken: Metadata sends a client to the address of another listener than its own (gotcha 33)."""
        folder = tempfile.TemporaryDirectory()  # not `mktemp`, whose paths are too long for a socket
        self.addCleanup(folder.cleanup)
        path = os.path.join(folder.name, "s")
        opened = self.open("tcp:0", "tcp:0", f"unix:{path}", advertise=("nat.example.org:9092",))
        told = opened.client_addresses
        assert told is not None
        self.assertEqual(told[0], ("nat.example.org", 9092))
        self.assertEqual(told[1], opened.clients[1].address)
        self.assertEqual(told[2], told[0])
        for number, listener in enumerate(opened.clients[:2]):
            protocol = await self.through(socket.AF_INET, listener.address)
            self.assertEqual(protocol.listener, number)
            self.assertIsInstance(protocol.transport, GatherTransport)
        protocol = await self.through(socket.AF_UNIX, path)
        self.assertEqual(protocol.listener, 2)

    async def test_in_kafkas_words(self) -> None:
        """Broken: DescribeConfigs names listeners and addresses that nobody listens on."""
        opened = self.open("tcp:0", "tcp6:0", advertise=("broker1.example.org:9092",))
        (_, first), (_, second) = (listener.address or ("", 0) for listener in opened.clients)
        self.assertEqual(opened.listening_at, [f"PLAINTEXT://127.0.0.1:{first}", f"PLAINTEXT://[::1]:{second}"])
        self.assertEqual(opened.advertised_as, ["PLAINTEXT://broker1.example.org:9092", f"PLAINTEXT://[::1]:{second}"])

    async def test_a_certificate_for_another_name(self) -> None:
        """If this failed, clients would refuse a node whose certificate has another name,
        and its log would not say so."""
        made = sign(["broker.example.org"])
        path = os.path.abspath(self.mktemp()) + ": a file"
        with open(path, "wb") as file:
            file.write(made.key_as() + pem(made))
        text = f"ssl:0:privateKey={quoteStringArgument(path)}"
        for advertise, warnings in ((("broker.example.org:9092",), 0), ((), 1)):
            with capturedLogs() as told:
                opened = self.open(text, advertise=advertise)
            self.assertEqual(
                len([each for each in told if each.get("host") == "127.0.0.1" and "files" in each]), warnings
            )
            assert opened.clients[0].address is not None
            self.assertEqual(opened.clients[0].address[0], "127.0.0.1")

    async def test_no_interface_means_the_host(self) -> None:
        """Broken: a listener that names no interface is open to the world."""
        opened = self.open("tcp:0", "tcp6:0", "tcp:0:interface=127.0.0.2")
        hosts = [listener.address[0] for listener in opened.clients if listener.address]
        self.assertEqual(hosts, ["127.0.0.1", "::1", "127.0.0.2"])
        self.assertEqual(opened.raft_address[0], "127.0.0.1")

    async def test_a_taken_address_is_refused_and_the_rest_closed(self) -> None:
        """Broken: a node that refused to start still holds its other ports."""
        with socket.create_server(("127.0.0.1", 0)) as holder:
            taken = holder.getsockname()[1]
            settings = NodeSettings(node="n1", listen_raft="tcp:0", listen_clients=("tcp:0", f"tcp:{taken}"))
            opened = Listeners(settings, self.reactor)
            refused = self.assertRaises(
                StartRefused, opened.open_clients, NodeServer(Clock(), lambda *_: None), self.fail
            )
        await opened.close_clients()
        self.assertIn("NEB-1202", str(refused))
        self.assertIn(str(taken), str(refused))
        self.assertEqual([each.port for each in (opened.raft, *opened.clients)], [None, None, None])


class LoopbackOnlyTests(SynchronousTestCase):
    def test_every_way_of_naming_an_address(self):
        """If this failed, an open node would serve other machines through an address that its settings do not show."""

        def bind(_reactor, interface, port, *_rest):
            return SimpleNamespace(getHost=lambda: IPv4Address("TCP", interface or "0.0.0.0", port))

        self.enterContext(patch("nebula.broker.network.listeners.listen_tcp", bind))
        for text, is_refused in (
            ("tcp:7001", False),
            ("tcp6:7001", False),
            ("tcp:7001:127.0.0.2", False),
            ("tcp:7001:192.0.2.1", True),
            ("tcp:7001:interface=", True),
            ("haproxy:tcp:7001:0.0.0.0", True),
        ):
            ports = listeners(listen_clients=(text,))
            ports.stay_on_loopback()
            if is_refused:
                self.assertRaisesRegex(StartRefused, "NEB-1209", ports.open_clients, None, self.fail)
            else:
                ports.open_clients(None, self.fail)
            self.assertEqual(bool(ports.public_host), is_refused, text)
