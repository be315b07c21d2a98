"""Follower: what a follower knows of its leader. Exists only while it follows one term's leader, or waits for it.

It acknowledges `min(on disk, verified with this leader)`. What it wrote for an earlier leader may contradict this one,
even if both are the same node, because that node may have lost its tail in between.
"""

from typing import TYPE_CHECKING

from nebula.model import START, InvalidBatch, InvariantBroken, Offset, Position, Voter
from nebula.raft import messages as m
from nebula.raft.runs import entries_of
from nebula.rare_branches import mark_rare
from nebula.records.entries import Entry

if TYPE_CHECKING:
    from nebula.raft.node import RaftNode


class Follower:
    """Follower or learner in one term."""

    __slots__ = ("_raft", "_round", "leader", "reply_due", "verified")

    def __init__(self, raft: RaftNode, leader: Voter | None) -> None:
        self._raft = raft
        self.leader = leader
        """The leader of the current term, once it was heard."""
        self.verified = raft.tail.start()
        """Up to here this log is known to equal the leader's."""
        self.reply_due = False
        self._round = 0
        """The latest heartbeat round in an append of this leader."""

    def append(self, message: m.Append) -> None:
        """AppendEntries, receiver's steps 2 to 5 (§5.3, figure 2)."""
        raft = self._raft
        prev = message.prev
        if not raft.tail.contains(prev):
            common = raft.commit if prev < raft.commit else raft.tail.last_in_term(prev.term)
            return self._reject(common, message)
        try:
            entries = entries_of(message.run, prev, together=prev == raft.tail.end())
        except InvalidBatch:
            # Naming `prev` itself means: the position exists, but the run was corrupt.
            return self._reject(prev, message)
        self._append_entries(prev, entries)
        # A leader never sends from before the position that it counts for this node.
        raft.bound_quarantine(message.commit)
        self.verified = max(self.verified, message.run.end)
        self._commit(message.commit)
        self._round = max(self._round, message.round)
        if not message.run.size or message.run.end <= raft.persisted_end:
            self.reply_due = True  # otherwise a reply would report nothing new before the entries are on disk

    def _reject(self, common: Position, message: m.Append) -> None:
        assert self.leader is not None
        self._raft.promise(self.leader, m.AppendReject(self._raft.term, common, message.round, message.prev))

    def _append_entries(self, position: Position, entries: list[Entry]) -> None:
        """Append the new entries. First cut off what an earlier leader left here and this leader contradicts."""
        raft, tail = self._raft, self._raft.tail
        for entry in entries:
            if position != tail.end() and not tail.contains(entry.end):
                position, entry = tail.meet(position, entry)
                if position != tail.end():
                    self._cut(position)
            if position == tail.end():
                raft.add(entry)
            position = entry.end

    def _cut(self, position: Position) -> None:
        raft = self._raft
        if position < raft.commit:
            if not raft.may_lose:
                raise InvariantBroken(
                    f"group {raft.group}: the leader contradicts the log at {position}, below the commit {raft.commit}"
                )
            raft.regressed = (raft.regressed[0] if raft.regressed is not None else raft.commit), position
            raft.commit = position
        mark_rare("a follower truncates a conflicting tail")
        raft.cuts += 1
        raft.tail.truncate(position)
        raft.members.cut(position)
        raft.persisted_end = min(raft.persisted_end, position)
        self.verified = min(self.verified, position)

    def _commit(self, commit: Position) -> None:
        position = min(commit, self.verified)
        if position > self._raft.commit:
            self._raft.set_commit(position)

    def heartbeat(self, message: m.Heartbeat) -> None:
        raft = self._raft
        self.learn(message.commit, message.start)
        raft.settled = message.settled
        match, log = min(raft.persisted_end, self.verified), raft.tail.log
        if raft.former_end_unknown:
            mark_rare("a follower with an unknown former end asks for a probe")
            match = START  # makes even an idle leader probe, and its append bounds the quarantine
        assert self.leader is not None
        raft.promise(self.leader, m.HeartbeatReply(raft.term, match, message.round, log.log_start, log.compacted))

    def learn(self, commit: Position, start: Offset) -> None:
        """The leader has committed up to `commit`, and the log shall begin at `start` for consumers."""
        if self._raft.tail.contains(commit):
            # This log has the entry that ends there, so it has all entries before it too (log matching, §5.3). So a
            # follower that was restarted knows this without being sent anything again.
            self.verified = max(self.verified, commit)
        self._commit(commit)
        self._raft.follow_start(start)

    def holds(self, position: Position) -> bool:
        """Whether this log reaches `position`, where the leader's log begins, so that nothing needs to be installed.

        Then both logs are equal up to there (log matching). What follows is kept, because a leader may have counted it.
        As in figure 13 (§7): "retain log entries following it and reply".
        """
        raft = self._raft
        if position > raft.commit and not raft.tail.contains(position):
            return False
        self.verified = max(self.verified, position)
        self._commit(position)
        self.reply_due = True
        return True

    def answer(self) -> None:
        """Acknowledge everything received in this reactor turn with one message."""
        if self.reply_due and self.leader is not None:
            raft = self._raft
            raft.promise(self.leader, m.AppendReply(raft.term, min(raft.persisted_end, self.verified), self._round))
        self.reply_due = False
