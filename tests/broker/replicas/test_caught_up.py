"""When a replica counts as caught up, while records keep being committed without it."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import Position, Voter
from nebula.raft import ChangeRefused
from nebula.raft import messages as m
from tests.broker.replicas.test_acknowledgement import append
from tests.broker.replicas.test_pauses import N1, N2, N3, Three

TIER = "quick"

N4 = Voter("n4", "disk-4")
STEP_S = 0.1


class CaughtUpTests(SynchronousTestCase):
    """n1 leads, n2 acknowledges each record at once, and n4 is a learner."""

    def setUp(self):
        self.node = Three()
        self.replica = self.node.elect()
        self.members = self.replica.members
        self.sequence = 0
        self.acknowledge(N2, 0)
        self.acknowledge(N2, self.members.change({N1, N2, N3}, {N4}).offset)

    def acknowledge(self, voter, offset):
        self.node.run()
        self.node.hear(voter, m.AppendReply(1, Position(1, offset), 0))
        self.node.run()

    def write(self, steps, lag, is_sampled=True):
        """Commit a record in each step. n4 stays `lag` records behind."""
        for _ in range(steps):
            self.node.now += STEP_S
            self.node.replicas.tick()
            append(self.replica, self.sequence)
            self.sequence += 1
            self.acknowledge(N2, self.replica.end.offset)
            self.acknowledge(N4, max(0, self.replica.end.offset - lag))
            if is_sampled:
                self.members.sample_commit()

    def promote(self):
        self.members.change({N1, N2, N3, N4}, set())

    def test_a_learner_that_stays_slightly_behind_becomes_a_voter(self):
        """If this failed, a reassignment to a farther node would end only when the producers stop."""
        self.write(20, lag=4)
        self.assertTrue(self.members.has_caught_up(N4))
        self.promote()
        self.assertIn(N4, self.members.voters)

    def test_a_learner_that_stays_far_behind_does_not(self):
        """If this failed, commits and leadership transfers would wait for a replica that cannot keep up."""
        self.write(20, lag=8)
        self.assertFalse(self.members.has_caught_up(N4))
        self.assertRaises(ChangeRefused, self.promote)

    def test_a_replica_that_lacks_the_last_record_of_an_idle_group(self):
        """If this failed, a replica whose disk hangs would count as caught up for as long as nobody writes."""
        self.write(10, lag=1)
        self.assertTrue(self.members.has_caught_up(N4))
        self.node.now += 0.6
        self.assertFalse(self.members.has_caught_up(N4))

    def test_an_old_sample_does_not_count(self):
        """If this failed, a replica would count as caught up because it was so when somebody last asked."""
        self.write(1, lag=0)
        self.write(30, lag=20, is_sampled=False)
        self.assertFalse(self.members.has_caught_up(N4))
