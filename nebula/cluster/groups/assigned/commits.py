"""The members of a group with server-side assignment that may commit and fetch offsets."""

from typing import Any

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import AssignedMember
from nebula.cluster.groups.group_error import GroupError
from nebula.cluster.wrapping import is_later
from nebula.wire import errors

WITH_EPOCHS = 9
"""First version of OffsetCommit and OffsetFetch whose clients know members' epochs."""


def committing_member[AnyMember: AssignedMember[Any]](
    group: AssignedGroup[Any, AnyMember, Any],
    member_id: str,
    instance_id: str | None,
    epoch: int,
    version: int,
    *,
    in_transaction: bool,
) -> AnyMember | None:
    """The member that commits; None for a tool or a simple consumer, which may while the group has no members.
    `version` is that of OffsetCommit. Producers that commit in a transaction do not always know a member: they are
    fenced by their epochs (KIP-447).

    :raises GroupError: it may not.
    """
    unnamed = not member_id and instance_id is None
    if epoch < 0 and (not group.live or (unnamed and in_transaction)):
        return None
    member = _member(group, member_id)
    if member.speaks_classic:
        if epoch < 0 or is_later(epoch, member.epoch):
            raise GroupError(errors.ILLEGAL_GENERATION, f"The member has generation {member.epoch}, not {epoch}.")
        return member
    if version < WITH_EPOCHS and not in_transaction:
        text = (
            f"OffsetCommit version {version} does not support member epochs. "
            f"Version {WITH_EPOCHS} or newer is required."
        )
        raise GroupError(errors.UNSUPPORTED_VERSION, text)
    if epoch < 0 or is_later(epoch, member.epoch):
        raise GroupError(errors.STALE_MEMBER_EPOCH, f"The member has epoch {member.epoch}, not {epoch}.")
    return member


def may_commit[AnyUnit: tuple[Any, ...]](member: AssignedMember[AnyUnit], tp: AnyUnit | None, epoch: int) -> bool:
    """Whether the member may commit an offset for `tp` with the given epoch.

    With its current epoch it may commit any, as in Kafka. With an older one it may if it has owned the partition since
    then, so that a commit which overlaps a rebalance is not lost.
    """
    if epoch == member.epoch:
        return True
    since = member.held_since(tp) if tp is not None else None
    return since is not None and not is_later(since, epoch)


def check_reader[AnyMember: AssignedMember[Any]](
    group: AssignedGroup[Any, AnyMember, Any], member_id: str | None, epoch: int
) -> None:
    """Validate the member that fetches the group's offsets; tools name none.

    :raises GroupError: it is unknown, or has another epoch.
    """
    if not member_id and epoch < 0:
        return
    member = _member(group, member_id or "")
    if epoch != member.epoch and member.speaks_classic:
        raise GroupError(errors.ILLEGAL_GENERATION, f"The member has generation {member.epoch}, not {epoch}.")
    if epoch != member.epoch:
        raise GroupError(errors.STALE_MEMBER_EPOCH, f"The member has epoch {member.epoch}, not {epoch}.")


def _member[AnyMember: AssignedMember[Any]](group: AssignedGroup[Any, AnyMember, Any], member_id: str) -> AnyMember:
    member = group.roster.get(member_id)
    if member is None:
        raise GroupError(errors.UNKNOWN_MEMBER_ID, f"Member {member_id} is not a member of group {group.name}.")
    return member
