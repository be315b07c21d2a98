"""Counts the bodies of HTTP requests in the node's `RequestMemory`.

Twisted writes a large body to a temporary file. It stays there until the node has the memory to process it.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from os import SEEK_END
from typing import IO, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.web.server import Request

from nebula.broker.admin.source import MAX_BODY_BYTES
from nebula.broker.kafka.request_memory import RequestMemory

SMALL_BODY_BYTES = 64 << 10
"""A body up to this size never waits."""
MEMORY_PER_BODY_BYTE = 6
"""The memory of a request in multiples of its body: the body, its parsed records, their batches, and the response."""
GZIP_RATIO = 20
"""The assumed growth of a compressed body."""


class _SpooledBody:
    """The `LargeRequestSender` of a body that is complete, and therefore cannot stall."""

    def __init__(self, reactor: IReactorTime) -> None:
        self._reactor = reactor
        self.has_memory: Deferred[None] = Deferred()

    def admitted(self) -> None:
        self._reactor.callLater(0, self.has_memory.callback, None)

    def movement(self) -> None:
        return None

    def give_up(self) -> None:
        raise AssertionError("only a sender with a `movement` can stall")


@asynccontextmanager
async def reading_body(request: Request, memory: RequestMemory, reactor: IReactorTime) -> AsyncIterator[bytes | None]:
    """Wait for memory, and yield the body; None if the client has disconnected meanwhile."""
    file = cast(IO[bytes], request.content)
    size = file.seek(0, SEEK_END)
    file.seek(0)
    if request.getHeader(b"content-encoding"):
        size = min(GZIP_RATIO * size, MAX_BODY_BYTES)
    if size <= SMALL_BODY_BYTES:
        yield file.read()
        return
    body = _SpooledBody(reactor)
    try:
        if not memory.admit(body, MEMORY_PER_BODY_BYTE * size):
            await body.has_memory
        yield None if file.closed else file.read()
    finally:
        memory.release(body)
