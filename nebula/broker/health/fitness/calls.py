"""The calls between nodes that the fitness checks make."""

from typing import Annotated

from nebula.broker.calls.declaration import CONNECTION_ORDER, peer_call
from nebula.model import NodeName

Port = Annotated[int, range(1, 1 << 16)]


@peer_call("probe_ports", CONNECTION_ORDER, is_relayed=False)
def probe_client_ports(sender: NodeName, bound: list[tuple[str, Port]], /) -> list[tuple[int, int]]:
    """Probe the caller's client ports.
    Returns each port that the receiver has ever reached, with its failures since."""
