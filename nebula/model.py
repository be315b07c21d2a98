"""The few types that every package shares: positions, names, and the root of the error tree."""

from __future__ import annotations

from typing import NamedTuple

NodeName = str
GroupID = int
Term = int
Offset = int
Buffer = bytes | bytearray | memoryview
TERMS = range(1 << 31)
"""A batch's header has 32 bits for the term. A group that accepted a larger one could not write any more."""
OFFSETS = range(1 << 62)
"""A log that began at a larger one could soon not count on."""


class Position(NamedTuple):
    """A place in a log between two entries (position rule 1). Compared by term, then offset: Raft's "more up to date" (§5.4.1)."""

    term: Term
    """Term of the last entry before this place; 0 at the start of an empty log."""

    offset: Offset
    """End offset: the first offset that is not yet there. A term marker moves the term and not the offset."""

    def __str__(self) -> str:
        return f"{self.offset}@{self.term}"


START = Position(0, 0)


class Voter(NamedTuple):
    """A member of a Raft group: a name and the incarnation of its disk (durability rule 5)."""

    node: NodeName
    incarnation: str


GroupMembers = tuple[Position, tuple[Voter, ...], tuple[Voter, ...]]
"""A Raft group's membership from a log position on: the position, the voters and the learners."""


class TopicPartition(NamedTuple):
    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


class NebulaError(Exception):
    """Root of all errors that Nebula raises on purpose. `code` is stable and documented."""

    code = "NEB-0000"


class InvariantBroken(NebulaError):
    """A check inside Nebula failed. It stops the partition concerned, loudly; it is never an error reply."""

    code = "NEB-0001"


class InvalidBatch(NebulaError):
    """A record batch is not valid."""

    code = "NEB-1001"


class DecodeError(NebulaError):
    """Bytes from the network or a file cannot be decoded."""

    code = "NEB-1002"


class NotLeading(NebulaError):
    """This replica does not lead the group (any more); the client asks again elsewhere."""

    code = "NEB-2107"


class DiskFailed(NebulaError):
    """A write or an fsync failed: this log directory is dead until restart (durability rule 3)."""

    code = "NEB-1301"


class DiskFull(NebulaError):
    """The disk is full, and no log of this node accepts writes until space is free. Clients retry."""

    code = "NEB-1306"


class StartRefused(NebulaError):
    """The node cannot start; the message names the cause and the way out. Nothing was changed."""

    code = "NEB-1200"
