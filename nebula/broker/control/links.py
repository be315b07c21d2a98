"""Links and Addresses: what the parts of a node must know of its links to the other nodes, and of where it is reached itself.

`nebula.broker.network` has both: `peers.Peers` and `listeners.Listeners`.
"""

from __future__ import annotations

from typing import Any, Protocol

from twisted.internet.defer import Deferred

from nebula.broker.replicas.environment import Hello
from nebula.model import NodeName, Voter


class Links(Protocol):
    """The links to the other nodes."""

    addresses: dict[NodeName, tuple[str, int]]
    """Where each node listens for the others."""

    def hellos(self) -> dict[NodeName, Hello]:
        """The hello of each connected node."""

    def connected(self, voter: Voter) -> bool:
        """Is this node connected to the one with this disk?"""

    def up(self, name: NodeName) -> bool:
        """Is this node connected to the one of this name?"""

    def steady(self, name: NodeName, seconds: float) -> bool:
        """Has it been connected for so long?"""

    def silence(self, name: NodeName) -> float | None:
        """Seconds since it was last heard; None if it never was."""

    def ended(self, name: NodeName) -> bool:
        """Has its process ended, as far as can be seen from here?"""

    def call(self, name: NodeName, method: str, params: Any) -> Deferred[Any]:
        """Call another node. Fires with its response, or fails with a NebulaError."""

    def greet_again(self) -> None:
        """Say hello on all connections: what this node says of itself has changed."""


class Addresses(Protocol):
    """Where this node listens, and where others are to connect."""

    @property
    def gossip(self) -> tuple[str, int]: ...
    @property
    def raft_address(self) -> tuple[str, int]: ...
    @property
    def client_addresses(self) -> tuple[tuple[str, int], ...] | None:
        """One for each listener; None until all of them listen."""

    @property
    def listening_at(self) -> list[str]: ...
    @property
    def advertised_as(self) -> list[str]: ...
    def told(self, number: int, local: tuple[str, int] | None) -> tuple[str, int] | None:
        """The address to advertise to a client that connected to the address `local` through listener `number`."""
