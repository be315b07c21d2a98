"""Seeded examples of mirrors."""

from twisted.trial.unittest import SynchronousTestCase

from tests.system.copies.machines import run_examples
from tests.system.copies.mirror_machines import Failovers, Switches

TIER = "full"
ALSO_TESTS = ("broker/mirrors",)


class MirrorTests(SynchronousTestCase):
    def test_switches(self) -> None:
        """If this failed, a promoted mirror would differ from its source, or a switch back would delete the only copy
        of records."""
        run_examples(Switches, 8)

    def test_failovers(self) -> None:
        """If this failed, a mirror that ends without its source would reuse schema IDs, or an abandoned promotion would
        happen later."""
        run_examples(Failovers, 3)
