"""Reads of damaged segments, and starts with damaged files (durability rules 11 to 13)."""

import errno
from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from nebula.model import START, Position
from nebula.records.entries import StartRecord
from nebula.storage import CorruptLog, NebulaLog
from nebula.storage.small_files import RETURNED, Quarantine
from nebula.storage.survey import survey
from tests.storage.world import (
    PATH,
    VOTERS_HERE,
    StoppableDisk,
    content,
    create,
    data,
    fill,
    joined,
    mark_on,
    reopen,
    settle,
    tick,
)
from tests.support.simulator.file_system import PAGE, Inode

TIER = "quick"

BIG = 1 << 20
ALONE = StartRecord(START, (), VOTERS_HERE[:1], (), b"", b"")


def fetch_all(log: NebulaLog, served: list[bytes]) -> None:
    """Read as a consumer does, and add what it gets to `served`."""
    offset = 0
    while offset < log.end().offset:
        (chunk,) = log.read_records_at(offset, BIG, log.end().offset)
        served.append(bytes(chunk))
        offset = log.read_to


def replicate_all(log: NebulaLog, served: list[bytes], max_bytes: int) -> None:
    place = log.start()
    while place < log.end():
        run = log.read(place, max_bytes)
        served.extend(map(bytes, run.chunks))
        place = run.end


class FlippedBitTests(SynchronousTestCase):
    """Every byte of a log with two terms, in turn."""

    def each_flip(self, start: StartRecord | None = None):
        disk = StoppableDisk()
        log = create(disk, BIG, start)
        self.entries = fill(log, 2, size=3) + fill(log, 2, term=4, size=3)
        segment = disk.inode(disk.files()[0])
        for at, bit in product(range(len(segment)), (0, 5)):
            segment.flip(at, bit)
            log.chain.cursors.clear()
            yield log, at
            segment.flip(at, bit)

    def test_consumers(self) -> None:
        """If this failed, a consumer that checks no checksums would get a record,
        an offset or a leader epoch that nobody wrote."""
        for start in None, ALONE:
            for log, at in self.each_flip(start):
                served: list[bytes] = []
                try:
                    fetch_all(log, served)
                except CorruptLog:
                    pass
                written = joined(
                    [entry for entry in self.entries if entry is not self.entries[0] and entry is not self.entries[3]]
                )
                self.assertTrue(written.startswith(b"".join(served)), at)

    def test_followers(self) -> None:
        """If this failed, a leader would send corrupt bytes,
        and a follower could take a marker with a wrong term for a good one."""
        for max_bytes in 1, BIG:
            for log, at in self.each_flip():
                served: list[bytes] = []
                self.assertRaises(CorruptLog, replicate_all, log, served, max_bytes)
                self.assertTrue(joined(self.entries).startswith(b"".join(served)), at)

    def test_producer_state(self) -> None:
        """If this failed, a flipped header would change which transactions are open or aborted,
        and which batches are retries."""
        for log, _at in self.each_flip():
            self.assertRaises(CorruptLog, list, log.producers_from(0))

    def test_searches_by_time(self) -> None:
        """If this failed, a flipped timestamp would send a consumer to a wrong offset."""
        for log, at in self.each_flip():
            try:
                self.assertEqual(log.offset_for_time(2), (2, 2), at)
            except CorruptLog:
                continue


class UnreadableTests(SynchronousTestCase):
    """A log of three pages, whose second one has a bad sector."""

    def prepare(self, start: StartRecord | None = None) -> NebulaLog:
        self.disk = StoppableDisk()
        log = create(self.disk, BIG, start, mark=mark_on(self.disk))
        self.entries = fill(log, 20, size=250)
        self.segment = self.disk.inode(self.disk.files()[0])
        self.segment.spoil(PAGE + 600)
        return log

    def test_a_repair(self) -> None:
        """If this failed, a bad sector would block consumers for good, or its repair would fail at the same sector."""
        log = self.prepare()
        self.assertRaises(CorruptLog, fetch_all, log, [])
        self.assertRaises(CorruptLog, content, log)
        log.note_corruption()
        log.close()
        list(survey(self.disk, PATH, None))
        log = reopen(self.disk, BIG)
        self.assertEqual((log.quarantine, log.former_end_unknown), (self.entries[-1].end, False))
        self.assertGreater(log.size_bytes, PAGE - 1000)
        log.append([entry for entry in self.entries if entry.end > log.end()])
        settle(log)
        self.assertEqual((content(log), log.quarantine), (joined(self.entries), None))

    def test_the_scrubber_finds_it(self) -> None:
        """If this failed, a follower's bad sector would stay until its node has to lead."""
        log = self.prepare()
        job = log.scrub(log.rows()[0])
        with self.assertRaises(StopIteration) as ended:
            while True:
                next(job)
        self.assertIn("I/O error", ended.exception.value.wrong)

    def test_an_error_that_does_not_repeat(self) -> None:
        """If this failed, one failed read would stop a replica, and have its log sent again."""
        log, read, failures = self.prepare(), Inode.read, [OSError(errno.EIO, "once")]
        self.segment.unreadable.clear()

        def read_after_a_failure(inode: Inode, size: int, at: int) -> bytes:
            if failures:
                raise failures.pop()
            return read(inode, size, at)

        self.patch(Inode, "read", read_after_a_failure)
        self.assertEqual((content(log), failures), (joined(self.entries), []))
        failures.append(OSError(errno.EMFILE, "no corruption"))
        self.assertRaises(OSError, content, log)

    def test_it_is_no_torn_write(self) -> None:
        """If this failed, a start would silently cut acknowledged records that the mark does not cover yet."""
        self.prepare()
        log = reopen(self.disk, BIG, mark=mark_on(self.disk))
        self.assertEqual((log.quarantine, log.former_end_unknown), (START, True))

    def test_the_only_replica(self) -> None:
        """If this failed, the records before a bad sector would not be served, or a start would cut those after it."""
        log, served = self.prepare(ALONE), []
        self.assertRaises(CorruptLog, fetch_all, log, served)
        self.assertGreater(len(b"".join(served)), PAGE - 1000)
        self.assertRaises(CorruptLog, reopen, self.disk, BIG)
        self.assertEqual(bytes(self.segment.seen), joined(self.entries))


class SmallFileTests(SynchronousTestCase):
    def test_files_that_can_be_rebuilt(self) -> None:
        """If this failed, damage to a cache or a summary would close a replica whose records are intact."""
        damages = (lambda inode: inode.spoil(0), lambda inode: inode.cut(9), lambda inode: inode.flip(9, 0))
        for name in "checkpoint", ".index", "snapshot-1", "cleaning", "marks":
            for damage in damages:
                disk = StoppableDisk()
                log = create(disk, mark=mark_on(disk))
                entries = fill(log, 8)
                log.snapshots.save(log.end(), b"state")
                log.compaction.end(START, self.assertTrue)
                tick(log)
                log.close()
                damaged = [inode for path, inode in disk.by_path().items() if path.endswith(name)]
                self.assertTrue(damaged, name)
                for inode in damaged:
                    damage(inode)
                log = reopen(disk, mark=mark_on(disk))
                self.assertEqual((content(log), log.quarantine), (joined(entries), None), name)
                self.assertEqual(log.snapshots.newest(log.contains) is None, name == "snapshot-1")

    def test_a_corrupt_quarantine_file(self) -> None:
        """If this failed, a flipped digit would lower the place that a replica has to reach before its vote counts."""
        disk = StoppableDisk()
        fill(create(disk), 3)
        written = Quarantine(Position(1, 70)).encode()
        disk.replace_file(f"{PATH}/quarantine", written.replace(b"70", b"30", 1))
        self.assertTrue(reopen(disk).former_end_unknown)

    def test_quarantine_files_of_earlier_releases(self) -> None:
        """If this failed, an upgrade during a repair would lose its goal."""
        self.assertEqual(Quarantine.decode(b"[1, 7]"), Quarantine(Position(1, 7)))
        self.assertEqual(Quarantine.decode(b'[1, 7, "returned"]'), Quarantine(Position(1, 7), RETURNED))


class FormerEndTests(SynchronousTestCase):
    def test_a_mark_is_only_a_lower_bound(self) -> None:
        """If this failed, a replica would vote as soon as it has reached its mark,
        which is older than its last acknowledgement."""
        disk = StoppableDisk()
        log = create(disk, BIG, mark=mark_on(disk))
        entries = fill(log, 3)
        tick(log)
        later = fill(log, 3)
        disk.inode(disk.files()[0]).cut(100)
        for _start in range(2):
            log = reopen(disk, BIG, mark=mark_on(disk))
            log.append([entry for entry in entries if entry.end > log.end()])
            settle(log)
            self.assertEqual((log.quarantine, log.former_end_unknown), (entries[-1].end, True))
        log.bound_quarantine(later[-1].end)
        self.assertEqual(log.quarantine, later[-1].end)
        log.append(later)
        settle(log)
        self.assertEqual((log.quarantine, reopen(disk, BIG).quarantine), (None, None))

    def test_a_returning_replica_restarts(self) -> None:
        """If this failed, a restart during a reassignment would close a healthy replica,
        because its part names a single voter."""
        disk = StoppableDisk()
        NebulaLog.create(disk, PATH, StartRecord(START, (), (), (), b"", b""), had=Position(1, 60))
        log = reopen(disk)
        log.reset(StartRecord(Position(1, 3), ((1, 0),), VOTERS_HERE[:1], (), b"", b""))
        log.append([data(log.end())])
        settle(log)
        log = reopen(disk)
        self.assertEqual((log.end(), log.quarantine, log.returned), (Position(1, 4), Position(1, 60), True))

    def test_the_directory_of_the_only_replica_is_gone(self) -> None:
        """If this failed, a partition whose only log was deleted would wait for a leader, and nothing would say why."""
        disk = StoppableDisk()
        NebulaLog.create(disk, PATH, ALONE, had=Position(1, 60))
        self.assertIn("had reached 60@1", str(self.assertRaises(CorruptLog, reopen, disk)))
