"""The conditions for deleting objects from the bucket."""

from twisted.internet.defer import Deferred, succeed

from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.tiers import deleted_topics
from nebula.broker.tiers.id_object import TierRefused
from nebula.broker.tiers.lease import LEASE_S
from nebula.broker.tiers.partition import LATE_UPLOAD_S
from nebula.cluster.commands import DeleteTopic
from nebula.model import InvariantBroken
from nebula.records.tier_metadata import deletion_times, deletions_prefix, lease_path, parse_final_ends
from tests.broker.tiers.node import TierCase
from tests.broker.upkeep.node import START_MS

TIER = "quick"

ALL = [(0, 2), (2, 4), (4, 6)]
GRACE_MS = 24_000


class UploadedCase(TierCase):
    def setUp(self):
        super().setUp()
        self.upload()

    def stored_at(self, later_ms, doubt_ms=0):
        self.node.now_ms, self.node.doubt_ms = START_MS + later_ms, doubt_ms
        self.probe()
        return self.stored()

    def kept(self):
        return [(row["topic"], row["before"], row["until_ms"] - START_MS) for row in self.report("tier/kept")["rows"]]


class ExpiredObjectTests(UploadedCase):
    def test_whole_objects_before_the_log_start(self):
        """If this failed, an object with live records would be deleted, or an expired one would stay."""
        for start, left in (1, ALL), (2, ALL[1:]), (5, ALL[2:]):
            self.trim(start)
            self.assertEqual((self.stored(), self.kept()), (left, []))

    def test_the_description_is_written_first(self):
        """If this failed, a backup check could take expired objects for lost ones."""
        self.bucket.requests.clear()
        self.trim(2)
        self.assertEqual(
            [method for method, _name in self.bucket.requests if method in ("put", "delete")], ["put", "delete"]
        )

    def test_the_log_start_must_be_durable(self):
        """If this failed, objects would be deleted before a log start that the next leader does not know."""
        durable = Deferred()
        self.replica.follow_start(4)
        self.replica.delete_records = lambda _before: durable
        self.tick()
        self.node.result(durable.callback, 3)
        self.flushLoggedErrors(InvariantBroken)
        self.assertEqual(self.stored(), ALL)

    def test_the_grace_period(self):
        """If this failed, trimmed records could not be restored for the promised time, or would stay indefinitely."""
        self.set_grace(GRACE_MS)
        self.trim(2)
        self.node.now_ms += 5000
        self.trim(4)
        self.restart(self.bucket)
        self.assertEqual(self.report("tier/kept"), {"rows": [], "listed": 0, "tiered": 2})
        self.assertEqual(self.stored_at(GRACE_MS, doubt_ms=1), ALL)
        self.assertEqual((self.kept(), self.report("tier/kept")["listed"]), ([("t", 4, GRACE_MS + 5000)], 2))
        self.assertEqual(self.stored_at(GRACE_MS), ALL[1:])
        self.assertEqual(self.stored_at(GRACE_MS + 5000), ALL[2:])

    def test_a_purge(self):
        """If this failed, a purge would end the grace period of another topic, or of later deletions."""
        self.set_grace(GRACE_MS)
        self.trim(2)
        self.order("tier-purge", "f" * 32)
        self.assertEqual(self.stored_at(0), ALL)
        self.order("tier-purge", self.topic_id)
        self.trim(4)
        self.assertEqual(self.stored(), ALL[1:])
        self.node.submit(DeleteTopic("t"))
        self.assertEqual(self.stored_at(0), ALL[1:])
        self.order("tier-purge", self.topic_id)
        self.assertEqual(self.stored_at(0), [])

    def test_a_bucket_over_its_quota(self):
        """If this failed, a full bucket could never be emptied."""
        self.bucket.failing = {"put": ""}
        self.trim(2)
        self.assertEqual(self.stored(), ALL[1:])
        self.node.submit(DeleteTopic("t"))
        self.assertEqual(self.stored_at(0), [])

    def test_keys_that_may_not_delete(self):
        """If this failed, a refused deletion would stop uploads, stay unreported, or be forgotten."""
        self.bucket.failing = {"delete": ""}
        self.trim(2)
        self.upload(0, 0, 0)
        self.assertEqual(len(self.stored()), 6)
        self.assertIn("Uploads and reads continue", self.problems())
        self.bucket.failing = {}
        self.assertEqual((self.stored_at(0)[0], self.problems()), ((2, 4), ""))


class LeaseTests(UploadedCase):
    def write_lease(self, content):
        self.bucket.put(lease_path(self.cluster_id), content)
        self.probe()
        return self.bucket.objects[lease_path(self.cluster_id)]

    def test_the_lease_of_an_unknown_process(self):
        """If this failed, a copy of the cluster would delete the original's objects, or a restart end all deletion."""
        self.assertEqual(self.write_lease(b"other 1"), b"other 1")
        self.trim(2)
        self.node.submit(DeleteTopic("t"))
        self.tick(LEASE_S - 4)
        self.assertEqual(self.stored(), ALL)
        self.assertEqual(self.stored_at(0), [])

    def test_the_lease_of_a_peer(self):
        """If this failed, the controller would not renew the lease,
        or would mistake its predecessor for another cluster."""
        self.hellos["n2"] = {"tier": self.bucket.url, "run": "peer"}
        self.assertEqual(self.write_lease(b"peer 1").decode(), f"{self.node.broker.identity.run} {START_MS}\n")

    def test_a_lease_that_another_cluster_renews(self):
        """If this failed, two clusters would upload to one folder, or one late write would stop uploads."""
        for number, is_stopped in enumerate((False, False, True, True, True)):
            self.write_lease(b"other %d" % number)
            self.assertEqual(
                ("Another running cluster" in self.problems(), self.tiers.health.may_change()),
                (is_stopped, not is_stopped),
            )
        self.tick(LEASE_S)
        self.assertTrue(self.tiers.health.may_delete())

    def test_a_lease_that_cannot_be_read(self):
        """If this failed, a node would delete objects without knowing whether a copy of its cluster uses them."""
        self.bucket.failing = {"get": lease_path(self.cluster_id)}
        self.restart(self.bucket)
        self.report("tier/check")  # verifies the store
        self.trim(2)
        self.assertEqual(self.stored(), ALL)
        self.bucket.failing = {}
        self.assertEqual(self.stored_at(0), ALL[1:])


class DeletedTopicTests(UploadedCase):
    def test_its_folder_is_emptied_twice(self):
        """If this failed, late uploads would stay indefinitely, or the objects of other topics would be deleted."""
        self.node.create("other", remote_storage_enable="true")
        self.node.segments(0, topic="other")
        self.bucket.put(f"tiers/{self.cluster_id}/unknown/0/x", b"x")
        late = self.paths()[0]
        self.node.submit(DeleteTopic("t"))
        self.assertEqual((self.stored_at(0), self.kept()), ([], []))
        self.tick(LATE_UPLOAD_S - 10)
        self.bucket.put(late, b"late")
        self.assertIn(self.topic_id, self.node.cluster.state.tiered)
        self.probe()
        self.assertNotIn(self.topic_id, " ".join([*self.bucket.objects, *self.node.cluster.state.tiered]))
        self.assertEqual(len(self.bucket.names("tiers")), 2)
        self.assertRegex(self.problems(), r"^warn: \S+/unknown belongs to no topic of this cluster.$")

    def test_the_grace_period(self):
        """If this failed, a deleted topic would vanish early, or a new controller would begin its period again."""
        self.set_grace(GRACE_MS)
        self.node.segments(0)
        self.node.submit(DeleteTopic("t"))
        self.assertEqual(self.stored_at(0), ALL)
        self.assertEqual(parse_final_ends(self.bucket.objects), {0: 8})
        self.assertEqual(
            deletion_times(self.bucket.names(deletions_prefix(self.cluster_id))), {self.topic_id: START_MS}
        )
        self.restart(self.bucket)
        self.assertEqual((self.stored_at(GRACE_MS, doubt_ms=1), self.kept()), (ALL, [("t", None, GRACE_MS)]))
        self.assertEqual(self.stored_at(GRACE_MS), [])
        self.tick(LATE_UPLOAD_S)
        self.assertNotIn(self.topic_id, " ".join(self.bucket.objects))

    def test_a_deletion_whose_time_cannot_be_stored(self):
        """If this failed, a failing store would end a grace period, or be reported as having no deleted records."""
        self.set_grace(GRACE_MS)
        self.bucket.failing = {"put": ""}
        self.node.submit(DeleteTopic("t"))
        self.assertEqual(self.stored_at(10 * GRACE_MS), ALL)
        self.bucket.failing = {"get": ""}
        self.assertRaises(TierRefused, self.kept)

    def test_an_end_that_may_not_be_final(self):
        """If this failed, a restore would take a former leader's end for that of the deleted partition."""
        self.set_grace(GRACE_MS)
        self.tiers.leader_changed(self.replica, (0, None))
        self.replica.doubted = True
        self.node.submit(DeleteTopic("t"))
        self.probe()
        self.assertEqual(parse_final_ends(self.bucket.objects), {})

    def test_a_controller_that_is_deposed(self):
        """If this failed, a former controller would delete the objects of a topic that is tiered again."""
        self.node.submit(DeleteTopic("t"))
        controller, confirmed = self.node.replicas.groups[CONTROLLER], Deferred()
        controller.confirmed = lambda: confirmed
        self.assertEqual(self.stored_at(0), ALL)
        controller.doubted = True
        confirmed.callback(None)
        self.assertEqual(self.stored_at(0), ALL)

    def test_a_purge_in_a_full_bucket(self):
        """If this failed, a bucket that takes no more objects could not be emptied by deleting a topic."""
        self.set_grace(GRACE_MS)
        self.bucket.failing = {"put": ""}
        self.node.submit(DeleteTopic("t"))
        self.order("tier-purge", self.topic_id)
        self.assertEqual(self.stored_at(0), [])

    def test_each_topic_has_its_own_grace_period(self):
        """If this failed, the end of one grace period would shorten or restart that of another topic."""
        self.patch(deleted_topics, "MAX_DELETED", 2)
        self.set_grace(GRACE_MS)
        self.node.create("early", 2, remote_storage_enable="true")
        folder = f"tiers/{self.cluster_id}/{self.node.cluster.topic('early').topic_id}"
        for name in ("0/a", "1/a", "1/b", "1/c"):
            self.bucket.put(f"{folder}/{name}", b"x")
        for later_ms, topic in enumerate(("early", "t")):
            self.node.submit(DeleteTopic(topic))
            self.stored_at(later_ms)
        self.assertEqual((self.stored_at(GRACE_MS), self.bucket.names(folder)), (ALL, []))
        self.tick(LATE_UPLOAD_S)
        self.assertEqual(
            deletion_times(self.bucket.names(deletions_prefix(self.cluster_id))), {self.topic_id: START_MS + 1}
        )

    def test_a_purge_spares_other_deleted_topics(self):
        """If this failed, `nebula tier purge` would delete the objects of topics that it did not name."""
        self.set_grace(GRACE_MS)
        self.node.create("other", remote_storage_enable="true")
        other_id = self.node.cluster.topic("other").topic_id
        self.node.submit(DeleteTopic("other"), DeleteTopic("t"))
        self.order("tier-purge", other_id)
        self.assertEqual((self.stored_at(0), self.kept()), (ALL, [("t", None, GRACE_MS)]))

    def test_a_node_that_may_not_delete_yet(self):
        """If this failed, objects would be deleted on outdated metadata, or while one peer has another bucket."""
        self.node.submit(DeleteTopic("t"))
        self.hellos["n2"] = same = {"tier": self.bucket.url}
        for self.node.cluster.caught_up, self.hellos["n3"], left in (
            (False, same, ALL),
            (True, {"tier": same["tier"] + "2"}, ALL),
            (True, same, []),
        ):
            self.assertEqual(self.stored_at(0), left)

    def test_a_topic_is_remembered_until_its_objects_are_gone(self):
        """If this failed, objects that could not be deleted would stay in the bucket indefinitely."""
        self.bucket.failing = {"delete": "tiers"}
        self.node.submit(DeleteTopic("t"))
        self.tick(LATE_UPLOAD_S, LATE_UPLOAD_S + 1)
        self.bucket.failing = {}
        self.assertEqual((self.stored_at(0), self.node.cluster.state.tiered), ([], {self.topic_id}))


class SwitchingOffTests(UploadedCase):
    def switch_off(self, discards="true", **configs):
        self.node.configure(remote_storage_enable="false", remote_log_delete_on_disable=discards, **configs)
        self.probe()
        return self.replica.log_start

    def test_only_cold_records_are_given_up(self):
        """If this failed, switching off would delete local records, or history without the user's confirmation."""
        self.release(4)
        self.assertEqual(self.switch_off("false"), 0)
        self.assertEqual((self.switch_off(), self.stored()), (4, ALL[2:]))

    def test_files_that_followers_may_have_deleted(self):
        """If this failed, the next leader would offer records that it cannot read."""
        self.replica.tier.release_local(4)
        self.assertEqual(self.switch_off(), 4)

    def test_an_outdated_view(self):
        """If this failed, a node would delete the history by a config that has been changed back."""
        self.release(4)
        self.node.cluster.confirm_state = lambda: succeed(False)
        self.assertEqual(self.switch_off(), 0)
        confirmed = Deferred()
        self.node.cluster.confirm_state = lambda: confirmed
        self.tick()
        self.node.configure(remote_storage_enable="true")
        self.node.result(confirmed.callback, True)
        self.assertEqual(self.replica.log_start, 0)

    def test_a_node_without_a_bucket(self):
        """If this failed, a missing --tier would delete the history or go unreported, or could not be made final."""
        self.release(4)
        self.restart(None)
        self.assertEqual(self.switch_off("false"), 0)
        self.assertIn("bad: n1 has no bucket", self.problems())
        self.assertIn("has no tiered storage", self.report("tier/check")["problems"][0])
        self.assertRaises(TierRefused, self.order, "tier-adopt")
        self.assertEqual((self.switch_off(), self.problems()), (4, ""))

    def test_compaction_outdates_all_objects(self):
        """If this failed, deleted keys would come back from the bucket when the topic is tiered again."""
        self.set_grace(GRACE_MS)
        self.release(2)
        late = self.paths()[0]
        self.assertEqual(
            (self.switch_off("false", cleanup_policy="compact"), self.stored(), self.replica.tier), (2, [], None)
        )
        self.bucket.put(late, b"late")
        for purges in ({self.topic_id}, set()):
            self.tick(LATE_UPLOAD_S + 1)
            self.assertEqual(self.node.cluster.state.tier_purges, purges)

    def test_a_node_without_a_bucket_tries_again(self):
        """If this failed, one election of the controller would keep consumers waiting for records that are given up."""
        self.release(4)
        self.restart(None)
        responses = iter([False, True])
        self.node.cluster.confirm_state = lambda: succeed(next(responses))
        self.assertEqual(self.switch_off(), 4)
