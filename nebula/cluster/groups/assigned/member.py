"""The members of groups with server-side assignment:
their state, their heartbeats, and reconciliation with their target assignment."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from dataclasses import KW_ONLY, dataclass, field
from enum import IntEnum
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple

from nebula.cluster.groups.group_error import GroupError
from nebula.records.retries import RetryOwner
from nebula.wire import errors

NEVER = float("inf")
JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH = 0, -1, -2
"""Epochs that a heartbeat names to join, to leave, and to leave temporarily as a static member."""
MEMBER_BYTES = 1_500
"""The approximate memory of a member, apart from its names and its assignment."""
PARTITION_BYTES = 250
"""The approximate memory of an assigned partition or task:
in the target assignment, in its member, and in the table of owners."""


class ReconciliationState(IntEnum):
    """The progress of a member towards its target assignment."""

    STABLE = 0
    UNREVOKED = 1
    """The member still has to revoke partitions."""
    UNRELEASED = 2
    """The member is waiting for partitions that others still own."""


@dataclass(slots=True, eq=False)
class AssignedMember[AnyUnit: tuple[Any, ...]]:
    """A member. Epochs of the group are given to it as it reaches them."""

    member_id: str
    instance_id: str | None = None
    """The configured name of a static member (KIP-345)."""
    rack: str | None = None
    client_id: str = ""
    client_host: str = ""
    rebalance_ms: int = -1
    """The rebalance timeout, within which the member must revoke partitions."""
    epoch: int = JOIN_EPOCH
    previous_epoch: int = JOIN_EPOCH
    """The previous epoch, which the member sends again if a response is lost."""
    state: ReconciliationState = ReconciliationState.STABLE
    assigned: dict[AnyUnit, int] = field(default_factory=dict)
    """The assigned partitions, each with the epoch in which it was assigned."""
    revoking: dict[AnyUnit, int] = field(default_factory=dict)
    """The partitions to revoke, for which the member may still commit offsets,
    each with the epoch in which it was assigned."""
    heard_at: float = 0.0
    revoke_until: float = NEVER
    """The time at which the member is removed unless it has revoked them."""
    assignment_sent: bool = False
    """Whether the member has been sent its current assignment."""

    @property
    def metadata(self) -> tuple[object, ...]:
        """The values stored in the member's metadata record."""
        return (
            self.instance_id,
            self.rack,
            self.client_id,
            self.client_host,
            self.rebalance_ms,
            *self.subscription_fields,
        )

    @property
    def subscription_fields(self) -> tuple[object, ...]:
        """The part of `metadata` that is specific to the kind of group."""
        return ()

    @property
    def speaks_classic(self) -> bool:
        """Whether the member uses the classic protocol, in a group that is being upgraded."""
        return False

    @property
    def nbytes(self) -> int:
        """How much memory it takes, about."""
        names = (self.member_id, self.instance_id or "", self.rack or "", self.client_id)
        return MEMBER_BYTES + sum(map(len, names)) + self.subscription_nbytes

    @property
    def subscription_nbytes(self) -> int:
        """How much `subscription_fields` takes, about."""
        return 0

    def set_epoch(self, epoch: int) -> None:
        """Advance the member to `epoch`."""
        if epoch != self.epoch:
            self.previous_epoch, self.epoch = self.epoch, epoch

    def held_since(self, tp: AnyUnit) -> int | None:
        """The epoch in which it got a partition that it has; None if it does not have it."""
        return self.assigned.get(tp, self.revoking.get(tp))

    def held(self) -> AbstractSet[AnyUnit]:
        """The partitions that the member is assigned or still has to revoke."""
        return self.assigned.keys() | self.revoking.keys()


class AssignedRoster[AnyMember: AssignedMember[Any], AnyUnit: tuple[Any, ...]](ABC):
    """The members of a group with server-side assignment, and the owner of each partition or task.
    A member owns one until it revokes it."""

    def __init__(self) -> None:
        self.members: dict[str, AnyMember] = {}
        self._static: dict[str, str] = {}
        """Member ids by instance id."""
        self._changes: set[AnyMember] = set()
        """The members that were either added or removed since `take_changes`."""

    def __len__(self) -> int:
        return len(self.members)

    def __iter__(self) -> Iterator[AnyMember]:
        return iter(self.members.values())

    def get(self, member_id: str) -> AnyMember | None:
        return self.members.get(member_id)

    def of_instance(self, instance_id: str | None) -> AnyMember | None:
        return self.members.get(self._static.get(instance_id, "")) if instance_id is not None else None

    def add(self, member: AnyMember) -> None:
        """Add a member, or take note of its instance id and partitions, which were read from the log."""
        if member.member_id not in self.members:
            self._changes ^= {member}
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self._static[member.instance_id] = member.member_id
        self._take(member, member.held())

    def remove(self, member: AnyMember) -> None:
        """Remove a member. Others may have its partitions now."""
        del self.members[member.member_id]
        self._changes ^= {member}
        if member.instance_id is not None and self._static.get(member.instance_id) == member.member_id:
            del self._static[member.instance_id]
        self._release(member, member.held())

    def take_changes(self) -> tuple[list[AnyMember], list[AnyMember]]:
        """Return the members that were added since the previous call, and those that were removed, ordered by ID."""
        changes, self._changes = sorted(self._changes, key=lambda member: member.member_id), set()
        added = [member for member in changes if self.get(member.member_id) is member]
        return added, [member for member in changes if self.get(member.member_id) is not member]

    def rename(self, member: AnyMember, member_id: str) -> None:
        """Give a static member a new id. It keeps its partitions."""
        self.remove(member)
        member.member_id = member_id
        self.add(member)

    def free_revoked(self, member: AnyMember) -> None:
        """Make what the member has revoked available to other members."""
        self._release(member, member.revoking)
        member.revoking = {}

    def reconcile_member(
        self, member: AnyMember, epoch: int, target: frozenset[AnyUnit], owned: frozenset[AnyUnit] | None
    ) -> bool:
        """Call `reconcile` for a member, and update the owners. Returns whether the member has changed."""
        before = member.held()
        if not reconcile(member, epoch, target, owned, partial(self.free, member)):
            return False
        after = member.held()
        self._release(member, before - after)
        self._take(member, after)
        return True

    @abstractmethod
    def free(self, member: AnyMember, tp: AnyUnit) -> bool:
        """Whether `tp` is available to the member, given what other members own."""

    @abstractmethod
    def _take(self, member: AnyMember, partitions: Iterable[AnyUnit]) -> None:
        """The member has these partitions now. It may have had some of them before."""

    @abstractmethod
    def _release(self, member: AnyMember, partitions: Iterable[AnyUnit]) -> None:
        """The member does not have these partitions any more."""


# Reconciliation: a member's next step from its current assignment to its target.


def reconcile[AnyUnit: tuple[Any, ...]](
    member: AssignedMember[AnyUnit],
    epoch: int,
    target: AbstractSet[AnyUnit],
    owned: AbstractSet[AnyUnit] | None,
    free: Callable[[AnyUnit], bool],
) -> bool:
    """Move a member one step towards its target assignment. Returns whether it has changed.

    :param epoch: the one that `target` was computed for.
    :param owned: the partitions that the member reports to own; None if it did not report them.
    :param free: says whether the member may have a partition now.
    """
    if member.state is ReconciliationState.STABLE and member.epoch == epoch and member.assigned.keys() <= target:
        return False
    before = member.epoch, member.state, member.assigned, member.revoking
    given_up = {tp: since for tp, since in member.assigned.items() if tp not in target}
    revoking = {tp: since for tp, since in (member.revoking | given_up).items() if owned is None or tp in owned}
    member.assigned = {tp: since for tp, since in member.assigned.items() if tp in target}
    member.revoking = revoking
    if revoking:
        member.state = ReconciliationState.UNREVOKED
    else:
        wanted = sorted(target - member.assigned.keys())
        released = [tp for tp in wanted if free(tp)]
        member.assigned |= dict.fromkeys(released, epoch)
        waits = len(released) < len(wanted)
        member.state = ReconciliationState.UNRELEASED if waits else ReconciliationState.STABLE
        member.set_epoch(epoch)
    return before != (member.epoch, member.state, member.assigned, member.revoking)


# Heartbeats: the one request with which members join, stay and leave, and its response.


@dataclass(slots=True)
class MemberHeartbeat[AnyMember: AssignedMember[Any], AnyUnit: tuple[Any, ...]](ABC):
    """The heartbeat fields common to all kinds of member. None means unchanged."""

    member_id: str
    epoch: int
    """The member's, or `JOIN_EPOCH`, `LEAVE_EPOCH` or `STATIC_LEAVE_EPOCH`."""
    _: KW_ONLY
    instance_id: str | None = None
    rack: str | None = None
    rebalance_ms: int = -1
    owned: frozenset[AnyUnit] | None = None
    """The partitions that the member has now."""
    client_id: str = ""
    client_host: str = ""

    @property
    @abstractmethod
    def full(self) -> bool:
        """Whether all fields are present. The member may then have missed a response, and gets a full one."""

    @property
    @abstractmethod
    def nbytes(self) -> int:
        """How many characters of it the coordinator has to keep."""

    @abstractmethod
    def _apply_subscription(self, member: AnyMember) -> None:
        """Copy the fields that are specific to the kind of group into the member's entry."""

    def apply_to(self, member: AnyMember) -> None:
        """Copy the heartbeat's fields into the member's entry."""
        member.client_id, member.client_host = self.client_id, self.client_host
        member.rack = self.rack if self.rack is not None else member.rack
        member.rebalance_ms = self.rebalance_ms if self.rebalance_ms >= 0 else member.rebalance_ms
        self._apply_subscription(member)


class MembershipResult[AnyUnit: tuple[Any, ...]](NamedTuple):
    member_id: str
    epoch: int
    assigned: tuple[AnyUnit, ...] | None = None
    """The member's assignment; None if unchanged."""


def check_names(request: MemberHeartbeat[Any, Any]) -> None:
    """Validate the member's IDs and epoch. :raises GroupError: the request is invalid; the message gives the reason."""
    for name, value in (("MemberId", request.member_id), ("InstanceId", request.instance_id), ("RackId", request.rack)):
        if value is not None and not value.strip():
            raise GroupError(errors.INVALID_REQUEST, f"{name} can't be empty.")
    if request.epoch < STATIC_LEAVE_EPOCH:
        raise GroupError(errors.INVALID_REQUEST, f"MemberEpoch is {request.epoch}; it must be -2 or more.")
    if request.epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        raise GroupError(errors.INVALID_REQUEST, "MemberEpoch -2 is for static members; InstanceId is missing.")


def is_leaving(request: MemberHeartbeat[Any, Any]) -> bool:
    """Whether the member leaves with this heartbeat, permanently or temporarily."""
    return request.epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH)


class ConsumedTopic(NamedTuple):
    """A topic as groups see it: what assignments depend on."""

    topic_id: bytes
    partitions: int
    retries: RetryOwner | None = None


def hash_topics(names: Iterable[str], find: Callable[[str], ConsumedTopic | None]) -> int:
    """A 64-bit hash of those topics that exist; 0 if none does.
    It is stored in the log, so it must be the same on all nodes."""
    digest, found = blake2b(digest_size=8), False
    for name in sorted(names):
        topic = find(name)
        if topic is not None:
            digest.update(topic.topic_id + topic.partitions.to_bytes(4, "big"))
            if topic.retries is not None:
                digest.update(",".join(topic.retries.topics).encode())
            found = True
    return int.from_bytes(digest.digest(), "big", signed=True) if found else 0
