"""EventLog: a node's recent events, and their listeners."""

import time
from collections import deque
from collections.abc import Callable
from typing import Literal

from twisted.logger import Logger

from nebula.broker.health.monitoring.types import Event

EventKind = Literal["node", "raft", "gossip", "group", "console"]

MAX_RECENT_EVENTS = 1000
"""The number of events kept for clients that connect later:
enough for the failure of a node with a few hundred groups."""
MAX_TEXT = 200
"""The maximum length of a string in an event. Clients choose names and causes, which may be long."""


class EventLog:
    """The recent events of this node, for /events and `nebula raft -w`.

    `emit` never blocks and never fails. The newest events are kept. A listener that raises is removed.
    """

    log = Logger()

    def __init__(self, node: str, wall_s: Callable[[], float] = time.time) -> None:
        self._node = node
        self._wall_s = wall_s
        self._serial = 0
        self.recent: deque[Event] = deque(maxlen=MAX_RECENT_EVENTS)
        self._listeners: list[Callable[[Event], None]] = []

    def restore(self, events: list[Event]) -> None:
        """Load the events of this node's earlier runs, and continue their numbering."""
        self.recent.extend(events)
        self._serial = max([self._serial, *(event["id"] for event in events)])

    def emit(
        self,
        kind: EventKind,
        type_: str,
        *,
        group: str | None = None,
        from_: str | None = None,
        to: str | None = None,
        term: int | None = None,
        offset: int | None = None,
        cause: str | None = None,
        silence_s: float | None = None,
    ) -> None:
        """Record an event, and pass it to the listeners.

        :param silence_s: the time since a lost leader's last message; infinite if its process has ended.
        """
        self._serial += 1
        event: Event = {
            "id": self._serial,
            "ts": round(self._wall_s(), 3),
            "node": self._node,
            "kind": kind,
            "group": _truncate(group),
            "type": type_,
            "from": _truncate(from_),
            "to": _truncate(to),
            "term": term,
            "offset": offset,
            "cause": _truncate(cause),
        }
        if silence_s is not None:
            event["has_exited"] = silence_s == float("inf")
            if not event["has_exited"]:
                event["silence_s"] = round(silence_s, 3)
        self.recent.append(event)
        for listener in list(self._listeners):
            try:
                listener(event)
            except Exception:
                self._listeners.remove(listener)
                self.log.failure("an event listener failed, and was removed")

    def listen(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        """Call `listener` with each new event. Return a function that unsubscribes it."""
        self._listeners.append(listener)

        def stop() -> None:
            if listener in self._listeners:
                self._listeners.remove(listener)

        return stop


def _truncate(text: str | None) -> str | None:
    return text if text is None or len(text) <= MAX_TEXT else text[: MAX_TEXT - 1] + "…"
