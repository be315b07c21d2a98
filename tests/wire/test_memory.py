"""One request takes bounded memory, whatever its bytes (scenarios 74, 75)."""

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from tests.support import ROOT

TIER = "full"


class MemoryTests(SynchronousTestCase):
    """Decoding in a separate process with a memory limit."""

    def test_hostile_frames(self) -> None:
        """If this fails, one megabyte from anybody costs the node hundreds of megabytes,
        or raises something other than DecodeError."""
        environ = {**os.environ, "PYTHONPATH": str(ROOT)}
        result = subprocess.run(
            [sys.executable, "-m", "tests.wire.hostile"], capture_output=True, env=environ, cwd=ROOT, timeout=500
        )
        self.assertEqual(result.returncode, 0, result.stdout[-500:] + result.stderr[-1500:])
        tried, refused = map(int, result.stdout.split()[-2:])
        self.assertGreater(tried, 30 * len(wire.SERVED))
        self.assertGreater(refused, tried // 2)
