"""The types that every package shares: positions, names, and the base class of all errors."""

import re
from typing import NamedTuple

NodeName = str
GroupID = int
Term = int
Offset = int
Buffer = bytes | bytearray | memoryview
TERMS = range(1 << 31)
"""The valid terms. A batch header stores the term as an int32, so a group with a larger one could no longer write."""
OFFSETS = range(1 << 62)
"""The valid offsets. The bound leaves space below the int64 maximum for a log to grow."""
MAX_TOPIC_NAME = 249
"""Kafka's limit: name, dash and partition number must fit into a directory name of 255 bytes."""
TOPIC_NAME = re.compile(rf"[A-Za-z0-9._-]{{1,{MAX_TOPIC_NAME}}}")
"""The characters and length of a topic's name, or of a prefix of one."""
RESERVED_TOPIC_NAMES = ".", ".."
TIME_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
"""The units with which users write durations, as in 90m, in milliseconds."""


class Position(NamedTuple):
    """A point in a log between two entries (position rule 1).
    Compared by term, then offset: Raft's "more up to date" (§5.4.1)."""

    term: Term
    """Term of the last entry before this position; 0 at the start of an empty log."""

    offset: Offset
    """The offset of the next record. A term marker advances the term but not the offset."""

    def __str__(self) -> str:
        return f"{self.offset}@{self.term}"


START = Position(0, 0)


class NodeRun(NamedTuple):
    """A node between a start and the next stop."""

    node: NodeName
    run: str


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
    """An internal check failed.
    This stops the affected partition and is logged; it is never sent as an error response."""

    code = "NEB-0001"


class InvalidBatch(NebulaError):
    """A record batch is not valid."""

    code = "NEB-1001"


class DecodeError(NebulaError):
    """Bytes from the network or a file cannot be decoded."""

    code = "NEB-1002"


class NotLeading(NebulaError):
    """This replica is not the group's leader. The client retries at another node."""

    code = "NEB-2107"


class DiskFailed(NebulaError):
    """A write or an fsync failed. The log directory is unusable until the node restarts (durability rule 3)."""

    code = "NEB-1301"


class DiskFull(NebulaError):
    """The disk of this node is full, or no majority of a group has disk space. Clients retry."""

    code = "NEB-1306"


class StartRefused(NebulaError):
    """The node cannot start, and has changed nothing. The message names the cause and the remedy."""

    code = "NEB-1200"
    exit_status = 1


class AddressUnavailable(StartRefused):
    """The node cannot start yet, because the machine does not have the address on which it is to listen."""

    code = "NEB-1213"
    exit_status = 75
    """EX_TEMPFAIL of sysexits.h."""
