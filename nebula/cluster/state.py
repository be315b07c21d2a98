"""ClusterState: the state that the controller's log has led to.
The same log gives the same state and results on every node."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import astuple, dataclass, replace
from functools import cache
from heapq import merge
from itertools import islice
from typing import Any

from nebula.cluster import moves
from nebula.cluster.access.acls import Rule
from nebula.cluster.access.register import Access
from nebula.cluster.commands import (
    AddPartitions,
    AllocateProducerIds,
    AllocateProducerIdsFrom,
    Command,
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinalizeLevel,
    FinishReassign,
    ForgetTier,
    Reassign,
    RecordBackup,
    RecordTierStore,
    RecreatePartition,
    RegisterNode,
    ReplicaAssignment,
    SetConfigs,
    SetDrained,
    UnregisterNode,
    decode,
)
from nebula.cluster.config_edits import BROKER, CLUSTER, GRACE_PERIOD, apply_edits, in_force, topic_defaults
from nebula.cluster.configs import BadConfig, effective_config, is_tiered, restored, validate_configs
from nebula.cluster.group_configs import GROUPS
from nebula.cluster.json_forms import from_json
from nebula.cluster.mirrors import (
    ClaimMirroredLogs,
    CopyMirrorAcls,
    MarkMirrorCopies,
    MirrorRegistry,
    PromoteMirror,
    ReportMirrorLoss,
    SetMirror,
    SetMirroredLogs,
)
from nebula.cluster.results import Result, refused_result
from nebula.cluster.schedules import is_created_ordinary
from nebula.cluster.shares.records import TOPIC as SHARE_STATES
from nebula.cluster.shares.records import ShareKey
from nebula.cluster.topics import (
    INTERNAL,
    BadTopicName,
    PartitionPlacement,
    Topic,
    TopicManager,
    partition_row,
    topic_row,
    validate_name,
)
from nebula.levels import (
    ELEVENTH,
    NEWEST,
    OLDEST,
    Level,
)
from nebula.model import DecodeError, GroupID, NodeName, Voter
from nebula.old_formats import replay
from nebula.old_formats.controller import current_snapshot
from nebula.ports import Ports

PARTITIONS_PER_PART, ACLS_PER_PART = 500, 2000
ACLS_START = b'{"acls":['
SNAPSHOT_VERSION = 2
MAX_ID_BLOCK = 1_000_000
"""How many producer ids one command may take.
There are 2**63, which is enough unless one command could take them all."""


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """A registered node."""

    name: NodeName
    node_id: int
    """Kafka's broker ID: a positive int32, assigned permanently at the first registration.
    n2 becomes node 2 if that is free."""
    incarnation: str
    host: str
    port: int
    """The gossip port."""
    clients: tuple[tuple[str, int], ...] = ()
    """Where clients reach it: one address for each of its listeners."""
    raft: tuple[str, int] | None = None
    """The node's Raft address, if it registered one."""
    rack: str = ""
    """The node's rack; empty if none is set."""

    @property
    def client_addresses(self) -> tuple[tuple[str, int], ...]:
        """Where clients reach it: at least one address."""
        return self.clients or ((self.host, Ports.of(self.port).clients),)

    @property
    def raft_address(self) -> tuple[str, int]:
        return self.raft or (self.host, Ports.of(self.port).raft)


_ENCODER = json.JSONEncoder(sort_keys=True, separators=(",", ":"))


def _json(value: Any) -> bytes:
    return _ENCODER.encode(value).encode()


def _topic_pieces(topics: list[Topic]) -> Iterator[bytes]:
    """The JSON of the topics' rows, a piece for each partition: one topic may have thousands."""
    comma = b""
    for topic in topics:
        before, last = comma + _json([topic.name, topic.topic_id])[:-1] + b",[", topic.partitions[-1]
        for info in topic.partitions:
            yield before + _json(partition_row(info)) + (b"],%b]" % _json(dict(topic.own)) if info is last else b"")
            before = comma = b","


def _acl_parts(rules: list[Rule]) -> Iterator[bytes]:
    """The JSON of the sorted ACLs, without brackets. Sorting takes steps too, which yield empty parts."""
    runs = []
    for first in range(0, len(rules), ACLS_PER_PART):
        runs.append(sorted(rules[first : first + ACLS_PER_PART]))
        yield b""
    in_order, comma = merge(*runs), b""
    while some := list(islice(in_order, ACLS_PER_PART)):
        yield comma + _json(some)[1:-1]
        comma = b","


def _node_row(info: NodeInfo) -> list[Any]:
    """A node's row of a snapshot."""
    row = list(astuple(info))
    return row if info.rack else row[:-1]


class ClusterState:
    """The controller's state machine. Only `carry_out` changes it; `apply` decodes a command first."""

    def __init__(self, cluster_id: str = "") -> None:
        self.cluster_id = cluster_id
        self.nodes: dict[NodeName, NodeInfo] = {}
        self.former: dict[NodeName, int] = {}
        """The IDs of unregistered nodes, which they get again if they return.
        There are few, because only operators unregister nodes."""
        self.drained: set[NodeName] = set()
        """Registered nodes that get no new replicas and no vote for the controller,
        until they are put back or unregistered."""
        self.topics = TopicManager()
        self.tiered: set[str] = set()
        """The ids of the topics that have ever used tiered storage.
        A deleted topic stays until its objects are deleted."""
        self.tier_purges: set[str] = set()
        """The tiered topics that are compacted since tiered storage was switched off.
        Their objects are outdated (tier rule 11)."""
        self.tier_store: RecordTierStore | None = None
        """The store of these topics."""
        self.eleventh_ms = 0
        """When the cluster was raised to level `ELEVENTH`; 0 if it was not."""
        self.last_backup_ms = 0
        """When the last complete backup ended; 0 if none is recorded."""
        self.cluster_configs: dict[str, str] = {}
        """The defaults for all topics and nodes, under the names of broker configs."""
        self.broker_configs: dict[str, dict[str, str]] = {}
        """Node id, as text -> the configs that were set for that node alone."""
        self.group_configs: dict[str, dict[str, str]] = {}
        """Consumer group -> the configs that were set for it. The group itself need not exist."""
        self.access = Access()
        """Users, ACLs, quotas and tokens."""
        self.mirrors = MirrorRegistry()
        self.level: Level = 1
        """The finalized level: what every node knows, and may use. The first registration sets it."""
        self.spread_topics: frozenset[str] = frozenset()
        """The IDs of the topics that may have had share states while all of those were spread,
        even if they are deleted."""
        self.next_group: GroupID = 1
        """Group 0 is the controller itself."""
        self.next_producer_id = 1
        self.former_term = 0
        """The highest term of all deleted partitions. New ones begin above it, because clients cache the leader's epoch
        under the topic's name. If a topic were made again with lower epochs, librdkafka would refuse them and never
        find its leader."""

    @property
    def racks(self) -> dict[NodeName, str]:
        """The rack of each node that has one."""
        return {name: info.rack for name, info in self.nodes.items() if info.rack}

    @property
    def active_nodes(self) -> list[NodeName]:
        """The registered nodes that are not drained, ordered by id."""
        return sorted(self.nodes.keys() - self.drained, key=lambda name: self.nodes[name].node_id)

    @property
    def tier_grace_ms(self) -> int:
        """How long the objects of deleted records stay in the bucket."""
        return int(in_force(GRACE_PERIOD, self.cluster_configs))

    @property
    def is_migrated(self) -> bool:
        """False below level `OLDEST`: early in the replay of the log, or until an old cluster is migrated."""
        return self.level >= OLDEST

    def finalized(self, level: Level) -> bool:
        """Whether the cluster has finalized this level (`nebula.levels`), so that all nodes support and use it."""
        return max(OLDEST, self.level) >= level

    def share_state_locator(self, key: ShareKey) -> str:
        """The string whose hash selects the partition of the state topic that has a share state.
        It never changes for a key.

        One write can store all of a group's states if they are in one partition.
        Those of older topics stay spread, as in Kafka.
        """
        is_spread = replay.spreads_share_states(self.level) or key.topic_id in self.spread_topics
        return f"{key.group}:{key.topic_id}:{key.partition}" if is_spread else key.group

    def changes_members_in_markers(self, group: GroupID) -> bool:
        """Whether the membership changes of a partition go into term markers,
        where they take no offset (membership rule 4).

        Those of internal topics do not: their coordinators would load their state again in each term.
        """
        tp = self.topics.by_group.get(group)
        return tp is not None and (tp[0] not in INTERNAL or self.topics.topics[tp[0]].copies_offsets)

    def apply(self, command: bytes) -> Result:
        """Apply one committed command and return its result.

        :raises DecodeError: the command is of a newer version, or corrupt. The caller must stop.
        """
        return self.carry_out(decode(command))

    def carry_out(self, command: Command) -> Result:
        """Like `apply`, for a command that is already decoded."""
        match command:
            case CreateTopic() as create:
                return self._create(create)
            case DeleteTopic() as delete:
                return self._delete(delete)
            case ForgetTier(topic_id):
                return self._forget_tier(topic_id)
            case RecordTierStore() as store:
                return self._record_tier_store(store)
            case RecordBackup(time_ms):
                self.last_backup_ms = time_ms
                return {}
            case RegisterNode() as register:
                return self._register(register)
            case UnregisterNode(name):
                return self._unregister(name)
            case SetDrained(name, drained):
                return self._set_drained(name, drained)
            case RecreatePartition() as recreate:
                return self._recreate(recreate)
            case FinalizeLevel(level, time_ms):
                if self.level < ELEVENTH <= level:
                    self.eleventh_ms = time_ms
                return self._finalize(max(self.level, level))
            case AllocateProducerIdsFrom(node, count, floor):
                self.next_producer_id = max(self.next_producer_id, floor)
                return self._allocate(AllocateProducerIds(node, count))
            case AllocateProducerIds() as allocate:
                return self._allocate(allocate)
            case SetConfigs() as configs:
                return self._configure(configs)
            case EditConfigs() as edit:
                return self._edit(edit)
            case AddPartitions() as more:
                return self._extend(more)
            case Reassign() as wanted:
                return self._reassign(wanted)
            case FinishReassign(group, goal):
                return self._finish(group, goal)
            case (
                SetMirror()
                | PromoteMirror()
                | CopyMirrorAcls()
                | MarkMirrorCopies()
                | ReportMirrorLoss()
                | ClaimMirroredLogs()
                | SetMirroredLogs()
            ):
                return self.mirrors.apply(command, self.topics, self.access)
            case access:
                self.level = replay.level_after_access_command(self.level)
                return self.access.apply(access)

    def _finalize(self, level: Level) -> Result:
        if replay.keeps_spread_states(self.level, level) and SHARE_STATES in self.topics.topics:
            self.spread_topics = frozenset(self.topics.by_id)
        self.cluster_configs = self.cluster_configs | replay.kept_configs(self.level, level)
        self.level = level
        self.topics.set_level(level)
        self._note_purges(self.tiered)
        return {"level": level}

    def _create(self, command: CreateTopic) -> Result:
        refusal = self._refuse_create(command)
        if refusal is not None:
            return refusal
        partitions = self._numbered(command.partitions)
        if is_created_ordinary(command.name, command.configs):
            self.topics.ordinary.add(command.topic_id)
        self.topics.add(Topic(command.name, command.topic_id, partitions, {}, validate_configs(command.configs)))
        self._note_tier(command.name)
        return {"topic_id": command.topic_id, "groups": [p.group for p in partitions]}

    def _note_tier(self, name: str) -> None:
        topic = self.topics.topics[name]
        if is_tiered(topic.configs):
            self.tiered.add(topic.topic_id)
        self._note_purges({topic.topic_id})

    def _note_purges(self, topic_ids: set[str]) -> None:
        for topic_id in topic_ids & self.tiered if replay.notes_purges(self.level) else ():
            topic = self.topics.by_id.get(topic_id)
            if (
                topic
                and not is_tiered(topic.configs)
                and "compact" in effective_config(topic.configs, "cleanup.policy")
            ):
                self.tier_purges.add(topic_id)

    def _check_not_purging(self, name: str, configs: Mapping[str, str]) -> None:
        """:raises BadConfig: the configs enable tiered storage for a topic whose outdated objects may still exist."""
        if is_tiered(configs) and self.topics.topics[name].topic_id in self.tier_purges:
            raise BadConfig(
                f"{name} was compacted after tiered storage was switched off, so its old objects must be deleted "
                "first. That takes"
                " about an hour; then enable remote.storage.enable again. `nebula doctor` reports a store that fails."
            )

    def _forget_tier(self, topic_id: str) -> Result:
        if topic_id not in self.topics.by_id or topic_id in self.tier_purges:
            self.tiered.discard(topic_id)
            self.tier_purges.discard(topic_id)
        if not self.tiered:
            self.tier_store = None
        return {}

    def _record_tier_store(self, command: RecordTierStore) -> Result:
        if (self.tier_store.store_id if self.tier_store else "") not in (command.replaces, command.store_id):
            return refused_result(
                "InvalidConfig", "Another store was recorded in the meantime. Run `nebula tier check`."
            )
        self.tier_store = command if self.tiered else None
        return {}

    def _numbered(self, assignments: tuple[ReplicaAssignment, ...]) -> tuple[PartitionPlacement, ...]:
        """New partitions with these replicas.
        Each gets a new Raft group, founded by the replicas on their present disks."""
        first = self.next_group
        self.next_group += len(assignments)
        founders = cache(lambda names: tuple(Voter(name, self.nodes[name].incarnation) for name in names))
        return tuple(
            PartitionPlacement(first + i, names, founders(names), term=self.former_term)
            for i, (_group, names) in enumerate(assignments)
        )

    def _refuse_create(self, command: CreateTopic) -> Result | None:
        name = command.name
        if name in self.topics.topics:
            return refused_result("TopicExists", f"Topic '{name}' already exists.")
        try:
            validate_name(name)
            validate_configs(command.configs)
        except BadTopicName as bad:
            return refused_result("InvalidTopic", str(bad))
        except BadConfig as bad:
            return refused_result("InvalidConfig", str(bad))
        other = self.topics.colliding(name)
        if other is not None:
            return refused_result("InvalidTopic", f"Topic '{name}' collides with existing topic: {other}")
        if command.topic_id in self.topics.by_id:
            return refused_result("TopicExists", f"Topic id {command.topic_id} is already in use.")
        if not command.partitions:
            return refused_result("InvalidPlacement", "a topic must have at least one partition")
        return self.mirrors.refusal(command.configs) or self._refuse_placement(command.partitions)

    def departed(self, name: NodeName, groups: list[GroupID]) -> list[GroupID]:
        """The `groups` that the node `name` no longer needs to store.
        Groups that are not allocated yet are never included."""
        return [group for group in groups if group and group < self.next_group and not self._holds(name, group)]

    def _holds(self, name: NodeName, group: GroupID) -> bool:
        tp = self.topics.by_group.get(group)
        return tp is not None and name in self.topics.topics[tp[0]].partitions[tp[1]].hosts

    def _refuse_placement(
        self, assignments: tuple[ReplicaAssignment, ...], present: tuple[NodeName, ...] = ()
    ) -> Result | None:
        """:param present: nodes that have a replica already, and may keep it even if they are drained."""
        closed = self.drained.difference(present)
        fits = cache(lambda names: 0 < len(names) == len(self.nodes.keys() & names))
        for index, (_group, names) in enumerate(assignments):
            if not fits(names):
                text = (
                    f"partition {index} cannot have replicas {list(names)}: they must be distinct nodes of this cluster"
                )
                return refused_result("InvalidPlacement", text)
            if closed and not closed.isdisjoint(names):
                name = min(closed.intersection(names))
                text = (
                    f"{name} is drained and accepts no replicas. To return it to service, run: "
                    f"nebula members undrain {name}"
                )
                return refused_result("InvalidPlacement", text)
        return None

    def _delete(self, command: DeleteTopic) -> Result:
        topic = self.topics.topics.get(command.name)
        if topic is None or (command.topic_id and topic.topic_id != command.topic_id):
            return refused_result("UnknownTopic", f"Topic '{command.name}' does not exist.")
        if refusal := self.topics.deletion_refusal(topic):
            return refused_result("DeletionRefused", refusal)
        self.former_term = max(self.former_term, command.term)
        return {"groups": [p.group for p in self.topics.remove(command.name).partitions], "topic_id": topic.topic_id}

    def _register(self, command: RegisterNode) -> Result:
        if not self.nodes and not self.former:
            self.level = replay.founding_level(command.founded, command.raft is not None)
            self.topics.set_level(self.level)
        known = self.nodes.get(command.name)
        former = self.former.pop(command.name, None)
        node_id = known.node_id if known is not None else former or self._new_id(command.wish)
        self.nodes[command.name] = NodeInfo(
            command.name,
            node_id,
            command.incarnation,
            command.host,
            command.port,
            command.clients,
            command.raft,
            command.rack,
        )
        return {"node_id": node_id}

    def _new_id(self, preferred: int) -> int:
        """An id that no node ever had: the one that the node wishes for, or else the next."""
        taken = {info.node_id for info in self.nodes.values()} | set(self.former.values())
        return preferred if preferred > 0 and preferred not in taken else max(taken, default=0) + 1

    def _unregister(self, name: NodeName) -> Result:
        known = self.nodes.get(name)
        if known is None:
            return refused_result("UnknownNode", f"There is no node {name}.")
        held = sorted(t.name for t in self.topics.topics.values() if any(name in p.hosts for p in t.partitions))
        if held:
            text = f"{name} still has replicas of {len(held)} topics ({', '.join(held[:3])}): reassign them first."
            return refused_result("NodeInUse", text)
        if self.drained and self.active_nodes == [name]:
            return refused_result(
                "NodeInUse",
                f"All nodes except {name} are drained. First return one to service: nebula members undrain NODE",
            )
        self.former[name] = self.nodes.pop(name).node_id
        self.drained.discard(name)
        return {"node_id": known.node_id}

    def _set_drained(self, name: NodeName, drained: bool) -> Result:
        if name not in self.nodes:
            return refused_result("UnknownNode", f"There is no node {name}.")
        if not drained:
            self.drained.discard(name)
        elif self.active_nodes == [name]:
            return refused_result(
                "NodeInUse", f"{name} is the only node that is not drained. Start or undrain another node first."
            )
        else:
            self.drained.add(name)
        return {}

    def _recreate(self, command: RecreatePartition) -> Result:
        if command.group not in self.topics.by_group:
            return refused_result("UnknownTopic", "The partition was deleted or recreated in the meantime.")
        name, index = self.topics.by_group[command.group]
        lost = self.topics.topics[name].partitions[index]
        if set(lost.hosts) != set(command.hosts):
            return refused_result("InvalidPlacement", f"{name}-{index} was reassigned in the meantime. Try again.")
        self.former_term = max(self.former_term, command.term)
        (new,) = self._numbered(((0, lost.goal),))
        self.topics.set_partition(name, index, new)
        return {"group": new.group}

    def _allocate(self, command: AllocateProducerIds) -> Result:
        if not 1 <= command.count <= MAX_ID_BLOCK:
            return refused_result("InvalidCount", f"a block has 1 to {MAX_ID_BLOCK} producer ids, not {command.count}")
        first = self.next_producer_id
        self.next_producer_id += command.count
        return {"first": first, "count": command.count}

    def _configure(self, command: SetConfigs) -> Result:
        if command.topic not in self.topics.topics:
            return refused_result("UnknownTopic", f"Topic '{command.topic}' does not exist.")
        try:
            configs = validate_configs(command.configs)
            self._check_not_purging(command.topic, configs)
            self.topics.set_configs(command.topic, configs)
            self._note_tier(command.topic)
        except BadConfig as bad:
            return refused_result("InvalidConfig", str(bad))
        return {}

    def _edit(self, command: EditConfigs) -> Result:
        topic = self.topics.topics.get(command.name)
        if command.scope == "topic" and topic is None:
            return refused_result("UnknownTopic", f"Topic '{command.name}' does not exist.")
        try:
            if command.scope == "topic" and topic is not None:
                base = {} if command.replace else topic.own
                after = apply_edits(base, command.edits)
                if refusal := self.mirrors.refusal(after):
                    return refusal
                self._check_not_purging(command.name, after)
                self.topics.set_configs(command.name, after)
                self._note_tier(command.name)
            elif command.scope == "cluster":
                base = {} if command.replace else self.cluster_configs
                self.cluster_configs = apply_edits(base, command.edits, CLUSTER)
                self.topics.set_defaults(topic_defaults(self.cluster_configs))
                self._note_purges(self.tiered)
            elif command.scope == "group":
                base = {} if command.replace else self.group_configs.get(command.name, {})
                if after := apply_edits(base, command.edits, GROUPS):
                    self.group_configs[command.name] = after
                elif not command.replace or replay.resets_group_configs(self.level):
                    self.group_configs.pop(command.name, None)
            elif command.name not in {str(info.node_id) for info in self.nodes.values()}:
                return refused_result("UnknownBroker", f"There is no broker {command.name!r}.")
            else:
                base = {} if command.replace else self.broker_configs.get(command.name, {})
                self.broker_configs[command.name] = apply_edits(base, command.edits, BROKER)
        except BadConfig as bad:
            return refused_result("InvalidConfig", str(bad))
        return {}

    def configs_of(self, name: NodeName) -> dict[str, str]:
        """The configs that were set for a node, or for all nodes."""
        info = self.nodes.get(name)
        own = self.broker_configs.get(str(info.node_id), {}) if info is not None else {}
        return {**self.cluster_configs, **own}

    def _extend(self, command: AddPartitions) -> Result:
        topic = self.topics.topics.get(command.topic)
        if topic is None:
            return refused_result("UnknownTopic", f"Topic '{command.topic}' does not exist.")
        if len(topic.partitions) != command.before or not command.partitions:
            return refused_result(
                "PartitionsChanged",
                f"Topic '{topic.name}' has changed to {len(topic.partitions)} partitions in the meantime.",
            )
        refusal = self._refuse_placement(command.partitions)
        if refusal is not None:
            return refusal
        added = self._numbered(command.partitions)
        self.topics.add(replace(topic, partitions=(*topic.partitions, *added)))
        return {"groups": [p.group for p in added]}

    def _reassign(self, command: Reassign) -> Result:
        topic = self.topics.topics.get(command.topic)
        if topic is None or not 0 <= command.index < len(topic.partitions):
            return refused_result("UnknownTopic", f"There is no partition {command.topic}-{command.index}.")
        info = topic.partitions[command.index]
        if not command.replicas and not info.target:
            return refused_result("NoReassignment", "No partition reassignment is in progress.")
        refusal = (
            self._refuse_placement(((0, command.replicas),), (*info.replicas, *info.target))
            if command.replicas
            else None
        )
        if refusal is not None:
            return refusal
        after = moves.asked(info, command.replicas) if command.replicas else moves.given_up(info)
        self.topics.set_partition(topic.name, command.index, after)
        return {}

    def _finish(self, group: GroupID, goal: tuple[NodeName, ...]) -> Result:
        if group not in self.topics.by_group:
            return refused_result("UnknownTopic", f"There is no group {group}.")
        name, index = self.topics.by_group[group]
        after = moves.reached(self.topics.topics[name].partitions[index], goal)
        if after is None:
            return refused_result("NoReassignment", "No partition reassignment to these replicas is in progress.")
        self.topics.set_partition(name, index, after)
        return {}

    def encode(self) -> bytes:
        """The state as a snapshot. Equal states have equal bytes."""
        return b"".join(self.encoded_parts())

    def encoded_parts(self) -> Iterator[bytes]:
        """The snapshot in parts, each of which takes some milliseconds.
        It has the state as it was when the first was taken."""
        topics = [topic for _name, topic in sorted(self.topics.topics.items())]
        rules = list(self.access.acls.rules)
        is_large = len(self.topics.by_group) > PARTITIONS_PER_PART or len(rules) > ACLS_PER_PART
        state = {
            "version": SNAPSHOT_VERSION,
            "level": self.level,
            "cluster_id": self.cluster_id,
            "nodes": [_node_row(info) for _name, info in sorted(self.nodes.items())],
            "former": self.former,
            "topics": [] if is_large else list(map(topic_row, topics)),
            "cluster_configs": self.cluster_configs,
            "broker_configs": self.broker_configs,
            "access": self.access.to_json(has_acls=not is_large),
            "next_group": self.next_group,
            "next_producer_id": self.next_producer_id,
            "former_term": self.former_term,
        }
        if self.group_configs:
            state["group_configs"] = self.group_configs
        if self.topics.ordinary:
            state["ordinary"] = sorted(self.topics.ordinary)
        if self.tiered:
            state["tiered"] = sorted(self.tiered)
        if self.spread_topics:
            state["spread_topics"] = sorted(self.spread_topics)
        if self.tier_purges:
            state["tier_purges"] = sorted(self.tier_purges)
        if self.tier_store is not None:
            state["tier_store"] = astuple(self.tier_store)
        if self.eleventh_ms:
            state["eleventh_ms"] = self.eleventh_ms
        if self.last_backup_ms:
            state["last_backup_ms"] = self.last_backup_ms
        if self.drained:
            state["drained"] = sorted(self.drained)
        if self.mirrors.definitions:
            state["mirrors"] = self.mirrors.to_json()
        if not is_large:
            yield _json(state)
            return
        access = state.pop("access")  # the first key, and "acls" is the first of its own
        before, key, behind = _json(state).rpartition(b'"topics":[')  # only the version follows it
        yield from (b'{"access":', ACLS_START)  # two parts, so that the users get a reactor turn of their own
        yield from _acl_parts(rules)
        yield _json(access).removeprefix(ACLS_START) + b"," + before[1:] + key
        pieces = _topic_pieces(topics)
        while part := b"".join(islice(pieces, PARTITIONS_PER_PART)):
            yield part
        yield behind

    @classmethod
    def decode(cls, encoded: bytes) -> ClusterState:
        """The state in a snapshot that `encode` made.

        :raises DecodeError: it is corrupt, or has another version.
        """
        try:
            fields = current_snapshot(json.loads(encoded))
            if fields["version"] != SNAPSHOT_VERSION or fields["level"] > NEWEST:
                raise DecodeError(
                    f"a cluster snapshot of version {fields['version']} and level {fields['level']}; "
                    "this release of Nebula supports "
                    f"at most version {SNAPSHOT_VERSION} and level {NEWEST}"
                )
            state = cls(fields["cluster_id"])
            state.level = fields["level"]
            state.nodes = {row[0]: from_json(NodeInfo, row) for row in fields["nodes"]}
            state.former = {str(name): int(number) for name, number in fields.get("former", {}).items()}
            state.drained = set(map(str, fields.get("drained", ())))
            state.tiered = set(map(str, fields.get("tiered", ())))
            state.spread_topics = frozenset(map(str, fields.get("spread_topics", ())))
            state.tier_purges = set(map(str, fields.get("tier_purges", ())))
            state.tier_store = from_json(RecordTierStore, fields["tier_store"]) if "tier_store" in fields else None
            state.eleventh_ms = int(fields.get("eleventh_ms", 0))
            state.last_backup_ms = int(fields.get("last_backup_ms", 0))
            state.topics = TopicManager.from_json(fields["topics"])
            state.topics.set_level(state.level, map(str, fields.get("ordinary", ())))
            state.cluster_configs = restored(fields.get("cluster_configs", {}), CLUSTER)
            state.broker_configs = {
                name: restored(configs, BROKER) for name, configs in fields.get("broker_configs", {}).items()
            }
            state.group_configs = {
                name: restored(configs, GROUPS) for name, configs in fields.get("group_configs", {}).items()
            }
            state.topics.set_defaults(topic_defaults(state.cluster_configs))
            state.access = Access.from_json(fields.get("access", {}))
            state.mirrors = MirrorRegistry.from_json(fields.get("mirrors", {}))
            state.next_group = int(fields["next_group"])
            state.next_producer_id = int(fields["next_producer_id"])
            state.former_term = int(fields.get("former_term", 0))
        except (ValueError, KeyError, TypeError, AttributeError) as bad:
            raise DecodeError(f"not a cluster snapshot: {bad!r}") from bad
        return state
