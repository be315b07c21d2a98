"""A node uses only the store that the cluster has recorded."""

from twisted.internet.defer import fail

from nebula.broker.tiers.calls import check_tier_store
from nebula.broker.tiers.id_object import TierRefused
from nebula.model import NebulaError
from nebula.records.tier_metadata import id_object_path
from tests.broker.tiers.node import TierCase

TIER = "quick"


class StoreIdentityTests(TierCase):
    def remove_id_object(self):
        del self.bucket.objects[id_object_path(self.cluster_id, self.node.cluster.state.tier_store.store_id)]

    def test_all_nodes_must_accept_the_store(self):
        """If this failed, records would be uploaded to a store that another node cannot read."""
        self.hellos["n2"] = {"tier": self.bucket.url}
        self.node.segments(0)
        for self.peer_response in (lambda *_call: "n2 objects", lambda *_call: fail(NebulaError("gone"))):
            self.probe()
            self.assertEqual((self.node.cluster.state.tier_store, len(self.bucket.objects)), (None, 1))
            self.assertIn("right store: n2 ", self.problems())
        self.assertRaises(TierRefused, self.order, "tier-adopt")
        self.peer_response = lambda *_call: ""
        self.probe()
        self.assertEqual((self.stored(), self.problems()), ([(0, 2)], ""))

    def test_objections(self):
        """If this failed, a node would accept a store that is not its own, or that lacks its records."""
        self.upload()
        self.release()
        recorded = self.node.cluster.state.tier_store

        def objection(store_id=recorded.store_id, url=recorded.url, needs_records=True):
            return self.node.result(self.calls.ask, "n1", check_tier_store, store_id, url, needs_records)

        self.assertEqual(objection(), "")
        self.assertIn("not s3://other", objection(url="s3://other"))
        self.assertIn("endpoints differ", objection(store_id="other"))
        del self.bucket.objects[self.paths()[0]]
        self.assertIn("lacks the records", objection())
        self.assertEqual(objection(needs_records=False), "")
        self.bucket.failing = {"get": ""}
        self.assertIn("cannot use the store", objection())
        self.restart(None)
        self.assertIn("no --tier", objection())

    def test_an_upload_to_another_store(self):
        """If this failed, files would be deleted after a changed endpoint has sent their objects elsewhere."""
        self.upload(0)
        self.remove_id_object()
        self.node.segments(0)
        self.tick(0.1)
        self.assertEqual((self.replica.tier.uploaded, self.release()), (2, 0))
        self.assertIn("bad: The store of n1 is not the cluster's", self.problems())

    def test_a_deletion_in_another_store(self):
        """If this failed, a changed endpoint would delete objects in a copy of the bucket."""
        self.upload(0)
        self.remove_id_object()
        self.bucket.failing = {"put": ""}
        self.trim(2)
        self.assertEqual(self.stored(), [(0, 2)])

    def test_a_moved_bucket(self):
        """If this failed, a mistyped URL would split a log, or a bucket with a loss could not be adopted."""
        self.upload(0)
        self.release()
        self.bucket.url = "s3://moved"
        self.bucket.delete(self.paths())
        self.restart(self.bucket)
        self.upload(0)
        self.assertEqual(self.stored(), [])
        self.assertRegex(self.problems(), "^bad: The cluster's bucket is s3://events/prod.*$")
        self.order("tier-adopt")
        self.probe()
        self.assertEqual((self.node.cluster.state.tier_store.url, self.stored()), ("s3://moved", [(2, 4)]))

    def test_listings_of_another_store_are_repeated(self):
        """If this failed, the objects of another store would count as uploaded."""
        self.node.segments(0)
        self.bucket.failing = {"put": "tiers"}
        self.tick()
        right, self.bucket.failing = dict(self.bucket.objects), {}
        self.probe()
        self.remove_id_object()
        self.probe()
        self.bucket.objects = right
        self.probe()
        self.assertEqual(self.stored(), [(0, 2)])

    def test_a_check_reads_the_id_object(self):
        """If this failed, a check would pass on another store, or the node would keep writing to that one."""
        self.assertEqual((self.report("tier/check")["problems"], self.tiers.health.may_change()), ([], True))
        self.remove_id_object()
        self.assertIn("is not the cluster's", self.report("tier/check")["problems"][0])
        self.probe()
        self.assertEqual(self.bucket.objects, {})

    def test_one_objection_among_several_peers(self):
        """If this failed, a store would be recorded although it lacks the records of one node."""
        self.hellos |= {name: {"tier": self.bucket.url} for name in ("n2", "n3", "n4")}
        self.peer_response = lambda node, _call, args: "n3 lacks records" if (node, args[-1]) == ("n3", True) else ""
        self.probe()
        self.assertIsNone(self.node.cluster.state.tier_store)
        self.order("tier-adopt")  # the operator accepts that objects are lost
        self.assertTrue(self.tiers.health.may_change())

    def test_most_partitions_must_have_their_records(self):
        """If this failed, a store with half of the records would be accepted, or one lost object would rule it out."""
        self.upload(0)
        self.release()
        self.bucket.put(self.paths()[0], b"")
        recorded = self.node.cluster.state.tier_store
        for name, is_refused in ("u", True), ("v", False):
            self.node.create(name, remote_storage_enable="true")
            self.node.segments(0, topic=name)
            self.tick()
            self.replica = self.node.replica(name)
            self.release()
            objection = self.node.result(self.calls.ask, "n1", check_tier_store, recorded.store_id, recorded.url, True)
            self.assertEqual("lacks the records" in objection, is_refused)
