"""A node disconnects its clients while its event loop is blocked, and only then."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.process.blocked_loop import MAX_MISSED_CHECKS, BlockedLoopWatch

TIER = "quick"


class BlockedLoopTests(SynchronousTestCase):
    def setUp(self):
        self.waiting, self.disconnections = [], 0
        self.watch = BlockedLoopWatch(self.waiting.append, self.disconnect)

    def disconnect(self):
        self.disconnections += 1
        return 5

    def block_for(self, missed_checks):
        for _ in range(1 + missed_checks):
            self.watch.check()
        while self.waiting:
            self.waiting.pop(0)()

    def test_short_stalls_do_not_add_up(self):
        """If this failed, a busy node would lose its clients."""
        for _ in range(5):
            self.block_for(MAX_MISSED_CHECKS - 1)
        self.assertEqual(self.disconnections, 0)

    def test_each_block_disconnects_once(self):
        """If this failed, clients would wait for a node whose disk hangs until their requests time out."""
        self.block_for(MAX_MISSED_CHECKS)
        self.block_for(10 * MAX_MISSED_CHECKS)
        self.assertEqual(self.disconnections, 2)
