"""The types of requests and responses that the HTTP server shares with its handlers."""

import json
import math
import zlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from nebula.model import NebulaError

MAX_BODY_BYTES = 4 << 20
"""Size of a request body, both as sent and after decompression."""
MAX_GZIP_MEMBERS = 128
"""Concatenated gzip files in one body. The rest of the body is copied for each."""
EVENTS = "text/event-stream"
Query = Mapping[str, list[str]]
"""The parameters of a request, by name."""
SendMessage = Callable[[str, str, Mapping[str, object]], object]
"""Sends a message on a stream. It takes the name, the position in the events (or an empty string), and the data."""


class RecordRequestRefused(NebulaError):
    """An HTTP request is refused with this status."""

    code = "NEB-2503"

    def __init__(self, status: int, text: str, seconds: float = 0.0, allow: str = "") -> None:
        """:param seconds: when to retry. :param allow: the allowed methods, for status 405."""
        super().__init__(text)
        self.status = status
        self.seconds = seconds
        self.allow = allow

    @staticmethod
    def reply(error: NebulaError, **more: Any) -> HttpReply:
        """Any error in the format of the console's API."""
        status = getattr(error, "status", 503)
        body = {"error": {"code": error.code, "text": str(error), "todo": getattr(error, "remedy", "") or None}, **more}
        headers = {}
        if status in (429, 503):
            headers["retry-after"] = str(math.ceil(getattr(error, "seconds", 0)) or 1)
        if status == 405:
            headers["allow"] = getattr(error, "allow", "")
        return json_reply(status, body)._replace(headers=headers)


def parse_query(uri: bytes, errors: str = "replace") -> dict[str, list[str]]:
    """The parameters of a URL. Only `&` separates them; Twisted's parser also splits at `;`.

    :param errors: the codec error handler for bytes that are not UTF-8.
    """
    return parse_qs(uri.partition(b"?")[2].decode("latin-1"), keep_blank_values=True, errors=errors)


class HttpCall(NamedTuple):
    """An HTTP request to the records API or the schema registry."""

    method: str
    path: list[str]
    query: Query
    headers: Mapping[str, str]
    """The request headers, by lowercase name."""
    body: bytes
    who: tuple[str, str]
    """The client's Authorization header and address."""
    raw_headers: Sequence[tuple[str, bytes]] = ()
    """All headers with their exact bytes, including repeated ones. Names are in lower case."""
    origin_allowed: bool = False
    """Whether the request's `Origin` is in the setting `http_origins`."""

    @property
    def accepts_events(self) -> bool:
        """Whether the request asks for server-sent events, as every `EventSource` does."""
        return self.method == "GET" and EVENTS in self.headers.get("accept", "")

    def content(self) -> bytes:
        """The body after decompression.

        :raises RecordRequestRefused: its coding is unsupported, or it is corrupt or too large.
        """
        codings = [each.strip() for each in self.headers.get("content-encoding", "").lower().split(",")]
        codings = [each for each in codings if each not in ("", "identity")]
        if not codings:
            return self.body
        if codings not in (["gzip"], ["x-gzip"]):
            raise RecordRequestRefused(415, "This Content-Encoding is not supported. Use gzip, or none.")
        return _gunzip(self.body)

    @property
    def foreign(self) -> bool:
        """Whether a page of another site sent the request.
        Browsers indicate that on every request that could change or read data."""
        origin = None if self.origin_allowed else self.headers.get("origin")
        try:
            return origin is not None and urlsplit(origin).netloc != self.headers.get("host")
        except ValueError:
            return True


def _gunzip(data: bytes) -> bytes:
    content = bytearray()
    for _ in range(MAX_GZIP_MEMBERS):
        member = zlib.decompressobj(wbits=31)
        try:
            content += member.decompress(data, MAX_BODY_BYTES + 1 - len(content))
        except zlib.error as error:
            raise RecordRequestRefused(400, f"The body is not valid gzip: {error}.") from None
        if len(content) > MAX_BODY_BYTES:
            raise RecordRequestRefused(413, f"The body is larger than {MAX_BODY_BYTES >> 20} MiB after decompression.")
        if not member.eof:
            raise RecordRequestRefused(400, "The body is not valid gzip: it is truncated.")
        data = member.unused_data
        if not data:
            return bytes(content)
    raise RecordRequestRefused(400, f"The body has more than {MAX_GZIP_MEMBERS} gzip members. Compress it as one.")


class HttpReply(NamedTuple):
    """The response to an `HttpCall`."""

    status: int
    kind: str
    body: bytes | AsyncGenerator[bytes]
    """The body. If a generator raises an error, the connection is aborted, so that the client knows that it is
    incomplete.
    """
    headers: Mapping[str, str] = {}


def json_reply(status: int, body: object) -> HttpReply:
    return HttpReply(status, "application/json", json.dumps(body).encode() + b"\n")


def retry_stream(seconds: int, reason: bytes) -> bytes:
    """An event stream that only tells its client to reconnect.
    An `EventSource` gives up permanently after any status but 200."""
    return b"retry: %d\n: %s\n\n" % (1000 * seconds, b" ".join(reason.split()))


HttpHandler = Callable[[HttpCall], Awaitable[HttpReply]]
"""Handles requests to the schema registry and for records."""
