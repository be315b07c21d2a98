"""A short ration of guided inputs for every parser that strangers reach.
`python -m tests.system.fuzz` has the long one."""

from __future__ import annotations

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import run

TIER = "full"

INPUTS = 5000


class RationTests(SynchronousTestCase):
    """The same inputs each time, as long as the parsers are the same;
    what fails is printed as a file that can be tried again."""

    def test_all_parsers(self) -> None:
        """Broken: a stranger's few bytes raise what nobody expects, take long, or fill the memory."""
        words = ["--inputs", str(INPUTS), "--seed", "1", "--folder", self.mktemp()]
        out, _said = run([sys.executable, "-m", "tests.system.fuzz", *words], seconds=1500)
        self.assertNotIn(b"FAULT", out)
