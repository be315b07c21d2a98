"""The upper half of a node, from the coordinators to the client server. Real nodes and the simulator both use it.

`ServiceHost` only assembles the components. Each receives its own dependencies, never the host.
"""

import random
import time
from collections.abc import Callable, Iterator
from functools import partial

from nebula.broker.control.cluster_level import ClusterLevel
from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.identity import Identity
from nebula.broker.control.links import Addresses, Links
from nebula.broker.control.lost_quorum import is_quorum_lost
from nebula.broker.control.producer_ids import ProducerIds, allocate_block
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.consumer_groups import Coordinators, GroupShards, count_local_shards
from nebula.broker.coordinators.group_limits import classic_limits, consumer_limits, streams_limits
from nebula.broker.coordinators.group_topics import GroupTopics
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.coordinators.transaction_coordinators import TransactionCoordinators
from nebula.broker.kafka.api_table import ALL_CALLS, Calls
from nebula.broker.kafka.apis.acls import AclApi, QuotaApi
from nebula.broker.kafka.apis.administer import AdministerApi
from nebula.broker.kafka.apis.assigned_groups import AssignedGroupApi, InternalTopics
from nebula.broker.kafka.apis.cluster import ClusterApi, CoordinatorApi, QuorumApi
from nebula.broker.kafka.apis.configs import ConfigApi
from nebula.broker.kafka.apis.fetch import FetchApi
from nebula.broker.kafka.apis.group_offsets import OffsetApi
from nebula.broker.kafka.apis.groups import GroupApi
from nebula.broker.kafka.apis.logs import LogApi
from nebula.broker.kafka.apis.metadata import MetadataApi, TopicMetadataCache
from nebula.broker.kafka.apis.produce import ProduceApi, TransactionalBatches
from nebula.broker.kafka.apis.topics import PlacementApi, TopicApi
from nebula.broker.kafka.apis.transactions import TransactionApi
from nebula.broker.kafka.apis.users import TokenApi, UserApi
from nebula.broker.kafka.calls import describe_quorum, elect_preferred_leaders, publish_batch
from nebula.broker.kafka.client_sockets import ProduceGrants
from nebula.broker.kafka.conditions.appends import ConditionalAppends
from nebula.broker.kafka.conditions.id_tables import IdTables
from nebula.broker.kafka.conditions.other_partitions import OtherPartitions
from nebula.broker.kafka.connection_limits import IdleClients
from nebula.broker.kafka.fetch_handover import FetchHandover
from nebula.broker.kafka.fetch_sessions import Sessions
from nebula.broker.kafka.leader_hints import LeaderHints
from nebula.broker.kafka.operations import AdminOperations
from nebula.broker.kafka.partition_servers import FollowerReads, PartitionServers
from nebula.broker.kafka.pattern_topics import PatternTopics
from nebula.broker.kafka.publish import InProcessPublisher
from nebula.broker.kafka.quotas import ClientQuotas
from nebula.broker.kafka.response_memory import ResponseMemory
from nebula.broker.kafka.schema_topic import SchemaTopic
from nebula.broker.kafka.server import NodeServer, client_limits
from nebula.broker.kafka.shares.next_jobs import offer_next_jobs
from nebula.broker.kafka.shares.sessions import MemberKey, ShareSessions
from nebula.broker.kafka.shares.share_fetch import ShareApi
from nebula.broker.kafka.shares.share_offsets import ShareOffsetApi
from nebula.broker.kafka.shares.steady_member import fetch_if_steady
from nebula.broker.lifecycle.operations import (
    operations_of,
)
from nebula.broker.process.clock import Clock, DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.jobs import JobRunner
from nebula.broker.process.memory import MemoryLimits
from nebula.broker.process.memory_budget import MemoryBudget
from nebula.broker.process.turns import Turns
from nebula.broker.queues.dead_letters import DeadLetters
from nebula.broker.queues.letter_topics import LetterTopics
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.replicas.commit_budget import CommitBudget
from nebula.broker.replicas.fast_path import FastPath
from nebula.broker.replicas.read_ahead import ReadAhead
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.audit import Audit
from nebula.broker.security.clients.authentication import Authenticator
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.broker.security.clients.plain import Checks
from nebula.broker.security.clients.stored_credentials import StoredCredentials
from nebula.broker.security.clients.tokens import TokenKeys
from nebula.broker.security.trust.node_trust import NodeTrust
from nebula.broker.settings import NodeSettings
from nebula.cluster.groups import Rebalance
from nebula.wire.next_jobs import NEXT_JOBS


class ServiceHost:
    """The services that a node provides to clients."""

    def __init__(
        self,
        identity: Identity,
        cluster: ClusterView,
        replicas: Replicas,
        peers: Links,
        listeners: Addresses,
        settings: NodeSettings,
        *,
        clock: DatedClock,
        reactor: Clock,
        rng: random.Random,
        jobs: Callable[[], JobRunner],
        trust: NodeTrust | None,
        rebalanced: Callable[[Rebalance], None],
        awaited: Callable[[], str],
        wall_ms: Callable[[], int],
        fast_path: FastPath | None = None,
    ) -> None:
        """:param jobs: creates a thread for long-running work. :param trust: None unless the cluster has a secret.
        :param awaited: returns why this node has no cluster or no controller yet, or an empty string.
        """
        self.identity, self.cluster, self.replicas, self.peers = identity, cluster, replicas, peers
        self.settings, self.reactor, self.wall_ms = settings, reactor, wall_ms
        self.turns = Turns(reactor)
        self._fast_path = fast_path
        self.budget = CommitBudget(reactor, replicas.groups.get)
        self._divide_memory()
        self.producer_ids = ProducerIds(partial(allocate_block, cluster, wall_ms))
        self._coordinate(clock, rng, jobs(), rebalanced)
        self.topics = TopicCreation(cluster, settings, rng)
        self._set_up_security(trust, jobs)
        self.partitions = PartitionServers(cluster, replicas, peers, listeners, settings.rack)
        self.follower_reads = FollowerReads(replicas, peers.peer_calls, clock.seconds)
        batches = TransactionalBatches(self.transactions)
        self.produce_grants = ProduceGrants(cluster, self.authorizer, self.quotas, batches.obtain_permit, self.budget)
        sessions = Sessions(random.SystemRandom(), time.monotonic)
        self.fetches = FetchHandover(cluster, replicas, self.authorizer, self.quotas, sessions, settings.rack)
        self._read_ahead = ReadAhead(jobs(), reactor)
        self.topic_metadata = TopicMetadataCache(cluster, replicas)
        self.share_sessions = ShareSessions(self._session_ended)
        self.schemas = SchemaTopic(cluster, replicas, peers.peer_calls, clock)
        self.level = ClusterLevel(cluster, peers, self.schemas.convert_settings, wall_ms)
        self.operations = AdminOperations(cluster, self.authorizer)
        self.operations.add(operations_of(self.level, self.authorizer, StoredCredentials(cluster)))
        self.publisher = InProcessPublisher(
            cluster, replicas, self.topics, reactor, self.wall_ms, self.schemas, self.budget
        )
        self.letters = DeadLetters(
            cluster, LetterTopics(cluster, self.topics, replicas), self.publisher.publish, reactor, self.decoded
        )
        owners = self._produce_api(batches), *self._owners(listeners, awaited)
        self.calls = Calls(owners, cluster, replicas, self.authorizer, self.quotas, self.turns)
        self.server = NodeServer(
            reactor,
            self.calls.dispatch,
            produce_grants=self.produce_grants,
            fetches=self.fetches,
            fast_path=fast_path,
            begin_authentication=self.authenticator.begin,
            limits=client_limits(settings.max_connections, settings.max_connections_per_ip, self.quotas.connect),
            memory=self.memory,
            response_memory=self._responses,
            budget=self.budget,
            step_down_after_pause=replicas.step_down_after_pause,
        )
        self._idle = IdleClients(self.server.connections, settings.client_idle, reactor)
        self.transactions.serve_peers()
        self.shares.serve_peers()
        publish_batch.serve(peers.peer_calls, self.publisher.publish_here)

    def _set_up_security(self, trust: NodeTrust | None, jobs: Callable[[], JobRunner]) -> None:
        """Set up authentication, authorization, quotas and the audit log."""
        cluster, settings, reactor = self.cluster, self.settings, self.reactor
        self.audit = Audit(settings.audit_log, settings.node)
        self.authorizer = Authorizer(cluster, settings, self.identity, self.audit)
        self.quotas = ClientQuotas(cluster, reactor)
        self.checks = Checks(jobs(), reactor)
        self.tokens = TokenKeys(
            cluster, self.wall_ms, lambda: trust.secrets if trust is not None else (), self.checks.enqueue_computation
        )
        self.authenticator = Authenticator(
            cluster,
            self.authorizer,
            settings,
            self.tokens,
            self.checks,
            reactor,
            self.wall_ms,
            jobs(),
            optional=trust is not None and settings.auth == "auto",
        )

    def _coordinate(
        self, clock: DatedClock, rng: random.Random, assignments: JobRunner, rebalanced: Callable[[Rebalance], None]
    ) -> None:
        """Set up the coordinators of consumer groups, transactions and share groups."""
        s, cluster, replicas = self.settings, self.cluster, self.replicas
        states = ShareStates(cluster, replicas, self.peers, clock)
        shards = GroupShards(
            classic_limits(s),
            clock,
            lambda: f"{rng.getrandbits(128):032x}",
            rebalanced,
            GroupTopics(cluster, assignments),
            consumer_limits(s),
            states,
            streams_limits(s),
            self.memory.groups,
            partial(count_local_shards, cluster),
        )
        self.groups = Coordinators(shards, cluster, replicas)
        cluster.listen(self.groups)
        self.transactions = TransactionCoordinators(
            cluster, replicas, self.peers, clock, self.groups, self.producer_ids, self._fast_path
        )
        self.shares = LedSharePartitions(
            states,
            cluster,
            clock,
            self.turns,
            lambda led, span: self.letters.write(led, span),
            self.memory,
            self.peers.peer_calls,
        )

    def _divide_memory(self) -> None:
        self.memory = MemoryLimits.of(self.settings)
        self._responses = ResponseMemory(self.reactor, self.memory.responses)
        self.replicas.limit_responses(self._responses)
        self.decoded = MemoryBudget(self.reactor, self.memory.decoded_records)
        self.id_tables = IdTables(self.memory.record_ids, self.wall_ms)
        self.replicas.listen(self.id_tables)

    def _produce_api(self, batches: TransactionalBatches) -> ProduceApi:
        cluster, replicas, partitions = self.cluster, self.replicas, self.partitions
        hints = LeaderHints(cluster, replicas, partitions, self.reactor)
        others = OtherPartitions(cluster, replicas, self.id_tables, self.turns, self.wall_ms)
        others.serve(self.peers.peer_calls)
        conditional = ConditionalAppends(cluster, self.id_tables, others, self.turns, self.wall_ms)
        return ProduceApi(
            cluster,
            replicas,
            partitions,
            self.quotas,
            batches,
            self.budget,
            self.wall_ms,
            self.schemas,
            hints,
            conditional,
        )

    def _owners(self, listeners: Addresses, awaited: Callable[[], str]) -> list[object]:
        """Create the handler objects of all APIs except Produce."""
        cluster, replicas, partitions, authorizer = self.cluster, self.replicas, self.partitions, self.authorizer
        topics, groups, quotas, reactor = self.topics, self.groups, self.quotas, self.reactor
        patterns = PatternTopics(cluster, groups, authorizer, self.turns)
        internal_topics = InternalTopics(cluster, topics, authorizer, quotas, reactor)
        placement = PlacementApi(cluster, replicas, topics, self.peers)
        quorum = QuorumApi(cluster, replicas, self.peers)
        elect_preferred_leaders.serve(self.peers.peer_calls, placement.hand_over)
        describe_quorum.serve(self.peers.peer_calls, quorum.described)
        return [
            placement,
            quorum,
            FetchApi(
                cluster,
                replicas,
                partitions,
                authorizer,
                quotas,
                self.follower_reads,
                self.fetches.sessions,
                self.turns,
                self._read_ahead,
                self._responses,
                self.budget,
            ),
            LogApi(cluster, replicas, partitions, self.settings, reactor, self.turns),
            MetadataApi(
                cluster, replicas, partitions, authorizer, topics, self.identity, self.topic_metadata, self.turns
            ),
            TopicApi(cluster, authorizer, quotas, topics, self.settings, self.turns, self.wall_ms),
            administer := AdministerApi(cluster, authorizer, self.operations),
            ConfigApi(cluster, authorizer, groups, listeners, self.settings, administer, self.wall_ms),
            ClusterApi(
                cluster,
                partitions,
                authorizer,
                self.identity,
                self.level,
                awaited,
                partial(is_quorum_lost, cluster, self.replicas),
            ),
            CoordinatorApi(cluster, partitions, topics, groups, self.transactions),
            AclApi(cluster, authorizer, self.turns),
            QuotaApi(cluster, quotas, self.turns),
            UserApi(cluster, self.turns),
            TokenApi(cluster, authorizer, self.tokens, self.wall_ms, self.turns),
            GroupApi(authorizer, groups, self.turns),
            OffsetApi(cluster, partitions, authorizer, groups, self.transactions, self.wall_ms, self.turns),
            AssignedGroupApi(cluster, authorizer, topics, groups, self.shares, patterns, internal_topics),
            ShareApi(
                cluster,
                partitions,
                authorizer,
                quotas,
                self.shares,
                self.share_sessions,
                self.turns,
                fetch_if_steady,
                offer_next_jobs,
            ),
            ShareOffsetApi(cluster, replicas, authorizer, topics, groups, self.shares, self.peers),
            TransactionApi(
                cluster, partitions, topics, groups, self.transactions, self.producer_ids, self.wall_ms, authorizer
            ),
        ]

    def _session_ended(self, key: MemberKey) -> None:
        self.shares.release(key.group, key.member)
        if not self.share_sessions.reads(key.group):
            self.shares.forget(key.group)

    def tick(self) -> None:
        """Run the timers of groups, transactions and back-pressure. Called several times a second."""
        self.groups.tick()
        self.transactions.tick()
        self.shares.tick()
        self.budget.tick()
        self._responses.tick()

    def expire(self) -> None:
        """Expire old state. Called about once a second."""
        self.level.tick()
        self.server.sockets.tick()
        self._idle.tick()
        self.audit.tick()
        self.quotas.tick()
        self.follower_reads.tick()
        self.schemas.tick()

    def samples(self) -> Iterator[Sample]:
        """Metrics: connections, queued batches, and request latency per API."""
        yield "nebula_client_connections", (), len(self.server.connections)
        yield from self._fast_path.samples() if self._fast_path is not None else [("nebula_lane_publishes", (), 0)]
        yield "nebula_publishes_waiting", (), self.budget.waiting
        for api, timing in sorted(self.server.timings.items()):
            yield "nebula_request_seconds", ("next_jobs" if api == NEXT_JOBS else ALL_CALLS[api].name,), timing
