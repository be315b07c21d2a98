"""MonitoringService: liveness, readiness, health checks and consumer lag."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from nebula.broker.control.identity import Identity
from nebula.broker.control.membership import ClusterMembership
from nebula.broker.control.securing import open_to
from nebula.broker.coordinators.calls import measure_lags
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.health.fitness.service import NodeFitness
from nebula.broker.health.monitoring.calls import get_high_watermarks, read_wall_clock
from nebula.broker.health.monitoring.health import Health, led_high_watermarks
from nebula.broker.health.monitoring.health_checks import HealthChecks
from nebula.broker.health.monitoring.id_windows import id_window_problems
from nebula.broker.health.monitoring.observer import Observer
from nebula.broker.health.monitoring.types import ReadinessReport
from nebula.broker.health.problems import HealthProblem
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.foreign_peers import ForeignPeers
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.counters import Sample
from nebula.broker.process.stalls import StallProfiler
from nebula.broker.replicas.replica_manager import Replicas


class MonitoringService(NodeService):
    """Observes the other services. It changes none of them."""

    def __init__(
        self,
        env: NodeEnvironment,
        *,
        identity: Identity,
        listeners: Listeners,
        data: DataDirectory,
        replicas: Replicas,
        peers: Peers,
        foreign_peers: ForeignPeers,
        membership: ClusterMembership,
        fitness: NodeFitness,
        broker: ServiceHost,
        observer: Observer,
        stall_profiler: StallProfiler,
        problem_sources: Callable[[], Iterable[Callable[[], Iterable[HealthProblem]]]],
    ) -> None:
        """:param problem_sources: returns the method `problems` of each of the node's services."""
        self._env, self._identity, self._replicas, self._calls = env, identity, replicas, peers.peer_calls
        self._membership, self._events, self._stall_profiler = membership, observer.events, stall_profiler
        clock, view = env.clock, membership.view
        replicas.listen(observer)
        self.lag = LagWatch(broker.groups, broker.shares.states, view, replicas, peers, clock)

        self.health_checks = HealthChecks(
            clock=clock,
            cluster=view,
            replicas=replicas,
            links=peers,
            groups=broker.groups,
            lag=self.lag,
            shares=broker.shares,
            turns=stall_profiler,
            certificates=lambda: listeners.own_certificates,
            room=lambda: (data.disk.free(data.path), data.disk.size(data.path)),
            others=lambda: [*problem_sources(), lambda: id_window_problems(broker.id_tables, view.me.node)],
            unfit=fitness.faults,
        )
        self.health = Health(
            cluster=view,
            replicas=replicas,
            links=peers,
            clock=clock,
            awaited=self.why_no_controller,
            refusals=foreign_peers.refusals,
            fitness=fitness,
        )

    def why_no_controller(self) -> str:
        """Why this node belongs to no cluster yet, or else why its controller has no leader;
        empty if neither is known."""
        membership = self._membership
        return self.health.without_controller() if membership.view.formed else membership.formation.awaited

    def serve_peers(self) -> None:
        measure_lags.serve(self._calls, self.lag.measure_in_slices)
        read_wall_clock.serve(self._calls, self._env.clock.wall_s)
        get_high_watermarks.serve(self._calls, partial(led_high_watermarks, self._replicas))

    def tick(self) -> None:
        self.health_checks.tick()
        self.health.tick()
        self.lag.tick()

    def disk_failed(self) -> None:
        self.health.disk_failed()

    def stopping(self) -> None:
        self.health.stopping()
        self._events.emit("node", "stopping")

    @admin_report("ready", AdminAcl.DESCRIBE_CLUSTER_CONFIGS)
    async def _report_readiness(self) -> ReadinessReport:
        return {"missing": await self.health.ready()}

    def samples(self) -> Iterator[Sample]:
        yield from self.health.samples()
        yield from self.lag.samples()
        yield from self.health_checks.samples()
        yield "nebula_long_turns", (), self._stall_profiler.count
        yield "nebula_insecure", (), int(bool(open_to(self._env.settings, self._identity)))
