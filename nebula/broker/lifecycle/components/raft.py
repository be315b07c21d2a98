"""RaftService: the Raft port with its `RaftServer`, and the links to the other nodes."""

from collections.abc import Callable, Iterable, Mapping

from twisted.internet.defer import Deferred

from nebula.broker.health.monitoring.health_checks import rejected_peers
from nebula.broker.health.problems import HealthProblem
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.foreign_peers import ForeignPeers
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers, raft_factory
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.state import ClusterState
from nebula.model import NodeName, StartRefused
from nebula.ports import Ports


class RaftService(NodeService):
    """Carries Raft's messages, and the calls between nodes."""

    def __init__(
        self,
        listeners: Listeners,
        peers: Peers,
        foreign_peers: ForeignPeers,
        replicas: Replicas,
        *,
        seeds: Mapping[NodeName, tuple[str, int]],
        state: Callable[[], ClusterState],
        on_refused: Callable[[StartRefused], None],
    ) -> None:
        """:param seeds: the hosts and base ports of `--peers`.
        :param on_refused: called if an endpoint that binds asynchronously fails.
        """
        self._listeners, self._peers, self._foreign_peers, self._replicas = listeners, peers, foreign_peers, replicas
        self._seeds, self._state, self._on_refused = seeds, state, on_refused

    def privilegedStartService(self) -> None:
        self._listeners.open_raft(raft_factory(self._peers, self._replicas.step), self._on_refused)

    def startService(self) -> None:
        super().startService()
        for name, (host, port) in self._seeds.items():
            self._peers.know(name, host, Ports.of(port).raft)

    def tick(self) -> None:
        for name, node in self._state().nodes.items():
            self._peers.introduce(name, *node.raft_address)
        self._peers.greet_again()

    def disk_failed(self) -> None:
        self._peers.stop()

    def stopService(self) -> Deferred[object]:
        super().stopService()
        self._peers.stop()
        return self._listeners.close_raft()

    def problems(self) -> Iterable[HealthProblem]:
        return rejected_peers(self._foreign_peers.problems())
