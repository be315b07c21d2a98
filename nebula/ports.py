"""The default ports of a node, derived from its one port P. No other module knows the offsets.

So each node on a machine needs only one port number.
"""

from __future__ import annotations

from typing import NamedTuple

HostPort = tuple[str, int]
"""An address: a machine's name or number, and a port."""
STEP = 1000
HIGHEST = 65535 - 3 * STEP
"""The highest P."""


class Ports(NamedTuple):
    gossip: int
    """P itself, UDP."""
    raft: int
    clients: int
    http: int

    @classmethod
    def of(cls, port: int) -> Ports:
        """The ports of the node with this base port."""
        return cls(port, port + STEP, port + 2 * STEP, port + 3 * STEP)

    @classmethod
    def of_clients(cls, port: int) -> Ports:
        """The ports of the node with this client port."""
        return cls.of(port - 2 * STEP)
