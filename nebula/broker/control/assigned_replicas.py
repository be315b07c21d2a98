"""Keeps this node's replicas in line with the controller's state. Runs unchanged in the simulator.

A starting node replays old commands. One of them may create a replica that has since been moved away and deleted.
Recreated empty, it would be one of the initial voters, could become leader alone or with others like it, and accept
records that no one will ever see. So a node creates no replica until it has caught up. Meanwhile it opens those whose
files exist, whatever the commands say.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from attrs import define

from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_files import NewLog
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import (
    AddPartitions,
    Command,
    CreateTopic,
    DeleteTopic,
    EditConfigs,
    FinishReassign,
    Reassign,
    RecreatePartition,
    RegisterNode,
    SetConfigs,
    UnregisterNode,
)
from nebula.cluster.configs import effective_config, is_tiered
from nebula.cluster.mirrors import PromoteMirror
from nebula.cluster.placement import controller_voters
from nebula.cluster.results import Result
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL, PartitionPlacement, Topic
from nebula.model import GroupID, NodeName, TopicPartition, Voter

TURN_S, SHORT_TURN_S = 0.003, 0.001
"""Seconds for which one reactor turn opens or configures replicas, and opens them while few are queued."""
FEW_OPENS_AT_ONCE, MAX_OPENS_AT_ONCE, MANY_QUEUED = 10, 50, 200
"""The logs that one background job creates: usually, and while more than `MANY_QUEUED` replicas wait. A few have their
own files synced, which delays no other log. More share one sync of the file system, which is quicker."""
ReplicaOpened = Callable[[Replica, bool], None]
"""Called with a replica that was opened, maybe again, and whether it is the one that should lead."""


@define(eq=False, repr=False, slots=False)
class AssignedReplicas:
    """Opens, configures and deletes replicas as topics come, change and go."""

    _me: NodeName
    _replicas: Replicas
    _opened: ReplicaOpened
    _later: Callable[[Callable[[], None], bool], None] | None = None
    """Schedules a call for a later reactor turn. Its second argument is whether this turn created or opened replicas.
    Without it, everything is opened immediately."""
    _clock: Callable[[], float] = time.perf_counter

    def __attrs_post_init__(self) -> None:
        self._state = ClusterState()
        self._to_open: deque[GroupID] = deque()
        self._is_opening = False
        """Whether `_open_some` runs or is due. A second call would open logs that the background is still creating."""
        self._created: set[GroupID] = set()
        """The queued groups whose logs were given to the background."""
        self._current = False
        """Whether all commands committed before this node's start are applied."""
        self._missing: set[GroupID] = set()
        """Replicas to create after catching up, if they still belong here."""
        self.wanted = WantedVoters()

    def applied(self, state: ClusterState, command: Command, outcome: Result) -> None:
        """The controller has applied `command` to `state`, with this result."""
        self._state = state
        self.wanted.applied(state, command, outcome)
        if "error" in outcome:
            return
        if isinstance(command, CreateTopic):
            self.open_topic(state.topics.topics[command.name])
        elif isinstance(command, AddPartitions):
            self.open_topic(state.topics.topics[command.topic], command.before)
        elif isinstance(command, Reassign):
            self.open_topic(state.topics.topics[command.topic], command.index, command.index + 1)
        elif isinstance(command, FinishReassign):
            name, index = state.topics.by_group[command.group]
            self._configure(state.topics.topics[name], index, index + 1)
        elif isinstance(command, DeleteTopic):
            self._replicas.delete(*outcome["groups"])
            self._replicas.forget(outcome["groups"])
        elif isinstance(command, RecreatePartition):
            self._replicas.delete(command.group)
            self._replicas.forget([command.group])
            name, index = state.topics.by_group[outcome["group"]]
            self.open_topic(state.topics.topics[name], index, index + 1)
        elif isinstance(command, SetConfigs):
            self._configure(state.topics.topics[command.topic])
        elif isinstance(command, EditConfigs) and command.scope == "topic":
            self._configure(state.topics.topics[command.name])
        elif isinstance(command, EditConfigs) and command.scope == "cluster":
            self._configure_all(iter(list(state.topics.topics)))
        elif isinstance(command, PromoteMirror):
            self._configure_all(iter(outcome["topics"]))

    def restored(self, state: ClusterState) -> None:
        """Handle a state from a snapshot: open its replicas, and delete those of groups that it no longer has.

        Groups from `next_group` on are left alone: they were created by committed commands after the snapshot, which
        will be applied again.
        """
        self._state = state
        self.wanted.restored()
        kept: set[GroupID] = {CONTROLLER}
        for topic in state.topics.topics.values():
            kept.update(info.group for info in topic.partitions)
            self.open_topic(topic)
        self._replicas.sweep(kept, state.next_group)

    def open_topic(self, topic: Topic, first: int = 0, end: int | None = None) -> None:
        """Open this node's replicas of the partitions from `first` to `end`,
        over several reactor turns if necessary."""
        self._open_soon(info.group for info in topic.partitions[first:end] if self._me in info.hosts)

    def caught_up(self) -> None:
        """Create the missing replicas, now that all commands committed before this node's start are applied."""
        self._current = True
        self._open_missing()

    def all_open(self) -> None:
        """All replicas whose files were here at the start are open."""
        if self._current:
            self._open_missing()

    def _open_missing(self) -> None:
        missing, self._missing = self._missing, set()
        self._open_soon(sorted(missing - self._replicas.groups.keys()))

    def resume(self) -> None:
        """Open the replicas that could not be opened while the disk was full."""
        self._open_soon(sorted(self._replicas.without_room))

    def reopened(self, groups: Iterable[GroupID]) -> None:
        """More of the replicas whose files were here are open: they follow the controller's state from now on."""
        self._open_soon(group for group in groups if group in self._replicas.groups)

    def open_again(self, group: GroupID) -> None:
        """Open a replica after its repair or the removal of its old files, if it still belongs here."""
        self._open_soon([group])

    def _open_soon(self, groups: Iterable[GroupID]) -> None:
        self._to_open.extend(groups)
        if not self._is_opening:
            self._is_opening = True
            self._replicas.afterwards(self._open_some)

    def _open_some(self) -> None:
        """Open the next replicas. The queue waits while the background creates the logs of new ones."""
        opened, began = [], self._clock()
        were_new = is_late = False
        turn_s = TURN_S if len(self._to_open) > MANY_QUEUED else SHORT_TURN_S
        while self._to_open and not is_late and self._new_log(self._to_open[0]) is None:
            group = self._to_open.popleft()
            opened.append(self._open(group))
            if group in self._created:
                were_new = True
                self._finish_creation(group)
            is_late = self._later is not None and self._clock() - began > turn_s
        for replica, preferred in filter(None, opened):
            self._opened(replica, preferred)
        if self._to_open and (is_late or were_new) and self._later is not None:
            self._later(self._open_some, were_new and not self._created)
        elif self._to_open:
            self._create_some()
        else:
            self._is_opening = False

    def _create_some(self) -> None:
        limit = MAX_OPENS_AT_ONCE if len(self._to_open) > MANY_QUEUED else FEW_OPENS_AT_ONCE
        logs = {new.group: new for new in map(self._new_log, islice(self._to_open, limit)) if new is not None}
        self._created.update(logs)
        self._replicas.create_soon(list(logs.values()), self._open_some)

    def _finish_creation(self, group: GroupID) -> None:
        """Delete a new log again if its replica was deleted or moved away while it was created."""
        self._created.remove(group)
        if self._assigned_partition(group) is None:
            self._replicas.delete(group)

    def _new_log(self, group: GroupID) -> NewLog | None:
        """The log to create before the replica is opened; None if there is none. After a start, most are on disk."""
        found = self._assigned_partition(group) if self._current and group not in self._created else None
        if found is None:
            return None
        _topic, tp, info = found
        return NewLog(group, str(tp), self._founders(info)) if self._replicas.can_create_soon(group, str(tp)) else None

    def _assigned_partition(self, group: GroupID) -> tuple[Topic, TopicPartition, PartitionPlacement] | None:
        """The partition of a group; None if it was deleted, or moved away from this node."""
        found = self._state.topics.by_group.get(group)
        if found is None:
            return None
        topic, tp = self._state.topics.topics[found[0]], TopicPartition(*found)
        info = topic.partitions[tp.partition]
        return (topic, tp, info) if self._me in info.hosts else None

    def _founders(self, info: PartitionPlacement) -> tuple[Voter, ...]:
        """The first members of a new log. A founding voter's has all founding voters, even unregistered ones."""
        return info.founders if self._replicas.me in info.founders else ()

    def _open(self, group: GroupID) -> tuple[Replica, bool] | None:
        """Open one replica, unless it was deleted or moved away while it was queued."""
        found = self._assigned_partition(group)
        if found is None:
            return None
        topic, tp, info = found
        if group not in self._replicas.groups and (not self._current or self._is_awaited(group, tp)):
            self._missing.add(group)
            return None
        if self._replicas.removal.postpone(group, lambda: self.open_again(group)):
            return None
        segment_bytes = int(effective_config(topic.configs, "segment.bytes"))
        replica = self._replicas.try_open(group, str(tp), self._founders(info), tp, segment_bytes, info.term)
        if replica is None:
            return None
        _set(replica, info, *_replica_configs(topic))
        return replica, info.replicas[0] == self._me

    def _is_awaited(self, group: GroupID, tp: TopicPartition) -> bool:
        """Whether the replica has files that `Replicas.reopen` has yet to open."""
        return self._replicas.opening and self._replicas.on_disk(group, str(tp))

    def _configure_all(self, names: Iterator[str]) -> None:
        """Apply changed cluster-wide defaults to all topics, over several reactor turns."""
        began = self._clock()
        for name in names:
            if name in self._state.topics.topics:
                self._configure(self._state.topics.topics[name])
            if self._later is not None and self._clock() - began > TURN_S:
                return self._later(lambda: self._configure_all(names), False)

    def _configure(self, topic: Topic, first: int = 0, end: int | None = None) -> None:
        """Apply the topic's configs to its open replicas."""
        configured = _replica_configs(topic)
        for info in topic.partitions[first:end]:
            replica = self._replicas.groups.get(info.group)
            if replica is not None:
                _set(replica, info, *configured)

    def goals(self, state: ClusterState) -> dict[GroupID, tuple[Voter, ...]]:
        """The wanted voters of every group, by the controller's assignment and the registered incarnations."""
        nodes = {name: Voter(name, info.incarnation) for name, info in state.nodes.items()}
        goals = self.wanted.of(state)
        names = state.active_nodes
        goals[CONTROLLER] = tuple(nodes[n] for n in controller_voters(names, state.racks))
        current = {v.node for v in self._replicas.groups[CONTROLLER].members.voters}
        if len(names) == 2:
            goals[CONTROLLER] = tuple(nodes[n] for n in names)
        elif current - set(nodes) - set(state.former):
            goals[CONTROLLER] = ()  # founders register one by one: remove no voter until all are known
        return goals


def _replica_configs(topic: Topic) -> tuple[int, int, bool]:
    segment_bytes, min_durable = (
        int(effective_config(topic.configs, name)) for name in ("segment.bytes", "min.insync.replicas")
    )
    return segment_bytes, min_durable, caches(topic)


def _set(replica: Replica, info: PartitionPlacement, segment_bytes: int, min_durable: int, caching: bool) -> None:
    replica.configure(segment_bytes=segment_bytes, min_durable=info.min_isr(min_durable), caching=caching)


def caches(topic: Topic) -> bool:
    """write.caching, which internal topics never have: groups' offsets are not to be lost."""
    is_wanted = effective_config(topic.configs, "write.caching") == "true"
    return is_wanted and topic.name not in INTERNAL and not is_tiered(topic.configs)


class WantedVoters:
    """The desired voters of each group, from the controller's assignment and the registered disks. Updated with each
    command, because recomputing it is slow with many partitions.
    """

    def __init__(self) -> None:
        self.unsettled: set[GroupID] = set()
        """Groups for which the controller awaits a report that they have reached their goal."""
        self._goals: dict[GroupID, tuple[Voter, ...]] = {}
        self._changed: set[GroupID] | None = None
        """Groups to look up again; None: all of them."""

    def applied(self, state: ClusterState, command: Command, outcome: Result) -> None:
        """The controller has applied `command` to `state`, with this result."""
        if "error" in outcome or self._changed is None:
            return
        if isinstance(command, RegisterNode | UnregisterNode):
            self.restored()
        elif isinstance(command, DeleteTopic):
            self._changed.update(outcome["groups"])
        elif isinstance(command, RecreatePartition):
            self._changed.update((command.group, outcome["group"]))
        elif isinstance(command, FinishReassign):
            self._changed.add(command.group)
        elif isinstance(command, Reassign):
            self._changed.add(state.topics.topics[command.topic].partitions[command.index].group)
        elif isinstance(command, CreateTopic | AddPartitions):
            topic = state.topics.topics[command.name if isinstance(command, CreateTopic) else command.topic]
            new = 0 if isinstance(command, CreateTopic) else command.before
            self._changed.update(info.group for info in topic.partitions[new:])

    def restored(self) -> None:
        """Mark all groups for recomputation, after the state was replaced."""
        self._changed = None

    def of(self, state: ClusterState) -> dict[GroupID, tuple[Voter, ...]]:
        """The wanted voters of every partition's group, preferred leader first. The same mapping each time."""
        if self._changed is None:
            self._goals.clear()
            self.unsettled.clear()
        changed = state.topics.by_group.keys() if self._changed is None else self._changed
        nodes = {name: Voter(name, info.incarnation) for name, info in state.nodes.items()} if changed else {}
        for group in changed:
            tp = state.topics.by_group.get(group)
            self.unsettled.discard(group)
            if tp is None:
                self._goals.pop(group, None)
                continue
            info = state.topics.topics[tp[0]].partitions[tp[1]]
            self._goals[group] = tuple(nodes[name] for name in info.goal if name in nodes)
            if not info.settled:
                self.unsettled.add(group)
        self._changed = set()
        return self._goals
