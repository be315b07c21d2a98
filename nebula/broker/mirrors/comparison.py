"""The result of comparing a mirror with its source: what was compared, what differs,
and what the operator has accepted."""

from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Literal, NamedTuple, get_args

from nebula.broker.mirrors.types import MirrorRefused, ObstacleStatus
from nebula.cluster.mirrors import MirrorLosses
from nebula.errors.words import format_count, join_names
from nebula.model import TopicPartition

DifferenceKind = Literal["topics", "stopped", "failing", "starts", "losses", "configs", "offsets"]
ActivityKind = Literal["lag", "producers", "commits", "members"]
"""The obstacles that a source in use always has."""
ObstacleKind = DifferenceKind | ActivityKind | Literal["records", "checking", "fence", "error"]
"""The last four cannot be accepted."""
ACTIVITY: tuple[str, ...] = get_args(ActivityKind)
ACCEPTABLE: tuple[str, ...] = (*get_args(DifferenceKind), *ACTIVITY)
LASTING = ("topics", "starts", "configs")
"""The differences that are still reported while the source cannot be compared. Losses are in the controller's state."""
NEEDS_FENCE = "fenced"
"""An entry in the list of accepted obstacles that asks for one more check."""
MAX_NAMES = 10
"""The maximum number of names in a line."""
MAX_LINES = 100
MAX_ACCEPTED = 1000


class Obstacle(NamedTuple):
    """A reason not to promote a mirror."""

    kind: ObstacleKind
    text: str
    """Obstacles with the same text share a line."""
    subject: str = ""
    """The topic or group by which it can be accepted."""
    detail: str = ""
    """The obstacle's own part of the line that reports it."""

    def is_among(self, accepted: Collection[str]) -> bool:
        return self.kind in accepted or f"{self.kind}:{self.subject}" in accepted


def checked_acceptance(values: object) -> list[str]:
    """The values of --accept: KIND, or KIND:NAME for one topic or group. :raises MirrorRefused: one is neither."""
    if not isinstance(values, list) or len(values) > MAX_ACCEPTED:
        raise MirrorRefused(f"--accept takes a list of at most {MAX_ACCEPTED} values")
    for each in map(str, values):
        if each.partition(":")[0] not in ACCEPTABLE:
            raise MirrorRefused(
                f"--accept {each[:80]!r} is not KIND or KIND:NAME. The kinds are {join_names(ACCEPTABLE)}"
            )
    return list(map(str, values))


def abridge_names(names: Iterable[object]) -> str:
    """Join names for a message, and abbreviate a long list."""
    texts = sorted(set(map(str, names)))
    return join_names(
        texts if len(texts) <= MAX_NAMES else [*texts[: MAX_NAMES - 1], f"{len(texts) - MAX_NAMES + 1:,} more"]
    )


def limited(lines: list[str], noun: str) -> list[str]:
    """Return at most `MAX_LINES` lines, and one that counts the others."""
    omitted = len(lines) - MAX_LINES
    return lines if omitted <= 0 else [*lines[:MAX_LINES], f"and {format_count(omitted, f'more {noun}')}"]


@dataclass(slots=True)
class Comparison:
    """The result of one round. Each part of the round adds its findings."""

    began_at: float
    is_complete: bool
    """Whether the comparison covers the configs of all topics, and waits for offsets in open transactions. A promotion
    needs that."""
    compared: list[str] = field(default_factory=list)
    obstacles: list[Obstacle] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(self, kind: ObstacleKind, text: str, subject: str = "", detail: str = "") -> None:
        self.obstacles.append(Obstacle(kind, text, subject, detail or subject))

    def add_partition(self, kind: ObstacleKind, text: str, tp: TopicPartition, detail: str = "") -> None:
        self.add(kind, text, tp.topic, f"{tp} ({detail})" if detail else str(tp))

    def add_losses(self, tp: TopicPartition, losses: MirrorLosses) -> None:
        if losses.skipped:
            text = "records expired at the source before they were copied"
            self.add_partition("losses", text, tp, format_count(losses.skipped, "offset"))

    def blocking(self, accepted: Collection[str] = ()) -> list[str]:
        """The lines of the obstacles that are not accepted."""
        return [each["text"] for each in self.blocking_details(accepted)]

    def blocking_details(self, accepted: Collection[str] = ()) -> list[ObstacleStatus]:
        """The obstacles that are not accepted, each with its line of text and its kind."""
        return _group_into_lines(each for each in self.obstacles if not each.is_among(accepted))

    def report(self, accepted: Collection[str]) -> list[str]:
        """The lines that say what was compared, accepted and left out."""
        accepted_lines = _group_into_lines(each for each in self.obstacles if each.is_among(accepted))
        return [
            *(f"compared: {line}" for line in self.compared),
            *(f"accepted: {line['text']}" for line in accepted_lines),
            *(f"note: {line}" for line in limited(self.notes, "note")),
        ]


def _group_into_lines(obstacles: Iterable[Obstacle]) -> list[ObstacleStatus]:
    details: dict[tuple[str, str], list[str]] = {}
    for each in obstacles:
        details.setdefault((each.kind, each.text), []).extend([each.detail] if each.detail else [])
    lines = [
        text + (f": {abridge_names(names)}" if names else "") + (f" [{kind}]" if kind in ACCEPTABLE else "")
        for (kind, text), names in details.items()
    ]
    kinds = [kind for kind, _text in details][:MAX_LINES]
    return [obstacle_status(kind, line) for kind, line in zip_longest(kinds, limited(lines, "obstacle"), fillvalue="")]


def obstacle_status(kind: str, text: str) -> ObstacleStatus:
    return {"kind": kind, "text": text, "is_acceptable": kind in ACCEPTABLE}


STILL_S = 5.0
"""How long the source's end offsets and committed offsets must be unchanged before a planned promotion."""


class Stillness:
    """Finds the topics or groups of the source that have changed within `STILL_S`."""

    def __init__(self, kind: ActivityKind, text: str) -> None:
        self._kind = kind
        self._text = text
        self._seen: dict[str, tuple[Hashable, float, bool]] = {}
        """For each name: its value, the time at which that was first seen, and whether the value has ever changed."""

    def observe(self, values: dict[str, Hashable], now: float, comparison: Comparison) -> None:
        """Record the values that were read since the comparison began, and add an obstacle for each recent change."""
        before, self._seen = self._seen, {}
        for name, value in values.items():
            earlier = before.get(name)
            is_unchanged = earlier is not None and earlier[0] == value
            self._seen[name] = before[name] if is_unchanged else (value, now, earlier is not None)
            _value, since, has_moved = self._seen[name]
            if comparison.began_at - since >= STILL_S:
                continue
            if has_moved:
                comparison.add(self._kind, f"{self._text} in the last {format_count(round(STILL_S), 'second')}", name)
            else:
                comparison.add(
                    "checking", f"the source has been watched for less than {format_count(round(STILL_S), 'second')}"
                )
