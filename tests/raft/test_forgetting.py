"""A node that does not know where its log ended (durability rule 13)."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, Voter
from nebula.raft import RaftNode, RaftSettings, codec
from nebula.raft import messages as m
from tests.raft.test_paper import N1, N2, N3, drain, node, propose

TIER = "quick"


class ForgettingTestCase(SynchronousTestCase):
    """A group that n1 leads. Its last record is committed, but n3 lacks it."""

    voters: tuple[Voter, ...] = N1, N2, N3

    def setUp(self) -> None:
        self.now = 0.0
        self.nodes = {voter: node(voter, self.voters) for voter in self.voters}
        self.nodes[N1].campaign()
        self.run_for(0.5, *self.voters)
        self.shared = propose(self.nodes[N1])
        self.run_for(0.3, *self.voters)
        self.last = propose(self.nodes[N1])
        self.run_for(0.3, N1, N2)
        self.assertEqual(self.nodes[N1].commit, self.last)

    def run_for(self, seconds: float, *connected: Voter) -> None:
        """Let time pass for these nodes, and deliver their messages to each other."""
        for _ in range(round(seconds / 0.05)):
            self.now += 0.05
            for voter in connected:
                self.nodes[voter].tick(self.now)
            while sent := [(voter, *each) for voter in connected for each in drain(self.nodes[voter])]:
                for sender, to, message in sent:
                    if to in connected:
                        encoded = b"".join(codec.encode(1, message))
                        self.nodes[to].step(sender, codec.decode(memoryview(bytearray(encoded)))[1])

    def restart(self, voter: Voter, damaged: bool = False, loses_last: bool = False) -> RaftNode:
        old = self.nodes[voter]
        if loses_last:
            old.tail.log.truncate(self.shared)
        rng, quarantine = random.Random(voter.node), START if damaged else None
        self.nodes[voter] = RaftNode(
            voter, 1, old.tail.log, old.ballot, rng, self.now, RaftSettings(), quarantine, damaged
        )
        return self.nodes[voter]

    def leaders(self) -> list[Voter]:
        return [voter for voter, raft in self.nodes.items() if raft.lead is not None]


class ElectionTests(ForgettingTestCase):
    def test_it_makes_no_majority(self) -> None:
        """If this failed, a damaged and a lagging node would elect a leader that lacks an acknowledged record."""
        self.restart(N1), self.restart(N2, damaged=True, loses_last=True), self.restart(N3)
        self.run_for(10, N2, N3)
        self.assertEqual((self.leaders(), self.nodes[N3].term), ([], 1))
        self.run_for(10, N1, N2, N3)
        self.assertEqual(self.leaders(), [N1])
        self.assertTrue(all(raft.tail.contains(self.last) and raft.quarantine is None for raft in self.nodes.values()))

    def test_its_vote_makes_no_majority_without_pre_votes(self) -> None:
        """If this failed, a candidate that skips the pre-vote, as after a transfer,
        could win with a vote that proves nothing."""
        for candidate in N2, N3:
            self.setUp()
            self.restart(N1), self.restart(N2, damaged=True, loses_last=True), self.restart(N3)
            self.nodes[candidate].step(N1, m.TimeoutNow(1))
            self.run_for(0.5, N2, N3)
            self.assertEqual((self.leaders(), self.nodes[candidate].term), ([], 2))

    def test_all_are_damaged(self) -> None:
        """If this failed, a group would stay without a leader although waiting cannot help,
        or would not choose the longest log."""
        self.restart(N1, damaged=True, loses_last=True), self.restart(N2, damaged=True), self.restart(N3, damaged=True)
        self.run_for(10, N1, N2)
        self.assertEqual(self.leaders(), [])
        self.run_for(10, N1, N2, N3)
        self.assertEqual(self.leaders(), [N2])
        self.assertTrue(all(raft.tail.contains(self.last) and raft.quarantine is None for raft in self.nodes.values()))

    def test_earlier_releases_read_its_vote(self) -> None:
        """If this failed, a node of 0.3.0 would drop its connection to a damaged node during a rolling upgrade."""
        plain, conditional = (b"".join(codec.encode(1, m.VoteReply(2, True, message))) for message in (False, True))
        self.assertEqual((conditional[:-1], plain[-1], bool(conditional[-1])), (plain[:-1], 1, True))


class TwoVoterTests(ForgettingTestCase):
    voters = N1, N2

    def test_the_intact_one_is_elected(self) -> None:
        """If this failed, one damaged replica of two would leave its partition offline permanently."""
        self.restart(N1), self.restart(N2, damaged=True, loses_last=True)
        self.run_for(10, N1, N2)
        self.assertEqual((self.leaders(), self.nodes[N2].quarantine), ([N1], None))
        self.assertTrue(self.nodes[N2].tail.contains(self.last))


class CatchingUpTests(ForgettingTestCase):
    def test_an_idle_leader(self) -> None:
        """If this failed, a replica that has lost nothing would stay in quarantine until the next
        record or election."""
        damaged = self.restart(N2, damaged=True)
        self.run_for(0.5, N1, N2)
        self.assertEqual((damaged.former_end_unknown, damaged.quarantine, damaged.term), (False, None, 1))

    def test_it_waits_for_the_commit(self) -> None:
        """If this failed, a first word from the leader would end the quarantine,
        although the records have not come yet."""
        damaged = self.restart(N2, damaged=True, loses_last=True)
        damaged.step(N1, m.Heartbeat(1, self.shared, 9))
        damaged.persisted(self.shared)
        self.assertTrue(damaged.former_end_unknown)
        empty = self.nodes[N1].tail.run(self.last, 0)
        damaged.step(N1, m.Append(1, self.last, empty, self.last, 9))  # the leader still counts the forgotten record
        self.assertTrue(damaged.former_end_unknown)
        damaged.step(N1, m.Append(1, self.shared, empty._replace(end=self.shared), self.last, 9))
        self.assertEqual((damaged.former_end_unknown, damaged.quarantine), (False, self.last))
        self.run_for(0.5, N1, N2)
        self.assertEqual((damaged.end(), damaged.quarantine), (self.last, None))

    def test_a_leader_that_has_committed_nothing_yet(self) -> None:
        """If this failed, a new leader's outdated commit would end the quarantine before the earlier terms'
        records have come."""
        damaged = self.restart(N2, damaged=True, loses_last=True)
        empty = self.nodes[N1].tail.run(self.last, 0)._replace(end=self.shared)
        damaged.step(N1, m.Append(2, self.shared, empty, START, 1))
        self.assertGreater(damaged.quarantine, self.last)
