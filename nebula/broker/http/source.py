"""The types of requests and responses that the HTTP server shares with its handlers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import NamedTuple
from urllib.parse import urlsplit

Query = Mapping[str, list[str]]
"""The parameters of a request, by name."""
Tell = Callable[[str, str, Mapping[str, object]], object]
"""Takes a message of a stream: its name, its place in the events (or nothing), and its data."""


class HttpCall(NamedTuple):
    method: str
    path: list[str]
    query: Query
    headers: Mapping[str, str]
    """By their names in lower case."""
    body: bytes
    who: tuple[str, str]
    """What the client says to log in, and its address."""

    @property
    def foreign(self) -> bool:
        """Has a page of another site sent it? Browsers say so with every request that could change something, or be read."""
        origin = self.headers.get("origin")
        try:
            return origin is not None and urlsplit(origin).netloc != self.headers.get("host")
        except ValueError:
            return True


class HttpReply(NamedTuple):
    status: int
    kind: str
    body: bytes | AsyncGenerator[bytes, None]
    """If its pieces end with an error, the connection is cut: so the client knows that it has not got everything."""
    headers: Mapping[str, str] = {}


HttpHandler = Callable[[HttpCall], Awaitable[HttpReply]]
"""Answers for the schema registry, and for records."""
