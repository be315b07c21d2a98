"""The seeds that follow those of `test_ration.py` and `tests.storage.test_crash`, with the same options."""

from tests.storage import test_crash
from tests.system.simulation import test_ration

TIER = "full"


class SeedTests(test_ration.SeedTests):
    """Safety, and progress after healing."""

    seeds = range(1, 3)


class EveryOperationTests(test_crash.EveryOperationTests):
    """Power cuts at every operation."""

    seeds = range(2, 6)
