"""What HTTP must know of a node; `broker.watch.observer.Observer` fits by shape. And the types that its pages and a node share."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from typing import Annotated, NamedTuple, Protocol, TypedDict
from urllib.parse import urlsplit

from twisted.internet.defer import Deferred

Event = TypedDict(
    "Event",
    {
        "id": Annotated[int, "its number among those of its node"],
        "ts": Annotated[float, "when"],
        "node": Annotated[str, "the node that tells of it"],
        "kind": Annotated[str, "`raft`, `gossip`, `group`, `node` or `console`"],
        "group": Annotated[str | None, "the partition or the consumer group that it is about"],
        "type": Annotated[str, "what happened: `elected`, say"],
        "from": Annotated[str | None, "what was before: the old leader, say"],
        "to": Annotated[str | None, "what is now: the new leader, say"],
        "term": Annotated[int | None, "the term, or a group's generation"],
        "offset": Annotated[int | None, "the end of the log"],
        "cause": Annotated[str | None, "why, in words"],
    },
)
Event.__doc__ = "Something that happened. Fields that do not apply are null."
Query = Mapping[str, list[str]]
"""The parameters of a request, by name."""
Tell = Callable[[str, str, Mapping[str, object]], object]
"""Takes a message of a stream: its name, its place in the events (or nothing), and its data."""
Labels = tuple[str, ...]


class Durations(Protocol):
    """A distribution: `cumulative` gives (upper bound in seconds, count) rows that end with "+Inf"."""

    @property
    def total_s(self) -> float: ...
    def cumulative(self) -> list[tuple[str, int]]: ...


class NodeSource(Protocol):
    """One node."""

    def alive(self) -> str:
        """Empty, or why it does not work."""

    def ready(self) -> Deferred[list[str]]:
        """What is missing; empty when it is ready. Never fails."""

    def samples(self) -> Iterable[tuple[str, Labels, float | Durations]]:
        """(metric, label values, value); a distribution for a histogram."""

    @property
    def recent(self) -> list[Event]:
        """The newest events, oldest first."""

    def listen(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        """Every event from now on, until what this returns is called."""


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


AnswerCall = Callable[[HttpCall], Awaitable[HttpReply]]
"""Answers for the schema registry, and for records."""
