"""UpkeepService: checkpoints, retention and compaction of the logs, with their thread."""

from collections.abc import Iterable, Iterator

from nebula.broker.admin.retention_preview import RetentionPreview
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumed_offsets import ConsumedRounds
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.health.problems import HealthProblem
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.operations import (
    AdminOperation,
    operations_of,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.peers import Peers
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.host import ReplicaHost
from nebula.broker.upkeep.upkeep import Upkeep


class UpkeepService(NodeService):
    """Maintains the logs. Retention asks the coordinators how far groups have read."""

    def __init__(
        self,
        env: NodeEnvironment,
        host: ReplicaHost,
        view: ClusterView,
        peers: Peers,
        broker: ServiceHost,
        data: DataDirectory,
    ) -> None:
        self._replicas, self._view = host.replicas, view
        self._thread = env.new_thread()
        self._consumed = ConsumedRounds(
            broker.groups, broker.shares.states, view, peers, env.clock, lambda: self.upkeep.retention.arrivals
        )
        self.upkeep: Upkeep = Upkeep(
            host,
            self._thread,
            env.clock,
            every_s=env.settings.retention_check,
            state=lambda: view.state,
            consumed=self._consumed.ask,
            queued_files=lambda: data.background.queued,
            memory=broker.memory,
            free=data.space.free,
        )
        self.preview = RetentionPreview(
            view, host.replicas, peers.peer_calls, env.clock, self._consumed, broker.authorizer
        )

    def serve_peers(self) -> None:
        self._consumed.serve_peers()
        self.preview.serve_peers()

    def operations(self) -> Iterator[AdminOperation]:
        return operations_of(self.preview)

    def tick(self) -> None:
        if self._view.caught_up:
            self._replicas.checkpoint(spread=True)
        self.upkeep.tick(self._view.caught_up)

    def stopService(self) -> None:
        super().stopService()
        self._thread.stop()

    def samples(self) -> Iterable[Sample]:
        return self.upkeep.samples()

    def problems(self) -> Iterable[HealthProblem]:
        return self.upkeep.problems()
