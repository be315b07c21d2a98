"""The state of a replica that the fast path advances, and the only way to it.

The fast path reports a partition's progress on demand (`attached_replicas.py`). So the Raft node, the log, the producers and the traffic
counters are properties that take this progress first. Nobody may keep one of them across a wait of the reactor and rely on it to be
current. The fast path changes neither term nor leader nor members, so these are read directly.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nebula.broker.replicas.appends import ReplicaProducers, Traffic
from nebula.levels import FinalizedLevel
from nebula.model import Buffer, Offset, Position, Term, Voter
from nebula.raft import RaftNode
from nebula.records.control import without_voters
from nebula.storage import NebulaLog


class ReplicaState:
    """The base class of `Replica`."""

    def __init__(self, raft: RaftNode, log: NebulaLog, level: FinalizedLevel) -> None:
        self._raft = raft
        self._log = log
        self._producers = ReplicaProducers(log, level)
        self._produced = Traffic()
        self._fetched = Traffic()
        self.take_progress: Callable[[Any], None] | None = None
        """Set while the fast path has progress that this state lacks: the call that brings a replica up to date."""
        self.stopped = False
        """The replica is broken, deleted, or closed with its node, and takes part in nothing any more."""
        self.short = False
        """Entries wait in memory for disk space."""

    def refresh(self) -> None:
        """Take the progress of the fast path, if there is any."""
        take_progress = self.take_progress
        if take_progress is not None:
            self.take_progress = None
            take_progress(self)

    @property
    def raft(self) -> RaftNode:
        """For this package alone: others use the replica's properties and methods, and `members`. A test checks that."""
        if self.take_progress is not None:
            self.refresh()
        return self._raft

    @property
    def log(self) -> NebulaLog:
        if self.take_progress is not None:
            self.refresh()
        return self._log

    @property
    def producers(self) -> ReplicaProducers:
        if self.take_progress is not None:
            self.refresh()
        return self._producers

    @property
    def produced(self) -> Traffic:
        self.refresh()
        return self._produced

    @property
    def fetched(self) -> Traffic:
        self.refresh()
        return self._fetched

    @property
    def known_behind_checkpoint(self) -> int:
        """The log's `behind_checkpoint` without a refresh, for rounds over all replicas. It lags by at most a few seconds."""
        return self._log.behind_checkpoint

    def track_active_segment(self) -> None:
        """Have the journal's next checkpoint sync the active segment. That needs no refresh, because only Python begins segments."""
        self._log.chain.journaled(0)

    @property
    def high_watermark(self) -> Offset:
        """First offset that consumers may not read: it is not committed or, on a full disk, not yet in this replica's log."""
        return self.raft.commit.offset if not self.short else min(self.raft.commit, self.log.end()).offset

    @property
    def records_end(self) -> Offset:
        """Where the last record ends that consumers may read. Membership changes may follow, and nobody waits for those."""
        end = self.high_watermark
        outline = self.log.outline
        for place, _voters, _learners in reversed(outline.configs[1:]):
            end -= place.offset == end and place not in outline.terms.rows  # a change in a term marker takes no offset
        return end

    @property
    def log_start(self) -> Offset:
        """First offset that consumers may read: where the furthest of all replicas' logs is known to begin."""
        return max(self.log.outline.log_start, min(self.raft.start_goal, self.high_watermark))

    @property
    def commit(self) -> Position:
        return self.raft.commit

    @property
    def end(self) -> Position:
        """Where the log ends, with what is not yet written or committed."""
        return self.raft.end()

    @property
    def term(self) -> Term:
        return self._raft.term

    @property
    def leader(self) -> Voter | None:
        """The group's leader in this term, as far as this replica knows."""
        return self._raft.leader

    @property
    def leads(self) -> bool:
        return self._raft.lead is not None and not self.stopped

    @property
    def elected(self) -> bool:
        """Return whether this replica leads, and its own marker is committed and applied."""
        return self._raft.serving and not self.stopped

    def read(self, offset: Offset, max_bytes: int, below: Offset | None = None) -> list[Buffer]:
        """Read whole batches for clients, from the one that holds `offset` up to `below`, or else the high watermark.

        :raises CorruptLog, OSError: they cannot be read. Pass the error to `read_failed`.
        """
        chunks = self.log.read_records_at(offset, max_bytes, self.high_watermark if below is None else below)
        if chunks:
            self.fetched.add(self.log.read_to - offset, sum(map(len, chunks)))
            if self.log.outline.configs[-1][0].offset > offset:  # members have changed behind `offset`, which is rare
                return [part for chunk in chunks for part in without_voters(chunk)]
        return chunks
