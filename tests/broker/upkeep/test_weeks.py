"""Simulated weeks in which the cluster must follow the table of docs/retention.md."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.cluster.weeks import DAY_S, Weeks
from tests.support.tiers import in_tier

TIER = "gate"


class WeeksTests(SynchronousTestCase):
    def test_fixed_seeds(self, seeds=(1, 2, 3)):
        """If this failed, retention would delete what nobody has ordered deleted, or miss its deadline."""
        for seed in seeds:
            with Weeks(seed) as weeks:
                weeks.live(30)
            self.assertGreater(weeks.clock.skipped_s, 28 * DAY_S)

    @in_tier("full")
    def test_more_seeds(self):
        """If this failed, a rarer order of events would lose unread records."""
        self.test_fixed_seeds(range(4, 14))

    def test_a_rebuilt_leader(self):
        """If this failed, replacing a disk would begin the retention time of all records again."""
        with Weeks(1) as weeks:
            topic = weeks.create("t", retention_ms=str(7 * DAY_S * 1000))
            weeks.publish(topic, 3)
            weeks.jump(6)
            leader = weeks.leader_of(topic)
            leader.wipe()
            weeks.run_for(3)
            weeks.heal()
            weeks.wait("it leads again", lambda: weeks.leads(topic) == leader.name, every=50)
            weeks.jump(1.1)
            weeks.wait("the records are deleted", lambda: weeks.leader("t").log_start == 3, 10, every=50)
            self.assertEqual(weeks.leads(topic), leader.name)
            weeks.history.topic("t").retained = True
