"""The response types of /api/events, as a stream or at once."""

from __future__ import annotations

from typing import Annotated, Any, TypedDict

from nebula.broker.monitoring.types import Event
from nebula.model import NodeName


class EventSpan(TypedDict):
    """Events of a node that were lost."""

    node: Annotated[NodeName, "the node"]
    after: Annotated[int, "the number of the last event before them"]
    before: Annotated[int, "the number of the first one behind them"]


class EventGap(TypedDict):
    """An event named `gap`, which replaces lost events in a stream."""

    gap: Annotated[EventSpan, "what is missing"]


class EventsResponse(TypedDict):
    """The events since a position, for clients that cannot read a stream."""

    entries: Annotated[list[tuple[str, Event | EventGap]], "`event` or `gap`, and what the stream would have"]


class ErrorText(TypedDict):
    """The reason why a request failed."""

    code: Annotated[str, "one of [Nebula's errors](errors.md)"]
    text: Annotated[str, "what is wrong"]
    todo: Annotated[str | None, "what to do about it"]


class WatchedResponse(TypedDict, total=False):
    """An event named `answer`, which carries the current response of a watched path."""

    path: Annotated[str, "the path"]
    patch: Annotated[Any, "first the whole answer, then what changed, as a merge patch (RFC 7396)"]
    error: Annotated[ErrorText, "if there is no answer any more"]


FOLLOW = {
    "after": "begin behind this place, the `last_event` of an answer; without it with the newest thousand events",
    "kind": "only events of this kind; may be repeated",
    "watch": "a path of this page whose answer is to be followed; up to eight times",
}
"""The parameters of a stream."""
