"""The response types of /api/events, as a stream or at once."""

from typing import Annotated, Any, TypedDict

from nebula.broker.health.monitoring.types import Event
from nebula.model import NodeName


class EventSpan(TypedDict):
    """A range of a node's events that were lost."""

    node: Annotated[NodeName, "the node"]
    after: Annotated[int, "the number of the last event before the gap"]
    before: Annotated[int, "the number of the first event after the gap"]


class EventGap(TypedDict):
    """An event named `gap`, which replaces lost events in a stream."""

    gap: Annotated[EventSpan, "the missing events"]


class EventsResponse(TypedDict):
    """The events since a position, for clients that cannot read a stream."""

    entries: Annotated[
        list[tuple[str, Event | EventGap]], "pairs of a name (`event` or `gap`) and its data, as in the stream"
    ]


class ErrorText(TypedDict):
    """The reason why a request failed."""

    code: Annotated[str, "one of [Nebula's errors](errors.md)"]
    text: Annotated[str, "a description of the error"]
    todo: Annotated[str | None, "the recommended action"]


class WatchedResponse(TypedDict, total=False):
    """An event named `answer`, which carries the current response of a watched path."""

    path: Annotated[str, "the watched path"]
    patch: Annotated[Any, "first the full response, then each change as a merge patch (RFC 7396)"]
    error: Annotated[ErrorText, "set if the request for the path now fails"]


FOLLOW = {
    "after": "start after this position, which is the `last_event` of a response. Default: the newest 1,000 events",
    "kind": "only events of this kind; may be repeated",
    "watch": "a path on this page whose response to watch; may be given up to eight times",
}
"""The parameters of a stream."""
