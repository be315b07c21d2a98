"""How an idle node finds a slow, hung or failed disk."""

import errno
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.disk.probe import EVERY_S, DiskProbe
from nebula.broker.disk.slow_syncs import SlowSyncs

TIER = "quick"


class ProbeTests(SynchronousTestCase):
    def setUp(self):
        self.now, self.given, self.failures, self.write = 0.0, [], [], Mock()
        self.slow = SlowSyncs(lambda: self.now)
        self.probe = DiskProbe(
            None,
            self.write,
            self.failures.append,
            SimpleNamespace(monotonic=lambda: self.now, thread=self.thread),
            self.slow,
        )

    def thread(self, _reactor, _name, run, over):
        return SimpleNamespace(give=lambda work: self.given.append(lambda: (run(work), over(work))))

    def tick(self, seconds, other_syncs=0):
        self.now += seconds
        self.probe.tick(other_syncs)
        return len(self.given)

    def test_one_probe_at_a_time_on_an_idle_disk(self):
        """If this failed, a hung disk would go unnoticed, or a busy one get extra syncs."""
        self.assertEqual([self.tick(seconds, 1) for seconds in (EVERY_S, EVERY_S - 1, 1, 20)], [0, 0, 1, 1])
        self.assertEqual(self.probe.age_s, 20)
        self.given.pop()()
        self.assertEqual((self.probe.age_s, self.write.call_count, self.failures), (0, 1, []))

    def test_only_a_failure_ends_the_node(self):
        """If this failed, a failed disk would count as healthy, or a full one as failed."""
        for number in (errno.ENOSPC, errno.EIO):
            self.write.side_effect = OSError(number, "no")
            self.tick(EVERY_S)
            self.given.pop()()
        self.assertEqual([each.errno for each in self.failures], [errno.EIO])

    def test_a_series_of_slow_syncs(self):
        """If this failed, one stall or a large round would make a node unfit, or a slow disk would not."""
        for sync, expected in (
            ((9,), (9, 0)),
            ((0.5,), (0.5, 10)),
            ((0.49,), (0, 0)),
            ((1, 100), (0, 0)),
            ((1, 1, 20_000_000), (0, 0)),
            ((1,), (1, 0)),
        ):
            self.now += 10
            self.slow.observe(*sync)
            self.assertEqual((self.slow.latest_s, self.slow.lasting_s), expected, sync)

    def test_a_slow_sync_is_checked_at_once(self):
        """If this failed, a disk that has recovered would stay unfit."""
        self.slow.observe(1)
        self.assertEqual(self.tick(0), 1)
        self.given.pop()()
        self.assertEqual(self.slow.latest_s, 0)
