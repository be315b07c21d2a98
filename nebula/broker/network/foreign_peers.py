"""Peers that belong to another cluster. Each is logged once, and a node that finds only such peers at its --peers does
not start.

The cause is a mix-up of directories or addresses, and the operator is most likely watching the node that was just
started. A node that has been running for a while continues, whatever appears at its peers' addresses.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.process.clock import Clock
from nebula.broker.replicas.environment import Hello
from nebula.model import NodeName, StartRefused

START_S = 10.0
"""Seconds for which a node counts as newly started. Running peers respond within milliseconds."""
MAX_REPORTED_PEERS = 1000
"""The number of foreign peers remembered as already logged. Anyone can connect under any name."""


class ForeignPeers:
    """Tracks and reports the foreign peers that one node encounters."""

    log = Logger()

    def __init__(
        self, contacts: Collection[NodeName], data_dir: str, clock: Clock, refuse: Callable[[StartRefused], None]
    ) -> None:
        self._contacts = contacts
        self._data_dir = data_dir
        self._clock = clock
        self._began = clock.seconds()
        self._refuse = refuse
        self._reported: set[tuple[NodeName, str]] = set()
        self._found: set[NodeName] = set()
        """The contacts whose addresses turned out to belong to a foreign peer."""

    def met(self, hello: Hello, mine: str, dialled: NodeName | None) -> None:
        """Handle a node of another cluster, which connected to this one or responded at the address of `dialled`."""
        who = hello["node"], hello["cluster"]
        if who not in self._reported and len(self._reported) < MAX_REPORTED_PEERS:
            self._reported.add(who)
            self.log.warn(
                "NEB-1205 rejected {node} at {address}: it belongs to cluster {theirs}, but this node to {mine}. "
                "Remove it from --peers, or give it an empty --data-dir to join this cluster.",
                node=hello["node"], address=text_of((hello["host"], hello["port"])), theirs=hello["cluster"], mine=mine,
            )  # fmt: skip
        if dialled is None or dialled not in self._contacts or dialled in self._found:
            return
        if self._clock.seconds() - self._began < START_S:
            self._found.add(dialled)
            if self._found == set(self._contacts):
                self._refuse(self._refusal(hello["cluster"], mine))

    def _refusal(self, theirs: str, mine: str) -> StartRefused:
        return StartRefused(
            f"NEB-1205 {self._data_dir} belongs to cluster {mine}, but all of --peers ({', '.join(sorted(self._contacts))}) belong to "
            f"{theirs} or other clusters. Correct --peers, or use an empty --data-dir to join them. No records were changed."
        )
