"""ClientService: the client ports with their `NodeServer`, and the coordinators of groups and transactions."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from twisted.internet.defer import Deferred

from nebula.broker.admin.console_users import ConsoleUsers
from nebula.broker.control.identity import Identity
from nebula.broker.control.view import ClusterView
from nebula.broker.disk.system import StoppableJobRunner
from nebula.broker.health.monitoring.restricted_queues import RestrictedQueuesReport, restricted_queues
from nebula.broker.health.problems import HealthProblem
from nebula.broker.kafka.connection import ANONYMOUS
from nebula.broker.kafka.connection_limits import close_connections
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.operations import (
    AdminAcl,
    ReportRequest,
    admin_report,
)
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.counters import Sample
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.cluster_auth import ClusterAuth
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import Rebalance
from nebula.model import StartRefused


class ClientService(NodeService):
    """Serves Kafka's protocol, and publishes records for an embedding application."""

    def __init__(
        self,
        env: NodeEnvironment,
        identity: Identity,
        listeners: Listeners,
        trust: NodeTrust | None,
        view: ClusterView,
        replicas: Replicas,
        peers: Peers,
        *,
        admin_password: str,
        why_no_controller: Callable[[], str],
        on_rebalance: Callable[[Rebalance], None],
        on_refused: Callable[[StartRefused], None],
    ) -> None:
        """:param admin_password: the password of the first user of a secured cluster; may be empty.
        :param on_refused: called if an endpoint that binds asynchronously fails.
        """
        self._env, self._listeners = env, listeners
        self._admin_password, self._on_refused = admin_password, on_refused
        self._threads: list[StoppableJobRunner] = []
        self.broker = ServiceHost(
            identity,
            view,
            replicas,
            peers,
            listeners,
            env.settings,
            clock=env.clock,
            reactor=env.reactor,
            rng=env.system.rng,
            jobs=self._new_thread,
            trust=trust,
            rebalanced=on_rebalance,
            awaited=why_no_controller,
            wall_ms=env.clock.wall_ms,
            fast_path=peers.fast_path,
        )
        self.http_users = ConsoleUsers(self.broker.authorizer, self.broker.authenticator)
        """Authenticates HTTP requests with the same users."""
        self.cluster_auth = ClusterAuth(
            view, identity, env.settings.auth, self.broker.authorizer, self._close_anonymous
        )

    def _close_anonymous(self) -> None:
        for connection in [each for each in self.broker.server.connections if each.principal == ANONYMOUS]:
            connection.abort()

    def _new_thread(self) -> StoppableJobRunner:
        self._threads.append(self._env.new_thread())
        return self._threads[-1]

    def privilegedStartService(self) -> None:
        self._listeners.open_clients(self.broker.server, self._on_refused)

    def create_admin(self) -> None:
        """Create the first user, unless the cluster has one."""
        if self._admin_password:
            self.broker.authenticator.make_first(self._admin_password)

    def ready(self) -> None:
        self.broker.producer_ids.reserve()

    def tick(self) -> None:
        self.broker.expire()
        self.broker.authenticator.tick()
        self.cluster_auth.tick()

    def disk_failed(self) -> None:
        self.broker.server.close_all()

    def stopping(self) -> Deferred[object]:
        self.broker.shares.keep_locks()
        return self._listeners.close_clients()

    async def finish_requests(self) -> None:
        """Close each connection after its last response."""
        self.broker.share_sessions.stop_delivering()
        await close_connections(self.broker.server.connections, self._env.clock)

    def stopService(self) -> Deferred[object]:
        super().stopService()
        self.broker.server.close_all()
        for thread in self._threads:
            thread.stop()
        return self._listeners.close_clients()

    def problems(self) -> Iterable[HealthProblem]:
        return self.broker.authenticator.problems()

    @admin_report("restricted-queues", AdminAcl.BY_CONTENT)
    def _report_restricted_queues(self, request: ReportRequest) -> RestrictedQueuesReport:
        broker = self.broker
        may_describe = partial(broker.authorizer.may, request.reader, Operation.DESCRIBE, Resource.GROUP)
        return restricted_queues(broker.cluster.state.group_configs, broker.wall_ms(), may_describe)

    def samples(self) -> Iterator[Sample]:
        yield from self.broker.groups.samples()
        yield from self.broker.shares.samples()
        yield from self.broker.samples()
