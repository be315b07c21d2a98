"""The seed that differs in each run of the full tier. The other tiers use fixed seeds only."""

import os
import secrets

VARIABLE = "NEBULA_TEST_SEED"


def new_seed() -> int:
    """The seed of this run, which child processes inherit."""
    return int(os.environ.setdefault(VARIABLE, str(secrets.randbelow(2**31))))
