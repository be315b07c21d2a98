"""The calls between the replicas of Raft groups, beside Raft's own messages."""

from collections.abc import Sequence

from nebula.broker.calls.declaration import CALL_NUMBER, ReceiverChecks, peer_call
from nebula.broker.calls.json_types import CheckedOffset, CheckedTerm
from nebula.model import GroupID, Offset, Term, Voter

SleepQuestion = tuple[GroupID, CheckedTerm, tuple[CheckedTerm, CheckedOffset], CheckedOffset]
"""A leader's view of a group: its ID, term, end, and desired log start."""
SteadyRow = tuple[GroupID, CheckedTerm, CheckedTerm, CheckedOffset, CheckedOffset, CheckedOffset]
"""A leader's state for one follower: group, term, the commit's term and offset, log start,
and how far all replicas are compacted."""
SteadyReply = tuple[list[GroupID], list[tuple[GroupID, Term, Offset]]]
"""The refused groups, and group, term and compaction progress of the accepted ones that are compacted."""
GroupTerm = tuple[GroupID, CheckedTerm]
ROW_TERM = ReceiverChecks("each row's term")


@peer_call("rest", ROW_TERM)
def propose_dormancy(leader: Voter, rows: Sequence[SleepQuestion], /) -> list[GroupID]:
    """Make idle followers dormant. Returns the groups that the receiver sees in another state."""


@peer_call("gave_up", CALL_NUMBER)
def report_broken_replica(sender: Voter, group: GroupID, /) -> None:
    """Report that the caller's replica is broken, although its node runs."""


@peer_call("steady", ROW_TERM)
def announce_steady(leader: Voter, rows: Sequence[SteadyRow], /) -> SteadyReply:
    """Make followers steady, and give them the commit and the log start."""


@peer_call("resigned", ROW_TERM)
def announce_resignations(leader: Voter, rows: Sequence[GroupTerm], /) -> None:
    """Report that the caller no longer leads these groups."""


@peer_call("follows", ROW_TERM)
def confirm_leaderships(rows: Sequence[GroupTerm], is_awake: bool, /) -> list[GroupTerm]:
    """Returns the groups that the receiver does not lead in these terms. It announces the others to an awake caller."""
