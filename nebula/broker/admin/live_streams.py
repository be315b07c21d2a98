"""The streams on which open consoles get events, and the changes of the responses that they watch."""

from collections.abc import Awaitable, Callable, Mapping
from typing import cast
from urllib.parse import parse_qs, unquote, urlsplit

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from nebula.broker.admin.merged_events import MergedEvents
from nebula.broker.admin.path_handlers import ResponseBody
from nebula.broker.admin.responses.events import ErrorText, WatchedResponse
from nebula.broker.admin.source import Query, SendMessage
from nebula.broker.admin.tables import (
    BadRequest,
    patch,
)
from nebula.broker.kafka.connection import Caller
from nebula.model import NebulaError

MAX_WATCHED_PATHS = 8
PathHandler = Callable[[list[str], Query, Caller], Awaitable[ResponseBody]]


def split(path: str) -> tuple[list[str], Query]:
    """The parts of a path below /api, and its parameters. :raises BadRequest: the path is not below /api."""
    parts = urlsplit(path)
    words = [unquote(word) for word in parts.path.split("/")]
    if words[:2] != ["", "api"] or len(words) < 3:
        raise BadRequest(f"{path!r} cannot be watched.", "Specify a path such as /api/cluster.")
    return words[2:], parse_qs(parts.query, keep_blank_values=True)


class LiveStream:
    """A subscriber's event stream, with its position in the events and the responses that it watches."""

    def __init__(self, reader: Caller, event_id: str, kinds: list[str], watched: list[str]) -> None:
        """:param reader: the subscriber, whose usual ACLs apply.
        :param event_id: the position in the events at which to start. :param kinds: the kinds of event to send; all if
        empty.
        """
        if len(watched) > MAX_WATCHED_PATHS:
            raise BadRequest(
                f"{len(watched)} paths are too many for one stream.", f"Watch at most {MAX_WATCHED_PATHS}."
            )
        self.watched = {path: split(path) for path in watched}
        self.reader = reader
        self._event_id = event_id
        self._kinds = frozenset(kinds)
        self.tell: SendMessage = lambda _name, _event_id, _data: None
        self.ended = False
        self._last_responses: dict[str, ResponseBody] = {}

    def send_updates(self, events: MergedEvents, responses: dict[tuple[str, str, str], ResponseBody]) -> None:
        """Send the updates. Every watched response is sent each time, if only to confirm when it was still current."""
        for entry in events.after(self._event_id):
            if entry.event is None or not self._kinds or entry.event["kind"] in self._kinds:
                kind, what = entry.as_stream_event
                self.tell(kind, entry.event_id, cast(Mapping[str, object], what))
        self._event_id = events.event_id
        for path in self.watched:
            response = responses[path, self.reader.principal, self.reader.host]
            if "error" in response:
                self._last_responses.pop(path, None)
                self._send_response({"path": path, "error": response["error"]})
                continue
            changes = patch(self._last_responses.get(path, {}), response)
            self._last_responses[path] = response
            self._send_response({"path": path, "patch": changes})

    def _send_response(self, response: WatchedResponse) -> None:
        self.tell("answer", "", response)


class LiveStreams:
    """Streams of events and changing responses. After each poll of the cluster, each subscriber gets its updates.

    A response that several subscribers watch is built once per round for each user and address, because ACLs depend
    on both.
    """

    log = Logger()

    def __init__(self, events: MergedEvents, answer: PathHandler) -> None:
        self._events = events
        self._answer = answer
        self._all: list[LiveStream] = []

    def add(self, stream: LiveStream) -> None:
        """Send a stream the current state, and from now on all updates, unless it has ended."""
        if not stream.ended:
            self._all.append(stream)
            Deferred.fromCoroutine(self._send_updates_to([stream])).addErrback(
                lambda failure: self.log.failure("the initial responses of a stream failed", failure)
            )

    def remove(self, stream: LiveStream) -> None:
        stream.ended = True
        if stream in self._all:
            self._all.remove(stream)

    async def send_updates(self) -> bool:
        """Send the streams the updates from the latest round of reports. Returns whether there are any streams."""
        await self._send_updates_to(list(self._all))
        return bool(self._all)

    async def _send_updates_to(self, streams: list[LiveStream]) -> None:
        self._events.settle()
        wanted = {
            (path, each.reader.principal, each.reader.host): (*what, each.reader)
            for each in streams
            for path, what in each.watched.items()
        }
        responses = {key: await self._one(*what) for key, what in wanted.items()}
        for stream in streams:
            stream.send_updates(self._events, responses)

    async def _one(self, path: list[str], query: Query, reader: Caller) -> ResponseBody:
        try:
            return await self._answer(path, query, reader)
        except NebulaError as error:  # the topic was deleted, or its node is gone: the stream continues
            error_text: ErrorText = {
                "code": error.code,
                "text": str(error),
                "todo": getattr(error, "remedy", None) or None,
            }
            return {"error": error_text}
