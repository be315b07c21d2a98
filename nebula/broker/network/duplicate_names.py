"""Detects two processes that run under one node name. Only one is accepted, and the other exits.

The cause is a copied data directory or an unchanged `--id`. Raft cannot distinguish the two: each could vote, and one
lacks what the other acknowledged (scenario 50). So every process draws a random ID, its *run*, and sends it in its
hello.

1. A node accepts one run of each name, and keeps to it for as long as it receives messages from it.
2. A process whose hellos are refused for that reason for `EXIT_AFTER_S` exits with NEB-1210.

A node that was killed and restarted is not refused: the connections of its earlier run are closed or silent.
"""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from nebula.broker.process.clock import Clock
from nebula.broker.replicas.environment import Hello
from nebula.model import NodeName, StartRefused

ALIVE_S = 5.0
"""A process counts as alive if it sent a message within this many seconds. Nodes send ten a second,
but on a very busy machine one may be silent for seconds, and a duplicate must not replace it then."""
EXIT_AFTER_S = 10.0
"""Seconds of refusals before a process ends: an earlier run may take a while to stop."""
PAUSE_S = 3.0
"""Refusals further apart than this are unrelated: a refused process reconnects twice a second."""


class GreetedConnection(Protocol):
    """A connection whose peer has sent its hello message."""

    remote: Hello | None
    transport: Any


def find_duplicate(hello: Hello, connections: Iterable[GreetedConnection], silence: float) -> Hello | None:
    """Return the hello of another live process with the same node name. If that process has gone silent, close its
    connections.

    :param silence: seconds since the last message from a node of this name.
    """
    for each in connections:
        other = each.remote
        if other is not None and other["node"] == hello["node"] and other.get("run") != hello.get("run"):
            if silence < ALIVE_S:
                return other
            each.transport.abortConnection()
    return None


class DuplicateNames:
    """Handles being refused by peers because another process has the same node name."""

    def __init__(self, node: NodeName, data_dir: str, clock: Clock, refuse: Callable[[StartRefused], None]) -> None:
        self._node = node
        self._data_dir = data_dir
        self._clock = clock
        self._refuse = refuse
        self._first = self._last = float("-inf")
        self._over = False

    def heard(self, twin: str, by: NodeName) -> None:
        """Record that the peer `by` has accepted this process's duplicate, which is at the address `twin`."""
        now = self._clock.seconds()
        if now - self._last > PAUSE_S:
            self._first = now
        self._last = now
        if now - self._first >= EXIT_AFTER_S and not self._over:
            self._over = True
            self._refuse(
                StartRefused(
                    f"NEB-1210 another process is running as {self._node}, at {twin}, and {by} is connected to it. "
                    "If this is a different node, give it a unique --id and a new --data-dir. "
                    f"If {self._data_dir} is a copy of the directory of {self._node}, run only the newer of the two. "
                    "This node is stopping."
                )
            )
