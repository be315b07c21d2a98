"""The report `load`, which `nebula doctor` reads."""

from typing import Literal, TypedDict

Bottleneck = Literal["network", "disk", "cpu", "followers"]
"""`followers` means that none of the node's own resources is busy."""


class HeavyClient(TypedDict):
    client: str
    bytes_per_s: int


class LoadReport(TypedDict):
    """A node's last ten seconds."""

    bottleneck: Bottleneck | None
    """The resource that limits the node; None unless the commit budget was used up for at least half of the time."""
    committed_bytes_per_s: int
    clients: list[HeavyClient]
    """The producers that have sent most while they had to wait, in descending order."""
    is_short_of_memory: bool
    """Whether requests or fetches have waited for memory for at least half of that time."""
    max_memory_bytes: int
