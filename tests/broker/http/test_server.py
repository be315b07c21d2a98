"""The site beside a node, without a node and without sockets:
health, readiness, metrics, events, and hostile readers."""

import json
import re
from collections.abc import Callable
from socket import gethostname
from typing import Any

from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.testing import MemoryReactorClock, StringTransportWithDisconnection
from twisted.trial.unittest import SynchronousTestCase

from generators.metrics_page import page
from nebula.broker.health.monitoring.event_log import MAX_RECENT_EVENTS, EventLog
from nebula.broker.health.monitoring.metrics import METRICS, exposed
from nebula.broker.http import connections, events
from nebula.broker.http.connections import GRACE_S, HEADER_S, MAX_CONNECTIONS, MAX_PIPELINED_REQUESTS
from nebula.broker.http.events import KEEP_ALIVE_S, MAX_STREAMS
from nebula.broker.http.server import HttpServer
from nebula.broker.process.counters import Histogram

TIER = "quick"


class FakeNode:
    """A scripted `NodeSource`."""

    def __init__(self) -> None:
        self.events = EventLog("n1", lambda: 1.5)
        self.wrong = ""
        self.missing: Deferred[list[str]] = succeed([])
        self.rows: list[Any] = [("nebula_produce_records", ('a"b\n',), 7.0), ("nebula_ready", (), 1.0)]

    def alive(self) -> str:
        return self.wrong

    def ready(self) -> Deferred[list[str]]:
        return self.missing

    def samples(self) -> Any:
        histogram = Histogram()
        for seconds in (0.0, 0.001, 0.5, 1e9):
            histogram.observe(seconds)
        return [*self.rows, ("nebula_fsync_seconds", ("log",), histogram)]

    @property
    def recent(self) -> list[Any]:
        return list(self.events.recent)

    def listen(self, listener: Callable[[Any], None]) -> Callable[[], None]:
        return self.events.listen(listener)


class Socket(StringTransportWithDisconnection):
    """One connection of a browser or a scraper."""

    aborted = False

    def abortConnection(self) -> None:
        self.aborted = True
        self.loseConnection()


class SiteCase(SynchronousTestCase):
    """One site."""

    def setUp(self) -> None:
        self.clock = MemoryReactorClock()
        self.node = FakeNode()
        self.server = HttpServer(self.node, lambda site: self.clock.listenTCP(0, site), self.clock)
        self.addCleanup(self.server.stopService)

    def connect(self, to: str = "10.0.0.1") -> tuple[Any, Socket]:
        protocol = self.server.connections.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
        transport = Socket(hostAddress=IPv4Address("TCP", to, 8001))
        if protocol is not None:
            transport.protocol = protocol
            protocol.makeConnection(transport)
        return protocol, transport

    def ask(self, path: str, method: str = "GET", headers: str = "") -> Socket:
        protocol, transport = self.connect()
        protocol.dataReceived(f"{method} {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n".encode())
        return transport

    def answer(self, path: str, method: str = "GET") -> tuple[int, str]:
        head, _, body = self.ask(path, method).value().decode().partition("\r\n\r\n")
        return int(head.split()[1]), body


class PageTests(SiteCase):
    """The plain pages."""

    def test_health(self) -> None:
        """If this fails, a node whose disk is dead is left in service."""
        self.assertEqual(self.answer("/healthz"), (200, "alive\n"))
        self.assertEqual(self.answer("/healthz", "HEAD"), (200, ""))
        self.node.wrong = "its disk failed"
        self.assertEqual(self.answer("/healthz"), (503, "its disk failed\n"))

    def test_a_password_is_checked_first(self) -> None:
        """If this fails, pages are shown before anybody knows who asks, a browser that leaves meanwhile causes a
        traceback, or health has to wait."""
        proofs = list[Deferred[None]]()
        site: Any = self.server.connections.wrappedFactory

        def prove(_output: str, _host: str) -> Deferred[None]:
            proofs.append(Deferred())
            return proofs[-1]

        site.prove = prove
        browser, gone = self.ask("/"), self.ask("/")
        gone.loseConnection()
        self.assertEqual(browser.value(), b"")
        for proof in proofs:
            proof.callback(None)
        self.assertIn(b"200 OK", browser.value())
        self.assertEqual(self.answer("/healthz"), (200, "alive\n"))

    def test_readiness(self) -> None:
        """If this fails, a rolling restart continues while replicas are behind, or nobody learns which."""
        self.assertEqual(self.answer("/readyz"), (200, "ready\n"))
        self.node.missing = succeed(["not caught up: a-0", "no leader: b-1"])
        self.assertEqual(self.answer("/readyz"), (503, "not caught up: a-0\nno leader: b-1\n"))

    def test_a_scrape_waits_for_the_lag(self) -> None:
        """If this failed, a scrape would report the lag of the previous one, however long ago that was."""
        measured = Deferred[None]()
        self.server = HttpServer(self.node, self.clock.listenTCP, self.clock, before_scrape=lambda: measured)
        self.addCleanup(self.server.stopService)
        scraper = self.ask("/metrics")
        self.assertEqual(scraper.value(), b"")
        self.node.rows.append(("nebula_group_lag_records", ("g", "t", "0"), 1000))
        measured.callback(None)
        self.assertRegex(scraper.value(), rb"nebula_group_lag_records\{.*\} 1000")

    def test_the_version_of_the_metrics(self) -> None:
        """If this failed, a scraper that knows only version 0.0.4 of the text format would refuse the metrics."""
        self.assertIn(b"text/plain; version=0.0.4;", self.ask("/metrics").value())

    def test_a_probe_that_disconnects(self) -> None:
        """If this fails, a response that comes after its asker has gone causes a traceback in the log."""
        self.node.missing = Deferred()
        probe = self.ask("/readyz")
        probe.loseConnection()
        self.node.missing.callback([])
        self.assertEqual((probe.value(), self.flushLoggedErrors()), (b"", []))

    def test_other_pages_and_methods(self) -> None:
        """If this fails, the site writes, or shows what it is made of."""
        self.assertEqual(self.answer("/nothing")[0], 404)
        self.assertEqual(self.answer("/metrics", "POST")[0], 405)
        self.assertEqual(self.answer("/metrics", "DELETE")[0], 501)
        status, body = self.answer("/")
        self.assertEqual(status, 200)
        self.assertIn("readyz", body)

    def test_forms_are_not_read(self) -> None:
        """If this fails, an unauthenticated client's form of a million tiny fields keeps the node busy for seconds,
        and its heartbeats wait."""
        protocol, transport = self.connect()
        form = b"Content-Type: multipart/form-data\r\nContent-Length: 1\r\n\r\nx"
        protocol.dataReceived(b"POST /healthz HTTP/1.1\r\nHost: x\r\n" + form)
        self.assertIn(b"405", transport.value().partition(b"\r\n")[0])  # whoever reads it answers 400

    def test_many_requests_at_once(self) -> None:
        """If this fails, 60 KiB of tiny requests are answered in one turn, which takes half a second for each
        connection of an unauthenticated client."""
        protocol, transport = self.connect()
        request = b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"
        for _ in range(2):
            protocol.dataReceived(request * MAX_PIPELINED_REQUESTS)
        self.assertEqual((transport.value().count(b"200 OK"), transport.aborted), (2 * MAX_PIPELINED_REQUESTS, False))
        protocol.dataReceived(request * 1000)
        self.assertEqual((transport.value().count(b"200 OK"), transport.aborted), (3 * MAX_PIPELINED_REQUESTS, True))

    def test_letters_that_are_no_ascii(self) -> None:
        """If this failed, an unauthenticated client could fill the log with tracebacks."""
        for method, path in (("POST", "/\xad"), ("\xad", "/healthz"), ("PUT", "/\xad")):
            self.assertEqual(self.answer(path, method)[0], 400, (method, path))
        self.assertEqual(self.flushLoggedErrors(), [])

    def test_a_host_that_is_no_text(self) -> None:
        """If this fails, each such request of an unauthenticated client causes a traceback in the log."""
        protocol, transport = self.connect()
        protocol.dataReceived(b"GET / HTTP/1.1\r\nHost: \xff\r\n\r\n")
        self.assertIn(b"200 OK", transport.value())

    def test_another_protocol(self) -> None:
        """If this fails, a Kafka client at this port waits for half a minute,
        and is told of a node that does not answer."""
        protocol, transport = self.connect()
        protocol.dataReceived(b"\x00\x00\x00\x20\x00\x12\x00\x04")
        self.assertTrue(transport.value().startswith(b"HTTP/1.1 400 "))
        self.assertFalse(transport.connected)

    def test_health_behind_many_connections(self) -> None:
        """If this fails, silent connections make a healthy node look dead, or a user who reaches the port takes all of
        the node's descriptors."""
        stream = self.ask("/events")
        self.assertEqual(self.server.connections.limit, MAX_CONNECTIONS)
        self.server.connections.limit = limit = MAX_STREAMS + 4
        held = [self.connect()[1] for _ in range(limit - 1)]
        self.clock.advance(GRACE_S)
        self.assertEqual(self.answer("/healthz"), (200, "alive\n"))
        self.assertEqual([connection.aborted for connection in (stream, *held[:2])], [False, True, False])
        for _ in held:
            self.ask("/events")
        self.assertEqual(self.answer("/healthz"), (200, "alive\n"))
        self.assertEqual(len(self.server.connections.protocols), limit)

    def test_idle_connections_never_evict_working_ones(self) -> None:
        """If this failed, connection pools would reset a stream, an upload, or a request that has not been read yet."""
        self.server.connections.limit = 4
        stream = self.ask("/events")
        uploader, upload = self.connect()
        uploader.dataReceived(b"POST /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n1")
        unread = self.connect()[1]
        idle = [self.ask("/healthz") for _ in range(10)]
        self.assertEqual([connection.connected for connection in (stream, upload, unread)], [True] * 3)
        self.assertEqual(
            [(connection.connected, connection.aborted) for connection in idle], [(False, False)] * 9 + [(True, False)]
        )

    def test_all_connections_are_busy(self) -> None:
        """If this failed, an overloaded node would look dead, end an EventSource permanently,
        or take connections without limit."""
        self.server.connections.limit = 3
        self.patch(connections, "RESERVE", reserve := 5)
        streams = [self.ask("/events") for _ in range(3)]
        self.assertEqual([self.answer(path)[0] for path in ("/", "/events", "/healthz")], [503, 503, 200])
        browser = self.ask("/events", headers="Accept: text/event-stream\r\n").value()
        self.assertRegex(browser, rb"(?s)^HTTP/1.1 200 .*text/event-stream.*retry: 1000\n: All HTTP connections")
        for _ in range(2 * reserve):
            self.connect()[0].dataReceived(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n")
        self.assertEqual(len(self.server.connections.protocols), 3 + reserve)
        self.assertEqual(self.answer("/healthz")[0], 200)
        self.assertEqual([stream.connected for stream in streams], [True] * 3)

    def test_requirements_of_http(self) -> None:
        """If this failed, HEAD of a stream would block its connection, a proxy's request get 404,
        or a huge body be invited."""
        protocol, transport = self.connect()
        protocol.dataReceived(
            b"HEAD /events HTTP/1.1\r\nHost: x\r\n\r\nGET http://x:1/healthz HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        self.assertRegex(transport.value(), rb"(?si)x-accel-buffering: no.*\r\n\r\nHTTP/1.1 200 .*alive\n$")
        self.assertEqual(set(self.server.events.streams), set())
        refused = self.ask("/", "POST", "Expect: 100-continue\r\nContent-Length: 900000000\r\n")
        self.assertEqual((refused.value()[:12], refused.connected), (b"HTTP/1.1 413", False))

    def test_a_header_that_does_not_end(self) -> None:
        """If this fails, a client that sends a byte now and then holds its connection indefinitely."""
        (slow, transport), stream = self.connect(), self.ask("/events")
        for byte in b"GET":
            slow.dataReceived(bytes([byte]))
            self.clock.advance(HEADER_S / 3)
        self.assertEqual((transport.aborted, stream.aborted), (True, False))

    def test_foreign_names(self) -> None:
        """If this fails, any web page that somebody opens on this machine reads the names of topics and groups,
        by DNS rebinding."""
        for name, status in {
            "evil.example": 421,
            "evil.example:8001": 421,
            "localhost.evil.example": 421,
            "notlocalhost": 421,
            "a.localhost.example": 421,
            "127.0.0.1.example": 421,
            f"{gethostname()}.example": 421,
            "App.Localhost": 200,
            "localhost:8001": 200,
            "127.0.0.1:8001": 200,
            "[::1]:8001": 200,
            "10.0.0.7": 200,
            gethostname(): 200,
        }.items():
            protocol, transport = self.connect("127.0.0.1")
            protocol.dataReceived(f"GET /healthz HTTP/1.1\r\nHost: {name}\r\n\r\n".encode())
            self.assertEqual(int(transport.value().split()[1]), status, name)
        self.assertEqual(self.answer("/healthz")[0], 200, "elsewhere it may have any name")

    def test_the_connection_that_is_idle_longest_is_replaced(self) -> None:
        """If this failed, a connection that was just used would be closed, or finished requests would count as load."""
        self.server.connections.limit = 2
        first, second = self.ask("/"), self.ask("/")
        self.clock.advance(1)
        first.protocol.dataReceived(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        self.assertEqual((self.answer("/")[0], first.connected, second.connected), (200, True, False))

    def test_replaced_connections_that_never_drain_are_aborted(self) -> None:
        """If this failed, clients that stop reading would keep descriptors, or a download would lose its end."""
        self.patch(connections, "RESERVE", 1)
        self.patch(Socket, "loseConnection", lambda _self: None)
        self.server.connections.limit = 1
        clients = [self.ask("/healthz") for _ in range(3)]
        for step, aborted in (
            (lambda: self.clock.advance(connections.FLUSH_S - 1), [True, False, False]),
            (lambda: self.clock.advance(1), [True, True, False]),
            (lambda: self.ask("/healthz"), [True, True, False]),
            (self.server.stopService, [True, True, True]),
        ):
            step()
            self.assertEqual([client.aborted for client in clients], aborted)


class MetricsTests(SiteCase):
    """Prometheus' text."""

    def families(self) -> dict[str, Any]:
        status, body = self.answer("/metrics")
        self.assertEqual(status, 200)
        return {family.name: family for family in text_string_to_metric_families(body)}

    def test_all_metrics_exist_from_the_start(self) -> None:
        """If this fails, a graph or an alert asks for a metric that exists only once something happened."""
        families = self.families()
        self.assertEqual(set(METRICS) - set(families), set())
        self.assertIn("process_resident_memory_bytes", families)
        self.assertEqual(exposed("nebula_produce_records"), ["nebula_produce_records_total"])

    def test_the_manual_s_page(self) -> None:
        """If this fails, the manual does not build, or names metrics by other names than Prometheus finds."""
        families = self.families()
        names = re.findall(r"^\| `(\w+)` \|", page(), re.M)
        self.assertEqual(
            [name.removesuffix("_total") for name in names if name.removesuffix("_total") in families], [*METRICS]
        )

    def test_values_and_hostile_labels(self) -> None:
        """If this fails, a topic or group name forges samples of others."""
        (sample,) = self.families()["nebula_produce_records"].samples
        self.assertEqual((sample.labels, sample.value), ({"topic": 'a"b\n'}, 7.0))

    def test_histograms(self) -> None:
        """If this fails, quantiles are computed from buckets that do not add up."""
        samples = self.families()["nebula_fsync_seconds"].samples
        buckets = {s.labels["le"]: s.value for s in samples if s.name.endswith("_bucket")}
        self.assertEqual(buckets["+Inf"], 4)
        self.assertEqual(list(buckets.values()), sorted(buckets.values()))
        self.assertEqual((buckets["0.000512"], buckets["0.001024"], buckets["0.524288"]), (1, 2, 3))


class EventTests(SiteCase):
    """Server-sent events."""

    def events(self, transport: Socket) -> list[Any]:
        lines = transport.value().decode().splitlines()
        return [json.loads(line[6:]) for line in lines if line.startswith("data: ")]

    def test_past_and_future(self) -> None:
        """If this fails, a user who connects after a fail-over does not see it, or nobody sees the next."""
        self.node.events.emit("raft", "elected", group="a-0", from_="n2", to="n1", term=3, offset=7)
        transport = self.ask("/events")
        self.node.events.emit("gossip", "dead", to="n2")
        first, second = self.events(transport)
        self.assertEqual(
            first,
            {
                "id": 1,
                "ts": 1.5,
                "node": "n1",
                "kind": "raft",
                "group": "a-0",
                "type": "elected",
                "from": "n2",
                "to": "n1",
                "term": 3,
                "offset": 7,
                "cause": None,
            },
        )
        self.assertEqual((second["kind"], second["type"], second["to"]), ("gossip", "dead", "n2"))

    def test_kinds_and_the_last_id(self) -> None:
        """If this fails, a console shows everything twice after a lost connection, or more than it asked for."""
        for number in range(6):
            self.node.events.emit("raft" if number % 2 else "group", "t", cause=str(number))
        transport = self.ask("/events?kind=raft", headers="Last-Event-ID: 2\r\n")
        self.assertEqual([event["id"] for event in self.events(transport)], [4, 6])
        transport = self.ask("/events", headers="Last-Event-ID: 999\r\n")  # of a life before this one
        self.assertEqual(len(self.events(transport)), 6)

    def test_hostile_text(self) -> None:
        """If this fails, a client id with newlines in it forges events,
        or a long one fills everybody's memory (scenario 80)."""
        self.node.events.emit("group", "rebalance", group="g\ndata: {}\n\n", cause="x" * 32_000)
        (event,) = self.events(self.ask("/events"))
        self.assertEqual(event["group"], "g\ndata: {}\n\n")
        self.assertEqual(len(event["cause"]), 200)

    def test_a_slow_reader_is_dropped(self) -> None:
        """If this fails, one reader that does not read costs memory without end."""
        self.patch(events, "MAX_WAITING", limit := 10)
        transport = self.ask("/events")
        (slow,) = self.server.events.streams
        fine = self.ask("/events")
        slow.pauseProducing()
        for number in range(limit):
            self.node.events.emit("node", str(number))
        self.assertFalse(transport.aborted)
        slow.resumeProducing()
        self.assertEqual(len(self.events(transport)), limit)
        slow.pauseProducing()
        for number in range(limit + 1):
            self.node.events.emit("node", str(number))
        self.assertTrue(transport.aborted)
        self.assertEqual(len(self.events(fine)), 2 * limit + 1)
        self.assertEqual(len(set(self.server.events.streams)), 1)
        fine.loseConnection()
        for number in range(MAX_RECENT_EVENTS):
            self.node.events.emit("node", str(number))
        self.assertEqual(len(self.node.recent), MAX_RECENT_EVENTS)

    def test_streams_are_bounded_and_end(self) -> None:
        """If this fails, consoles that come and go leave their streams behind, or a stop waits for them."""
        open_ = [self.ask("/events") for _ in range(MAX_STREAMS)]
        self.assertEqual(self.answer("/events")[0], 503)
        open_[0].loseConnection()
        self.assertEqual(len(set(self.server.events.streams)), MAX_STREAMS - 1)
        self.clock.advance(KEEP_ALIVE_S)
        self.assertIn(b": still here", open_[1].value())
        self.server.stopService()
        self.assertEqual((set(self.server.events.streams), self.node.events._listeners), (set(), []))
        self.assertEqual([call for call in self.clock.getDelayedCalls() if call.active()], [])
