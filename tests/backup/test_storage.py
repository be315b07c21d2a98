"""The lock of a backup in a bucket, the permissions of its files, and the formats of its catalog."""

import errno
import json
import os
import stat
import threading
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import platforms
from nebula.backup import places
from nebula.backup.catalog import NEWEST_FORMAT, BackupFailed, Catalog, CatalogOffset, CatalogTopic
from nebula.backup.checking import batches_between
from nebula.backup.chunk_files import ChunkName
from nebula.backup.places import EXPIRY_S, LEASE_FOLDER, TRUSTED_S, BackupBucket, place_at
from nebula.backup.restore_points import prune
from nebula.model import DecodeError
from tests.backup.memory_cluster import MemoryCase, before

TIER = "quick"


class BucketLockTests(MemoryCase):
    def test_the_lease_of_another_command(self):
        """If this failed, two commands would write at once, or a killed one would block all later ones."""
        self.bucket.put(LEASE_FOLDER + "other", b"")
        self.bucket.now_ms = EXPIRY_S * 1000 - 1
        self.assertRaisesRegex(BackupFailed, "another `nebula backup create`", self.place.write_lock().__enter__)
        self.assertEqual(list(self.bucket.objects), [LEASE_FOLDER + "other"])
        self.bucket.now_ms += 1
        with self.place.write_lock():
            self.assertRaises(BackupFailed, BackupBucket(self.bucket).write_lock().__enter__)
        self.assertEqual(self.bucket.objects, {})

    def test_a_store_whose_listings_lag(self):
        """If this failed, the lock would seem to work where it cannot."""
        self.bucket.list = lambda _prefix: []
        self.assertRaisesRegex(BackupFailed, "Use another store", self.place.write_lock().__enter__)

    def test_a_lease_that_has_lapsed(self):
        """If this failed, a suspended command would delete the chunks of its successor."""
        for name in ("time", "monotonic"):
            clocks = SimpleNamespace(time=float, monotonic=float)
            with mock.patch.object(places, "time", clocks), self.place.write_lock():
                setattr(clocks, name, lambda: TRUSTED_S - 1)
                self.place.write("topics/a", b"1")
                setattr(clocks, name, lambda: TRUSTED_S)
                self.assertRaises(BackupFailed, self.place.write, "topics/b", b"1")
                self.assertRaises(BackupFailed, self.place.remove, ["topics/a"])
            self.assertEqual(self.place.names(), ["topics/a"])

    def test_a_store_that_fails(self):
        """If this failed, an outage would look like an empty or corrupt backup, or like a completed deletion."""
        self.back_up()
        self.log.write("e")
        self.log.start = 4
        self.back_up()
        for operation, act in (
            ("list", self.place.names),
            ("get", self.restore),
            ("delete", partial(prune, self.place, 1)),
        ):
            self.bucket.failing = {operation: "backup/topics"}
            self.assertRaisesRegex(BackupFailed, "Check the URL", act)

    def test_renewals(self):
        """If this failed, a long backup would lose its lock, or would take it back after it has lapsed."""
        clocks, renewers, renewed = SimpleNamespace(time=float, monotonic=float), [], threading.Event()

        def renew():
            renewers.append(threading.current_thread())
            clocks.time = lambda: TRUSTED_S
            renewed.set()

        self.patch(places, "time", clocks)
        self.patch(places, "RENEW_S", 0)
        before(self.bucket, "put", renew, lambda name, _data: name in self.bucket.objects)
        with self.place.write_lock():
            self.assertTrue(renewed.wait(30))
            renewers[0].join(30)
        self.assertEqual(len(renewers), 1)

    def test_a_live_lease_behind_an_expired_one(self):
        """If this failed, the lease of a killed command would let two commands write at once."""
        for self.bucket.now_ms, name in (0, "a"), (EXPIRY_S * 1000, "b"):
            self.bucket.put(LEASE_FOLDER + name, b"")
        self.assertRaisesRegex(BackupFailed, "locks/b", self.place.write_lock().__enter__)
        self.assertIn(LEASE_FOLDER + "b", self.bucket.objects)

    def test_removals_in_several_requests(self):
        """If this failed, files would be reported as removed and stay, or chunks could go before their catalog."""
        self.patch(places, "MAX_DELETES_PER_REQUEST", 2)
        requests = []
        self.bucket.delete = requests.append
        self.assertEqual(self.place.remove(["catalogs/a", "topics/a", "topics/b", "topics/c"]), 4)
        self.assertEqual(list(map(len, requests)), [1, 2, 1])


class FileTests(SynchronousTestCase):
    def test_permissions(self):
        """If this failed, other users of the machine could read the credentials in a backup."""
        self.addCleanup(os.umask, os.umask(0))
        root = Path(self.mktemp())
        for name in ("kept", "kept.tar"):
            place_at(str(root / name)).write("catalogs/a", b"1")
        self.assertEqual({stat.S_IMODE(each.stat().st_mode) for each in root.rglob("*")}, {0o600, 0o700})
        self.assertRaises(BackupFailed, place_at, str(root / "kept/catalogs/a"))

    def test_other_files_stay(self):
        """If this failed, a backup would extend somebody's archive, or remove a file that it has not written."""
        root = Path(self.mktemp())
        directory = place_at(str(root))
        for name in ("catalogs/products.json", "catalogs/prices.json"):
            directory.write(name, b"{}")
        self.assertEqual(prune(directory, 1), 0)
        place_at(str(root / "photos.tar")).write("holiday.jpg", b"1")
        self.assertRaisesRegex(BackupFailed, "other files", place_at(str(root / "photos.tar")).write_lock().__enter__)

    def test_catalog_formats(self):
        """If this failed, a release would ignore fields that it does not know, or refuse a catalog that it can read."""
        for fields, form in (
            ({"groups": {"g": [CatalogOffset("t", 0, 1, "")]}}, 1),
            (
                {
                    "topics": {
                        "t": CatalogTopic("ab", 3, {}, [(1, 2)], {"0": 3}, {"0": 4}, {"0": 5}, True, False, ["?"])
                    }
                },
                1,
            ),
            ({"incomplete": [["t", "all"]]}, 2),
            ({"groups": {"g": [CatalogOffset("t", 0, 1, "", source_offset=0)]}}, 3),
            ({"groups": {"g": [CatalogOffset("t", 0, 1, "", writer=1)]}}, 3),
        ):
            catalog = Catalog("now", "cluster", **fields)
            self.assertEqual((json.loads(catalog.encode())["form"], Catalog.decode(catalog.encode())), (form, catalog))
        self.assertRaises(
            DecodeError, Catalog.decode, json.dumps(json.loads(catalog.encode()) | {"form": NEWEST_FORMAT + 1}).encode()
        )

    def test_files_are_synced(self):
        """If this failed, a power loss could take a backup that has reported success."""
        for name, syncs in ("kept", 2), ("kept.tar", 1):  # a file, and the directory after its renaming
            sizes = []
            with mock.patch("os.fsync", lambda fd, sizes=sizes: sizes.append(os.fstat(fd).st_size)):
                place_at(self.mktemp() + name).write("catalogs/a", b"1")
            self.assertEqual((len(sizes), sizes[0] > 0), (syncs, True))

    def test_large_files_are_written_back_in_pieces(self):
        """If this failed, the syncs of a node on the same disk would wait for a whole chunk."""
        data = os.urandom(3 * places.PIECE_BYTES + 1)
        for name in "kept", "kept.tar":
            path, pieces = self.mktemp() + name, []

            def record(fd, pieces=pieces):
                platforms.write_back(fd)
                pieces.append(os.fstat(fd).st_size // places.PIECE_BYTES)

            self.patch(places, "write_back", record)
            place_at(path).write("topics/a", data)
            self.assertEqual(pieces, [1, 2, 3])
            self.assertEqual(place_at(path).read("topics/a"), data)

    def test_a_failed_write_back(self):
        """If this failed, a backup would succeed with a corrupt file, because Linux reports a write error only once."""
        self.assertEqual(self.assertRaises(OSError, platforms.write_back, -1).errno, errno.EBADF)
        self.patch(places, "write_back", mock.Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        for name in "kept", "kept.tar":
            path = self.mktemp() + name
            error = self.assertRaises(BackupFailed, place_at(path).write, "topics/a", bytes(places.PIECE_BYTES + 1))
            self.assertIn("Input/output error", str(error))
            self.assertEqual(place_at(path).names(), [])

    def test_a_lock_that_fails(self):
        """If this failed, a backup would run unlocked after an error, or not at all on a file system without locks."""
        place = place_at(self.mktemp())
        self.patch(places, "try_lock", mock.Mock(side_effect=[OSError(errno.EIO, ""), OSError(errno.ENOLCK, "")]))
        self.assertRaises(OSError, place.write_lock().__enter__)
        with place.write_lock():
            self.assertEqual(place.names(), [])


class ChunkTests(MemoryCase):
    def read(self, *files):
        """The offsets and the gaps of chunks that are given as first offset, end, and the offsets of their batches.
        None stands for a corrupt batch."""
        row, gaps = [], []
        for first, end, offsets in files:
            row.append(ChunkName("ab", 0, first, end))
            row[-1].content = b"".join(self.log.batches.get(each, self.log.batches[0][:-1] + b"?") for each in offsets)
        found = [header.base_offset for _batch, header in batches_between(self.place, row, 0, 4, gaps.append)]
        return found, [gap[:2] for gap in gaps]

    def test_chunks_without_seals(self):
        """If this failed, old backups would count as truncated, or a changed offset in them would go unnoticed."""
        self.assertEqual(self.read((0, 4, [0, 2])), ([0, 2], []))
        self.assertEqual(self.read((0, 4, [0, 1, 1, 3])), ([0, 1, 3], [(2, 3)]))
        self.assertEqual(self.read((0, 2, [0, 2]), (2, 4, [2, 3])), ([0, 2, 3], [(1, 2)]))
        self.assertEqual(self.read((0, 2, [0, 1]), (2, 4, [1, 3])), ([0, 1, 3], [(2, 3)]))

    def test_overlapping_chunks(self):
        """If this failed, records that one chunk has would be lost, or reported as lost, because of another chunk."""
        self.assertEqual(self.read((0, 4, []), (0, 4, [0, 3])), ([0, 3], []))
        self.assertEqual(self.read((0, 2, [0, 1]), (0, 4, [None, 2, 3])), ([0, 1, 2, 3], []))
        self.assertEqual(self.read((0, 2, [0, 1]), (0, 4, [None, 3])), ([0, 1, 3], [(2, 3)]))
        self.assertEqual(self.read((0, 2, [0, 1]), (0, 4, [None])), ([0, 1], [(2, 4)]))
        self.assertEqual(self.read((2, 4, [None])), ([], [(0, 2), (2, 4)]))

    def test_seals_of_earlier_chunks(self):
        """If this failed, a later backup would hide an earlier chunk's truncation, or invent one in an old chunk."""
        self.place.write(ChunkName(self.old.topic().id.hex(), 0, 0, 2).name, self.log.batches[0])
        self.log.compact(1)
        for _ in range(2):
            self.assertEqual(self.back_up().catalog.topics["t"].sealed_from, {"0": 2})
        self.assertEqual(self.verify(), 3)
        self.bucket.put(self.chunks()[1], b"")
        self.assertRaisesRegex(BackupFailed, "truncated", self.verify)
