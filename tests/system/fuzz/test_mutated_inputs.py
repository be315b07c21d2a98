"""A short fuzzing run of every parser of untrusted input. `python -m tests.system.fuzz` is the long run."""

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
    """The inputs are deterministic, and change with the parsers' seeds."""

    def test_hostile_bytes(self) -> None:
        """If this fails, an unauthenticated client's few bytes end a connection's turn with an exception that nobody
        expects, or fill the memory."""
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
        """If this fails, the inputs end at the first byte of a parser, and prove nothing."""
        for parser in PARSERS.values():
            for seed in parser.seeds:
                parser.parse(seed)
