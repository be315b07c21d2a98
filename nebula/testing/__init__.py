"""Tools for tests of Nebula, and of programs that use it:
clusters inside the test, clusters of real processes, and storms.

To test your own program, use `Broker`, a real broker inside the test's process.
With pytest, the fixture `nebula` provides one.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from nebula.testing.embedded import EmbeddedCluster
    from nebula.testing.external import ExternalBroker
    from nebula.testing.processes import ProcessCluster
    from nebula.testing.threaded import Broker

__all__ = ["Broker", "EmbeddedCluster", "ExternalBroker", "ProcessCluster"]
_MODULES = {
    "Broker": "threaded",
    "EmbeddedCluster": "embedded",
    "ExternalBroker": "external",
    "ProcessCluster": "processes",
}


def __getattr__(name: str) -> Any:
    """Import a cluster when it is asked for: pytest loads this package in every run, and most runs need none."""
    from importlib import import_module

    if name not in _MODULES:
        raise AttributeError(f"module 'nebula.testing' has no attribute {name!r}")
    if name != "ExternalBroker":
        from nebula.platforms import require_posix

        require_posix(
            "The test broker",
            "run `nebula dev` in WSL 2 or in a Linux container, and set NEBULA_TEST_BROKERS to its address for the "
            "pytest fixture",
        )
    return getattr(import_module(f"nebula.testing.{_MODULES[name]}"), name)
