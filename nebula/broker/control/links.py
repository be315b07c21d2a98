"""The interfaces of a node's peer links and of its own addresses.

`nebula.broker.network` implements them as `peers.Peers` and `listeners.Listeners`.
"""

from collections.abc import Collection
from typing import Protocol

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.replicas.environment import Hello
from nebula.model import NodeName, Voter


class Links(Protocol):
    """The links to the other nodes."""

    addresses: dict[NodeName, tuple[str, int]]
    """Where each node listens for the others."""
    peer_calls: PeerCalls

    @property
    def relays(self) -> Collection[NodeName]:
        """The nodes that are reached only through a third one."""

    def hellos(self) -> dict[NodeName, Hello]:
        """The hello of each connected node."""

    def connected(self, voter: Voter) -> bool:
        """Whether the voter's node is connected and has the voter's disk."""

    def up(self, name: NodeName) -> bool:
        """Whether the named node is connected."""

    def is_stable(self, name: NodeName, seconds: float) -> bool:
        """Whether the node has been connected continuously for `seconds`."""

    def silence(self, name: NodeName) -> float | None:
        """Seconds since the last message from the node; None if there was none."""

    def ended(self, name: NodeName) -> bool:
        """Whether the node's process appears to have exited."""

    def greet_again(self) -> None:
        """Send the hello to each peer whose latest one differs from it."""


class Addresses(Protocol):
    """Where this node listens, and where others are to connect."""

    @property
    def gossip(self) -> tuple[str, int]: ...
    @property
    def raft_address(self) -> tuple[str, int]: ...
    @property
    def client_addresses(self) -> tuple[tuple[str, int], ...] | None:
        """The advertised address of each listener; None until all are bound."""

    @property
    def listening_at(self) -> list[str]: ...
    @property
    def advertised_as(self) -> list[str]: ...
    def address_for_client(self, number: int, local: tuple[str, int] | None) -> tuple[str, int] | None:
        """The address to advertise to a client that connected to the address `local` through listener `number`."""
