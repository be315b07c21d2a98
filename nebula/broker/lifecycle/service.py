"""NodeService: a child of a node. It has Twisted's life cycle, and the hooks that a node needs beyond it."""

from collections.abc import Awaitable, Iterable
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred

from nebula.broker.health.problems import HealthProblem
from nebula.broker.lifecycle.operations import (
    AdminOperation,
    operations_of,
)
from nebula.broker.process.counters import Sample


class NodeService(Service):
    """A child of `NebulaNode`. A subclass overrides only the hooks that it needs.

    The node calls the methods from `privilegedStartService` to `stopService` in this order. It calls its children in
    the order of the tree, but in reverse for `stopping` and `stopService`.
    """

    def privilegedStartService(self) -> None:
        """Open the service's ports. If the node's start is refused afterwards, only `stopService` follows.

        :raises StartRefused: a port or a file cannot be used.
        """

    def serve_peers(self) -> None:
        """Register the handlers of the service's calls between nodes."""

    def startService(self) -> None:
        """Start the service's timers. The node may not have a cluster yet."""
        super().startService()

    def ready(self) -> None:
        """Called when the node has applied all commands that were committed before its start, and serves clients."""

    def tick(self) -> None:
        """Do periodic work. Called about once a second, from the start on."""

    def disk_failed(self) -> None:
        """Called when a write or a sync has failed, and the node is about to stop."""

    def stopping(self) -> Awaitable[object] | None:
        """Accept no new work. The node's clients and peers are still connected.
        The node waits for the result, and then hands over its leaderships."""
        return None

    def stopService(self) -> Deferred[Any] | None:
        """Close the service's ports and connections, and end its timers and threads. The node waits for the result."""
        super().stopService()
        return None

    # What the service adds to the node's interfaces.

    def operations(self) -> Iterable[AdminOperation]:
        """The operations that the service's methods declare. An override can add those of its parts."""
        return operations_of(self)

    def problems(self) -> Iterable[HealthProblem]:
        """The service's current health problems, for `nebula doctor`, the console and the alerts."""
        return ()

    def samples(self) -> Iterable[Sample]:
        """The service's metrics."""
        return ()
