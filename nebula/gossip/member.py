"""Members, claims about them, and the precedence of claims.

Of two claims about one name, the one with the higher (number, rank) wins. Every member applies this rule independently
of arrival order, so all converge.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from nebula.model import DecodeError, NodeName
from nebula.ports import HostPort

Scalar = str | int | float | bool | None

MAX_NAME = 64
"""The maximum length in bytes of a member's name, disk ID or cluster name."""
MAX_HOST = 128
"""The maximum length in bytes of a host.

Every datagram carries it, so a longer host name needs a shorter alias in DNS.
"""
MAX_VERSION = 32
MAX_META = 200
"""The maximum size of encoded metadata.
With the limits above, a ping can hold a claim about its sender and one about its target."""
MAX_NUMBER = 1 << 62
UNSPECIFIED = ("", "0.0.0.0", "::")
"""Hosts that mean "wherever this datagram came from"."""


class Status(StrEnum):
    """A member's status. Of two claims with the same number, the status listed later here wins."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"


RANKS = {status: rank for rank, status in enumerate(Status)}
STATUSES = tuple(Status)


@dataclass(frozen=True, slots=True)
class Member:
    """A member's description of itself."""

    name: NodeName
    incarnation_id: str
    """The ID of the member's disk, not of its process: to Raft, a node that lost its disk is another voter."""
    host: str
    port: int
    """The gossip port; the node's other ports follow from it."""
    version: str = ""
    meta: Mapping[str, Scalar] = field(default_factory=dict, hash=False)
    """Small hints, such as which node leads the controller."""

    @property
    def address(self) -> HostPort:
        return self.host, self.port


class MemberState(NamedTuple):
    """The local view of a member."""

    member: Member
    status: Status
    number: int
    """SWIM's incarnation number. Only the member itself raises it."""


@dataclass(frozen=True, slots=True)
class Claim:
    """One member's statement about another member, or about itself."""

    member: Member
    status: Status
    number: int
    by: NodeName = ""
    """The member that has raised a suspicion. Independent suspicions confirm each other."""

    @property
    def weight(self) -> tuple[int, int]:
        return self.number, RANKS[self.status]


def encode_meta(meta: Mapping[str, Scalar]) -> bytes:
    """Encode a member's metadata as JSON. :raises ValueError: it is nested, or larger than `MAX_META` bytes."""
    if not _is_flat(meta):
        raise ValueError("gossip meta must map strings to strings, numbers, booleans or None")
    encoded = json.dumps(dict(meta), separators=(",", ":"), sort_keys=True, allow_nan=False).encode()
    if len(encoded) > MAX_META:
        raise ValueError(f"gossip meta of {len(encoded)} bytes; at most {MAX_META} fit")
    return encoded


def decode_meta(encoded: bytes) -> dict[str, Scalar]:
    """Decode a member's metadata, which is untrusted input. :raises DecodeError: it is not valid."""
    try:
        meta = json.loads(encoded)
        encode_meta(meta)
    except (ValueError, RecursionError, TypeError) as error:
        raise DecodeError("gossip: meta is not a small flat object") from error
    return dict(meta)


def _is_flat(meta: object) -> bool:
    return isinstance(meta, Mapping) and all(
        isinstance(key, str) and (value is None or isinstance(value, str | int | float)) for key, value in meta.items()
    )


def check_member(member: Member) -> None:
    """Check a member's fields before it gets into a table.

    :raises ValueError: a field is wrong; the text says which.
    """
    check_text("name", member.name, MAX_NAME)
    check_text("incarnation", member.incarnation_id, MAX_NAME, may_be_empty=True)
    check_text("host", member.host, MAX_HOST, may_be_empty=True)
    check_text("version", member.version, MAX_VERSION, may_be_empty=True)
    if not 0 < member.port < 65536:
        raise ValueError(f"gossip port {member.port}")


def check_text(what: str, text: str, max_bytes: int, may_be_empty: bool = False) -> None:
    """Check a text that will be logged, shown and resolved: it must be printable, without spaces, and bounded.

    :raises ValueError: it is not.
    """
    if not text and may_be_empty:
        return
    if not text or len(text.encode(errors="replace")) > max_bytes or not text.isprintable() or " " in text:
        raise ValueError(f"gossip {what} {text[:80]!r} must be printable, without spaces, of 1 to {max_bytes} bytes")
