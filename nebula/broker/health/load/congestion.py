"""Congestion: finds the peers whose bulk connection has a queue, and lets urgent appends bypass it.

Offset commits, the states of transactions and queues, and the controller's commands are small, and requests wait for
them. While a link is congested, they use its control connection. Otherwise they share the writes and syncs of other
appends. After a switch, an append can overtake an earlier one. The follower rejects it, and the leader sends both
again.
"""

from nebula.broker.control.view import ClusterView
from nebula.broker.network.peers import Peers
from nebula.broker.replicas.commit_budget import LIGHT_BYTES
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.topics import INTERNAL
from nebula.model import GroupID, NodeName, Voter

MIN_QUEUE_S = 0.02
"""A shorter queue is not worth bypassing."""
HOLD_S = 10.0
"""For how long a link counts as congested after its queue was last seen, so that switches are rare."""


class Congestion:
    """Tracks which of this node's bulk connections are congested."""

    def __init__(self, peers: Peers, cluster: ClusterView, replicas: Replicas) -> None:
        self._peers, self._cluster, self._replicas = peers, cluster, replicas
        self._acknowledged: dict[NodeName, int] = {}
        self._congested_until: dict[NodeName, float] = {}
        self.round_trip_s = 0.0
        """The round-trip time to the farthest peer, without queues."""
        self.is_link_busy = False
        """Whether the latest sample has found a queue that waits for a link, and not for the peer to read."""

    def sample(self, now: float, elapsed_s: float) -> None:
        """Measure each connection. `elapsed_s` is the time since the previous call."""
        previously_acknowledged, self._acknowledged = self._acknowledged, {}
        congested = {name: until for name, until in self._congested_until.items() if until > now}
        self.round_trip_s, self.is_link_busy = 0.0, False
        for name in self._cluster.state.nodes:
            links = self._peers.channels(name)
            connection = links[1].protocol_now if links is not None else None
            progress = connection.send_progress() if connection is not None else None
            if progress is None:
                continue
            self._acknowledged[name] = progress.acknowledged
            self.round_trip_s = max(self.round_trip_s, progress.min_rtt_s)
            bytes_per_s = (progress.acknowledged - previously_acknowledged.get(name, progress.acknowledged)) / elapsed_s
            queued = progress.in_flight + progress.unsent - bytes_per_s * progress.min_rtt_s - LIGHT_BYTES
            self.is_link_busy |= queued > 0 and progress.in_flight > 0
            if bytes_per_s > LIGHT_BYTES and queued > bytes_per_s * MIN_QUEUE_S:
                congested[name] = now + HOLD_S
        has_changed = congested.keys() != self._congested_until.keys()
        self._congested_until = congested
        if has_changed:
            self._reattach_leaders()

    def _reattach_leaders(self) -> None:
        """Let the fast path choose the connections of internal partitions again."""
        for topic in filter(None, map(self._cluster.topic, sorted(INTERNAL))):
            for partition in topic.partitions:
                replica = self._replicas.groups.get(partition.group)
                if replica is not None and replica.leads:
                    replica.recheck()

    def is_urgent(self, to: Voter, group: GroupID) -> bool:
        """Whether a group's next append uses the control connection. A catch-up there would delay heartbeats."""
        replica = self._replicas.groups.get(group) if to.node in self._congested_until else None
        if replica is None or (replica.tp is not None and replica.tp.topic not in INTERNAL):
            return False
        return replica.members.bytes_in_flight(to) <= LIGHT_BYTES
