"""What people are told of groups of every kind: their members, and why and for how long they rebalanced."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import AnyMember, AssignedMember
from nebula.cluster.groups.classic.group import COMPLETING, PREPARING, Group
from nebula.cluster.groups.classic.member import GroupMember
from nebula.cluster.groups.classic.rebalances import Cause, Rebalance, RebalanceLog

AnyAssignedGroup = AssignedGroup[Any, Any, Any]
Reason = tuple[Cause, str]


@dataclass(slots=True)
class SeenEpoch:
    """A group as it was when it was last looked at."""

    epoch: int
    members: frozenset[AssignedMember[Any]]
    topics_hash: int
    rebalance: Rebalance | None = None
    """The one that is not over."""


class EpochHistory:
    """Writes into the log of rebalances, which groups of the classic protocol fill themselves."""

    def __init__(self, log: RebalanceLog) -> None:
        self._log = log
        self._seen: WeakKeyDictionary[AnyAssignedGroup, SeenEpoch] = WeakKeyDictionary()

    def remember(self, group: AnyAssignedGroup) -> None:
        """The group was loaded as it is."""
        self._seen[group] = SeenEpoch(group.epoch, frozenset(group.roster), group.topics_hash)

    def look(self, group: AnyAssignedGroup, now: float) -> None:
        """Something about the group has changed."""
        seen = self._seen.get(group)
        if seen is None:  # a new one; members of the classic protocol were there before it
            before = frozenset(member for member in group.roster if member.speaks_classic)
            seen = self._seen[group] = SeenEpoch(group.epoch - 1, before, group.topics_hash)
        if group.epoch != seen.epoch:
            self._changed(group, seen, now)
        if seen.rebalance is not None and group.state in ("Stable", "Empty"):
            self._log.end(seen.rebalance, len(group.members), now)
            seen.rebalance = None

    def _changed(self, group: AnyAssignedGroup, seen: SeenEpoch, now: float) -> None:
        members = frozenset(group.roster)
        gone = sorted(seen.members - members, key=lambda member: member.member_id)
        fresh = sorted(members - seen.members, key=lambda member: member.member_id)
        reasons = [_gone(group, member, now) for member in gone]
        reasons += [
            (Cause.JOINED, f"new member {_named(member)} from {member.client_host.lstrip('/')}") for member in fresh
        ]
        if not reasons:
            other = group.topics_hash != seen.topics_hash
            text = (
                "other topics, or topics with more partitions"
                if other
                else "a member has told something else of itself"
            )
            reasons = [(Cause.OTHER, text)]
        if seen.rebalance is None:
            cause, text = reasons.pop(0)
            seen.rebalance = self._log.begin(group.name, seen.epoch, len(seen.members), cause, text, now)
        for _cause, text in reasons:
            seen.rebalance.note(text)
        seen.epoch, seen.members, seen.topics_hash = group.epoch, members, group.topics_hash


def _gone(group: AnyAssignedGroup, member: AssignedMember[Any], now: float) -> Reason:
    """Why a member is not there any more."""
    if member.revoke_until <= now:
        return Cause.SYNC, f"member {_named(member)} did not give its partitions up in time"
    if group.ends_at(member) <= now:
        return Cause.SESSION, f"member {_named(member)} was silent for {now - member.heard_at:.0f} s"
    return Cause.LEFT, f"member {_named(member)} left"


def _named(member: AssignedMember[Any]) -> str:
    """A member as people know it."""
    return member.instance_id or member.client_id or member.member_id


# What people are told of a group whose coordinator assigns: who has what, and for whom the others wait.


def awaited_members(group: AssignedGroup[Any, AnyMember, Any]) -> list[AnyMember]:
    """The members that have to give partitions up before others can read them."""
    return [member for member in group.roster if member.revoking]


def describe_assigned_group(
    group: AssignedGroup[Any, AnyMember, Any], rebalances: Iterable[Rebalance], now: float, wall_s: float
) -> dict[str, Any]:
    """The group as JSON can have it, with the fields of `describe_group`. A rebalance is over when all members have reached the group's
    epoch; meanwhile they read what they keep."""
    missing = awaited_members(group)
    return {
        "group": group.name, "protocol": group.protocol_type, "state": group.state, "generation": group.epoch,
        "members": [_member(group, member, now) for member in group.roster],
        "waits_for": [member.member_id for member in missing],
        "waits_s": round(max(0.0, min(member.revoke_until for member in missing) - now), 1) if missing else None,
        "rebalances": [describe_rebalance(row, now, wall_s) for row in rebalances],
    }  # fmt: skip


def _member(group: AssignedGroup[Any, AnyMember, Any], member: AnyMember, now: float) -> dict[str, Any]:
    return {
        "member": member.member_id, "client": member.client_id, "host": member.client_host.removeprefix("/"),
        "instance": member.instance_id, "heard_s": round(max(0.0, now - member.heard_at), 1), "connected": None,
        "given_up_in_s": round(max(0.0, group.ends_at(member) - now), 1), "joining": False, "epoch": member.epoch,
    }  # fmt: skip


# Group description: a group for people who ask why it does not read. It tells each member's last sign of life, whom a rebalance waits for,
# and why the latest rebalances began.


def describe_group(group: Group, rebalances: Iterable[Rebalance], now: float, wall_s: float) -> dict[str, Any]:
    """The group as JSON can have it. Times at which something happened are seconds since 1970.

    `waits_for` has the ids of the members that a rebalance waits for, and `waits_s` how long it still does at most. It is None if no
    rebalance is under way.
    """
    missing = awaited(group)
    late = {member.member_id for member in missing}
    return {
        "group": group.name, "protocol": "classic", "state": group.state, "generation": group.generation,
        "members": [_classic_member(group, member, member.member_id in late, now) for member in group.members.values()],
        "waits_for": [member.member_id for member in missing],
        "waits_s": _rounded(_until(group, missing) - now) if group.state in (PREPARING, COMPLETING) else None,
        "rebalances": [describe_rebalance(row, now, wall_s) for row in rebalances],
    }  # fmt: skip


def awaited(group: Group) -> list[GroupMember]:
    """The members without which a rebalance does not go on."""
    if group.state == PREPARING:
        return [member for member in group.roster if member.on_joined is None]
    leader = group.members.get(group.leader or "")
    return [leader] if group.state == COMPLETING and leader is not None and leader.on_synced is None else []


def _until(group: Group, missing: list[GroupMember]) -> float:
    """When the group goes on without those who are missing."""
    return min(group.patience, max((member.expires_at for member in missing), default=group.patience))


def _classic_member(group: Group, member: GroupMember, missing: bool, now: float) -> dict[str, Any]:
    ends = min(member.expires_at, group.patience) if missing else member.expires_at
    return {
        "member": member.member_id, "client": member.client_id, "host": member.client_host.removeprefix("/"),
        "instance": member.instance_id, "heard_s": 0.0 if member.waiting else _rounded(now - member.heard_at),
        "connected": None if member.line is None else member.line.open,
        "given_up_in_s": None if member.waiting else _rounded(ends - now), "joining": member.waiting, "epoch": None,
    }  # fmt: skip


def describe_rebalance(row: Rebalance, now: float, wall_s: float) -> dict[str, Any]:
    """A rebalance that goes on, or that another one replaced, has no `seconds`."""
    return {
        "at": round(wall_s - (now - row.began), 3), "seconds": None if row.over is None else round(row.over - row.began, 3),
        "cause": row.cause.value, "text": row.text, "notes": list(row.notes), "members": row.members,
        "members_after": None if row.over is None else row.ended_with,
    }  # fmt: skip


def _rounded(seconds: float) -> float:
    return round(max(0.0, seconds), 1)
