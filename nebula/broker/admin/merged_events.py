"""MergedEvents: the events of all nodes as one list, which a client can follow from any position on any node.

Each node numbers its own events. A position in the list is the last number of each node, as in ``n1.88~n2.120``. So a
browser that loses its node continues at another one. Events of different nodes are ordered by their timestamps.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

from nebula.broker.admin.responses.cluster import RecentChange
from nebula.broker.admin.responses.events import EventGap
from nebula.broker.health.monitoring.partition_health import partitions_in_words
from nebula.broker.health.monitoring.types import Event
from nebula.model import NodeName

if TYPE_CHECKING:  # `nebula raft` imports this module, also where the broker cannot be imported
    from nebula.broker.health.monitoring.report_types import NodeReport

MAX_EVENTS = 5_000
SETTLED_PER_TURN = 250


class MergedEvent(NamedTuple):
    """An event, or a gap in the place of events that were lost."""

    event_id: str
    """The position after this entry."""
    node: NodeName
    number: int
    event: Event | None
    gap: EventGap | None = None

    @property
    def as_stream_event(self) -> tuple[str, Event | EventGap]:
        """The event's name in a stream, and its data."""
        if self.event is not None:
            return "event", self.event
        assert self.gap is not None
        return "gap", self.gap


def parse_position(event_id: str) -> dict[NodeName, int]:
    """The last event number of each node in a position. An invalid position stands for the beginning."""
    pairs = (part.rpartition(".") for part in event_id.split("~"))
    return {node: int(number) for node, _, number in pairs if node and number.isdecimal() and len(number) < 19}


class MergedEvents:
    """The newest events of all nodes."""

    def __init__(self) -> None:
        self._entries: deque[MergedEvent] = deque(maxlen=MAX_EVENTS)
        self._last: dict[NodeName, int] = {}
        self._new: list[Event] = []
        self._down_since: dict[NodeName, float] = {}
        self._changes: list[RecentChange] | None = None

    @property
    def event_id(self) -> str:
        """The end of the list."""
        return "~".join(f"{node}.{number}" for node, number in sorted(self._last.items()))

    def add(self, report: NodeReport) -> None:
        """Add the events of one node's report. They appear in the list once `settle` is called."""
        self._new += report["events"]

    async def settle_in_slices(self, next_turn: Callable[[], Awaitable[object]]) -> None:
        """Like `settle`. The first reports bring thousands of events."""
        for _ in range(len(self._new) // SETTLED_PER_TURN):
            await next_turn()
            self.settle(SETTLED_PER_TURN)
        self.settle()

    def settle(self, limit: int | None = None) -> None:
        """Order the events that have come since the last call, and append them, or the first `limit`."""
        self._new.sort(key=itemgetter("ts"))
        new = self._new[:limit]
        del self._new[:limit]
        for event in new:
            node, number = event["node"], event["id"]
            last = self._last.get(node, 0)
            self._last[node] = number
            self._changes = None
            if event["kind"] == "gossip":
                self._gossip(event)
            if last and number > last + 1:
                gap: EventGap = {"gap": {"node": node, "after": last, "before": number}}
                self._entries.append(MergedEvent(self.event_id, node, number, None, gap))
            self._entries.append(MergedEvent(self.event_id, node, number, event))

    def _gossip(self, event: Event) -> None:
        """Record which nodes are down, and since when."""
        name = event["to"] or ""
        if event["type"] == "alive":
            self._down_since.pop(name, None)
        elif event["type"] in ("dead", "left"):
            self._down_since.setdefault(name, event["ts"])

    def gone(self, name: NodeName) -> float | None:
        """Since when a node is known to be gone."""
        return self._down_since.get(name)

    def events(self) -> Iterator[Event]:
        """All events that are kept, oldest first."""
        return (entry.event for entry in self._entries if entry.event is not None)

    def recent_changes(self) -> list[RecentChange]:
        """The recent changes, newest first. Bundling all events takes milliseconds, so only new events repeat it."""
        if self._changes is None:
            self._changes = recent_changes(self.events())
        return self._changes

    def after(self, event_id: str) -> Iterator[MergedEvent]:
        """The entries after a position."""
        seen = {node: number for node, number in parse_position(event_id).items() if number <= self._last.get(node, 0)}
        return (entry for entry in self._entries if entry.number > seen.get(entry.node, 0))


BUNDLE_GAP_S = 10.0
"""The longest gap between two events of one bundle.

Gossip takes some seconds to declare a node dead, and the elections of dormant partitions are queued.
"""
MAX_RECENT_CHANGES = 10
GONE = {"dead": "lost", "left": "stopped"}


class Bundle:
    """Related events that are shown as one recent change."""

    def __init__(self, event: Event, node: NodeName | None, text: str) -> None:
        self.event = event
        """The bundle's first event."""
        self.kind: str = event["kind"]
        self.node = node
        self.text = text
        self.began = self.ended = self.newest = float(event["ts"])
        self.events = 0
        self.moved: set[str] = set()
        """Partitions that have another leader now."""
        self.to: set[NodeName] = set()
        self.reporters: set[NodeName] = set()
        """The nodes that have reported `node` as lost."""

    def add(self, event: Event) -> None:
        self.events += 1
        self.newest = max(self.newest, event["ts"])
        if event["type"] == "elected":
            self.moved.add(event["group"] or "")
            self.to.add(event["node"])
            self.ended = event["ts"]

    def as_change(self) -> RecentChange:
        """The bundle in the API's format."""
        text = self.text
        if self.moved:
            partitions, to = partitions_in_words(self.moved), ", ".join(sorted(self.to))
            if text:
                text += f"{partitions} moved to {to} in {(self.ended - self.began) * 1000:,.0f} ms"
            else:  # a running node transferred them one at a time, so the duration was no outage
                text = f"{partitions} moved from {self.node} to {to}"
        return {
            "ts": self.began,
            "text": text.removesuffix(", "),
            "kind": self.kind,
            "node": self.node,
            "events": self.events,
        }


class Bundles:
    """Groups related events, so that each group can be shown as one sentence.

    A node's failure is one change, however many elections it causes. Add the events of all nodes in the order of time.
    """

    def __init__(self) -> None:
        self.rows: list[Bundle] = []
        self._of_node: dict[NodeName, Bundle] = {}
        """The latest bundle about each node that lost its leaderships."""
        self._led: dict[str, NodeName] = {}
        """The nodes that led the partitions which have no leader now."""

    def add(self, event: Event) -> None:
        """Add an event to its bundle. Most events duplicate another node's."""
        kind, what, name = event["kind"], event["type"], event["group"] or ""
        if kind == "raft" and what == "leaderless" and event["from"]:
            self._led[name] = event["from"]
        elif kind == "raft" and what == "elected":
            before = event["from"] or self._led.pop(name, None)
            if before and before != event["node"]:
                self._bundle_for(before, event, "").add(event)
        elif kind == "gossip" and what in GONE:
            bundle = self._bundle_for(event["to"] or "", event, "")
            bundle.text, bundle.kind = f"{event['to']} {GONE[what]}, ", "node"
            bundle.reporters.add(event["node"])
            bundle.add(event)
        else:
            text = _describe_event(event)
            if text:
                self.rows.append(Bundle(event, event["node"], text))
                self.rows[-1].add(event)

    def _bundle_for(self, node: NodeName, event: Event, text: str) -> Bundle:
        bundle = self._of_node.get(node)
        if bundle is None or event["ts"] - bundle.newest > BUNDLE_GAP_S:
            bundle = self._of_node[node] = Bundle(event, node, text)
            self.rows.append(bundle)
        return bundle


def _describe_event(event: Event) -> str:
    """Describe an event that belongs to no bundle; empty if it is not worth showing."""
    what, cause = event["type"], event["cause"]
    if event["kind"] == "node" and what == "ready":
        return f"{event['node']} is ready"
    if event["kind"] == "group" and what == "rebalanced":
        return f"{event['group']} rebalanced: {cause}"
    return str(cause) if event["kind"] == "console" else ""


def bundled(events: Iterable[Event]) -> Bundles:
    """Bundle these events. They are sorted first, because a node that returns reports its earlier events late."""
    bundles = Bundles()
    for event in sorted(events, key=lambda event: float(event["ts"])):
        bundles.add(event)
    return bundles


def recent_changes(events: Iterable[Event]) -> list[RecentChange]:
    """The recent changes, newest first."""
    newest = bundled(events).rows[-5 * MAX_RECENT_CHANGES :]
    rows = [row for row in newest if not _is_false_report(row, newest)]
    return [bundle.as_change() for bundle in reversed(rows[-MAX_RECENT_CHANGES:])]


def _is_false_report(row: Bundle, rows: list[Bundle]) -> bool:
    """Whether the reporting node was itself cut off: several nodes reported it as lost at the same time."""
    return any(
        row.reporters == {other.node} and len(other.reporters) > 1 and abs(other.began - row.began) < BUNDLE_GAP_S
        for other in rows
    )
