"""Commits: which members of a group whose coordinator assigns may commit offsets, and read them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from nebula.cluster.groups.assigned.member import AnyPlace, AssignedMember
from nebula.cluster.groups.group_error import GroupError
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.cluster.groups.assigned.group import AssignedGroup
    from nebula.cluster.groups.assigned.roster import AnyMember

WITH_EPOCHS = 9
"""First version of OffsetCommit and OffsetFetch whose clients know members' epochs."""


def committing_member(
    group: AssignedGroup[Any, AnyMember, Any],
    member_id: str,
    instance_id: str | None,
    epoch: int,
    version: int,
    *,
    in_transaction: bool,
) -> AnyMember | None:
    """The member that commits; None for a tool or a simple consumer, which may while the group has no members. `version` is that of
    OffsetCommit. Producers that commit in a transaction do not always know a member: they are fenced by their epochs (KIP-447).

    :raises GroupError: it may not.
    """
    unnamed = not member_id and instance_id is None
    if epoch < 0 and (not group.live or (unnamed and in_transaction)):
        return None
    member = _member(group, member_id)
    if member.speaks_classic:
        if not 0 <= epoch <= member.epoch:
            raise GroupError(errors.ILLEGAL_GENERATION, f"The member has generation {member.epoch}, not {epoch}.")
        return member
    if version < WITH_EPOCHS and not in_transaction:
        text = f"OffsetCommit {version} knows no epochs of members. Version {WITH_EPOCHS} or newer is needed."
        raise GroupError(errors.UNSUPPORTED_VERSION, text)
    if epoch < 0 or epoch > member.epoch:
        raise GroupError(errors.STALE_MEMBER_EPOCH, f"The member has epoch {member.epoch}, not {epoch}.")
    return member


def may_commit(member: AssignedMember[AnyPlace], place: AnyPlace | None, epoch: int) -> bool:
    """May the member commit an offset of this place, by the epoch that it names? With its present one it may commit any, as in Kafka.
    With an old one it may if it has had the place since then: a commit that crosses a rebalance is not lost."""
    if epoch == member.epoch:
        return True
    since = member.held_since(place) if place is not None else None
    return since is not None and since <= epoch


def check_reader(group: AssignedGroup[Any, AnyMember, Any], member_id: str | None, epoch: int) -> None:
    """Check who asks for the group's offsets. Tools name no member.

    :raises GroupError: this member is unknown, or has another epoch.
    """
    if not member_id and epoch < 0:
        return
    member = _member(group, member_id or "")
    if epoch != member.epoch:
        raise GroupError(errors.STALE_MEMBER_EPOCH, f"The member has epoch {member.epoch}, not {epoch}.")


def _member(group: AssignedGroup[Any, AnyMember, Any], member_id: str) -> AnyMember:
    member = group.roster.get(member_id)
    if member is None:
        raise GroupError(errors.UNKNOWN_MEMBER_ID, f"Member {member_id} is not a member of group {group.name}.")
    return member
