"""The segments that a repair cuts off are kept until the other replicas have sent them again (scenario 7)."""

import os

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.files import RealDisk
from nebula.broker.disk.offline import PartitionFiles, raw_records
from nebula.model import START
from nebula.records.entries import Entry
from nebula.storage import NebulaLog
from tests.storage.world import StoppableDisk, content, create, fill, joined, reopen, settle, start_at

TIER = "quick"

PATH = "/n1/partitions/t-0"
KEPT = f"{PATH}/damaged"


class CutOffSegmentsTests(SynchronousTestCase):
    """A log of several segments with one bad byte in the second."""

    def setUp(self) -> None:
        self.disk = StoppableDisk()
        log = create(self.disk)
        self.entries = fill(log)
        log.close()
        self.files = {path: bytes(self.disk.inode(path).seen) for path in self.disk.files()}
        self.disk.damage(self.disk.files()[1], 70)

    def kept(self) -> list[str]:
        return [path for path in self.disk.files() if path.startswith(KEPT)]

    def missing(self, log: NebulaLog) -> list[Entry]:
        return [entry for entry in self.entries if entry.end > log.end()]

    def test_nothing_is_lost(self) -> None:
        """If this failed, one byte that is bad on all replicas would delete all records behind it, on all disks."""
        for _ in range(2):  # a start in the middle of the repair changes nothing
            log = reopen(self.disk, verify=True)
            self.assertIsNotNone(log.quarantine)
            kept = {path.replace("/damaged", ""): bytes(self.disk.inode(path).seen) for path in self.kept()}
            self.assertEqual(list(kept), list(self.files)[1:])
            self.assertEqual([kept[path] for path in list(kept)[1:]], [self.files[path] for path in list(kept)[1:]])
            log.append(self.missing(log)[:1])
            settle(log)
            log.close()

    def test_it_goes_when_the_log_is_whole(self) -> None:
        """If this failed, a repaired log would take twice its room, for ever or for as long as the repair lasts."""
        log, before = reopen(self.disk, verify=True), len(self.kept())
        log.bound_quarantine(START)
        for entry in self.missing(log)[:-1]:
            log.append([entry])
            settle(log)
        self.assertLess(len(self.kept()), min(before, 3))
        log.append(self.missing(log))
        settle(log)
        self.assertEqual((log.quarantine, self.kept()), (None, []))
        self.assertEqual(content(log), joined(self.entries))

    def test_no_room(self) -> None:
        """If this failed, a full disk would turn a repair into a loss."""
        before = {path: bytes(self.disk.inode(path).seen) for path in self.disk.files()}
        self.disk.capacity = self.disk.used() + 100
        self.assertRaises(OSError, reopen, self.disk, verify=True)
        self.assertEqual({path: bytes(self.disk.inode(path).seen) for path in before}, before)

    def test_the_batches_behind_corruption_in_the_last_segment(self) -> None:
        """If this failed, a rescue would silently skip the rest of a segment after a bad checksum or a
        destroyed header."""
        for skipped, written in (70, b"?"), (0, bytes(70)), (8, b"\x01"):
            disk, path = RealDisk(), os.path.abspath(self.mktemp() + "/partitions/00000007-t-0")
            disk.makedirs(os.path.dirname(path))
            NebulaLog.create(disk, path, start_at())
            log = NebulaLog.open(disk, path, segment_bytes=1 << 20)
            end = fill(log, size=2000)[-1].end.offset
            log.close()
            files = PartitionFiles.open(path)
            lost = [batch for _file, batch in files.batches(check=True)][5]
            with open(files.path(files.bases[0]), "r+b") as file:
                file.seek(lost.at + skipped)
                file.write(written)
            NebulaLog.open(disk, path, segment_bytes=1 << 20, verify=True).close()
            offsets = [record.offset for record in raw_records(PartitionFiles.open(path), 0)]
            self.assertEqual(offsets, [*range(lost.before.offset), *range(lost.end.offset, end)])

    def test_people_can_read_it(self) -> None:
        """If this failed, nobody could get at what only these files have."""
        disk, path = RealDisk(), os.path.abspath(self.mktemp() + "/partitions/00000007-t-0")
        disk.makedirs(os.path.dirname(path))
        NebulaLog.create(disk, path, start_at())
        log = NebulaLog.open(disk, path, segment_bytes=600)
        fill(log)
        log.close()
        second = sorted(name for name in os.listdir(path) if name.endswith(".log"))[1]
        with open(os.path.join(path, second), "r+b") as file:
            file.seek(70)
            file.write(b"?")
        whole = [record.offset for record in raw_records(PartitionFiles.open(path), 0)]
        log = NebulaLog.open(disk, path, segment_bytes=600, verify=True)
        self.addCleanup(log.close)
        files = PartitionFiles.open(path)
        self.assertEqual([record.offset for record in raw_records(files, 0)], whole)
        kept = files.cut_off()
        assert kept is not None
        self.assertEqual(kept.name, "00000007-t-0")
        self.assertLess(files.end.offset, whole[-1])
