"""Backups whose files have lost their ends, as after a copy that was interrupted."""

from dataclasses import replace
from datetime import UTC, datetime
from unittest import mock

from nebula.backup.catalog import BackupFailed, Catalog
from nebula.backup.checking import verify_backup
from nebula.backup.chunk_files import ChunkName, chunks
from nebula.backup.restore_points import choose_catalog
from nebula.records.batch import walk
from tests.backup.test_backup import BackupCase, Interrupted, back_up, ignore, records, restore
from tests.cli.running import nebula
from tests.system.upgrades.releases import RELEASES, run
from tests.testing.storm.test_storms import SCRIPT

TIER = "full"


class TruncatedChunkTests(BackupCase):
    def setUp(self) -> None:
        super().setUp()
        self.client.create_topic("orders", 1, 1)
        self.producer = self.old.client(transactional_id="orders")
        self.days = iter(range(1, 28))

    def write(self) -> None:
        """Two batches, and offsets without records after them."""
        with self.producer.transaction():
            self.producer.publish("orders", "k", "first")
            self.producer.publish("orders", "k", "second")

    def back_up(self) -> ChunkName:
        back_up(self.client, self.place, now=datetime(2026, 1, next(self.days), tzinfo=UTC))
        [row] = chunks(self.place.names()).values()
        return row[-1]

    def assert_cuts_are_found(self, chunk: ChunkName) -> None:
        data = self.place.read(chunk.name)
        for at, _header in walk(data):
            self.place.write(chunk.name, data[:at])
            failed = self.assertRaises(BackupFailed, verify_backup, self.place, ignore)
            self.assertIn(f"{chunk.name} is truncated at byte {at}", str(failed))
        self.place.write(chunk.name, data)

    def test_check_and_restore(self) -> None:
        """If this failed, a chunk that ends between two batches would pass for whole,
        and a restore would lose records silently."""
        self.write()
        first = self.back_up()
        self.write()
        second = self.back_up()
        self.assertEqual(verify_backup(self.place, ignore), 4)
        self.assert_cuts_are_found(first)
        self.assert_cuts_are_found(second)
        self.place.write(first.name, b"")
        missing = restore(self.other, self.place).missing
        self.assertEqual(list(missing), [f"offsets 0 to 2 of orders-0 ({first.name} is truncated at byte 0)"])
        self.assertEqual(list(records(self.other, "orders")), [(0, 3), (0, 4)])

    def test_a_changed_offset(self) -> None:
        """If this failed, a flipped bit in a batch's offset would pass `check`,
        and its records would be restored at other offsets."""
        self.client.publish("orders", "k", "first")
        self.client.publish_many("orders", [("k", "later")] * 5)
        chunk = self.back_up()
        data = self.place.read(chunk.name)
        at = [at for at, header in walk(data) if header.count][-1]
        self.place.write(chunk.name, data[: at + 7] + b"\x03" + data[at + 8 :])  # it was 1
        self.assertIn(
            f"is corrupt at byte {at}", str(self.assertRaises(BackupFailed, verify_backup, self.place, ignore))
        )
        self.assertIn("offsets 1 to ", "".join(restore(self.other, self.place).missing))
        self.assertEqual(list(records(self.other, "orders")), [(0, 0)])

    def test_chunks_of_earlier_releases(self) -> None:
        """If this failed, a whole chunk of 0.3.0 that ends before a marker would count as truncated."""
        unsealed = mock.patch("nebula.backup.making.seal_chunk", lambda _batches, _end: None)
        self.write()
        with unsealed:
            self.back_up()
        catalog = choose_catalog(self.place, None)
        topics = {"orders": replace(catalog.topics["orders"], sealed_from={})}
        self.place.write(f"catalogs/{catalog.made}.json", replace(catalog, topics=topics).encode())
        self.write()
        self.assert_cuts_are_found(self.back_up())
        self.write()
        with unsealed, mock.patch.object(Catalog, "encode", side_effect=Interrupted):
            self.assertRaises(Interrupted, self.back_up)
        self.write()
        self.assert_cuts_are_found(self.back_up())
        self.assertEqual(verify_backup(self.place, ignore), 8)
        self.assertEqual(restore(self.other, self.place).missing, [])
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))

    def test_earlier_releases_read_sealed_chunks(self) -> None:
        """If this failed, a backup of this release could not be restored after a rollback."""
        for _ in range(2):
            self.write()
            self.back_up()
        for release in (each for each in RELEASES if each.level >= 3):
            name = f"orders-{release.commit}"
            run(release, SCRIPT, "backup", "check", self.place.path)
            run(release, SCRIPT, "backup", "restore", self.place.path, "-t", f"orders={name}", "-b", self.new.bootstrap)
            self.assertEqual(records(self.other, name), records(self.client, "orders"))

    def test_backups_of_every_release(self) -> None:
        """If this failed, a backup that a release has made would count as truncated, or be restored in part."""
        self.write()
        for release in (each for each in RELEASES if each.level >= 3):
            name, path = f"orders-{release.commit}", self.mktemp()
            run(release, SCRIPT, "backup", "create", path, "-b", self.old.bootstrap)
            for words in (("check", path), ("restore", path, "-t", f"orders={name}", "-b", self.new.bootstrap)):
                done = nebula("backup", *words)
                self.assertEqual(done.code, 0, (release, done.err))
            self.assertEqual(records(self.other, name), records(self.client, "orders"))
