"""A history of recent rebalances and their causes, for diagnosis."""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum
from typing import Any
from weakref import WeakKeyDictionary

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import AssignedMember

MAX_REBALANCES = 2_000
"""Rebalances kept of all groups together.
They take about 1 MB, and cover some hours of a cluster with a thousand groups."""
MAX_GROUP_REBALANCES = 50
"""The maximum rebalances kept per group, so that one group that rebalances constantly does not evict the
others' history."""
MAX_NOTES = 5
"""Notes kept of one rebalance."""
MAX_TEXT_LENGTH = 300
"""Characters kept of a text, because a client may send a reason of any length."""


class Cause(Enum):
    """The cause of a rebalance, as one word for graphs. `Rebalance.text` has a full sentence with names."""

    JOINED = "joined"
    REJOINED = "rejoined"
    """A member joined again, for example to subscribe to other topics."""
    RETURNED = "returned"
    """A static member was restarted."""
    LEFT = "left"
    SESSION = "session"
    """A member was silent for longer than its session."""
    SYNC = "sync"
    """A member did not fetch its assignment, or did not release its partitions in time."""
    OTHER = "other"


@dataclass(slots=True, eq=False)
class Rebalance:
    """One rebalance. Times are seconds of the coordinator's own clock."""

    group: str
    began: float
    generation: int
    """The generation that ended."""
    members: int
    """How many members the group had when the rebalance began."""
    cause: Cause
    text: str
    """The cause in a sentence, with the names of the members."""
    notes: list[str] = field(default_factory=list)
    """The first few other events during the rebalance: members that came, left or fell silent."""
    joined: float | None = None
    """When all members had joined, and the leader was asked for an assignment."""
    over: float | None = None
    """When the members got their assignments, or the group became empty.
    None while in progress, or if another rebalance superseded it."""
    ended_with: int = 0
    """How many members the new generation has."""

    def note(self, text: str) -> None:
        """Note another event during the rebalance."""
        if len(self.notes) < MAX_NOTES:
            self.notes.append(text[:MAX_TEXT_LENGTH])


class RebalanceLog:
    """The latest rebalances of one coordinator's groups. `listener` is called at the start and end of each."""

    def __init__(self, listener: Callable[[Rebalance], None] = lambda _rebalance: None) -> None:
        self._rows: deque[Rebalance] = deque()
        self._counts: Counter[str] = Counter()
        self._listener = listener

    def begin(self, group: str, generation: int, members: int, cause: Cause, text: str, now: float) -> Rebalance:
        """Record the start of a rebalance. The caller fills in the returned entry as the rebalance proceeds."""
        if self._counts[group] >= MAX_GROUP_REBALANCES:
            self._drop(next(row for row in self._rows if row.group == group))
        elif len(self._rows) >= MAX_REBALANCES:
            self._drop(self._rows[0])
        row = Rebalance(group, now, generation, members, cause, text[:MAX_TEXT_LENGTH])
        self._rows.append(row)
        self._counts[group] += 1
        self._listener(row)
        return row

    def end(self, row: Rebalance, members: int, now: float) -> None:
        row.over, row.ended_with = now, members
        self._listener(row)

    def _drop(self, row: Rebalance) -> None:
        self._rows.remove(row)
        self._counts[row.group] -= 1
        if not self._counts[row.group]:
            del self._counts[row.group]

    def newest(self, group: str | None = None, limit: int = 100) -> list[Rebalance]:
        """The latest rebalances of one group, or of all groups, newest first."""
        found: Iterable[Rebalance] = (row for row in reversed(self._rows) if group is None or row.group == group)
        return [row for row, _ in zip(found, range(limit), strict=False)]


AnyAssignedGroup = AssignedGroup[Any, Any, Any]
Reason = tuple[Cause, str]


@dataclass(slots=True)
class SeenEpoch:
    """A group's state when it was last observed."""

    epoch: int
    members: int
    topics_hash: int
    rebalance: Rebalance | None = None
    """The rebalance in progress, if any."""


class EpochHistory:
    """Logs the rebalances of groups whose coordinator assigns. Groups of the classic protocol log their own."""

    def __init__(self, log: RebalanceLog) -> None:
        self._log = log
        self._seen: WeakKeyDictionary[AnyAssignedGroup, SeenEpoch] = WeakKeyDictionary()

    def remember(self, group: AnyAssignedGroup) -> None:
        """Record the state of a group that was just loaded."""
        group.roster.take_changes()
        self._seen[group] = SeenEpoch(group.epoch, len(group.roster), group.topics_hash)

    def observe(self, group: AnyAssignedGroup, now: float) -> None:
        """Update the history after a change of the group."""
        seen = self._seen.get(group)
        if seen is None:  # a new one; members of the classic protocol were there before it
            joined = [member for member in group.roster.take_changes()[0] if not member.speaks_classic]
            seen = self._seen[group] = SeenEpoch(group.epoch - 1, len(group.roster) - len(joined), group.topics_hash)
            self._changed(group, seen, joined, [], now)
        elif group.epoch != seen.epoch:
            self._changed(group, seen, *group.roster.take_changes(), now)
        if seen.rebalance is not None and group.state in ("Stable", "Empty"):
            self._log.end(seen.rebalance, len(group.members), now)
            seen.rebalance = None

    def _changed(
        self,
        group: AnyAssignedGroup,
        seen: SeenEpoch,
        joined: list[AssignedMember[Any]],
        departed: list[AssignedMember[Any]],
        now: float,
    ) -> None:
        reasons = [_departure_reason(group, member, now) for member in departed]
        reasons += [
            (Cause.JOINED, f"new member {_display_name(member)} from {member.client_host.lstrip('/')}")
            for member in joined
        ]
        if not reasons:
            text = "a member's metadata changed"
            if group.topics_hash != seen.topics_hash:
                text = "the subscribed topics or their partition counts changed"
            reasons = [(Cause.OTHER, text)]
        if seen.rebalance is None:
            cause, text = reasons.pop(0)
            seen.rebalance = self._log.begin(group.name, seen.epoch, seen.members, cause, text, now)
        for _cause, text in reasons:
            seen.rebalance.note(text)
        seen.epoch, seen.members, seen.topics_hash = group.epoch, len(group.roster), group.topics_hash


def _departure_reason(group: AnyAssignedGroup, member: AssignedMember[Any], now: float) -> Reason:
    """The reason why a member has left the group."""
    if member.revoke_until <= now:
        return Cause.SYNC, f"member {_display_name(member)} did not release its partitions in time"
    if group.ends_at(member) <= now:
        return Cause.SESSION, f"member {_display_name(member)} sent no heartbeat for {now - member.heard_at:.0f} s"
    return Cause.LEFT, f"member {_display_name(member)} left"


def _display_name(member: AssignedMember[Any]) -> str:
    """A member's display name."""
    return member.instance_id or member.client_id or member.member_id
