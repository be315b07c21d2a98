"""SecurityStage: a node's progress from an open cluster to a secured one.

A cluster that was created with a secret starts at the last stage. The nodes of an open cluster get the secret one at a
time, each with a restart, and communicate as before until the last one has it. A node advances by itself once all
registered nodes have reached its own stage, so every node understands the messages that it receives.
"""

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
