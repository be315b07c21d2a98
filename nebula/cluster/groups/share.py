"""Share groups (KIP-932): their members read partitions together, like a queue. The coordinator assigns the partitions.

Several members may read one partition, so none has to be revoked,
and a member reaches its target assignment in one step.

The group initializes a partition's share state before it assigns the partition; only then may the partition's leader
deliver records (`nebula.cluster.shares`). `nebula.cluster.groups.assigned` explains what this kind shares with others.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from heapq import nlargest
from typing import Any, ClassVar, NamedTuple, Protocol

from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.assigned.group import AssignedGroupHost, AssignedGroupSettings
from nebula.cluster.groups.assigned.member import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    PARTITION_BYTES,
    AssignedMember,
    AssignedRoster,
    MemberHeartbeat,
    MembershipResult,
    check_names,
    is_leaving,
)
from nebula.cluster.groups.assigned.records import RecordFormats, RecordKinds, RecordName
from nebula.cluster.groups.consumer import MemberTarget, TopicIdPartition, by_topic
from nebula.cluster.groups.group_error import GroupError, GroupReply, OnSaved
from nebula.cluster.groups.share_assignment import MAX_PAIRS, ShareAssignment
from nebula.cluster.shares.records import UNKNOWN
from nebula.cluster.shares.spans import StoredSpan
from nebula.model import Offset
from nebula.records.retries import retry_topic
from nebula.wire import errors

NOTHING: frozenset[TopicIdPartition] = frozenset()


@dataclass(slots=True, eq=False)
class ShareMember(AssignedMember[TopicIdPartition]):
    """The coordinator's state for one member of a share group."""

    topics: frozenset[str] = frozenset()
    may_read_retries: bool = True
    """Whether the member may get partitions of its group's retry topic. Each heartbeat sets it, so it is not stored."""

    @property
    def subscription_fields(self) -> tuple[object, ...]:
        """The member's subscription."""
        return (self.topics,)

    @property
    def subscription_nbytes(self) -> int:
        return 60 * len(self.topics) + sum(map(len, self.topics))


@dataclass(slots=True, kw_only=True)
class ShareHeartbeat(MemberHeartbeat[ShareMember, TopicIdPartition]):
    """A ShareGroupHeartbeat request. Fields that are None have not changed."""

    topics: frozenset[str] | None = None
    from_start: bool = False
    """The group reads topics that are new to it from their start."""
    may_read_retries: bool = True
    owned: frozenset[TopicIdPartition] | None = NOTHING
    """Always empty, because no member waits for another's partitions."""

    @property
    def full(self) -> bool:
        return self.epoch == JOIN_EPOCH or self.topics is not None

    @property
    def nbytes(self) -> int:
        return sum(map(len, self.topics or ()))

    def _apply_subscription(self, member: ShareMember) -> None:
        member.topics = self.topics if self.topics is not None else member.topics
        member.may_read_retries = self.may_read_retries


def check_share_heartbeat(request: ShareHeartbeat) -> None:
    """Validate a heartbeat as far as possible without the group. :raises GroupError: the request is invalid."""
    check_names(request)
    if request.epoch < LEAVE_EPOCH:
        raise GroupError(errors.INVALID_REQUEST, f"MemberEpoch is {request.epoch}; it must be -1 or more.")
    if request.epoch == JOIN_EPOCH and not request.topics:
        raise GroupError(errors.INVALID_REQUEST, "SubscribedTopicNames must be set in first request.")


# The records of a share group, in the formats of Kafka 4.3.


class ShareRecordKind(IntEnum):
    MEMBER = 10
    GROUP = 11
    TARGET = 12
    MEMBER_TARGET = 13
    CURRENT = 14
    STATE_METADATA = 15
    """The partitions whose share state is initialized."""


KINDS = RecordKinds(
    ShareRecordKind.GROUP, ShareRecordKind.MEMBER, ShareRecordKind.TARGET, ShareRecordKind.MEMBER_TARGET,
    ShareRecordKind.CURRENT,
)  # fmt: skip
SHARE_RECORDS = RecordFormats(
    """
response 10 ShareMemberValue 0
  rack string null 0+
  client_id string
  client_host string
  topics string[]
response 11 ShareGroupValue 0
  epoch int32
  metadata_hash int64
response 12 ShareTargetValue 0
  epoch int32
  computed_ms int64 0+ tag 0 0+
response 13 ShareMemberTargetValue 0
  assigned []
    topic_id uuid
    partitions int32[]
response 14 ShareCurrentValue 0
  epoch int32
  previous_epoch int32
  state int8
  assigned []
    topic_id uuid
    partitions int32[]
response 15 ShareStateMetadataValue 0
  initializing []
    topic_id uuid
    name string
    partitions int32[]
  initialized []
    topic_id uuid
    name string
    partitions int32[]
  deleting []
    topic_id uuid
    name string
""",
    KINDS.of_member,
)


def _grouped(partitions: Iterable[TopicIdPartition]) -> list[dict[str, Any]]:
    return [{"topic_id": topic_id, "partitions": numbers} for topic_id, numbers in by_topic(partitions).items()]


def _partitions(rows: Iterable[Mapping[str, Any]]) -> list[TopicIdPartition]:
    return [TopicIdPartition(bytes(row["topic_id"]), number) for row in rows for number in row["partitions"]]


SIMPLE = "simple"
"""The only assignor."""


@dataclass(frozen=True, slots=True)
class ShareGroupSettings(AssignedGroupSettings):
    """Kafka calls these broker settings group.share.session.timeout.ms, .heartbeat.interval.ms, and so on."""

    CONFIGS: ClassVar[Mapping[str, tuple[str, int]]] = {
        "share.session.timeout.ms": ("session_s", 1000),
        "share.heartbeat.interval.ms": ("heartbeat_s", 1000),
        "share.assignment.interval.ms": ("interval_s", 1000),
    }
    interval_s: float = 0.0
    """No delay between assignments: nothing is revoked, so a member need not wait for others that join
    at the same time."""
    max_size: int = 200


class InitializedTopic(NamedTuple):
    """A topic, and those of its partitions whose share state is initialized."""

    name: str
    partitions: frozenset[int]


class NewState(NamedTuple):
    """A partition whose share state is to be initialized."""

    topic: str
    tp: TopicIdPartition
    start: Offset
    spans: Sequence[StoredSpan] = ()
    """The state of the records after `start`, if the group is restored."""


class WaitingHeartbeat(NamedTuple):
    request: ShareHeartbeat
    reply: GroupReply[MembershipResult[TopicIdPartition]]


class ShareGroupHost(AssignedGroupHost, Protocol):
    """The further coordinator services that a share group needs."""

    def initialize_states(
        self, group: ShareGroup, rows: Sequence[NewState], then: Callable[[Sequence[int]], None]
    ) -> None:
        """Initialize the share state of partitions. Call `then` with an error code for each, or 0."""

    def visit[T](self, items: Iterable[T], call: Callable[[T], object]) -> None:
        """Make a call for each item in order, now or in later time slices."""


class ShareRoster(AssignedRoster[ShareMember, TopicIdPartition]):
    """The members of a share group. Any number of them may have the same partition."""

    def free(self, member: ShareMember, tp: TopicIdPartition) -> bool:
        return True

    def _take(self, member: ShareMember, partitions: Iterable[TopicIdPartition]) -> None:
        """Do nothing: partitions have no exclusive owner."""

    def _release(self, member: ShareMember, partitions: Iterable[TopicIdPartition]) -> None:
        """Do nothing: no member waits for these partitions."""


class ShareGroup(AssignedGroup[ShareHeartbeat, ShareMember, TopicIdPartition]):
    protocol_type, commits = "share", False
    records, kinds = SHARE_RECORDS, KINDS

    def __init__(self, name: str, settings: ShareGroupSettings, host: ShareGroupHost) -> None:
        super().__init__(name, host, ShareRoster())
        self._settings = settings
        self._host = host
        self.initialized: dict[bytes, InitializedTopic] = {}
        """The partitions that have a state for this group, by the ids of their topics."""
        self._initializing: set[TopicIdPartition] = set()
        """The partitions whose share state is being initialized."""
        self._starts: dict[TopicIdPartition, Offset] = {}
        """The start offsets from `initialize_at_offsets` that are not stored yet."""
        self._complete_at = -1
        """The version of the topics for which all subscribed partitions are initialized, or are about to be."""
        self._waiting: deque[WaitingHeartbeat] = deque()
        """Joining members, which get their assignment once the group has initialized its partitions."""
        self._busiest: frozenset[TopicIdPartition] = NOTHING
        """The partitions of a large group that all members read. The next coordinator measures them again."""

    @property
    def settings(self) -> ShareGroupSettings:
        return self._host.configured(self.name, self._settings)

    @property
    def state(self) -> str:
        found = super().state
        return found if found in ("Dead", "Empty") else "Stable"

    @property
    def is_deletable(self) -> bool:
        """Whether the group has no members and no partitions, so that it may be deleted."""
        return super().is_deletable and not self.initialized

    @property
    def is_inactive(self) -> bool:
        """Whether the group has no members, and none about to join."""
        return super().is_inactive and not self._initializing and not self._waiting

    @property
    def is_large(self) -> bool:
        """Whether the members may be too many for each to read all partitions."""
        return len(self.roster) * len(self.partitions) > MAX_PAIRS

    def subscribed(self) -> frozenset[str]:
        return frozenset().union(*{member.topics for member in self.roster})

    def reads(self, member: ShareMember) -> dict[str, list[int]]:
        found: dict[str, list[int]] = {}
        for topic_id, number in sorted(member.assigned):
            if topic_id in self.initialized:
                found.setdefault(self.initialized[topic_id].name, []).append(number)
        return found

    def partition_of(self, topic: str, number: int) -> TopicIdPartition | None:
        """Return None: share groups commit no offsets."""
        return None

    # ── members ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def heartbeat(
        self, request: ShareHeartbeat, now: float, reply: GroupReply[MembershipResult[TopicIdPartition]]
    ) -> None:
        """Handle a heartbeat. A member that subscribes to topics new to the group waits until their share
        state is initialized."""
        if not self._refusal and not is_leaving(request):
            topics, version = request.topics or frozenset(), self._host.topics_version()
            if version != self._complete_at:
                topics, self._complete_at = topics | self.subscribed(), version
            self._initialize(self._uninitialized_partitions(sorted(topics), request.from_start))
        if request.topics is not None and self._initializing:
            self._waiting.append(WaitingHeartbeat(request, reply))
        else:
            super().heartbeat(request, now, reply)

    def _check(self, request: ShareHeartbeat) -> None:
        check_share_heartbeat(request)

    def _new_member(self, member_id: str) -> ShareMember:
        return ShareMember(member_id)

    def _update(self, member: ShareMember, request: ShareHeartbeat) -> bool:
        before = member.topics, member.may_read_retries
        changed = super()._update(member, request)
        if before != (member.topics, member.may_read_retries):
            self._changed, self._seen_version = True, -1
        return changed

    def _assignment_task(self) -> ShareAssignment:
        topics = {
            topic.name: [TopicIdPartition(topic_id, number) for number in sorted(topic.partitions)]
            for topic_id, topic in self.initialized.items()
            if (current := self._host.topic(topic.name)) is not None and current.topic_id == topic_id
        }
        own = {retry_topic(self.name)}
        members = {each.member_id: each.topics if each.may_read_retries else each.topics - own for each in self.roster}
        self._divide_retries(topics, members)
        return ShareAssignment(self.epoch, topics, members, self._busiest)

    def note_backlogs(self, backlogs: Mapping[TopicIdPartition, int]) -> None:
        """Let all members of a large group read the partitions in which most jobs wait, so that none is idle.

        Such a partition keeps its readers until its place is needed for a backlog of more than twice its size.
        """
        weights = {tp: 2 * backlogs.get(tp, 0) for tp in sorted(self._busiest)}
        weights |= {tp: jobs for tp, jobs in backlogs.items() if tp not in weights}
        busiest = frozenset(nlargest(MAX_PAIRS // len(self.roster), weights, weights.__getitem__))
        if busiest != self._busiest:
            self._busiest, self._changed = busiest, True
            self._wake_by(0.0)

    def _divide_retries(self, topics: dict[str, list[TopicIdPartition]], members: dict[str, frozenset[str]]) -> None:
        """Treat each partition of the retry topic as a topic of its own, for the workers that can run its jobs.
        A partition without such a worker stays with all, because older retries and resent jobs can be anywhere."""
        name = retry_topic(self.name)
        if name not in topics or (topic := self._host.topic(name)) is None or topic.retries is None:
            return
        owner, parts = topic.retries, {tp.partition: f"{name}/{tp.partition}" for tp in topics[name]}
        wanted = {
            each: each.union(parts[at] for job in each if (at := owner.partition_for(job, topic.partitions)) in parts)
            for each in {*members.values()}
            if name in each and topic.partitions > 1
        }
        members.update({member: wanted[each] for member, each in members.items() if each in wanted})
        taken = frozenset().union(*wanted.values())
        for tp in topics.pop(name):
            topics.setdefault(parts[tp.partition] if parts[tp.partition] in taken else name, []).append(tp)

    # ── partitions ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _uninitialized_partitions(self, topics: Iterable[str], from_start: bool) -> list[NewState]:
        """The partitions without share state yet. Those that were added to a known topic are read from their start."""
        found = []
        for name in topics:
            topic = self._host.topic(name)
            if topic is None:
                continue
            initialized = self.initialized.get(topic.topic_id)
            if initialized is not None and len(initialized.partitions) == topic.partitions:
                continue
            partitions = (TopicIdPartition(topic.topic_id, number) for number in range(topic.partitions))
            owner = topic.retries if topic.retries is not None and topic.retries.group == self.name else None
            start = 0 if initialized is not None or from_start else UNKNOWN
            found += [
                NewState(name, tp, self._starts.get(tp, start if owner is None else owner.start_of(tp.partition)))
                for tp in partitions
                if tp not in self._initializing and (initialized is None or tp.partition not in initialized.partitions)
            ]
        return found

    def initialize_at_offsets(self) -> None:
        """Turn the offsets that the group has inherited into its start offsets."""
        rows = [
            NewState(name, TopicIdPartition(row.topic_id, number), row.offset)
            for (name, number), row in self.offsets.items()
            if (topic := self._host.topic(name)) is not None and topic.topic_id == row.topic_id
        ]
        self.offsets.drop(list(self.offsets))
        self._starts = {row.tp: row.start for row in rows}
        self._initialize(rows)

    def _initialize(self, rows: Sequence[NewState]) -> None:
        if not rows:
            return
        partitions = {row.tp for row in rows}
        self._initializing |= partitions

        def done(codes: Sequence[int]) -> None:
            self._initializing -= partitions
            self._complete_at = -1  # some may have failed, or a waiting member's topics have changed
            self.mark_initialized([row for row, code in zip(rows, codes, strict=True) if not code])
            self._host.visit(self._take_waiting(), self._resume)

        self._host.initialize_states(self, rows, done)

    def _take_waiting(self) -> Iterator[WaitingHeartbeat]:
        while self._waiting and not self._initializing:
            yield self._waiting.popleft()

    def _resume(self, waiting: WaitingHeartbeat) -> None:
        try:
            super().heartbeat(waiting.request, self._host.now(), waiting.reply)
        except GroupError as refused:
            waiting.reply(refused)

    def mark_initialized(self, rows: Iterable[NewState]) -> None:
        """Record that these partitions have share state now, so that members may read them."""
        numbers: dict[tuple[str, bytes], list[int]] = {}
        for name, (topic_id, number), _start, _spans in rows:
            numbers.setdefault((name, topic_id), []).append(number)
            self._starts.pop(TopicIdPartition(topic_id, number), None)
        for (name, topic_id), added in numbers.items():
            before = self.initialized.get(topic_id, InitializedTopic(name, frozenset()))
            self.initialized[topic_id] = after = before._replace(partitions=before.partitions.union(added))
            self._account_memory(PARTITION_BYTES * (len(after.partitions) - len(before.partitions)))
            self._note_initialized(changes_targets=True)

    @cached_property
    def partitions(self) -> frozenset[tuple[str, int]]:
        return frozenset((topic.name, number) for topic in self.initialized.values() for number in topic.partitions)

    def initialized_partitions(self) -> list[TopicIdPartition]:
        """All partitions that have a state for this group."""
        return [
            TopicIdPartition(topic_id, number)
            for topic_id, row in self.initialized.items()
            for number in row.partitions
        ]

    def end_topics(self, topic_ids: Iterable[bytes]) -> None:
        """Forget these topics. If a member subscribes to one again, its share state is initialized afresh."""
        for topic_id in topic_ids:
            removed = self.initialized.pop(topic_id, None)
            if removed is not None:
                self._complete_at = -1
                self._account_memory(-PARTITION_BYTES * len(removed.partitions))
                self._note_initialized(
                    any(tp.topic_id == topic_id for target in self.target_assignment.values() for tp in target)
                )

    def _note_initialized(self, changes_targets: bool) -> None:
        vars(self).pop("partitions", None)
        # An assignment that is still to be computed will include the change.
        self._changed |= self._computing or (changes_targets and self.epoch == self.assignment_epoch)
        self._journal.note(RecordName(ShareRecordKind.STATE_METADATA))

    def save(self, then: OnSaved) -> None:
        """Begin a new epoch if anything has changed. `then` is called when all of it is committed."""
        self._update_epoch(self._host.now())
        self.when_saved(then)

    # ── stored records ──────────────────────────────────────────────────────────────────────────────────────────────

    def _names(self) -> set[RecordName]:
        return super()._names() | {RecordName(ShareRecordKind.STATE_METADATA)}

    def _body(self, name: RecordName) -> dict[str, Any] | None:
        if name.kind != ShareRecordKind.STATE_METADATA:
            return super()._body(name)
        initialized = [
            {"topic_id": topic_id, "name": topic.name, "partitions": sorted(topic.partitions)}
            for topic_id, topic in sorted(self.initialized.items())
        ]
        return {"initializing": [], "initialized": initialized, "deleting": []} if initialized else None

    def _target_body(self, target: MemberTarget) -> dict[str, Any]:
        return {"assigned": _grouped(target)}

    def _member_body(self, member: ShareMember, current: bool) -> dict[str, Any]:
        return {"assigned": _grouped(member.assigned)} if current else {"topics": sorted(member.topics)}

    def _restore(self, name: RecordName, body: Mapping[str, Any], now: float) -> None:
        kind, detail = name
        if kind == ShareRecordKind.STATE_METADATA:
            for row in body["initialized"]:
                topic = self.initialized[bytes(row["topic_id"])] = InitializedTopic(
                    row["name"], frozenset(row["partitions"])
                )
                self._account_memory(PARTITION_BYTES * len(topic.partitions))
            vars(self).pop("partitions", None)
        elif kind == ShareRecordKind.MEMBER_TARGET:
            self.restore_target(detail, frozenset(_partitions(body["assigned"])))
        elif kind == ShareRecordKind.MEMBER:
            self.restore_member(detail, {**body, "topics": frozenset(body["topics"])}, now)
        elif kind == ShareRecordKind.CURRENT:
            assigned = dict.fromkeys(_partitions(body["assigned"]), body["epoch"])
            reached = {"epoch": body["epoch"], "previous_epoch": body["previous_epoch"], "assigned": assigned}
            self.restore_member(detail, reached, now)
