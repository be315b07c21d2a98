"""A member of a classic group, with its requests and responses."""

import re
import struct
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from nebula.cluster.groups.group_error import GroupError, GroupReply

LIVENESS_CHECK_S = 1.0
"""Seconds between connection checks of a member whose request has waited for longer than its session timeout."""
_RANDOM_TAIL = re.compile(r"(?<=-[0-9a-f]{6})[0-9a-f]{26}$")


def short_name(member_id: str) -> str:
    """Shorten a member ID for a message. Six of the 32 random digits at its end are enough to find the member."""
    return _RANDOM_TAIL.sub("", member_id)


Protocols = tuple[tuple[str, bytes], ...]
"""The name and the metadata of each protocol, in the member's order of preference."""


def _size(instance_id: str | None, client_id: str, protocols: Protocols) -> int:
    ids = len(instance_id or "") + 2 * len(client_id)  # a member's own id begins with one of the two
    return ids + sum(len(name) + len(metadata) for name, metadata in protocols)


class MemberConnection(Protocol):
    """The client connection of a member."""

    @property
    def open(self) -> bool:
        """Whether the connection is still open."""


class JoinRequest(NamedTuple):
    """A JoinGroup request."""

    member_id: str
    instance_id: str | None
    """The configured id of a static member (KIP-345)."""
    client_id: str
    client_host: str
    session_ms: int
    rebalance_ms: int
    protocol_type: str
    protocols: Protocols
    require_id: bool
    """Whether the client understands MEMBER_ID_REQUIRED (KIP-394)."""
    reason: str = ""
    """Why the client joins, in its own words (KIP-800).
    The text may be of any length, so it is cut wherever it is kept."""
    can_skip: bool = False
    """Whether the client supports `skip_assignment` (KIP-814),
    so that a returning static leader can be named as the leader."""
    line: MemberConnection | None = None
    """The connection on which the request arrived."""

    @property
    def nbytes(self) -> int:
        """The bytes of the request that the coordinator has to keep."""
        return _size(self.instance_id, self.client_id, self.protocols)


class JoinResult(NamedTuple):
    """The response to JoinGroup. Only the leader gets the `members` (id, instance id, metadata)."""

    member_id: str
    generation: int
    protocol_type: str
    protocol: str | None
    leader: str = ""
    members: tuple[tuple[str, str | None, bytes], ...] = ()
    skip_assignment: bool = False


class SyncResult(NamedTuple):
    """The response to SyncGroup."""

    protocol_type: str
    protocol: str | None
    assignment: bytes


@dataclass(slots=True)
class GroupMember:
    """The coordinator's state for one member of a classic group."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    session_ms: int
    rebalance_ms: int
    protocols: Protocols
    assignment: bytes = b""
    heard_at: float = 0.0
    """The time of the member's last request other than a commit, in seconds."""
    committed_at: float = 0.0
    """The time of the member's last commit, which renews its session too."""
    commit_line: MemberConnection | None = None
    """The connection of that commit."""
    on_joined: GroupReply[JoinResult] | None = None
    """Sends the JoinGroup response; set only while the member waits for it."""
    on_synced: GroupReply[SyncResult] | None = None
    """Sends the SyncGroup response; set only while the member waits for it."""
    synced: bool = True
    """Whether the member has requested its assignment in this generation."""
    line: MemberConnection | None = None
    """The connection of the member's latest request; None if it has sent none since this node became
    the coordinator."""

    @property
    def nbytes(self) -> int:
        """The member's memory use, counted like `JoinRequest.nbytes`."""
        return _size(self.instance_id, self.client_id, self.protocols)

    @property
    def waiting(self) -> bool:
        return self.on_joined is not None or self.on_synced is not None

    @property
    def expires_at(self) -> float:
        return max(self.heard_at, self.committed_at) + self.session_ms / 1000

    @property
    def gone(self) -> bool:
        """Whether the connection of the member's latest request has closed, so that no response can reach it."""
        return self.line is not None and not self.line.open

    def is_expired(self, now: float) -> bool:
        """Whether the session has expired. It does not expire while a connected member waits for a response."""
        return self.expires_at <= now and (self.gone or not self.waiting)

    def next_check_at(self, now: float) -> float:
        """The time of the member's next liveness check."""
        return self.expires_at if self.expires_at > now else now + LIVENESS_CHECK_S

    def answered(self, now: float) -> None:
        """Restart the session when a waiting member gets its response, if it is still connected."""
        if not self.gone:
            self.heard_at = max(self.heard_at, now)

    def metadata(self, protocol: str | None) -> bytes:
        """The member's subscription under `protocol`."""
        return next((metadata for name, metadata in self.protocols if name == protocol), b"")

    def answer_join(self, joined: JoinResult | GroupError) -> None:
        """Respond to the member's pending JoinGroup, if there is one."""
        reply, self.on_joined = self.on_joined, None
        if reply is not None:
            reply(joined)

    def answer_sync(self, synced: SyncResult | GroupError) -> None:
        """Respond to the member's pending SyncGroup, if there is one."""
        reply, self.on_synced = self.on_synced, None
        if reply is not None:
            reply(synced)

    def refuse(self, code: int) -> None:
        """Fail the member's pending JoinGroup or SyncGroup request."""
        if self.waiting:
            self.answer_join(GroupError(code, member_id=self.member_id))
            self.answer_sync(GroupError(code))


# Decodes the consumer protocol's embedded messages: the topics of a subscription, and the partitions of an assignment.
#
# This is only for groups of type ``consumer``. Other groups have metadata of their own: Connect and Schema Registry do.

CONSUMER = "consumer"
_HEAD = struct.Struct(">hi")
"""Version and number of topics. Every version begins with them."""
_LENGTH = struct.Struct(">h")
_SIZE = struct.Struct(">i")


def topics_of(subscription: bytes) -> frozenset[str] | None:
    """The topics that a member subscribes to; None if the bytes are no subscription of the consumer protocol."""
    try:
        version, count = _HEAD.unpack_from(subscription)
        if version < 0 or not 0 <= count <= len(subscription) // _LENGTH.size:
            return None
        at, topics = _HEAD.size, []
        for _ in range(count):
            length = _LENGTH.unpack_from(subscription, at)[0]
            name = subscription[at + _LENGTH.size : at + _LENGTH.size + length]
            if length < 0 or len(name) != length:
                return None
            topics.append(name.decode())
            at += _LENGTH.size + length
    except struct.error, UnicodeDecodeError:
        return None
    return frozenset(topics)


def reads_of(assignment: bytes) -> dict[str, list[int]] | None:
    """The partitions that a member reads, by topic; None if the bytes are no assignment of the consumer protocol."""
    try:
        version, count = _HEAD.unpack_from(assignment)
        if version < 0 or not 0 <= count <= len(assignment) // _LENGTH.size:
            return None
        at, found = _HEAD.size, {}
        for _ in range(count):
            length = _LENGTH.unpack_from(assignment, at)[0]
            name = assignment[at + _LENGTH.size : at + _LENGTH.size + length].decode()
            at += _LENGTH.size + length
            size = _SIZE.unpack_from(assignment, at)[0]
            if length < 0 or not 0 <= size <= len(assignment) // _SIZE.size:
                return None
            found[name] = list(struct.unpack_from(f">{size}i", assignment, at + _SIZE.size))
            at += _SIZE.size * (1 + size)
    except struct.error, UnicodeDecodeError:
        return None
    return found
