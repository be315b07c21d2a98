"""Bars: how far, how fast, how long still; on terminals only."""

import contextlib
import os
import pty
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

TIER = "gate"

SCRIPT = """
import sys, time
from nebula.cli.output import progress
print("data")
with progress("copying", 4_000_000, sys.argv[1]) as done:
    for _ in range(4):
        done(900_000)
        time.sleep(0.15)  # the bar draws itself ten times a second
"""


class ProgressTests(SynchronousTestCase):
    """`progress`, as a process whose standard error is a terminal or not."""

    def start(self, stderr: int, unit: str) -> subprocess.Popen[bytes]:
        """The process, whose standard error goes there."""
        environ = {**os.environ, "TERM": "xterm", "COLUMNS": "100", "PYTHONPATH": os.pathsep.join(sys.path)}
        return subprocess.Popen(
            [sys.executable, "-c", SCRIPT, unit], stdout=subprocess.PIPE, stderr=stderr, env=environ
        )

    def read(self, terminal: int) -> bytes:
        """All that is written to a terminal.
        It has room for few bars, and whoever writes more waits until they are read."""
        shown = b""
        with contextlib.suppress(OSError):  # EIO: nobody has its other end any more
            while part := os.read(terminal, 100_000):
                shown += part
        return shown

    def test_on_a_terminal(self) -> None:
        """If this failed, whoever waits for a long command would not see whether, and for how long."""
        for unit, rate in (("B", b"MB/s"), ("rec", b"rec/s")):
            ours, theirs = pty.openpty()
            process = self.start(theirs, unit)
            os.close(theirs)
            shown = self.read(ours)
            os.close(ours)
            self.assertEqual((process.communicate()[0], process.returncode), (b"data\n", 0))
            for word in (b"copying", b"%", rate, b":"):
                self.assertIn(word, shown)

    def test_elsewhere(self) -> None:
        """If this failed, a log or a mail of cron would be full of bars."""
        with open(self.mktemp(), "w+b") as file:
            process = self.start(file.fileno(), "B")
            self.assertEqual((process.communicate()[0], process.returncode), (b"data\n", 0))
            file.seek(0)
            self.assertEqual(file.read(), b"")
