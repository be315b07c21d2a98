"""Checkpoints of the journal are spread over time, in small pieces."""

import errno
import random
from collections import Counter
from dataclasses import replace
from itertools import pairwise

from twisted.internet.task import Clock

from nebula.storage import spread_sync
from nebula.storage.journal import JournalSettings
from nebula.storage.journal_format import BLOCK_BYTES
from nebula.storage.spread_sync import SPREAD
from tests.storage.test_journal import Follower, JournalTestCase
from tests.storage.world import ByHand, StoppableDisk

TIER = "quick"

PIECE = 4000
BLOCKS = 200
SETTINGS = JournalSettings(
    initial_bytes=BLOCKS * BLOCK_BYTES, max_bytes=BLOCKS * BLOCK_BYTES, piece_bytes=PIECE, jitter=0
)
RECORD = 3500
"""Bytes of a record whose frame takes one block."""
STEP_S = 0.01


class FlushRecordingDisk(StoppableDisk):
    """Records when the disk is given bytes of segments, and how many."""

    def __init__(self, clock):
        super().__init__()
        self.flushes = []
        self._clock = clock
        self._flushed = {}

    def _record(self, ends):
        nbytes = sum(max(0, end - self._flushed.get(path, 0)) for path, end in ends.items())
        self._flushed |= ends
        if ends:
            self.flushes.append((self._clock.seconds(), nbytes))

    def start_writeback(self, path, start, end):
        if start <= self._flushed.get(path, 0):
            self._record({path: end})

    def sync_files(self, paths):
        super().sync_files(paths)
        self._record({path: self.open(path).size() for path in paths if path.endswith(".log") and self.exists(path)})


class SpreadTests(JournalTestCase):
    def setUp(self):
        self.patch(spread_sync, "PIECE_INTERVAL_S", 0)

    def begin(self, groups, settings=SETTINGS, **changes):
        self.clock = Clock()
        self.disk = FlushRecordingDisk(self.clock)
        self.node = Follower(self.disk, groups, journal=settings, timers=self.clock, **changes)
        self.journal = self.node.journal

    def wait(self, seconds):
        self.node.now += seconds
        self.clock.advance(seconds)
        self.node.replicas.tick()

    def load(self, groups, step_s=STEP_S):
        for group in groups:
            self.node.write(group, size=RECORD)
            self.wait(step_s)

    def assert_spread(self, groups):
        """Play four laps of half a ring, and check the last three checkpoints while the load continues."""
        self.load(groups[:BLOCKS])
        self.disk.flushes.clear()
        self.load(groups[BLOCKS:])
        times, sizes = zip(*self.disk.flushes, strict=True)
        self.assertEqual((self.journal.checkpoints, self.journal.bypasses), (3, 0))
        self.assertLessEqual(max(sizes), 3 * PIECE)
        interval_s = BLOCKS / 2 * STEP_S
        self.assertLess(max(later - earlier for earlier, later in pairwise(times)), SPREAD * interval_s)
        self.assert_survives(self.node)

    def test_many_logs(self):
        """If this failed, all writes of a node would pause while a checkpoint flushes all segments."""
        self.begin(20)
        self.assert_spread([1 + turn % 20 for turn in range(2 * BLOCKS)])

    def test_one_busy_log_among_others(self):
        """If this failed, the segment of a busy partition would be flushed at once."""
        self.begin(20)
        self.assert_spread([1 if turn % 5 else 1 + turn // 5 % 20 for turn in range(2 * BLOCKS)])

    def test_pieces_grow_with_the_rate(self):
        """If this failed, most syncs of a busy node's journal would wait for a piece."""
        self.patch(spread_sync, "PIECE_INTERVAL_S", 4 * STEP_S)
        self.begin(1)
        self.load([1] * BLOCKS)
        self.assertGreater(self.disk.flushes[0][1], 4 * RECORD)
        self.assertLessEqual(max(size for _at, size in self.disk.flushes), spread_sync.MAX_PIECES_AT_ONCE * PIECE)

    def test_a_piece_ends_when_its_time_is_over(self):
        """If this failed, choosing the files of a piece could take many milliseconds of one turn."""
        sizes = []
        for max_take_s in (1, 0):
            self.patch(spread_sync, "MAX_TAKE_S", max_take_s)
            self.begin(20, replace(SETTINGS, piece_bytes=20 * PIECE))
            self.load([1 + turn % 20 for turn in range(BLOCKS)])
            self.assertEqual((self.journal.checkpoints, self.journal.bypasses), (1, 0))
            sizes.append(self.disk.flushes[0][1])
        self.assertLess(sizes[1], 6 * RECORD, "one segment")
        self.assertGreater(sizes[0], 10 * RECORD)

    def test_a_load_that_rises(self):
        """If this failed, the ring would fill during a slow checkpoint, and every turn would sync its segments."""
        self.begin(20)
        self.load([1 + turn % 20 for turn in range(BLOCKS // 2 + 1)], step_s=0.1)
        self.assertEqual(self.journal.checkpoints, 0)
        self.load([1 + turn % 20 for turn in range(BLOCKS // 2)], step_s=0)
        self.assertEqual((self.journal.checkpoints, self.journal.bypasses), (1, 0))

    def test_pieces_stay_small_when_the_ring_sets_the_pace(self):
        """If this failed, each pause would last until the ring is ahead, and a burst of pieces would follow."""
        self.begin(100, replace(SETTINGS, piece_bytes=PIECE // 4, min_age_s=30))
        self.load([1 + turn % 100 for turn in range(BLOCKS // 2 + 1)], step_s=10 * STEP_S)
        self.load([1 + turn % 100 for turn in range(10)])
        self.disk.flushes.clear()
        self.load([1 + turn % 100 for turn in range(10, BLOCKS // 2 - 10)])
        self.assertEqual((self.journal.checkpoints, self.journal.bypasses), (1, 0))
        self.assertLessEqual(max(Counter(at for at, _size in self.disk.flushes).values()), 4, "two logs")

    def test_a_disk_that_falls_behind(self):
        """If this failed, a checkpoint would keep its small pieces until the ring is full."""
        background = ByHand()
        self.begin(20, background=background)
        background.run()
        self.load([1 + turn % 20 for turn in range(BLOCKS * 3 // 4)])
        self.assertEqual(len(background.queue), 1)
        background.run()
        self.assertEqual(self.journal.checkpoints, 1)
        self.assertGreater(self.disk.flushes[-1][1], BLOCKS // 2 * RECORD)

    def pause_a_checkpoint(self, **changes):
        self.begin(10, **changes)
        self.load(list(range(1, 11)) * 2)
        self.journal.checkpoint()
        self.assertEqual((self.journal.checkpoints, len(self.clock.getDelayedCalls())), (0, 1))

    def test_a_power_cut_after_any_piece(self):
        """If this failed, frames would be freed before the last piece has synced their segments."""
        for steps in range(0, 20, 2):
            self.pause_a_checkpoint()
            self.load([1] * steps)
            self.assert_survives(self.node, random.Random(steps))
        self.assertEqual(self.journal.checkpoints, 1)

    def test_a_failed_piece_is_final(self):
        """If this failed, later pieces would succeed, and free the only copy of the pages that were dropped."""
        self.pause_a_checkpoint()
        self.disk.failing = True
        self.assertRaises(OSError, self.wait, self.clock.getDelayedCalls()[0].getTime() - self.clock.seconds())
        self.disk.failing = False
        self.wait(1.0)
        self.node.replicas.close()
        self.assertEqual((self.journal.checkpoints, self.journal.failed), (0, True))
        self.assert_survives(self.node)

    def test_a_piece_without_a_descriptor(self):
        """If this failed, the next checkpoint would forget the segments that the interrupted one had left."""
        self.pause_a_checkpoint()

        def refuse(_paths):
            raise OSError(errno.EMFILE, "by this test")

        patch = self.patch(self.disk, "sync_files", refuse)
        self.wait(0.5)
        patch.restore()
        self.journal.checkpoint()
        for _ in range(10):
            self.wait(0.1)
        self.assertEqual((self.journal.checkpoints, self.journal.ring.used), (1, 0))
        self.assert_survives(self.node)

    def test_a_stop_does_not_wait(self):
        """If this failed, a stop would wait for the pauses, or leave a timer or unsynced segments behind."""
        self.pause_a_checkpoint()
        self.node.replicas.close()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assert_survives(self.node)

    def test_a_full_disk_does_not_wait(self):
        """If this failed, deleted segments would stay open on a full disk until the last piece."""
        self.pause_a_checkpoint()
        self.journal.tick(urgent=True)
        self.assertEqual(self.journal.checkpoints, 1)

    def test_logs_that_change_meanwhile(self):
        """If this failed, a deletion, a roll or a truncation between two pieces would end the node or lose records."""
        self.pause_a_checkpoint()
        self.node.replicas.delete(10)
        del self.node.sent[10]
        self.node.replicas.groups[9].roll()
        self.node.write(8, term=2, keep=2)
        self.load([9] * 20)
        self.assertEqual(self.journal.checkpoints, 1)
        self.assert_survives(self.node)

    def test_nodes_begin_at_different_times(self):
        """If this failed, the replicas of a partition would all flush it at the same moment."""
        began = set()
        for seed in range(5):
            self.begin(1, replace(SETTINGS, jitter=JournalSettings.jitter), rng=random.Random(seed))
            while not self.disk.flushes:
                self.load([1])
            began.add(self.journal.frames)
        self.assertGreaterEqual(len(began), 3)
        self.assertLessEqual(max(began), BLOCKS // 2)
