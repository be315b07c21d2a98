"""LeaderElector: when to stand, whom to vote for, and counting the votes (§5.2; dissertation §6.4.2, §9.6).

Rules:

1. A node gives one vote a term, and the vote is on disk before it leaves. It never votes for a log that is behind its
   own (§5.4.1), as that was before corruption may have cut it.
2. A node asks for votes only after it has won a round of pre-votes, when the leader hands over to it, or by rule 5. A
   pre-vote changes no state anywhere, so a node that cannot win raises no term.
3. A pre-vote is refused while the leader is heard. *Evidence* that the leader's process is gone (a connection that was
   reset and then refused, or gossip's verdict) lifts that refusal for one election timeout, and shortens the wait
   before a node's own pre-vote. It changes no vote, no term and no leader: false evidence costs a few messages.
4. Every wait is drawn afresh between one and two election timeouts, so that two candidates that collided do not collide
   again. While there is evidence that the leader is gone, trying again soon deposes nobody: a lost election is then
   repeated after 0.1 to 0.4 election timeouts. With evidence all voters learn of the death at the same moment, so they
   take turns, half a heartbeat apart.
5. A leader may stand for the next term without pre-votes, to change the members in that term's marker (membership
   rule 4). The planned change belongs to that one election. It alters no membership before the marker is appended.
   The leader keeps its role meanwhile, so it refuses all other candidates.
6. A node that does not know where its log ended may have forgotten an acknowledgement. Its vote, also for itself,
   counts toward no majority. It counts only if every voter grants its vote: then no replica has a longer log to wait
   for (durability rule 13).
7. An election needs two ballots on disk, one after the other, and is not given up for being slow. A node does not
   campaign while its own ballot takes more than a tick to store. If that was slow, or a vote came after its election
   was given up, the node waits longer by more than that time, until it knows a leader.

Rule 6 ends when a leader catches the replica up. A leader never sends from before the position that it counts for a
follower. So once the replica accepts an append, the leader counts none of its forgotten acknowledgements. Whatever was
committed with them lies before that append's commit, or before the leader's term marker. The later of the two becomes
the former end, and durability rule 4 applies. This relies on connections ending with their process, so that the append
was sent after the corruption.

Until then, a candidate that has the vote of every voter has the longest log that exists. With one corrupt replica of
two or more, that log has every committed record. This keeps a group with one or two replicas, or with several corrupt
ones, from waiting forever. A replica still refuses a log that is shorter than its lower bound.

Rule 5 is safe on two conditions. The change holds only if the leader of term t wins exactly term t+1: before a later
term, another leader may have changed the members, and the two majorities might not overlap. And a leader that is to
remain the only voter counts only its own vote, but only in that election: if it kept that right after following another
leader, it could elect itself beside that leader. `ClusterState.changes_members_in_markers` selects the partitions.
"""

import random
from typing import TYPE_CHECKING, NamedTuple

from nebula.model import Position, Term, Voter
from nebula.raft import messages as m
from nebula.raft.leader import majority_of
from nebula.raft.messages import Ballot
from nebula.rare_branches import mark_rare

if TYPE_CHECKING:
    from nebula.raft.node import RaftNode

NEVER = float("-inf")
RETRY = 0.1, 0.4
"""Election timeouts until a lost election is tried again while the leader is known to be gone (rule 4)."""
MIN_BALLOT_DELAY, MAX_BALLOT_DELAY = 0.25, 8.0
"""Election timeouts from which a ballot counts as slow, and up to which its time is allowed for (rule 7)."""
SLOW_BALLOT_WAIT = 1.25, 2.5
"""The additional wait, in multiples of a slow ballot's time. A smaller spread would let candidates collide."""


class PlannedChange(NamedTuple):
    """The members that the marker of `term` names if this node wins that term."""

    term: Term
    voters: tuple[Voter, ...]
    learners: tuple[Voter, ...]


class Campaign:
    """One attempt to be elected. It exists from the first pre-vote until it is won or given up."""

    __slots__ = ("if_unanimous", "is_pre_vote", "voters")

    def __init__(self, is_pre_vote: bool, voters: set[Voter]) -> None:
        self.is_pre_vote = is_pre_vote
        """Whether the candidate collects pre-votes, and not yet the votes of its term."""
        self.voters = voters
        """The voters that have granted their vote."""
        self.if_unanimous: set[Voter] = set()
        """The granting voters whose vote counts only if all voters grant theirs (rule 6)."""


class LeaderElector:
    """A group's elections, as one member takes part in them."""

    __slots__ = (
        "_asked_at",
        "_ballot_delay",
        "_deadline",
        "_heard_at",
        "_planned",
        "_raft",
        "_rng",
        "_storing_since",
        "_suspected_at",
        "campaign",
    )

    def __init__(self, raft: RaftNode, rng: random.Random) -> None:
        self._raft = raft
        self._rng = rng
        self.campaign: Campaign | None = None
        self._planned: PlannedChange | None = None
        self._heard_at = NEVER
        """The time of the last message from a leader, in the node's monotonic seconds."""
        self._suspected_at = NEVER
        """When evidence last came that the leader is gone."""
        self._deadline = 0.0
        """The time at which to campaign, unless a leader's message arrives first."""
        self._storing_since = self._asked_at = NEVER
        """When a tick first found the ballot not on disk, and when this node last asked for votes."""
        self._ballot_delay = 0.0
        """The seconds that a slow ballot has taken since a leader was last known."""
        self.wait()

    # ── time and evidence ───────────────────────────────────────────────────────────────────────────────────────────

    def wait(self, least: float = 1.0, most: float = 2.0) -> None:
        """Restart the election timer, with a random time between `least` and `most` election timeouts."""
        self._deadline = self._raft.now + self._raft.settings.election_timeout * self._rng.uniform(least, most)
        if self._ballot_delay:
            self._deadline += self._ballot_delay * self._rng.uniform(*SLOW_BALLOT_WAIT)

    def tick(self, now: float) -> None:
        """Campaign if the election timer has expired. Called while this node is not the leader."""
        if not self._raft.is_ballot_stored:
            if self._storing_since != NEVER:
                return
            self._storing_since = now
        if now >= self._deadline:
            self._schedule_retry()
            self._request_pre_votes()

    def _allow_for_ballot(self, since: float) -> None:
        """Apply rule 7 to a ballot that this node has awaited `since` that time."""
        raft, timeout = self._raft, self._raft.settings.election_timeout
        if since != NEVER and raft.leader is None and raft.now - since >= MIN_BALLOT_DELAY * timeout:
            self._ballot_delay = min(raft.now - since, MAX_BALLOT_DELAY * timeout)
            self.wait()

    def _schedule_retry(self) -> None:
        """Set the time of the next attempt, in case the one that begins now fails (rule 4)."""
        self.wait(*RETRY) if self._suspects_leader else self.wait()

    @property
    def _suspects_leader(self) -> bool:
        return self._raft.now - self._suspected_at < self._raft.settings.election_timeout

    @property
    def is_calm(self) -> bool:
        """Whether a leader is known, there is no evidence against it,
        and no election is due before several heartbeats are missed."""
        raft = self._raft
        soon = self._suspects_leader or self._deadline < raft.now + raft.settings.election_timeout / 4
        return raft.serving if raft.lead is not None else raft.leader is not None and not soon

    @property
    def silence(self) -> float:
        """Seconds since a leader was last heard."""
        return self._raft.now - self._heard_at

    def heard(self) -> None:
        """The leader was heard, so no election is needed."""
        self._heard_at = self._raft.now
        self.campaign, self._ballot_delay = None, 0.0
        self.wait()

    def allow_for_delay(self, seconds: float) -> None:
        """Allow for this node's own delay of `seconds`.
        Messages that it missed meanwhile may still be in its buffers."""
        self._deadline += seconds
        self._heard_at += seconds

    def suspect(self) -> None:
        """Evidence, not proof, that the leader's process is gone (rule 3)."""
        raft = self._raft
        self._suspected_at = raft.now
        turn = self._rank() + self._rng.uniform(0.0, 0.5)
        self._deadline = min(self._deadline, raft.now + turn * raft.settings.heartbeat / 2)

    def allow_pre_votes(self) -> None:
        """Evidence that the leader is gone, while it is another voter's turn: grant pre-votes, and wait."""
        self._suspected_at = self._raft.now
        self.wait()

    def _rank(self) -> int:
        """This voter's rank among the remaining ones.
        It depends on the group, so that no node campaigns first in all groups."""
        raft = self._raft
        left = [voter for voter in raft.members.voters if voter != raft.leader]
        return (left.index(raft.me) + raft.group) % len(left) if raft.me in left else len(left)

    def pre_vote_soon(self) -> None:
        """Ask for pre-votes at the next tick."""
        self._deadline = self._raft.now

    # ── standing ────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def eligible(self) -> bool:
        """Whether this node is a voter with an intact log.
        Corruption must first be repaired from a leader (scenario 5)."""
        raft = self._raft
        return raft.me in raft.members.voters and (raft.quarantine is None or raft.end() >= raft.quarantine)

    @property
    def _furthest_end(self) -> Position:
        """The furthest position that this node's log has reached, even if corruption has truncated it since. It votes
        only for logs as long.
        """
        end, before = self._raft.end(), self._raft.quarantine
        return end if before is None else max(end, before)

    def _request_pre_votes(self) -> None:
        raft = self._raft
        if not self.eligible:
            return
        raft.following = None
        self.campaign = Campaign(True, {raft.me})
        if raft.former_end_unknown:
            self.campaign.if_unanimous.add(raft.me)
        if self._won():
            return self.stand()
        for voter in raft.members.voters:
            if voter != raft.me:
                raft.send(voter, m.PreVote(raft.term + 1, raft.end()))

    def stand(self) -> None:
        """Take the next term. Once that ballot is on disk, the requests for votes leave and this node's
        own vote counts."""
        raft = self._raft
        raft.take_ballot(Ballot(raft.term + 1, raft.me))
        raft.following = None
        self.campaign = Campaign(False, set())
        self._schedule_retry()
        self.request_votes()

    def request_votes(self) -> None:
        raft = self._raft
        for voter in raft.members.voters:
            if voter != raft.me:
                raft.promise(voter, m.Vote(raft.term, raft.end()))

    def stand_to_change(self, voters: tuple[Voter, ...], learners: tuple[Voter, ...]) -> None:
        """As the leader, stand for the next term, whose marker is to name these members (rule 5).
        If it stands already, they replace the planned ones."""
        raft = self._raft
        assert raft.lead is not None
        mark_rare("a leader stands to change the members")
        self._planned = PlannedChange(raft.lead.term + 1, voters, learners)
        if not raft.lead.is_standing:
            raft.lead.await_reelection()
            self.stand()
        elif self._won():
            raft.lead_now()

    @property
    def planned_change(self) -> PlannedChange | None:
        """The change for which this node is collecting votes now.

        It lapses with its election. Before any later term, another node may have led and changed the members.
        """
        planned = self._planned
        if planned is None or self.campaign is None or self.campaign.is_pre_vote:
            return None
        return planned if planned.term == self._raft.term else None

    def ballot_persisted(self) -> None:
        """The current ballot is on disk. If this node stands, its own vote counts from now on."""
        self._allow_for_ballot(self._storing_since)
        self._storing_since = NEVER
        if self.campaign is not None and not self.campaign.is_pre_vote:
            self._asked_at = self._raft.now
            self._count(self._raft.me, self._raft.former_end_unknown)

    def _won(self) -> bool:
        """Whether a majority of the *current* voters has granted its vote.
        The membership may have changed since the request."""
        assert self.campaign is not None
        voters = self._raft.members.voters
        change = self.planned_change
        if change is not None and change.voters == (self._raft.me,):
            # Every majority of one or two voters includes this node, and the other may be silent.
            voters = change.voters
        granted = self.campaign.voters.intersection(voters)
        return len(granted - self.campaign.if_unanimous) >= majority_of(len(voters)) or len(granted) == len(voters) > 0

    def _count(self, voter: Voter, if_unanimous: bool) -> None:
        assert self.campaign is not None
        is_pre_vote = self.campaign.is_pre_vote
        self.campaign.voters.add(voter)
        if if_unanimous:
            mark_rare("a vote counts only if it is unanimous")
            self.campaign.if_unanimous.add(voter)
        if not self._won():
            return
        if is_pre_vote:
            self.stand()
        else:
            self._ballot_delay = 0.0
            self._raft.lead_now()

    # ── messages ────────────────────────────────────────────────────────────────────────────────────────────────────

    def pre_vote(self, sender: Voter, message: m.PreVote) -> None:
        """Would this node vote for `sender`? Only if it hears no leader, or has evidence that the leader is gone.

        If the leader itself asks, that is evidence too: it was restarted, and leads no more.
        """
        raft, timeout = self._raft, self._raft.settings.election_timeout
        quiet = self.silence >= timeout
        granted = (
            message.term > raft.term
            and message.last >= self._furthest_end
            and raft.lead is None
            and (quiet or self._suspects_leader or sender == raft.leader)
        )
        if self._suspects_leader and self.campaign is None and message.last < self._furthest_end:
            mark_rare("a voter stands in place of one with a shorter log")
            self.pre_vote_soon()  # the leader is gone, and the sender's log is too short to replace it
        raft.promise(
            sender, m.PreVoteReply(message.term if granted else raft.term, granted, granted and raft.former_end_unknown)
        )

    def pre_vote_reply(self, sender: Voter, message: m.PreVoteReply) -> None:
        raft = self._raft
        if not message.granted and message.term > raft.term:
            return raft.become_follower(message.term, None)
        if (
            self.campaign is not None
            and self.campaign.is_pre_vote
            and message.granted
            and message.term == raft.term + 1
        ):
            self._count(sender, message.if_unanimous)

    def vote(self, sender: Voter, message: m.Vote) -> None:
        """RequestVote. This node has taken up the message's term already. Evidence plays no part here."""
        raft = self._raft
        granted = (
            message.term == raft.term
            and raft.ballot.voted_for in (None, sender)
            and raft.lead is None
            and message.last >= self._furthest_end
        )
        if granted:
            if raft.ballot.voted_for != sender:
                raft.ballot = Ballot(raft.term, sender)
            self.wait()
        raft.promise(sender, m.VoteReply(raft.term, granted, granted and raft.former_end_unknown))

    def vote_reply(self, sender: Voter, message: m.VoteReply) -> None:
        campaign = self.campaign
        if campaign is not None and message.granted and message.term == self._raft.term:
            if campaign.is_pre_vote:
                self._allow_for_ballot(self._asked_at)
            else:
                self._count(sender, message.if_unanimous)

    def timeout_now(self, sender: Voter, message: m.TimeoutNow) -> None:
        """The leader of this term hands over.
        There is no pre-vote: nodes that still hear that leader would refuse it."""
        if message.term == self._raft.term and self._raft.lead is None and self.eligible:
            self.stand()
