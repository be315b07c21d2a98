"""Tells the other nodes which groups this node leads."""

from collections.abc import Iterable
from functools import partial

from nebula.broker.control.calls import announce_leaderships
from nebula.broker.control.links import Links
from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import at_turn_end
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.model import NodeName

MAX_ANNOUNCEMENTS_AT_ONCE = 500
"""The number of another node's leaderships recorded per reactor turn."""


class LeaderAnnouncements:
    """Announces the groups that this node leads, so that other nodes can direct clients to it.

    Lost announcements are repeated when the nodes reconnect,
    or at the next tick if they are still connected or relayed.
    """

    def __init__(self, replicas: Replicas, links: Links, reactor: Clock) -> None:
        self._replicas = replicas
        self._links = links
        self._reactor = reactor
        self._unannounced: list[Replica] = []
        """New leaderships that have not been announced yet."""
        self._missed: set[NodeName] = set()
        """The nodes that have not confirmed an announcement."""

    def tick(self) -> None:
        missed, self._missed = self._missed, set()
        for name in sorted(missed):
            if name in self._links.relays or self._links.up(name):
                self.announce_all(name)

    def add(self, replica: Replica) -> None:
        """Record a new leadership. Announcements are batched per reactor turn, because a node failure moves many
        leaderships at once.
        """
        if not self._unannounced:
            at_turn_end(self._reactor, self._spread)
        self._unannounced.append(replica)

    def _spread(self) -> None:
        unannounced, self._unannounced = self._unannounced, []
        for name in (*self._links.hellos(), *sorted(set(self._links.relays) - self._links.hellos().keys())):
            self._announce_to(name, unannounced)

    def announce_all(self, name: NodeName) -> None:
        """Announce all leaderships to a newly connected node, which may have missed some."""
        self._replicas.visit(partial(self._announce_to, name))

    def _announce_to(self, name: NodeName, replicas: Iterable[Replica]) -> None:
        me = self._replicas.me.node
        rows = [(replica.group, replica.term, me) for replica in replicas if replica.leads]
        if rows:
            self._links.peer_calls.ask(name, announce_leaderships, rows).addErrback(
                lambda _gone: self._missed.add(name)
            )
