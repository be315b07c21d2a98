"""The types that monitoring shares with the HTTP server and the CLI. This module imports no other part of the broker."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Annotated, Literal, Protocol, TypedDict

if TYPE_CHECKING:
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
VerdictStatus = Literal["ok", "warn", "bad"]
ProblemKind = Literal[
    "clock", "certificate", "disk", "restore", "group", "transaction", "dead_letter", "turn", "store", "tier", "mirror"
]


class HealthProblem(TypedDict):
    """Something that somebody has to see to."""

    kind: Annotated[ProblemKind, "as in the metric `nebula_trouble`"]
    about: Annotated[str, "the node, topic, partition or group"]
    status: Annotated[VerdictStatus, "`bad`: clients fail because of it"]
    text: Annotated[str, "what is wrong"]
    todo: Annotated[str, "what to do"]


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
