"""One connection: version negotiation, servers of other protocols, and timeouts."""

import errno
import socket
import ssl

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from nebula.client.causes import cause
from nebula.client.core.connections.apis import HIGHEST, METADATA
from nebula.client.core.connections.connection import Connection
from nebula.client.core.connections.network import Address
from nebula.errors.client import PlainTextExpected
from tests.client.world import FakeLink, World
from tests.support.apis import Api

TIER = "quick"

WHERE = Address("node", 9001)


class NodesTests(SynchronousTestCase):
    """The nodes that a cluster reports."""

    def test_a_node_that_is_down(self) -> None:
        """If this failed, users could not see which node is missing, because Metadata omits it after a while."""
        world = World()
        world.down.add(world.nodes[3])
        listed = world.result(world.loop.spawn(world.core.nodes(world.core.deadline(None))))
        self.assertEqual([(node.id, node.running) for node in listed], [(1, True), (2, True), (3, False)])


class OtherProtocolTests(SynchronousTestCase):
    """Other programs that may answer on a port."""

    def failure_for(self, data: bytes) -> str:
        world = World()

        def answer(link: FakeLink, _request: wire.Request) -> bool:
            link._receive(data)
            return True

        world.on_request = answer
        return world.failure(Connection(world.loop, world, WHERE, world.core.settings).ready)

    def test_tls(self) -> None:
        """If this failed, plain text to a TLS port would be reported as a broken connection."""
        self.assertEqual(self.failure_for(b"\x15\x03\x03\x00\x02\x02\x16"), "TLSExpected")

    def test_http(self) -> None:
        """If this failed, the HTTP port would be reported as a broken connection."""
        self.assertEqual(self.failure_for(b"HTTP/1.1 400 Bad Request\r\n\r\n"), "HTTPPort")

    def test_something_else(self) -> None:
        """If this failed, an ssh or database port would be reported as a broken connection."""
        for data in (b"SSH-2.0-OpenSSH_9.2\r\n", b"\x00\x00\x00\x04\x7f\xff\xff\xff", b"\x00\x00\x00\x00"):
            self.assertEqual(self.failure_for(data), "NotKafka")

    def test_closes_without_a_response(self) -> None:
        """If this failed, the Raft port would be reported as a broken connection, or a full node as a wrong port."""
        world = World()
        world.on_request = lambda link, _request: link.end() or True
        connection = Connection(world.loop, world, WHERE, world.core.settings)
        self.assertEqual(world.failure(connection.ready), "NotKafka")
        self.assertIn("limit of connections", str(connection.closed))

    def test_tls_that_closes_without_an_alert(self) -> None:
        """If this failed, a TLS port that sends no alert would be reported as no broker at all."""
        world = World()
        reach = FakeLink._reach

        def secretive(link: FakeLink, data: bytes) -> None:
            if data[:1] == b"\x16":
                link._receive(b"\x16\x03\x03\x00\x31")
            else:
                link.end()

        self.patch(FakeLink, "_reach", secretive)
        connection = Connection(world.loop, world, WHERE, world.core.settings)
        self.assertEqual(world.failure(connection.ready), "TLSExpected")
        self.patch(FakeLink, "_reach", reach)


class RestartTests(SynchronousTestCase):
    """A node that is stopped while clients connect to it."""

    def test_reset_in_the_tls_handshake(self) -> None:
        """If this failed, a restart could end the members of groups permanently:
        no retry helps against a port without TLS."""
        world = World()
        cluster, node = world.core.cluster, world.nodes[1]
        arrive = FakeLink._arrive
        self.patch(FakeLink, "_arrive", lambda link: link.end(PlainTextExpected("reset")))
        self.assertEqual(world.failure(cluster.connection(node).ready), "PlainTextExpected")
        self.patch(FakeLink, "_arrive", arrive)
        world.result(cluster.connection(node).ready)
        self.patch(FakeLink, "_arrive", lambda link: link.end(PlainTextExpected("reset")))
        self.assertEqual(world.failure(cluster.connection(node, "group").ready), "ConnectionLost")


class CauseTests(SynchronousTestCase):
    """One class for each cause of the operating system's and of TLS's."""

    def test_causes(self) -> None:
        """If this failed, a person would be sent to look in the wrong place."""
        cases = {
            "NameNotResolved": socket.gaierror(socket.EAI_NONAME, "no"),
            "ConnectionRefused": ConnectionRefusedError(errno.ECONNREFUSED, "no"),
            "ConnectTimeout": TimeoutError(errno.ETIMEDOUT, "no"),
            "Unreachable": OSError(errno.ENETUNREACH, "no"),
            "ConnectionLost": ConnectionResetError(errno.ECONNRESET, "no"),
            "CertificateRefused": ssl.SSLCertVerificationError(1, "certificate verify failed"),
        }
        for name, error in cases.items():
            self.assertEqual(type(cause(error, WHERE)).__name__, name)
        for error in (ConnectionResetError(), ssl.SSLError(1, "[SSL: WRONG_VERSION_NUMBER]")):
            self.assertEqual(type(cause(error, WHERE, handshake=True)).__name__, "PlainTextExpected")


class VersionTests(SynchronousTestCase):
    """Old and new brokers."""

    def test_old_broker(self) -> None:
        """If this failed, a broker that does not know our version of ApiVersions could not be used (KIP-511)."""
        world = World()

        def old(link: FakeLink, request: wire.Request) -> bool:
            if request.api_key == Api.ApiVersions and request.version > 0:
                frame = b"\x00\x23\x00\x00\x00\x00"
                link._receive((len(frame) + 4).to_bytes(4, "big") + request.correlation_id.to_bytes(4, "big") + frame)
                return True
            return False

        world.on_request = old
        connection = Connection(world.loop, world, WHERE, world.core.settings)
        world.result(connection.ready)
        self.assertEqual(connection.version(METADATA), HIGHEST[METADATA])

    def test_nothing_in_common(self) -> None:
        """If this failed, a call would be sent in a version that the broker does not know."""
        world = World()
        world.answers[18] = lambda _request: {
            "error_code": 0,
            "api_keys": [{"api_key": Api.Metadata, "min_version": 99, "max_version": 120}],
        }
        connection = Connection(world.loop, world, WHERE, world.core.settings)
        world.result(connection.ready)
        for key in (METADATA, 0):
            promise = connection.send(key, {}, 1.0)
            self.assertEqual(world.failure(promise), "UnsupportedByBroker")

    def test_silence(self) -> None:
        """If this failed, a hung node would be waited for without an end."""
        world = World(request_timeout=2.0)
        world.silent.add(WHERE)
        connection = Connection(world.loop, world, WHERE, world.core.settings)
        self.assertEqual(world.failure(connection.ready, 10), "NodeSilent")
        self.assertEqual(len(world.links), 1)
        self.assertFalse(world.links[0].open)
