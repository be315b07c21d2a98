"""/events: the node's events as server-sent events, beginning with the recent ones.

A browser's EventSource, or curl, gets `id` and `data` (one JSON object) for each event. After a lost connection, the
browser sends the last ID that it saw, and gets the later events. `?kind=raft` and `?kind=gossip&kind=group` filter
them.
"""

import json
from collections import deque
from collections.abc import Callable, Iterator

from twisted.internet.interfaces import IPushProducer, IReactorTime
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request
from zope.interface import implementer

from nebula.broker.admin.source import EVENTS, parse_query, retry_stream
from nebula.broker.health.monitoring.types import Event, NodeSource
from nebula.model import NebulaError

MAX_STREAMS = 32
"""The maximum number of concurrent readers. Each costs a call per event."""
MAX_WAITING = 1000
"""Events that are held for a reader whose socket is full. With more, the reader is dropped."""
MAX_BYTES = 8 << 20
"""Bytes that are held for such a reader."""
KEEP_ALIVE_S = 15.0
"""Idle seconds after which a comment is sent, so that proxies and readers keep the connection open."""


def message(data: object, event_id: object = "", name: str = "") -> bytes:
    """One server-sent event."""
    head = (f"event: {name}\n" if name else "") + (f"id: {event_id}\n" if event_id else "")
    return f"{head}data: {json.dumps(data)}\n\n".encode()


def stream_headers(request: Request) -> None:
    """Set the response headers of an event stream."""
    request.setHeader(b"content-type", EVENTS)
    request.setHeader(b"cache-control", b"no-store")
    request.setHeader(b"x-accel-buffering", b"no")  # nginx would hold events back until its buffer is full


def unavailable(request: Request, reason: bytes) -> bytes:
    """Prepare the response to a request that may succeed later, and return its body."""
    request.setHeader(b"retry-after", b"1")
    if request.method == b"GET" and EVENTS.encode() in (request.getHeader(b"accept") or b""):
        stream_headers(request)
        return retry_stream(1, reason)
    request.setResponseCode(503)
    request.setHeader(b"content-type", b"text/plain; charset=utf-8")
    return reason + b"\n"


@implementer(IPushProducer)
class Stream:
    """One reader of server-sent events."""

    def __init__(self, request: Request, reactor: IReactorTime, on_closed: Callable[[Stream], None]) -> None:
        self._request = request
        self._reactor = reactor
        self._on_closed = on_closed
        self._waiting: deque[bytes] = deque()
        self._bytes = 0
        """The size of the queued events."""
        self._is_paused = False
        self.closed = False
        self.stop: Callable[[], object] = lambda: None
        """Called when the stream ends. The stream's producer sets it."""
        self._timer = reactor.callLater(KEEP_ALIVE_S, self._keep_alive)
        stream_headers(request)
        request.notifyFinish().addBoth(lambda _outcome: self._close())
        request.registerProducer(self, True)

    def send(self, data: bytes) -> None:
        """Send an event, or queue it while the socket's buffer is full."""
        if self.closed:
            return
        if not self._is_paused:
            self._request.write(data)
        elif len(self._waiting) < MAX_WAITING and self._bytes < MAX_BYTES:
            self._waiting.append(data)
            self._bytes += len(data)
        else:
            self.abort()

    def abort(self) -> None:
        """Disconnect the reader, because it is too slow or the node is stopping."""
        if not self.closed and self._request.channel is not None:
            self._request.channel.forceAbortClient()
        self._close()

    def _keep_alive(self) -> None:
        self._timer = self._reactor.callLater(KEEP_ALIVE_S, self._keep_alive)
        if not self._is_paused:
            self.send(b": still here\n\n")

    def _close(self) -> None:
        if not self.closed:
            self.closed = True
            self.stop()
            self._timer.cancel()
            self._waiting.clear()
            self._on_closed(self)

    # The producer interface, which the request calls.

    def pauseProducing(self) -> None:
        self._is_paused = True

    def resumeProducing(self) -> None:
        self._is_paused = False
        while self._waiting and not self._is_paused and not self.closed:
            data = self._waiting.popleft()
            self._bytes -= len(data)
            self._request.write(data)

    def stopProducing(self) -> None:
        self._close()


class Streams:
    """The open event streams of one resource."""

    def __init__(self, reactor: IReactorTime) -> None:
        self._reactor = reactor
        self._open: set[Stream] = set()

    def __iter__(self) -> Iterator[Stream]:
        return iter(self._open)

    @property
    def full(self) -> bool:
        return len(self._open) >= MAX_STREAMS

    def open(self, request: Request, comment: bytes) -> Stream | None:
        """Start a stream with a comment. A HEAD request gets only the headers, and no stream."""
        if request.method == b"HEAD":
            stream_headers(request)
            request.finish()
            return None
        stream = Stream(request, self._reactor, self._open.discard)
        self._open.add(stream)
        stream.send(b": %s\n\n" % comment)
        return stream

    def close(self) -> None:
        for stream in list(self._open):
            stream.abort()


class Events(Resource):
    """The resource /events."""

    isLeaf = True

    def __init__(self, source: NodeSource, reactor: IReactorTime, admit: Callable[[Request], None]) -> None:
        """:param admit: raises NebulaError once the reader's credential or ACL has been revoked."""
        super().__init__()
        self._admit = admit
        self._source = source
        self.streams = Streams(reactor)

    def render_GET(self, request: Request) -> int | bytes:
        if self.streams.full:
            return unavailable(request, b"This node has too many event streams. Close one, or retry later.")
        stream = self.streams.open(request, b"events of one node")
        if stream is None:
            return NOT_DONE_YET
        kinds = set(parse_query(request.uri).get("kind", ()))

        def send_event(event: Event) -> None:
            if stream.closed or (kinds and event["kind"] not in kinds):
                return
            try:
                self._admit(request)
            except NebulaError:
                stream.abort()
            else:
                stream.send(message(event, event["id"]))

        stream.stop = self._source.listen(send_event)
        last_event_id = request.getHeader(b"last-event-id") or b""
        after = int(last_event_id) if last_event_id.isdigit() and len(last_event_id) < 19 else 0
        recent = self._source.recent
        if recent and after > recent[-1]["id"]:
            after = 0  # the ID is from an earlier process of this node
        for event in recent:
            if event["id"] > after:
                send_event(event)
        return NOT_DONE_YET

    def close(self) -> None:
        self.streams.close()
