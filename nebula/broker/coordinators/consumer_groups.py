"""The groups that this node coordinates. They are loaded from their log before any request about them is served.

`Coordinators` finds a group's `GroupShard`, which holds the groups of one partition of ``__consumer_offsets``.
`GroupShards` holds what all shards share. Every refusal is a `GroupError`, raised directly or as the failure of a
Deferred (`deferred_reply`).
"""

import heapq
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.group_retries import GroupRetries
from nebula.broker.coordinators.group_sweeps import Sweeps, ignore_refusal
from nebula.broker.coordinators.group_topics import GroupTopics
from nebula.broker.coordinators.shard import CoordinatedTopic, KeyedRow, Shard, Shards
from nebula.broker.coordinators.share_group_states import ShareGroupStates
from nebula.broker.coordinators.share_states import ShareStates
from nebula.broker.health.problem_kinds import ProblemKind
from nebula.broker.health.problems import HealthProblem, health_problem
from nebula.broker.process.clock import DatedClock
from nebula.broker.process.counters import Sample
from nebula.broker.process.memory import MemoryLimits
from nebula.broker.process.turns import SlicedQueue
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.groups import (
    Cause,
    Committed,
    Group,
    GroupError,
    GroupSettings,
    Rebalance,
    RebalanceLog,
    describe_group,
    restore_group,
)
from nebula.cluster.groups import records as formats
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.assigned.member import MemberHeartbeat, MembershipResult
from nebula.cluster.groups.classic.group import DEAD, EMPTY, encode_group
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerGroupSettings
from nebula.cluster.groups.description import describe_assigned_group
from nebula.cluster.groups.group_error import GroupReply, OnSaved
from nebula.cluster.groups.idle import IdleGroups
from nebula.cluster.groups.migration import classic_record, upgraded_members
from nebula.cluster.groups.offsets import PartitionKey
from nebula.cluster.groups.rebalances import EpochHistory
from nebula.cluster.groups.records import TOPIC
from nebula.cluster.groups.share import NewState, ShareGroup, ShareGroupSettings
from nebula.cluster.groups.streams import StreamsGroup, StreamsGroupSettings
from nebula.cluster.transactions import ProducerEpoch
from nebula.errors.words import format_size
from nebula.model import DecodeError, TopicPartition
from nebula.wire import errors

AnyGroup = Group | AssignedGroup[Any, Any, Any]
"""A group of any protocol."""
SHARE_SETTINGS = ShareGroupSettings()
GROUP_OVERHEAD_BYTES = 1_000
"""The measured memory overhead of a group in bytes, excluding its members and offsets."""
FREE_GROUP_MEMORY = "Delete unused groups with `nebula group delete --idle 30d`, or raise the setting max_memory."
MAX_WATCHED_IDLE = 100
"""The idle groups of a shard that have metrics, and a row in the console."""

MAX_MEMBERS_BYTES = 64 << 20
"""The memory budget for members of all groups: 40,000 at 700 bytes each. Beyond it, only addresses below their fair
share may join. One address gets at most half, so that a client with many half-megabyte members cannot lock others out.
"""


class GroupShard(Shard):
    """The consumer groups of one partition of ``__consumer_offsets``. The shard is the host of these groups."""

    def __init__(self, owner: GroupShards, index: int, replica: Replica) -> None:
        super().__init__(index, replica, owner.wall_ms)
        self._owner = owner
        self._doubt_ms = owner.doubt_ms
        self.groups: dict[str, AnyGroup] = {}
        self.active: dict[str, AnyGroup] = {}
        """The groups that are not `idle`."""
        self.idle = IdleGroups()
        self.nbytes = 0
        """Approximate memory use in bytes."""
        self.members_bytes: Counter[str] = Counter()
        """The part of the shard's memory that members use, by client address."""
        self._outdated: dict[str, list[bytes]] = {}
        """Keys of the records left by a group that was replaced by another of the same name. They are deleted with the
        new group's first record.
        """
        self._epochs = EpochHistory(owner.rebalances)
        self._in_transactions: dict[int, set[str]] = {}
        """For each producer ID, the groups with offsets in its open transaction."""
        self.rebalances = owner.rebalances
        self.settings = owner.settings
        self.consumer_settings = owner.consumer_settings
        self.now, self.new_id, self.alarm = owner.now, owner.new_id, owner.alarm
        self.visit = owner.resumed_heartbeats.visit
        self.topic, self.topics_version, self.assign = owner.topics.topic, owner.topics.version, owner.topics.assign
        self.configured = owner.topics.configured
        self.states = ShareGroupStates(self, owner.states)
        self._kinds: Mapping[type[AssignedGroup[Any, Any, Any]], Callable[[str], AssignedGroup[Any, Any, Any]]] = {
            ConsumerGroup: self.consumer_group,
            ShareGroup: self.share_group,
            StreamsGroup: self.streams_group,
        }
        """For each kind of group, the method that finds or creates a group of that kind."""

    def load(self, budget: int) -> int:
        was_loaded = self.loaded
        used = super().load(budget)
        if self.loaded and not was_loaded:
            for group in self.groups.values():
                if isinstance(group, AssignedGroup):
                    self._epochs.remember(group)
        return used

    def load_record(self, key: bytes, value: bytes) -> None:
        try:
            self._load_record(key, value)
        except GroupError as refused:  # records of both protocols; only a client can have written them
            raise DecodeError(str(refused)) from refused

    def _load_record(self, key: bytes, value: bytes) -> None:
        decoded = formats.read_key(key)
        if isinstance(decoded, formats.OffsetKey):
            committed = formats.read_offset(value)
            self.any_group(decoded.group).offsets.keep({(decoded.topic, decoded.partition): committed})
        elif decoded is not None:
            restore_group(self.group(decoded.group), formats.read_group(value), self.now())
        else:
            for kind, find in self._kinds.items():
                if (found := kind.records.decode_key(key)) is not None:
                    name, record = found
                    find(name).take_record(record, kind.records.decode_value(record.kind, value), self.now())

    def load_open_record(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        decoded = formats.read_key(key)
        if isinstance(decoded, formats.OffsetKey):
            committed = formats.read_offset(value) if value is not None else None
            self._add_pending(
                self.any_group(decoded.group), producer_id, {(decoded.topic, decoded.partition): committed}
            )

    def abandon(self) -> None:
        for group in self.groups.values():
            group.abandon(errors.NOT_COORDINATOR)

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def any_group(self, name: str) -> AnyGroup:
        """The group, created if it is unknown.

        :raises GroupError: there are too many.
        """
        found = self.groups.get(name)
        return found if found is not None else self.group(name)

    def group(self, name: str) -> Group:
        """The group with the classic protocol, created if it is unknown.

        :raises GroupError: there are too many, or it has members with another protocol.
        """
        found = self.groups.get(name)
        return found if isinstance(found, Group) else self._register(Group(name, self.settings, self))

    def watched(self) -> list[AnyGroup]:
        """The groups that periodic reports cover. Their number does not grow with the idle ones."""
        return [*self.active.values(), *(self.groups[name] for name in islice(self.idle.names, MAX_WATCHED_IDLE))]

    def unused_before_ms(self) -> int:
        """The time since which an offset must have been unused to expire."""
        return self.wall_ms() - self._doubt_ms() - self.settings.retention_ms

    def activate(self, name: str) -> None:
        """End a group's idleness. This must precede any change of its offsets."""
        if name in self.idle.names:
            self.idle.discard(name)
            self.active[name] = self.groups[name]

    def consumer_group(self, name: str) -> ConsumerGroup:
        """The group with the consumer protocol, created if it is unknown.
        A running classic group is upgraded with its members.

        :raises GroupError: there are too many, or it cannot be upgraded.
        """
        found = self.groups.get(name)
        if isinstance(found, ConsumerGroup):
            return found
        if found is not None and found.state == DEAD:
            raise GroupError(errors.COORDINATOR_NOT_AVAILABLE)
        if isinstance(found, AssignedGroup):
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a consumer group.")
        group, now = ConsumerGroup(name, self._owner.consumer_settings, self), self.now()
        if found is None or found.state == EMPTY or not self.loaded:
            return self._register(group)
        members = upgraded_members(found, group, now)
        self._register(group, running=True).begin(members, found.generation)
        return group

    def share_group(self, name: str) -> ShareGroup:
        """The share group, created if no group has this name, or only resets have used it.

        :raises GroupError: there are too many, or a group of another kind has it.
        """
        found = self.groups.get(name)
        if isinstance(found, ShareGroup):
            return found
        if (
            found is not None
            and not found.is_unsaved
            and not (self.loaded and found.is_inactive and self.is_undecided(name))
        ):
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a share group.")
        group = self._register(ShareGroup(name, SHARE_SETTINGS, self))
        if group.offsets:  # they stay in the log until the group's first record, which follows its start offsets
            self._outdated[name] += [formats.offset_key(name, *tp) for tp in group.offsets]
            group.initialize_at_offsets()
        return group

    def is_undecided(self, name: str) -> bool:
        """Whether only resets have used this group, if it exists, so that it may still become a share group."""
        found = self.groups.get(name)
        if not isinstance(found, Group) or found.generation:
            return found is None
        return all(row.writer in formats.RESET_WRITERS for row in found.offsets.values())

    def streams_group(self, name: str) -> StreamsGroup:
        """The group of an application of Kafka Streams, created if it is unknown.
        It takes the place of an empty classic one.

        :raises GroupError: there are too many, or the group is of another kind.
        """
        found = self.groups.get(name)
        if isinstance(found, StreamsGroup):
            return found
        if found is not None and found.state == DEAD:
            raise GroupError(errors.COORDINATOR_NOT_AVAILABLE)
        if isinstance(found, AssignedGroup) or (found is not None and found.state != EMPTY):
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a streams group.")
        return self._register(StreamsGroup(name, self._owner.streams_settings, self))

    def downgrade(self, group: ConsumerGroup) -> None:
        """Convert a group to the classic protocol, which all its remaining members use."""
        if self.groups.get(group.name) is group:
            body = classic_record(group, self.wall_ms())
            classic = self._register(Group(group.name, self.settings, self), running=True)
            restore_group(classic, body, self.now())
            self.persist(classic, lambda _refused: None)
            text = "no member uses the consumer protocol any more"
            classic.prepare(Cause.OTHER, text, self.now())

    def _register[NewGroup: AnyGroup](self, group: NewGroup, *, running: bool = False) -> NewGroup:
        """Register a new group. It inherits the offsets of a same-named group of another protocol and,
        if `running`, its members."""
        before = self.groups.get(group.name)
        if before is None:
            if self.loaded and self._owner.nbytes > (limit := self._owner.bytes_for_new_groups):
                raise GroupError(
                    errors.GROUP_MAX_SIZE_REACHED,
                    f"the groups use more than {format_size(limit)} of memory. {FREE_GROUP_MEMORY}",
                )
        elif (before.state != EMPTY or (isinstance(before, ShareGroup) and not before.is_unsaved)) and not running:
            text = f"Group {group.name} has members that use a different group protocol."
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL, text)
        else:
            if self.loaded and not before.is_unsaved:
                self._outdated[group.name] = self._keys(before)
            before.abandon(errors.REBALANCE_IN_PROGRESS)
            if isinstance(before, Group):
                before.roster.clear()
            else:
                before.forget_members()
            self._drop(before)
        self.groups[group.name] = self.active[group.name] = group
        self.nbytes += GROUP_OVERHEAD_BYTES + len(group.name)
        if before is not None:
            group.inherit(before)
        return group

    def _keys(self, group: AnyGroup) -> list[bytes]:
        """The keys of all records about a group, except its offsets."""
        own = group.keys if isinstance(group, AssignedGroup) else [formats.group_key(group.name)]
        return own + self._outdated.get(group.name, [])

    def _drop(self, group: AnyGroup) -> None:
        if self.groups.get(group.name) is group:
            self.activate(group.name)
            del self.groups[group.name], self.active[group.name]
            self.nbytes -= GROUP_OVERHEAD_BYTES + len(group.name) + group.nbytes

    def account_memory(self, group: AnyGroup, nbytes: int, client_host: str = "") -> None:
        """Account for a change in a group's memory use. Deleted groups are ignored."""
        if self.groups.get(group.name) is group:
            self.nbytes += nbytes
            if client_host:
                self.members_bytes[client_host] += nbytes
                if not self.members_bytes[client_host]:
                    del self.members_bytes[client_host]

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        """Whether existing groups may use `nbytes` more memory."""
        total, limit = self._owner.nbytes + nbytes, self._owner.max_bytes * 3 // 2  # new groups must not stop them
        if not client_host or total > limit or total <= MAX_MEMBERS_BYTES // 4:
            return total <= limit
        by_host = self._owner.members_bytes()
        own = by_host[client_host] + nbytes
        return own <= MAX_MEMBERS_BYTES // max(2, len(by_host) + 1) or (
            own <= MAX_MEMBERS_BYTES // 2 and by_host.total() + nbytes <= MAX_MEMBERS_BYTES
        )

    def tidy(self, group: AnyGroup) -> None:
        """Drop the group if it is still empty: a refused request must not leave one behind."""
        if group.is_unsaved:
            self._drop(group)

    # ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def persist(self, group: Group, then: OnSaved) -> None:
        """Commit a group's metadata."""
        group.since_ms = self.wall_ms()
        self.save(group, [(formats.group_key(group.name), encode_group(group, group.since_ms))], then)

    def save(self, group: AnyGroup, rows: Sequence[KeyedRow], then: OnSaved) -> None:
        """Commit a group's records, and delete those that an earlier group of the same name has left."""
        self.activate(group.name)
        if isinstance(group, AssignedGroup):
            self._epochs.observe(group, self.now())
        outdated = self._outdated.pop(group.name, [])

        def stored(code: int) -> None:
            if code and outdated:
                self._outdated[group.name] = outdated
            then(GroupError(code) if code else None)

        self.write([*((key, None) for key in outdated), *rows], stored)

    def _write_rows(self, rows: Sequence[KeyedRow], producer: ProducerEpoch | None = None) -> Deferred[None]:
        return deferred_reply(
            lambda reply: self.write(rows, lambda code: reply(GroupError(code) if code else None), producer)
        )

    def heartbeat[AnyUnit: tuple[Any, ...]](
        self, group: AssignedGroup[Any, Any, AnyUnit], request: MemberHeartbeat[Any, AnyUnit]
    ) -> Deferred[MembershipResult[AnyUnit]]:
        """Fire with the response once the changes that it reports are committed.

        :raises GroupError: (as failure) the member is refused.
        """
        return deferred_reply(partial(group.heartbeat, request, self.now())).addBoth(self._after_heartbeat, group)

    def _after_heartbeat[T](self, outcome: T, group: AnyGroup) -> T:
        self.tidy(group)
        return outcome

    def initialize_states(
        self, group: ShareGroup, rows: Sequence[NewState], then: Callable[[Sequence[int]], None]
    ) -> None:
        self.states.initialize(group, rows).addCallback(then)

    def commit(
        self,
        group: AnyGroup,
        offsets: dict[PartitionKey, Committed],
        producer: ProducerEpoch | None = None,
        rows: Sequence[KeyedRow] = (),
    ) -> Deferred[None]:
        """Commit offsets of a group. They can be read once they are committed.

        :param producer: the producer whose transaction must be committed too.
        :param rows: the `offset_row` of each offset, if the caller has encoded them already.
        :raises GroupError: (as failure) they are not committed.
        """
        growth = group.offsets.growth(offsets)
        if growth > 0 and not self.has_space(growth):
            return fail(GroupError(errors.INVALID_COMMIT_OFFSET_SIZE))
        rows = rows or [offset_row(group.name, *each) for each in offsets.items()]
        self.activate(group.name)
        group.offsets.in_flight.update(offsets.keys())

        def committed(_none: None) -> None:
            group.offsets.clear_in_flight(offsets.keys())
            if producer is None:
                group.offsets.keep(offsets)
            else:
                self._add_pending(group, producer.producer_id, offsets)

        def refused(failure: Failure) -> None:
            group.offsets.clear_in_flight(offsets.keys())
            if getattr(failure.value, "kafka_code", 0) == errors.MESSAGE_TOO_LARGE:
                raise GroupError(errors.INVALID_COMMIT_OFFSET_SIZE)
            failure.raiseException()

        return self._write_rows(rows, producer).addCallbacks(committed, refused)

    def _add_pending(self, group: AnyGroup, producer_id: int, offsets: Mapping[PartitionKey, Committed | None]) -> None:
        group.offsets.wait(producer_id, offsets)
        self._in_transactions.setdefault(producer_id, set()).add(group.name)

    def end_transaction(self, producer_id: int, committed: bool) -> None:
        """Handle a committed transaction marker: apply or discard the producer's pending offsets."""
        for name in self._in_transactions.pop(producer_id, ()):
            if (group := self.groups.get(name)) is not None:  # it may have been deleted meanwhile
                group.offsets.end_transaction(producer_id, committed)
                self.tidy(group)

    def forget(self, group: AnyGroup, partitions: Iterable[PartitionKey]) -> Deferred[None]:
        """Delete some of a group's offsets, also if they are not committed yet.

        :raises GroupError: (as failure) they stay.
        """
        known = [tp for tp in partitions if tp in group.offsets or group.offsets.in_use(tp)]
        if not known:
            return succeed(None)
        self.activate(group.name)
        group.offsets.in_flight.update(known)

        def ended(failure: Failure | None) -> Failure | None:
            group.offsets.clear_in_flight(known)
            if failure is None:
                group.offsets.drop(known)
            return failure

        return self._write_rows([(formats.offset_key(group.name, *tp), None) for tp in known]).addBoth(ended)

    def end_deleted(self, group: ShareGroup, topic_ids: Container[bytes]) -> int:
        """Make a share group forget the given deleted topics. Returns how many of them it had read."""
        gone = [topic_id for topic_id in group.initialized if topic_id in topic_ids]
        if gone:
            self.states.delete(group, [tp for tp in group.initialized_partitions() if tp.topic_id in topic_ids])
            group.end_topics(gone)
            deferred_reply(group.save).addErrback(ignore_refusal)
        return len(gone)

    def delete(self, group: AnyGroup) -> Deferred[None]:
        """Delete a group and its offsets. Until the deletion is committed, clients get a retriable error.

        :raises GroupError: (as failure) the group was not deleted.
        """
        if not group.seal():  # another deletion is in flight; a retry will find no group
            return fail(GroupError(errors.COORDINATOR_NOT_AVAILABLE if group.state == DEAD else errors.NON_EMPTY_GROUP))
        partitions = {*group.offsets, *group.offsets.in_flight, *group.offsets.waiting}
        keys = [formats.offset_key(group.name, *tp) for tp in partitions]

        def ended(failure: Failure | None) -> Failure | None:
            if failure is None:
                self._drop(group)
                self._outdated.pop(group.name, None)
                if isinstance(group, ShareGroup):
                    self.states.delete(group, group.initialized_partitions())
            elif self.alive:
                group.unseal()
            return failure

        return self._write_rows([(key, None) for key in (*keys, *self._keys(group))]).addBoth(ended)


def offset_row(group: str, tp: PartitionKey, committed: Committed) -> KeyedRow:
    """Encode a committed offset as a record of the log."""
    return formats.offset_key(group, *tp), formats.offset_value(committed)


DESCRIBED_REBALANCES = 5
"""The number of recent rebalances in a group's description."""


class Coordinators(CoordinatedTopic[GroupShard]):
    """The groups' shards that are led here."""

    def __init__(self, shards: GroupShards, cluster: ClusterView, replicas: Replicas) -> None:
        super().__init__(TOPIC, GroupError, shards, cluster, replicas)
        self._shards = shards
        self.settings = shards.settings
        self.retries = GroupRetries()
        self.sweeps = shards.sweeps

    def shard(self, group: str, nameless: bool = False) -> GroupShard:
        """The loaded shard of a consumer group. `nameless`: a simple consumer's group may be called "", as in Kafka.

        :raises GroupError: not this node's, not loaded yet, or no name for a group.
        """
        if not group and not nameless:
            raise GroupError(errors.INVALID_GROUP_ID)
        shard = self.shard_of(group)
        if isinstance(found := shard.groups.get(group), ConsumerGroup):
            # Otherwise a member would join with one protocol and continue with the other.
            found.downgrade_if_due(self.now())
        return shard

    def portrait(self, name: str) -> dict[str, Any] | None:
        """Describe a group for display; None if there is no such group.

        :raises GroupError: another node coordinates the group, or it is not loaded yet.
        """
        group = self.shard(name, nameless=True).groups.get(name)
        if group is None:
            return None
        latest = self._shards.rebalances.newest(name, DESCRIBED_REBALANCES)
        now = self.now()
        wall_s = self._shards.wall_ms() / 1000
        if isinstance(group, AssignedGroup):
            return describe_assigned_group(group, latest, now, wall_s)
        return describe_group(group, latest, now, wall_s)

    def new_id(self) -> str:
        """A unique id for a member."""
        return self._shards.new_id()

    def topic_deleted(self, name: str, topic_id: str) -> None:
        """Delete a deleted topic's offsets, so that a later topic of the same name does not inherit them."""
        if self.shards():
            now_ms = self._shards.wall_ms() if self._cluster.caught_up else -1
            self.sweeps.topic_deleted(name, bytes.fromhex(topic_id), now_ms)

    def takes_markers(self, tp: TopicPartition) -> bool:
        """Whether a marker may be written to this partition. An offsets partition must be loaded first."""
        return tp.topic != TOPIC or self._shards.get(tp.partition) is not None

    def transaction_ended(self, tp: TopicPartition, producer_id: int, committed: bool) -> None:
        """Handle the commit of a marker in a partition that this node leads."""
        shard = self._shards.get(tp.partition) if tp.topic == TOPIC else None
        if shard is not None:
            shard.end_transaction(producer_id, committed)

    def samples(self) -> Iterator[Sample]:
        for cause in Cause:
            yield "nebula_group_rebalances", (cause.value,), self._shards.causes[cause]
        for shard in self.shards():
            for group in shard.watched():
                yield "nebula_group_members", (group.name,), len(group.members)

    def problems(self) -> Iterator[HealthProblem]:
        """Warn long before this node refuses new groups."""
        if (nbytes := self._shards.nbytes) > (limit := self._shards.bytes_for_new_groups) // 2:
            me, idle = self._cluster.me.node, sum(len(shard.idle.names) for shard in self.shards())
            text = (
                f"The groups on {me} use {format_size(nbytes)} of memory, and {idle:,} of them are idle. "
                f"Above {format_size(limit)}, it refuses new groups."
            )
            yield health_problem(ProblemKind.GROUP_MEMORY, me, text, FREE_GROUP_MEMORY)


def count_local_shards(cluster: ClusterView) -> int:
    """The number of partitions of the offsets topic that have a replica on this node."""
    topic = cluster.topic(TOPIC)
    return sum(cluster.me.node in each.hosts for each in topic.partitions) if topic is not None else 0


DEFAULT_MAX_BYTES = MemoryLimits().groups
CONSUMER_DEFAULTS, STREAMS_DEFAULTS = ConsumerGroupSettings(), StreamsGroupSettings()


class GroupShards(Shards[GroupShard]):
    """All consumer groups that this node coordinates, and what they share:
    a clock, IDs, limits and a history of rebalances."""

    log = Logger()

    def __init__(
        self,
        settings: GroupSettings,
        clock: DatedClock,
        new_id: Callable[[], str],
        on_rebalance: Callable[[Rebalance], None] = lambda _rebalance: None,
        topics: GroupTopics | None = None,
        consumer_settings: ConsumerGroupSettings = CONSUMER_DEFAULTS,
        states: ShareStates | None = None,
        streams_settings: StreamsGroupSettings = STREAMS_DEFAULTS,
        max_bytes: int = DEFAULT_MAX_BYTES,
        count_replicas: Callable[[], int] = lambda: 0,
    ) -> None:
        """`on_rebalance` is called with every rebalance when it begins and when it ends.
        Groups with server-side assignment need `topics`, and share groups need `states`.
        `count_replicas` returns the number of shards of which this node has a replica."""
        super().__init__(lambda index, replica: GroupShard(self, index, replica), clock)
        self.settings, self.consumer_settings, self.streams_settings = settings, consumer_settings, streams_settings
        self.topics = topics or GroupTopics()
        self.rebalances = RebalanceLog(self._rebalanced)
        self._on_rebalance = on_rebalance
        self.causes: Counter[Cause] = Counter()
        """The number of rebalances by cause since this node started."""
        self.wall_ms, self.doubt_ms, self.new_id = clock.wall_ms, clock.doubt_ms, new_id
        self._alarms: list[tuple[float, int, AnyGroup]] = []
        """A heap with an entry for each change of a group's `wake_at`. An outdated entry does nothing."""
        self._serial = 0
        self._ticking = SlicedQueue(clock)
        self.resumed_heartbeats = SlicedQueue(clock)
        self.sweeps = Sweeps(settings.sweep_s, self.now())
        self.states = states
        self.max_bytes, self._count_replicas = max_bytes, count_replicas

    @property
    def bytes_for_new_groups(self) -> int:
        """The memory use up to which groups are created. The rest of `max_bytes` is for the shards that other nodes
        lead, because this node must load them if those fail."""
        led = max(1, len(self._shards))
        return self.max_bytes * led // max(led, self._count_replicas())

    @property
    def nbytes(self) -> int:
        """Approximate memory use of the groups of all shards, in bytes."""
        return sum(shard.nbytes for shard in self._shards.values())

    def members_bytes(self) -> Counter[str]:
        """The memory use of members, by client address."""
        by_host: Counter[str] = Counter()
        for shard in self._shards.values():
            by_host.update(shard.members_bytes)
        return by_host

    def alarm(self, group: AnyGroup, at: float) -> None:
        """Tick `group` at a time."""
        self._serial += 1
        heapq.heappush(self._alarms, (at, self._serial, group))

    def tick(self) -> None:
        """Run the timers of the groups that are due."""
        super().tick()
        if self._alarms and not self._ticking:
            self._ticking.visit(self._take_due(), lambda group: group.tick(self.now()))
        self.sweeps.tick(self.now(), self.all)

    def _take_due(self) -> Iterator[AnyGroup]:
        while self._alarms and self._alarms[0][0] <= self.now():
            yield heapq.heappop(self._alarms)[2]

    def _rebalanced(self, row: Rebalance) -> None:
        if row.over is None:
            self.causes[row.cause] += 1
            self.log.info(
                "group {group}: rebalancing after generation {generation} with {members} members: {cause}",
                group=row.group,
                generation=row.generation,
                members=row.members,
                cause=row.text,
            )
        else:
            self.log.info(
                "group {group}: rebalanced in {seconds:.1f} s, {members} members",
                group=row.group,
                seconds=row.over - row.began,
                members=row.ended_with,
            )
        self._on_rebalance(row)


def deferred_reply[T](request: Callable[[GroupReply[T]], None]) -> Deferred[T]:
    """Wrap a group's callback-based request in a Deferred.

    :raises GroupError: (as failure) it is refused, immediately or later.
    """
    done: Deferred[T] = Deferred()
    try:
        request(lambda outcome: done.errback(outcome) if isinstance(outcome, GroupError) else done.callback(outcome))
    except GroupError as refused:
        done.errback(refused)
    return done
