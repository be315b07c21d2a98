"""The consumer protocol of groups (KIP-848): the coordinator decides who reads which partitions.

`nebula.cluster.groups.assigned` explains how such groups live.
Here are this kind's members, state machine, assignments and records.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, ClassVar, NamedTuple, Protocol

from nebula.assignors import SERVER_ASSIGNORS, AssignedPartitions, TopicSubscription
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.assigned.group import AssignedGroupHost, AssignedGroupSettings
from nebula.cluster.groups.assigned.member import (
    JOIN_EPOCH,
    STATIC_LEAVE_EPOCH,
    AssignedMember,
    AssignedRoster,
    ConsumedTopic,
    MemberHeartbeat,
    ReconciliationState,
    check_names,
)
from nebula.cluster.groups.assigned.records import RecordFormats, RecordKinds, RecordName
from nebula.cluster.groups.classic.member import CONSUMER
from nebula.cluster.groups.group_error import GroupError
from nebula.model import TopicPartition
from nebula.wire import errors


class TopicIdPartition(NamedTuple):
    """A partition by its topic's id. A later topic of the same name has another one."""

    topic_id: bytes
    partition: int


class ClassicPart(NamedTuple):
    """The JoinGroup data of a classic-protocol member in a group that uses the consumer protocol."""

    session_ms: int
    protocols: tuple[tuple[str, bytes], ...]
    """(name, metadata) of each assignor that it knows. They count when the group becomes a classic one."""


@dataclass(slots=True, eq=False)
class ConsumerMember(AssignedMember[TopicIdPartition]):
    """The coordinator's state for one member of a consumer-protocol group."""

    topics: frozenset[str] = frozenset()
    """The topics that it subscribes to by name."""
    pattern: str = ""
    """The regular expression for the names of more topics; empty if there is none."""
    assignor: str | None = None
    classic: ClassicPart | None = None
    """The state of a member that uses the classic protocol; None for the consumer protocol."""

    @property
    def subscription_fields(self) -> tuple[object, ...]:
        """The member's subscription and assignment preferences."""
        return self.topics, self.pattern, self.assignor, self.classic

    @property
    def speaks_classic(self) -> bool:
        return self.classic is not None

    @property
    def subscription_nbytes(self) -> int:
        metadata = sum(len(data) for _name, data in self.classic.protocols) if self.classic is not None else 0
        return len(self.pattern) + 60 * len(self.topics) + sum(map(len, self.topics)) + metadata


def by_topic(partitions: Iterable[TopicIdPartition]) -> dict[bytes, list[int]]:
    """Partitions by the ids of their topics, in order."""
    found: dict[bytes, list[int]] = {}
    for topic_id, number in sorted(partitions):
        found.setdefault(topic_id, []).append(number)
    return found


@dataclass(slots=True, kw_only=True)
class ConsumerHeartbeat(MemberHeartbeat[ConsumerMember, TopicIdPartition]):
    """A ConsumerGroupHeartbeat request. Fields that are None have not changed."""

    topics: frozenset[str] | None = None
    pattern: str | None = None
    """Empty: the member has none any more."""
    assignor: str | None = None
    classic: ClassicPart | None = None
    """Set where a JoinGroup stands for a heartbeat."""

    @property
    def full(self) -> bool:
        subscribes = self.topics is not None or self.pattern is not None
        return self.epoch == JOIN_EPOCH or (self.rebalance_ms >= 0 and subscribes and self.owned is not None)

    @property
    def nbytes(self) -> int:
        return len(self.pattern or "") + sum(map(len, self.topics or ()))

    def _apply_subscription(self, member: ConsumerMember) -> None:
        member.classic = self.classic
        member.topics = self.topics if self.topics is not None else member.topics
        member.pattern = self.pattern if self.pattern is not None else member.pattern
        member.assignor = self.assignor if self.assignor is not None else member.assignor


def check_heartbeat(request: ConsumerHeartbeat, assignors: Iterable[str]) -> None:
    """Validate a heartbeat as far as possible without the group. :raises GroupError: the request is invalid."""
    check_names(request)
    if request.epoch == JOIN_EPOCH:
        _check_join(request)
    known = tuple(assignors)
    if request.assignor is not None and request.assignor not in known:
        text = f"ServerAssignor {request.assignor} is not supported. Supported assignors: {', '.join(known)}."
        raise GroupError(errors.UNSUPPORTED_ASSIGNOR, text)


def _check_join(request: ConsumerHeartbeat) -> None:
    if request.rebalance_ms < 0:
        raise GroupError(errors.INVALID_REQUEST, "RebalanceTimeoutMs must be provided in first request.")
    if request.owned is None or request.owned:
        raise GroupError(errors.INVALID_REQUEST, "TopicPartitions must be empty when (re-)joining.")
    if request.topics is None and request.pattern is None:
        text = "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."
        raise GroupError(errors.INVALID_REQUEST, text)


class RecordKind(IntEnum):
    """The records of a group of the consumer protocol, in the formats of Kafka 4.3."""

    GROUP = 3
    MEMBER = 5
    TARGET = 6
    MEMBER_TARGET = 7
    CURRENT = 8
    PATTERN = 16
    """The topics that a regular expression was found to match."""


KINDS = RecordKinds(
    RecordKind.GROUP, RecordKind.MEMBER, RecordKind.TARGET, RecordKind.MEMBER_TARGET, RecordKind.CURRENT
)
CONSUMER_RECORDS = RecordFormats(
    """
response 3 ConsumerGroupValue 0
  epoch int32
  metadata_hash int64 0+ tag 0 0+
response 5 ConsumerMemberValue 0
  instance_id string null 0+
  rack string null 0+
  client_id string
  client_host string
  topics string[]
  pattern string null 0+
  rebalance_ms int32 = -1
  assignor string null 0+
  classic {} null 0+ tag 0 0+
    session_ms int32
    protocols []
      name string
      metadata bytes
response 6 ConsumerTargetValue 0
  epoch int32
  computed_ms int64 0+ tag 0 0+
response 7 ConsumerMemberTargetValue 0
  assigned []
    topic_id uuid
    partitions int32[]
response 8 ConsumerCurrentValue 0
  epoch int32
  previous_epoch int32
  state int8
  assigned []
    topic_id uuid
    partitions int32[]
    epochs int32[] tag 0 0+
  revoking []
    topic_id uuid
    partitions int32[]
    epochs int32[] tag 0 0+
response 16 ConsumerPatternValue 0
  topics string[]
  version int64
  resolved_ms int64
""",
    (*KINDS.of_member, RecordKind.PATTERN),
)


class ConsumerGroup(AssignedGroup[ConsumerHeartbeat, ConsumerMember, TopicIdPartition]):
    protocol_type = CONSUMER
    records, kinds = CONSUMER_RECORDS, KINDS

    def __init__(self, name: str, settings: ConsumerGroupSettings, host: ConsumerGroupHost) -> None:
        super().__init__(name, host, ConsumerRoster())
        self.epoch_at_last_leave = 0
        """The group's epoch just before a member of the consumer protocol last left."""
        self._settings = settings
        self._host = host
        self.patterns: dict[str, frozenset[str]] = {}
        """Regular expression -> the topics that it matches, as far as members may see them."""
        self._topics: frozenset[str] = frozenset()
        """The list that a member has named last."""
        self._named: tuple[object, dict[bytes, str]] = None, {}
        """A cache of topic names by ID, with the topics and epoch for which it was built."""

    @property
    def settings(self) -> ConsumerGroupSettings:
        return self._host.configured(self.name, self._settings)

    @property
    def assignor(self) -> str:
        """The assignor of its next assignment."""
        return preferred(member.assignor for member in self.roster)

    def ends_at(self, member: ConsumerMember) -> float:
        session_s = member.classic.session_ms / 1000 if member.classic is not None else self.settings.session_s
        return min(member.heard_at + session_s, member.revoke_until)

    def reads(self, member: ConsumerMember) -> dict[str, list[int]]:
        version = self._host.topics_version(), self.epoch
        if self._named[0] != version:
            found = {name: self._host.topic(name) for name in self.subscribed()}
            self._named = version, {topic.topic_id: name for name, topic in found.items() if topic is not None}
        names, wanted = self._named[1], (member.topics, self.patterns.get(member.pattern, ()))
        rows = ((names.get(topic_id, ""), numbers) for topic_id, numbers in by_topic(member.assigned).items())
        return {name: numbers for name, numbers in sorted(rows) if any(name in some for some in wanted)}

    def partition_of(self, topic: str, number: int) -> TopicIdPartition | None:
        found = self._host.topic(topic)
        return TopicIdPartition(found.topic_id, number) if found is not None else None

    def identified(self, partitions: Iterable[TopicPartition]) -> frozenset[TopicIdPartition]:
        """Convert partitions to use topic IDs, omitting topics that do not exist."""
        found = ((self._host.topic(tp.topic), tp.partition) for tp in partitions)
        return frozenset(TopicIdPartition(topic.topic_id, number) for topic, number in found if topic is not None)

    def subscription(self, member: ConsumerMember) -> frozenset[str]:
        """The topics that a member wants to read, by name and by pattern."""
        found = self.patterns.get(member.pattern, frozenset())
        return member.topics | found if member.topics and found else member.topics or found

    def subscribed(self) -> frozenset[str]:
        return frozenset().union(*{member.topics for member in self.roster}, *self.patterns.values())

    # ── members ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _check(self, request: ConsumerHeartbeat) -> None:
        check_heartbeat(request, SERVER_ASSIGNORS)

    def _new_member(self, member_id: str) -> ConsumerMember:
        return ConsumerMember(member_id)

    def _replaceable(self, static: ConsumerMember, request: ConsumerHeartbeat) -> bool:
        return (
            static.epoch == STATIC_LEAVE_EPOCH or static.classic is not None or request.classic is not None
        )  # these just take over

    def _update(self, member: ConsumerMember, request: ConsumerHeartbeat) -> bool:
        """A new epoch is due only if the member wants to read something else, or changes the group's assignor."""
        topics, found, assignor = member.topics, self.patterns.get(member.pattern, frozenset()), member.assignor
        if not super()._update(member, request):
            return False
        self._share_topics(member)
        if topics | found != self.subscription(member):
            self._changed = True
            if topics or found or self._may_have_own_topics(member):
                self._seen_version = -1
            self._drop_unsubscribed(member)
        if assignor != member.assignor and not self._changed:
            before = preferred(assignor if each is member else each.assignor for each in self.roster)
            self._changed = before != self.assignor
        self._drop_patterns()
        return True

    def _may_have_own_topics(self, member: ConsumerMember) -> bool:
        other = next((each for each in reversed(self.roster.members.values()) if each is not member), None)
        return other is None or (other.topics, other.pattern) != (member.topics, member.pattern)

    def _share_topics(self, member: ConsumerMember) -> None:
        """Members with the same list share one set: then it is united and assigned once, however many they are."""
        member.topics = self._topics = self._topics if self._topics == member.topics else member.topics

    def restore_member(self, member_id: str, fields: Mapping[str, Any], now: float) -> None:
        super().restore_member(member_id, fields, now)
        if "topics" in fields:
            self._share_topics(self.members[member_id])

    def _drop_unsubscribed(self, member: ConsumerMember) -> None:
        """Remove unsubscribed topics from the member's target assignment,
        without waiting for the next one to be computed."""
        target = self.target_assignment.get(member.member_id)
        if target:
            found = map(self._host.topic, self.subscription(member))
            known = {topic.topic_id for topic in found if topic is not None}
            self._set_target(member.member_id, MemberTarget(tp for tp in target if tp.topic_id in known))

    def remove(self, member: ConsumerMember) -> None:
        if member.classic is None:
            # An earlier change may still await its epoch.
            self.epoch_at_last_leave = self._next_epoch() if self._changed else self.epoch
        super().remove(member)
        self._drop_patterns()

    @property
    def only_classic(self) -> bool:
        """Whether the group has members, and all use the classic protocol."""
        return bool(self.live) and all(member.classic is not None for member in self.roster)

    def downgrade_if_due(self, now: float) -> None:
        """Become a classic group now, and not at the next tick,
        if the last member of the consumer protocol has left."""
        if self.wake_at == 0 and self.only_classic:
            self.tick(now)

    def _keeps_its_protocol(self) -> bool:
        if self.only_classic:
            self._host.downgrade(self)
            return False
        return True

    def begin(self, members: Iterable[ConsumerMember], epoch: int) -> None:
        """Start with the members of a group that used another protocol until now. They keep their partitions."""
        self.epoch = self.assignment_epoch = epoch
        self._mark_group_unsaved()
        self._journal.note(RecordName(KINDS.target))
        for member in members:
            self.roster.add(member)
            self._account_memory(member.nbytes, member.client_host)
            self._mark_unsaved(member.member_id, *KINDS.of_member)
            self._set_target(member.member_id, MemberTarget(member.assigned))
        self._wake_by(0.0)

    # ── assignments ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _assignment_task(self) -> PartitionAssignment:
        found = {name: self._host.topic(name) for name in self.subscribed()}
        by_subscription = {(member.topics, member.pattern): member for member in self.roster}
        wanted = {key: self.subscription(member) for key, member in by_subscription.items()}
        members = {
            each.member_id: (
                each.instance_id,
                wanted[each.topics, each.pattern],
                self.target_assignment.get(each.member_id, MemberTarget()),
            )
            for each in self.roster
        }
        topics = {name: topic for name, topic in found.items() if topic is not None}
        return PartitionAssignment(self.epoch, self.assignor, topics, members)

    def resolved(self, pattern: str, topics: frozenset[str], now: float) -> None:
        """Record the topics that a member's regular expression matches now."""
        if self.patterns.get(pattern) == topics or all(member.pattern != pattern for member in self.roster):
            return
        self.patterns[pattern] = topics
        self._mark_unsaved(pattern, RecordKind.PATTERN)
        self._changed, self._seen_version = True, -1
        self._update_epoch(now)
        self._journal.write(lambda _failed: None)

    def _drop_patterns(self) -> None:
        unused = dict(self.patterns)
        for member in self.roster:
            unused.pop(member.pattern, None)
            if not unused:
                break
        for pattern in unused:
            del self.patterns[pattern]
            self._mark_unsaved(pattern, RecordKind.PATTERN)

    # ── what the log holds ──────────────────────────────────────────────────────────────────────────────────────────

    def _names(self) -> set[RecordName]:
        return super()._names() | {RecordName(RecordKind.PATTERN, pattern) for pattern in self.patterns}

    def _body(self, name: RecordName) -> dict[str, Any] | None:
        if name.kind != RecordKind.PATTERN:
            return super()._body(name)
        topics = self.patterns.get(name.detail)
        return None if topics is None else {"topics": sorted(topics), "version": 0, "resolved_ms": self._host.wall_ms()}

    def _target_body(self, target: MemberTarget) -> dict[str, Any]:
        return {"assigned": _grouped(dict.fromkeys(target, -1))}

    def _member_body(self, member: ConsumerMember, current: bool) -> dict[str, Any]:
        if current:
            return {"assigned": _grouped(member.assigned), "revoking": _grouped(member.revoking)}
        classic = None
        if member.classic is not None:
            protocols = [{"name": name, "metadata": metadata} for name, metadata in member.classic.protocols]
            classic = {"session_ms": member.classic.session_ms, "protocols": protocols}
        return {
            "topics": sorted(member.topics),
            "pattern": member.pattern,
            "assignor": member.assignor,
            "classic": classic,
        }

    def _restore(self, name: RecordName, body: Mapping[str, Any], now: float) -> None:
        kind, detail = name
        if kind == RecordKind.PATTERN:
            self.patterns[detail] = frozenset(body["topics"])
        elif kind == RecordKind.MEMBER_TARGET:
            self.restore_target(detail, frozenset(_partitions(body["assigned"])))
        elif kind in KINDS.of_member:
            self.restore_member(
                detail, _member_fields(body) if kind == RecordKind.MEMBER else _assignment_fields(body), now
            )


# The coordinator's interface to a consumer-protocol group.


@dataclass(frozen=True, slots=True)
class ConsumerGroupSettings(AssignedGroupSettings):
    """Kafka calls these broker settings group.consumer.session.timeout.ms, .heartbeat.interval.ms, and so on."""

    CONFIGS: ClassVar[Mapping[str, tuple[str, int]]] = {
        "consumer.session.timeout.ms": ("session_s", 1000),
        "consumer.heartbeat.interval.ms": ("heartbeat_s", 1000),
        "consumer.assignment.interval.ms": ("interval_s", 1000),
    }


class ConsumerGroupHost(AssignedGroupHost, Protocol):
    """A coordinator that has classic groups, too."""

    def downgrade(self, group: ConsumerGroup) -> None:
        """All members speak the classic protocol: put a classic group into the place of this one."""


# Partitions and members as records have them.


def _grouped(partitions: Mapping[TopicIdPartition, int]) -> list[dict[str, Any]]:
    """Partitions by topic. Their epochs, if they have any, are in the same order."""
    topics: dict[bytes, dict[str, Any]] = {}
    for tp in sorted(partitions):
        row = topics.setdefault(tp.topic_id, {"topic_id": tp.topic_id, "partitions": [], "epochs": []})
        row["partitions"].append(tp.partition)
        row["epochs"].append(partitions[tp])
    return list(topics.values())


def _partitions(rows: Iterable[Mapping[str, Any]], epoch: int = -1) -> dict[TopicIdPartition, int]:
    """Partitions with their epochs; `epoch` for those that have none."""
    found = {}
    for row in rows:
        epochs = row.get("epochs") or [epoch] * len(row["partitions"])
        for number, since in zip(row["partitions"], epochs, strict=True):
            found[TopicIdPartition(bytes(row["topic_id"]), number)] = since
    return found


def _member_fields(body: Mapping[str, Any]) -> dict[str, Any]:
    """A member's fields, by its record `MEMBER`."""
    classic = body.get("classic")
    if classic is not None:
        protocols = tuple((row["name"], bytes(row["metadata"])) for row in classic["protocols"])
        classic = ClassicPart(classic["session_ms"], protocols)
    return {**body, "topics": frozenset(body["topics"]), "pattern": body["pattern"] or "", "classic": classic}


def _assignment_fields(body: Mapping[str, Any]) -> dict[str, Any]:
    """A member's fields, by its record `CURRENT`."""
    epoch = body["epoch"]
    return {
        **body,
        "state": ReconciliationState(body["state"]),
        "assigned": _partitions(body["assigned"], epoch),
        "revoking": _partitions(body["revoking"], epoch),
    }


class ConsumerRoster(AssignedRoster[ConsumerMember, TopicIdPartition]):
    """The members of a group of the consumer protocol, and the owner of each partition.

    A partition has at most one owner: the member that is assigned it, or has not revoked it yet.
    """

    def __init__(self) -> None:
        super().__init__()
        self._owners: dict[TopicIdPartition, str] = {}

    def free(self, member: ConsumerMember, tp: TopicIdPartition) -> bool:
        """Whether no other member owns this partition."""
        return self._owners.get(tp, member.member_id) == member.member_id

    def _take(self, member: ConsumerMember, partitions: Iterable[TopicIdPartition]) -> None:
        self._owners |= dict.fromkeys(partitions, member.member_id)

    def _release(self, member: ConsumerMember, partitions: Iterable[TopicIdPartition]) -> None:
        for tp in partitions:
            if self._owners.get(tp) == member.member_id:
                del self._owners[tp]


# The target assignment is computed from a copy of the group, so that this can run outside the reactor thread.

MemberTarget = frozenset[TopicIdPartition]
TargetAssignment = dict[str, MemberTarget]
"""The target assignment, by member ID."""


@dataclass(frozen=True, slots=True)
class PartitionAssignment:
    """One computation. It shares nothing with the group that can change."""

    epoch: int
    """The group epoch. If that has risen meanwhile, the result is discarded."""
    assignor: str
    topics: Mapping[str, ConsumedTopic]
    """The topics that members subscribe to, by name."""
    members: Mapping[str, tuple[str | None, frozenset[str], MemberTarget]]
    """Instance id, topics and present target of each member, by its id."""

    @property
    def size(self) -> int:
        """Members and partitions together, and a tenth of the names in different subscriptions;
        the work grows with them."""
        names = sum(map(len, {topics for _instance, topics, _target in self.members.values()}))
        return len(self.members) + sum(topic.partitions for topic in self.topics.values()) + names // 10

    def run(self) -> TargetAssignment:
        """Compute the target assignment. Members keep their partitions as far as the assignor allows."""
        names = {topic.topic_id: name for name, topic in self.topics.items()}
        subscriptions = {}
        for member_id, (instance_id, topics, target) in self.members.items():
            owned = [tp for tp in _by_name(target, names) if tp[0] in topics]
            subscriptions[member_id] = TopicSubscription(topics, owned, instance=instance_id)
        partitions = {name: topic.partitions for name, topic in self.topics.items()}
        found = SERVER_ASSIGNORS[self.assignor](partitions, subscriptions)
        return {
            member_id: frozenset(TopicIdPartition(self.topics[topic].topic_id, number) for topic, number in tps)
            for member_id, tps in found.items()
        }


def _by_name(target: MemberTarget, names: Mapping[bytes, str]) -> AssignedPartitions:
    return sorted(TopicPartition(names[tp.topic_id], tp.partition) for tp in target if tp.topic_id in names)


def preferred(choices: Iterable[str | None]) -> str:
    """The assignor that most members ask for. If none asks for one, the first that the coordinator has."""
    votes = Counter(choice for choice in choices if choice is not None)
    order = list(SERVER_ASSIGNORS)
    return min(order, key=lambda name: (-votes[name], order.index(name)))
