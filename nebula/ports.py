"""The default ports of a node, derived from its one port P. No other module knows the offsets.

So each node on a machine needs only one port number.
"""

from typing import NamedTuple

HostPort = tuple[str, int]
"""A host name or IP address, and a port."""
STEP = 1000
"""The distance between a node's ports."""
HIGHEST = 65535 - 3 * STEP
"""The highest base port P for which all four ports are valid."""


class Ports(NamedTuple):
    """The four ports of a node."""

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
