"""The HTTP server in front of the REST API: authentication, TLS, other origins, and streamed responses."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed

from nebula.broker.admin.source import EVENTS, HttpReply, RecordRequestRefused
from nebula.broker.http import api, connections, events, server
from tests.broker.http.test_api import FakeConsole
from tests.broker.http.test_server import SiteCase

TIER = "quick"
RECORDS = "/topics/a/records"
WRONG, STREAM, ALLOWED = "Authorization: wrong\r\n", f"Accept: {EVENTS}\r\n", "Origin: https://app.example\r\n"
LAST_CHUNK = b"0\r\n\r\n"


class RestSiteCase(SiteCase):
    """A site whose REST API responds with `reply`."""

    has_tls = False
    reply = HttpReply(200, "text/plain", b"body")

    def setUp(self):
        super().setUp()
        self.console, self.calls, self.verified = FakeConsole(), [], []
        self.server = server.HttpServer(
            self.node,
            lambda site: self.clock.listenTCP(0, site),
            self.clock,
            console=lambda: self.console,
            check=self.console.admit,
            prove=lambda header, _host: self.verified.append(header),
            has_tls=lambda: self.has_tls,
            rest=self.handle,
            origins=frozenset(["https://app.example"]),
        )
        self.addCleanup(self.server.stopService)

    def handle(self, call):
        self.calls.append(call)
        return fail(self.reply) if isinstance(self.reply, Exception) else succeed(self.reply)

    def status(self, path, headers="", method="GET", body="", **address):
        protocol, transport = self.connect(**address)
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
        protocol.dataReceived((head + body).encode())
        return int(transport.value().split()[1])


class AdmissionTests(RestSiteCase):
    def test_the_handler_gets_the_whole_request(self):
        """If this failed, a truncated body would be stored, or the ACLs of another address would apply."""
        self.patch(server, "MAX_BODY_BYTES", 4)
        for body, status in ("1234", 200), ("12345", 413):
            self.assertEqual(self.status("//subjects/a%2Fb/?q=1", "Authorization: bob\r\n", "PUT", body), status)
        (call,) = self.calls
        self.assertEqual(
            (*call[:3], call.body, call.who),
            ("PUT", ["subjects", "a/b"], {"q": ["1"]}, b"1234", ("bob", self.connect()[1].getPeer().host)),
        )

    def test_who_must_authenticate(self):
        """If this failed, an Accept header would open pages without a password, or a local user would see events."""
        for path, headers, status in (
            (RECORDS, "", 401),
            (RECORDS, STREAM, 200),
            ("/subjects", STREAM, 401),
            ("/events", STREAM, 401),
            ("/events/topics/a", STREAM, 401),
            ("/metrics/healthz", "", 401),
            ("/healthz/x", "", 401),
        ):
            self.assertEqual(self.status(path, WRONG + headers), status, path)
        for path, status in {
            "/": 200,
            "/metrics": 401,
            "/events": 401,
            "/api/cluster": 401,
            "/api/events": 401,
            "/api/records?topic=a": 401,
        }.items():
            self.assertEqual(self.status(path, WRONG, to="127.0.0.1"), status, path)

    def test_plaintext_is_served_only_on_loopback(self):
        """If this failed, a port with TLS would accept passwords in plaintext from other machines."""
        self.has_tls = True
        self.assertEqual([self.status(RECORDS, STREAM), self.status(RECORDS, WRONG)], [307, 403])
        self.assertEqual((self.calls, self.verified), ([], []))
        self.assertEqual(self.status(RECORDS, to="127.0.0.1"), 200)

    def test_allowed_origins_reach_only_the_rest_api(self):
        """If this failed, any web page could read records, or an allowed one could use the console."""
        for path, origin, allowed in (
            (RECORDS, ALLOWED, True),
            (RECORDS, "Origin: https://other.example\r\n", False),
            (RECORDS, "Origin: https://app.example.test\r\n", False),
            ("/api/cluster", ALLOWED, False),
            ("/api/topics", ALLOWED, False),
        ):
            self.assertEqual(b"access-control-allow-origin" in self.ask(path, headers=origin).value().lower(), allowed)
            self.assertEqual(self.status(path, origin + WRONG, "OPTIONS"), 204 if allowed else 401)
        self.assertEqual([call.foreign for call in self.calls], [False, True, True])

    def test_events_end_with_the_credential(self):
        """If this failed, a removed user would keep receiving the node's events."""
        stream = self.ask("/events", headers="Authorization: bob\r\n")
        self.console.wrong.add("bob")
        self.node.events.emit("node", "secret")
        self.assertEqual((stream.aborted, b"secret" in stream.value()), (True, False))

    def test_a_browser_is_asked_for_a_password(self):
        """If this failed, the console on localhost would stay empty in a cluster with authentication."""
        protocol, transport = self.connect("127.0.0.1")
        protocol.dataReceived(f"GET /api/cluster HTTP/1.1\r\nHost: localhost\r\n{WRONG}\r\n".encode())
        self.assertIn(b"Basic realm", transport.value())

    def test_connections_beyond_the_reserve_are_refused(self):
        """If this failed, busy connections would take all descriptors, or the port would outlast its node."""
        self.patch(connections, "RESERVE", 0)
        self.server.connections.limit, self.server.port = 1, (port := Mock())
        self.node.missing = Deferred()
        waiting = self.ask("/readyz")
        self.assertEqual((self.connect()[0], waiting.connected), (None, True))
        self.server.stopService()
        self.assertEqual((port.stopListening.call_count, waiting.connected), (1, False))

    def test_checks_that_also_apply_on_loopback(self):
        """If this failed, a local process could act without a password, or a rebound name could read a stream."""
        script = "Content-Type: application/json\r\nX-Nebula-Console: 1\r\n"
        self.assertEqual(self.status("/api/actions/publish", WRONG + script, "POST", "{}", to="127.0.0.1"), 401)
        self.assertEqual(self.verified, ["wrong"])
        self.assertEqual(self.status(f"http://other.example{RECORDS}", STREAM, to="127.0.0.1"), 421)

    def test_a_body_is_limited_over_all_its_chunks(self):
        """If this failed, a chunked body would have no limit, or its beginning would be stored."""
        self.patch(server, "MAX_BODY_BYTES", 4)
        client = self.ask(RECORDS, "POST", "Transfer-Encoding: chunked\r\n")
        client.protocol.dataReceived(b"3\r\nabc\r\n2\r\nde\r\n" + LAST_CHUNK)
        self.assertEqual((client.value().split()[1], self.calls), (b"413", []))


class ResponseTests(RestSiteCase):
    def stream(self, *steps):
        """Request a body of these pieces. A Deferred among them is awaited."""
        self.closed = False

        async def pieces():
            try:
                for step in steps:
                    yield step if isinstance(step, bytes) else await step
            finally:
                self.closed = True

        self.reply = HttpReply(200, "text/plain", pieces())
        return self.ask(RECORDS)

    def test_errors(self):
        """If this failed, a failure would look like success,
        or a temporary one would end an EventSource permanently."""
        for status, for_stream in {401: 401, 404: 404, 429: 200, 503: 200}.items():
            self.reply = RecordRequestRefused.reply(RecordRequestRefused(status, "refused", 2.5))
            self.assertEqual(
                [self.status(RECORDS), self.status(RECORDS, STREAM, "POST"), self.status(RECORDS, STREAM)],
                [status, status, for_stream],
            )
            self.assertEqual(b"Basic realm" in self.ask(RECORDS).value(), status == 401)
        self.assertIn(b"retry: 3000\n", self.ask(RECORDS, headers=STREAM).value())
        self.reply, self.node.missing = ValueError(), fail(ValueError())
        self.assertEqual([self.status(RECORDS), self.status("/readyz")], [500, 500])
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 2)

    def test_streams_are_not_busy_connections(self):
        """If this failed, open pages would make a node refuse all other requests, or ended streams would stay."""
        self.patch(connections, "RESERVE", 0)
        self.server.connections.limit, streams = 1, []

        async def pieces():
            yield await Deferred()

        for _ in range(3):
            self.reply = HttpReply(200, EVENTS, pieces())
            streams.append(self.ask(RECORDS))
        self.reply = HttpReply(200, "text/plain", b"body")
        self.assertEqual((self.status(RECORDS), [each.connected for each in streams]), (200, [True] * 3))
        streams[0].loseConnection()
        self.assertEqual(len(self.server.connections.streams), 2)

    def test_only_a_complete_body_is_terminated(self):
        """If this failed, a client would take a part of the records for all of them."""
        self.patch(server, "BYTES_PER_WRITE", 2)
        self.assertTrue(
            self.stream(b"abc", b"", b"d").value().endswith(b"2\r\nab\r\n1\r\nc\r\n1\r\nd\r\n" + LAST_CHUNK)
        )
        failed = self.stream(b"a", fail(RecordRequestRefused(404, "The topic was deleted.")))
        self.assertEqual((failed.aborted, failed.value().endswith(LAST_CHUNK)), (True, False))

    def test_a_client_that_stops_reading(self):
        """If this failed, a slow client would fill the node's memory, or a stalled one would keep its reader."""
        for resumes in True, False:
            waiting, last = Deferred(), Deferred()
            client = self.stream(waiting, b"second", last)
            client.producer.pauseProducing()
            waiting.callback(b"first")
            self.clock.advance(server.STALLED_S - 1)
            self.assertEqual((client.aborted, b"second" in client.value()), (False, False))
            if resumes:
                client.producer.resumeProducing()
            self.clock.advance(1)
            self.assertEqual([b"second" in client.value(), not client.aborted, not self.closed], [resumes] * 3)
            last.callback(b"last")
            self.assertEqual((self.closed, client.value().endswith(LAST_CHUNK)), (True, resumes))

    def test_held_events_are_limited_in_size(self):
        """If this failed, large events for a stalled reader would fill the memory, or a slow reader be dropped."""
        self.patch(events, "MAX_BYTES", 4)
        client = self.ask("/events")
        (stream,) = self.server.events.streams
        for _ in range(2):
            stream.resumeProducing()
            stream.pauseProducing()
            stream.send(b"1234")
        self.assertFalse(client.aborted)
        stream.send(b"5")
        self.assertTrue(client.aborted)

    def test_a_search_waits_for_its_client(self):
        """If this failed, a slow download would fill the node's memory, or never be complete."""
        client = self.ask("/api/records?topic=live")
        client.producer.pauseProducing()
        self.console.more.callback(None)
        self.assertNotIn(b'"offset":2', client.value())
        client.producer.resumeProducing()
        self.assertTrue(client.value().endswith(LAST_CHUNK))

    def test_a_client_that_leaves_gets_no_response(self):
        """If this failed, each page that is closed early would log a traceback."""
        waiting = Deferred()
        self.console.answer = lambda *_: waiting
        self.patch(api, "send", Mock())
        self.ask("/api/cluster").loseConnection()
        waiting.callback({})
        api.send.assert_not_called()

    def test_a_client_that_asks_first(self):
        """If this failed, curl could not upload a valid body, or a browser could not send its credentials."""
        upload = self.ask(RECORDS, "POST", f"Expect: 100-continue\r\nContent-Length: {server.MAX_BODY_BYTES}\r\n")
        self.assertIn(b"100 Continue", upload.value())
        preflight = self.ask(RECORDS, "OPTIONS", f"{ALLOWED}Access-Control-Request-Headers: authorization\r\n")
        self.assertIn(b"allow-headers: authorization", preflight.value().lower())

    def test_a_download_that_fails_midway_is_aborted(self):
        """If this failed, curl would report success for a file that lacks records."""

        async def search(_query, _reader):
            yield {"record": {"offset": 0}}
            yield {"searched": {"done": True, "why": "a-0 is not on this node"}}

        self.console.records = search
        for client in self.ask("/api/records?topic=a&download=1"), self.stream(b"a", fail(ValueError())):
            self.assertEqual((client.aborted, client.value().endswith(LAST_CHUNK)), (True, False))
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)
