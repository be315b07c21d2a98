"""The benchmark of all interfaces, at a tiny scale."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import run
from tests.system.benchmarks.test_compare import BENCHMARKS

TIER = "full"


class InterfaceTests(SynchronousTestCase):
    def test_each_interface_has_rows_and_the_worst_is_first(self):
        """If this failed, a slow interface would go unnoticed. The benchmark fails if a row handles too few records."""
        options = "--records 20 --rounds 1 --inputs small-nested"
        output = run([sys.executable, str(BENCHMARKS / "interfaces.py"), *options.split()], seconds=300)[0].decode()
        ratios = [float(line.split()[0]) for line in output.splitlines()[1:]]
        self.assertEqual(ratios, sorted(ratios, reverse=True))
        for feature in "produce -J", "50 streams", "blocking: run", "asyncio: run", "Twisted: run", "Avro to a dict":
            self.assertIn(f"  {feature} ", output)
