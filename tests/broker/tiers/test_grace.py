"""The grace period and the lease for deleting objects, in scenes with a simulated bucket."""

from unittest import mock

from nebula.broker.tiers import deleted_topics, lease, service
from nebula.records.tier_metadata import lease_path, parse_final_ends
from tests.broker.tiers.test_rules import TierCase
from tests.support.simulator.cluster.tiers import set_grace

TIER = "full"

GRACE_S = 20.0


class ShortProbes(TierCase):
    def setUp(self):
        self.enterContext(mock.patch.multiple(service, PROBE_S=1.0, FAILING_PROBE_S=0.5))
        self.enterContext(mock.patch.object(deleted_topics, "LATE_UPLOAD_S", 2.0))
        super().setUp()
        self.enterContext(mock.patch.object(lease, "LEASE_S", 4.0))

    def restart_all(self):
        for member in self.scene.members.values():
            member.kill()
        self.wait("the nodes run again", lambda: all(peer.node for peer in self.scene.members.values()))


class GracePeriod(ShortProbes):
    def check(self, deletion, is_deleted):
        """The objects must stay for the grace period, and a restart near its end must not begin it again."""
        self.fill()
        self.do(set_grace(self.admin, GRACE_S))
        names, started_at = self.bucket.names(), self.scene.clock.now
        self.do(deletion())
        self.scene.run_for(GRACE_S - 6)
        self.restart_all()
        self.wait("an object is deleted", lambda: not set(names) <= set(self.bucket.names()))
        self.assertTrue(GRACE_S <= self.scene.clock.now - started_at < GRACE_S + 12, self.scene.clock.now - started_at)
        self.wait("all are deleted", is_deleted)

    def test_trimmed_records(self):
        """If this failed, a mistaken trim could not be undone, or restarts would keep its objects indefinitely."""
        self.check(lambda: self.admin.delete_records("t", 0, 10), lambda: min(self.names()).end > 10)
        self.assert_all_readable(10)

    def test_a_deleted_topic(self):
        """If this failed, a mistaken deletion could not be undone, or would leave objects behind."""
        self.check(
            lambda: self.admin.delete_topic("t"),
            lambda: all("/store-" in name or name.endswith("/lease") for name in self.bucket.objects),
        )

    def test_the_end_of_a_deleted_topic(self):
        """If this failed, a restore could not name the records that an outage of the store has kept from it."""
        self.fill()
        self.do(set_grace(self.admin, GRACE_S))
        self.bucket.fault = "refuses"
        self.produce(3)
        self.do(self.admin.delete_topic("t"))
        self.scene.run_for(3)
        self.bucket.fault = ""
        self.wait("the end is stored", lambda: parse_final_ends(self.bucket.objects) == {0: len(self.times)})


class Lease(ShortProbes):
    def test_another_cluster_renews_it(self):
        """If this failed, a test cluster from a copy of the data directories would delete the original's objects."""
        self.fill()
        names, path = self.bucket.names(), lease_path(self.leader.node.identity.cluster)
        for member in self.scene.members.values():
            member.kill()
        for number in range(40):
            self.bucket.store(path, b"original %d" % number)
            self.scene.run_for(0.5)
            if number == 0:
                self.wait("a node leads", lambda: all(peer.node for peer in self.scene.members.values()))
                self.bucket.store(path, b"original, again")
                self.do(self.admin.delete_records("t", 0, 10))
        self.assertLessEqual(set(names), set(self.bucket.names()))
        self.assertIn("Another running cluster with this one's ID", self.problems())
        self.wait("the lease has expired", lambda: min(self.names()).end > 10)
        self.assertNotIn("Another running cluster", self.problems())


class Footers(TierCase):
    def test_a_check_continues(self):
        """If this failed, checks of a large bucket would time out, or would never reach its newest objects."""
        self.enterContext(mock.patch.object(service, "FOOTER_CHECK_S", 0.01))
        self.fill()
        self.scene.tier_rules = False
        name = self.bucket.names()[-1]
        original, self.bucket.objects[name] = self.bucket.objects[name], self.bucket.objects[name][:-1]
        reports = self.do(self.leader.node.tiers.check_report())
        while reports[-1]["unread"]:
            reports += self.do(self.leader.node.tiers.check_report())
        self.assertEqual([report["missing"] for report in (reports[0], reports[-1])], [[], ["t-0"]])
        self.bucket.objects[name] = original
