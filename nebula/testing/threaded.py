"""`Broker`: a real broker for tests that know nothing of Twisted. Its reactor runs in a thread of its own."""

from __future__ import annotations

import threading
from types import TracebackType
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.process.reactor import close_reactor, new_reactor
from nebula.testing.embedded import EmbeddedCluster
from nebula.testing.processes import ClusterFailed

if TYPE_CHECKING:
    from collections.abc import Callable

    from nebula.client import NebulaClient

SLOWEST_S = 120.0
"""How long a start or a stop may take on a busy machine."""


class Broker:
    """A cluster of one node or more inside this process: the server's own code, on free ports and in a new directory.

    ::

        with Broker() as broker:
            client = broker.client()
            client.publish("alerts", "key1", "Hello")

    Any Kafka client reaches it at `bootstrap`. Several brokers may run at the same time. Nothing is left of one that has stopped.
    """

    def __init__(self, nodes: int = 1, **settings: Any) -> None:
        """`settings` are those of all nodes, by the names in `nebula.broker.settings.NodeSettings`."""
        self._reactor = new_reactor()
        self.cluster = EmbeddedCluster(self._reactor, nodes, **settings)
        """The nodes. Use them in the reactor's thread only."""
        self._clients: list[NebulaClient] = []
        self._thread = threading.Thread(target=self._reactor.run, args=(False,), name="nebula-broker", daemon=True)

    @property
    def bootstrap(self) -> str:
        """The addresses of all nodes, "host:port,host:port": for this project's clients and, as `bootstrap.servers`, for all others."""
        return self.cluster.bootstrap

    @property
    def registry_url(self) -> str:
        """The URL for `schema.registry.url`, records by HTTP and the console. Its port opens when this is first asked for."""
        if self._thread.is_alive():
            self._call(lambda: self.cluster.registry_url)
        return self.cluster.registry_url

    def client(self, **settings: Any) -> NebulaClient:
        """A new client of this broker and of its schema registry. `stop` closes it."""
        from nebula.client import NebulaClient

        made = NebulaClient(self.bootstrap, **settings)
        made._find_registry = lambda: self.registry_url
        self._clients.append(made)
        return made

    def start(self) -> Broker:
        """Start the nodes, and return when they are ready. :raises nebula.model.StartRefused: a setting is not possible."""
        self._thread.start()
        try:
            self._call(self.cluster.start)
        except BaseException:
            self._end()
            raise
        return self

    def stop(self) -> None:
        """Close the clients, stop the nodes, and remove their data. May be called more than once."""
        while self._clients:
            self._clients.pop().close(timeout=1.0)
        if self._thread.is_alive():
            try:
                self._call(self.cluster.stop)
            finally:
                self._end()

    def _end(self) -> None:
        """End the reactor and its thread. Only then can its descriptors be closed, for `callFromThread` writes to one at its end."""
        self._reactor.callFromThread(self._reactor.stop)
        self._thread.join(SLOWEST_S)
        if not self._thread.is_alive():
            close_reactor(self._reactor)

    def _call(self, act: Callable[[], Any]) -> None:
        """Call `act` in the reactor's thread, and wait until its Deferred has fired."""
        done = threading.Event()
        failed: list[BaseException] = []

        def note(failure: Failure) -> None:
            failed.append(failure.value or ClusterFailed("no reason was given"))

        def begin() -> None:
            outcome: Deferred[Any] = maybeDeferred(act)
            outcome.addErrback(note)
            outcome.addCallback(lambda _result: done.set())

        self._reactor.callFromThread(begin)
        if not done.wait(SLOWEST_S):
            raise ClusterFailed(f"the broker did not start or stop within {SLOWEST_S:g} s")
        if failed:
            raise failed[0]

    def __enter__(self) -> Broker:
        return self.start()

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None) -> None:
        self.stop()
