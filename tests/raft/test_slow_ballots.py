"""Elections among voters whose disks take longer than an election timeout to store a ballot."""

import random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.raft.test_paper import N1, N2, N3, node

TIER = "quick"

VOTERS = N1, N2, N3
STEP_S = 0.05


def seconds_until_elected(seed, ballot_s):
    """Run the first election. `ballot_s` has the time of each running voter; its disk stores one ballot at a time."""
    clock, rng, idle_at = Clock(), random.Random(seed), dict.fromkeys(VOTERS, 0.0)
    nodes = {voter: node(voter) for voter in VOTERS[: len(ballot_s)]}
    for raft in nodes.values():
        raft.elector._rng = rng
        raft.elector.wait()
    while clock.seconds() < 60:
        clock.advance(STEP_S)
        now = clock.seconds()
        for (voter, raft), seconds in zip(nodes.items(), ballot_s, strict=True):
            raft.tick(now)
            if raft.lead is not None:
                return now
            ready = raft.ready()
            if ready.ballot is not None:
                idle_at[voter] = max(now, idle_at[voter]) + seconds
                clock.callLater(idle_at[voter] - now, raft.ballot_persisted, ready.ballot)
            for to, message in ready.messages:
                if to in nodes:
                    clock.callLater(0, nodes[to].step, voter, message)
    return float("inf")


class SlowBallotTests(SynchronousTestCase):
    def test_a_leader_is_elected(self):
        """If this failed, each election would be given up before its votes are on disk, and writes would stop."""
        for ballot_s in (0, 4), (4, 4), (0, 4, 4), (4, 4, 4), (0, 1.5, 6):
            times = [seconds_until_elected(seed, ballot_s) for seed in range(10)]
            self.assertLess(max(times), 20, ballot_s)
