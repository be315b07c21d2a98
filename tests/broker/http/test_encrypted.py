"""The pages on a port that speaks TLS, and answers without it only what anybody may know."""

import ssl
from collections.abc import Mapping
from http.client import HTTPConnection, HTTPSConnection
from ipaddress import ip_address
from typing import Any

from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import IPAddress
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from nebula.broker.http import server
from nebula.broker.http.server import HttpServer
from nebula.broker.network.listeners import Listener
from nebula.broker.security.trust.authority import Authority
from nebula.broker.security.trust.client_trust import ClientTrust, client_authorities
from nebula.broker.security.trust.node_trust import utc_now
from nebula.broker.security.trust.secret import Secret
from tests.broker.http.test_server import FakeNode

TIER = "quick"

NONE: Mapping[str, str] = {}
SECRET = Secret(b"0123456789abcdef" * 4)


class EncryptedTests(TestCase):
    """A site on a real socket. Its address counts as one that other machines reach."""

    offered: tuple[str, ...] = ("h2", "http/1.1")
    """What a client can speak, as browsers and curl say it."""

    def setUp(self) -> None:
        from twisted.internet import reactor

        self.patch(server, "is_loopback", lambda _host: False)
        listener = Listener("tcp:0:interface=127.0.0.1", "--listen-http", "127.0.0.1", reactor)
        listener.secure(ClientTrust([SECRET], ["node.example"]), plain_too=True)
        self.serve(listener)

    def serve(self, listener: Listener) -> None:
        """Have a site listen there."""
        from twisted.internet import reactor

        clock: Any = reactor
        self.server = HttpServer(FakeNode(), listener.listen_now, clock, has_tls=lambda: True)
        self.server.privilegedStartService()
        self.addCleanup(self.server.stopService)
        assert listener.address is not None
        self.port = listener.address[1]

    def ask(
        self, method: str, path: str, headers: Mapping[str, str] = NONE, tls: bool = False
    ) -> Deferred[tuple[int, str, str]]:
        """Status, place and text of a response."""

        def fetch_status() -> tuple[int, str, str]:
            trusted = ssl.create_default_context(cadata=client_authorities([SECRET]).decode())
            trusted.set_alpn_protocols(self.offered)
            connection = (
                HTTPSConnection("127.0.0.1", self.port, timeout=20, context=trusted)
                if tls
                else HTTPConnection("127.0.0.1", self.port, timeout=20)
            )
            connection.request(method, path, headers={"host": f"node.example:{self.port}", **headers})
            response = connection.getresponse()
            observed = response.status, response.getheader("location", ""), response.read().decode()
            connection.close()
            return observed

        return deferToThread(fetch_status)

    async def test_routes_without_tls(self) -> None:
        """If this failed, passwords and records would cross a network in clear,
        or an orchestrator could not ask whether a node is well."""
        self.assertEqual((await self.ask("GET", "/healthz"))[0], 200)
        self.assertEqual((await self.ask("GET", "/readyz"))[0], 200)
        status, location, body = await self.ask("GET", "/metrics?a=b")
        self.assertEqual((status, location), (307, f"https://node.example:{self.port}/metrics?a=b"))
        self.assertIn(location, body)
        for method, headers in (
            ("GET", {"authorization": "Basic YTpi"}),
            ("POST", {}),
            ("GET", {"host": "evil.example/x"}),
            ("GET", {"host": "a@b"}),
        ):
            status, location, body = await self.ask(method, "/metrics", headers)
            self.assertEqual((status, location), (403, ""), body)
            self.assertIn("in plaintext", body)

    async def test_by_tls(self) -> None:
        """If this failed, the pages could not be had by https."""
        status, _place, body = await self.ask("GET", "/metrics", tls=True)
        self.assertEqual(status, 200)
        self.assertIn("nebula_ready 1.0", body)

    async def test_a_certificate_of_its_own(self) -> None:
        """If this failed, neither browsers nor clients that name a protocol could reach an endpoint `ssl:…`."""
        from twisted.internet import reactor

        certificate, key = Authority(SECRET, "clients").issue([IPAddress(ip_address("127.0.0.1"))], utc_now())
        path = self.mktemp()
        with open(path, "wb") as file:
            file.write(key + certificate.public_bytes(Encoding.PEM))
        self.serve(Listener(f"ssl:0:interface=127.0.0.1:privateKey={path}", "--listen-http", "127.0.0.1", reactor))
        self.assertEqual((await self.ask("GET", "/healthz", tls=True))[0], 200)
        self.offered = ("kafka",)
        self.assertEqual((await self.ask("GET", "/healthz", tls=True))[0], 200)
