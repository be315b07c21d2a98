"""Explains a consumer group's state: silent members, the members that a rebalance waits for, and the causes of recent
rebalances.

The data comes from the group's coordinator (`describe_group` and `describe_assigned_group` in `nebula.cluster.groups`).
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from nebula.errors.words import format_count

SILENT_S = 10.0
"""The silence after which a member is reported. By default, members send a heartbeat every 3 s."""
GroupDescription = Mapping[str, Any]


def describe_problems(description: GroupDescription, assignments: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Members that seem to be dead, and what a rebalance waits for. `assignments` has the partitions of each member."""
    names = {member["member"]: _display_name(member) for member in description["members"]}
    if description["waits_s"] is not None:
        missing = [names[each] for each in description["waits_for"] if each in names]
        awaited, left_s = ", ".join(missing) or "more members to join", f"at most {description['waits_s']:.0f} s more"
        if description.get("protocol", "classic") == "classic":
            yield f"The rebalance is waiting for {awaited} ({left_s}). No member consumes until then."
        else:
            yield (
                f"Other members are waiting for {awaited} to release partitions ({left_s}). "
                "All members keep consuming their remaining partitions."
            )
    for member in _silent_members(description):
        closed = " and its connection is closed" if member["connected"] is False else ""
        unconsumed = (
            () if description.get("protocol") == "share" else assignments.get(member["member"], ())
        )  # others read them too
        stalled = (
            f" Until then, no member consumes {', '.join(unconsumed)}."
            if unconsumed and description["waits_s"] is None
            else ""
        )
        yield (
            f"{names[member['member']]} has sent no heartbeat for {member['heard_s']:.0f} s{closed}. "
            f"It will be removed from the group in {member['given_up_in_s']:.0f} s unless it sends one.{stalled}"
        )


def _silent_members(description: GroupDescription) -> list[Mapping[str, Any]]:
    return [
        member
        for member in description["members"]
        if not member["joining"] and (member["connected"] is False or member["heard_s"] >= SILENT_S)
    ]


def describe_remedies(group: str, description: GroupDescription) -> Iterator[str]:
    """The ways to end and to avoid the wait for a dead member. A share group does not wait for one."""
    protocol = description.get("protocol", "classic")
    silent = [] if protocol == "share" else _silent_members(description)
    for member in silent:
        command = shlex.join(["nebula", "group", "remove-member", group, member["member"]])
        yield f"If {_display_name(member)} is dead, end the wait with `{command}`."
    if protocol == "classic" and not all(member["instance"] for member in silent):
        yield (
            "To let a restarted process take over at once, give each process its own permanent `instance=` "
            "(group.instance.id). To shorten the wait, lower `session_timeout` (session.timeout.ms)."
        )


def _display_name(member: Mapping[str, Any]) -> str:
    """A member's display name: its own name and its host."""
    return f"{member['instance'] or member['client'] or member['member']} on {member['host']}"


def rebalances(description: GroupDescription) -> Iterator[str]:
    """A line for each of the latest rebalances, the newest first."""
    for number, row in enumerate(description["rebalances"]):
        when = datetime.fromtimestamp(row["at"]).strftime("%H:%M:%S")
        if row["seconds"] is not None:
            took = f"{row['seconds']:.1f} s, then {format_count(row['members_after'], 'member')}"
        else:
            is_in_progress = description["waits_s"] is not None or description.get("protocol", "classic") != "classic"
            took = "in progress" if number == 0 and is_in_progress else "superseded by another rebalance"
        yield f"{when}  {row['text']} ({took})"
