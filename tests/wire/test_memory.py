"""One request takes bounded memory, whatever its bytes (scenarios 74, 75)."""

from __future__ import annotations

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from nebula import wire
from tests.support import ROOT

TIER = "full"


class MemoryTests(SynchronousTestCase):
    """In a process of its own, which the kernel holds to its limit."""

    def test_hostile_frames(self) -> None:
        """Broken: one megabyte from anybody costs the node hundreds of megabytes,
        or raises something other than DecodeError."""
        environ = {**os.environ, "PYTHONPATH": str(ROOT)}
        done = subprocess.run(
            [sys.executable, "-m", "tests.wire.hostile"], capture_output=True, env=environ, cwd=ROOT, timeout=500
        )
        self.assertEqual(done.returncode, 0, done.stdout[-500:] + done.stderr[-1500:])
        tried, refused = map(int, done.stdout.split()[-2:])
        self.assertGreater(tried, 30 * len(wire.SERVED))
        self.assertGreater(refused, tried // 2)
