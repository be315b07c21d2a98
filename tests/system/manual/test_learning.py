"""The program and the commands of the manual's page for learners work as described."""

import contextlib
import io
import re
import runpy
import shlex
import sys
import warnings
from contextlib import chdir, redirect_stdout
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.script import replay
from tests.support import ROOT
from tests.support.tiers import in_tier

TIER = "quick"

PAGE = (ROOT / "docs" / "learning.md").read_text(encoding="utf-8")


def blocks(kind):
    return re.findall(rf"^```{kind}\n(.*?)^```$", PAGE, re.M | re.S)


class LearningTests(SynchronousTestCase):
    def test_the_program_commits_before_and_after_a_failover(self):
        """If this failed, the first program that a learner runs would not match Raft's interface."""
        (program,) = blocks("python")
        with redirect_stdout(io.StringIO()) as printed:
            exec(program, {})
        matches = re.findall(r"(\w+) leads term (\d+); (\d) nodes have committed (\d)@\2", printed.getvalue())
        self.assertEqual([(nodes, end) for _leader, _term, nodes, end in matches], [("3", "1"), ("2", "2")])
        self.assertLess(int(matches[0][1]), int(matches[1][1]))

    def test_commands_appended_to_a_script_are_run(self):
        """If this failed, a learner's first own commands would be ignored, because no `----` follows them."""
        copy = Path(self.mktemp())
        original = (ROOT / "tests/raft/scripts/01_election_and_commit.txt").read_text()
        copy.write_text(f"{original}\ncrash n1\ntick 3\nstatus\n")
        self.assertRegex(replay(copy)[1], "n[23] leads term 2")

    @in_tier("gate")
    def test_the_commands_print_the_lines_shown(self):
        """If this failed, a learner would type a command that no longer exists, or see something else."""
        self.assertEqual(len(blocks("console")), 4)
        for block in blocks("console"):
            command, *lines = block.splitlines()
            module, *words = shlex.split(command.removeprefix("$ python -m "))
            with chdir(ROOT), mock.patch.object(sys, "argv", [module, *words]), warnings.catch_warnings():
                warnings.simplefilter("ignore", RuntimeWarning)  # the module may be imported already
                with redirect_stdout(io.StringIO()) as printed, contextlib.suppress(SystemExit):
                    runpy.run_module(module, run_name="__main__")
            pattern = ".*".join(re.escape(part.strip()) for line in lines for part in line.split("..."))
            self.assertRegex(" ".join(printed.getvalue().split()), pattern)
