"""A node that was expelled, or whose secret file was forgotten."""

from types import SimpleNamespace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.kafka.connection_limits import ConnectionLimits
from nebula.broker.security.cluster_secret.distrust_check import GRACE_PERIOD_S, DistrustCheck

TIER = "quick"


class DistrustCheckTests(SynchronousTestCase):
    """One node, and its peers' trust in it."""

    def test_no_clients(self) -> None:
        """If this failed, clients would stay with an expelled node and get stale data,
        or a node would refuse them after a short break."""
        now, distrusted, ended = [0.0], [False], list[int]()
        server: Any = SimpleNamespace(connections=ConnectionLimits(10), close_all=lambda: ended.append(1))
        check = DistrustCheck(server, lambda: distrusted[0], lambda: now[0])
        for trusted, second, served in (
            (1, 0, 1),
            (0, 1, 1),
            (1, 2, 1),
            (0, 3, 1),
            (0, 3 + GRACE_PERIOD_S, 0),
            (0, 60, 0),
            (1, 61, 1),
        ):
            distrusted[0], now[0] = not trusted, second
            check.tick()
            client: Any = object()
            self.assertEqual(server.connections.take(client, "10.0.0.7") == "", bool(served), second)
        self.assertEqual(len(ended), 1)
