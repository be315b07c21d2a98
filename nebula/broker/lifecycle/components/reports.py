"""ReportService: the reports on this node, which the console and `nebula doctor` read."""

from functools import partial

from nebula import wire
from nebula.addresses import text_of
from nebula.broker.admin.event_archive import EventArchive, led_by
from nebula.broker.control.view import ClusterView
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.health.fitness.service import NodeFitness
from nebula.broker.health.monitoring.group_reports import GroupReports
from nebula.broker.health.monitoring.node_report import NodeReporter
from nebula.broker.health.monitoring.node_status import Gauges, constant_facts
from nebula.broker.health.monitoring.observer import Observer
from nebula.broker.health.monitoring.traffic_history import STEP_S, TrafficHistory
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.components.monitoring import MonitoringService
from nebula.broker.lifecycle.components.replicas import ReplicaService
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.process.repeated import Repeated
from nebula.storage.layout import NodeLayout

ARCHIVE_INTERVAL_S = 1.0


class ReportService(NodeService):
    """Samples the node's traffic, archives its events, and builds its reports."""

    def __init__(
        self,
        env: NodeEnvironment,
        *,
        listeners: Listeners,
        data: DataDirectory,
        replication: ReplicaService,
        peers: Peers,
        view: ClusterView,
        fitness: NodeFitness,
        broker: ServiceHost,
        gossip: GossipProtocol,
        monitoring: MonitoringService,
        observer: Observer,
    ) -> None:
        """The client ports must be open, because the reports name them."""
        replicas, events = replication.host.replicas, observer.events
        self.search_thread = env.new_thread()
        """Searches the archive, and partitions for the console."""
        self.archive = EventArchive(
            NodeLayout(data.path).events,
            events,
            data.background,
            self.search_thread,
            partial(led_by, replicas),
            env.system.time,
        )
        acks = broker.server.timings[wire.NUMBERS["Produce"]]
        gauges = Gauges(
            cluster=view,
            data=data,
            clients=broker.server.connections,
            acks=acks,
            stalls=replication.stalls,
            peers=peers,
            gossip=gossip,
            health_checks=monitoring.health_checks,
            fitness=fitness,
        )
        addresses = list(map(text_of, listeners.client_addresses or ()))
        facts = constant_facts(env.settings, addresses, replication.fast_path_status)
        self.group_reports = GroupReports(broker.groups, monitoring.lag, env.clock.wall_ms)
        traffic = TrafficHistory(replicas, acks, env.clock)
        self.reporter = NodeReporter(
            replicas, env.reactor, broker.turns, events, facts, gauges.read, self.group_reports.rows, traffic
        )
        self._timers = (
            Repeated(env.clock, lambda _late: traffic.take_sample(), lambda: STEP_S),
            Repeated(env.clock, lambda _late: self.archive.flush(), lambda: ARCHIVE_INTERVAL_S),
        )

    def startService(self) -> None:
        super().startService()
        for timer in self._timers:
            timer.start()

    def stopService(self) -> None:
        if self.running:
            self.archive.flush()  # storage stops later, and completes this write
        super().stopService()
        for timer in self._timers:
            timer.stop()
        self.search_thread.stop()
