"""The members of a replica's group, their progress, and membership changes.

Other packages decide where a group's members should be. They use these methods, never the Raft node directly.
"""

from collections.abc import Callable

from nebula.model import Offset, Position, Voter
from nebula.raft.interface import RaftMemberChanges

MAX_LAG = 0.5
"""The election timeouts by which a replica that has caught up may be behind the commit.
A leadership transfer must make up for that within one."""
MAX_SAMPLE_AGE = 2.5
"""The election timeouts for which a sample of the commit counts: longer than the interval between two checks of a
leader with traffic (`steady.py`)."""


class Members:
    """The members of one replica's group, as this replica knows them."""

    __slots__ = ("_clock", "_commits", "_node", "_refresh", "_touch", "_wake")

    def __init__(
        self,
        raft: RaftMemberChanges,
        refresh: Callable[[], None],
        wake: Callable[[], None],
        touch: Callable[[], None],
        clock: Callable[[], float],
    ) -> None:
        """The replica's `refresh` comes before its progress is read, its `wake` before a change,
        and its `touch` after."""
        self._node = raft
        self._refresh = refresh
        self._wake = wake
        self._touch = touch
        self._clock = clock
        self._commits: list[tuple[float, Position]] = []
        """Recent samples of this leader's commit, with their times, oldest first."""

    @property
    def _raft(self) -> RaftMemberChanges:
        self._refresh()
        return self._node

    # ── what is known ───────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def voters(self) -> tuple[Voter, ...]:
        return self._node.voters

    @property
    def learners(self) -> tuple[Voter, ...]:
        return self._node.learners

    @property
    def since(self) -> Position:
        """The log position at which this membership took effect."""
        return self._node.members.since

    @property
    def voters_before(self) -> tuple[Voter, ...]:
        """The voters before the last change."""
        return self._node.members.before

    @property
    def role(self) -> str:
        """This replica's own: leader, follower, learner, candidate or precandidate."""
        return self._node.role

    @property
    def is_eligible(self) -> bool:
        """Whether this replica may be elected. It may not while its disk has less than it once acknowledged."""
        return self._raft.elector.eligible

    @property
    def has_live_leader(self) -> bool:
        """Whether this replica leads with a majority, or has just heard its leader.
        Only for a group that is never dormant."""
        return self._raft.elector.is_calm

    def progress(self, voter: Voter) -> Position:
        """How far `voter` is known to have the log on disk. Only a leader knows that of others."""
        return self._raft.progress(voter)

    def has_caught_up(self, voter: Voter) -> bool:
        """Whether `voter` has all entries that were committed `MAX_LAG` ago.

        Under steady traffic, a replica that responds later than the majority never has the commit of this instant.
        """
        return self._raft.progress(voter) >= self.sample_commit()

    def sample_commit(self, offset: Offset | None = None) -> Position:
        """Record the present commit. Return the latest sample that is `MAX_LAG` old, or else the oldest.
        A caller that knows the commit's `offset` in this term saves a refresh."""
        raft, now, samples = self._raft if offset is None else self._node, self._clock(), self._commits
        if raft.lead is None or not raft.serving:
            return raft.commit
        timeout, term = raft.settings.election_timeout, raft.commit.term
        if not samples or samples[-1][0] <= now - raft.settings.heartbeat / 2 or samples[-1][1].term != term:
            samples.append((now, raft.commit if offset is None else Position(term, offset)))
        while len(samples) > 1 and (
            samples[1][0] <= now - MAX_LAG * timeout
            or samples[0][0] < now - MAX_SAMPLE_AGE * timeout
            or samples[0][1].term < raft.lead.first_term
        ):
            del samples[0]
        return samples[0][1]

    def silence(self, voter: Voter) -> float:
        """The election timeouts since this leader last received a message from `voter`;
        infinite if this replica does not lead."""
        lead = self._raft.lead
        return lead.silence(voter) if lead is not None else float("inf")

    def silence_s(self, voter: Voter) -> float | None:
        """Return the seconds since a voter's last message, or None if this replica does not replicate to it."""
        lead = self._raft.lead
        peer = lead.peers.get(voter) if lead is not None else None
        return self._raft.now - peer.heard if peer is not None else None

    def bytes_in_flight(self, voter: Voter) -> int:
        """The size of the appends that this leader has sent to `voter`, and that are not acknowledged."""
        lead = self._raft.lead
        return lead.peers[voter].in_flight if lead is not None and voter in lead.peers else 0

    def lags(self) -> dict[Voter, int]:
        """How many offsets each other member is behind this leader's log; empty where this replica does not lead."""
        lead, end = self._raft.lead, self._raft.end().offset
        return {} if lead is None else {v: max(0, end - peer.match.offset) for v, peer in lead.peers.items()}

    # ── what is changed ─────────────────────────────────────────────────────────────────────────────────────────────

    def change(self, voters: set[Voter], learners: set[Voter], in_marker: bool = False) -> Position:
        """Begin a membership change, one voter at a time, and return its place in the log (see `RaftNode.change`).

        :raises NotLeading, ChangeRefused: not now.
        """
        self._wake()
        try:
            return self._raft.change(tuple(sorted(voters)), tuple(sorted(learners)), in_marker, self.sample_commit())
        finally:
            self._touch()

    @property
    def changing_in_marker(self) -> bool:
        """Whether this leader stands for re-election, to change the members."""
        return self._node.changing_in_marker

    def transfer(self, to: Voter) -> None:
        """Hand leadership to `to` once it has everything; given up after an election timeout."""
        self._wake()
        self._raft.transfer(to)
        self._touch()

    def step_down_for(self, heir: Voter) -> None:
        """Give up leadership at once, and ask `heir` to campaign. Uncommitted entries may be lost."""
        self._wake()
        self._raft.step_down_for(heir)
        self._touch()

    @property
    def transferring(self) -> bool:
        """Whether a leadership transfer is in progress."""
        return self._raft.lead is not None and self._raft.lead.target is not None

    @property
    def voted_for(self) -> Voter | None:
        """This replica's vote in the current term."""
        return self._node.ballot.voted_for

    def keep_leadership(self) -> None:
        """Give up a transfer that was begun."""
        self._raft.cancel_transfer()

    def continue_without(self, lost: Voter, in_marker: bool = False) -> None:
        """Continue without the only other voter, whose disk is permanently lost (see `RaftNode.continue_without`)."""
        self._wake()
        self._raft.continue_without(lost, in_marker)
        self._touch()

    def start_election(self) -> None:
        """Start an election now. Voters that are in contact with a leader refuse."""
        self._wake()
        self._raft.campaign()
        self._touch()
