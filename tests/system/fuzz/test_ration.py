"""A short coverage-guided run of every parser of untrusted input. `python -m tests.system.fuzz` is the long run."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import run

TIER = "full"

INPUTS = 5000


class RationTests(SynchronousTestCase):
    """The inputs are deterministic while the parsers are unchanged.
    A failing input is printed as a file that can be replayed."""

    def test_all_parsers(self) -> None:
        """If this fails, an unauthenticated client's few bytes raise what nobody expects, take long,
        or fill the memory."""
        words = ["--inputs", str(INPUTS), "--seed", "1", "--folder", self.mktemp()]
        out, _stderr = run([sys.executable, "-m", "tests.system.fuzz", *words], seconds=1500)
        self.assertNotIn(b"FAULT", out)
