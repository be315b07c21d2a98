"""GossipService: the UDP port, with the `GossipCluster` behind it."""

from collections.abc import Callable, Iterable

from twisted.internet.defer import Deferred

from nebula.broker.control.identity import Identity
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.gossip import GossipProtocol, gossip_cluster, gossip_seal
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.model import NodeName


class GossipService(NodeService):
    """Learns of other nodes' addresses and deaths. Gossip decides nothing else (durability rule 8)."""

    def __init__(
        self,
        env: NodeEnvironment,
        identity: Identity,
        listeners: Listeners,
        trust: NodeTrust | None,
        peers: Peers,
        host: ReplicaHost,
        *,
        on_change: Callable[[NodeName, str], None],
    ) -> None:
        """The Raft port must be open, because gossip announces its number."""
        self._address, self._peers, self._host, self._on_change = listeners.gossip, peers, host, on_change
        seeds, rng = env.settings.peers.values(), env.system.rng
        cluster = gossip_cluster(identity.me, identity.cluster, seeds, listeners, rng, env.clock)
        seal = gossip_seal(identity.node, trust, rng)
        self.protocol = GossipProtocol(cluster, env.reactor, self._member_changed, env.clock.seconds, seal, trust)

    def privilegedStartService(self) -> None:
        self.protocol.listen(*self._address)

    def _member_changed(self, name: NodeName, change: str) -> None:
        self._on_change(name, change)
        if change == "dead":
            self._host.gossip_lost(name)
        elif change in ("alive", "updated") and (address := self.protocol.raft_address(name)) is not None:
            self._peers.know(name, *address)

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return self.protocol.close()

    def samples(self) -> Iterable[Sample]:
        return self.protocol.samples()
