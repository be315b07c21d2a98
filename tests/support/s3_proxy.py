"""A proxy on loopback, in front of the suite's S3 server,
that imitates what real stores do according to their documentation.

A *rule* gets each request. It returns a response, or None to pass the request on unchanged.
This module has the usual rules.
"""

import random
import re
import socket
import threading
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple, Self
from urllib.parse import parse_qsl, unquote, urlsplit

from nebula.testing.s3_server import BUCKET, S3Process

PAGE = 1000
"""Objects in one page of a listing."""


class Request(NamedTuple):
    kind: str
    """One of get, put, list, delete, and bulk for a bulk deletion."""
    key: str
    """The object's name in the bucket, or a listing's prefix."""
    query: Mapping[str, str]
    headers: Mapping[str, str]
    """With names in lowercase."""
    body: bytes


class Response(NamedTuple):
    status: int
    body: bytes
    headers: Sequence[tuple[str, str]] = ()


Rule = Callable[[Request], Response | None]


def error(status: int, code: str, message: str) -> Response:
    return Response(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())


def slow_down(share: float, seed: int = 1) -> Rule:
    """Amazon S3 under load: a share of the requests gets 503."""
    rng = random.Random(seed)
    return lambda _request: error(503, "SlowDown", "Reduce your request rate.") if rng.random() < share else None


def latency(kind: str, seconds: float) -> Rule:
    """A distant store."""
    return lambda request: time.sleep(seconds) if request.kind == kind else None


def object_lock(request: Request) -> Response | None:
    """A bucket with a default Object Lock retention takes no upload without a checksum."""
    if request.kind == "put" and not any(
        name.startswith(("content-md5", "x-amz-checksum-")) for name in request.headers
    ):
        return error(400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required")
    return None


def no_bulk_deletion(request: Request) -> Response | None:
    return error(501, "NotImplemented", "Multiple objects cannot be deleted") if request.kind == "bulk" else None


def deletion_denied(request: Request) -> Response | None:
    """Amazon S3 refuses a bulk deletion with status 200, and an error for each object."""
    if request.kind != "bulk":
        return None
    row = b"<Error>%s<Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
    rows = b"".join(row % key for key in re.findall(b"<Key>.*?</Key>", request.body))
    return Response(200, b"<DeleteResult>%s</DeleteResult>" % rows)


def generated_listing(folder: str, names: Callable[[str], Sequence[str]]) -> Rule:
    """Objects that exist only in listings below `folder`. `names` returns the sorted names that begin with a prefix."""

    def rule(request: Request) -> Response | None:
        if request.kind != "list" or not request.key.startswith(folder) or "delimiter" in request.query:
            return None
        every = names(request.key)
        first = bisect_right(every, request.query.get("continuation-token", request.query.get("start-after", "")))
        page = [every[index] for index in range(first, min(len(every), first + PAGE))]
        row = "<Contents><Key>{}</Key><LastModified>2026-01-01T00:00:00Z</LastModified><Size>9000</Size></Contents>"
        more = f"<NextContinuationToken>{page[-1]}</NextContinuationToken>" if first + PAGE < len(every) else ""
        return Response(200, f"<ListBucketResult>{''.join(map(row.format, page))}{more}</ListBucketResult>".encode())

    return rule


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: S3Proxy

    def log_message(self, *_arguments: object) -> None:
        pass

    def _serve(self) -> None:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        kind = "list" if "list-type" in query else "bulk" if "delete" in query else self.command.lower()
        key = unquote(url.path).removeprefix(f"/{BUCKET}").lstrip("/") or query.get("prefix", "")
        body = self._read_body(int(self.headers.get("Content-Length", 0)))
        request = Request(kind, key, query, {name.lower(): value for name, value in self.headers.items()}, body)
        if response := next(filter(None, (rule(request) for rule in self.server.rules)), None):
            self._respond(kind, response, len(response.body))
        else:
            self._forward(kind, body)

    do_GET = do_PUT = do_POST = do_DELETE = _serve

    def _respond(self, kind: str, response: Response, size: int) -> None:
        """Send a response. The caller sends the rest of its body, if that has fewer than `size` bytes."""
        with self.server.lock:
            self.server.requests[kind] += 1
            self.server.refusals[kind] += response.status >= 400
        self.send_response_only(response.status)
        for name, value in response.headers:
            if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(size))
        self.end_headers()
        self.wfile.write(response.body)

    def _read_body(self, size: int) -> bytes:
        body = bytearray()
        while len(body) < size:
            part = self.rfile.read(min(size - len(body), 1 << 15))
            if not part:
                raise ConnectionError("the client has given up")
            body += part
            if self.server.upload_rate:
                with self.server.lock:  # all connections share the link
                    time.sleep(len(part) / self.server.upload_rate)
        return bytes(body)

    def _forward(self, kind: str, body: bytes) -> None:
        """Pass a request on. A body of known size is streamed, which leaves more CPU time to a benchmark."""
        connection = HTTPConnection(self.server.target, timeout=60)
        try:
            connection.request(self.command, self.path, body or None, dict(self.headers))
            response = connection.getresponse()
            request_body = b"" if response.length else response.read()
            self._respond(
                kind,
                Response(response.status, request_body, response.getheaders()),
                response.length or len(request_body),
            )
            buffer = memoryview(bytearray(1 << 18))
            while size := response.readinto(buffer):
                self.wfile.write(buffer[:size])
        finally:
            connection.close()


class S3Proxy(ThreadingHTTPServer):
    """Serves within a `with` block. Clients use its `keys_file` in place of the server's."""

    request_queue_size = 128

    def __init__(self, server: S3Process, *rules: Rule) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        self.target = urlsplit(server.environ["AWS_ENDPOINT_URL"]).netloc
        self.rules = list(rules)
        self.upload_rate = 0.0
        """Bytes per second of all uploads together; 0 for no limit."""
        self.requests = Counter[str]()
        """The number of requests of each kind."""
        self.refusals = Counter[str]()
        self.lock = threading.Lock()
        self.environ = server.environ | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}"}
        self._folder = TemporaryDirectory()
        self.keys_file = f"{self._folder.name}/s3.env"
        self.write_keys()

    def write_keys(self, **overrides: str) -> None:
        """Replace the keys file, with further variables."""
        Path(self.keys_file).write_text(
            "".join(f"{name}={value}\n" for name, value in (self.environ | overrides).items())
        )

    def handle_error(self, *_arguments: object) -> None:
        """Ignore it: clients that time out close their connections."""

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self.shutdown()
        self.server_close()
        self._folder.cleanup()
