"""Offloaded replication: within one term, the shell's fast path appends, replicates and commits without calling Raft.

`may_offload` says when the fast path may take over. `take_pending` hands it the entries that a leader has just
accepted. `apply_progress` is the only way in which the fast path's work enters Raft's state.
It believes nothing that it can check:

1. Entries continue the log in the current term. Nothing was pending before them, and the ballot is on disk.
2. A follower appends only behind what it has verified with its leader.
   A leader streams only to peers that were sent everything before.
3. Neither this disk nor a peer has more than the log.
4. A leader's commit is counted again from the acknowledgements, and the reported one must not exceed it.

What remains to be trusted is that a reported sync or acknowledgement has happened, as for `persisted` and `step`.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple, cast

from nebula.model import InvariantBroken, Offset, Position, Voter
from nebula.raft.interface import RaftInputs
from nebula.raft.invariants import check_state
from nebula.raft.leader import Leader
from nebula.raft.node import RaftNode
from nebula.raft.runs import entries_of
from nebula.records.entries import Entry, Run


class OffloadedProgress(NamedTuple):
    """The work of the fast path since its last report.
    Offsets are positions in the current term; -1 lies before that term."""

    end: Offset
    """Where the written log ends."""
    nbytes: int
    """The size of the entries that were written."""
    persisted: Offset
    commit: Offset
    sent_to: Collection[Voter] = ()
    """The peers to which a leader has sent all of these entries."""
    replies: Sequence[tuple[Voter, Offset, int]] = ()
    """Each peer's latest acknowledgement: how far it has the log on disk, and its heartbeat round."""
    unwritten: Run | None = None
    """Batches after `end` that a leader has sent too, but could not write. They become pending entries."""


def may_offload(node: RaftInputs) -> bool:
    """Whether the group only replicates: no write, election, repair or change of members is in progress."""
    raft = cast(RaftNode, node)
    term, tail = raft.term, raft.tail
    if raft.quarantine is not None or not tail.idle or not raft.is_settled(term) or tail.base.term != term:
        return False
    if raft.lead is not None:
        return (
            raft.lead.target is None and raft.serving and raft.members.since <= raft.commit and raft.me in raft.voters
        )
    following = raft.following
    return following is not None and following.leader is not None and following.verified == tail.base


def take_pending(node: RaftInputs) -> list[Entry]:
    """Remove a leader's pending entries from its log. The next progress has to report them, before any other input."""
    raft = cast(RaftNode, node)
    cut, entries = raft.tail.take(write=False)[0], raft.tail.entries
    if raft.lead is None or cut is not None or any(entry.changes_members for entry in entries):
        raise InvariantBroken(f"group {raft.group}: more is pending than a leader's batches")
    raft.lead.withdraw(raft.tail.base)
    raft.tail.truncate(raft.tail.base)
    return entries


def apply_progress(node: RaftInputs, progress: OffloadedProgress) -> None:
    """Check the fast path's progress and apply it.

    :raises InvariantBroken: it breaks a rule; Raft's state is then unusable.
    """
    raft = cast(RaftNode, node)
    term = raft.term
    end = Position(term, progress.end)
    _require(raft.is_settled(term) and raft.tail.base.term == term, raft, "the term has changed", progress)
    is_continued = end > raft.tail.base and raft.tail.idle if progress.nbytes else end == raft.tail.base
    _require(is_continued, raft, "the entries do not continue the log", progress)
    _require(progress.persisted <= progress.end, raft, "more is synced than written", progress)
    if progress.persisted >= 0:
        raft.persisted_end = max(raft.persisted_end, Position(term, progress.persisted))
    if raft.lead is not None:
        _lead(raft, raft.lead, end, progress)
    else:
        _follow(raft, end, progress)
    _require(progress.commit <= raft.commit.offset, raft, "the commit has no majority", progress)
    check_state(raft)


def _lead(raft: RaftNode, lead: Leader, end: Position, progress: OffloadedProgress) -> None:
    if progress.nbytes:
        _sent(raft, lead, raft.tail.base, end, progress.nbytes, progress)
        raft.tail.wrote(end)
        lead.track_uncommitted(end, progress.nbytes)
    for voter, match, heartbeat_round in progress.replies:
        _require(voter in progress.sent_to and match <= end.offset, raft, "a peer has what it was not sent", progress)
        peer = lead.peers[voter]
        peer.heard = raft.now
        peer.round = max(peer.round, heartbeat_round)
        peer.acknowledged(Position(end.term, match), raft.now)
    lead.count()
    if progress.unwritten is not None:
        _sent(raft, lead, end, progress.unwritten.end, progress.unwritten.size, progress)
        for entry in entries_of(progress.unwritten, end):
            lead.append_run(raft.end(), entry)


def _sent(
    raft: RaftNode, lead: Leader, start: Position, end: Position, nbytes: int, progress: OffloadedProgress
) -> None:
    for voter in progress.sent_to:
        peer = lead.peers[voter]
        _require(not peer.probing and peer.next == start, raft, "a peer was sent entries after a gap", progress)
        peer.sent(end, nbytes, raft.now)


def _follow(raft: RaftNode, end: Position, progress: OffloadedProgress) -> None:
    following = raft.following
    if following is None or following.leader is None or following.verified != raft.tail.base:
        raise _broken(raft, "the log is not known to equal the leader's", progress)
    if progress.nbytes:
        raft.tail.wrote(end)
        following.verified = end
        raft.elector.heard()
    if progress.commit > 0 and Position(end.term, progress.commit) > raft.commit:
        raft.set_commit(Position(end.term, progress.commit))


def _require(holds: bool, raft: RaftNode, what: str, progress: OffloadedProgress) -> None:
    if not holds:
        raise _broken(raft, what, progress)


def _broken(raft: RaftNode, what: str, progress: OffloadedProgress) -> InvariantBroken:
    return InvariantBroken(f"group {raft.group}: {what}: the fast path reports {progress._replace(unwritten=None)}")
