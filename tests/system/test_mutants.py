"""Every mutant is caught: see `tests.support.mutants`."""

from __future__ import annotations

import time

from twisted.trial.unittest import SynchronousTestCase

from tests.support.mutants.catchers import InvalidCatch
from tests.support.mutants.table import MUTANTS

TIER = "gate"


class MutantTests(SynchronousTestCase):
    """The tests and the simulated worlds see what they are there to see."""

    def test_each_is_caught(self) -> None:
        """If this failed, somebody could break a rule of the product by mistake, and nothing would notice."""
        survivors = []
        for mutant in MUTANTS:
            for catcher in mutant.caught_by:
                began = time.process_time()
                try:
                    if not catcher.catch(mutant.alive):
                        survivors.append(f"{mutant.name}: {catcher}")
                except InvalidCatch as error:
                    survivors.append(f"{mutant.name}: {error}")
                print(f"{time.process_time() - began:5.1f} s  {mutant.name}: {catcher}")
        self.assertFalse(survivors, "\n".join(survivors))
