"""Revocations that begin in a file of a real node: the cluster secret, and the authorities for client certificates."""

import json
import os
import ssl
from base64 import b64encode
from http.client import HTTPSConnection
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from nebula.testing.wireclient import WireClient
from tests.cli.running import nebula
from tests.support.apis import Api
from tests.support.authorities import pem, sign

TIER = "full"

ROUTES = ("/topics/orders/records", "/subjects", "/api/topics")


class RevocationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = Path(self.mktemp()).absolute()
        self.folder.mkdir()
        self.authority = sign(["clients"])
        self.client_ca = self.folder / "clients.pem"
        self.client_ca.write_bytes(pem(self.authority))
        self.cluster = self.enterContext(ProcessCluster(1, secured=True, settings={"CLIENT_CA": str(self.client_ca)}))
        self.tls = ssl.create_default_context(cafile=self.cluster.trusted)

    def statuses(self, user: str, password: str) -> set[int]:
        statuses = set()
        for route in ROUTES:
            connection = HTTPSConnection("127.0.0.1", self.cluster.port("n1") + 3000, context=self.tls, timeout=60)
            self.addCleanup(connection.close)
            basic = b64encode(f"{user}:{password}".encode()).decode()
            connection.request("GET", route, headers={"authorization": f"Basic {basic}"})
            statuses.add(connection.getresponse().status)
        return statuses

    def test_secret_rotation(self) -> None:
        """If this failed, whoever knew the old secret would keep access with a token or the `admin` password
        derived from it."""
        cluster = self.cluster
        assert cluster.login is not None
        self.enterContext(mock.patch.dict(os.environ, XDG_CONFIG_HOME=str(self.folder)))
        self.assertEqual(nebula("login", f"{cluster.directory}/secret", "-b", cluster.bootstrap).code, 0)
        self.assertEqual(nebula("topic", "create", "orders").code, 0)
        connected = self.enterContext(cluster.client("n1"))
        token = connected.call(Api.CreateDelegationToken, 2, {"renewers": [], "max_lifetime_ms": -1})
        credentials = cluster.login, (token["token_id"], b64encode(token["hmac"]).decode())
        self.assertEqual([self.statuses(*credential) for credential in credentials], [{200}, {200}])
        self.assertEqual(nebula("secret", "rotate", "--yes").code, 0)
        self.assertEqual([self.statuses(*credential) for credential in credentials], [{401}, {401}])
        self.assertRaises(OSError, connected.metadata, None)

    def test_client_ca_removed(self) -> None:
        """If this failed, a client would stay connected for a month after its authority was removed,
        or be cut off by an addition."""
        alice = sign(["alice.example"], self.authority)
        (self.folder / "alice.pem").write_bytes(alice.key_as() + pem(alice))
        self.tls.load_cert_chain(self.folder / "alice.pem")
        connected = self.enterContext(WireClient(self.cluster.client_address("n1"), tls=self.tls))
        browser = HTTPSConnection("127.0.0.1", self.cluster.port("n1") + 3000, context=self.tls, timeout=60)
        self.addCleanup(browser.close)

        def console_user() -> object:
            browser.request("GET", "/api/me")
            return json.load(browser.getresponse())["user"]

        self.assertEqual(console_user(), "alice.example")
        other = sign(["other"])
        self.client_ca.write_bytes(pem(self.authority, other))
        eventually("the first reload", lambda: self.cluster.log("n1").count(" after a change") >= 1)
        self.assertEqual(len(connected.metadata(None)["brokers"]), 1)
        reloads = self.cluster.log("n1").count(" after a change")
        self.client_ca.write_bytes(pem(other))
        eventually("the second reload", lambda: self.cluster.log("n1").count(" after a change") > reloads)
        for _connection in "open", "new":
            self.assertRaises(OSError, console_user)
        self.assertRaises(OSError, connected.metadata, None)
