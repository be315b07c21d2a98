"""HttpServer: a node's HTTP port, with its limits, its access checks and its routes."""

import re
from collections.abc import Callable
from functools import cache
from importlib.resources import files
from socket import gethostname
from typing import Any, cast

from twisted.internet.defer import CancelledError, Deferred, DeferredList, maybeDeferred, succeed
from twisted.internet.interfaces import IListeningPort, IProtocolFactory, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from nebula.addresses import is_address, is_loopback
from nebula.broker.admin.source import (
    EVENTS,
    MAX_BODY_BYTES,
    HttpCall,
    HttpHandler,
    HttpReply,
    parse_query,
    retry_stream,
)
from nebula.broker.health.monitoring.exposition import MetricsSnapshot
from nebula.broker.health.monitoring.types import NodeSource
from nebula.broker.http.api import CHALLENGE, Api, ConsoleSource, PacedSender, credentials_of, send
from nebula.broker.http.connections import MAX_CONNECTIONS, BoundedConnections
from nebula.broker.http.console import mount
from nebula.broker.http.downloads import encoded
from nebula.broker.http.events import Events, stream_headers, unavailable
from nebula.broker.http.request_body import reading_body
from nebula.broker.kafka.request_memory import RequestMemory
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.process.memory import MemoryLimits
from nebula.broker.process.turns import TimedPace, Turns
from nebula.model import NebulaError

IDLE_S = 60.0
"""Seconds without a request, or for one to be sent, before a connection is closed."""
MAX_DISCARDED_BYTES = 128 << 20
"""A request that exceeds this size is disconnected without a response."""
INDEX = b"""<!doctype html><title>Nebula</title><h1>Nebula</h1><ul><li><a href="healthz">healthz</a><li><a href="readyz">readyz</a>
<li><a href="metrics">metrics</a><li><a href="events">events</a></ul>
"""  # noqa: E501


PageResource = tuple[int, bytes, bytes]
"""Status, content type, body."""


class Page(Resource):
    """A leaf resource that responds to GET with the result of `body`: a `PageResource`, or a Deferred of one."""

    isLeaf = True
    log = Logger()

    def __init__(self, body: Callable[[Request], Any]) -> None:
        super().__init__()
        self._body = body

    def render_GET(self, request: Request) -> int:
        """Respond once the body is known, unless the client has disconnected."""
        disconnected: list[Failure] = []
        request.notifyFinish().addErrback(disconnected.append)

        def answer(outcome: PageResource) -> None:
            if disconnected:
                return
            status, kind, body = outcome
            request.setResponseCode(status)
            request.setHeader(b"content-type", kind)
            request.setHeader(b"cache-control", b"no-store")
            request.setHeader(b"content-length", b"%d" % len(body))
            request.write(body if request.method != b"HEAD" else b"")
            request.finish()

        def failed(failure: Failure) -> None:
            self.log.failure("{uri} failed", failure, uri=request.path)
            answer((500, TEXT, b"this page failed; the node's log says why\n"))

        maybeDeferred(self._body, request).addCallback(answer).addErrback(failed)
        return NOT_DONE_YET


class RefusalPage(Page):
    """Responds to every request with the same refusal."""

    def render(self, request: Request) -> int:
        """Send the refusal for any HTTP method."""
        return self.render_GET(request)


TEXT = b"text/plain; charset=utf-8"
METRICS_TYPE = b"text/plain; version=0.0.4; charset=utf-8"
"""The version of Prometheus' text format that `MetricsSnapshot` writes, and that every scraper accepts."""


TOO_LARGE = encoded(
    {
        "error": {
            "code": "NEB-2401",
            "text": "The request is too large.",
            "todo": f"Send at most {MAX_BODY_BYTES >> 20} MiB.",
        }
    }
)
ABSOLUTE_FORM = re.compile(rb"https?://([^/?#]*)/?(.*)", re.IGNORECASE)
"""A request target as it is sent to proxies. Servers must accept it too (RFC 9112, 3.2.2)."""


class SmallRequest(Request):
    """A request with a size limit. Twisted would otherwise write a large body to disk before any check."""

    _received_bytes = 0

    def gotLength(self, length: int | None) -> None:
        """Refuse a body that is too large before it is sent, if the client waits for "100 Continue"."""
        super().gotLength(length)
        if (length or 0) > MAX_BODY_BYTES and (self.getHeader(b"expect") or b"").lower() == b"100-continue":
            self.requestHeaders.removeHeader(b"expect")
            head = b"Connection: close\r\nContent-Type: application/json\r\nContent-Length: %d" % len(TOO_LARGE)
            channel: Any = self.channel
            channel.write(b"HTTP/1.1 413 Content Too Large\r\n%s\r\n\r\n%s" % (head, TOO_LARGE))
            channel.loseConnection()

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        if absolute := ABSOLUTE_FORM.fullmatch(path):
            self.requestHeaders.setRawHeaders(b"host", [absolute[1]])
            path = b"/" + absolute[2]
        if path.startswith(b"//"):  # from a base URL that ends with a slash
            path = b"/" + path.lstrip(b"/")
        super().requestReceived(command, path, version)

    def process(self) -> None:
        """Apply the limits, verify the request's password if it has one, and then serve it."""
        channel: Any = self.channel
        if not channel.transport.begin_response(self):
            return
        site: Any = channel.site
        if site.allows_origin(self):
            self.setHeader(b"access-control-allow-origin", self.getHeader(b"origin"))
            self.setHeader(b"access-control-allow-credentials", b"true")
            self.setHeader(b"access-control-expose-headers", b"retry-after, nebula-notice")
            self.setHeader(b"vary", b"origin")
            if self.method == b"OPTIONS":  # a preflight request, which never has credentials
                return self._answer_preflight()
        if self._received_bytes > MAX_BODY_BYTES:
            return send(self, 413, TOO_LARGE)
        if channel.transport.factory.overloaded and self.path not in PUBLIC_PATHS:
            return self._answer_overloaded()
        proof = (
            site.prove(*credentials_of(self)) if self.path not in PUBLIC_PATHS and not site.requires_tls(self) else None
        )
        if proof is None:
            super().process()
            return
        self.notifyFinish().addErrback(lambda _gone: proof.cancel())
        answer = super().process
        proof.addCallbacks(lambda _none: answer(), lambda failure: failure.trap(CancelledError))

    def _answer_preflight(self) -> None:
        self.setResponseCode(204)
        self.setHeader(b"access-control-allow-methods", b"GET, HEAD, POST, PUT, DELETE")
        self.setHeader(b"access-control-allow-headers", self.getHeader(b"access-control-request-headers") or b"")
        self.setHeader(b"access-control-max-age", b"600")
        self.finish()

    def _answer_overloaded(self) -> None:
        body = unavailable(self, b"All HTTP connections of this node are busy. Retry, or raise http_connections.")
        self.setHeader(b"content-length", b"%d" % len(body))
        self.write(body)
        self.finish()

    def handleContentChunk(self, data: bytes) -> None:
        """Receive a chunk of the body. An oversized body is read and discarded, because most clients read no response
        before they finish.
        """
        self._received_bytes += len(data)
        if self._received_bytes <= MAX_BODY_BYTES:
            super().handleContentChunk(data)
        elif self._received_bytes > MAX_DISCARDED_BYTES and self.channel is not None:
            self.channel.forceAbortClient()


class QuietSite(Site):
    """A site that writes no access log, shows no tracebacks, and accepts only its own host names."""

    displayTracebacks = False
    has_tls: Callable[[], bool] = staticmethod(lambda: False)
    """Returns whether the port also accepts TLS."""
    check: Callable[[str, str, bool], object] = staticmethod(lambda _authorization, _host, _whole: None)
    """Takes an `Authorization` header and an address, and fails if that client may not see the pages or,
    if the third argument is true, the pages in CLUSTER_WIDE_PATHS."""
    prove: Callable[[str, str], Deferred[None] | None] = staticmethod(lambda _authorization, _host: None)
    """Verifies the password in an `Authorization` header, before `check` and the console look up the user."""
    serves_others: Callable[[], bool] = staticmethod(lambda: True)
    """Returns whether other machines may use more than MONITORING_PATHS."""

    origins: frozenset[str] = frozenset()
    """The setting `http_origins`."""

    def allows_origin(self, request: Request) -> bool:
        """Whether a page of an allowed origin requests records or schemas. The console never serves other origins."""
        if not self.origins:
            return False
        origin = (request.getHeader(b"origin") or b"").decode("latin-1")
        return origin in self.origins and request.path[1:].partition(b"/")[0] in PATHS

    def log(self, request: object) -> None:
        """Log nothing: there is a scrape every few seconds, and a path may contain anything."""

    def requires_tls(self, request: Request) -> bool:
        """Whether the request must be repeated over TLS."""
        return request.path not in PUBLIC_PATHS and self.has_tls() and is_plaintext_in_transit(request)

    def admit(self, request: Request) -> None:
        """Check a request's credentials. On loopback, the console's files and the metrics need none.

        :raises NebulaError: they are invalid, or lack an ACL.
        """
        if request.path in PUBLIC_PATHS:
            return
        page = [*(request.prepath or ()), *(request.postpath or ()), b""][0]
        is_cluster_wide = page in CLUSTER_WIDE_PATHS
        is_local = is_loopback(getattr(request.getHost(), "host", ""))
        if not is_local or is_cluster_wide or (page == b"metrics" and credentials_of(request)[0]):
            self.check(*credentials_of(request), is_cluster_wide)

    def getResourceFor(self, request: Request) -> Any:
        """Return the resource, or a refusal if the Host header is foreign or a remote client must authenticate."""
        if not (request.method + request.uri).isascii():  # Twisted fails while reporting such requests
            return RefusalPage(lambda _: NO_ASCII)
        if not has_own_host_name(request):
            return RefusalPage(lambda _: FOREIGN)
        if request.path not in MONITORING_PATHS and is_from_network(request) and not self.serves_others():
            return RefusalPage(lambda _: ONLY_MONITORING)
        if self.requires_tls(request):
            sent, hint = plaintext_response(request)
            return RefusalPage(lambda _: (sent, TEXT, hint.encode()))
        if request.path.startswith(b"/topics/") and EVENTS.encode() in (request.getHeader(b"accept") or b""):
            # `RestService` authenticates it, and knows when to ask for a retry instead.
            return super().getResourceFor(request)
        try:
            self.admit(request)
        except NebulaError as refused:
            status, text = getattr(refused, "status", 401), f"{refused}\n".encode()
            if status == 401:
                request.setHeader(b"www-authenticate", CHALLENGE)
            return RefusalPage(lambda _: (status, TEXT, text))
        return super().getResourceFor(request)


PUBLIC_PATHS = (b"/healthz", b"/readyz")
"""The paths for load balancers and supervisors. They reveal no topic names."""
MONITORING_PATHS = (*PUBLIC_PATHS, b"/metrics")
"""The paths that an open cluster serves to other machines."""
CLUSTER_WIDE_PATHS = (b"events",)
"""The paths that reveal all topics and groups, and so need an ACL. Without it, metrics have pseudonyms."""
NO_ASCII = 400, TEXT, b"an address has ASCII letters, and %XX for all others\n"
FOREIGN = 421, TEXT, b"this node answers here to localhost, to addresses, and to this machine's name\n"
ONLY_MONITORING = (
    403,
    TEXT,
    b"This cluster has no authentication, so other machines get only /metrics, /healthz and /readyz.\n"
    b"Secure the cluster (see docs/security.md), or start the node with --insecure if you trust this network.\n",
)


def is_from_network(request: Request) -> bool:
    """Whether the request has arrived at an address that other machines can reach. A Unix socket has none."""
    return not is_loopback(getattr(request.getHost(), "host", "localhost"))


def has_own_host_name(request: Request) -> bool:
    """Whether the request uses one of the node's own host names.

    A web page can point its own name at 127.0.0.1 and then read what is served there (DNS rebinding). So on loopback,
    only names that such a page cannot have are accepted. On other interfaces any name is, because the node does not
    know all its names there.
    """
    if not is_loopback(getattr(request.getHost(), "host", "")):
        return True
    header = (host_of(request) or "localhost").lower()
    name = header[1:].partition("]")[0] if header.startswith("[") else header.partition(":")[0]
    return is_address(name) or name == "localhost" or name.endswith(".localhost") or name == gethostname().lower()


class HttpServer(NodeService):
    """One node's HTTP port: health endpoints, metrics, the console, the schema registry and the records API."""

    name = "http"

    def __init__(
        self,
        source: NodeSource,
        listen: Callable[[IProtocolFactory], IListeningPort],
        reactor: IReactorTime,
        console: Callable[[], ConsoleSource] | None = None,
        check: Callable[[str, str, bool], object] | None = None,
        prove: Callable[[str, str], Deferred[None] | None] | None = None,
        metrics_by: str = "partition",
        has_tls: Callable[[], bool] = lambda: False,
        rest: HttpHandler | None = None,
        max_connections: int = MAX_CONNECTIONS,
        origins: frozenset[str] = frozenset(),
        request_memory: Callable[[], RequestMemory] | None = None,
        before_scrape: Callable[[], Deferred[None]] = lambda: succeed(None),
        serves_others: Callable[[], bool] = lambda: True,
        pseudonym_key: Callable[[str, str], bytes] = lambda _authorization, _host: b"",
    ) -> None:
        """:param listen: listens with a factory and returns the port, or raises StartRefused.
        :param console: returns the node's console once the node has started. Without it, there is no console.
        :param has_tls: whether the port also accepts TLS. If so, remote plaintext clients get only the health
        endpoints.
        :param rest: serves the schema registry and the records API.
        :param request_memory: returns the node's limit for the bodies of these requests.
        :param before_scrape: fires when the metrics that are measured on demand are current, or are late.
        :param serves_others: returns whether other machines get more than metrics and health checks.
        :param pseudonym_key: takes a request's credentials, and returns the key that hides the names in the metrics;
        empty if that reader may see them.
        """
        self._pseudonym_key = pseudonym_key
        self._source = source
        self._metrics_by = metrics_by
        self._before_scrape = before_scrape
        self._listen = listen
        self.port: IListeningPort | None = None
        self.events = Events(source, reactor, lambda request: site.admit(request))
        self.api = Api(console, reactor) if console is not None else None
        # Forms are not parsed: 4 MiB of tiny fields would take 12 s, before the sender is authenticated.
        site: QuietSite = QuietSite(self._root(), timeout=IDLE_S, reactor=reactor, parsePOSTFormSubmission=False)
        if rest is not None:
            request_memory = request_memory or cache(lambda: RequestMemory(reactor, MemoryLimits().requests))
            RestLeaf(rest, reactor, request_memory).mount(site.resource)
        site.check, site.prove = check or site.check, prove or site.prove
        site.has_tls, site.serves_others = has_tls, serves_others
        site.origins = origins
        site.requestFactory = SmallRequest
        self.connections = BoundedConnections(site, reactor, max_connections)

    def _root(self) -> Resource:
        root = Resource()
        root.putChild(b"", Page(lambda _: (200, b"text/html; charset=utf-8", INDEX)))
        root.putChild(b"healthz", Page(self._health))
        root.putChild(b"readyz", Page(self._ready))
        root.putChild(b"metrics", Page(self._metrics))
        root.putChild(b"events", self.events)
        if self.api is not None:
            root.putChild(b"api", self.api)
            mount(root)
        return root

    async def _metrics(self, request: Request) -> PageResource:
        await self._before_scrape()
        key = self._pseudonym_key(*credentials_of(request))
        snapshot, pace = MetricsSnapshot(self._metrics_by, key), TimedPace(Turns(self.connections.reactor))
        await snapshot.take(self._source, pace)
        return 200, METRICS_TYPE, await snapshot.render(pace)

    def _health(self, _request: Request) -> PageResource:
        problem = self._source.alive()
        return (503, TEXT, f"{problem}\n".encode()) if problem else (200, TEXT, b"alive\n")

    def _ready(self, _request: Request) -> Deferred[PageResource]:
        def render_readiness(missing: list[str]) -> PageResource:
            text = "".join(f"{line}\n" for line in missing) or "ready\n"
            return (503 if missing else 200, TEXT, text.encode())

        return self._source.ready().addCallback(render_readiness)

    def privilegedStartService(self) -> None:
        """Listen. :raises StartRefused: the address cannot be bound."""
        self.port = self._listen(self.connections)

    def stopService(self) -> Deferred[Any]:
        """Close every stream and connection, and the port."""
        super().stopService()
        self.events.close()
        if self.api is not None:
            self.api.close()
        waits = []
        if self.port is not None:
            waits.append(maybeDeferred(self.port.stopListening))
            self.port = None
        self.connections.close()
        return DeferredList(waits)


# Plaintext requests to a node that has TLS. Passwords and records must not be readable in transit.

HOST = re.compile(r"[\w.-]+(:\d{1,5})?|\[[0-9a-fA-F:.%]+\](:\d{1,5})?", re.ASCII)
"""The valid forms of a Host header."""


def host_of(request: Request) -> str:
    """The request's Host header, which is untrusted input; empty if there is none."""
    return (request.getHeader(b"host") or b"").decode("latin-1")


def is_plaintext_in_transit(request: Request) -> bool:
    """Whether the request could be read in transit."""
    return not request.isSecure() and is_from_network(request)


def plaintext_response(request: Request) -> tuple[int, str]:
    """The status and text for a plaintext request. A browser that sent no credentials is redirected to TLS on the same
    port.

    A script that sent a password gets an error instead: with a redirect, it would keep sending the password in
    plaintext first.
    """
    host, path = host_of(request), request.uri.decode("latin-1")
    https_url = f"https://{host}{path}" if HOST.fullmatch(host) and path.startswith("/") else ""
    if https_url and request.method in (b"GET", b"HEAD") and request.getHeader(b"authorization") is None:
        request.setHeader(b"location", https_url.encode("latin-1"))
        return 307, f"This port requires TLS: {https_url}\n"
    return 403, (
        "This request was sent in plaintext, so it could have been read in transit. "
        "Use HTTPS on the same port.\nIf the request contained a password, change that password.\n"
    )


# The schema registry and records over HTTP. Responses are sent no faster than the client reads them.

PATHS = (b"topics", b"subjects", b"schemas", b"config", b"mode", b"compatibility", b"contexts", b"associations", b"v1")
STALLED_S = 60.0
"""Seconds after which a client that reads none of its response is disconnected."""
BYTES_PER_WRITE = 256 << 10
"""Bytes written to the socket between checks of whether it is full."""


class PacedResponse(PacedSender):
    """Sends one reply."""

    def __init__(self, request: Request, reactor: IReactorTime) -> None:
        super().__init__(request)
        self._reactor = reactor

    async def send(self, reply: HttpReply) -> None:
        request, body = self._request, reply.body
        default_headers = {"content-type": reply.kind, "cache-control": "no-store", "x-content-type-options": "nosniff"}
        if not self._disconnected:
            request.setResponseCode(reply.status)
            for name, value in {**default_headers, **reply.headers}.items():
                request.setHeader(name, value)
            if reply.kind == EVENTS:
                stream_headers(request)
                if not isinstance(body, bytes):
                    cast(Any, request.transport).begin_stream()
            if reply.status == 415:
                request.setHeader(b"accept-encoding", b"gzip")
            if reply.status == 401:
                request.setHeader(b"www-authenticate", CHALLENGE)
            request.registerProducer(self, True)
        if isinstance(body, bytes):
            request.setHeader(b"content-length", b"%d" % len(body))
            await self._write(body)
        else:
            try:
                async for piece in body:
                    await self._write(piece)
                    if self._disconnected or request.method == b"HEAD":
                        break
            finally:
                await body.aclose()
        if not self._disconnected:
            request.unregisterProducer()
            request.finish()

    async def _write(self, data: bytes) -> None:
        for at in range(0, max(1, len(data)), BYTES_PER_WRITE):
            if not self._disconnected:
                self._request.write(data[at : at + BYTES_PER_WRITE])
            if self._writable is not None:
                timer = self._reactor.callLater(STALLED_S, self.cut)
                await self._writable
                if timer.active():
                    timer.cancel()

    def cut(self) -> None:
        """End the connection at once."""
        if not self._disconnected and self._request.channel is not None:
            self._request.channel.forceAbortClient()
        self.stopProducing()


class RestLeaf(Resource):
    """Serves the routes below PATHS."""

    isLeaf = True
    log = Logger()

    def __init__(self, answer: HttpHandler, reactor: IReactorTime, memory: Callable[[], RequestMemory]) -> None:
        super().__init__()
        self._memory = memory
        self._answer = answer
        self._reactor = reactor

    def mount(self, root: Resource) -> None:
        for name in PATHS:
            root.putChild(name, self)
        # Not twisted.web.static: importing that emits a DeprecationWarning, which fails users' strict tests.
        document = files(__package__).joinpath("openapi.json").read_bytes()
        root.putChild(b"openapi.json", Page(lambda _: (200, b"application/json", document)))

    def render(self, request: Request) -> int:
        path = [
            part.decode("utf-8", "surrogateescape") for part in (*(request.prepath or ()), *(request.postpath or ()))
        ]
        raw_headers = [
            (name.decode("latin-1").lower(), value)
            for name, values in request.requestHeaders.getAllRawHeaders()
            for value in values
        ]
        site: Any = request.site
        call = HttpCall(
            request.method.decode().replace("HEAD", "GET"),
            path if path[-1] else path[:-1],
            parse_query(request.uri, "surrogateescape"),
            {name: value.decode("latin-1") for name, value in raw_headers},
            b"",
            credentials_of(request),
            raw_headers,
            site.allows_origin(request),
        )
        Deferred.fromCoroutine(self._reply(request, call, PacedResponse(request, self._reactor)))
        return NOT_DONE_YET

    async def _reply(self, request: Request, call: HttpCall, response: PacedResponse) -> None:
        """Add the body to `call`, and respond."""
        try:
            try:
                async with reading_body(request, self._memory(), self._reactor) as content:
                    if content is None:
                        return
                    reply = await self._answer(call._replace(body=content))
                del content  # a slow client must not keep it in memory
            except Exception:
                self.log.failure("{method} /{path} failed", method=call.method, path=call.path[0])
                reply = HttpReply(500, "application/json", b'{"error_code": 50001, "message": "Read the node\'s log."}')
            if call.accepts_events and reply.status in (429, 503) and isinstance(reply.body, bytes):
                body = retry_stream(int(reply.headers.get("retry-after", 1)), reply.body)
                reply = HttpReply(200, EVENTS, body, reply.headers)
            await response.send(reply)
        except Exception as error:
            if not isinstance(error, NebulaError):
                self.log.failure("{method} /{path} failed", method=call.method, path=call.path[0])
            response.cut()
