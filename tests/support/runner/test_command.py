"""`python -m tests` as a process, on a copy of the runner with two test modules."""

import shutil
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support import ROOT

TIER = "gate"

MODULE = 'import unittest\nTIER = "full"\nclass Tests(unittest.TestCase):\n    def test_it(self): assert {}\n'


class CommandTests(SynchronousTestCase):
    def test_a_failed_run_is_resumed(self):
        """If this failed, the runner would hide a failure, repeat what passed, or accept a mistyped subject."""
        tree = Path(self.mktemp(), "tests")
        shutil.copytree(ROOT / "tests", tree, ignore=shutil.ignore_patterns("test_*"))
        (tree / "test_first.py").write_text(MODULE.format("True"))
        (tree / "test_second.py").write_text(MODULE.format("1 == 2"))

        def run(*arguments, status):
            command = [sys.executable, "-m", "tests", *arguments]
            result = subprocess.run(command, cwd=tree.parent, capture_output=True, text=True, timeout=300)
            self.assertEqual(result.returncode, status, result.stdout + result.stderr)
            return result.stdout + result.stderr

        self.assertRegex(run(status=1), r"(?s)NEBULA_TEST_SEED=\d+.*FAILED: tests.test_second.*1 passed, 1 failed\n$")
        (tree / "test_second.py").write_text(MODULE.format("True"))
        resumed = run("--resume", "--record", status=0)
        self.assertNotIn("test_first", resumed)
        self.assertIn("2 passed, 0 failed", resumed)
        recorded = [line.split("\t")[1] for line in (tree / "costs.tsv").read_text().splitlines()[1:]]
        self.assertEqual(recorded, ["tests.test_first", "tests.test_second"])
        self.assertIn("no test has the subject mirors", run("mirors", status=2))
