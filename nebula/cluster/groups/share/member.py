"""ShareMember: what the coordinator knows of a member of a share group. ShareHeartbeat: what the member asks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from nebula.cluster.groups.assigned.heartbeat import check_names
from nebula.cluster.groups.assigned.member import JOINS, LEAVES, AssignedMember
from nebula.cluster.groups.consumer.member import TopicIdPartition
from nebula.cluster.groups.group_error import GroupError
from nebula.wire import errors

NOTHING: frozenset[TopicIdPartition] = frozenset()


@dataclass(slots=True, eq=False)
class ShareMember(AssignedMember[TopicIdPartition]):
    """A member that reads partitions, perhaps together with others."""

    topics: frozenset[str] = frozenset()

    @property
    def wants(self) -> tuple[object, ...]:
        """What it wants to read."""
        return (self.topics,)

    @property
    def wants_nbytes(self) -> int:
        """How much `wants` takes, about."""
        return 60 * len(self.topics) + sum(map(len, self.topics))


class ShareHeartbeat(NamedTuple):
    """A ShareGroupHeartbeat request. What is None has not changed."""

    member_id: str
    epoch: int
    """The member's, or `JOINS` or `LEAVES`."""
    rack: str | None = None
    topics: frozenset[str] | None = None
    client_id: str = ""
    client_host: str = ""
    from_start: bool = False
    """The group reads topics that are new to it from their start."""
    instance_id: str | None = None
    """Share groups have no static members."""
    owned: frozenset[TopicIdPartition] = NOTHING
    """Nobody waits for what a member reads."""

    @property
    def full(self) -> bool:
        """Does it say everything? Then the member is told everything."""
        return self.epoch == JOINS or self.topics is not None

    @property
    def nbytes(self) -> int:
        """How many characters of it the coordinator has to keep."""
        return sum(map(len, self.topics or ()))

    def tell(self, member: ShareMember) -> None:
        """Write into a member's entry what it says of itself."""
        member.client_id, member.client_host = self.client_id, self.client_host
        member.rack = self.rack if self.rack is not None else member.rack
        member.topics = self.topics if self.topics is not None else member.topics


def check_share_heartbeat(ask: ShareHeartbeat) -> None:
    """Check what can be checked without the group. :raises GroupError: the request is not valid; the text says what is wrong."""
    check_names(ask)
    if ask.epoch < LEAVES:
        raise GroupError(errors.INVALID_REQUEST, f"MemberEpoch is {ask.epoch}; it must be -1 or more.")
    if ask.epoch == JOINS and not ask.topics:
        raise GroupError(errors.INVALID_REQUEST, "SubscribedTopicNames must be set in first request.")
