"""Membership changes that take no offset, because the marker of a new term carries them (membership rule 4)."""

import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, NotLeading, Position
from nebula.raft import ChangeRefused, RaftNode, progress
from nebula.raft import messages as m
from nebula.raft.leader import REELECTION_TIMEOUTS
from nebula.records.batch import walk
from tests.raft.script import Script
from tests.raft.test_paper import N1, N2, N3
from tests.raft.test_scenarios import played
from tests.support.simulator.invariants import ClusterInvariants, batches_from
from tests.support.tiers import in_tier

TIER = "quick"

ALONE = ("markers", "cluster n1", "elect n1", "settle", "propose n1 kept", "settle")
WITH_LEARNER = (*ALONE, "join n2", "change n1 voters n1 learners n2", "tick 0.5")
TWO = ("markers", "cluster n1 n2", "elect n1", "tick 0.2")


def play(script: Script, *commands: str) -> None:
    for command in commands:
        script.run(command)


class NextTermTests(SynchronousTestCase):
    """A planned change holds for exactly the next term."""

    def test_a_later_term_drops_the_change(self) -> None:
        """If this failed, a change planned for one membership would be applied to another,
        and two majorities need not overlap."""
        script = played("markers", "cluster n1 n2 n3", "elect n1", "tick 0.2", "cut n1 n2 n3", "change n1 voters n1 n2")
        play(script, "join n4", "elect n2", "tick 0.2", "change n2 voters n1 n2 n3 learners n4", "tick 0.5")
        play(script, "change n2 voters n1 n2 n3 n4", "heal", "tick 0.5", "transfer n2 n1", "tick 0.2")
        leader = script.members["n1"].up
        self.assertTrue(leader.serving)
        self.assertEqual([voter.node for voter in leader.voters], ["n1", "n2", "n3", "n4"])

    def test_a_repeated_election_drops_the_change(self) -> None:
        """If this failed, a candidate would keep its change although it cannot know who led the term that it lost."""
        script = played(*TWO, "cut n1 n2", "change n1 voters n1 n2 learners n3", "tick 5.1")
        play(script, "heal", "elect n1", "tick 0.2")
        leader = script.members["n1"].up
        self.assertEqual((leader.serving, leader.term, leader.learners), (True, 3, ()))


class StandingAloneTests(SynchronousTestCase):
    """A leader that is to remain the only voter counts only its own vote, in that one election."""

    def test_it_ends_with_the_election(self) -> None:
        """If this failed, a node that followed another leader meanwhile would later elect itself,
        and split the group."""
        script = played(*TWO, "slow n1", "change n1 voters n1")
        former = script.members["n1"].up
        former.step(N3, m.Vote(5, START))  # a late request of a node that was removed earlier
        play(script, "sync n1", "elect n2", "settle", "elect n2", "tick 0.2")
        self.assertEqual(former.leader, N2)
        play(script, "cut n1 n2", "tick 5")
        self.assertEqual((former.voters, former.lead), ((N1, N2), None))

    def test_a_silent_second_voter_is_taken_back(self) -> None:
        """If this failed, a node that dies while it is promoted would stop the partition's only complete replica."""
        script = played(*WITH_LEARNER, "crash n2", "change n1 voters n1 n2", "settle")
        leader = script.members["n1"].up
        self.assertEqual((leader.voters, leader.commit), ((N1, N2), Position(2, 1)))
        self.assertRaises(ChangeRefused, leader.change, (N1, N2), (N3,), True)
        play(script, "change n1 voters n1 learners n2", "settle")
        self.assertEqual((leader.voters, leader.serving, leader.commit), ((N1,), True, Position(4, 1)))

    def test_it_replaces_a_planned_change(self) -> None:
        """If this failed, a second voter that dies during the next step would stop the partition."""
        script = played(*TWO, "crash n2", "change n1 voters n1 n2 learners n3", "settle")
        leader = script.members["n1"].up
        self.assertRaises(ChangeRefused, leader.change, (N1, N2), (), True)
        self.assertRaises(ChangeRefused, leader.change, (N1,), (), False)
        play(script, "change n1 voters n1 learners n2", "settle")
        self.assertEqual((leader.voters, leader.learners, leader.commit), ((N1,), (N2,), Position(2, 0)))

    def test_an_inherited_change_is_not_taken_back(self) -> None:
        """If this failed, a restarted leader would trust its outdated commit,
        and continue alone while the others may decide too."""
        script = played(*WITH_LEARNER, "change n1 voters n1 n2", "tick 0.2", "crash n1", "restart n1", "elect n1")
        play(script, "lead n1")
        leader = script.members["n1"].up
        self.assertEqual((leader.role, leader.members.at(leader.commit)[1]), ("leader", (N1,)))
        self.assertRaises(NotLeading, leader.change, (N1,), (), True)

    def test_a_lost_disk(self) -> None:
        """If this failed, the survivor of two replicas would spend an offset on going on,
        or keep a plan with the lost voter."""
        script = played(*TWO, "propose n1 kept", "settle", "crash n2", "slow n1", "change n1 voters n1 n2 learners n3")
        play(script, "tick 5.1", "outlive n1 n2", "sync n1", "tick 0.2", "crash n1", "restart n1", "tick 3")
        left = script.members["n1"].up
        self.assertEqual((left.voters, left.learners, left.serving, left.end().offset), ((N1,), (), True, 1))


class ReelectionTests(SynchronousTestCase):
    """A leader keeps leading during its re-election."""

    def setUp(self) -> None:
        self.script = played("markers", "cluster n1 n2 n3", "elect n1", "tick 0.2")
        self.leader = self.script.members["n1"].up

    def assert_reelected(self, offset: int) -> None:
        play(self.script, "tick 0.2")
        self.assertEqual((self.leader.lead.first_term, self.leader.commit), (1, Position(2, offset)))

    def test_slow_disks(self) -> None:
        """If this failed, a reassignment would cost a partition with slow disks its leader."""
        play(self.script, "slow n1", "slow n2", "slow n3", "change n1 voters n1 n2", "tick 2.2", "sync n1", "tick 2.2")
        play(self.script, "sync n2", "sync n3")
        self.assert_reelected(0)

    def test_new_records_stay_at_the_leader(self) -> None:
        """If this failed, a voter could get ahead of the position in the request for its vote, and refuse it."""
        play(self.script, "slow n2", "slow n3", "change n1 voters n1 n2", "propose n1 waits", "tick 0.2")
        self.assertEqual([member.up.end().offset for member in self.script.members.values()], [1, 0, 0])
        play(self.script, "sync n2")
        self.assert_reelected(1)

    def test_a_full_window(self) -> None:
        """If this failed, appends that a voter has rejected would count as in flight, and delay the marker."""
        self.patch(progress, "WINDOW", 1)
        play(self.script, "propose n1 lost", "mute n1 n2 n3", "heal", "change n1 voters n1 n2", "settle")
        self.assertEqual(self.leader.commit, Position(2, 1))

    def test_a_transfer_waits(self) -> None:
        """If this failed, a transfer would drop the change, and fail the requests that wait for it."""
        play(self.script, "slow n1", "change n1 voters n1 n2", "transfer n1 n2", "tick 0.2", "sync n1", "tick 0.2")
        successor = self.script.members["n2"].up
        self.assertEqual((successor.serving, successor.voters), (True, (N1, N2)))

    def test_it_is_given_up(self) -> None:
        """If this failed, a leader whose disk hangs would keep the others from electing a new one."""
        play(self.script, "slow n1", "change n1 voters n1 n2", f"tick {REELECTION_TIMEOUTS + 0.1}")
        self.assertIsNone(self.leader.lead)


class LogTests(SynchronousTestCase):
    """The members of a marker are stored, cut and installed like those of any change."""

    def test_truncation(self) -> None:
        """If this failed, a change would stay in force after its marker was cut off."""
        script = played("markers", "cluster n1 n2 n3", "elect n1", "tick 0.2", "change n1 voters n1 n2", "lead n1")
        former = script.members["n1"]
        play(script, "cut n1 n2 n3")
        self.assertEqual(former.up.voters, (N1, N2))
        play(script, "elect n2", "settle", "heal", "tick 1")
        self.assertEqual((former.up.voters, former.log.configs()[-1][1]), ((N1, N2, N3), (N1, N2, N3)))

    def test_start_record(self) -> None:
        """If this failed, deleting old records would bring back the members from before a marker."""
        script = played(*WITH_LEARNER, "change n1 voters n1 n2", "tick 0.2", "compact n1", "crash n1", "restart n1")
        self.assertEqual(script.members["n1"].up.voters, (N1, N2))


NAMES = ("n1", "n2", "n3", "n4", "n5")
SEEDS = 12
STEPS = 250


class RandomRun:
    """Changes, crashes, cuts and slow disks in random order, with Raft's invariants checked after every message."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        founders = self.rng.randint(1, 3)
        self.script = played("markers", f"cluster {' '.join(NAMES[:founders])}", "elect n1")
        play(self.script, *(f"join {name}" for name in NAMES[founders:]))
        self.invariants = ClusterInvariants()

    def run(self) -> int:
        """Return the number of changes in the longest log. :raises InvariantBroken: a rule of Raft did not hold."""
        for _ in range(STEPS):
            self.script.run(self._command())
            for _ in range(self.rng.choice([0, 2, 40])):
                self._check()
                if self.script.mail:
                    self.script.deliver()
            self._check()
        logs = [member.log for member in self.script.members.values() if member.raft is not None]
        for log in logs:
            assert not any(header.is_control and header.width for _at, header in walk(batches_from(log, 0)))
        return max((len(log.configs()) - 1 for log in logs), default=0)

    def _check(self) -> None:
        for name, member in self.script.members.items():
            if member.raft is not None:
                self.invariants.check(name, member.raft)

    def _command(self) -> str:
        name, other = self.rng.sample(NAMES, 2)
        member = self.script.members[name]
        if member.raft is None:
            return f"restart {name}"
        if member.slow:
            return f"sync {name}"
        leaders = [peer.up for peer in self.script.members.values() if peer.raft is not None and peer.up.lead]
        if leaders and self.rng.random() < 0.5:
            leader = self.rng.choice(leaders)
            change = self._change(leader, name)
            return self.rng.choice([change, change, f"propose {leader.me.node} x", f"transfer {leader.me.node} {name}"])
        faults = [f"crash {name}", f"slow {name}", f"mute {name} {other}", f"elect {name}", f"elect {name}"]
        return self.rng.choice([*faults, "heal", "heal", "tick 0.1", "tick 0.4"])

    def _change(self, leader: RaftNode, name: str) -> str:
        """Make `name` a learner, or promote it if it is one."""
        voters = {voter.node for voter in leader.voters}
        learners = {voter.node for voter in leader.learners}
        if name in voters | learners:
            voters ^= {name}
        learners ^= {name}
        return f"change {leader.me.node} voters {' '.join(sorted(voters))} learners {' '.join(sorted(learners))}"


@in_tier("gate")
class RandomTests(SynchronousTestCase):
    """Orders of events that no story has."""

    def test_invariants_hold(self) -> None:
        """If this failed, some order of changes and faults would give a term two leaders, lose a commit,
        or take an offset."""
        self.assertGreater(sum(RandomRun(seed).run() for seed in range(SEEDS)), SEEDS * 3)
