"""The benchmark of IDs, updates and views."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT

TIER = "full"
ROWS = "ids-1", "ids-16", "ids-batch", "updates", "view", "failover", "more-ids", "more-keys", "more-streams"


class RowTests(SynchronousTestCase):
    def test_each_row(self):
        """If this failed, the figures for events could not be measured again."""
        command = [sys.executable, ROOT / "benchmarks" / "events.py", "--quick", "--systems", "nebula"]
        output = subprocess.check_output(command, text=True, timeout=300)
        for row in ROWS:
            self.assertRegex(output, rf"(?m)^{row} [\d, ]+nebula .*[1-9]")
