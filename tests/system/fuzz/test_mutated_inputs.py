"""A short ration of hostile bytes for every parser that strangers reach.
`python -m tests.system.fuzz` has the long one."""

from __future__ import annotations

import random
import tracemalloc

from twisted.trial.unittest import SynchronousTestCase

from tests.support.fuzzing.inputs import mutated
from tests.support.fuzzing.parsers import PARSERS

TIER = "full"

INPUTS = 300
MEMORY = 8 << 20
"""Bytes that any of these inputs, which are small, may cost at its peak."""


class FuzzTests(SynchronousTestCase):
    """Other inputs at each change of the parsers' seeds, and the same ones each time."""

    def test_hostile_bytes(self) -> None:
        """Broken: a stranger's few bytes end a connection's turn with an exception that nobody expects,
        or fill the memory."""
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for name, parser in PARSERS.items():
            rng = random.Random(name)
            for _ in range(INPUTS):
                data = mutated(rng, parser.seeds)
                try:
                    parser.attempt(data)
                except Exception as error:
                    self.fail(f"{name} of {data!r}: {error!r}")
            self.assertLess(tracemalloc.get_traced_memory()[1], MEMORY, name)
            tracemalloc.reset_peak()

    def test_seeds_are_valid(self) -> None:
        """Broken: the inputs end at the first byte of a parser, and prove nothing."""
        for parser in PARSERS.values():
            for seed in parser.seeds:
                parser.parse(seed)
