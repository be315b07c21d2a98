"""The state of SWIM's failure detector: probes in progress, this node's own health, and the table of members."""

import math
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto

from nebula.gossip.member import (
    Claim,
    Member,
    MemberState,
    Status,
)
from nebula.model import NodeName
from nebula.ports import HostPort

# Pending pings, and what a missed ack implies about this member's own health.

MAX_PROBES = 512
"""The maximum number of pings in flight, counting those to seeds, probes and relayed pings."""


class Purpose(Enum):
    """The purpose of a ping, which determines what a missed ack means."""

    PROBE = auto()
    """Without an ack, the target becomes suspect."""
    JOIN = auto()
    """Sent to a seed, or to a member that is believed dead. A missing ack means nothing."""
    RELAY = auto()
    """Sent for another member, which gets an ACK if the target responds and a NACK if it does not."""


@dataclass(slots=True, kw_only=True)
class Probe:
    """A ping that is waiting for its ack."""

    nonce: int
    purpose: Purpose
    target: NodeName
    """Empty for a seed whose name is not known."""
    address: HostPort
    indirect_at: float
    fails_at: float
    asker: tuple[HostPort, int] | None = None
    """For a relay: the address of the member that asked, and its nonce."""
    repeated: bool = False
    """Whether this is the second attempt, with the cookie from the first response.
    There is no third, or two nodes might ping forever."""
    helpers: set[NodeName] | None = None
    """The members that were asked to ping for us; None before that."""
    nacks: set[NodeName] = field(default_factory=set)


class LocalHealth:
    """Lifeguard's local health multiplier, which lengthens this member's timeouts when it appears to be slow."""

    def __init__(self, max_score: int) -> None:
        self._max_score = max_score
        self.score = 0

    def worse(self, by: int = 1) -> None:
        self.score = min(self._max_score, self.score + by)

    def better(self) -> None:
        self.score = max(0, self.score - 1)

    def scale(self, seconds: float) -> float:
        return seconds * (1 + self.score)

    def judge_silence(self, probe: Probe) -> None:
        """Account for a failed probe.

        Helpers that sent a nack were reachable, so they do not lower this member's health.
        """
        if probe.helpers:
            self.worse(len(probe.helpers - probe.nacks))
        else:
            self.worse()


# The membership table.
#
# Rules:
#
# 1. A new claim replaces the current one only if its weight is higher (`member.py`). A new address needs a higher
#    number.
# 2. An unknown member is not added as dead or left, because such entries would circulate forever.
# 3. There are at most `limit` entries. Dead and departed members are evicted for live ones; if there are none, no
# member
#    is added.

MAX_EVENTS = 4096
"""The maximum number of unread events, enough for several changes of every member. The oldest are dropped first."""
MemberEvent = tuple[NodeName, str]


@dataclass(slots=True)
class Suspicion:
    """The timeout of a suspect (Lifeguard §3.3): `longest`, or `shortest` once enough others suspect it too."""

    begun: float
    shortest: float
    longest: float
    wanted: int
    """How many confirmations, after the first suspicion, bring the wait down to `shortest`."""
    by: set[NodeName] = field(default_factory=set)
    """The members that suspect it, at most `wanted` + 1."""

    def confirm(self, by: NodeName) -> bool:
        """Count a suspicion. False if it is counted already, or no longer needed."""
        if not by or by in self.by or len(self.by) > self.wanted:
            return False
        self.by.add(by)
        return True

    def deadline(self) -> float:
        if self.wanted <= 0:
            return self.begun + self.shortest
        share = math.log(max(1, len(self.by))) / math.log(self.wanted + 1)
        return self.begun + max(self.shortest, self.longest - (self.longest - self.shortest) * share)


@dataclass(slots=True)
class KnownMember:
    """The table's entry for one member."""

    member: Member
    status: Status
    number: int
    since: float
    suspicion: Suspicion | None = None

    def claim(self, by: NodeName = "") -> Claim:
        return Claim(self.member, self.status, self.number, by)

    @property
    def live(self) -> bool:
        return self.status in (Status.ALIVE, Status.SUSPECT)


class Table:
    """All other members, by name. `broadcast` is called with every claim that is to be passed on."""

    def __init__(self, limit: int, shortest: float, longest: float, broadcast: Callable[[Claim], None]) -> None:
        self._limit = limit
        self._shortest = shortest
        self._longest = longest
        self._broadcast = broadcast
        self._entries: dict[NodeName, KnownMember] = {}
        self.events: deque[MemberEvent] = deque(maxlen=MAX_EVENTS)

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[KnownMember]:
        return iter(self._entries.values())

    def get(self, name: NodeName) -> KnownMember | None:
        return self._entries.get(name)

    def live(self) -> list[KnownMember]:
        return [entry for entry in self._entries.values() if entry.live]

    def states(self) -> dict[NodeName, MemberState]:
        return {name: MemberState(each.member, each.status, each.number) for name, each in self._entries.items()}

    def clear(self) -> None:
        self._entries.clear()

    def apply(self, claim: Claim, now: float) -> bool:
        """Apply a claim if it takes precedence over the current one. Return whether the member has become live."""
        entry = self._entries.get(claim.member.name)
        if entry is None:
            return self._learn(claim, now)
        if claim.weight <= entry.claim().weight:
            self._confirm(entry, claim)
            return False
        was_live = entry.live
        has_changed = claim.number > entry.number and claim.member != entry.member
        if has_changed:
            entry.member = claim.member
        if has_changed and (claim.status is not Status.ALIVE or entry.status is Status.ALIVE):
            self.events.append((entry.member.name, "updated"))
        self._adopt_claim(entry, claim, now)
        return entry.live and not was_live

    def _learn(self, claim: Claim, now: float) -> bool:
        if claim.status in (Status.DEAD, Status.LEFT) or not self._ensure_capacity():
            return False
        entry = KnownMember(claim.member, Status.ALIVE, claim.number, now)
        self._entries[claim.member.name] = entry
        self.events.append((claim.member.name, "alive"))
        self._adopt_claim(entry, claim, now)
        return True

    def _ensure_capacity(self) -> bool:
        """Evict the oldest dead or departed member if the table is full. Return whether a member can be added."""
        if len(self._entries) < self._limit:
            return True
        gone = [entry for entry in self._entries.values() if not entry.live]
        if gone:
            del self._entries[min(gone, key=lambda entry: entry.since).member.name]
        return bool(gone)

    def _adopt_claim(self, entry: KnownMember, claim: Claim, now: float) -> None:
        """Change the entry to what the claim says, record the event, and pass the claim on."""
        if entry.status is not claim.status:
            self.events.append((entry.member.name, claim.status.value))
            entry.since = now
        entry.status, entry.number, entry.suspicion = claim.status, claim.number, None
        if claim.status is Status.SUSPECT:
            others = len(self.live()) - 1
            entry.suspicion = Suspicion(now, self._shortest, self._longest, min(2, others))
            entry.suspicion.confirm(claim.by)
        self._broadcast(entry.claim(claim.by))

    def _confirm(self, entry: KnownMember, claim: Claim) -> None:
        same = claim.status is entry.status is Status.SUSPECT and claim.number == entry.number
        if same and entry.suspicion is not None and entry.suspicion.confirm(claim.by):
            self._broadcast(entry.claim(claim.by))

    def expire(self, now: float, dead_kept: float, left_kept: float) -> list[NodeName]:
        """Declare suspects dead whose timeout has expired.

        Remove old dead and departed members, and return their names.
        """
        for entry in self._entries.values():
            if entry.suspicion is not None and now >= entry.suspicion.deadline():
                self._adopt_claim(entry, Claim(entry.member, Status.DEAD, entry.number), now)
        retention = {Status.DEAD: dead_kept, Status.LEFT: left_kept}
        expired = [
            member_name
            for member_name, each in self._entries.items()
            if not each.live and now - each.since > retention[each.status]
        ]
        for name in expired:
            del self._entries[name]
        return expired

    def shift(self, by: float) -> None:
        """Move all deadlines by `by` seconds, because the process was stopped or its clock was set."""
        for entry in self._entries.values():
            entry.since += by
            if entry.suspicion is not None:
                entry.suspicion.begun += by
