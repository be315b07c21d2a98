"""NebulaNode: a tree of Twisted services, and the order in which they stop.

`_create_services` lists the children in the order of their start, and `_stop` has the steps of a stop.
`lifecycle/service.py` defines the life cycle of a child, `components` has the children of every node, and
`lifecycle/features.py` creates the others.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from twisted.application.service import IService, MultiService, Service
from twisted.internet.defer import Deferred, DeferredList, DeferredLock, fail, maybeDeferred
from twisted.logger import Logger

from nebula.addresses import text_of
from nebula.broker.control.cluster_formation import build_hello
from nebula.broker.control.identity import Identity
from nebula.broker.control.membership import ClusterMembership, configured_members
from nebula.broker.control.securing import beyond_loopback, why_not_to_found
from nebula.broker.disk.data_directory import refuse_start_on_disk_error
from nebula.broker.disk.system import SYSTEM, System
from nebula.broker.health.fitness.service import NodeFitness
from nebula.broker.health.monitoring.clocks import ClusterClock
from nebula.broker.health.monitoring.observer import Observer
from nebula.broker.kafka.publish import PublishFailed
from nebula.broker.lifecycle import features
from nebula.broker.lifecycle.components.clients import ClientService
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.components.gossip import GossipService
from nebula.broker.lifecycle.components.housekeeping import HousekeepingService
from nebula.broker.lifecycle.components.monitoring import MonitoringService
from nebula.broker.lifecycle.components.raft import RaftService
from nebula.broker.lifecycle.components.replicas import ReplicaService
from nebula.broker.lifecycle.components.reports import ReportService
from nebula.broker.lifecycle.components.storage import StorageService
from nebula.broker.lifecycle.components.upkeep import UpkeepService
from nebula.broker.lifecycle.older_peers import refuse_older_peers
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.lifecycle.start_checks import check_directory_in_memory, tier_bucket
from nebula.broker.network.duplicate_names import DuplicateNames
from nebula.broker.network.foreign_peers import ForeignPeers
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.signals import stop_reactor
from nebula.broker.process.stalls import StallProfiler
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.security.clients.passwords import read_password
from nebula.broker.security.cluster_secret.node_security import secure_start
from nebula.broker.settings import NodeSettings
from nebula.levels import OLDEST
from nebula.model import NebulaError, StartRefused
from nebula.ports import Ports
from nebula.records.compression import import_codecs


class _TreeBuilder:
    """Adds a node's own children, before those that were added from outside. `undo` stops and removes them."""

    def __init__(self, node: MultiService, undo: ExitStack) -> None:
        self._node, self.undo = node, undo
        self._count = 0
        self._unopened: list[NodeService] = []

    def add[S: NodeService](self, name: str, service: S) -> S:
        self.undo.callback(service.stopService)
        service.setName(name)
        service.setServiceParent(self._node)
        self.undo.callback(service.disownServiceParent)
        self._node.services.insert(self._count, self._node.services.pop())
        self._count += 1
        self._unopened.append(service)
        return service

    def open_ports(self) -> None:
        """Let the children that were added since the last call open their ports."""
        while self._unopened:
            self._unopened.pop(0).privilegedStartService()


class NebulaNode(MultiService):
    """A node, as a MultiService. `publish(topic, key, value)` works in process and fires on commit.

    An application may add services with `setServiceParent`. They start after the node's own, and they stop first,
    while the node still serves.
    """

    log = Logger()
    left_out: Collection[str] = ()
    """The names of the features to run without, which shows that the other services need none of them."""

    # The features that other parts look up. Each raises `features.FeatureLeftOut` if the node runs without it.
    security = features.FeatureLookup(features.security)
    maintenance = features.FeatureLookup(features.maintenance)
    mirrors = features.FeatureLookup(features.mirrors)
    schedules = features.FeatureLookup(features.schedules)
    tiers = features.FeatureLookup(features.tiers)
    last_backup = features.FeatureLookup(features.last_backup)
    registry = features.FeatureLookup(features.registry)
    rest = features.FeatureLookup(features.rest)
    console = features.FeatureLookup(features.console)

    def __init__(self, settings: NodeSettings, reactor: Any, system: System = SYSTEM) -> None:
        """`system` is the one that the node's process runs on, or a simulated one."""
        super().__init__()
        import_codecs()
        self.settings, self.reactor, self.system, self.rng = settings, reactor, system, system.rng
        self.clock = ClusterClock(settings.node, reactor, system.monotonic, system.time)
        self.wall_ms = self.clock.wall_ms
        self.env = NodeEnvironment(settings, reactor, system, self.clock)
        self.ready: Deferred[NebulaNode] = Deferred()
        """Fires once this node is registered in the cluster's state and a controller leads."""
        self.exit_code = 0
        self.breaker = ""
        """The path of the Unix socket for fault injection, which may have no listener.
        Empty except in development clusters."""
        self.stall_profiler = StallProfiler(lambda call: reactor.callFromThread(call), self.clock.seconds)
        self.observer = Observer(
            settings.node,
            lambda name: self.peers.silence(name),
            lambda: self.health,
            lambda: [each.samples for each in self._node_services()],
        )
        self._begun = self._stopped = False
        self._stopping = DeferredLock()

    def publish(self, topic: str, key: str | bytes | None, value: str | bytes | None) -> Deferred[dict[str, int]]:
        """Append one record wherever its partition is led; fires with ``{"partition", "offset"}`` on commit."""
        if not self._begun:
            return fail(PublishFailed("NEB-2302 the node has not started, and stored nothing: wait for node.ready"))
        return self.publisher.publish(topic, key, value)

    # ── the children ────────────────────────────────────────────────────────────────────────────────────────────────

    def _create_services(self, tree: _TreeBuilder) -> None:
        """Create the children in the order of their start."""
        s = self.settings
        self.listeners = Listeners(s, self.reactor)
        admin_password = read_password(s.admin_password_file) if s.admin_password_file else ""
        self.tier_bucket = tier_bucket(s, self.system)

        refuse_older_peers(s, self.listeners, self.system)
        self._storage = tree.add("storage", self._create_storage())
        self.data, self.disk, self.space = self._storage.data, self._storage.data.disk, self._storage.data.space
        self.identity = Identity.load(self.disk, s.data_dir, s.node, self.rng, self.space)
        if self.data.is_in_memory and not self.identity.cluster:
            check_directory_in_memory(s)
        self.trust, derived_password = secure_start(s, self.identity, self.listeners)
        if self.identity.cluster:
            self.identity.reach(OLDEST)  # older releases must refuse the directory before any file has a newer format
        self.peers = self._create_peer_links()
        self.calls = self.peers.peer_calls

        self._replication = tree.add("replicas", self._create_replicas())
        self.host, self.repairs = self._replication.host, self._replication.repairs
        self.replicas, self.drain = self.host.replicas, self.host.drain
        self.fast_path_status = self._replication.fast_path_status
        tree.undo.callback(self.host.ballots.close)

        tree.add("raft", self._create_raft())
        self._housekeeping = tree.add("housekeeping", self._create_housekeeping())
        self.membership = tree.add("membership", self._create_membership())
        self.view = self.membership.view
        self.fitness = tree.add("fitness", self._create_fitness())

        self._clients = tree.add("clients", self._create_clients(admin_password or derived_password))
        self.broker, self.http_users = self._clients.broker, self._clients.http_users
        self.server, self.coordinators, self.publisher = self.broker.server, self.broker.groups, self.broker.publisher

        upkeep = tree.add("upkeep", self._create_upkeep())
        self.upkeep, self.retention = upkeep.upkeep, upkeep.preview

        tree.open_ports()  # all settings are checked by now, and gossip and the reports announce these ports
        self.gossip = tree.add("gossip", self._create_gossip()).protocol
        self._monitoring = tree.add("monitoring", self._create_monitoring())
        self.health, self.health_checks = self._monitoring.health, self._monitoring.health_checks
        self.lag = self._monitoring.lag
        self.reports = tree.add("reports", self._create_reports())

        for create in features.FEATURES:
            if create.__name__ not in self.left_out:
                with suppress(features.FeatureLeftOut):
                    tree.add(create.__name__, create(self))

    def _create_storage(self) -> StorageService:
        def resume() -> None:
            self.replicas.resume()
            self.membership.assignment.resume()

        return StorageService(self.env, on_disk_error=self._disk_failed, on_free_space=resume)

    def _create_peer_links(self) -> Peers:
        s = self.settings
        self.foreign_peers = ForeignPeers(
            s.node, s.peers, lambda: self.membership.known_members(), s.data_dir, self.reactor, self._stop_refused
        )
        hello = partial(
            build_hello,
            self.identity,
            configured_members(s),
            self.listeners,
            self.trust,
            self.space,
            lambda: self.replicas.opening,
            self.tier_bucket.url if self.tier_bucket is not None else "",
        )
        return Peers(
            self.reactor,
            hello,
            s.node,
            self.foreign_peers.met,
            self.trust,
            DuplicateNames(s.node, s.data_dir, self.reactor, self._stop_refused).heard,
            self.clock.seconds,
            is_member=lambda name: name in s.peers or name in self.view.state.nodes,
            on_met=lambda hello: self.membership.met(hello),
            on_dead=lambda name: self.host.died(name),
            invited=lambda token: self.security.invited(token),
        )

    def _create_replicas(self) -> ReplicaService:
        return ReplicaService(
            self.env,
            self.identity.me,
            self.data,
            self.peers,
            after_tick=lambda: self.broker.tick(),
            reopen=lambda group: self.membership.assignment.open_again(group),
            on_disk_error=self._stop_after_disk_error,
            on_replica_error=self._replica_failed,
        )

    def _create_raft(self) -> RaftService:
        return RaftService(
            self.listeners,
            self.peers,
            self.foreign_peers,
            self.replicas,
            seeds=self.settings.peers,
            state=lambda: self.view.state,
            on_refused=self._stop_refused,
        )

    def _create_housekeeping(self) -> HousekeepingService:
        return HousekeepingService(self.clock, self._node_services, lambda: self.membership.pause)

    def _create_membership(self) -> ClusterMembership:
        return ClusterMembership(
            self.identity,
            self.host,
            self.peers,
            self.listeners,
            self.settings,
            self.clock,
            self.rng,
            joined=lambda cluster: self.gossip.cluster.set_cluster(cluster),
            caught_up=self._caught_up,
            look_within=self._housekeeping.tick_within,
            is_expected=lambda: self.trust is not None and self.trust.was_dialled,
            why_not_to_found=self._why_not_to_found,
            may_take_over=lambda replica, voter: self.fitness.handover.may_take_over(replica, voter),
        )

    def _why_not_to_found(self) -> str:
        public = beyond_loopback(self.settings) or self.listeners.public_host
        return why_not_to_found(self.settings, public) if self.trust is not None else ""

    def _create_fitness(self) -> NodeFitness:
        return NodeFitness(
            self.view,
            self.host,
            self.peers,
            self.data,
            self.repairs,
            self.clock,
            listeners=self.listeners,
            refuse_clients=lambda why: self.server.refuse_clients(why),
            on_cut=self.membership.announcements.announce_all,
            election_timeout=self.settings.election_timeout,
        )

    def _create_clients(self, admin_password: str) -> ClientService:
        return ClientService(
            self.env,
            self.identity,
            self.listeners,
            self.trust,
            self.view,
            self.replicas,
            self.peers,
            admin_password=admin_password,
            why_no_controller=lambda: self._monitoring.why_no_controller(),
            on_rebalance=self.observer.rebalanced,
            on_refused=self._stop_refused,
        )

    def _create_upkeep(self) -> UpkeepService:
        return UpkeepService(self.env, self.host, self.view, self.peers, self.broker, self.data)

    def _create_gossip(self) -> GossipService:
        return GossipService(
            self.env, self.identity, self.listeners, self.trust, self.peers, self.host, on_change=self.observer.gossiped
        )

    def _create_monitoring(self) -> MonitoringService:
        return MonitoringService(
            self.env,
            identity=self.identity,
            listeners=self.listeners,
            data=self.data,
            replicas=self.replicas,
            peers=self.peers,
            foreign_peers=self.foreign_peers,
            membership=self.membership,
            fitness=self.fitness,
            broker=self.broker,
            observer=self.observer,
            stall_profiler=self.stall_profiler,
            problem_sources=lambda: [each.problems for each in self._node_services()],
        )

    def _create_reports(self) -> ReportService:
        return ReportService(
            self.env,
            listeners=self.listeners,
            data=self.data,
            replication=self._replication,
            peers=self.peers,
            view=self.view,
            fitness=self.fitness,
            broker=self.broker,
            gossip=self.gossip,
            monitoring=self._monitoring,
            observer=self.observer,
        )

    def _node_services(self) -> list[NodeService]:
        """The children that have the node's hooks."""
        return [each for each in self.services if isinstance(each, NodeService)]

    def _application_services(self) -> list[IService]:
        """The children that have only Twisted's life cycle."""
        return [each for each in self.services if not isinstance(each, NodeService)]

    def addService(self, service: IService) -> None:
        """Add a child. If the node has begun, a `NodeService` gets the calls that it has missed.

        :raises StartRefused: the service cannot open its ports. It is then no child.
        """
        if not (self._begun and isinstance(service, NodeService)):
            return super().addService(service)
        with ExitStack() as undo:
            if service.name not in self.namedServices:  # Twisted refuses a duplicate name before it adds the service
                undo.callback(service.disownServiceParent)
            super().addService(service)  # it starts the service if the node runs
            if not self.running:
                service.privilegedStartService()
            undo.pop_all()
        self._register(service)
        if self.running and self.ready.called:
            service.ready()

    def _register(self, service: NodeService) -> None:
        service.serve_peers()
        self.broker.operations.add(service.operations())

    # ── start ───────────────────────────────────────────────────────────────────────────────────────────────────────

    def begin(self) -> None:
        """Create the children, lock the data directory and open the ports. `startService` does it if necessary.

        :raises StartRefused: with cause and remedy; no port or lock is held.
        """
        with refuse_start_on_disk_error(self.settings.data_dir), ExitStack() as undo:
            added, tree = self._node_services(), _TreeBuilder(self, undo)
            self._create_services(tree)
            tree.open_ports()
            for service in added:
                undo.callback(service.stopService)
                service.privilegedStartService()
            for service in self._node_services():
                self._register(service)
            undo.pop_all()
        self._begun = True

    def privilegedStartService(self) -> None:
        """Call the application's services only. The node's own wait for `begin`,
        so that its files belong to the user to which twistd changes."""
        for service in self._application_services():
            service.privilegedStartService()

    def startService(self) -> None:
        if not self._begun:
            self.begin()
        at = [self.listeners.gossip, self.listeners.raft_address, *(self.listeners.client_addresses or ())[:1]]
        gossip, raft, clients = map(text_of, [*at, ("no address", 0)][:3])
        http = self.settings.listen_http or f"127.0.0.1:{Ports.of(self.settings.port).http}"
        self.log.info(
            "{node} is starting: gossip on {gossip}, Raft on {raft}, clients on {clients}, console on {pages}; "
            "the fast path is {status}",
            node=self.identity.node,
            gossip=gossip,
            raft=raft,
            clients=clients,
            pages=http if "http" in self.namedServices else "no port",
            status=self.fast_path_status,
        )
        super().startService()

    def _caught_up(self) -> None:
        """Start serving clients, now that all commands committed before this start are applied."""
        at = ", ".join(map(text_of, self.listeners.client_addresses or ()))
        self.log.info("{node} is ready: clients on {at}", node=self.identity.node, at=at)
        self.observer.events.emit("node", "ready")
        self.health_checks.tick()
        self._clients.create_admin()
        self._clients.cluster_auth.start()
        self.membership.become_current()
        for service in self._node_services():
            service.ready()
        self.ready.callback(self)

    # ── stop ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def stopService(self) -> Deferred[None]:
        """Stop the node. Fires when all children have stopped, and the data directory is released."""
        was_running = bool(self.running)
        Service.stopService(self)  # MultiService would stop all children at once
        return self._stopping.run(self._stop, was_running)

    async def _stop(self, was_running: bool) -> None:
        if self._stopped or not self._begun:
            return
        self._stopped = True
        # 1. The application's services finish their work, for which they may need the node.
        if was_running:
            await self._call_in_reverse(self._application_services(), lambda each: each.stopService())
        # 2. The node accepts no new clients and no new work.
        await self._call_in_reverse(self._node_services(), lambda each: each.stopping())
        # 3. Other nodes take over its leaderships, and its clients get their last responses.
        if not self.exit_code:
            await self.host.hand_over(self.clock)
            await self._clients.finish_requests()
        # 4. All ports, links, timers and threads end, except those of storage.
        others = [each for each in self._node_services() if each is not self._storage]
        await self._call_in_reverse(others, lambda each: each.stopService())
        # 5. The logs are synced and closed, and the data directory is released.
        self._replication.close_logs(checkpoint=not self.exit_code)
        self._storage.stopService()

    def _call_in_reverse(self, services: Iterable[IService], call: Callable[[Any], Any]) -> Deferred[Any]:
        """Call each service in one reactor turn, the last first, and wait for all.
        A failure is logged, and does not keep the node from stopping."""
        results = [
            maybeDeferred(call, each).addErrback(
                partial(self.log.failure, "the service {name} failed to stop"), name=each.name or type(each).__name__
            )
            for each in reversed(list(services))
        ]
        return DeferredList(results)

    # ── failures ────────────────────────────────────────────────────────────────────────────────────────────────────

    def _stop_refused(self, refused: StartRefused) -> None:
        """End the node as if its start had been refused. Peers and asynchronous endpoints refuse that late."""
        self.log.critical("{refused}", refused=refused)
        self.exit_code = refused.exit_status
        self.reactor.callLater(0, stop_reactor, self.reactor)

    def _disk_failed(self, error: BaseException) -> None:
        if not self.exit_code:
            self.drain.stop()
            self._stop_after_disk_error(error)

    def _stop_after_disk_error(self, error: BaseException) -> None:
        """A failed write or fsync: this log directory is dead until a restart (durability rule 3).
        Nothing more is acknowledged."""
        self.log.critical(
            "NEB-1301 {node}: a write or fsync in {dir} failed ({error}). "
            "Nothing was acknowledged after the failure, and the node is stopping. "
            "Check the disk, then restart the node: it recovers from its log and its peers.",
            node=self.identity.node,
            dir=self.settings.data_dir,
            error=error,
        )
        self.exit_code = 5
        for service in reversed(self._node_services()):
            service.disk_failed()
        self.reactor.callLater(0, stop_reactor, self.reactor)

    def _replica_failed(self, replica: Replica, error: NebulaError) -> None:
        """Stop the node if the controller's replica is broken. It can run without any other."""
        if replica.group == CONTROLLER:
            self._stop_after_disk_error(error)
