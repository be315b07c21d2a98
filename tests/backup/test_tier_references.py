"""Reading a backup that refers to tier objects which overlap, are corrupt or are gone."""

import itertools
import json
import threading
from collections.abc import Sequence
from dataclasses import replace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup import restore_requests, restoring, tier_references
from nebula.backup.catalog import BackupFailed, Catalog, CatalogTopic
from nebula.backup.checking import DOWNLOADS, Gap, batches_between, merged, take_inventory, verify_backup
from nebula.backup.chunk_files import ChunkName, chunks
from nebula.backup.places import BackupBucket
from nebula.backup.restore_points import list_restore_points, prune
from nebula.backup.restoring import MAX_CONCURRENT_PARTITIONS, Restorer, TopicToRestore
from nebula.backup.tier_recovery import restore_plan
from nebula.backup.tier_references import CurrentTopic, TierChunk, TierListing, current_topic, with_former_counts
from nebula.buckets import ObjectMissing, StoredObject
from nebula.cluster.configs import FORMER_PARTITIONS
from nebula.levels import ELEVENTH
from nebula.records.batch import walk
from nebula.records.compaction import filler_batch
from nebula.records.record import build_batch
from nebula.records.tier_metadata import PartitionDescription, description_path
from nebula.records.tier_objects import ObjectWriter, partition_prefix, placeholder_object
from tests.support.tiers import in_tier

TIER = "quick"

TOPIC_ID = "ab" * 16


class MemoryStore:
    """The part of `ObjectStore` that backups use."""

    url = "s3://events/prod"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}

    def list(self, prefix: str, after: str = "", limit: int | None = None) -> Sequence[StoredObject]:
        names = [name for name in sorted(self.objects) if name.startswith(prefix) and name > after]
        return [StoredObject(name, len(self.objects[name]), 0) for name in names[:limit]]

    def folders(self, prefix: str) -> Sequence[str]:
        below = (each.name[len(prefix) + 1 :] for each in self.list(prefix + "/"))
        return sorted({name.partition("/")[0] for name in below if "/" in name})

    def get(self, name: str) -> memoryview:
        if name not in self.objects:
            raise ObjectMissing(name)
        return memoryview(self.objects[name])

    def get_range(self, name: str, start: int, end: int) -> bytes:
        return bytes(self.get(name)[start:end])

    def put(self, name: str, data: bytes) -> None:
        self.objects[name] = data

    def delete(self, names: Sequence[str]) -> None:
        for name in names:
            del self.objects[name]


def batches(first: int, end: int) -> bytes:
    """One batch for each offset."""
    return b"".join(
        offset.to_bytes(8, "big") + bytes(build_batch([(b"k", b"%d" % offset, (), 1000)]))[8:]
        for offset in range(first, end)
    )


class ReferenceTests(SynchronousTestCase):
    """A backup of offsets 0 to 24. It refers to the tier for the first 20, and has a chunk with the rest."""

    def setUp(self) -> None:
        self.store = MemoryStore()
        self.place = BackupBucket(self.store)
        self.catalog = self.back_up("1", 20, 25)
        self.first = self.upload(0, 10)
        self.second = self.upload(10, 20)

    def back_up(self, made: str, tier_end: int, end: int) -> Catalog:
        topic = CatalogTopic(TOPIC_ID, 1, {"retention.ms": "-1"}, [(0, end)])
        catalog = Catalog(made, "cluster", {"clicks": topic}, tier_ends={"clicks": {"0": tier_end}})
        self.place.write(ChunkName(TOPIC_ID, 0, tier_end, end).name, batches(tier_end, end))
        self.place.write(f"catalogs/{made}.json", catalog.encode())
        return catalog

    def upload(self, first: int, end: int, partition: int = 0, topic_id: str = TOPIC_ID) -> str:
        writer = ObjectWriter()
        list(writer.add(batches(first, end)))
        name = f"{partition_prefix('cluster', topic_id, partition)}/{writer.name}"
        self.store.put(name, writer.encode())
        return name

    def current(self, extend: bool = True) -> CurrentTopic:
        tier = TierListing(self.place, "cluster")
        objects = tier.usable(self.catalog, "clicks")
        return current_topic(self.catalog, "clicks", objects, chunks(self.place.names()), extend, tier.log_start)

    def describe(
        self, log_start: int = 0, topic_id: str = TOPIC_ID, name: str = "clicks", revision: int = 1, uploaded: int = 20
    ) -> None:
        configs = {"remote.storage.enable": "true"}
        description = PartitionDescription(
            topic=name,
            partitions=2,
            replicas=1,
            configs=configs,
            log_start=log_start,
            uploaded=uploaded,
            revision=revision,
        )
        self.store.put(description_path("cluster", topic_id, 0), description.encode())

    def objects(self, latest: bool = False) -> list[TierChunk]:
        tier = TierListing(self.place, "cluster")
        return tier.objects(TOPIC_ID, 0, tier.usable(self.catalog, "clicks", latest).get(0, ()))

    def read(self) -> tuple[list[int], list[tuple[int, int]]]:
        """The offsets that a restore gets, and the gaps that it reports."""
        row = merged(chunks(self.place.names())[TOPIC_ID, 0], self.objects())
        gaps: list[Gap] = []
        found = batches_between(self.place, row, *self.current().topic.partitions[0], gaps.append)
        return [header.base_offset for _batch, header in found], [gap[:2] for gap in gaps]

    def test_overlaps(self) -> None:
        """If this failed, records would be restored twice where the uploads of two leaders,
        or an upload and a chunk, overlap."""
        self.upload(5, 15)
        self.upload(18, 22)
        self.upload(22, 30)
        self.assertEqual(self.read(), (list(range(30)), []))

    def test_later_uploads(self) -> None:
        """If this failed, a restore would lose records that are in the bucket, or `--at` would restore later ones."""
        self.upload(20, 30)
        self.upload(0, 7, partition=2)
        self.assertEqual(self.current().topic.partitions, [(0, 30), (0, 0), (0, 7)])
        self.assertEqual(self.current(extend=False).topic.partitions, [(0, 25)])

    def test_corrupt_object(self) -> None:
        """If this failed, a corrupt object would be skipped silently,
        or an intact copy of its records would not be used."""
        self.store.objects[self.second] = self.store.objects[self.second][1:]
        self.assertEqual(self.read(), ([*range(10), *range(20, 25)], [(10, 20)]))
        self.assertIn(self.second, str(self.assertRaises(BackupFailed, verify_backup, self.place, lambda _count: None)))
        self.upload(15, 22)
        self.assertEqual(self.read(), ([*range(10), *range(15, 25)], [(10, 15)]))

    def test_missing_object(self) -> None:
        """If this failed, a hole in the tier would go unnoticed, or would cost the records after it."""
        self.store.delete([self.second])
        self.assertEqual(self.read(), ([*range(10), *range(20, 25)], [(10, 20)]))
        self.assertIn("10 to 19", str(self.assertRaises(BackupFailed, verify_backup, self.place, lambda _count: None)))

    def test_expired_objects(self) -> None:
        """If this failed, ordinary retention would make restores fail,
        or a loss without retention would pass as normal."""
        self.store.delete([self.first])
        self.assertEqual(self.read(), (list(range(10, 25)), []))
        self.assertRegex(self.current().lost[0], "offsets 0 to 9 of clicks-0")
        self.catalog.topics["clicks"].configs["retention.ms"] = "1000"
        self.assertEqual((len(self.current().expired), self.current().lost), (1, []))
        self.assertEqual(self.current().unverified, ["offsets 0 to 9 of clicks-0"])
        self.store.delete([self.second])
        self.assertRegex(self.current().lost[0], "offsets 0 to 19 of clicks-0", "the topic may have been deleted")
        self.upload(40, 50)
        self.assertEqual((self.read(), self.current().lost), ((list(range(40, 50)), []), []))

    def test_only_the_log_start_explains_a_loss(self) -> None:
        """If this failed, `backup check` would blame retention for objects that were lost long before their time."""
        self.catalog.topics["clicks"].configs["retention.ms"] = "1000"
        self.place.write("catalogs/1.json", self.catalog.encode())
        self.store.delete([self.first])
        self.describe(log_start=4)
        self.assertRegex(self.current().expired[0], "offsets 0 to 3 of")
        self.assertIn(
            "offsets 4 to 9 of", str(self.assertRaises(BackupFailed, verify_backup, self.place, lambda _count: None))
        )
        self.describe(log_start=10)
        self.assertEqual((verify_backup(self.place, lambda _count: None), self.current().unverified), (15, []))
        self.store.put(description_path("cluster", TOPIC_ID, 0), b"corrupt")
        self.assertRegex(self.current().lost[0], "offsets 0 to 9 of")

    def test_a_loss_after_the_backup(self) -> None:
        """If this failed, a lost object after the backup's end would make a restore drop the whole
        backup as expired."""
        self.place.write(ChunkName(TOPIC_ID, 0, 0, 20).name, batches(0, 20))
        self.store.delete([self.first, self.second])
        self.upload(30, 35)
        self.describe()
        self.assertEqual(self.read(), ([*range(25), *range(30, 35)], [(25, 30)]))

    def test_skipped_records_that_a_chunk_has(self) -> None:
        """If this failed, giving up an object would also hide the backup's own copy of its records."""
        self.store.delete([self.second])
        name, data = placeholder_object(10, 20, 0, 1000)
        self.store.put(f"{partition_prefix('cluster', TOPIC_ID, 0)}/{name}", data)
        self.place.write(ChunkName(TOPIC_ID, 0, 15, 20).name, batches(15, 20))
        self.assertEqual(self.read(), ([*range(10), *range(15, 25)], [(10, 15)]))
        self.assertEqual(self.given_up(), ["offsets 10 to 14 of clicks-0"])

    def given_up(self) -> list[str]:
        """The offsets that a check names although it passes."""
        named: list[str] = []
        verify_backup(self.place, lambda _count: None, on_given_up=named.append)
        return named

    def test_skipped_records_are_named(self) -> None:
        """If this failed, `check` and `restore` would be silent about records that were given up,
        or report a mere gap as such."""
        self.store.delete([self.second])
        prefix = partition_prefix("cluster", TOPIC_ID, 0)
        name, data = placeholder_object(10, 15, 0, -1)
        self.store.put(f"{prefix}/{name}", data)
        writer = ObjectWriter()
        list(writer.add(filler_batch(15, 20, 0)))
        self.store.put(f"{prefix}/{writer.name}", writer.encode())
        self.describe()
        self.assertEqual(self.given_up(), ["offsets 10 to 14 of clicks-0"])
        for tier_only in (False, True):
            missing, notes = self.reported(tier_only=tier_only)
            self.assertEqual((missing, notes.count("not restored")), ("", 1))
            self.assertIn("not restored: offsets 10 to 14 of clicks-0 (they were given up", notes)

    def test_downloads_run_ahead(self) -> None:
        """If this failed, a restore would wait for each download in turn, or would hold a whole partition in memory."""
        for first in range(25, 100):
            self.upload(first, first + 1)
        row = self.objects()[2:]
        together, begun, get = threading.Barrier(DOWNLOADS, timeout=30), [], self.store.get

        def slow_get(name: str) -> memoryview:
            begun.append(name)
            if name in [each.name for each in row[:DOWNLOADS]]:
                together.wait()
            return get(name)

        self.store.get = slow_get
        for done, _batch in enumerate(batches_between(self.place, row, 25, 100, self.fail), 1):
            self.assertLessEqual(len(begun), done + DOWNLOADS)
        self.assertEqual(done, 75)

    def test_topics_that_are_not_in_the_backup(self) -> None:
        """If this failed, a restore would leave out uploaded topics without a word, or would mix up two of one name."""
        older, newer, nameless, namesake = (digit * 32 for digit in "1234")
        for topic_id in (older, newer, nameless, namesake):
            self.upload(5, 20, topic_id=topic_id)
        self.describe(7, older, "views", revision=1)
        self.describe(8, newer, "views", revision=2)
        self.describe(9, namesake)
        plan = restore_plan(self.place, None)
        self.assertEqual(list(plan.catalog.topics), ["clicks", "views"])
        self.assertEqual(plan.catalog.topics["views"].partitions, [(8, 20), (0, 0)])
        self.assertEqual([text[-42:-10] for text in plan.left_out], [older, namesake, nameless])
        plan = restore_plan(self.place, None, asked=[nameless])
        self.assertEqual(plan.catalog.topics[plan.names[nameless]].partitions, [(0, 5)])
        self.assertEqual(restore_plan(self.place, None, tier_only=True).catalog.topics["clicks"].id, namesake)
        self.assertEqual(list(restore_plan(self.place, "latest").catalog.topics), ["clicks"])

    def reported(self, name: str = "clicks", tier_only: bool = False) -> tuple[str, str]:
        """Restore one topic into an empty cluster. Return the missing ranges that it names, and its notes."""
        self.cluster = cluster = mock.Mock(**{"client.topics.return_value": [], "level.return_value": ELEVENTH})
        catalog = restore_plan(self.place, None, tier_only, asked=[name]).catalog
        restorer = Restorer(cluster, self.place, catalog, latest=True)
        restorer.check_topics([TopicToRestore(name, name)])
        cluster.client.nodes.return_value = [1]
        cluster.offsets.side_effect = lambda places: dict.fromkeys(places, (0, 0))
        restorer.fill_topics([TopicToRestore(name, name)], lambda _count: None)
        return " ".join(restorer.missing), " ".join(restorer.notes)

    def test_request_sizes(self) -> None:
        """If this failed, a restore would wait for too many syncs, time out on a slow link,
        or stall a node with small batches."""

        def batch_counts(seconds_per_request: int) -> list[int]:
            self.patch(restoring, "monotonic", itertools.count(0, seconds_per_request).__next__)
            self.assertEqual(self.reported()[0], "")
            return [len(list(walk(call.args[1]))) for call in self.cluster.restore_batches.call_args_list]

        self.patch(restore_requests, "REQUEST_BYTES", len(batches(10, 15)))
        self.patch(restore_requests, "LARGE_REQUEST_BYTES", len(batches(10, 25)))
        self.assertEqual(batch_counts(0), [5, 15, 5])
        self.assertEqual(batch_counts(1), [5] * 5)
        self.patch(restore_requests, "LARGE_REQUEST_BATCHES", 8)
        self.assertEqual(batch_counts(0), [5, 8, 8, 4])

    def test_the_newest_objects_are_lost(self) -> None:
        """If this failed, a restore would end with status 0 without records that the bucket knows to be uploaded."""
        self.describe(uploaded=40)
        self.upload(20, 30)
        self.assertRegex(self.reported()[0], "^offsets 30 to 39 of clicks-0")
        self.assertRegex(self.reported(tier_only=True)[0], "^offsets 30 to 39 of clicks-0")
        self.upload(30, 40)
        missing, notes = self.reported(tier_only=True)
        self.assertEqual(missing, "")
        self.assertRegex(notes, "not verified: the ends .* no intact description .*: clicks-1$")

    def test_a_topic_whose_uploads_are_paused(self) -> None:
        """If this failed, the whole history of such a topic would fill the new disks without a warning."""
        self.assertNotIn("stay on the disks", self.reported()[1])
        self.catalog.topics["clicks"].configs.update(
            {"remote.storage.enable": "true", "remote.log.copy.disable": "true"}
        )
        self.place.write("catalogs/1.json", self.catalog.encode())
        self.assertIn("all its records will stay on the disks", self.reported()[1])

    def test_a_lost_first_object_and_a_corrupt_description(self) -> None:
        """If this failed, the lost records would pass as expired ones."""
        self.describe()
        self.upload(5, 9, partition=1)
        self.store.put(description_path("cluster", TOPIC_ID, 1), b"corrupt")
        self.assertRegex(self.reported(tier_only=True)[0], "^offsets 0 to 4 of clicks-1")
        self.store.delete([each.name for each in self.store.list("metadata")])  # as release 0.3.0 leaves a bucket
        missing, notes = self.reported(TOPIC_ID, tier_only=True)
        self.assertEqual(missing, "")
        self.assertIn("whether their oldest or newest objects are lost", notes)

    def test_a_topic_that_became_tiered_later(self) -> None:
        """If this failed, its uploaded records would be left out,
        or outdated objects would replace a compacted copy."""
        self.catalog.tier_ends.clear()
        later = self.upload(20, 30)
        self.assertEqual([each.name for each in self.objects(latest=True)], [later])
        self.assertEqual(self.objects(), [])

    def test_several_clusters(self) -> None:
        """If this failed, a restore without a backup would guess which cluster's records the user wants."""
        self.store.put("metadata/other/store-1", b"1")
        self.assertIn("--cluster=other", restore_plan(self.place, None).notes[0])
        failed = self.assertRaises(BackupFailed, restore_plan, self.place, None, True)
        self.assertIn("cluster (tiered topics: 1), other (tiered topics: 0; last written 1970-01-01", str(failed))
        self.assertRaises(BackupFailed, restore_plan, self.place, None, cluster="third")
        self.assertIn(
            "no tiered topic", str(self.assertRaises(BackupFailed, restore_plan, self.place, None, True, "other"))
        )
        self.store.put(f"{partition_prefix('other', TOPIC_ID, 0)}/{self.first.rpartition('/')[2]}", b"1")
        self.assertIn(f"tiers/other/{TOPIC_ID}", restore_plan(self.place, None, cluster="other").left_out[0])

    def test_a_rerun_into_a_cluster_with_the_same_tier(self) -> None:
        """If this failed, the uploads of an interrupted restore would stop its rerun,
        or a cluster's own topic would be passed over."""

        def source(restoring: str, *asked: str) -> str:
            copy = replace(described, configs={"nebula.restoring": restoring})
            self.store.put(description_path("new", "1" * 32, 0), copy.encode())
            return restore_plan(self.place, None, True, asked=asked, target=lambda: "new").catalog.cluster

        self.describe()
        described = TierListing(self.place, "cluster").description(TOPIC_ID, 0)
        self.assertEqual({source("false"), source("true", "clicks"), source("false", TOPIC_ID)}, {"cluster"})
        failed = self.assertRaises(BackupFailed, source, "false", "clicks")
        self.assertIn("new (the cluster that is restored into; tiered topics: 1, including clicks; last", str(failed))

    def test_a_tier_without_a_backup(self) -> None:
        """If this failed, `backup list` and `backup check` would let an operator believe that nothing
        can be restored."""
        self.store.delete([each.name for each in self.store.list("backup")])
        self.assertIn("`nebula backup restore`", str(self.assertRaises(BackupFailed, list_restore_points, self.place)))
        self.store.objects.clear()
        self.assertIn("Check the name", str(self.assertRaises(BackupFailed, list_restore_points, self.place)))

    def test_catalogs_of_earlier_releases(self) -> None:
        """If this failed, a restore would not say that such a backup repeats finished jobs,
        or 0.3.0 could not read a new one."""
        fields = json.loads(self.catalog.encode())
        self.assertNotIn("is_before_0_3", fields)
        self.assertFalse(Catalog.decode(self.catalog.encode()).is_before_0_3)
        del fields["topics"]["clicks"]["epochs"]
        old = Catalog.decode(json.dumps(fields | {"share_groups": {"mailers": []}}).encode())
        self.assertTrue(old.is_before_0_3)
        restorer = Restorer(mock.MagicMock(), self.place, old)
        restorer.groups()
        self.assertRegex(" ".join(restorer.notes), "before 0.3.0.* again: mailers")

    def test_retention_during_a_check(self) -> None:
        """If this failed, a check that takes long would report objects that the cluster has expired meanwhile."""
        self.catalog.topics["clicks"].configs["retention.ms"] = "1000"
        self.place.write("catalogs/1.json", self.catalog.encode())
        get = self.store.get
        self.store.get = lambda name: (name == self.first and self.store.delete([name])) or get(name)
        self.assertEqual(verify_backup(self.place, lambda _count: None), 15)

    def test_an_object_vanishes_between_two_listings(self) -> None:
        """If this failed, a check would pass without having read an object,
        or would fail because of ordinary retention."""
        self.catalog.topics["clicks"].configs["retention.ms"] = "1000"
        self.place.write("catalogs/1.json", self.catalog.encode())
        self.describe()
        found = take_inventory(self.place)
        self.assertEqual(found.file_count, 3)
        data = self.store.objects.pop(self.first)
        with self.assertRaisesRegex(BackupFailed, "lacks offsets 0 to 9 of clicks-0"):
            verify_backup(self.place, lambda _count: None, found)
        self.describe(log_start=10)
        self.assertEqual(verify_backup(self.place, lambda _count: None, found), 15)
        with self.assertRaisesRegex(BackupFailed, "offsets 0 to 9 .* were not read"):
            verify_backup(self.place, lambda _count: self.store.put(self.first, data), found)

    @in_tier("gate")
    def test_names_in_memory(self) -> None:
        """If this failed, a check or a restore of 1,000 partitions with a year of objects would need gigabytes
        for their names."""
        partitions, each = 40, 20
        alive: set[int] = set()
        counts: list[int] = []

        class CountedChunk(TierChunk):
            def __init__(self, *_fields: object) -> None:
                alive.add(id(self))
                counts.append(len(alive))

            def __del__(self) -> None:
                alive.discard(id(self))

        for number in range(1, partitions + 1):
            for first in range(each):
                self.upload(first, first + 1, number)
        self.patch(tier_references, "TierChunk", CountedChunk)
        self.assertEqual(verify_backup(self.place, lambda _count: None), 25 + partitions * each)
        self.assertLessEqual(max(counts), 3 * each)
        self.assertEqual(self.reported()[0], "")
        self.assertLessEqual(max(counts), 2 * MAX_CONCURRENT_PARTITIONS * each)
        self.assertEqual(len(counts), 2 * (2 + partitions * each))

    def test_chunks_are_removed_once_uploaded(self) -> None:
        """If this failed, a backup would keep a second copy of tiered records, or would delete objects of the tier."""
        third = self.upload(20, 30)
        self.catalog = self.back_up("2", 30, 33)
        self.assertEqual(prune(self.place, 2), 0)
        self.assertEqual(prune(self.place, 1), 2)
        self.assertLessEqual({self.first, self.second, third}, set(self.store.objects))
        self.assertEqual(verify_backup(self.place, lambda _count: None), 33)


class FormerCountTests(SynchronousTestCase):
    def test_counts_since_the_backup(self) -> None:
        """If this failed, a restored topic would store a repeated ID again in a partition that the backup lacks."""
        saved = CatalogTopic(TOPIC_ID, 1, {FORMER_PARTITIONS: "1@10"}, [(0, 0)] * 2)
        described = PartitionDescription(
            topic="t",
            partitions=3,
            replicas=1,
            configs={FORMER_PARTITIONS: "2@20"},
            log_start=0,
            uploaded=0,
            revision=0,
        )
        for count, descriptions, expected in [
            (2, {}, "1@10"),
            (3, {0: described}, "1@10,2@20"),
            (3, {}, "1@10,2@99"),
            (4, {0: described}, "1@10,2@20,3@99"),
        ]:
            topic = with_former_counts(replace(saved, partitions=[(0, 0)] * count), saved, descriptions, 99)
            self.assertEqual(topic.configs, {FORMER_PARTITIONS: expected})
