"""AssignedRoster: the members of a group whose coordinator assigns, and who has which place."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Generic, TypeVar

from nebula.cluster.groups.assigned.member import AnyPlace, AssignedMember, ReconciliationState

AnyMember = TypeVar("AnyMember", bound=AssignedMember)  # type: ignore[type-arg]


class AssignedRoster(ABC, Generic[AnyMember, AnyPlace]):
    """Members by id. What a member has to give up is still its own."""

    def __init__(self) -> None:
        self.members: dict[str, AnyMember] = {}
        self._static: dict[str, str] = {}
        """Member ids by instance id."""

    def __len__(self) -> int:
        return len(self.members)

    def __iter__(self) -> Iterator[AnyMember]:
        return iter(self.members.values())

    def get(self, member_id: str) -> AnyMember | None:
        return self.members.get(member_id)

    def of_instance(self, instance_id: str | None) -> AnyMember | None:
        """The static member with this instance id."""
        return self.members.get(self._static.get(instance_id, "")) if instance_id is not None else None

    def add(self, member: AnyMember) -> None:
        """Add a member, or take note of its instance id and places, which were read from the log."""
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self._static[member.instance_id] = member.member_id
        self._take(member, member.held())

    def remove(self, member: AnyMember) -> None:
        """Remove a member. Others may have its places now."""
        del self.members[member.member_id]
        if member.instance_id is not None and self._static.get(member.instance_id) == member.member_id:
            del self._static[member.instance_id]
        self._release(member, member.held())

    def rename(self, member: AnyMember, member_id: str) -> None:
        """Give a static member a new id. It keeps its places."""
        self.remove(member)
        member.member_id = member_id
        self.add(member)

    def free_revoked(self, member: AnyMember) -> None:
        """Others may have what the member had to give up."""
        self._release(member, member.revoking)
        member.revoking = {}

    def lead(self, member: AnyMember, epoch: int, goal: frozenset[AnyPlace], owned: frozenset[AnyPlace] | None) -> bool:
        """Lead a member one step towards its goal (`reconcile`). Returns whether anything about it has changed."""
        before = member.held()
        if not reconcile(member, epoch, goal, owned, partial(self.free, member)):
            return False
        after = member.held()
        self._release(member, before - after)
        self._take(member, after)
        return True

    @abstractmethod
    def free(self, member: AnyMember, place: AnyPlace) -> bool:
        """May the member have this place, as far as others have it?"""

    @abstractmethod
    def _take(self, member: AnyMember, places: Iterable[AnyPlace]) -> None:
        """The member has these places now. It may have had some of them before."""

    @abstractmethod
    def _release(self, member: AnyMember, places: Iterable[AnyPlace]) -> None:
        """The member does not have these places any more."""


# Reconciliation: the next step of a member from what it has to what it shall have.


def reconcile(
    member: AssignedMember[AnyPlace],
    epoch: int,
    goal: AbstractSet[AnyPlace],
    owned: AbstractSet[AnyPlace] | None,
    free: Callable[[AnyPlace], bool],
) -> bool:
    """Lead a member one step on. Returns whether anything about it has changed.

    :param epoch: the one that `goal` was computed for.
    :param owned: the places that the member has by its own account; None if it did not say.
    :param free: says whether the member may have a place now.
    """
    if member.state is ReconciliationState.STABLE and member.epoch == epoch and member.assigned.keys() <= goal:
        return False
    before = member.epoch, member.state, member.assigned, member.revoking
    given_up = {place: since for place, since in member.assigned.items() if place not in goal}
    revoking = {
        place: since for place, since in (member.revoking | given_up).items() if owned is None or place in owned
    }
    member.assigned = {place: since for place, since in member.assigned.items() if place in goal}
    member.revoking = revoking
    if revoking:
        member.state = ReconciliationState.UNREVOKED
    else:
        wanted = sorted(goal - member.assigned.keys())
        released = [place for place in wanted if free(place)]
        member.assigned |= dict.fromkeys(released, epoch)
        waits = len(released) < len(wanted)
        member.state = ReconciliationState.UNRELEASED if waits else ReconciliationState.STABLE
        member.reach(epoch)
    return before != (member.epoch, member.state, member.assigned, member.revoking)
