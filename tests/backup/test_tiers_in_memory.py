"""Backups that refer to the objects of a tier, and restores from the tier alone."""

import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest import mock

from nebula.backup import cluster_access, tier_references
from nebula.backup.catalog import BackupFailed
from nebula.backup.checking import take_inventory
from nebula.backup.making import TIERED
from nebula.backup.restore_points import prune
from nebula.backup.schema_ids import is_reservation
from nebula.backup.tier_recovery import include_deleted_records, restore_plan
from nebula.backup.tier_references import TierListing, unkept_records
from nebula.cluster.configs import RESTORING
from nebula.errors.client import (
    TimedOut,
)
from nebula.records.schedules import DELIVERY_ID
from nebula.records.tier_metadata import (
    PartitionDescription,
    PositionsSnapshot,
    RegistrySnapshot,
    deletion_path,
    description_path,
    final_end_path,
    positions_path,
    registry_path,
)
from nebula.records.tier_objects import ObjectWriter, partition_prefix
from tests.backup.memory_cluster import COMPACTED, T0, T1, MemoryCase, MemoryCluster, before
from tests.backup.test_registry_merge import schema

TIER = "quick"

NO_BACKUP, NO_SCHEDULES = "no backup is used", "any pending schedules and waiting retries of t"
UNKNOWN_END = "not verified: the ends of tiered partitions"


class TieredCase(MemoryCase):
    """The topic has the records a to h. Three objects have the first six."""

    def setUp(self):
        super().setUp()
        self.old.set_configs("t", {TIERED: "true"})
        self.log.write("efgh")
        self.topic_id = self.old.topic().id.hex()
        self.status = {"partition": 0, "local_start": 6, "stored_bytes": 1, "holes": []}
        self.old.reports["tier/topics/t"] = {"partitions": [self.status]}
        self.objects = [self.upload(first, first + 2) for first in (0, 2, 4)]
        self.describe()

    def upload(self, first, end, partition=0):
        writer = ObjectWriter()
        list(writer.add(b"".join(self.log.batches[each] for each in range(first, end))))
        writer.aborted.update((row["producer_id"], row["first_offset"], marker) for marker, row in self.log.aborted)
        name = f"{partition_prefix('old', self.topic_id, partition)}/{writer.name}"
        self.bucket.put(name, writer.encode())
        self.status["uploaded"] = end
        return name

    def describe(self, partition=0, **changes):
        fields = {
            "topic": "t",
            "partitions": 1,
            "replicas": 1,
            "configs": {TIERED: "true"},
            "log_start": 0,
            "uploaded": 6,
            "revision": 1,
        }
        self.bucket.put(
            description_path("old", self.topic_id, partition), PartitionDescription(**fields | changes).encode()
        )


class ReferenceTests(TieredCase):
    def test_only_the_local_tail_is_copied(self):
        """If this failed, a backup would copy the tier, or lack the records that are not uploaded."""
        self.patch(tier_references, "PAGE", 2)
        writer = self.back_up()
        self.assertEqual(
            (writer.offsets_to_copy, writer.referenced, self.restored(notes=[UNKNOWN_END])), (2, ["t"], "abcdefgh")
        )
        self.log.write("ij")
        self.upload(6, 9)
        self.assertEqual(
            [self.back_up().offsets_to_copy, self.back_up().offsets_to_copy, prune(self.place, 1)], [1, 0, 3]
        )
        self.assertEqual(self.restored(notes=None), "abcdefghij")

    def test_objects_that_are_gone(self):
        """If this failed, a backup would refer to objects that do not exist, although it can read their records."""
        self.bucket.delete(self.objects[1:2])
        catalog = self.back_up().catalog
        self.assertEqual((catalog.tier_ends, self.restored(notes=None)), ({"t": {"0": 2}}, "abcdefgh"))
        self.assertTrue(TierListing(self.place, "old").has_topics_of(catalog))
        self.bucket.delete([*self.objects, *self.bucket.names("metadata")])
        self.assertFalse(TierListing(self.place, "old").has_topics_of(catalog))
        self.upload(6, 8)
        self.assertEqual((self.back_up().offsets_to_copy, self.restored(notes=None)), (2, "abcdefgh"))

    def test_objects_of_another_history(self):
        """If this failed, a restore would bring back records that the partition never had."""
        for self.status["uploaded"], letters in (6, "vwxyz"), (-1, "uvwxyz"):
            self.bucket.delete([*self.bucket.names("backup"), *self.bucket.names("metadata")])
            self.log.truncate(0)
            self.log.write(letters)
            self.assertEqual(self.back_up(notes=["t-0 is copied"]).referenced, [])
            self.assertEqual(self.restored(notes=None), letters)

    def test_a_leader_that_has_not_listed_yet(self):
        """If this failed, objects would be trusted silently before their leader has compared them."""
        self.status.update(uploaded=-1, stored_bytes=0)
        with mock.patch.object(cluster_access, "SHORT_TIMEOUT_S", 0):
            self.back_up(incomplete=["a check that the tier's objects"])
        before(self.old, "pause", partial(self.status.update, stored_bytes=1))
        self.back_up(notes=["t-0 is copied"])

    def test_a_lost_object(self):
        """If this failed, a backup would count as complete without its records."""
        self.status["holes"] = [[2, 4, "corrupt"]]
        self.assertEqual(self.back_up(incomplete=["offsets 2 to 3 of t-0 .*corrupt"]).offsets_to_copy, 2)

    def test_a_chunk_has_the_records_of_a_lost_object(self):
        """If this failed, --keep would delete the last copy of those records."""
        self.back_up()
        self.bucket.put(self.upload(6, 8), b"corrupt")
        self.status["holes"] = [[6, 8, "corrupt"]]
        self.back_up()
        prune(self.place, 1)
        self.assertEqual(self.restored(notes=None), "abcdefgh")

    def test_a_partition_without_a_leader(self):
        """If this failed, a restore point would forget the objects that the previous one refers to."""
        self.back_up()
        self.old.available_offsets = lambda _partitions: {}
        self.assertEqual(self.back_up(incomplete=["no leader"]).catalog.tier_ends, {"t": {"0": 6}})

    def test_a_copy_of_a_tier_that_fails(self):
        """If this failed, one unreadable object would cost all later records, or stay lacking after its repair."""
        self.bucket.objects.clear()
        before(self.old, "fetch", TimedOut(), lambda _tp, offset: offset == 2, times=2)
        for self.status["holes"], missing, text in (
            ([], ["2 to 5"], "ab....gh"),
            ([[2, 4, "unreadable"]], ["2 to 3"], "ab..efgh"),
            ([], [], "abcdefgh"),
        ):
            self.back_up(incomplete=missing)
            self.assertEqual(self.restored(missing=2 * missing), text)

    def test_uploads_after_the_backup(self):
        """If this failed, a restore would lose later records and partitions, or bring back aborted records."""
        self.back_up()
        self.log.write("x", producer=1)
        self.log.finish(1, committed=False)
        self.log.write("i")
        self.upload(6, 11)
        self.upload(2, 4, partition=1)
        self.describe(1, partitions=3, log_start=1, uploaded=4)
        text = self.restored(missing=["offsets 1 to 1 of t-1"], notes=["includes 7 offsets", UNKNOWN_END, "t-2$"])
        self.assertEqual((text, self.new.text(*T1), self.new.partition_count("t")), ("abcdefgh..i", "..cd", 3))

    def commit_and_upload(self):
        first = self.log.end
        self.log.write("x", producer=1)
        self.log.finish(1, committed=True)
        self.upload(6, first + 2)

    def test_transactions_after_the_backup(self):
        """If this failed, an exactly-once application would repeat its output after a restore with status 0."""
        self.commit_and_upload()
        made = self.back_up().catalog.made
        self.assertEqual(self.restored(notes=None), "abcdefghx.")
        self.commit_and_upload()
        for options in {}, {"dry_run": True}, {"keep_closed": True}:
            with self.assertRaisesRegex(BackupFailed, f"transactions of t .* --at {made} .* --partial-transactions"):
                self.restored(**options)
            self.assertEqual(self.new.topics(), [])
        self.assertEqual(self.restored(restore_point=made), "abcdefghx.")
        self.assertEqual(self.restored(partial_transactions=True, notes=None), "abcdefghx.x.")

    def test_transactions_without_a_backup(self):
        """If this failed, the positions of a minute before would pass for those of the uploaded transactions."""
        self.commit_and_upload()
        self.assertRaisesRegex(BackupFailed, r"output\. Add --partial-transactions", self.restored, tier_only=True)
        self.assertEqual(self.restored(tier_only=True, partial_transactions=True, notes=None), "abcdefghx.")

    def test_a_transaction_in_any_object(self):
        """If this failed, a transaction among many objects would be restored without its offsets, also by a rerun."""
        for position in 0, 20, 39:
            self.setUp()
            for number in range(40):
                first = self.log.end
                self.log.write("x", producer=1 if number == position else None)
                if number == position:
                    self.log.finish(1)
                self.upload(first if number else 6, self.log.end)
            self.describe(uploaded=self.log.end)
            for _ in range(2):
                self.assertRaisesRegex(BackupFailed, "stay closed.* transactions of t ", self.restore, tier_only=True)
                self.assertEqual(self.new.own_configs("t")[RESTORING], "true")
        self.restore(tier_only=True, keep_closed=True, partial_transactions=True, notes=None)
        self.assertRaisesRegex(BackupFailed, "stay closed", self.restore, tier_only=True)
        self.restore(
            tier_only=True,
            dry_run=True,
            notes=[NO_BACKUP, UNKNOWN_END, "whether t has transactions"],
            missing=["no tier"],
        )

    def test_the_transactions_at_the_backup_s_end(self):
        """If this failed, the backup's own last transaction would be refused, or the first later one accepted."""
        self.log.write("x", producer=1)
        self.log.finish(1)
        self.old.offsets_when_stable = lambda *_arguments: {T0: (0, 9)}
        self.upload(6, 9)
        self.back_up()
        self.upload(9, 10)
        self.assertEqual(self.restored(notes=None), "abcdefghx.")
        del self.old.offsets_when_stable
        self.back_up()
        self.commit_and_upload()
        self.assertRaisesRegex(BackupFailed, "nothing is restored", self.restored)

    def test_uploads_of_a_transaction_that_is_left_out(self):
        """If this failed, a restore of all uploads would lack records, or one of the backup alone would have them."""
        self.log.write("x", producer=1)
        self.log.write("i")
        before(self.old, "offsets_when_stable", partial(self.log.finish, 1))
        self.back_up()
        self.upload(6, 11)
        self.assertEqual(self.restored(notes=None), "abcdefgh.i.")
        self.assertEqual(self.restored(notes=None, partial_transactions=True), "abcdefghxi.")

    def test_transactions_that_no_position_contradicts(self):
        """If this failed, a copy, or a deleted topic whose writers have gone on, could not get all its records."""
        self.back_up()
        self.commit_and_upload()
        self.new = MemoryCluster("old")
        for topic in "t", "t=copy":
            self.restore(topic, notes=None)
        self.assertEqual([self.new.text(name, 0) for name in ("t", "copy")], ["abcdefghx."] * 2)
        self.new = MemoryCluster("new")
        self.restore("t=copy", notes=None)
        self.assertEqual(self.new.text("copy"), "abcdefghx.")

    def test_deliveries_after_the_backup(self):
        """If this failed, the delivery of a schedule, which a restore reconciles, would stop the restore."""
        self.back_up()
        self.log.write("x", producer=1, headers=[(DELIVERY_ID, b"1")])
        self.log.finish(1, committed=True)
        self.upload(6, 10)
        self.assertEqual(self.restored(notes=None), "abcdefghx.")

    def test_newer_objects_of_another_cluster(self):
        """If this failed, a restore would take the outdated backup of a cluster's predecessor."""
        self.back_up()
        self.bucket.now_ms = self.now.timestamp() * 1000
        self.bucket.put("metadata/next/store-1", b"1")
        self.assertRaisesRegex(BackupFailed, "newer objects of another cluster", restore_plan, self.place, None)
        for options in {"cluster": "old"}, {"target": lambda: "next"}:
            self.assertTrue(restore_plan(self.place, None, **options).catalog.made)

    def test_losses_that_retention_may_explain(self):
        """If this failed, a check would blame a retention that the topic lacks, or not name what it cannot verify."""
        self.old.set_configs("t", {"retention.ms": "-1"})
        catalog = self.back_up().catalog
        self.bucket.delete([self.objects[0], *self.bucket.names("metadata")])
        for configs in {}, {"retention.bytes": "9"}, {"nebula.retention.consumed": "true"}:
            changed = replace(catalog.topics["t"], configs={"retention.ms": "-1"} | configs)
            self.place.write(f"catalogs/{catalog.made}.json", replace(catalog, topics={"t": changed}).encode())
            found = take_inventory(self.place)
            self.assertEqual(
                (len(found.faults), found.unverified), (0, ["offsets 0 to 1 of t-0"]) if configs else (1, [])
            )

    def test_the_tier_must_have_every_referenced_topic(self):
        """If this failed, a bucket with only some of the tiered topics would pass for the backup's tier."""
        catalog = self.back_up().catalog
        catalog.topics["u"] = replace(catalog.topics["t"], id="f" * 32)
        for end, expected in (0, True), (1, False):
            catalog.tier_ends["u"] = {"0": end}
            self.assertEqual(TierListing(self.place, "old").has_topics_of(catalog), expected)

    def test_an_empty_object_is_no_copy(self):
        """If this failed, a backup would refer to an object that a crashed store has left empty."""
        self.bucket.put(self.objects[2], b"")
        self.assertEqual((self.back_up().offsets_to_copy, self.restored(notes=None)), (4, "abcdefgh"))


class RecoveryTests(TieredCase):
    def test_positions(self):
        """If this failed, groups would get a former coordinator's positions, or none without a word."""
        for node, at in (1, 5), (2, 3):
            positions = {("group", "g", 0): (at, "m"), ("share", "q", 0): (at,)}
            self.bucket.put(
                positions_path("old", self.topic_id, node),
                PositionsSnapshot(positions, {"q": {"a": str(at)}}, written_ms=at).encode(),
            )
        self.assertEqual(
            self.restored(missing=[NO_SCHEDULES], notes=[NO_BACKUP, "no waiting retries", UNKNOWN_END]), "abcdef"
        )
        self.assertEqual(
            (self.new.committed["g"][T0].offset, self.new.shares["q"][T0].start, self.new.of_groups["q"]),
            (5, 5, {"a": "5"}),
        )
        self.assertRegex(restore_plan(self.place, None).notes[-1], "no waiting retries.* groups q")
        for path in positions_path("old", self.topic_id, 1), registry_path("old"):
            self.bucket.put(path, b"corrupt")
        plan = restore_plan(self.place, None)
        self.assert_texts([*plan.left_out, *plan.notes], "positions of groups in t", "the schemas", "groups, users and")

    def test_a_deleted_topic(self):
        """If this failed, a deleted topic would return unasked, or silently without its last records."""
        for path in deletion_path("old", self.topic_id, 1), final_end_path("old", self.topic_id, 0, 7):
            self.bucket.put(path, b"")
        plan = restore_plan(self.place, None)
        self.assert_texts(
            [*plan.catalog.topics, *plan.left_out, *plan.notes], "no backup", "deleted topic t is left out"
        )
        self.restore("t", missing=[NO_SCHEDULES, "offsets 6 to 6 of t-0 .the topic was deleted"], notes=[NO_BACKUP])
        self.log.truncate(6)
        self.back_up()
        self.restored(notes=["not restored: offsets 6 to 6"])
        self.log.write("g")
        self.back_up()
        self.assertEqual(self.restored(), "abcdefg")
        self.old.topic().id = b"1" * 16
        self.back_up()
        self.assert_texts(restore_plan(self.place, None, asked=["t"]).notes, "deleted topic t is left out")

    def test_trimmed_records(self):
        """If this failed, deleted records would return unasked, or could not be recovered in their grace period."""
        self.describe(log_start=3)
        self.assertEqual(self.restored(missing=[NO_SCHEDULES], notes=None), "...def")
        catalog = restore_plan(self.place, None).catalog
        for names, span in (["other"], (3, 6)), (["t"], (0, 6)):
            include_deleted_records(self.place, catalog, names)
            self.assertEqual(catalog.topics["t"].partitions, [span])
        for start, *texts in (6,), (7, "offsets 6 to 6"):
            self.assert_texts(unkept_records("t", catalog.topics["t"], {0: SimpleNamespace(log_start=start)}), *texts)

    def test_a_half_restored_topic(self):
        """If this failed, the uploads of an interrupted restore would pass for a whole topic."""
        self.describe(configs={TIERED: "true", RESTORING: "true"})
        self.assert_texts(restore_plan(self.place, None).left_out, "was being restored")
        self.restore(f"{self.topic_id}=t", notes=None)
        self.assertEqual(self.new.own_configs("t"), {TIERED: "true"})

    def register(self, number, topic_id=None):
        """Add a schema, and upload the registry."""
        self.old.publish_later("_schemas", *schema(f"s{number}", number)[2:4])
        log, topic_id = self.old.log("_schemas"), topic_id or self.old.topic("_schemas").id.hex()
        self.bucket.put(
            registry_path("old"), RegistrySnapshot(topic_id, 0, log.end, b"".join(log.batches.values())).encode()
        )

    def schemas(self):
        return [
            "reserved" if is_reservation(each) else json.loads(each.value)["id"]
            for each in self.new.consume("_schemas")
        ]

    def test_the_newer_registry_is_restored(self):
        """If this failed, schemas would be lost, or those of a cluster's own registry replaced."""
        self.old.create_topic("_schemas", configs=COMPACTED)
        self.register(1)
        self.new.create_topic("_schemas")
        self.restore(notes=[NO_BACKUP, UNKNOWN_END], missing=[NO_SCHEDULES, "this cluster has a registry"])
        self.back_up()
        self.assertIsNone(restore_plan(self.place, None).schemas)
        for number, topic_id, ids in (2, None, [1, 2]), (3, "f" * 32, [1]):
            self.register(number, topic_id)
            self.restored(notes=[UNKNOWN_END])
            self.assertEqual(self.schemas(), [*ids, "reserved"])

    def test_an_id_that_means_another_schema(self):
        """If this failed, records from the tier would be decoded with an unrelated schema of the new cluster."""
        self.old.publish_later("t", None, b"\0\0\0\0\1value")
        self.upload(6, 9)
        self.new.create_topic("_schemas", configs=COMPACTED)
        self.new.publish_later("_schemas", *schema("rooms-value", 1)[2:4])
        self.assertRaisesRegex(BackupFailed, "stay closed.* IDs 1 ", self.restore, "t", tier_only=True)

    def test_a_schema_that_no_backup_has(self):
        """If this failed, another schema would get its ID, and records would be decoded wrongly."""
        self.old.publish_later("t", None, b"\0\0\0\0\x09value")
        self.old.publish_later("t", None, b"\0\x7f\0\0\0binary")
        self.log.write(120 * "x")
        self.upload(6, self.log.end)
        notes = [NO_BACKUP, UNKNOWN_END, "plain binary data.* 2130706432$"]
        self.restore(notes=notes, missing=[NO_SCHEDULES, r"name the IDs 9\."])
        self.assertEqual(self.schemas(), ["reserved"])
