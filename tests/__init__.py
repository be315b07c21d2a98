"""Nebula's tests, laid out as nebula/ is. `system` has the tests of whole systems, and `support` the shared code.

    .venv/bin/trial -j3 tests                    the quick tier, which needs only what pip installs
    .venv/bin/python -m tests broker/mirrors     all tiers of one subject

Each module declares its tier and the programs that it needs: see `support/tiers.py`.

Hypothesis measures no time here: on a busy machine a deadline fails tests of things that are right. It makes the same
examples in each run, so that a change is judged by what it changes. ``NEBULA_EXAMPLES=new`` has it look for others.
Clusters start their nodes as forks, unless a test asks for `ProcessCluster(forked=False)`.
"""

import gc
import os

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from nebula.testing import fork_server
from tests.support.log_events import fail_on_unformattable_events
from tests.support.tiers import limit_packages_to_quick_tier

limit_packages_to_quick_tier()
fail_on_unformattable_events()

# A full collection scans everything that the suite has imported, and simulations cause many.
gc.set_threshold(*gc.get_threshold()[:2], 200)
fork_server.usual = True
settings.register_profile(
    "nebula",
    deadline=None,
    derandomize=os.environ.get("NEBULA_EXAMPLES") != "new",
    # The catchers of mutants run a test several times in one process.
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.differing_executors],
)
settings.load_profile("nebula")
if settings.default.derandomize:
    # Hypothesis would parse every imported module of the project for constants to draw. That takes seconds in each
    # process, and the examples would depend on which tests have run before. There is no setting for it.
    providers.is_local_module_file = lambda path: False
