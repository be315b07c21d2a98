"""Every mutant is caught: see `tests.support.mutants`."""

import time

from twisted.trial.unittest import SynchronousTestCase

from tests.support.mutants.catchers import InvalidCatch
from tests.support.mutants.table import MUTANTS
from tests.support.tiers import in_tier

TIER = "gate"


class MutantTests(SynchronousTestCase):
    """The tests and simulations catch the mutants that they are meant to catch."""

    def assert_caught(self, pairs):
        survivors = []
        for mutant, catcher in pairs:
            started_at = time.process_time()
            try:
                if not catcher.catch(mutant.alive):
                    survivors.append(f"{mutant.name}: {catcher}")
            except InvalidCatch as error:
                survivors.append(f"{mutant.name}: {error}")
            print(f"{time.process_time() - started_at:5.1f} s  {mutant.name}: {catcher}")
        self.assertFalse(survivors, "\n".join(survivors))

    def test_each_is_caught(self):
        """If this failed, a user could break a rule of the product by mistake, and nothing would notice."""
        self.assert_caught((mutant, mutant.caught_by[0]) for mutant in MUTANTS)

    @in_tier("full")
    def test_each_further_catcher_notices_it(self):
        """If this failed, a simulated world or a model would pass although a rule that it checks is broken."""
        self.assert_caught((mutant, catcher) for mutant in MUTANTS for catcher in mutant.caught_by[1:])
