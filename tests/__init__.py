"""The quick suite, laid out as nebula/ is.
It needs what pip installs and nothing else; only `tests.system.interop` starts real nodes.

    .venv/bin/trial -j3 tests

Tests that take long, or need other programs, are in `longtests`. A test belongs to the suite in whose folder it lies.

Hypothesis measures no time here: on a busy machine a deadline fails tests of things that are right. It makes the same
examples in each run, so that a change is judged by what it changes. ``NEBULA_EXAMPLES=new`` has it look for others.
Clusters start their nodes as forks, unless a test asks for `ProcessCluster(forked=False)`.
"""

import gc
import os

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from nebula.testing import fork_server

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
