"""The console's API over HTTP, with a scripted console."""

import json
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, TimeoutError
from twisted.web.http import Request

from nebula.broker.admin.tables import BadRequest
from nebula.broker.http.events import MAX_STREAMS
from nebula.broker.http.server import MAX_BODY_BYTES, MAX_DISCARDED_BYTES, HttpServer
from nebula.model import NotLeading
from tests.broker.http.test_server import SiteCase

TIER = "quick"


class FakeConsole:
    """A console that echoes its requests."""

    def __init__(self) -> None:
        self.wrong = {"wrong"}
        self.more: Deferred[None] = Deferred()

    def reader(self, authorization: str, host: str) -> str:
        if authorization in self.wrong:
            raise BadRequest("Log in.", "", 401)
        return authorization

    def admit(self, authorization: str, host: str, whole: bool) -> None:
        if self.reader(authorization, host) == "alice" and whole:
            raise BadRequest("She has not that right.", "", 403)

    async def records(self, query: Any, reader: str) -> Any:
        if "topic" not in query:
            raise BadRequest("Name a topic.")
        for number in range(3):
            yield {"record": {"offset": number}}
            if query["topic"] == ["live"]:
                await self.more
        yield {"searched": {"done": True, "why": "end"}}

    async def answer(self, path: list[str], query: Any, reader: str) -> dict[str, Any]:
        if path == ["wrong"]:
            raise BadRequest("There is no /api/wrong.", "Did you mean 'right'?", 404)
        if error := {"late": TimeoutError, "leaderless": NotLeading}.get(path[0]):
            raise error("n2")
        if path == ["broken"]:
            raise ValueError("a secret")
        return {"path": path, **query}

    async def act(self, name: str, body: Any, reader: str) -> dict[str, Any]:
        return {"name": name, "body": body}

    def follow(self, query: Any, after: str, reader: str) -> Any:
        if "wrong" in query:
            raise BadRequest("Nobody can watch that.")
        self.after = after

        def begin(tell: Any) -> Any:
            self.tell = tell
            return lambda: setattr(self, "tell", None)

        return begin


class ApiTests(SiteCase):
    """Paths below /api."""

    def setUp(self) -> None:
        super().setUp()
        self.console = FakeConsole()
        self.server = HttpServer(
            self.node,
            lambda site: self.clock.listenTCP(0, site),
            self.clock,
            lambda: self.console,
            self.console.admit,
        )
        self.addCleanup(self.server.stopService)

    def test_answers(self) -> None:
        """If this fails, a group whose name has a slash or an umlaut cannot be looked at."""
        status, body = self.answer("/api/groups/a%2Fb%C3%BC?q=x&q=y%26")
        self.assertEqual((status, json.loads(body)), (200, {"path": ["groups", "a/bü"], "q": ["x", "y&"]}))
        self.assertEqual(self.answer("/api/groups", "HEAD"), (200, ""))

    def test_errors(self) -> None:
        """If this failed, a script would get an error without a remedy,
        or an unauthenticated client would see the node's internals."""
        status, body = self.answer("/api/wrong")
        error = {"code": "NEB-2401", "text": "There is no /api/wrong.", "todo": "Did you mean 'right'?"}
        self.assertEqual((status, json.loads(body)), (404, {"error": error}))
        status, body = self.answer("/api/broken")
        self.assertEqual((status, "secret" in body), (500, False))
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)

    def test_an_unavailable_node_is_no_internal_error(self) -> None:
        """If this failed, a page would say "internal error" while a node is slow or a leader is elected."""
        for path in "late", "leaderless":
            status, body = self.answer(f"/api/{path}")
            self.assertEqual((status, json.loads(body)["error"]["todo"]), (503, "Try again, and run `nebula doctor`."))

    def test_streams(self) -> None:
        """If this fails, a browser's EventSource gets nothing, or a closed page is fed indefinitely."""
        transport = self.ask("/api/events", headers="Last-Event-ID: n1.3\r\n")
        self.assertEqual(self.console.after, "n1.3")
        self.console.tell("event", "n1.4", {"id": 4})
        self.console.tell("answer", "", {"path": "/api/cluster"})
        text = transport.value().decode()
        self.assertIn('id: n1.4\ndata: {"id": 4}\n\n', text)
        self.assertIn('event: answer\ndata: {"path": "/api/cluster"}\n\n', text)
        transport.loseConnection()
        self.assertIsNone(self.console.tell)
        self.assertEqual(self.answer("/api/events?wrong=1")[0], 400)

    def test_logins(self) -> None:
        """If this fails, a browser does not ask for a password, and shows an empty page."""
        answer = self.ask("/api/cluster", headers="Authorization: wrong\r\n").value().lower()
        self.assertEqual((answer.split()[1], b"www-authenticate: basic" in answer), (b"401", True))
        for path, status in {"/metrics": b"401", "/events": b"401", "/": b"401", "/readyz": b"200"}.items():
            self.assertEqual(self.ask(path, headers="Authorization: wrong\r\n").value().split()[1], status, path)

    def test_cluster_wide_events_need_permission(self) -> None:
        """If this fails, a user without any right follows what happens to all topics and groups."""
        for path, status in {
            "/metrics": b"200",
            "/events": b"403",
            "/%65vents": b"403",
            "/events/x": b"403",
            "/api/x": b"200",
        }.items():
            answer = self.ask(path, headers="Authorization: alice\r\n").value()
            self.assertEqual((answer.split()[1], b"asic" in answer), (status, False), path)

    def test_a_login_that_ends(self) -> None:
        """If this fails, a user who was removed continues to see what happens, and new records,
        for as long as the page is open."""
        follows = self.ask("/api/events", headers="Authorization: bob\r\n")
        reads = self.ask("/api/records?topic=live", headers="Authorization: bob\r\n")
        self.console.tell("event", "n1.4", {"id": 4})
        self.console.wrong.add("bob")
        self.console.tell("event", "n1.5", {"id": 5})
        self.console.more.callback(None)
        for each, said, secret in ((follows, b'"id": 4', b'"id": 5'), (reads, b'"offset":0', b'"offset":1')):
            self.assertEqual((said in each.value(), secret in each.value(), each.connected), (True, False, False))

    def test_records(self) -> None:
        """If this fails, a search ends in the middle of a line, or an error looks like a topic without records."""
        status, body = self.answer("/api/records?topic=a")
        self.assertEqual(status, 200)
        self.assertEqual(body.count('{"record":{"offset":'), 3)
        self.assertIn('{"searched":{"done":true,"why":"end"}}\n', body)
        head, _, body = self.ask("/api/records?topic=a/b&download=1").value().decode().partition("\r\n\r\n")
        self.assertIn('filename="ab.jsonl"', head)
        self.assertNotIn("searched", body)
        self.assertEqual(self.answer("/api/records")[0], 400)

    def act(self, headers: str, body: str = '{"topic": "a"}') -> tuple[int, str]:
        protocol, transport = self.connect()
        head = (
            f"POST /api/actions/topic-delete HTTP/1.1\r\nHost: x:8001\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
        )
        protocol.dataReceived((head + body).encode())
        top, _, request_body = transport.value().decode().partition("\r\n\r\n")
        return int(top.split()[1]), request_body

    def test_changes(self) -> None:
        """If this fails, a foreign web page that somebody opens on this machine deletes their topics."""
        kind, own = "Content-Type: application/json\r\n", "X-Nebula-Console: 1\r\n"
        self.assertEqual(self.act(kind + own), (200, '{"name":"topic-delete","body":{"topic":"a"}}'))
        self.assertEqual(self.act(kind + own + "Origin: http://x:8001\r\n")[0], 200)
        for headers in (
            kind,
            own,
            "Content-Type: text/plain\r\n" + own,
            kind + own + "Origin: http://evil.example\r\n",
            "Content-Type: text/plain; application/json\r\n" + own,
            *(
                f"{kind}{own}Origin: {origin}\r\n"
                for origin in ("http://x", "http://x:80011", "http://ax:8001", "null")
            ),
        ):
            self.assertEqual(self.act(headers)[0], 403, headers)
        self.assertIn('"body":null', self.act(kind + own, "{")[1])
        self.assertEqual(self.answer("/api/actions/topic-delete")[0], 405)

    def test_long_bodies(self) -> None:
        """If this fails, a user who reaches the port fills the node's disk with the body of one request."""
        protocol, transport = self.connect()
        protocol.dataReceived(b"POST /api/actions/publish HTTP/1.1\r\nHost: x\r\nContent-Length: 999999999\r\n\r\n")
        with mock.patch.object(Request, "handleContentChunk") as kept:
            for _ in range(MAX_DISCARDED_BYTES >> 20):
                self.assertFalse(transport.aborted)
                protocol.dataReceived(bytes(1 << 20))
            protocol.dataReceived(b"1")
        self.assertEqual((transport.aborted, kept.call_count), (True, MAX_BODY_BYTES >> 20))

    def test_invalid_parameters(self) -> None:
        """If this failed, an oversized request would get no response, or invalid JSON would cause a traceback."""
        own = "Content-Type: application/json\r\nX-Nebula-Console: 1\r\n"
        status, request_body = self.act(own, " " * (MAX_BODY_BYTES + 1))
        self.assertEqual((status, "at most 4 MiB" in request_body), (413, True))
        for body in ('{"value": "\\ud800"}', '{"to": NaN}', '{"to": 1e999}', '{"\\udc00": 1}'):
            self.assertIn('"body":null', self.act(own, body)[1])

    def test_the_top(self) -> None:
        """If this failed, a GET of /api, which the manual names, would be refused because only HEAD is allowed."""
        for path in ("/api", "/api/"):
            status, body = self.answer(path)
            self.assertEqual((status, "/api/cluster" in json.loads(body)["paths"]), (200, True))

    def test_streams_are_bounded_and_end(self) -> None:
        """If this fails, forgotten pages take a node's connections, or its stop waits for them."""
        held = [self.ask("/api/events") for _ in range(MAX_STREAMS)]
        self.assertEqual(self.answer("/api/events")[0], 503)
        self.server.stopService()
        self.assertEqual([connection.connected for connection in held], [False] * MAX_STREAMS)

    def test_none(self) -> None:
        """If this fails, `console = "off"` leaves the console on."""
        self.server = HttpServer(self.node, lambda site: self.clock.listenTCP(0, site), self.clock)
        self.assertEqual(self.answer("/api/cluster")[0], 404)
