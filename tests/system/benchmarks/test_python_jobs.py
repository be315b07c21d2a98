"""The benchmark of jobs from Python."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT

TIER = "full"


class RowTests(SynchronousTestCase):
    def test_each_kind_of_row(self):
        """If this failed, the figures for queues could not be measured again."""
        rows = ["prefetch", "batch-gzip", "idle-1", "publish", "celery", "asyncio-1", "asyncio-publish"]
        options = "--systems nebula --nodes 1 --tls off,on --rounds 1 --seconds 0.1 --jobs 300 --rows"
        command = [sys.executable, ROOT / "benchmarks" / "python_jobs.py", *options.split(), ",".join(rows)]
        output = subprocess.check_output(command, text=True, timeout=300)
        for row in rows:
            self.assertRegex(output, rf"(?m)^{row} +nebula .*[1-9]")
