"""Explains a consumer group's state: silent members, the members that a rebalance waits for, and the causes of recent
rebalances.

The data comes from the group's coordinator (`describe_group` and `describe_assigned_group` in `nebula.cluster.groups`).
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from nebula.errors.words import format_count

SILENT_S = 10.0
"""The silence after which a member is reported. By default, members send a heartbeat every 3 s."""
GroupDescription = Mapping[str, Any]


def describe_problems(portrait: GroupDescription, reads: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Members that seem to be dead, and what a rebalance waits for. `reads` has the partitions of each member."""
    names = {member["member"]: named(member) for member in portrait["members"]}
    if portrait["waits_s"] is not None:
        missing = [names[each] for each in portrait["waits_for"] if each in names]
        whom, left_s = ", ".join(missing) or "more members to join", f"at most {portrait['waits_s']:.0f} s more"
        if portrait.get("protocol", "classic") == "classic":
            yield f"The rebalance is waiting for {whom} ({left_s}). No member consumes until then."
        else:
            yield (
                f"Other members are waiting for {whom} to release partitions ({left_s}). "
                "All members keep consuming their remaining partitions."
            )
    for member in _silent_members(portrait):
        closed = " and its connection is closed" if member["connected"] is False else ""
        left = () if portrait.get("protocol") == "share" else reads.get(member["member"], ())  # others read them too
        stands = f" Until then, no member consumes {', '.join(left)}." if left and portrait["waits_s"] is None else ""
        yield (
            f"{names[member['member']]} has sent no heartbeat for {member['heard_s']:.0f} s{closed}. "
            f"It will be removed from the group in {member['given_up_in_s']:.0f} s unless it sends one.{stands}"
        )


def _silent_members(portrait: GroupDescription) -> list[Mapping[str, Any]]:
    return [
        member
        for member in portrait["members"]
        if not member["joining"] and (member["connected"] is False or member["heard_s"] >= SILENT_S)
    ]


def describe_remedies(group: str, portrait: GroupDescription) -> Iterator[str]:
    """The ways to end and to avoid the wait for a dead member. A share group does not wait for one."""
    protocol = portrait.get("protocol", "classic")
    silent = [] if protocol == "share" else _silent_members(portrait)
    for member in silent:
        command = shlex.join(["nebula", "group", "remove-member", group, member["member"]])
        yield f"If {named(member)} is dead, end the wait with `{command}`."
    if protocol == "classic" and not all(member["instance"] for member in silent):
        yield (
            "To let a restarted process take over at once, give each process its own permanent `instance=` "
            "(group.instance.id). To shorten the wait, lower `session_timeout` (session.timeout.ms)."
        )


def named(member: Mapping[str, Any]) -> str:
    """A member's display name: its own name and its host."""
    return f"{member['instance'] or member['client'] or member['member']} on {member['host']}"


def rebalances(portrait: GroupDescription) -> Iterator[str]:
    """A line for each of the latest rebalances, the newest first."""
    for number, row in enumerate(portrait["rebalances"]):
        when = datetime.fromtimestamp(row["at"]).strftime("%H:%M:%S")
        if row["seconds"] is not None:
            took = f"{row['seconds']:.1f} s, then {format_count(row['members_after'], 'member')}"
        else:
            goes_on = portrait["waits_s"] is not None or portrait.get("protocol", "classic") != "classic"
            took = "in progress" if number == 0 and goes_on else "superseded by another rebalance"
        yield f"{when}  {row['text']} ({took})"
