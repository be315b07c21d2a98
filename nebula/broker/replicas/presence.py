"""Presence: which of the other nodes are there. One part of a node judges that, and all others ask it.

It goes by three kinds of evidence:

1. Every node says each heartbeat interval to every other that it lives.
   One that has said nothing for an election timeout is *silent*.
2. Where a connection fell and new ones are refused, the process has ended. The node is silent at once.
3. Gossip reports a death.
   On a busy machine it loses datagrams, so this counts only for a node that is not heard either.

A node is silent until it is heard again.
That is evidence about time only: it begins elections earlier, and never decides one.
"""

from collections.abc import Callable, Collection

from nebula.broker.replicas.environment import ReplicaLinks
from nebula.model import NodeName, Voter
from nebula.raft import RaftSettings
from nebula.raft.leader import majority_of

LATE_BEATS = 3
"""If this node's own tick is late by more heartbeat intervals than this,
it does not declare other nodes silent in that tick."""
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
        """Whether this node itself was late at the last tick, so that peers' messages may be unread."""
        self._watchers: list[PresenceChanged] = []
        self.silent: set[NodeName] = set()
        self._disks: dict[NodeName, str] = {}
        """The incarnation that each node last reported."""
        self.opening: set[NodeName] = set()
        """Nodes that have just started, and open their replicas still."""

    def watch(self, changed: PresenceChanged) -> None:
        """Call `changed` whenever nodes fall silent or return."""
        self._watchers.append(changed)

    # ── evidence ────────────────────────────────────────────────────────────────────────────────────────────────────

    def met(self, voter: Voter, opening: bool = False) -> None:
        """Record a node's incarnation, and whether it is still opening its replicas."""
        self._disks[voter.node] = voter.incarnation
        (self.opening.add if opening else self.opening.discard)(voter.node)

    def tick(self) -> None:
        """Update which nodes are silent and which are back. Called at each heartbeat of this node."""
        now = self._clock()
        late, self._looked = now - self._looked > LATE_BEATS * self._heartbeat, now
        self._late = late and not self._late
        if not self._late:
            self._set_silent({name for name, at in self._links.heard.items() if now - at > self._timeout})

    def died(self, name: NodeName) -> None:
        """The process of `name` has ended."""
        self._links.heard[name] = float("-inf")
        self._set_silent(self.silent | {name})

    def _set_silent(self, silent: set[NodeName]) -> None:
        before, self.silent = self.silent, silent
        if silent != before:
            for changed in self._watchers:
                changed(silent - before, before - silent)

    # ── questions ───────────────────────────────────────────────────────────────────────────────────────────────────

    def hears(self, name: NodeName) -> bool:
        """Whether `name` has sent anything within the last election timeout."""
        return self._clock() - self._links.heard.get(name, float("-inf")) <= self._timeout

    def there(self, name: NodeName) -> bool:
        """Whether `name` has been heard from since this node started, and is not silent."""
        return name not in self.silent and name in self._links.heard

    def may_be_busy(self, name: NodeName) -> bool:
        """Whether `name` is silent without evidence that its process has exited."""
        return name in self.silent and self._links.heard.get(name, float("-inf")) > float("-inf")

    def lives(self, voter: Voter) -> bool:
        """Whether this voter may still be alive: its node is not silent, and has not returned with another disk."""
        return voter.node not in self.silent and self._disks.get(voter.node, voter.incarnation) == voter.incarnation

    def reaches_majority(self, me: Voter, voters: Collection[Voter]) -> bool:
        """Whether this node, `me`, and the reachable `voters` form a majority."""
        return sum(voter == me or self.reached(voter) for voter in voters) >= majority_of(len(voters))

    def reached(self, voter: Voter) -> bool:
        """Whether the voter's node is connected, is not silent, and has the voter's disk."""
        return voter.node not in self.silent and self._links.connected(voter)
