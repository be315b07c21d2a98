"""The types that monitoring shares with the HTTP server and the CLI. This module imports no other part of the broker."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Annotated, Literal, Protocol, TypedDict

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

Event = TypedDict(
    "Event",
    {
        "id": Annotated[int, "the event's sequence number on its node"],
        "ts": Annotated[float, "when"],
        "node": Annotated[str, "the node that reported the event"],
        "kind": Annotated[str, "`raft`, `gossip`, `group`, `node` or `console`"],
        "group": Annotated[str | None, "the affected partition or consumer group"],
        "type": Annotated[str, "the type of event, such as `elected`"],
        "from": Annotated[str | None, "the previous value, such as the old leader"],
        "to": Annotated[str | None, "the new value, such as the new leader"],
        "term": Annotated[int | None, "the term, or a group's generation"],
        "offset": Annotated[int | None, "the log end offset"],
        "cause": Annotated[str | None, "the reason, as text"],
    },
)
Event.__doc__ = "An event in the cluster. Fields that do not apply are null."
VerdictStatus = Literal["ok", "warn", "bad"]
ProblemKind = Literal[
    "fitness",
    "clock",
    "certificate",
    "disk",
    "restore",
    "group",
    "transaction",
    "dead_letter",
    "turn",
    "peer",
    "store",
    "tier",
    "mirror",
    "replica",
]


class HealthProblem(TypedDict):
    """A problem that needs an operator's attention."""

    kind: Annotated[ProblemKind, "the health check that found the problem"]
    about: Annotated[str, "the node, topic, partition or group"]
    status: Annotated[VerdictStatus, "`bad` if the problem makes clients fail"]
    text: Annotated[str, "a description of the problem"]
    todo: Annotated[str, "the recommended action"]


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
        """Fire with the reasons why the node is not ready; empty if it is. Never fails."""

    def samples(self) -> Iterable[tuple[str, Labels, float | Durations]]:
        """(metric, label values, value); a distribution for a histogram."""

    @property
    def recent(self) -> list[Event]:
        """The newest events, oldest first."""

    def listen(self, listener: Callable[[Event], None]) -> Callable[[], None]:
        """Every event from now on, until what this returns is called."""
