"""A follower's conflicting tail leaves the disk in the background."""

import errno
import random

from tests.storage.test_journal import LARGE, Follower, JournalTestCase
from tests.storage.world import ByHand, PowerCut, StoppableDisk, joined

TIER = "quick"


class TruncationTests(JournalTestCase):
    """A log with six batches, of which a new leader replaces the last three."""

    def setUp(self):
        self.disk, self.background = StoppableDisk(), ByHand()
        self.node = node = Follower(self.disk, 2, background=self.background)
        self.background.run()
        for _ in range(6):
            node.write(1)
        self.old, self.log = node.sent[1], node.replicas.groups[1].log
        self.syncs_before = self.syncs()
        node.write(1, term=2, keep=4, size=LARGE)

    def test_the_event_loop_syncs_nothing(self):
        """If this failed, every partition of a node would wait for the disk after a change of leader."""
        self.assertEqual(self.syncs() - self.syncs_before, len(self.node.ballots.files), "only the new term")
        self.node.write(2)
        self.assertEqual(self.node.acknowledged(2), joined(self.node.sent[2]))

    def test_appends_wait(self):
        """If this failed, the truncation of the file would destroy batches that were acknowledged after it."""
        self.node.write(1, term=2)
        kept = joined(self.old[:4])
        self.assertEqual((self.node.content(1), self.node.acknowledged(1)), (kept, kept))
        self.background.run()
        self.node.run()
        self.assert_survives(self.node)

    def test_a_power_cut_at_any_step(self):
        """If this failed, a start would find a mark above the log's end, or a log with a hole."""
        for stop in range(1, 6):
            self.setUp()
            self.disk.stop_at = self.disk.count + stop
            self.assertRaises(PowerCut, self.background.run)
            self.disk.crash(random.Random(stop))
            again = Follower(self.disk, 2)
            self.assertIn(again.content(1), (joined(self.old), joined(self.old[:4])))
            self.assertIsNone(again.replicas.groups[1].log.quarantine)

    def test_a_second_leader_comes_first(self):
        """If this failed, the first truncation would be lost, or would cut the file after the second one."""
        self.node.write(1, term=3, keep=2)
        self.background.run()
        self.node.run()
        self.assert_survives(self.node)

    def test_a_stop_comes_first(self):
        """If this failed, a thread would change the files of a closed log, or its old tail would return."""
        self.node.replicas.close()
        self.assertEqual([job.withdrawn for job in self.background.queue], [True])
        self.assertEqual(Follower(self.disk, 2).content(1), joined(self.old[:4]))

    def test_no_space_for_the_fence(self):
        """If this failed, a full disk would leave the replica waiting for ever, or appending behind its old tail."""
        self.background.queue.pop().done(OSError(errno.ENOSPC, "by this test"))
        self.node.run()
        self.assert_survives(self.node)

    def test_a_failed_sync_is_final(self):
        """If this failed, a node would acknowledge batches in a file whose pages were dropped."""
        self.assertRaises(OSError, self.background.queue.pop().done, OSError(errno.EIO, "by this test"))
        self.assertTrue(self.log.is_truncating)
