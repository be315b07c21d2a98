"""A journal that has grown for many logs limits the page cache that it takes, and that it leaves dirty."""

import errno
from dataclasses import replace

from twisted.internet.task import Clock

from nebula.storage.early_writeback import STEP_INTERVAL_S, STEPS
from nebula.storage.journal import JournalSettings
from nebula.storage.journal_format import BLOCK_BYTES
from tests.storage.test_journal import LAYOUT, Follower, JournalTestCase
from tests.storage.world import ByHand, StoppableDisk

TIER = "quick"

LOGS = 20
SETTINGS = JournalSettings(
    initial_bytes=LOGS * BLOCK_BYTES,
    max_bytes=LOGS * BLOCK_BYTES,
    bytes_per_log=20 * BLOCK_BYTES,
    writeback_share=1,
    min_age_s=30,
    jitter=0,
)
"""One frame for each log is as much as a pass."""


class RecordingDisk(StoppableDisk):
    def __init__(self):
        super().__init__()
        self.jobs, self.dropped = [], []

    def start_writeback_of_files(self, paths):
        self.jobs.append(paths)

    def drop_cached(self, path):
        self.dropped.append(path)


class EarlyWritebackTests(JournalTestCase):
    def begin(self, settings=SETTINGS, **changes):
        self.clock, self.disk = Clock(), RecordingDisk()
        self.node = Follower(self.disk, LOGS, journal=settings, timers=self.clock, **changes)
        self.journal = self.node.journal
        self.journal.expect_logs(LOGS, 1 << 30)
        self.journal.tick()

    def write_to_each(self):
        for group in range(1, LOGS + 1):
            self.node.write(group)

    def tick(self):
        """Let a second pass, and return the paths that were written back in it."""
        self.disk.jobs.clear()
        self.journal.tick()
        self.clock.pump([STEP_INTERVAL_S] * STEPS)
        return [path for job in self.disk.jobs for path in job]

    def test_each_segment_is_written_back_in_small_jobs(self):
        """If this failed, a sync by another program would flush all that was written since the last checkpoint."""
        self.begin()
        self.write_to_each()
        self.assertEqual(self.tick(), [], "a journal of the usual size may hold as much")
        for _ in range(3):
            self.write_to_each()
            paths = self.tick()
            self.assertEqual((len(paths), len(set(filter(self.disk.exists, paths)))), (LOGS, LOGS))
            self.assertEqual({len(job) for job in self.disk.jobs}, {LOGS // STEPS})
        self.assertEqual(self.journal.checkpoints, 0)
        self.assert_survives(self.node)

    def test_the_work_follows_the_written_bytes(self):
        """If this failed, a node with little traffic would open thousands of files every few seconds."""
        self.begin()
        self.write_to_each()
        self.write_to_each()
        self.tick()
        paths = []
        for _ in range(4):
            for _ in range(LOGS // 4):
                self.node.write(1)
            paths.append(self.tick())
        self.assertEqual([len(each) for each in paths], [LOGS // 4] * 4)
        self.assertEqual(len({path for each in paths for path in each}), LOGS)
        self.disk.dropped.clear()
        self.assertEqual((self.tick(), self.disk.dropped, self.clock.getDelayedCalls()), ([], [], []))

    def test_logs_of_the_last_checkpoint_are_included(self):
        """If this failed, the logs that only the fast path writes would be left out: it reports them late."""
        self.begin()
        self.write_to_each()
        self.journal.checkpoint()
        self.assertEqual(self.journal.checkpoints, 1)
        for _ in range(2 * LOGS):
            self.node.write(1)
        self.assertEqual(len(set(self.tick())), LOGS)

    def test_the_ring_leaves_the_page_cache(self):
        """If this failed, up to 256 MiB that are never read would displace records in a container's page cache."""
        self.begin()
        self.disk.dropped.clear()
        self.node.write(1)
        self.tick()
        self.assertEqual(self.disk.dropped, [LAYOUT.journal])

    def test_a_ring_of_the_usual_size_does_neither(self):
        """If this failed, a node with few logs would pay for a mechanism that its frequent checkpoints replace."""
        self.begin(replace(SETTINGS, max_bytes=LOGS * SETTINGS.bytes_per_log, writeback_share=0.01))
        self.write_to_each()
        self.assertEqual((self.tick(), self.disk.dropped), ([], []))

    def test_a_slow_disk_has_one_job(self):
        """If this failed, write-backs would queue up in front of a checkpoint's pieces."""
        background = ByHand()
        self.begin(background=background)
        background.run()
        for _ in range(4):
            self.write_to_each()
            self.tick()
        background.run()
        self.assertEqual((len(self.disk.jobs), len(self.disk.dropped)), (1, 1))

    def test_an_error_is_left_to_the_checkpoint(self):
        """If this failed, a lack of descriptors would end the node for work that nothing depends on."""
        self.begin()

        def refuse(_paths):
            raise OSError(errno.EMFILE, "by this test")

        patches = [self.patch(self.disk, name, refuse) for name in ("start_writeback_of_files", "drop_cached")]
        self.write_to_each()
        self.write_to_each()
        self.tick()
        for patch in patches:
            patch.restore()
        self.write_to_each()
        self.assertEqual((len(self.tick()), self.journal.failed), (LOGS, False))

    def test_a_stop_leaves_no_timer(self):
        self.begin()
        self.write_to_each()
        self.write_to_each()
        self.journal.tick()
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.node.replicas.close()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assert_survives(self.node)
