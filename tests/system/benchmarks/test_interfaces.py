"""The benchmark of all interfaces, at a tiny scale."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.support.tools import run
from tests.system.benchmarks import BENCHMARKS

TIER = "full"


class InterfaceTests(SynchronousTestCase):
    def test_each_interface_has_rows_and_the_worst_is_first(self):
        """If this failed, a slow interface would go unnoticed. The benchmark fails if a row handles too few records."""
        options = "--records 60 --rounds 1 --inputs small-nested"
        output = run([sys.executable, str(BENCHMARKS / "interfaces.py"), *options.split()], seconds=300)[0].decode()
        ratios = [float(line.split()[0]) for line in output.splitlines()[1:]]
        self.assertEqual(ratios, sorted(ratios, reverse=True))
        of_clients = [f"{client}: transactions" for client in ("blocking", "asyncio", "Twisted")]
        for feature in "produce -J", "backup create", "50 streams", "console page", "Avro to a dict", *of_clients:
            self.assertIn(f"  {feature} ", output)
