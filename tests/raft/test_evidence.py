"""A leader's process is gone, and the two other voters know it:
they elect a successor without waiting for an election timeout."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position, Voter
from nebula.raft import RaftNode
from nebula.raft import messages as m
from tests.raft.test_paper import N1, N2, N3, drain, node
from tests.support.tiers import in_tier

TIER = "quick"

TICK_S = 0.02


class EvidenceTests(SynchronousTestCase):
    """n1 and n2 of three; n3 led, and has died."""

    def elected(self, seed: int) -> float:
        """Seconds from the evidence to the first leader, by both nodes' clock."""
        nodes: dict[Voter, RaftNode] = {N1: node(N1), N2: node(N2)}
        for index, raft in enumerate(nodes.values()):
            raft.elector._rng = random.Random(2 * seed + index)
            raft.tick(10.0)
            raft.suspect_leader()
        now = 10.0
        while now < 20.0:
            now += TICK_S
            for raft in nodes.values():
                raft.tick(now)
            for _ in range(6):  # messages are quicker than ticks; both nodes' cross each other on the way
                messages = [(sender, to, message) for sender, raft in nodes.items() for to, message in drain(raft)]
                for me, to, raft_message in messages:
                    if to in nodes:
                        nodes[to].step(me, raft_message)
            if any(raft.role == "leader" for raft in nodes.values()):
                return now - 10.0
        raise AssertionError("nobody was elected")

    @in_tier("gate")
    def test_a_lost_election_is_tried_again_soon(self, seeds=200) -> None:
        """If this fails, two nodes stand at the same moment, both lose,
        and their partition has no leader for one to two seconds."""
        slowest = max(self.elected(seed) for seed in range(seeds))
        self.assertLess(slowest, 1.0)

    def test_a_lost_election_is_tried_again_soon_with_few_seeds(self) -> None:
        """If this fails, two nodes stand at the same moment, both lose,
        and their partition has no leader for one to two seconds."""
        self.test_a_lost_election_is_tried_again_soon(30)

    def test_without_evidence_a_lost_election_waits(self) -> None:
        """If this failed, voters that merely hear nobody would keep deposing each other (§5.2: randomized timeouts)."""
        raft = node(N1)
        raft.campaign()
        raft.tick(10.0)
        drain(raft)
        raft.step(N2, m.PreVoteReply(1, True))
        self.assertEqual(raft.role, "candidate")
        vote_requests = [message for _to, message in drain(raft) if isinstance(message, m.Vote)]
        self.assertTrue(vote_requests)
        raft.tick(10.0 + raft.settings.election_timeout * 0.9)
        self.assertEqual((raft.role, raft.term), ("candidate", 1))

    def test_a_leader_that_was_restarted(self) -> None:
        """If this fails, a leader's process ends and is back at once; its followers still hear it,
        and refuse it for a second."""
        raft = node(N1)
        raft.tick(10.0)
        raft.step(N2, m.Heartbeat(1, Position(0, 0), 1))
        raft.ballot_persisted(raft.ballot)
        drain(raft)
        for sender, granted in ((N3, False), (N2, True)):
            raft.step(sender, m.PreVote(2, Position(1, 0)))
            answers = [message.granted for _to, message in drain(raft) if isinstance(message, m.PreVoteReply)]
            self.assertEqual(answers, [granted], sender)
        self.assertEqual((raft.leader, raft.term), (N2, 1))
