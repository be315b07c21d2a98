"""SecurityStage: how far a node is on the way from an open cluster to a secured one. A cluster that was born with a secret is at the end of
it.

The nodes of an open cluster are given the secret one after the other, each with a restart. Until the last one has it, those that have it
speak to the others as before. A node goes on to the next stage by itself, as soon as all registered nodes are at its own stage at least: so
each of them understands what it hears from then on.
"""

from __future__ import annotations

from enum import IntEnum


class SecurityStage(IntEnum):
    """Which kinds of peer traffic, plaintext or secured, a node sends and accepts."""

    OPEN = 0
    """The node has no secret."""
    READY = 1
    """The node accepts both kinds. It uses TLS with peers that support it, and does not seal its gossip."""
    SPEAKS = 2
    """The node accepts both kinds, and seals its gossip."""
    CLOSED = 3
    """The node accepts nothing from peers without the secret."""
