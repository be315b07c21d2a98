"""Reading a partition's files without a node."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.offline import (
    ABORTED,
    DELETED,
    UNDECIDED,
    NotALog,
    classified_records,
    find_partitions,
    journal_notice,
)
from nebula.model import START, Position
from nebula.records.batch import TRANSACTIONAL, read_header, stamp
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.entries import DATA, Entry
from nebula.records.record import build_batch
from nebula.storage import NebulaLog, SyncMarks
from nebula.storage.journal import JournalSettings
from tests.storage.world import mark, settle, start_at
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.file_system import Worst
from tests.support.simulator.host import ManualHost

TIER = "quick"


class OfflineTests(SynchronousTestCase):
    """A log that is written on a simulated disk, and read from a copy in real files."""

    def setUp(self):
        self.disk, self.path = SimulatedDisk(), "/d/partitions/00000001-t-0"
        self.marks = SyncMarks(self.disk, "/d/marks")
        NebulaLog.create(self.disk, self.path, start_at())
        self.log = NebulaLog.open(self.disk, self.path, mark=self.marks.of(1))
        self.log.append([mark(1, START)])
        self.ends = []

    def write(self, kinds):
        """One batch for each letter: plain, transactional, commit or abort. A bar begins a new segment."""
        for kind in kinds:
            if kind == "|":
                self.log.roll()
                continue
            batch = (
                end_batch(7, 0, TransactionEnd(kind == "c", 0), 0)
                if kind in "ca"
                else build_batch([(None, b"v", (), 0)], producer_id=7, attributes=TRANSACTIONAL * (kind == "t"))
            )
            stamp(batch, len(self.ends), 1)
            self.log.append([Entry(Position(1, len(self.ends) + 1), batch, DATA)])
            row = self.log.rows()[-1]
            self.ends.append((self.log.chain.files.segment(row.base), row.size))
        settle(self.log)

    def corrupt(self, offset):
        path, end = self.ends[offset]
        self.disk.inode(path).flip(end - 1, 0)

    def read(self, first=0):
        root = self.mktemp()
        for path, inode in self.disk.by_path().items():
            os.makedirs(os.path.dirname(root + path), exist_ok=True)
            Path(root + path).write_bytes(inode.seen)
        (self.files,) = find_partitions(root + "/d")
        return {record.offset: state for record, state in classified_records(self.files, first)}

    def test_records_that_consumers_do_not_get(self):
        """If this failed, a rescue would publish deleted, aborted or undecided records."""
        self.write("pptc|tat")
        self.log.delete_before(self.log.record_at(START, 1, b""))
        self.assertEqual(self.read(), {0: DELETED, 1: "", 2: "", 4: ABORTED, 6: UNDECIDED})
        self.assertEqual((self.files.corruptions, self.files.end, self.files.quarantined), ([], self.log.end(), False))
        self.assertEqual(list(self.read(2)), [2, 4, 6])

    def test_a_corrupt_marker(self):
        """If this failed, corruption would go unreported, or a later commit would count for an aborted record."""
        self.write("tatc|p")
        self.corrupt(1)
        self.assertEqual(self.read(), {0: UNDECIDED, 2: "", 4: ""})
        self.assertEqual([each.position.offset for each in self.files.corruptions], [1])

    def test_a_bad_last_batch(self):
        """If this failed, a torn write would be reported as corruption, or a lost record would not."""
        for evidence, count in (
            (lambda: None, 0),
            (lambda: self.log.checkpoint(), 1),
            (lambda: self.marks.write_moved(), 1),
        ):
            self.setUp()
            self.write("pp")
            evidence()
            self.corrupt(1)
            self.assertEqual((self.read(), len(self.files.corruptions)), ({0: ""}, count))

    def test_records_that_only_the_journal_has(self):
        """If this failed, a rescue after a power failure would omit acknowledged records."""
        node = ManualHost(journal=JournalSettings(initial_bytes=64 << 10))
        replica = node.open(1)
        node.drain.tick()
        for _ in range(2):
            batch = build_batch([(None, b"v", (), 0)])
            replica.append(batch, read_header(batch))
            node.run()
        self.disk = node.disk
        self.disk.crash(Worst())
        self.assertEqual((self.read(), self.files.needs_replay), ({0: "", 1: ""}, True))
        self.assertIn("for 1 of these partitions", journal_notice([self.files]))

    def test_directories_without_a_log(self):
        """If this failed, the check of a wrong directory would succeed."""
        path = self.mktemp()
        self.assertRaises(NotALog, find_partitions, path)
        os.mkdir(path)
        self.assertRaises(NotALog, find_partitions, path)
        self.disk.inode(self.path + "/start").flip(20, 0)
        self.assertRaises(NotALog, self.read)

    def test_the_furthest_evidence_of_this_generation_counts(self):
        """If this failed, an old checkpoint would hide corruption, or a former log's mark would invent it."""
        self.write("p")
        self.log.checkpoint()
        self.write("p")
        self.corrupt(1)
        for generation, count in ((1, 1), (2, 0)):
            self.marks.write(1, generation, self.log.end())
            self.assertEqual((self.read(), len(self.files.corruptions)), ({0: ""}, count))
