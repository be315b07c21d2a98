"""The blocking client on real sockets, with and without TLS,
against a server that answers as a node of `World` does."""

import os
import socket
import ssl
import tempfile
import threading
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.client import NebulaClient
from nebula.errors import (
    CertificateRefused,
    ClientClosed,
    ClientError,
    ConnectionRefused,
    HTTPPort,
    InvalidRequest,
    PlainTextExpected,
    TLSExpected,
)
from tests.client.server import Server, certificate
from tests.support.tiers import in_tier

TIER = "quick"


class SocketTests(SynchronousTestCase):
    """Plain text."""

    def serve(self, **options: Any) -> Server:
        server = Server(**options)
        self.addCleanup(server.close)
        return server

    def connect(self, server: Server, **settings: Any) -> NebulaClient:
        client = NebulaClient(*server.address, first_contact=2.0, timeout=20.0, **settings)
        self.addCleanup(client.close)
        return client

    def failure(self, server: Server, kind: type[ClientError], **settings: Any) -> None:
        with self.assertRaises(kind) as caught:
            self.connect(server, **settings).topics()
        self.assertIn(str(server.address[1]), str(caught.exception))

    def test_round_trip(self) -> None:
        """If this failed, bytes would not get through real sockets; the value is larger than their buffers."""
        client = self.connect(self.serve())
        large = os.urandom(3 << 20)
        self.assertEqual(client.publish("stars", "k", large, partition=1), {"partition": 1, "offset": 0})
        self.assertEqual(client.publish_many("stars", [(None, "v")] * 10, partition=1)[-1]["offset"], 10)
        self.assertEqual(client.publish_later("stars", None, "v", partition=1).result(20)["offset"], 11)
        values = [record.value for record in client.consume("stars", 1, until_end=True)]
        self.assertEqual((values[0], len(values)), (large, 12))

    @in_tier("gate")
    def test_refused(self) -> None:
        """If this failed, the error would not say that nobody listens on the port."""
        server = self.serve()
        with socket.socket() as deaf:  # it keeps its port: one that is free may be given to another test
            deaf.bind(("127.0.0.1", 0))
            server.address = deaf.getsockname()
            self.failure(server, ConnectionRefused)

    def test_http(self) -> None:
        """If this failed, the error would not say that this is the HTTP port."""
        self.failure(self.serve(greeting=b"HTTP/1.1 400 Bad Request\r\n\r\n"), HTTPPort)

    def test_closed(self) -> None:
        """If this failed, a thread that waits would hang when another closes the client."""
        server = self.serve()
        client = self.connect(server)
        reader = client.consume("stars", 0)
        ended = threading.Event()

        def read() -> None:
            self.assertEqual(list(reader), [])  # the iterator ends with the client
            ended.set()

        thread = threading.Thread(target=read)
        thread.start()
        client.close()
        self.assertTrue(ended.wait(20))
        thread.join()
        self.assertRaises(ClientClosed, client.publish, "stars", "k", "v")

    def test_addresses_as_text(self) -> None:
        """If this failed, `-b host:port,host:port` would not be understood."""
        server = self.serve()
        with NebulaClient.at(f" 127.0.0.1:{server.address[1]}, [::1]:1 ") as client:
            self.assertEqual(client.topics(), ["stars"])
        for wrong in ("", "host:", ":1", "host:99999", "host:x"):
            self.assertRaises(InvalidRequest, NebulaClient.at, wrong)


class AddressTests(SynchronousTestCase):
    """A name that stands for several addresses."""

    def test_side_by_side(self) -> None:
        """If this failed, if the machine at a name's first address is gone,
        the client would spend all its time there (KIP-302)."""
        server = Server()
        self.addCleanup(server.close)
        port = server.address[1]
        gone = self.enterContext(socket.socket())
        gone.bind(("127.0.0.2", port))
        gone.listen(0)
        for _ in range(4):  # its queue is full, so the system drops whatever else wants to connect
            waiting = self.enterContext(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(("127.0.0.2", port))
        really = socket.getaddrinfo

        def names(host: str, *extra: Any, **others: Any) -> Any:
            if host != "bootstrap.test":
                return really(host, *extra, **others)
            if others.get("flags") == socket.AI_NUMERICHOST:
                raise socket.gaierror(socket.EAI_NONAME, "not a number")
            where = [("127.0.0.3", port), ("127.0.0.2", port), ("127.0.0.1", port)]  # nobody listens at the first one
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", address) for address in where]

        self.patch(socket, "getaddrinfo", names)
        with NebulaClient("bootstrap.test", port) as client:
            self.assertEqual(client.topics(), ["stars"])


class TLSTests(SocketTests):
    """The socket tests over TLS, and the two mismatches between TLS and plain text."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        file = certificate(folder.name)
        self.server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.server_side.load_cert_chain(file)
        self.client_side = ssl.create_default_context(cafile=file)

    def serve(self, **options: Any) -> Server:
        return super().serve(**{"tls": self.server_side, **options})

    def connect(self, server: Server, **settings: Any) -> NebulaClient:
        return super().connect(server, **{"ssl_context": self.client_side, **settings})

    def test_plain_to_tls(self) -> None:
        """If this failed, the error would not say that an ssl_context is missing."""
        self.failure(self.serve(), TLSExpected, ssl_context=None)

    def test_tls_to_plain(self) -> None:
        """If this failed, the error would not say that the node uses no TLS."""
        self.failure(self.serve(tls=None), PlainTextExpected)

    def test_not_trusted(self) -> None:
        """If this failed, a certificate of an unknown signer would be accepted, or refused without a reason."""
        self.failure(self.serve(), CertificateRefused, ssl_context=ssl.create_default_context())

    def test_addresses_as_text(self) -> None:
        """If this failed, an address as text could not go with TLS."""
        server = self.serve()
        with NebulaClient.at("127.0.0.1:%d" % server.address[1], ssl_context=self.client_side) as client:
            self.assertEqual(client.topics(), ["stars"])
