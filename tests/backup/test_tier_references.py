"""Reading a backup that refers to tier objects which overlap, are corrupt or are gone. `longtests` has real tiers."""

from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.catalog import BackupFailed, Catalog, CatalogTopic
from nebula.backup.checking import Gap, batches_between, checked, merged
from nebula.backup.making import ChunkName, chunks, thin_out
from nebula.backup.places import BackupBucket
from nebula.backup.tier_references import CurrentTopic, TierListing, current_topic
from nebula.buckets import ObjectMissing, StoredObject
from nebula.records.record import build_batch
from nebula.records.tier_objects import ObjectWriter, partition_prefix

TOPIC_ID = "ab" * 16


class MemoryStore:
    """The part of `ObjectStore` that backups use."""

    url = "s3://events/prod"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}

    def list(self, prefix: str) -> Sequence[StoredObject]:
        return [StoredObject(name, 0, 0) for name in sorted(self.objects) if name.startswith(prefix)]

    def get(self, name: str) -> memoryview:
        if name not in self.objects:
            raise ObjectMissing(name)
        return memoryview(self.objects[name])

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

    def upload(self, first: int, end: int, partition: int = 0) -> str:
        writer = ObjectWriter()
        list(writer.add(batches(first, end)))
        name = f"{partition_prefix('cluster', TOPIC_ID, partition)}/{writer.name}"
        self.store.put(name, writer.encode())
        return name

    def current(self, extend: bool = True) -> CurrentTopic:
        objects = TierListing(self.place, "cluster").usable(self.catalog, "clicks")
        return current_topic(self.catalog, "clicks", objects, chunks(self.place.names()), extend)

    def read(self) -> tuple[list[int], list[tuple[int, int]]]:
        """The offsets that a restore gets, and the gaps that it reports."""
        objects = TierListing(self.place, "cluster").usable(self.catalog, "clicks")
        row = merged(chunks(self.place.names())[TOPIC_ID, 0], objects.get(0, ()))
        gaps: list[Gap] = []
        found = batches_between(self.place, row, *self.current().topic.partitions[0], gaps.append)
        return [header.base_offset for _batch, header in found], [gap[:2] for gap in gaps]

    def test_overlaps(self) -> None:
        """If this failed, records would be restored twice where the uploads of two leaders, or an upload and a chunk, overlap."""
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
        """If this failed, a corrupt object would be skipped silently, or an intact copy of its records would not be used."""
        self.store.objects[self.second] = self.store.objects[self.second][1:]
        self.assertEqual(self.read(), ([*range(10), *range(20, 25)], [(10, 20)]))
        self.assertIn(self.second, str(self.assertRaises(BackupFailed, checked, self.place, lambda _count: None)))
        self.upload(15, 22)
        self.assertEqual(self.read(), ([*range(10), *range(15, 25)], [(10, 15)]))

    def test_missing_object(self) -> None:
        """If this failed, a hole in the tier would go unnoticed, or would cost the records after it."""
        self.store.delete([self.second])
        self.assertEqual(self.read(), ([*range(10), *range(20, 25)], [(10, 20)]))
        self.assertIn("10 to 20", str(self.assertRaises(BackupFailed, checked, self.place, lambda _count: None)))

    def test_expired_objects(self) -> None:
        """If this failed, ordinary retention would make restores fail, or a loss without retention would pass as normal."""
        self.store.delete([self.first])
        self.assertEqual(self.read(), (list(range(10, 25)), []))
        self.assertRegex(self.current().lost[0], "offsets 0 to 9 of clicks-0")
        self.catalog.topics["clicks"].configs["retention.ms"] = "1000"
        self.assertEqual((len(self.current().expired), self.current().lost), (1, []))
        self.store.delete([self.second])
        self.assertRegex(self.current().lost[0], "offsets 0 to 19 of clicks-0", "the topic may have been deleted")
        self.upload(40, 50)
        self.assertEqual((self.read(), self.current().lost), ((list(range(40, 50)), []), []))

    def test_retention_during_a_check(self) -> None:
        """If this failed, a check that takes long would report objects that the cluster has expired meanwhile."""
        self.catalog.topics["clicks"].configs["retention.ms"] = "1000"
        self.place.write("catalogs/1.json", self.catalog.encode())
        self.assertEqual(checked(self.place, lambda _count: self.store.objects.pop(self.first, None)), 15)

    def test_chunks_are_removed_once_uploaded(self) -> None:
        """If this failed, a backup would keep a second copy of tiered records, or would delete objects of the tier."""
        third = self.upload(20, 30)
        self.catalog = self.back_up("2", 30, 33)
        self.assertEqual(thin_out(self.place, 2), 0)
        self.assertEqual(thin_out(self.place, 1), 2)
        self.assertLessEqual({self.first, self.second, third}, set(self.store.objects))
        self.assertEqual(checked(self.place, lambda _count: None), 33)
