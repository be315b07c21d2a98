"""The benchmark of the counts in limits.md."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import run
from tests.system.benchmarks import BENCHMARKS

TIER = "full"


class LimitTests(SynchronousTestCase):
    def test_every_count_at_a_small_size(self):
        """If this failed, a count of limits.md could not be tried."""
        output = run([sys.executable, str(BENCHMARKS / "sizes.py"), "limits", "--scale", "0.01"], seconds=900)[0]
        summary = output.decode().rpartition("\n\n")[2].splitlines()[1:]
        self.assertEqual([line.split()[-1] for line in summary], ["ok"] * 12)

    def test_every_backlog_at_a_small_size(self):
        """If this failed, nothing would measure whether compaction, removal and lag keep up."""
        output = run([sys.executable, str(BENCHMARKS / "sizes.py"), "backlogs", "--scale", "0.01"], seconds=300)[0]
        summary = output.decode().rpartition("\n\n")[2].splitlines()[1:]
        self.assertEqual([line.split()[-1] for line in summary], ["ok"] * 3)
