"""The checks that stay on in every node. Each test corrupts a node's state, as a bug would."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, InvariantBroken, Position
from nebula.raft import Ballot
from nebula.raft import messages as m
from nebula.records.entries import DATA, Entry
from tests.raft.test_paper import N1, N2, N3, a_leader, drain, node

TIER = "quick"


class MessageTests(SynchronousTestCase):
    def refusal(self, raft, message):
        raft.send(N2, message)
        return str(self.assertRaises(InvariantBroken, raft.ready))

    def test_an_acknowledgement_of_unsynced_entries_does_not_leave(self):
        """If this failed, a bug could let a leader count entries that a power failure takes back."""
        self.assertIn("durability rule 1", self.refusal(node(term=1), m.AppendReply(1, Position(1, 0), 0)))

    def test_a_message_of_an_unsynced_term_does_not_leave(self):
        """If this failed, a bug could let a node campaign twice in one term."""
        self.assertIn("its term is not on disk", self.refusal(node(), m.Vote(1, START)))

    def test_an_unsynced_vote_does_not_leave(self):
        """If this failed, a bug could let a node vote twice in one term."""
        self.assertIn("its vote is not on disk", self.refusal(node(term=1), m.VoteReply(1, True)))

    def test_a_replica_that_may_have_forgotten_sends_no_ordinary_vote(self):
        """If this failed, a bug could elect a leader that lacks acknowledged records."""
        raft = node()
        raft.step(N2, m.Vote(1, START))
        drain(raft)
        raft.former_end_unknown = True
        self.assertIn("durability rule 13", self.refusal(raft, m.VoteReply(1, True)))


class StateTests(SynchronousTestCase):
    def test_a_term_begins_once(self):
        """If this failed, a bug could replace a vote."""
        self.assertRaises(InvariantBroken, node(term=1).take_ballot, Ballot(1, N2))

    def test_only_an_intact_voter_with_its_own_vote_leads(self):
        """If this failed, a bug could make a leader of a corrupt replica, or of one with a new disk."""
        unsynced, corrupt, replaced = node(), node(), node(voters=(N1._replace(incarnation=99), N2, N3))
        corrupt.quarantine = Position(1, 5)
        for raft in (unsynced, corrupt, replaced):
            raft.elector.stand()
            drain(raft, persist=raft is not unsynced)
            self.assertRaises(InvariantBroken, raft.lead_now)

    def test_a_leader_commits_only_in_its_own_term(self):
        """If this failed, a bug could commit an entry that a later leader overwrites (figure 8)."""
        self.assertRaises(InvariantBroken, a_leader().set_commit, START)

    def test_positions_only_rise(self):
        """If this failed, a bug could give two entries one position."""
        raft = a_leader()
        self.assertRaises(InvariantBroken, raft.tail.append, Entry(raft.end(), b"", DATA))
