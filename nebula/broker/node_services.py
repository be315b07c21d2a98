"""The features of a node. Each is a `NodeService`, and gets only the parts that it needs.
To add one, add a method here."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cached_property, partial, wraps
from typing import Any, TypeVar

from nebula.broker.cluster_secret.node_security import NodeSecurity
from nebula.broker.control.internal_replication import InternalReplication
from nebula.broker.control.last_backup import LastBackup
from nebula.broker.control.maintenance import Maintenance
from nebula.broker.http.console import queues
from nebula.broker.http.console.calls import count_jobs, describe_queue_limits, list_open_transactions
from nebula.broker.http.console.chaos import Chaos
from nebula.broker.http.console.console import Console
from nebula.broker.http.console.console_users import ConsoleUsers, http_caller
from nebula.broker.http.console.partition_search import PartitionSearcher
from nebula.broker.http.console.transactions import open_here
from nebula.broker.http.rest.registry import SchemaRegistry
from nebula.broker.http.rest.service import RestService, run_in_thread
from nebula.broker.mirrors.service import Mirrors
from nebula.broker.node_core import NodeCore
from nebula.broker.schedules.service import Schedules
from nebula.broker.schedules.transactions import TransactionCalls
from nebula.broker.services.service import NodeService
from nebula.broker.tiers.service import Tiers

S = TypeVar("S", bound=NodeService)
SERVICES: list[str] = []
"""The names of the services."""


class ServiceLeftOut(LookupError):
    """A node was told to run without this service, and so also runs without those that need it."""


def service(create: Callable[[NodeServices], S]) -> cached_property[S]:
    """Declare a service. It is created at its first use, and so after those that it needs."""

    @wraps(create)
    def create_and_register(node: NodeServices) -> S:
        if create.__name__ in node.left_out:
            raise ServiceLeftOut(create.__name__)
        created = create(node)
        created.serve_peers()
        node.broker.operations.add(created.operations())
        node.features.append(created)
        return created

    SERVICES.append(create.__name__)
    return cached_property(create_and_register)


class NodeServices(NodeCore):
    """The core with its services."""

    left_out: Collection[str] = ()
    """The names of the services to run without, which shows that the core needs none of them."""

    def _create_services(self) -> None:
        for name in SERVICES:
            with suppress(ServiceLeftOut):
                getattr(self, name)

    def _invited(self, shown: dict[str, Any]) -> dict[str, Any]:
        return self.security.invited(shown)

    @service
    def security(self) -> NodeSecurity:
        return NodeSecurity(
            settings=self.settings,
            identity=self.identity,
            listeners=self.listeners,
            trust=self.trust,
            peers=self.peers,
            gossip=self.gossip,
            view=self.view,
            authenticator=self.broker.authenticator,
            clients=self.server,
        )

    @service
    def maintenance(self) -> Maintenance:
        return Maintenance(self.view, self.replicas, self.calls)

    @service
    def internal_replication(self) -> InternalReplication:
        return InternalReplication(self.view)

    @service
    def mirrors(self) -> Mirrors:
        return Mirrors(
            sources_file=self.settings.sources_file,
            identity=self.identity,
            cluster=self.view,
            replicas=self.replicas,
            topics=self.broker.topics,
            groups=self.coordinators,
            share_states=self.broker.shares.states,
            authorizer=self.broker.authorizer,
            calls=self.calls,
            clock=self.clock,
            reactor=self.reactor,
            turns=self.broker.turns,
        )

    @service
    def schedules(self) -> Schedules:
        delivery = TransactionCalls(
            cluster=self.view,
            clock=self.clock,
            replicas=self.replicas,
            topics=self.broker.topics,
            transactions=self.broker.transactions,
            schemas=self.broker.schemas,
        )
        return Schedules(delivery, self.replicas, self.broker.authorizer, self.calls, self.broker.turns)

    @service
    def tiers(self) -> Tiers:
        return Tiers(
            store=self._tier_store,
            cache_bytes=self.settings.tier_cache << 20,
            identity=self.identity,
            view=self.view,
            replicas=self.replicas,
            links=self.peers,
            clock=self.clock,
            rng=self.rng,
            clean=self.upkeep.clean,
            full_in_s=self.health_checks.full_in_s,
            group_offsets=lambda: [
                (name, group.offsets) for shard in self.coordinators.shards() for name, group in shard.groups.items()
            ],
            share_states=lambda: [shard.states for shard in self.broker.shares.states.shards()],
        )

    @service
    def last_backup(self) -> LastBackup:
        return LastBackup(self.view, self.clock)

    @service
    def registry(self) -> SchemaRegistry:
        broker, in_thread = self.broker, partial(run_in_thread, self._new_thread(), False)
        return SchemaRegistry(
            broker.schemas, self.view, broker.topics, broker.authorizer, self.calls, self.clock, http_caller, in_thread
        )

    @cached_property
    def _http_users(self) -> ConsoleUsers:
        return ConsoleUsers(self.broker.authorizer, self.broker.authenticator)

    @service
    def rest(self) -> RestService:
        return RestService(
            registry=self.registry,
            schedules=self.schedules,
            cluster=self.view,
            authorizer=self.broker.authorizer,
            settings=self.settings,
            topics=self.broker.topics,
            peer_calls=self.calls,
            calls=self.broker.calls,
            clock=self.clock,
            jobs=self._new_thread,
            reader=self._http_users.reader,
            caller=http_caller,
            identity=self.identity,
        )

    @service
    def console(self) -> Console:
        broker, calls = self.broker, self.calls
        searcher = PartitionSearcher(self.replicas, self.searches, not self.settings.console_values, self.registry)
        console = Console(
            self.reporter,
            self.group_reports,
            searcher,
            self._http_users,
            self.peers,
            broker.calls,
            self.publisher,
            cluster=self.view,
            identity=self.identity,
            settings=self.settings,
            authorizer=broker.authorizer,
            turns=broker.turns,
            wall_ms=broker.wall_ms,
            hand_over=self.replicas.hand_over,
            tell=lambda what, text: self.observer.events.emit("console", what, cause=text),
            past=self.memory.past,
            chaos=Chaos(lambda: self.breaker),
            tier_url=self.tiers.health.url,
            tier_status=self.tiers.status,
            mirror_statuses=self.mirrors.status,
            schedules=self.schedules,
        )
        list_open_transactions.serve(calls, partial(open_here, broker.transactions, self.health_checks))
        count_jobs.serve(calls, queues.QueueCounter(broker.shares, self.replicas, self.clock).count)
        describe_queue_limits.serve(calls, broker.shares.reached_limits)
        return console
