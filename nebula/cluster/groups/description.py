"""Describes groups of every kind for display: their members, and the causes and durations of their rebalances."""

from collections.abc import Iterable
from typing import Any

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import AssignedMember
from nebula.cluster.groups.classic.group import COMPLETING, PREPARING, Group
from nebula.cluster.groups.classic.member import GroupMember
from nebula.cluster.groups.rebalances import Rebalance


def awaited_members[AnyMember: AssignedMember[Any]](group: AssignedGroup[Any, AnyMember, Any]) -> list[AnyMember]:
    """The members that have to give partitions up before others can read them."""
    return [member for member in group.roster if member.revoking]


def describe_assigned_group[AnyMember: AssignedMember[Any]](
    group: AssignedGroup[Any, AnyMember, Any], rebalances: Iterable[Rebalance], now: float, wall_s: float
) -> dict[str, Any]:
    """Describe the group as JSON, with the fields of `describe_group`.

    A rebalance ends when all members have reached the group's epoch.
    Meanwhile they consume the partitions that they keep.
    """
    missing = awaited_members(group)
    return {
        "group": group.name,
        "protocol": group.protocol_type,
        "state": group.state,
        "generation": group.epoch,
        "members": [_assigned_member(group, member, now) for member in group.roster],
        "waits_for": [member.member_id for member in missing],
        "waits_s": round(max(0.0, min(member.revoke_until for member in missing) - now), 1) if missing else None,
        "rebalances": [describe_rebalance(row, now, wall_s) for row in rebalances],
    }


def _assigned_member[AnyMember: AssignedMember[Any]](
    group: AssignedGroup[Any, AnyMember, Any], member: AnyMember, now: float
) -> dict[str, Any]:
    return {
        "member": member.member_id,
        "client": member.client_id,
        "host": member.client_host.removeprefix("/"),
        "instance": member.instance_id,
        "heard_s": round(max(0.0, now - member.heard_at), 1),
        "connected": None,
        "given_up_in_s": round(max(0.0, group.ends_at(member) - now), 1),
        "joining": False,
        "epoch": member.epoch,
    }


def describe_group(group: Group, rebalances: Iterable[Rebalance], now: float, wall_s: float) -> dict[str, Any]:
    """Describe the group as JSON values. Timestamps are seconds since 1970.

    `waits_for` has the IDs of the members that a rebalance is waiting for. `waits_s` is the maximum remaining wait, or
    None if no rebalance is in progress.
    """
    missing = awaited_classic_members(group)
    late = {member.member_id for member in missing}
    return {
        "group": group.name,
        "protocol": "classic",
        "state": group.state,
        "generation": group.generation,
        "members": [_classic_member(group, member, member.member_id in late, now) for member in group.members.values()],
        "waits_for": [member.member_id for member in missing],
        "waits_s": _rounded(_rebalance_ends_at(group, missing) - now)
        if group.state in (PREPARING, COMPLETING)
        else None,
        "rebalances": [describe_rebalance(row, now, wall_s) for row in rebalances],
    }


def awaited_classic_members(group: Group) -> list[GroupMember]:
    """The members that a rebalance is waiting for."""
    if group.state == PREPARING:
        return [member for member in group.roster if member.on_joined is None]
    leader = group.members.get(group.leader or "")
    return [leader] if group.state == COMPLETING and leader is not None and leader.on_synced is None else []


def _rebalance_ends_at(group: Group, missing: list[GroupMember]) -> float:
    """The time at which the group proceeds without the missing members."""
    return min(
        group.rebalance_deadline, max((member.expires_at for member in missing), default=group.rebalance_deadline)
    )


def _classic_member(group: Group, member: GroupMember, missing: bool, now: float) -> dict[str, Any]:
    ends = min(member.expires_at, group.rebalance_deadline) if missing else member.expires_at
    return {
        "member": member.member_id,
        "client": member.client_id,
        "host": member.client_host.removeprefix("/"),
        "instance": member.instance_id,
        "heard_s": 0.0 if member.waiting else _rounded(now - member.heard_at),
        "connected": None if member.line is None else member.line.open,
        "given_up_in_s": None if member.waiting else _rounded(ends - now),
        "joining": member.waiting,
        "epoch": None,
    }


def describe_rebalance(row: Rebalance, now: float, wall_s: float) -> dict[str, Any]:
    """Describe a rebalance. One that is in progress, or was superseded, has no `seconds`."""
    return {
        "at": round(wall_s - (now - row.began), 3),
        "seconds": None if row.over is None else round(row.over - row.began, 3),
        "cause": row.cause.value,
        "text": row.text,
        "notes": list(row.notes),
        "members": row.members,
        "members_after": None if row.over is None else row.ended_with,
    }


def _rounded(seconds: float) -> float:
    return round(max(0.0, seconds), 1)
