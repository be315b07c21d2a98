"""Roster: the members of a classic group, and the protocols that they support."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from nebula.cluster.groups.classic.member import (
    GroupMember,
    JoinRequest,
    Protocols,
)
from nebula.cluster.groups.group_error import GroupError
from nebula.wire import errors

MEMBER_BYTES = 900
"""Bytes of memory that a member takes beside its own data and its assignment, as measured."""


class Roster:
    """The members of a group, their ids, and the protocols that all of them support.

    The roster counts the supporters of each protocol, so a join costs the same in a group of 2 and of 2,000.
    """

    def __init__(self, account_memory: Callable[[int, str], None] = lambda _bytes, _host: None) -> None:
        """`account_memory` is called with the number of bytes by which the members' memory grows or shrinks,
        and with the client's address."""
        self._account_memory = account_memory
        self.members: dict[str, GroupMember] = {}
        self.pending: dict[str, float] = {}
        """The expiry time of each member ID that was issued and is not used yet (KIP-394)."""
        self._static: dict[str, str] = {}
        self._supporters: Counter[str] = Counter()
        """The number of members that support each protocol."""
        self.nbytes = 0
        """The size of all members' metadata, in bytes."""

    def __len__(self) -> int:
        return len(self.members)

    def __iter__(self) -> Iterator[GroupMember]:
        return iter(self.members.values())

    # ── finding ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, member_id: str, instance_id: str | None) -> GroupMember:
        """Find a member. :raises GroupError: it is unknown, or fenced by another process with the same instance id."""
        if instance_id is not None:
            known = self._static.get(instance_id)
            if known is None:
                raise GroupError(errors.UNKNOWN_MEMBER_ID)
            if known != member_id:
                raise GroupError(errors.FENCED_INSTANCE_ID)
        member = self.members.get(member_id)
        if member is None:
            raise GroupError(errors.UNKNOWN_MEMBER_ID)
        return member

    def of_instance(self, instance_id: str | None) -> GroupMember | None:
        return self.members.get(self._static.get(instance_id, "")) if instance_id is not None else None

    def same(self, member: GroupMember) -> bool:
        """Whether `member` still holds its member ID."""
        return self.members.get(member.member_id) is member

    # ── changing ────────────────────────────────────────────────────────────────────────────────────────────────────

    def add(self, member: GroupMember) -> None:
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self._static[member.instance_id] = member.member_id
        self.nbytes += member.nbytes
        self._account_memory(MEMBER_BYTES + member.nbytes + len(member.assignment), member.client_host)
        self._count(member.protocols, 1)

    def remove(self, member: GroupMember) -> None:
        del self.members[member.member_id]
        if member.instance_id is not None:
            self._static.pop(member.instance_id, None)
        self.nbytes -= member.nbytes
        self._account_memory(-(MEMBER_BYTES + member.nbytes + len(member.assignment)), member.client_host)
        self._count(member.protocols, -1)

    def assign(self, assignments: Mapping[str, bytes]) -> None:
        """Set the members' assignments, which are given by member ID."""
        for member in self:
            before, member.assignment = len(member.assignment), assignments.get(member.member_id, b"")
            self._account_memory(len(member.assignment) - before, member.client_host)

    def update(self, member: GroupMember, request: JoinRequest) -> None:
        """Update a member from its new JoinGroup request."""
        before = member.nbytes
        self._account_memory(-(MEMBER_BYTES + before + len(member.assignment)), member.client_host)
        self._count(member.protocols, -1)
        member.client_id, member.client_host = request.client_id, request.client_host
        member.session_ms, member.rebalance_ms = request.session_ms, request.rebalance_ms
        member.protocols = request.protocols
        member.line = request.line
        self._count(member.protocols, 1)
        self.nbytes += member.nbytes - before
        self._account_memory(MEMBER_BYTES + member.nbytes + len(member.assignment), member.client_host)

    def rename(self, member: GroupMember, member_id: str) -> None:
        """Give a static member a new id. It keeps its place in the order of members."""
        old = member.member_id
        self.members = {member_id if key == old else key: value for key, value in self.members.items()}
        member.member_id = member_id
        self._static[str(member.instance_id)] = member_id

    def clear(self) -> None:
        for member in list(self):
            self.remove(member)

    def _count(self, protocols: Protocols, step: int) -> None:
        for name in {name for name, _ in protocols}:
            self._supporters[name] += step
            if not self._supporters[name]:
                del self._supporters[name]

    # ── protocols ───────────────────────────────────────────────────────────────────────────────────────────────────

    def agrees(self, request: JoinRequest, requester: GroupMember | None = None) -> bool:
        """Whether all members would still have a protocol in common if this request were accepted."""
        own = {name for name, _ in requester.protocols} if requester is not None else set()
        others = len(self.members) - (requester is not None)
        return any(self._supporters[name] - (name in own) == others for name, _ in request.protocols)

    def vote(self) -> str:
        """The protocol that most members prefer, among those that all support. Never called without members."""
        common = {name for name, count in self._supporters.items() if count == len(self.members)}
        votes = Counter(next(name for name, _ in member.protocols if name in common) for member in self)
        return max(sorted(votes), key=votes.__getitem__)
