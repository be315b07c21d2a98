"""The C extension releases every reference that it takes."""

import gc
import random
import sys
from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from tests.native.test_fast_path import compare_appends, compare_fetches, compare_publishes
from tests.native.test_functions import compiled_extension
from tests.native.test_transactions import compare_transactions

TIER = "full"


class FastPathTests(SynchronousTestCase):
    """Produce requests and appends, without a node."""

    def test_references_are_released(self) -> None:
        """If this failed, a node would leak memory with each request or each attachment."""

        def blocks(seeds: range) -> int:
            for rng in map(random.Random, seeds):
                for compare in (compare_publishes, compare_appends, compare_fetches, compare_transactions):
                    compare(compiled_extension(), rng)
            gc.collect()
            # The type cache keeps the names of the methods that C has called.
            sys._clear_internal_caches()
            return sys.getallocatedblocks()

        # The interpreter's caches grow at times. A leak grows every time.
        counts = (blocks(range(40)) for _ in range(20))
        self.assertTrue(any(after - before < 10 for before, after in pairwise(counts)))
