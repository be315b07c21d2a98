"""Reading records that are only in the bucket, reporting those that are lost, and giving them up."""

from twisted.internet.defer import Deferred
from twisted.logger import capturedLogs, formatEvent

from nebula.broker.lifecycle.operations import AdminAcl
from nebula.broker.tiers import service
from nebula.broker.tiers.id_object import TierRefused
from nebula.broker.tiers.partition import LIST_AGAIN_S
from nebula.storage import NotLocal
from tests.broker.tiers.node import TierCase
from tests.broker.upkeep.node import START_MS, records_in

TIER = "quick"


class ColdCase(TierCase):
    """Four objects have two records each. Only those of the last one are also on the disk."""

    def setUp(self):
        super().setUp()
        self.upload(10, 50, 20, 30)
        self.release(6)
        self.second = self.paths()[1]

    def read(self, offset, max_bytes=1000, below=8):
        """The offsets that a fetch gets after any download."""
        for _ in range(2):
            batches = self.node.result(self.replica.batches_at, offset, max_bytes, below)
        return [record.offset for record in records_in(batches.chunks)]

    def offset_at(self, time_ms):
        result = self.node.result(self.replica.offset_for_time, START_MS + time_ms)
        return result and result[1]

    def holes(self):
        return self.report("tier/topics/", "t")["partitions"][0]["holes"]

    def check(self):
        return " ".join(self.report("tier/check")["problems"])


class ReadTests(ColdCase):
    def test_reads_by_offset(self):
        """If this failed, a consumer would get the wrong records, or more than it may."""
        self.assertEqual([self.read(3), self.read(0, max_bytes=1), self.read(4, below=5)], [[3], [0], [4]])
        self.assertEqual(self.replica.tier.newest_ms_at(2), START_MS + 50)
        self.assertEqual([self.bucket.requests.count(("get", path)) for path in self.paths()], [1, 1, 1, 0])

    def test_readers_are_woken(self):
        """If this failed, each fetch of an object would wait for its timeout, or for a download of its own."""
        woken = []
        self.replica.watch(lambda: woken.append(True))
        self.read(0)
        self.assertTrue(woken)
        self.assertTrue(self.replica.batches_at(4, 1000, 8).chunks)

    def test_lookups_by_time(self):
        """If this failed, a consumer that starts at a time would skip records, or get deleted ones."""
        self.assertEqual([self.offset_at(time_ms) for time_ms in (10, 11, 51, 50)], [0, 2, None, 2])
        for start, first, newest in (3, 3, (50, 3)), (4, None, (30, 6)):
            self.trim(start)
            self.assertEqual(self.offset_at(50), first)
            self.assertEqual(self.node.result(self.replica.max_timestamp), (START_MS + newest[0], newest[1]))
        self.assertEqual([self.offset_at(time_ms) for time_ms in (0, 21)], [4, 6])

    def test_the_newest_cold_timestamp_is_carried_over(self):
        """If this failed, lookups would skip the bucket after a second deletion of files."""
        self.release(8)
        self.assertEqual(self.offset_at(40), 2)

    def test_a_bucket_that_cannot_be_listed(self):
        """If this failed, an outage would look like an empty partition, or stop lookups of local records."""
        self.node.segments(60)
        self.restart(self.bucket)
        self.bucket.failing = {"list": "tiers"}
        self.assertRaises(NotLocal, self.read, 0)
        self.node.clock.advance(2)
        self.assertRaises(NotLocal, self.replica.batches_at, 0, 1000, 8)
        self.assertRaises(NotLocal, self.offset_at, 50)
        self.assertEqual(self.offset_at(51), 8)
        self.assertIn("t-0 could not be checked", self.check())

    def test_a_missing_object(self):
        """If this failed, consumers would skip lost records, or wait on after the object is restored."""
        data = self.bucket.objects.pop(self.second)
        self.assertRaises(NotLocal, self.read, 2)
        self.tick(LIST_AGAIN_S)
        self.assertIn("bad: The offsets 2 to 3 of t-0 are missing", self.problems())
        self.assertEqual((self.holes(), self.report("tier/check")["missing"]), ([(2, 4, "missing")], ["t-0"]))
        self.assertRaises(NotLocal, self.offset_at, 20)
        self.assertRaises(NotLocal, self.node.result, self.replica.max_timestamp)
        self.bucket.put(self.second, data)
        self.tick(LIST_AGAIN_S + 1)
        self.assertEqual((self.read(2), self.problems()), ([2, 3], ""))

    def test_a_truncated_object(self):
        """If this failed, a check would pass with a truncated object, or fail after its repair."""
        self.assertEqual(self.check(), "")
        data = self.bucket.objects[self.second]
        self.bucket.put(self.second, data[:-1])
        self.assertIn(f"{self.second} is corrupt", self.check())
        self.assertRaises(NotLocal, self.read, 2)
        self.trim(3)
        self.assertEqual(self.holes(), [(3, 4, "corrupt")])
        self.bucket.put(self.second, data)
        self.assertEqual((self.check(), self.holes()), ("", []))

    def test_an_unreadable_object(self):
        """If this failed, an archived object would look empty, or its problem would outlast the repair."""
        self.bucket.failing = {"get": self.second}
        self.assertRaises(NotLocal, self.read, 2)
        self.assertEqual((self.problems(), self.holes()), ("", [(2, 4, "unreadable")]))
        self.assertIn("t-0 could not be checked", self.check())
        self.node.clock.advance(4)
        self.assertRaises(NotLocal, self.node.result, self.replica.batches_at, 2, 1000, 8)
        self.assertIn("Consumers of t-0 wait there", self.problems())
        self.bucket.failing = {}
        self.probe()
        self.assertEqual((self.problems(), self.holes()), ("", []))

    def test_the_largest_timestamp_of_a_trimmed_object(self):
        """If this failed, a new leader would overlook the rest of an object that begins before the log start."""
        self.upload(40, 60)
        self.node.segments(20)
        self.release()
        self.trim(11)
        self.restart(self.bucket)
        self.assertEqual(self.node.result(self.replica.max_timestamp), (START_MS + 60, 11))

    def test_the_leader_changes_during_a_lookup(self):
        """If this failed, a former leader would respond by an outdated log."""
        lookup = Deferred.fromCoroutine(self.replica.offset_for_time(START_MS))
        self.node.result(self.tiers.closing, self.replica)
        self.failureResultOf(lookup, NotLocal)

    def test_a_waiting_read_of_a_corrupt_object(self):
        """If this failed, a lookup would pass over a corrupt object, and return a later offset."""
        self.bucket.put(self.second, b"corrupt")
        self.assertRaises(NotLocal, self.offset_at, 20)


class CheckTests(ColdCase):
    def test_a_healthy_bucket(self):
        """If this failed, a check would raise a false alarm, or leave its object behind."""
        report = self.report("tier/check")
        self.assertEqual([report[key] for key in ("problems", "missing", "tiered", "unread")], [[], [], 1, 0])
        self.assertEqual([(row["local_start"], row["uploaded"]) for row in report["partitions"]], [(6, 8)])
        self.assertEqual(self.bucket.names("checks"), [])

    def test_each_permission_is_tested(self):
        """If this failed, a check would pass with keys that lack a permission."""
        for operation in ("put", "list", "get", "delete"):
            self.bucket.failing = {operation: "checks"}
            self.assertIn(f"cannot use the object store: Cannot {operation}", self.check())

    def test_a_store_that_misbehaves(self):
        """If this failed, a check would accept a store that changes objects or does not list them."""
        for method, response in ("get", b"other"), ("list", []):
            patch = self.patch(self.bucket, method, lambda *_, response=response: response)
            self.assertIn("Use another store", self.check())
            patch.restore()

    def test_a_check_that_runs_out_of_time(self):
        """If this failed, an unfinished check would pass for a whole one, or not download the oldest object."""
        self.patch(service, "FOOTER_CHECK_S", 0)
        self.assertEqual(self.report("tier/check")["unread"], 4)
        self.trim(2)
        self.bucket.failing = {"get": self.second}
        self.assertIn("could not be checked", self.check())

    def test_an_outage(self):
        """If this failed, one failed request would be a problem, or a lasting outage would be none."""
        self.bucket.failing = {"put": "tiers"}
        self.upload(0)
        self.assertEqual(self.problems(), "")
        self.tick(4)
        self.bucket.failing = {"put": ""}
        self.tick(10, 20)
        self.assertRegex(self.problems(), "^bad: The object store has failed .* Records stay on the disk.* full in .*$")
        self.assertEqual(self.metric("disk_full_seconds"), 7200)
        self.bucket.failing, self.bucket.keys_error = {}, "invalid"
        self.assertEqual(self.check(), "n1 still uses its previous keys: invalid. Correct the keys file.")

    def test_only_records_are_refused(self):
        """If this failed, writing the partition's description would make a check pass although no upload succeeds."""
        self.bucket.failing = {"put": "tiers"}
        self.upload(0)
        self.tick(4)
        self.assertIn("t-0 could not be checked: Cannot put tiers/", self.check())
        self.assertIn("t-0 cannot upload", self.problems())
        self.bucket.failing = {}
        self.assertEqual(self.check(), "")

    def test_permissions_of_reports(self):
        """If this failed, any user could write to the bucket, or learn about other topics."""
        acls = [acl for name in ("tier/check", "tier/kept", "tier/topics/") for acl in self.operation(name).acls]
        self.assertEqual(acls, [AdminAcl.ALTER_CLUSTER, AdminAcl.ALTER_CLUSTER, AdminAcl.DESCRIBE_TOPIC])
        self.assertEqual(
            (self.report("tier/topics/", "u"), self.tiers.status("u")["partitions"]), ({"partitions": []}, [])
        )

    def test_problems_are_logged_once(self):
        """If this failed, the log would lack an outage or its end, or be flooded with it."""
        self.hellos["n2"] = {}
        with capturedLogs() as events:
            for self.bucket.failing in [{"list": ""}] * 4 + [{}] * 2:
                self.probe()
        self.assertRegex(
            "\n".join(map(formatEvent, events)), "^The bucket of n1.*\n.*are retried.*\n.*no longer fail.$"
        )

    def test_every_partition_is_counted_and_checked(self):
        """If this failed, a check would pass without a report of some partitions, or with one that cannot be listed."""
        self.node.create("t2", 2, remote_storage_enable="true")
        self.node.create("plain")
        self.tick()
        self.bucket.failing = {"list": self.node.replica("t2", 1).tier.prefix}
        report = self.report("tier/check")
        self.assertEqual((report["tiered"], [text.split()[0] for text in report["problems"]]), (3, ["t2-1"]))
        self.assertEqual([row["topic"] for row in self.report("tier/topics/", "t")["partitions"]], ["t"])


class LostObjectTests(ColdCase):
    def give_up(self, offset):
        self.order("tier-skip", f'["t", 0, {offset}]')

    def assert_refused(self, offset, reason):
        before = self.paths()
        self.assertRaisesRegex(TierRefused, reason, self.give_up, offset)
        self.assertEqual(self.paths(), before)

    def test_only_the_named_hole(self):
        """If this failed, a skip would give up other records too, or consumers would still wait."""
        first, _, third, _ = self.paths()
        self.bucket.put(first, b"corrupt")
        del self.bucket.objects[third]
        self.give_up(0)
        self.assertEqual((self.holes(), self.read(0)), ([(4, 6, "missing")], []))
        self.give_up(5)
        self.relist()
        self.assertEqual((self.holes(), self.read(2)), ([], [2, 3]))

    def test_records_that_are_not_lost(self):
        """If this failed, a skip would delete an intact object."""
        for operation, reason in ("get", "access denied"), ("list", "could not be listed"), ("none", "is intact"):
            self.bucket.failing = {operation: "tiers"}
            self.assert_refused(2, reason)
        self.trim(1)
        for offset in (0, 6):
            self.assert_refused(offset, "is not among")

    def test_a_bucket_that_may_be_the_wrong_one(self):
        """If this failed, records would be given up that the right bucket has."""
        del self.bucket.objects[self.second]
        self.hellos["n2"] = {}
        self.assert_refused(2, "other problems")
        self.hellos.clear()
        self.add_foreign(8, 9)
        self.assert_refused(2, "other problems")

    def test_invalid_orders(self):
        """If this failed, a mistyped order would seem to succeed."""
        self.node.create("plain")
        for value in ("", "1", '["t", 0]', '["t", 1, 0]', '["plain", 0, 0]'):
            self.assertRaises(TierRefused, self.order, "tier-skip", value)

    def test_an_earlier_hole_is_not_given_up(self):
        """If this failed, skipping one hole would also give up records that can still be restored."""
        self.bucket.delete(self.paths()[::2])
        self.give_up(4)
        self.assertEqual(self.holes(), [(0, 2, "missing")])
