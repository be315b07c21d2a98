"""The features of a node: services that none of the `components` depends on.

Each function creates the child service of its name, and passes it only the parts that it needs.
To add a feature, write such a function, and list it in `FEATURES`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, cast

from nebula.broker.admin import queues
from nebula.broker.admin.calls import (
    count_job_keys,
    count_jobs,
    describe_queue_limits,
    discard_jobs,
    list_open_transactions,
    read_jobs,
)
from nebula.broker.admin.chaos import Chaos
from nebula.broker.admin.console import Console
from nebula.broker.admin.console_users import ConsoleUsers, http_caller
from nebula.broker.admin.jobs.discarding import JobDiscarder
from nebula.broker.admin.jobs.reading import JobReader
from nebula.broker.admin.partition_search import PartitionSearcher
from nebula.broker.admin.relay import KafkaRelay
from nebula.broker.admin.retention_preview import RetentionPreview
from nebula.broker.admin.transactions import open_here
from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.identity import Identity
from nebula.broker.control.internal_replication import InternalReplication
from nebula.broker.control.last_backup import LastBackup
from nebula.broker.control.maintenance import Maintenance
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.lag import LagWatch
from nebula.broker.disk.data_directory import DataDirectory
from nebula.broker.health.failures.service import FailureCounts
from nebula.broker.health.load.congestion import Congestion
from nebula.broker.health.load.monitor import LoadMonitor
from nebula.broker.health.monitoring.health_checks import HealthChecks
from nebula.broker.health.monitoring.observer import Observer
from nebula.broker.http.rest.registry import SchemaRegistry
from nebula.broker.http.rest.service import RestService, run_in_thread
from nebula.broker.kafka.host import ServiceHost
from nebula.broker.lifecycle.components.environment import NodeEnvironment
from nebula.broker.lifecycle.components.reports import ReportService
from nebula.broker.lifecycle.service import NodeService
from nebula.broker.mirrors.service import Mirrors
from nebula.broker.network.gossip import GossipProtocol
from nebula.broker.network.listeners import Listeners
from nebula.broker.network.peers import Peers
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.retries.giving_up import RetryLetters
from nebula.broker.retries.service import RetryTopics
from nebula.broker.schedules.service import Schedules
from nebula.broker.schedules.transactions import TransactionCalls
from nebula.broker.security.cluster_secret.node_security import NodeSecurity
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.tiers.service import Tiers
from nebula.broker.tiers.store import TierStore
from nebula.broker.upkeep.upkeep import Upkeep
from nebula.buckets import ObjectStore


class NodeParts(Protocol):
    """The parts of a `NebulaNode` from which features are created."""

    env: NodeEnvironment
    data: DataDirectory
    identity: Identity
    listeners: Listeners
    trust: NodeTrust | None
    tier_bucket: ObjectStore | None
    peers: Peers
    calls: PeerCalls
    replicas: Replicas
    view: ClusterView
    broker: ServiceHost
    http_users: ConsoleUsers
    upkeep: Upkeep
    retention: RetentionPreview
    gossip: GossipProtocol
    health_checks: HealthChecks
    lag: LagWatch
    observer: Observer
    reports: ReportService
    breaker: str

    def getServiceNamed(self, name: str) -> Any: ...


class FeatureLeftOut(LookupError):
    """A node runs without this feature, and so also without those that need it."""


def find_feature[S: NodeService](node: NodeParts, create: Callable[[NodeParts], S]) -> S:
    """The child of `node` that `create` has returned. :raises FeatureLeftOut: there is none."""
    try:
        return cast(S, node.getServiceNamed(create.__name__))
    except KeyError:
        raise FeatureLeftOut(create.__name__) from None


class FeatureLookup[S: NodeService]:
    """An attribute of the node that is one of its features, such as `node.mirrors`."""

    def __init__(self, create: Callable[[NodeParts], S]) -> None:
        self._create = create

    def __get__(self, node: NodeParts | None, _owner: type) -> S:
        return cast(S, self) if node is None else find_feature(node, self._create)


def security(node: NodeParts) -> NodeSecurity:
    return NodeSecurity(
        settings=node.env.settings,
        identity=node.identity,
        listeners=node.listeners,
        trust=node.trust,
        peers=node.peers,
        gossip=node.gossip,
        view=node.view,
        authenticator=node.broker.authenticator,
        clients=node.broker.server,
    )


def maintenance(node: NodeParts) -> Maintenance:
    return Maintenance(node.view, node.replicas, node.calls)


def internal_replication(node: NodeParts) -> InternalReplication:
    return InternalReplication(node.view)


def mirrors(node: NodeParts) -> Mirrors:
    return Mirrors(
        sources_file=node.env.settings.sources_file,
        identity=node.identity,
        cluster=node.view,
        replicas=node.replicas,
        topics=node.broker.topics,
        groups=node.broker.groups,
        share_states=node.broker.shares.states,
        authorizer=node.broker.authorizer,
        calls=node.calls,
        clock=node.env.clock,
        reactor=node.env.reactor,
        turns=node.broker.turns,
        budget=node.broker.budget,
    )


def schedules(node: NodeParts) -> Schedules:
    delivery = TransactionCalls(
        cluster=node.view,
        clock=node.env.clock,
        memory=node.broker.decoded,
        replicas=node.replicas,
        topics=node.broker.topics,
        transactions=node.broker.transactions,
        schemas=node.broker.schemas,
    )
    return Schedules(delivery, node.replicas, node.broker.authorizer, node.calls, node.broker.turns)


def retries(node: NodeParts) -> RetryTopics:
    return RetryTopics(
        cluster=node.view,
        replicas=node.replicas,
        topics=node.broker.topics,
        groups=node.broker.groups,
        states=node.broker.shares.states,
        calls=node.calls,
        turns=node.broker.turns,
        letters=RetryLetters(node.view, node.replicas, find_feature(node, schedules), node.broker.letters),
    )


def tiers(node: NodeParts) -> Tiers:
    env, bucket = node.env, node.tier_bucket
    store = None if bucket is None else TierStore(bucket, partial(env.system.thread, env.reactor), env.clock.seconds)
    return Tiers(
        store=store,
        cache_bytes=node.broker.memory.tier_cache(env.settings),
        identity=node.identity,
        view=node.view,
        replicas=node.replicas,
        links=node.peers,
        clock=node.env.clock,
        rng=node.env.system.rng,
        clean=node.upkeep.clean,
        full_in_s=node.health_checks.full_in_s,
        group_offsets=lambda: [
            (name, group.offsets) for shard in node.broker.groups.shards() for name, group in shard.groups.items()
        ],
        share_states=lambda: [shard.states for shard in node.broker.shares.states.shards()],
    )


def failures(node: NodeParts) -> FailureCounts:
    return FailureCounts(
        cluster=node.view,
        replicas=node.replicas,
        groups=node.broker.groups,
        lag=node.lag,
        calls=node.calls,
        jobs=node.reports.search_thread,
        turns=node.broker.turns,
    )


def load(node: NodeParts) -> LoadMonitor:
    congestion = Congestion(node.peers, node.view, node.replicas)
    node.peers.is_urgent = congestion.is_urgent
    return LoadMonitor(
        node.broker.server, node.data.log_syncs, congestion, node.env.clock.seconds, node.env.system.runnable_seconds
    )


def last_backup(node: NodeParts) -> LastBackup:
    return LastBackup(node.view, node.env.clock)


def registry(node: NodeParts) -> SchemaRegistry:
    broker, thread = node.broker, node.env.new_thread()
    return SchemaRegistry(
        broker.schemas,
        node.view,
        broker.topics,
        broker.authorizer,
        node.calls,
        node.env.clock,
        http_caller,
        partial(run_in_thread, thread, False),
        end_thread=thread.stop,
    )


def relay(node: NodeParts) -> KafkaRelay:
    return KafkaRelay(node.view, node.broker.calls.dispatch, node.calls, node.broker.budget)


def rest(node: NodeParts) -> RestService:
    return RestService(
        registry=find_feature(node, registry),
        schedules=find_feature(node, schedules),
        cluster=node.view,
        authorizer=node.broker.authorizer,
        settings=node.env.settings,
        topics=node.broker.topics,
        relay=find_feature(node, relay),
        clock=node.env.clock,
        jobs=node.env.new_thread,
        reader=node.http_users.reader,
        identity=node.identity,
    )


def console(node: NodeParts) -> Console:
    broker, calls = node.broker, node.calls
    searcher = PartitionSearcher(
        node.replicas, node.reports.search_thread, not node.env.settings.console_values, find_feature(node, registry)
    )
    console = Console(
        node.reports.reporter,
        node.reports.group_reports,
        searcher,
        node.http_users,
        node.peers,
        broker.calls,
        find_feature(node, relay),
        cluster=node.view,
        identity=node.identity,
        settings=node.env.settings,
        authorizer=broker.authorizer,
        turns=broker.turns,
        wall_ms=broker.wall_ms,
        hand_over=node.replicas.hand_over,
        tell=lambda what, text: node.observer.events.emit("console", what, cause=text),
        past=node.reports.archive.past,
        chaos=Chaos(lambda: node.breaker),
        tier_url=find_feature(node, tiers).health.url,
        tier_status=find_feature(node, tiers).status,
        mirror_statuses=find_feature(node, mirrors).status,
        schedules=find_feature(node, schedules),
        failures=find_feature(node, failures),
        retention=node.retention,
    )
    list_open_transactions.serve(calls, partial(open_here, broker.transactions, node.health_checks))
    counter = queues.QueueCounter(broker.shares, node.replicas, node.env.clock)
    reader = JobReader(node.replicas, counter, find_feature(node, schedules), searcher, node.env.clock, broker.turns)
    count_jobs.serve(calls, counter.count)
    read_jobs.serve(calls, reader.read)
    count_job_keys.serve(calls, reader.count_keys)
    discard_jobs.serve(calls, JobDiscarder(reader, counter, broker.shares, node.env.clock, broker.turns).step)
    describe_queue_limits.serve(calls, broker.shares.reached_limits)
    return console


FEATURES: tuple[Callable[[NodeParts], NodeService], ...] = (
    security,
    maintenance,
    internal_replication,
    mirrors,
    schedules,
    retries,
    tiers,
    failures,
    load,
    last_backup,
    registry,
    relay,
    rest,
    console,
)
"""The features in the order of their start. Each may use those before it."""
