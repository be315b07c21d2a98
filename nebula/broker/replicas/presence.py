"""Presence: which of the other nodes are there. One part of a node judges that, and all others ask it.

It goes by three kinds of evidence:

1. Every node says each heartbeat interval to every other that it lives. One that has said nothing for an election timeout is *silent*.
2. Where a connection fell and new ones are refused, the process has ended. The node is silent at once.
3. Gossip reports a death. On a busy machine it loses datagrams, so this counts only for a node that is not heard either.

A node is silent until it is heard again. That is evidence about time only: it begins elections earlier, and never decides one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from nebula.broker.replicas.environment import ReplicaLinks
from nebula.model import NodeName, Voter
from nebula.raft import RaftSettings
from nebula.raft.leader import majority

LATE_BEATS = 3
"""Heartbeat intervals between two looks of this node, after which it does not judge others by what it has read so far."""
PresenceChanged = Callable[[set[NodeName], set[NodeName]], None]
"""Called with the nodes that have fallen silent and those that are back."""


class Presence:
    """Tracks which other nodes are alive."""

    def __init__(self, links: ReplicaLinks, clock: Callable[[], float], settings: RaftSettings) -> None:
        self._links = links
        self._clock = clock
        self._timeout = settings.election_timeout
        self._heartbeat = settings.heartbeat
        self._looked = clock()
        self._late = False
        """At the last look this node itself was late: what others said may lie in its buffers."""
        self._watchers: list[PresenceChanged] = []
        self.silent: set[NodeName] = set()
        self._disks: dict[NodeName, str] = {}
        """The incarnation that each node said last."""
        self.opening: set[NodeName] = set()
        """Nodes that have just started, and open their replicas still."""

    def watch(self, changed: PresenceChanged) -> None:
        """Report to `changed` who falls silent and who is back."""
        self._watchers.append(changed)

    # ── evidence ────────────────────────────────────────────────────────────────────────────────────────────────────

    def met(self, voter: Voter, opening: bool = False) -> None:
        """A node has said which disk it has, and whether it opens its replicas still."""
        self._disks[voter.node] = voter.incarnation
        (self.opening.add if opening else self.opening.discard)(voter.node)

    def tick(self) -> None:
        """Called at each heartbeat of this node: who has fallen silent, and who is back?"""
        now = self._clock()
        late, self._looked = now - self._looked > LATE_BEATS * self._heartbeat, now
        self._late = late and not self._late
        if not self._late:
            self._judge({name for name, at in self._links.heard.items() if now - at > self._timeout})

    def died(self, name: NodeName) -> None:
        """The process of `name` has ended."""
        self._links.heard[name] = float("-inf")
        self._judge(self.silent | {name})

    def _judge(self, silent: set[NodeName]) -> None:
        before, self.silent = self.silent, silent
        if silent != before:
            for changed in self._watchers:
                changed(silent - before, before - silent)

    # ── questions ───────────────────────────────────────────────────────────────────────────────────────────────────

    def hears(self, name: NodeName) -> bool:
        """Has `name` said anything within the last election timeout?"""
        return self._clock() - self._links.heard.get(name, float("-inf")) <= self._timeout

    def there(self, name: NodeName) -> bool:
        """Was `name` heard since this node's start, and is it not silent?"""
        return name not in self.silent and name in self._links.heard

    def may_be_busy(self, name: NodeName) -> bool:
        """Is `name` silent, without evidence that its process has ended?"""
        return name in self.silent and self._links.heard.get(name, float("-inf")) > float("-inf")

    def lives(self, voter: Voter) -> bool:
        """May this voter still be there? Not if its node is silent, or has come back with another disk."""
        return voter.node not in self.silent and self._disks.get(voter.node, voter.incarnation) == voter.incarnation

    def reaches_majority(self, me: Voter, voters: Collection[Voter]) -> bool:
        """Are so many of `voters` reached that with this node, `me`, they are a majority?"""
        return sum(voter == me or self.reached(voter) for voter in voters) >= majority(len(voters))

    def reached(self, voter: Voter) -> bool:
        """Is the node with this disk there and connected?"""
        return voter.node not in self.silent and self._links.connected(voter)
