"""The state machine of groups with server-side assignment. The package's docstring explains it."""

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Protocol

from nebula.cluster.groups.assigned.member import (
    JOIN_EPOCH,
    NEVER,
    PARTITION_BYTES,
    STATIC_LEAVE_EPOCH,
    AssignedMember,
    AssignedRoster,
    ConsumedTopic,
    MemberHeartbeat,
    MembershipResult,
    ReconciliationState,
    check_names,
    hash_topics,
    is_leaving,
)
from nebula.cluster.groups.assigned.records import Journal, JournalRow, RecordFormats, RecordKinds, RecordName
from nebula.cluster.groups.group_error import GroupError, GroupReply, OnSaved
from nebula.cluster.groups.offsets import OffsetsOwner
from nebula.cluster.wrapping import MAX_COUNTER
from nebula.model import DecodeError
from nebula.wire import errors

FIRST_EPOCH = 1
"""The epoch of a new group. Its first member has an empty target until an assignment is computed."""
COMMON_MEMBER_FIELDS = (
    "instance_id",
    "rack",
    "client_id",
    "client_host",
    "rebalance_ms",
    "epoch",
    "previous_epoch",
    "state",
)
"""The fields of a member that every kind of group stores without conversion."""


class AssignedGroup[AnyHeartbeat: MemberHeartbeat[Any, Any], AnyMember: AssignedMember[Any], AnyUnit: tuple[Any, ...]](
    OffsetsOwner
):
    """The base of consumer groups, share groups and streams groups."""

    protocol_type: ClassVar[str]
    """The protocol type reported to clients."""
    records: ClassVar[RecordFormats]
    kinds: ClassVar[RecordKinds]

    def __init__(self, name: str, host: AssignedGroupHost, roster: AssignedRoster[AnyMember, AnyUnit]) -> None:
        super().__init__(name, partial(host.account_memory, self))
        self._coordinator = host
        self.epoch = FIRST_EPOCH
        self.assignment_epoch = FIRST_EPOCH
        self.target_assignment: dict[str, frozenset[AnyUnit]] = {}
        self.roster = roster
        self.topics_hash = 0
        """The hash of the members' topics in the current group epoch."""
        self.wake_at = NEVER
        """`tick` has nothing to do before this time. It may be too early, never too late."""
        self._changed = False
        """Whether the group needs a new epoch."""
        self._seen_version = -1
        """The version of the topics from which `topics_hash` was computed; -1 if it must be recomputed."""
        self._computing = False
        self._assign_at = 0.0
        """When the next assignment may be computed."""
        self._refusal = 0
        """The error code for all requests once another node coordinates the group or it is deleted; otherwise 0."""
        self._journal = Journal(self._row, partial(host.save, self))

    # ── methods that subclasses implement ───────────────────────────────────────────────────────────────────────────

    @property
    @abstractmethod
    def settings(self) -> AssignedGroupSettings:
        """The group's settings, with its current configs applied."""

    @abstractmethod
    def subscribed(self) -> frozenset[str]:
        """The topics that members read."""

    @abstractmethod
    def reads(self, member: AnyMember) -> dict[str, list[int]]:
        """The partitions that a member reads, by topic."""

    @abstractmethod
    def partition_of(self, topic: str, number: int) -> AnyUnit | None:
        """The partition that a member must own to commit offsets for this partition."""

    @abstractmethod
    def _restore(self, name: RecordName, body: Mapping[str, Any], now: float) -> None:
        """Restore the fields that are specific to the kind of group.

        :raises ValueError, IndexError: the record is inconsistent.
        """

    @abstractmethod
    def _member_body(self, member: AnyMember, current: bool) -> dict[str, Any]:
        """This kind of group's own fields in a member's record:
        of its assignment if `current`, else of its subscription."""

    @abstractmethod
    def _target_body(self, target: frozenset[AnyUnit]) -> dict[str, Any]: ...

    @abstractmethod
    def _new_member(self, member_id: str) -> AnyMember: ...

    @abstractmethod
    def _assignment_task(self) -> AssignmentTask[AnyUnit]:
        """The computation of the next target assignment."""

    def _check(self, request: AnyHeartbeat) -> None:
        """Check what can be checked without members. :raises GroupError: the request is not valid."""
        check_names(request)

    # ── queries for display and for other APIs ──────────────────────────────────────────────────────────────────────

    @property
    def live(self) -> bool:
        return bool(self.roster.members)

    @property
    def members(self) -> Mapping[str, AnyMember]:
        return self.roster.members

    @property
    def generation(self) -> int:
        """The group epoch, which corresponds to a classic group's generation."""
        return self.epoch

    @property
    def is_unsaved(self) -> bool:
        """Whether the group has no members, offsets or record, so that it can be dropped without loss."""
        return self.is_deletable and self.epoch == FIRST_EPOCH and not self.offsets.wanted

    @property
    def is_deletable(self) -> bool:
        """Whether the group has no members and no offsets, so that it may be deleted."""
        return self.is_inactive and not self.offsets

    @property
    def is_inactive(self) -> bool:
        """Whether the group has no members, and no offsets that are being committed or deleted."""
        return not (self.live or self._refusal or self.offsets.in_flight or self.offsets.waiting)

    @property
    def state(self) -> str:
        """The group's state, by the name that Kafka's tools use."""
        if self._refusal:
            return "Dead"
        if not self.live:
            return "Empty"
        if self.epoch != self.assignment_epoch:
            return "Assigning"
        # Members tend to reconcile in the order in which they joined, so the newest ends the search soonest.
        stable, members = ReconciliationState.STABLE, reversed(self.roster.members.values())
        is_reconciled = all(member.state is stable and member.epoch == self.assignment_epoch for member in members)
        return "Stable" if is_reconciled else "Reconciling"

    def ends_at(self, member: AnyMember) -> float:
        """The time at which a member is removed unless it sends a heartbeat."""
        return min(member.heard_at + self.settings.session_s, member.revoke_until)

    def read_since(self, since_ms: int) -> frozenset[str] | None:
        if self.live:
            return self.subscribed()
        return frozenset() if self.since_ms <= since_ms else None

    # ── heartbeats ──────────────────────────────────────────────────────────────────────────────────────────────────

    def heartbeat(self, request: AnyHeartbeat, now: float, reply: GroupReply[MembershipResult[AnyUnit]]) -> None:
        """Handle a heartbeat. `reply` gets the result once the changes that it reports are committed.

        :raises GroupError: the heartbeat is refused.
        """
        if self._refusal:
            raise GroupError(self._refusal)
        self._check(request)
        response = self._leave(request, now) if is_leaving(request) else self.process_heartbeat(request, now)
        member = self.roster.get(request.member_id)

        def stored(failed: GroupError | None) -> None:
            if failed is None and member is not None and response.assigned == tuple(sorted(member.assigned)):
                member.assignment_sent = True
            reply(failed or response)

        self._journal.write(stored)

    def when_saved(self, then: OnSaved) -> None:
        """Call `then` when all changes of the group so far are committed."""
        self._journal.write(then)

    def process_heartbeat(self, request: AnyHeartbeat, now: float) -> MembershipResult[AnyUnit]:
        """Process the heartbeat of a joining or existing member, and advance it towards its target assignment.
        The result is valid `when_saved`.

        :raises GroupError: the heartbeat is refused.
        """
        known = self._rejoining_member(request) if request.epoch == JOIN_EPOCH else self._require_member(request)
        self._check_size(request, known)
        member = known or self._add(request)
        if member.member_id != request.member_id:
            self._replace(member, request.member_id)
        member.heard_at = now
        self._update(member, request)
        self._wake_by(self.ends_at(member))
        self._update_epoch(now)
        self._reconcile(member, request.owned, now)
        assigned = tuple(sorted(member.assigned)) if request.full or not member.assignment_sent else None
        return MembershipResult(member.member_id, member.epoch, assigned)

    def _reconcile(self, member: AnyMember, owned: frozenset[AnyUnit] | None, now: float) -> None:
        """Move a member one step towards its target assignment, and record what has changed."""
        assigned_before, revoking_before = member.assigned.keys(), member.revoking.keys()
        target = self.target_assignment.get(member.member_id, frozenset())
        if not self.roster.reconcile_member(member, self.assignment_epoch, target, owned):
            return
        if member.assigned.keys() != assigned_before:
            member.assignment_sent = False
        self._mark_unsaved(member.member_id, self.kinds.current)
        if not member.revoking:
            member.revoke_until = NEVER
        elif member.revoking.keys() - revoking_before:
            self.start_rebalance_timeout(member, now)

    def start_rebalance_timeout(self, member: AnyMember, now: float) -> None:
        """Start the rebalance timeout, within which the member must revoke what others are waiting for."""
        member.revoke_until = now + member.rebalance_ms / 1000
        self._wake_by(member.revoke_until)

    def _rejoining_member(self, request: AnyHeartbeat) -> AnyMember | None:
        """The member that joins again, or the static one that it replaces; None if it is new.

        :raises GroupError: it may not join.
        """
        member, static = self.roster.get(request.member_id), self.roster.of_instance(request.instance_id)
        if static is not None and static is not member and not self._replaceable(static, request):
            text = f"Member {static.member_id} has instance id {request.instance_id}, and has not left the group yet."
            raise GroupError(errors.UNRELEASED_INSTANCE_ID, text)
        if member is None and static is None and len(self.roster) >= self.settings.max_size:
            text = f"The group has reached its maximum of {len(self.roster)} members."
            raise GroupError(errors.GROUP_MAX_SIZE_REACHED, text)
        return member or static

    def _replaceable(self, static: AnyMember, request: AnyHeartbeat) -> bool:
        """Whether a new member with the same instance ID may replace this static member."""
        return static.epoch == STATIC_LEAVE_EPOCH

    def _require_member(self, request: AnyHeartbeat) -> AnyMember:
        """The member of a heartbeat that is no join. :raises GroupError: it is unknown, or fenced."""
        member, static = self.roster.get(request.member_id), self.roster.of_instance(request.instance_id)
        if static is not None and static is not member:
            text = f"Instance id {request.instance_id} now belongs to member {static.member_id}."
            raise GroupError(errors.FENCED_INSTANCE_ID, text)
        if member is None:
            raise GroupError(
                errors.UNKNOWN_MEMBER_ID, f"Member {request.member_id} is not a member of group {self.name}."
            )
        # If a response was lost, the member sends its previous epoch, and owns only partitions that are assigned to it.
        missed_response = (
            request.epoch == member.previous_epoch
            and request.owned is not None
            and request.owned <= member.assigned.keys()
        )
        if not is_leaving(request) and request.epoch != member.epoch and not missed_response:
            text = (
                f"Member {request.member_id} has epoch {member.epoch}, not {request.epoch}. "
                "It must release its partitions and rejoin."
            )
            raise GroupError(errors.FENCED_MEMBER_EPOCH, text)
        return member

    def _check_size(self, request: AnyHeartbeat, member: AnyMember | None) -> None:
        """:raises GroupError: the member's metadata is larger than the coordinator can store."""
        if request.nbytes > self.settings.member_bytes_max:
            raise GroupError(errors.INVALID_REQUEST, f"A subscription of {request.nbytes} characters is too long.")
        growth = request.nbytes - (member.nbytes if member is not None and request.nbytes else 0)
        if growth > 0 and not self._coordinator.has_space(growth, request.client_host):
            raise GroupError(
                errors.GROUP_MAX_SIZE_REACHED, "The coordinator has reached its memory limit for group members."
            )

    def _add(self, request: AnyHeartbeat) -> AnyMember:
        member = self._new_member(request.member_id)
        member.instance_id = request.instance_id
        member.client_id, member.client_host = request.client_id, request.client_host
        self.roster.add(member)
        self._account_memory(member.nbytes, member.client_host)
        self._mark_unsaved(member.member_id, self.kinds.member, self.kinds.current)
        self._changed = True
        return member

    def _replace(self, static: AnyMember, member_id: str) -> None:
        """Give a rejoining static member its new ID. It keeps its assignment."""
        target = self.target_assignment.get(static.member_id)
        self._set_target(static.member_id, None)
        self._mark_unsaved(static.member_id, *self.kinds.of_member)
        self._account_memory(len(member_id) - len(static.member_id), static.client_host)
        self.roster.rename(static, member_id)
        static.epoch = static.previous_epoch = JOIN_EPOCH
        self._set_target(member_id, target)
        self._mark_unsaved(member_id, *self.kinds.of_member)

    def _update(self, member: AnyMember, request: AnyHeartbeat) -> bool:
        """Update the member from its heartbeat. Returns whether anything changed."""
        metadata, size, host = member.metadata, member.nbytes, member.client_host
        request.apply_to(member)
        if metadata == member.metadata:
            return False
        self._account_memory(-size, host)
        self._account_memory(member.nbytes, member.client_host)
        self._mark_unsaved(member.member_id, self.kinds.member)
        return True

    # ── leaving ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _leave(self, request: AnyHeartbeat, now: float) -> MembershipResult[AnyUnit]:
        member = self._require_member(request)
        if request.epoch == STATIC_LEAVE_EPOCH:
            # The member keeps its assignment until its session expires, but what it was revoking is freed.
            member.epoch, member.heard_at, member.revoke_until = STATIC_LEAVE_EPOCH, now, NEVER
            member.state = ReconciliationState.STABLE
            self.roster.free_revoked(member)
            self._mark_unsaved(member.member_id, self.kinds.current)
        else:
            self.remove(member)
        self._update_epoch(now)
        return MembershipResult(request.member_id, request.epoch)

    def remove(self, member: AnyMember) -> None:
        """Remove a member. Others get its partitions with the next assignment."""
        self.roster.remove(member)
        self._account_memory(-member.nbytes, member.client_host)
        self._set_target(member.member_id, None)
        self._mark_unsaved(member.member_id, *self.kinds.of_member)
        self._changed = True
        if self._may_have_own_topics(member):
            self._seen_version = -1
        self._wake_by(0.0)

    def _may_have_own_topics(self, member: AnyMember) -> bool:
        """Whether the group's topics may differ with and without this member."""
        return True

    # ── assignments ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _update_epoch(self, now: float) -> None:
        """Begin a new epoch if anything has changed, and compute its assignment if it is time for that."""
        self._check_topics()
        if self._changed:
            self._changed = False
            self.epoch = self._next_epoch()
            self._mark_group_unsaved()
        if self.epoch == self.assignment_epoch or self._computing or not self.live:
            return
        if now < self._assign_at:
            self._wake_by(self._assign_at)
            return
        self._computing = True
        task = self._assignment_task()
        self._coordinator.assign(task, partial(self._assignment_computed, task))

    def _next_epoch(self) -> int:
        """The epoch after the current one. It wraps, and skips `FIRST_EPOCH`, which marks an unused group."""
        return (self.epoch if self.epoch < MAX_COUNTER else FIRST_EPOCH) + 1

    def _required_topics(self) -> frozenset[str]:
        """The topics that assignments depend on."""
        return self.subscribed()

    def _check_topics(self) -> None:
        """Request a new epoch if required topics were created, were deleted or have gained partitions."""
        version = self._coordinator.topics_version()
        if version != self._seen_version:
            self._seen_version = version
            found = hash_topics(self._required_topics(), self._coordinator.topic)
            if found != self.topics_hash:
                self.topics_hash, self._changed = found, True

    def _assignment_computed(
        self, task: AssignmentTask[AnyUnit], target_assignment: Mapping[str, frozenset[AnyUnit]]
    ) -> None:
        """Install a computed target assignment.
        If the group has changed meanwhile, it is discarded, and the next one is due."""
        self._computing = False
        now = self._coordinator.now()
        if task.epoch != self.epoch or self._refusal:
            self._wake_by(now)
            return
        for member_id, target in target_assignment.items():
            self._set_target(member_id, target)
        self.assignment_epoch, self._assign_at = task.epoch, now + self.settings.interval_s
        self._journal.note(RecordName(self.kinds.target))

    def _set_target(self, member_id: str, target: frozenset[AnyUnit] | None) -> None:
        before = self.target_assignment.pop(member_id, None)
        if target is not None:
            self.target_assignment[member_id] = target
        if before != target:
            self._account_memory(PARTITION_BYTES * (len(target or ()) - len(before or ())))
            self._mark_unsaved(member_id, self.kinds.member_target)

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _wake_by(self, at: float) -> None:
        if at < self.wake_at:
            self.wake_at = at
            self._coordinator.alarm(self, at)

    def tick(self, now: float) -> None:
        """Remove members whose session or rebalance timeout has expired, and compute assignments that are due."""
        if now < self.wake_at or self._refusal:
            return
        self.wake_at = NEVER
        for member in list(self.roster):
            ends = self.ends_at(member)
            if ends <= now:
                self.remove(member)
            else:
                self._wake_by(ends)
        if self._keeps_its_protocol():
            self._update_epoch(now)
            self._journal.write(lambda _failed: None)

    def _keeps_its_protocol(self) -> bool:
        """False if the group has just been converted to another protocol."""
        return True

    def abandon(self, code: int) -> None:
        """Fail all pending requests with `code`, because another node coordinates the group now."""
        self._refusal, self.wake_at = code, NEVER

    def seal(self) -> bool:
        """Begin to delete the group if it has no members. Requests for it meanwhile get a retriable error."""
        if self.live or self._refusal:
            return False
        self.abandon(errors.COORDINATOR_NOT_AVAILABLE)
        return True

    def unseal(self) -> None:
        """Use the group again, because it could not be deleted."""
        self._refusal = 0

    # ── stored records ──────────────────────────────────────────────────────────────────────────────────────────────

    def _mark_unsaved(self, detail: str, *kinds: int) -> None:
        self._journal.note(*(RecordName(kind, detail) for kind in kinds))

    def _mark_group_unsaved(self) -> None:
        self.since_ms = self._coordinator.wall_ms()
        self._journal.note(RecordName(self.kinds.group))

    @property
    def keys(self) -> list[bytes]:
        """The keys of all records that the log may have for this group."""
        return [self.records.encode_key(self.name, name) for name in sorted(self._names())]

    def _names(self) -> set[RecordName]:
        members = {*self.members, *self.target_assignment}
        of_members = [RecordName(kind, member_id) for kind in self.kinds.of_member for member_id in members]
        return {*self._journal.unsaved, RecordName(self.kinds.group), RecordName(self.kinds.target), *of_members}

    def _row(self, name: RecordName) -> JournalRow:
        body, key = self._body(name), self.records.encode_key(self.name, name)
        return key, self.records.encode_value(name.kind, body) if body is not None else None

    def _body(self, name: RecordName) -> dict[str, Any] | None:
        """The record's current content; None to delete it.
        Fields that its format lacks are dropped when it is written."""
        kind, detail = name
        if kind == self.kinds.group:
            return {"epoch": self.epoch, "metadata_hash": self.topics_hash}
        if kind == self.kinds.target:
            return {"epoch": self.assignment_epoch, "computed_ms": self._coordinator.wall_ms()}
        if kind == self.kinds.member_target:
            return self._target_body(self.target_assignment[detail]) if detail in self.target_assignment else None
        member, current = self.roster.get(detail), kind == self.kinds.current
        if member is None:
            return None
        return {field: getattr(member, field) for field in COMMON_MEMBER_FIELDS} | self._member_body(member, current)

    def take_record(self, name: RecordName, body: Mapping[str, Any], now: float) -> None:
        """Fill the group from one of its records. They may come in any order.

        :raises DecodeError: the record contradicts itself.
        """
        if name.kind == self.kinds.group:
            self.epoch, self.topics_hash = body["epoch"], body.get("metadata_hash", 0)
        elif name.kind == self.kinds.target:
            self.assignment_epoch = body["epoch"]
        try:
            self._restore(name, body, now)
        except (ValueError, IndexError) as bad:
            raise DecodeError(f"an inconsistent record of group {self.name}: {bad}") from bad

    def forget_members(self) -> None:
        """Remove all members and release their memory, because another group has replaced this one."""
        for member in list(self.roster):
            self.roster.remove(member)
            self._account_memory(-member.nbytes, member.client_host)

    def restore_target(self, member_id: str, target: frozenset[AnyUnit]) -> None:
        """Restore a member's target assignment from the log."""
        self.target_assignment[member_id] = target
        self._account_memory(PARTITION_BYTES * len(target))

    def restore_member(self, member_id: str, fields: Mapping[str, Any], now: float) -> None:
        """Restore some of a member's fields from the log.
        The member gets a full session timeout to send a heartbeat."""
        member = self.roster.get(member_id)
        if member is None:
            member = self._new_member(member_id)
        else:
            self._account_memory(-member.nbytes, member.client_host)
        for name, value in fields.items():
            setattr(member, name, value)
        member.heard_at = now
        if member.revoking:
            member.revoke_until = now + self.settings.session_s
        self.roster.add(member)
        self._account_memory(member.nbytes, member.client_host)
        self._wake_by(now + self.settings.session_s)


# The coordinator's interface to a group with server-side assignment: limits, topics and callbacks.


@dataclass(frozen=True, slots=True)
class AssignedGroupSettings:
    """Limits of a kind of group."""

    CONFIGS: ClassVar[Mapping[str, tuple[str, int]]] = {}
    """For each per-group config, the setting that it overrides and the divisor that converts its unit."""
    session_s: float = 45.0
    """The session timeout."""
    heartbeat_s: float = 5.0
    interval_s: float = 1.0
    """How long after an assignment the next one is computed at the earliest."""
    max_size: int = 2_000
    """The maximum number of members. Kafka has no default limit, but each new member changes the records of all
    others."""
    member_bytes_max: int = 2 << 20
    """The maximum size of a member's subscription, in characters: enough for 20,000 topic names."""


class AssignmentTask[AnyUnit: tuple[Any, ...]](Protocol):
    """One computation of an assignment. It shares no mutable state with the group."""

    @property
    def epoch(self) -> int:
        """The group epoch. If that has risen meanwhile, the result is discarded."""

    @property
    def size(self) -> int:
        """The number of members plus partitions, as an estimate of the work."""

    def run(self) -> dict[str, frozenset[AnyUnit]]:
        """Compute the target assignment, by member ID."""


class AssignedGroupHost(Protocol):
    """The coordinator services that a group needs."""

    def now(self) -> float:
        """The time in seconds, by the clock of all `now` arguments."""

    def wall_ms(self) -> int:
        """The wall-clock time, for timestamps in records."""

    def topic(self, name: str) -> ConsumedTopic | None:
        """The topic of this name, if it exists."""

    def topics_version(self) -> int:
        """Return a number that changes whenever a topic is created, deleted or given more partitions."""

    def configured[AnySettings: AssignedGroupSettings](self, group: str, settings: AnySettings) -> AnySettings:
        """The settings, overridden by this group's configs."""

    def assign[AnyUnit: tuple[Any, ...]](
        self, task: AssignmentTask[AnyUnit], then: Callable[[dict[str, frozenset[AnyUnit]]], None]
    ) -> None:
        """Call `then` with `task.run()`, now or later."""

    def save(self, group: AssignedGroup[Any, Any, Any], rows: Sequence[JournalRow], then: OnSaved) -> None:
        """Commit records as one batch."""

    def alarm(self, group: AssignedGroup[Any, Any, Any], at: float) -> None:
        """Call `group.tick` at the time `at`. Additional calls do no harm."""

    def account_memory(self, group: AssignedGroup[Any, Any, Any], nbytes: int, client_host: str = "") -> None:
        """Record that the group's memory has changed by `nbytes`, for a member at `client_host` or for offsets."""

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        """Whether the groups may use `nbytes` more memory, for a member at `client_host` or for offsets."""
