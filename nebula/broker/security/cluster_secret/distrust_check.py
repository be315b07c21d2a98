"""Detects that the other nodes no longer trust this one."""

from collections.abc import Callable

from twisted.logger import Logger

from nebula.broker.kafka.server import NodeServer

GRACE_PERIOD_S = 5.0
"""How long a distrusted node keeps serving. All nodes read a new secret file within this time."""


class DistrustCheck:
    """Stops a node from serving clients once the other nodes distrust it,
    because its clients would keep getting stale metadata.

    A node that merely cannot reach the others keeps serving: it is needed most when half of the cluster is down.
    """

    log = Logger()

    def __init__(self, clients: NodeServer, distrusted: Callable[[], bool], seconds: Callable[[], float]) -> None:
        """:param distrusted: returns whether other nodes respond, and none of them trusts this node."""
        self._clients = clients
        self._is_distrusted = distrusted
        self._seconds = seconds
        self._distrusted_since: float | None = None

    def tick(self) -> None:
        """Stop or resume serving clients. Called about once a second."""
        connections = self._clients.connections
        if not self._is_distrusted():
            self._distrusted_since = None
            if connections.closed:
                connections.closed = ""
                self.log.info("the other nodes trust this node again, so it is serving clients")
            return
        if self._distrusted_since is None:
            self._distrusted_since = self._seconds()
        if not connections.closed and self._seconds() - self._distrusted_since >= GRACE_PERIOD_S:
            connections.closed = "the other nodes do not trust this node"
            self._clients.close_all()
            self.log.critical(
                "this node is not serving clients: the secret was rotated, so the other nodes do not trust it. "
                "Give it the current secret (--secret-file). "
                "Otherwise restart it with a token (--join) and a new --data-dir, "
                "and keep the old one until the node has caught up"
            )
