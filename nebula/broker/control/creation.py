"""Plans new topics and partitions, and creates topics automatically on first use.

A plan is based on this node's view and decided by the controller's log. If two nodes plan the same topic concurrently,
one is refused.
"""

import random
from collections.abc import Mapping, Sequence
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import Logger

from nebula.broker.control.change_refusals import (
    ClusterChangeRefused,
    NotCaughtUp,
    PartitionCountRefused,
    PlacementRefused,
    ReplicaCountRefused,
    TooManyPartitions,
    TopicNameTaken,
    result_or_raise,
)
from nebula.broker.control.view import ClusterView
from nebula.broker.settings import NodeSettings
from nebula.cluster.commands import AddPartitions, CreateTopic, Reassign
from nebula.cluster.config_edits import validate_topic
from nebula.cluster.configs import FENCED, validate_configs
from nebula.cluster.placement import DEFAULT_REPLICAS, place
from nebula.cluster.schedules import (
    ONE_PARTITION,
    default_configs,
    is_created_ordinary,
    validate_new,
    validate_schedule_configs,
)
from nebula.cluster.state import ClusterState
from nebula.cluster.tiering import validate_tiering
from nebula.cluster.topics import COORDINATED, MAX_PARTITIONS, BadTopicName, validate_name
from nebula.model import NebulaError, NodeName
from nebula.records.schedules import target_of
from nebula.schemas.store import SCHEMAS_TOPIC
from nebula.supervisor.names import machine_of

MAX_CREATING = 100
"""The maximum number of concurrent automatic topic creations. A client that needs more asks again."""
KAFKA_METADATA_TOPIC = "__cluster_metadata"
"""The name of Kafka's metadata log. Tools would mistake a topic of this name for it."""
COORDINATED_CONFIGS = {"cleanup.policy": "compact"}
"""Configs of coordinators' topics: only the last record of each key counts."""
ReplicaNodes = tuple[NodeName, ...]
"""The nodes of one partition's replicas, preferred leader first."""
ManualAssignment = tuple[int, Sequence[int]]
"""A partition's number, and the IDs of the nodes for its replicas."""


class TopicCreation:
    """Plans topics, submits them to the controller, and remembers those that are being created on first use."""

    log = Logger()

    def __init__(self, view: ClusterView, settings: NodeSettings, rng: random.Random) -> None:
        self._view = view
        self._settings = settings
        self._rng = rng
        self.creating: set[str] = set()
        """Topics being created because a client, or a group, uses them."""
        self._pending_partitions = 0
        """The number of partitions being created."""

    def plan(
        self,
        name: str,
        partitions: int = -1,
        replication: int = -1,
        assignments: Sequence[ManualAssignment] = (),
        configs: Mapping[str, str | None] | None = None,
        leader_counts: dict[NodeName, int] | None = None,
    ) -> CreateTopic:
        """Validate a new topic, and return the command that creates it. A count of -1 means this node's default.

        :param leader_counts: the leaders on each node. Plans that share it balance their leaders together.
        :raises ClusterChangeRefused: the topic exists, or its partitions cannot be placed.
        :raises BadTopicName: the name is invalid.
        :raises BadConfig: a config is invalid.
        """
        state, requested = self._view.state, configs or {}
        if not self._view.formed:
            raise NotCaughtUp("the cluster is not formed yet")
        if not self._view.caught_up:  # it may know a part of the nodes only, and would plan too few replicas
            raise NotCaughtUp("this node has just started and has not caught up with the cluster yet")
        validate_name(name)
        if name == KAFKA_METADATA_TOPIC:
            raise ClusterChangeRefused(f"Creation of internal topic {name} is prohibited.")
        if name in state.topics.topics:
            raise TopicNameTaken(f"Topic '{name}' already exists.")
        if (other := state.topics.colliding(name)) is not None:
            raise BadTopicName(f"Topic '{name}' collides with existing topic: {other}")
        holds_schedules = bool(target_of(name)) and not is_created_ordinary(name, validate_configs(requested))
        preset = default_configs(self._view.topic(target_of(name))) if holds_schedules else None
        if preset is not None:
            validate_new(name)
            if partitions not in (-1, 1) or len(assignments) > 1:
                raise PartitionCountRefused(ONE_PARTITION)
            requested, partitions = {**preset, **requested}, -1 if assignments else 1
        valid = validate_configs(requested)
        if holds_schedules:
            validate_schedule_configs(name, valid)
        validate_topic(valid, state.cluster_configs, state.level, preset)
        validate_tiering(name, {}, {**state.topics.defaults, **valid}, bool(self._settings.tier))
        if not assignments:
            replicas = self._place_replicas(state, partitions, replication, leader_counts)
        elif (partitions, replication) != (-1, -1):
            raise ClusterChangeRefused(
                "A manual partition assignment was specified, but the counts were not set to -1."
            )
        else:
            replicas = _check_assignments(state, sorted(assignments))
        topic_id = "%032x" % self._rng.getrandbits(128)
        return CreateTopic(name, topic_id, tuple((0, names) for names in replicas), valid)

    def _place_replicas(
        self, state: ClusterState, partitions: int, replication: int, leader_counts: dict[NodeName, int] | None
    ) -> tuple[ReplicaNodes, ...]:
        count = self._settings.partitions if partitions == -1 else partitions
        if not 1 <= count <= MAX_PARTITIONS:
            raise PartitionCountRefused(f"Number of partitions must be between 1 and {MAX_PARTITIONS}, not {count}.")
        return place_partitions(
            state, count, replication, count_leaderships(state) if leader_counts is None else leader_counts
        )

    def create(self, command: CreateTopic | AddPartitions | Reassign) -> Deferred[Any]:
        """Submit a plan; fires when it is applied.

        :raises ClusterChangeRefused: (as failure) a concurrent change has invalidated the plan.
        :raises TooManyPartitions: (as failure) the cluster would exceed `max_partitions`.
        """
        new = 0 if isinstance(command, Reassign) else len(command.partitions)
        if isinstance(command, CreateTopic) and command.name in COORDINATED:
            new = 0  # groups and transactions must work even in a cluster at its partition limit
        total, limit = len(self._view.state.topics.by_group) + self._pending_partitions, self._settings.max_partitions
        if new and total + new > limit:
            text = (
                f"The cluster has {total} partitions, and {new} more would exceed its limit of {limit} "
                "(max_partitions)."
            )
            return fail(TooManyPartitions(text))
        self._pending_partitions += new

        def finished(outcome: Any) -> Any:
            self._pending_partitions -= new
            return outcome

        return self._view.submit(command).addBoth(finished).addCallback(result_or_raise)

    def first_use(self, name: str) -> Deferred[NebulaError | None]:
        """Like `ensure`, for a client's first use of `name`:
        only if automatic creation is enabled and below its limit."""
        if not self._settings.auto_create or len(self.creating) >= MAX_CREATING:
            return succeed(None)
        return self.ensure(name)

    def first_schedule(self, name: str, creates_target: bool) -> Deferred[NebulaError | None]:
        """Like `first_use`, for a schedule topic.
        It is created if its target exists, or with it if `creates_target` allows that. A fenced target gets none."""
        target = target_of(name)
        topic = self._view.topic(target)
        if len(self.creating) >= MAX_CREATING or (topic is not None and topic.own.get(FENCED) == "true"):
            return succeed(None)
        if creates_target and not target_of(target) and target not in COORDINATED:
            self.first_use(target)
        return self.ensure(name) if target in self.creating or topic is not None else succeed(None)

    def ensure(self, name: str) -> Deferred[NebulaError | None]:
        """Create a topic with the defaults, unless it exists or is being created.

        Fires with the error that refused it, or with None. Callers may ignore the result, because clients retry.
        """
        if name in self.creating or self._view.topic(name) is not None:
            return succeed(None)
        try:
            if name in COORDINATED:
                command = self.plan(name, self._settings.offsets_partitions, configs=COORDINATED_CONFIGS)
            elif name == SCHEMAS_TOPIC:  # the registry cannot work with the defaults
                command = self.plan(name, 1, configs={"cleanup.policy": "compact"})
            else:
                command = self.plan(name)
        except NebulaError as refused:
            if name in COORDINATED and not isinstance(refused, NotCaughtUp):  # the client only gets a retriable error
                self.log.warn("the topic {name} cannot be created: {why}", name=name, why=refused)
            return succeed(refused)
        self.creating.add(name)

        def finished(outcome: Any) -> Any:
            self.creating.discard(name)
            return outcome

        def failed(failure: Any) -> NebulaError:
            failure.trap(NebulaError)
            return failure.value

        return self.create(command).addBoth(finished).addCallbacks(lambda _outcome: None, failed)


def count_leaderships(state: ClusterState) -> dict[NodeName, int]:
    """Count the partitions for which each registered node is the preferred leader."""
    return {name: state.topics.leads[name] for name in state.nodes}


def place_partitions(
    state: ClusterState, count: int, replication: int, leader_counts: dict[NodeName, int]
) -> tuple[ReplicaNodes, ...]:
    """Choose the replicas of `count` partitions, and add their leaders to `leader_counts`.

    :param replication: -1 means one replica on each machine, and three at most.
    :raises ReplicaCountRefused: there are fewer nodes than replicas.
    """
    names = state.active_nodes
    factor = min(DEFAULT_REPLICAS, len({*map(machine_of, names)})) if replication == -1 else replication
    if not 1 <= factor <= len(names):
        drained = f" Drained nodes accept no replicas: {', '.join(sorted(state.drained))}." if state.drained else ""
        raise ReplicaCountRefused(f"Replication factor: {factor} larger than available brokers: {len(names)}.{drained}")
    placed = place(names, count, factor, leader_counts, state.racks)
    for replicas in placed:
        leader_counts[replicas[0]] = leader_counts.get(replicas[0], 0) + 1
    return placed


def _check_assignments(state: ClusterState, rows: Sequence[ManualAssignment]) -> tuple[ReplicaNodes, ...]:
    """Validate the manual assignments of all partitions, and return their nodes.

    :raises PlacementRefused: a partition is missing, or has invalid replicas.
    """
    if [number for number, _ids in rows] != list(range(len(rows))):
        raise PlacementRefused("partitions must be numbered from 0 without gaps")
    return tuple(nodes_with_ids(state, ids, len(rows[0][1])) for _number, ids in rows)


def nodes_with_ids(state: ClusterState, ids: Sequence[int], factor: int | None = None) -> ReplicaNodes:
    """Return the names of the nodes for one partition's replicas.

    :raises PlacementRefused: the list is empty, has a repeated or unknown ID, or its length is not `factor`.
    """
    names = {info.node_id: name for name, info in state.nodes.items()}
    problem = ""
    if not ids:
        problem = "The manual partition assignment includes an empty replica list."
    elif len(set(ids)) != len(ids):
        problem = f"The manual partition assignment {ids} includes a broker more than once."
    elif any(i not in names for i in ids):
        unknown = next(i for i in ids if i not in names)
        problem = f"The manual partition assignment includes broker {unknown}, but no such broker is registered."
    elif factor is not None and len(ids) != factor:
        problem = (
            f"The manual partition assignment has {len(ids)} replica(s) for one partition, but {factor} for others. "
            "The counts must be equal."
        )
    if problem:
        raise PlacementRefused(problem)
    return tuple(names[i] for i in ids)
