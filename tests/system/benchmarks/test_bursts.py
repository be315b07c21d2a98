"""The benchmark of bursts, at a tiny scale."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import run
from tests.system.benchmarks import BENCHMARKS

TIER = "full"


class BurstTests(SynchronousTestCase):
    def test_every_client_is_served(self):
        """If this failed, a burst would have no figure, or 150 logins at once would not all get in."""
        output = run([sys.executable, str(BENCHMARKS / "bursts.py"), "--scale", "0.05"], seconds=300)[0].decode()
        counts = [line[28:].split()[:2] for line in output.splitlines()[1:]]
        self.assertEqual(counts, [["50", "0"]] * 3 + [["150", "0"]] * 2)
