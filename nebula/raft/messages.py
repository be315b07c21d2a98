"""The messages between Raft nodes. Every message carries its sender's term, and is never modified.

The frequent ones are not `frozen`, because Python takes three times as long to create a frozen object.
"""

from dataclasses import dataclass

from nebula.model import Offset, Position, Term, Voter
from nebula.records.entries import Run, StartRecord

NO_POSITION = Position(-1, -1)
"""Stands in a rejection that is about the sender's term, not about an append."""


@dataclass(frozen=True, slots=True)
class Ballot:
    """The term, and the voter that got this node's vote in it. It must be on disk before a promise leaves."""

    term: Term
    voted_for: Voter | None


@dataclass(frozen=True, slots=True)
class PreVote:
    """Asks whether the receiver would grant its vote in `term`.
    The request changes no state anywhere (dissertation §9.6)."""

    term: Term
    last: Position


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    term: Term
    granted: bool
    if_unanimous: bool = False
    """See `VoteReply`."""


@dataclass(frozen=True, slots=True)
class Vote:
    """RequestVote (§5.2)."""

    term: Term
    last: Position


@dataclass(frozen=True, slots=True)
class VoteReply:
    term: Term
    granted: bool
    if_unanimous: bool = False
    """The sender may have forgotten an acknowledgement, so its vote counts only if all voters grant theirs
    (durability rule 13)."""


@dataclass(slots=True)
class Append:
    """AppendEntries (§5.3): `run` continues at `prev`."""

    term: Term
    prev: Position
    run: Run
    commit: Position
    round: int


@dataclass(slots=True)
class AppendReply:
    """The sender has everything up to `match` on its disk."""

    term: Term
    match: Position
    round: int


@dataclass(frozen=True, slots=True)
class AppendReject:
    """The sender's log lacks `prev`; the two logs may agree up to `last_common`.

    If the two are equal, the sender does have that position, and the run behind it arrived corrupt.
    """

    term: Term
    last_common: Position
    round: int
    prev: Position = NO_POSITION
    """The `prev` of the append that is rejected."""


@dataclass(slots=True)
class Heartbeat:
    term: Term
    commit: Position
    round: int
    start: Offset = 0
    """Where the sender's log begins for consumers. The receiver may delete everything before it too."""
    settled: Offset = 0
    """Every replica is known to have compacted all before this."""


@dataclass(slots=True)
class HeartbeatReply:
    term: Term
    match: Position
    round: int
    start: Offset = 0
    """Where the sender's log durably begins for consumers."""
    compacted: Offset = 0
    """How far the sender's log is compacted."""


@dataclass(frozen=True, slots=True)
class Install:
    """The receiver's log ends before the leader's begins: start over from this record (§7)."""

    term: Term
    start: StartRecord


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """Campaign at once: leadership is handed to you (dissertation §3.10)."""

    term: Term


RaftMessage = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | AppendReject
    | Heartbeat
    | HeartbeatReply
    | Install
    | TimeoutNow
)
REPLICATION = frozenset((Append, AppendReply, Heartbeat, HeartbeatReply))
"""The messages of a group in which all is well. Handling them needs no timer."""
