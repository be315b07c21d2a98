"""What a real node's HTTP port gives to other machines, and to local users without credentials."""

from base64 import b64encode
from pathlib import Path
from unittest.mock import Mock

from twisted.internet.address import IPv4Address, UNIXAddress
from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from nebula.broker.health.monitoring.exposition import NAMING_LABELS
from nebula.broker.health.monitoring.metrics import METRICS
from nebula.broker.http.server import PATHS
from nebula.broker.security.clients.passwords import credential
from nebula.tap import http_server
from nebula.testing.clock import until
from nebula.testing.embedded import EmbeddedCluster
from tests.broker.http.test_server import Socket

TIER = "quick"

LOCAL, NETWORK = IPv4Address("TCP", "127.0.0.1", 8001), IPv4Address("TCP", "192.0.2.1", 8001)
RECORDS = "/api/records?topic=payments&download=json"
ADMIN = f"Authorization: Basic {b64encode(b'admin:secret').decode()}\r\n"


class ExposureTests(TestCase):
    """The requests come through a fake transport, which names the address at which they have arrived."""

    async def start(self, **settings):
        from twisted.internet import reactor

        cluster = EmbeddedCluster(reactor, offsets_partitions=1, auto_create=True, **settings)
        self.addCleanup(cluster.stop)
        await cluster.start()
        self.node, self.server = cluster.node, http_server(cluster.node, reactor)
        self.server._listen = lambda _factory: Mock(stopListening=lambda: None)
        self.server.setServiceParent(self.node)

    async def publish(self):
        await self.node.publish("payments", "ada", "card 4111")

    async def get(self, path, at, headers=""):
        protocol, transport, closed = self.server.connections.buildProtocol(at), Socket(hostAddress=at), Deferred()
        transport.protocol = Mock(
            connectionLost=lambda reason: (protocol.connectionLost(reason), closed.callback(None))
        )
        protocol.makeConnection(transport)
        protocol.dataReceived(f"GET {path} HTTP/1.0\r\n{headers}\r\n".encode())
        await closed
        head, _, body = transport.value().decode().partition("\r\n\r\n")
        return int(head.split()[1]), body

    async def test_other_machines_get_only_monitoring(self):
        """If this failed, the port that is opened for Prometheus would serve records to its network."""
        await self.start(http_data="on", console="write")
        await self.publish()
        for path in ("/metrics", "/healthz", "/readyz", "/metrics?a=b"):
            self.assertEqual((await self.get(path, NETWORK))[0], 200, path)
        routes = [f"/{name.decode()}" for name in (*self.server.connections.wrappedFactory.resource.children, *PATHS)]
        for path in {*routes, RECORDS, "/metrics/../api/topics", "//api/topics"} - {"/metrics", "/healthz", "/readyz"}:
            for headers in ("", "Accept: text/event-stream\r\n"):
                status, text = await self.get(path, NETWORK, headers)
                self.assertEqual((status, "--insecure" in text), (403, True), path)
        for at in (LOCAL, UNIXAddress("http.sock")):
            self.assertIn("card 4111", (await self.get(RECORDS, at))[1])

    async def test_insecure_serves_other_machines(self):
        """If this failed, an operator who trusts the network could not use the console from it."""
        await self.start(insecure=True)
        await self.publish()
        self.assertIn("card 4111", (await self.get(RECORDS, NETWORK))[1])

    async def test_local_users_see_no_names(self):
        """If this failed, a user without ACLs would learn the topics, or a local Prometheus would lose series."""
        password = Path(self.mktemp()).absolute()
        password.touch(0o600)
        password.write_text("secret")
        await self.start(auth="on", admin_password_file=str(password))
        await self.publish()
        await until(self.node, "admin exists", lambda: self.node.view.state.access.users.credentials)
        hidden, again, named = [(await self.get("/metrics", LOCAL, each))[1] for each in ("", "", ADMIN)]
        self.assertNotIn("payments", hidden)
        self.assertIn('nebula_produce_records_total{topic="payments"} 1', named)
        (line,) = (each for each in hidden.splitlines() if each.startswith("nebula_produce_records_total"))
        self.assertIn(line, again)
        self.assertIn(f'nebula_raft_term{{group="{line.split(chr(34))[1]}-0"}}', hidden)
        self.assertEqual((await self.get("/metrics", LOCAL, "Authorization: Basic YTpi\r\n"))[0], 401)
        self.assertEqual((await self.get("/events", LOCAL))[0], 401)
        await self.node.view.submit(credential("tenant", "secret"))
        status, text = await self.get(
            "/metrics", LOCAL, f"Authorization: Basic {b64encode(b'tenant:secret').decode()}\r\n"
        )
        self.assertEqual((status, line in text, "payments" in text), (200, True, False))

    def test_every_label_is_classified(self):
        """If this failed, a new label might show names to local users: add it to NAMING_LABELS, or here."""
        fixed = "api what peer work check operation outcome state bottleneck use partition cause kind reason"
        self.assertLessEqual(
            {label for each in METRICS.values() for label in each.labels}, {*NAMING_LABELS, *fixed.split()}
        )
