"""/api: the console's data as JSON, once or as a stream.
`console.responses` describes the paths; a `ConsoleSource` serves them."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import IO, Any, Protocol, cast
from urllib.parse import urlsplit

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IPushProducer, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request
from zope.interface import implementer

from nebula.broker.admin.path_handlers import PathHandlers
from nebula.broker.admin.responses.changes import ActionResponse
from nebula.broker.admin.responses.records import SearchLine
from nebula.broker.admin.source import Query, SendMessage, parse_query
from nebula.broker.calls.errors import PeerGone
from nebula.broker.http.downloads import encoded, form_of
from nebula.broker.http.events import Streams, message
from nebula.broker.lifecycle.operations import declared_operations
from nebula.model import NebulaError

CHALLENGE = b'Basic realm="Nebula", charset="UTF-8"'


class ConsoleSource(Protocol):
    """The console interface that the HTTP server needs, implemented by `broker.admin.console.Console`. Its
    failures may have a `status` and a `remedy`.
    """

    def reader(self, authorization: str, host: str) -> object:
        """Identify the user by the Authorization header and the address.
        Fails if authentication is required and missing."""

    def answer(self, path: list[str], query: Query, reader: Any) -> Awaitable[Mapping[str, object]]:
        """The response for an API path."""

    def follow(self, query: Query, after: str, reader: Any) -> Callable[[SendMessage], Callable[[], None]]:
        """Return a function that starts a stream and returns its stop function. `after` is the last position that the
        reader has seen.
        """

    def records(self, query: Query, reader: Any) -> AsyncIterator[SearchLine]:
        """The lines of a search."""

    def act(self, name: str, body: object, reader: Any) -> Awaitable[ActionResponse]:
        """Perform an action, or preview what it would change."""


class JsonResource(Resource):
    """An API resource that always responds with JSON, also on errors."""

    isLeaf = True
    log = Logger()

    def __init__(self, console: Callable[[], ConsoleSource]) -> None:
        super().__init__()
        self.console = console

    def reader(self, request: Request) -> object:
        """Identify the user of a request."""
        return self.console().reader(*credentials_of(request))

    def reply(self, request: Request, answer: Callable[[object], Awaitable[object]]) -> int:
        """Send the result of `answer` once it is known, unless the client has disconnected."""
        disconnected: list[Failure] = []
        request.notifyFinish().addErrback(disconnected.append)

        async def respond() -> None:
            try:
                status, body = 200, encoded(await answer(self.reader(request)))
            except Exception as error:
                status, body = self.error_response(error, request)
            if not disconnected:
                send(request, status, body)

        Deferred.fromCoroutine(respond())
        return NOT_DONE_YET

    def error_response(self, error: Any, request: Request) -> tuple[int, bytes]:
        """Build the API's error response.
        The details of an unexpected error go to the node's log, not into the response."""
        if isinstance(error, TimeoutError):
            error = PeerGone("another node has not responded in time")
        if isinstance(error, NebulaError):  # one without a status comes from a node or a partition that is unavailable
            status, code = getattr(error, "status", 503), error.code
            text, remedy = str(error), getattr(error, "remedy", "Try again, and run `nebula doctor`.")
        else:
            self.log.failure("{uri} failed", uri=request.path)
            status, code = 500, "NEB-0000"
            text, remedy = "The request failed with an internal error.", "Read the node's log."
        if status == 401:
            request.setHeader(b"www-authenticate", CHALLENGE)
        return status, encoded({"error": {"code": code, "text": text, "todo": remedy or None}})


class ApiResource(JsonResource):
    """Serves the paths that have a single JSON response."""

    def render_GET(self, request: Request) -> int:
        path = [part.decode("utf-8", "replace") for part in [*(request.prepath or ())[1:], *(request.postpath or ())]]
        return self.reply(request, lambda reader: self.console().answer(path, query_of(request), reader))


class ConsoleEventsResource(JsonResource):
    """Serves /api/events, a stream of server-sent events."""

    def __init__(self, console: Callable[[], ConsoleSource], reactor: IReactorTime) -> None:
        super().__init__(console)
        self.streams = Streams(reactor)

    def render_GET(self, request: Request) -> int:
        if self.streams.full:
            error_body = {
                "code": "NEB-2402",
                "text": "This node has too many open event streams.",
                "todo": "Close other consoles of this node.",
            }
            send(request, 503, encoded({"error": error_body}))
            return NOT_DONE_YET
        try:
            after = (request.getHeader(b"last-event-id") or b"").decode("latin-1")
            begin = self.console().follow(query_of(request), after, self.reader(request))
        except Exception as error:
            send(request, *self.error_response(error, request))
            return NOT_DONE_YET
        stream = self.streams.open(request, b"events of all nodes")
        if stream is None:
            return NOT_DONE_YET

        def send_event(name: str, event_id: str, data: Mapping[str, object]) -> None:
            try:
                self.reader(request)
            except NebulaError:  # the user was removed, or has another password
                stream.abort()
            else:
                stream.send(message(data, event_id, "" if name == "event" else name))

        stream.stop = begin(send_event)
        return NOT_DONE_YET

    def close(self) -> None:
        self.streams.close()


async def next_line(lines: AsyncIterator[SearchLine]) -> SearchLine | None:
    """The next line; None if there is none. `anext` with a default cannot wait for a Deferred."""
    try:
        return await anext(lines)
    except StopAsyncIteration:
        return None


@implementer(IPushProducer)
class PacedSender:
    """Tracks whether a request's socket has buffer space, and whether its client has disconnected."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._writable: Deferred[None] | None = None
        """Fires when the socket is writable again; None while it is writable."""
        self._disconnected = False
        request.notifyFinish().addErrback(lambda _disconnected: self.stopProducing())

    def pauseProducing(self) -> None:
        if self._writable is None and not self._disconnected:
            self._writable = Deferred()

    def resumeProducing(self) -> None:
        """Wake the sender: the socket is writable again, or the client has disconnected."""
        writable, self._writable = self._writable, None
        if writable is not None:
            writable.callback(None)

    def stopProducing(self) -> None:
        self._disconnected = True
        self.resumeProducing()


class LineSender(PacedSender):
    """Sends the lines of a search as they come, no quicker than the client reads."""

    def __init__(self, request: Request, lines: AsyncIterator[SearchLine]) -> None:
        super().__init__(request)
        self._lines = lines

    async def send(self, first: SearchLine | None, encode_line: Callable[[SearchLine], bytes]) -> None:
        """Send all lines. `encode_line` encodes each of them."""
        self._request.registerProducer(self, True)
        line = first
        while line is not None and not self._disconnected:
            if chunk := encode_line(line):
                self._request.write(chunk)
            if self._writable is not None:
                await self._writable
            line = await next_line(self._lines)
        if not self._disconnected:
            self._request.unregisterProducer()
            self._request.finish()


class SearchResource(JsonResource):
    """Serves /api/records, which searches a topic."""

    def render_GET(self, request: Request) -> int:
        """Begin a search. Errors that come before its first line have a status."""

        async def search() -> None:
            query = query_of(request)
            disconnected: list[Failure] = []
            request.notifyFinish().addErrback(disconnected.append)
            lines = None
            try:
                lines = self.console().records(query, self.reader(request))
                first = await next_line(lines)
            except Exception as error:
                if not disconnected:
                    send(request, *self.error_response(error, request))
                return
            extension, content_type, format_line = form_of(query.get("download", [""])[-1])
            request.setHeader(b"content-type", content_type)
            request.setHeader(b"cache-control", b"no-store")
            if extension:
                name = "".join(char for char in query["topic"][-1] if char.isalnum() or char in "._-")
                request.setHeader(b"content-disposition", f'attachment; filename="{name}.{extension}"'.encode())

            def encode_line(line: SearchLine) -> bytes:
                chunk = format_line(line)
                if chunk or "record" not in line:
                    self.reader(request)
                return chunk

            try:
                if not disconnected:
                    await LineSender(request, lines).send(first, encode_line)
            except NebulaError:  # the user was removed, or has another password; or a download would lack records
                if request.channel is not None:
                    request.channel.forceAbortClient()
            await lines.aclose()  # type: ignore[attr-defined]

        Deferred.fromCoroutine(search()).addErrback(lambda failure: self.log.failure("a search failed", failure))
        return NOT_DONE_YET


class ForeignRequest(NebulaError):
    """A state-changing request that came neither from the console's own pages nor from a script that
    identifies itself."""

    code = "NEB-2405"
    status = 403
    remedy = (
        "Send the headers content-type: application/json and x-nebula-console: "
        "1, from a page of this node or from a script."
    )


class ActionsResource(JsonResource):
    """Serves /api/actions, which changes the cluster."""

    def getChild(self, path: bytes, request: Request) -> Resource:
        """The last segment of the path names the action."""
        return self

    def render_POST(self, request: Request) -> int:
        """Perform an action. The required headers prevent cross-site requests, because they need a CORS preflight."""
        name = (request.postpath or [b""])[0].decode("utf-8", "replace")

        async def act(reader: object) -> object:
            content_type = (request.getHeader(b"content-type") or b"").partition(b";")[0].strip().lower()
            origin, host = request.getHeader(b"origin"), request.getHeader(b"host")
            foreign = origin is not None and urlsplit(origin).netloc != (host or b"")
            if content_type != b"application/json" or request.getHeader(b"x-nebula-console") is None or foreign:
                raise ForeignRequest("This request does not come from the console.")
            try:
                body = json.load(cast(IO[bytes], request.content))
                # Python reads NaN, infinity and lone surrogates, which JSON in UTF-8 does not have.
                json.dumps(body, ensure_ascii=False, allow_nan=False).encode()
            except ValueError, RecursionError:
                body = None
            return await self.console().act(name, body, reader)

        return self.reply(request, act)


class Api(Resource):
    """The root resource of /api."""

    def __init__(self, console: Callable[[], ConsoleSource], reactor: IReactorTime) -> None:
        super().__init__()
        self._reports = ApiResource(console)
        self._events = ConsoleEventsResource(console, reactor)
        self.putChild(b"events", self._events)
        self.putChild(b"records", SearchResource(console))
        self.putChild(b"actions", ActionsResource(console))

    def getChild(self, path: bytes, request: Request) -> Resource:
        """The resource for every path that has none of its own."""
        return self._reports if path or request.postpath else self

    def render_GET(self, request: Request) -> int:
        """List the paths below /api."""
        pages = [page.name for page in declared_operations(PathHandlers) if not page.name.endswith("/")]
        paths = [f"/api/{name}" for name in (*pages, "records")]
        send(request, 200, encoded({"paths": paths}))
        return NOT_DONE_YET

    def close(self) -> None:
        """Close the open streams."""
        self._events.close()


def send(request: Request, status: int, body: bytes) -> None:
    request.setResponseCode(status)
    request.setHeader(b"content-type", b"application/json")
    request.setHeader(b"cache-control", b"no-store")
    request.setHeader(b"content-length", b"%d" % len(body))
    request.write(body if request.method != b"HEAD" else b"")
    request.finish()


def credentials_of(request: Request) -> tuple[str, str]:
    """Return the request's Authorization header, or else its client certificate, and the client's address."""
    header = (request.getHeader(b"authorization") or b"").decode("latin-1")
    return header or cast(Any, request.transport).certificate, str(getattr(request.getClientAddress(), "host", ""))


def query_of(request: Request) -> dict[str, list[str]]:
    """The parameters in the URL."""
    return parse_query(request.uri)
