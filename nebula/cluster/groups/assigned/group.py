"""AssignedGroup: the state machine that all groups share whose coordinator assigns.
The package's docstring explains it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Generic, NamedTuple, Protocol, TypeVar

from nebula.cluster.groups.assigned.member import (
    JOINS,
    NEVER,
    PARTITION_BYTES,
    PAUSES,
    AnyMember,
    AnyUnit,
    Ask,
    AssignedMember,
    AssignedRoster,
    ConsumedTopic,
    MembershipResult,
    ReconciliationState,
    check_names,
    hash_topics,
    is_leaving,
)
from nebula.cluster.groups.group_error import GroupError, GroupReply, OnSaved
from nebula.cluster.groups.offsets import OffsetsOwner
from nebula.cluster.wrapping import MAX_COUNTER, is_later
from nebula.model import DecodeError
from nebula.wire import errors
from nebula.wire.log_records import LogRecords

FIRST_EPOCH = 1
"""An empty group's. Its first member has a goal to go to, an empty one, if the assignment is not computed at once."""
RECORDED = ("instance_id", "rack", "client_id", "client_host", "rebalance_ms", "epoch", "previous_epoch", "state")
"""Fields of members that records of every kind of group have as they are."""


class AssignedGroup(OffsetsOwner, Generic[Ask, AnyMember, AnyUnit]):
    """The base of consumer groups, share groups and streams groups."""

    protocol_type: ClassVar[str]
    """The protocol type reported to clients."""
    records: ClassVar[RecordFormats]
    kinds: ClassVar[RecordKinds]

    def __init__(self, name: str, host: AssignedGroupHost, roster: AssignedRoster[AnyMember, AnyUnit]) -> None:
        super().__init__(name, partial(host.grown, self))
        self._coordinator = host
        self.epoch = FIRST_EPOCH
        self.goal_epoch = FIRST_EPOCH
        self.goals: dict[str, frozenset[AnyUnit]] = {}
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

    # ── what each kind of group says itself ─────────────────────────────────────────────────────────────────────────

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
        """The place that a member must own to commit offsets for this partition."""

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
    def _goal_body(self, goal: frozenset[AnyUnit]) -> dict[str, Any]: ...

    @abstractmethod
    def _new_member(self, member_id: str) -> AnyMember: ...

    @abstractmethod
    def _task(self) -> AssignmentTask[AnyUnit]:
        """The next assignment."""

    def _check(self, ask: Ask) -> None:
        """Check what can be checked without members. :raises GroupError: the request is not valid."""
        check_names(ask)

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
    def blank(self) -> bool:
        """Whether the group has no members, offsets or record, so that it can be dropped without loss."""
        return self.idle and self.epoch == FIRST_EPOCH and not self.offsets.wanted

    @property
    def idle(self) -> bool:
        """Whether the group has no members and no offsets, so that it may be deleted."""
        return self.unused and not self.offsets

    @property
    def unused(self) -> bool:
        """Whether the group has no members, and no offsets that are being committed or deleted."""
        return not (self.live or self._refusal or self.offsets.flying or self.offsets.waiting)

    @property
    def state(self) -> str:
        """The group's state, by the name that Kafka's tools use."""
        if self._refusal:
            return "Dead"
        if not self.live:
            return "Empty"
        if self.epoch != self.goal_epoch:
            return "Assigning"
        stable = ReconciliationState.STABLE
        arrived = all(member.state is stable and member.epoch == self.goal_epoch for member in self.roster)
        return "Stable" if arrived else "Reconciling"

    def ends_at(self, member: AnyMember) -> float:
        """The time at which a member is removed unless it sends a heartbeat."""
        return min(member.heard_at + self.settings.session_s, member.revoke_until)

    def read_since(self, since_ms: int) -> frozenset[str] | None:
        if self.live:
            return self.subscribed()
        return frozenset() if self.since_ms <= since_ms else None

    # ── heartbeats ──────────────────────────────────────────────────────────────────────────────────────────────────

    def heartbeat(self, ask: Ask, now: float, reply: GroupReply[MembershipResult[AnyUnit]]) -> None:
        """Handle a heartbeat. `reply` gets the result once the changes that it reports are committed. :raises
        GroupError: it is refused.
        """
        if self._refusal:
            raise GroupError(self._refusal)
        self._check(ask)
        response = self._leave(ask, now) if is_leaving(ask) else self.beat(ask, now)
        member = self.roster.get(ask.member_id)

        def stored(failed: GroupError | None) -> None:
            if failed is None and member is not None and response.assigned == tuple(sorted(member.assigned)):
                member.assignment_sent = True
            reply(failed or response)

        self._journal.write(stored)

    def when_saved(self, then: OnSaved) -> None:
        """Call `then` when all that the group did until now is committed."""
        self._journal.write(then)

    def beat(self, ask: Ask, now: float) -> MembershipResult[AnyUnit]:
        """Process the heartbeat of a joining or existing member, and advance it towards its goal. The result is valid
        `when_saved`.

        :raises GroupError: the heartbeat is refused.
        """
        known = self._joining(ask) if ask.epoch == JOINS else self._known(ask)
        self._check_size(ask, known)
        member = known or self._add(ask)
        if member.member_id != ask.member_id:
            self._replace(member, ask.member_id)
        member.heard_at = now
        self._update(member, ask)
        self._wake(self.ends_at(member))
        self._go_on(now)
        before, revoked = member.assigned.keys(), member.revoking.keys()
        if self.roster.lead(member, self.goal_epoch, self.goals.get(member.member_id, frozenset()), ask.owned):
            member.assignment_sent = member.assignment_sent and before == member.assigned.keys()
            self._note(member.member_id, self.kinds.current)
            if not member.revoking:
                member.revoke_until = NEVER
            elif member.revoking.keys() - revoked:
                self.expect(member, now)
        assigned = tuple(sorted(member.assigned)) if ask.full or not member.assignment_sent else None
        return MembershipResult(member.member_id, member.epoch, assigned)

    def expect(self, member: AnyMember, now: float) -> None:
        """Start the rebalance timeout, within which the member must revoke what others are waiting for."""
        member.revoke_until = now + member.rebalance_ms / 1000
        self._wake(member.revoke_until)

    def _joining(self, ask: Ask) -> AnyMember | None:
        """The member that joins again, or the paused one whose place it takes; None if it is new.

        :raises GroupError: it may not join.
        """
        member, static = self.roster.get(ask.member_id), self.roster.of_instance(ask.instance_id)
        if static is not None and static is not member and not self._replaceable(static, ask):
            text = f"Member {static.member_id} has instance id {ask.instance_id}, and has not left the group yet."
            raise GroupError(errors.UNRELEASED_INSTANCE_ID, text)
        if member is None and static is None and len(self.roster) >= self.settings.max_size:
            text = f"The group has reached its maximum of {len(self.roster)} members."
            raise GroupError(errors.GROUP_MAX_SIZE_REACHED, text)
        return member or static

    def _replaceable(self, static: AnyMember, ask: Ask) -> bool:
        """Whether a new member with the same instance ID may replace this static member."""
        return static.epoch == PAUSES

    def _known(self, ask: Ask) -> AnyMember:
        """The member of a heartbeat that is no join. :raises GroupError: it is unknown, or fenced."""
        member, static = self.roster.get(ask.member_id), self.roster.of_instance(ask.instance_id)
        if static is not None and static is not member:
            text = f"Instance id {ask.instance_id} now belongs to member {static.member_id}."
            raise GroupError(errors.FENCED_INSTANCE_ID, text)
        if member is None:
            raise GroupError(errors.UNKNOWN_MEMBER_ID, f"Member {ask.member_id} is not a member of group {self.name}.")
        # If a response was lost, the member sends its previous epoch, and owns only places that are assigned to it.
        late = ask.epoch == member.previous_epoch and ask.owned is not None and ask.owned <= member.assigned.keys()
        if not is_leaving(ask) and ask.epoch != member.epoch and not late:
            text = (
                f"Member {ask.member_id} has epoch {member.epoch}, not {ask.epoch}. "
                "It must release its partitions and rejoin."
            )
            raise GroupError(errors.FENCED_MEMBER_EPOCH, text)
        return member

    def _check_size(self, ask: Ask, member: AnyMember | None) -> None:
        """:raises GroupError: the member's metadata is larger than the coordinator can store."""
        if ask.nbytes > self.settings.member_bytes_max:
            raise GroupError(errors.INVALID_REQUEST, f"A subscription of {ask.nbytes} characters is too long.")
        more = ask.nbytes - (member.nbytes if member is not None and ask.nbytes else 0)
        if more > 0 and not self._coordinator.has_space(more, ask.client_host):
            raise GroupError(
                errors.GROUP_MAX_SIZE_REACHED, "The coordinator has reached its memory limit for group members."
            )

    def _add(self, ask: Ask) -> AnyMember:
        member = self._new_member(ask.member_id)
        member.instance_id, member.client_id, member.client_host = ask.instance_id, ask.client_id, ask.client_host
        self.roster.add(member)
        self._grown(member.nbytes, member.client_host)
        self._note(member.member_id, self.kinds.member, self.kinds.current)
        self._changed = True
        return member

    def _replace(self, static: AnyMember, member_id: str) -> None:
        """A static member is back under a new id, in its old place: nothing has to move."""
        goal = self.goals.get(static.member_id)
        self._set_goal(static.member_id, None)
        self._note(static.member_id, *self.kinds.of_member)
        self._grown(len(member_id) - len(static.member_id), static.client_host)
        self.roster.rename(static, member_id)
        static.epoch = static.previous_epoch = JOINS
        self._set_goal(member_id, goal)
        self._note(member_id, *self.kinds.of_member)

    def _update(self, member: AnyMember, ask: Ask) -> bool:
        """Update the member from its heartbeat. Returns whether anything changed."""
        said, size, host = member.said, member.nbytes, member.client_host
        ask.apply_to(member)
        if said == member.said:
            return False
        self._grown(-size, host)
        self._grown(member.nbytes, member.client_host)
        self._note(member.member_id, self.kinds.member)
        return True

    # ── leaving ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _leave(self, ask: Ask, now: float) -> MembershipResult[AnyUnit]:
        member = self._known(ask)
        if ask.epoch == PAUSES:  # it keeps its assignment until its session expires, but what it was revoking is freed
            member.epoch, member.heard_at, member.revoke_until = PAUSES, now, NEVER
            member.state = ReconciliationState.STABLE
            self.roster.free_revoked(member)
            self._note(member.member_id, self.kinds.current)
        else:
            self.remove(member)
        self._go_on(now)
        return MembershipResult(ask.member_id, ask.epoch)

    def remove(self, member: AnyMember) -> None:
        """Remove a member. Others get its places with the next assignment."""
        self.roster.remove(member)
        self._grown(-member.nbytes, member.client_host)
        self._set_goal(member.member_id, None)
        self._note(member.member_id, *self.kinds.of_member)
        self._changed, self._seen_version = True, -1
        self._wake(0.0)

    # ── assignments ─────────────────────────────────────────────────────────────────────────────────────────────────

    def _go_on(self, now: float) -> None:
        """Begin a new epoch if anything has changed, and compute its assignment if it is time for that."""
        self._check_topics()
        if self._changed:
            self._changed = False
            self.epoch = self._next_epoch()
            self._note_group()
        if self.epoch == self.goal_epoch or self._computing or not self.live:
            return
        if now < self._assign_at:
            self._wake(self._assign_at)
            return
        self._computing = True
        task = self._task()
        self._coordinator.assign(task, partial(self._assigned, task))

    def _next_epoch(self) -> int:
        """The epoch after the current one. It wraps, and skips `FIRST_EPOCH`, which marks an unused group."""
        return (self.epoch if self.epoch < MAX_COUNTER else FIRST_EPOCH) + 1

    def _needed(self) -> frozenset[str]:
        """The topics that assignments depend on."""
        return self.subscribed()

    def _check_topics(self) -> None:
        """A new assignment is needed if topics that members need were created, deleted or got partitions."""
        version = self._coordinator.topics_version()
        if version != self._seen_version:
            self._seen_version = version
            found = hash_topics(self._needed(), self._coordinator.topic)
            if found != self.topics_hash:
                self.topics_hash, self._changed = found, True

    def _assigned(self, task: AssignmentTask[AnyUnit], goals: Mapping[str, frozenset[AnyUnit]]) -> None:
        """An assignment is computed.
        If the group has changed meanwhile, it is worth nothing, and the next one is due."""
        self._computing = False
        now = self._coordinator.now()
        if task.epoch != self.epoch or self._refusal:
            self._wake(now)
            return
        for member_id, goal in goals.items():
            self._set_goal(member_id, goal)
        self.goal_epoch, self._assign_at = task.epoch, now + self.settings.interval_s
        self._journal.note(RecordName(self.kinds.goal))

    def _set_goal(self, member_id: str, goal: frozenset[AnyUnit] | None) -> None:
        before = self.goals.pop(member_id, None)
        if goal is not None:
            self.goals[member_id] = goal
        if before != goal:
            self._grown(PARTITION_BYTES * (len(goal or ()) - len(before or ())))
            self._note(member_id, self.kinds.member_goal)

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _wake(self, at: float) -> None:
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
                self._wake(ends)
        if self._goes_on_as_it_is():
            self._go_on(now)
            self._journal.write(lambda _failed: None)

    def _goes_on_as_it_is(self) -> bool:
        """False if another group has just taken the place of this one."""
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

    # ── what the log holds ──────────────────────────────────────────────────────────────────────────────────────────

    def _note(self, detail: str, *kinds: int) -> None:
        self._journal.note(*(RecordName(kind, detail) for kind in kinds))

    def _note_group(self) -> None:
        self.since_ms = self._coordinator.wall_ms()
        self._journal.note(RecordName(self.kinds.group))

    @property
    def keys(self) -> list[bytes]:
        """The keys of all records that the log may have of it."""
        return [self.records.encode_key(self.name, name) for name in sorted(self._names())]

    def _names(self) -> set[RecordName]:
        members = {*self.members, *self.goals}
        of_members = [RecordName(kind, member_id) for kind in self.kinds.of_member for member_id in members]
        return {*self._journal.unsaved, RecordName(self.kinds.group), RecordName(self.kinds.goal), *of_members}

    def _row(self, name: RecordName) -> JournalRow:
        body, key = self._body(name), self.records.encode_key(self.name, name)
        return key, self.records.encode_value(name.kind, body) if body is not None else None

    def _body(self, name: RecordName) -> dict[str, Any] | None:
        """The record's current content; None to delete it.
        Fields that its format lacks are dropped when it is written."""
        kind, detail = name
        if kind == self.kinds.group:
            return {"epoch": self.epoch, "metadata_hash": self.topics_hash}
        if kind == self.kinds.goal:
            return {"epoch": self.goal_epoch, "computed_ms": self._coordinator.wall_ms()}
        if kind == self.kinds.member_goal:
            return self._goal_body(self.goals[detail]) if detail in self.goals else None
        member, current = self.roster.get(detail), kind == self.kinds.current
        if member is None:
            return None
        return {field: getattr(member, field) for field in RECORDED} | self._member_body(member, current)

    def take_record(self, name: RecordName, body: Mapping[str, Any], now: float) -> None:
        """Fill the group from one of its records. They may come in any order.

        :raises DecodeError: the record contradicts itself.
        """
        if name.kind == self.kinds.group:
            self.epoch, self.topics_hash = body["epoch"], body.get("metadata_hash", 0)
        elif name.kind == self.kinds.goal:
            self.goal_epoch = body["epoch"]
        try:
            self._restore(name, body, now)
        except (ValueError, IndexError) as bad:
            raise DecodeError(f"an inconsistent record of group {self.name}: {bad}") from bad

    def forget_members(self) -> None:
        """Give their memory back: another group has its name now."""
        for member in list(self.roster):
            self.roster.remove(member)
            self._grown(-member.nbytes, member.client_host)

    def restore_goal(self, member_id: str, goal: frozenset[AnyUnit]) -> None:
        """A member's goal was read from the log."""
        self.goals[member_id] = goal
        self._grown(PARTITION_BYTES * len(goal))

    def restore_member(self, member_id: str, fields: Mapping[str, Any], now: float) -> None:
        """Restore some of a member's fields from the log.
        The member gets a full session timeout to send a heartbeat."""
        member = self.roster.get(member_id)
        if member is None:
            member = self._new_member(member_id)
        else:
            self._grown(-member.nbytes, member.client_host)
        for name, value in fields.items():
            setattr(member, name, value)
        member.heard_at = now
        if member.revoking:
            member.revoke_until = now + self.settings.session_s
        self.roster.add(member)
        self._grown(member.nbytes, member.client_host)
        self._wake(now + self.settings.session_s)


JournalRow = tuple[bytes, bytes | None]
"""Key and value; None deletes the key."""


class Journal:
    """A group's unwritten changes, and the responses that wait for them to be committed.

    Only the names of changed records are tracked; their content is built when they are written.
    """

    def __init__(
        self, encode: Callable[[RecordName], JournalRow], save: Callable[[Sequence[JournalRow], OnSaved], None]
    ) -> None:
        self._encode = encode
        self._save = save
        self._changed: dict[RecordName, None] = {}
        self._flights: dict[int, list[OnSaved]] = {}
        """The callbacks waiting for each written but uncommitted batch, in order."""
        self._sent: dict[int, list[RecordName]] = {}
        """The records in each uncommitted batch."""
        self._serial = 0

    @property
    def unsaved(self) -> set[RecordName]:
        """The records that the log does not have yet as they are, or does not have any more."""
        return {*self._changed, *(name for names in self._sent.values() for name in names)}

    def note(self, *names: RecordName) -> None:
        """Mark these records as needing to be rewritten."""
        self._changed.update(dict.fromkeys(names))

    def write(self, then: OnSaved) -> None:
        """Write what has changed as one batch. `then` is called when this and all that was written before is committed.

        If it could not be written, it is written with the next batch.
        """
        if self._changed:
            self._write(then)
        elif self._flights:
            self._flights[next(reversed(self._flights))].append(then)
        else:
            then(None)

    def _write(self, then: OnSaved) -> None:
        names, self._changed = list(self._changed), {}
        self._serial += 1
        serial = self._serial
        self._flights[serial], self._sent[serial] = [then], names

        def stored(failed: GroupError | None) -> None:
            del self._sent[serial]
            if failed is not None:
                self._again(names)
            for reply in self._flights.pop(serial):
                reply(failed)

        self._save([self._encode(name) for name in names], stored)

    def _again(self, names: Iterable[RecordName]) -> None:
        self._changed = dict.fromkeys([*names, *self._changed])


# The coordinator's interface to a group with server-side assignment: limits, topics and callbacks.


@dataclass(frozen=True, slots=True)
class AssignedGroupSettings:
    """Limits of a kind of group."""

    CONFIGS: ClassVar[Mapping[str, tuple[str, int]]] = {}
    """For each per-group config, the setting that it overrides and the divisor that converts its unit."""
    session_s: float = 45.0
    """How long a member may be silent."""
    heartbeat_s: float = 5.0
    interval_s: float = 1.0
    """How long after an assignment the next one is computed at the earliest."""
    max_size: int = 2_000
    """Members. Kafka sets no limit by default; every new member changes the records of all others here too."""
    member_bytes_max: int = 2 << 20
    """The maximum size of a member's subscription, in characters: enough for 20,000 topic names."""


AnySettings = TypeVar("AnySettings", bound=AssignedGroupSettings)


class AssignmentTask(Protocol[AnyUnit]):
    """One computation of an assignment. It shares no mutable state with the group."""

    @property
    def epoch(self) -> int:
        """The group's. If that has risen meanwhile, the result is worth nothing."""

    @property
    def size(self) -> int:
        """Members and places together; the work grows with them."""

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
        """Another number whenever topics were created, deleted or got partitions."""

    def configured(self, group: str, settings: AnySettings) -> AnySettings:
        """The settings, overridden by this group's configs."""

    def assign(self, task: AssignmentTask[AnyUnit], then: Callable[[dict[str, frozenset[AnyUnit]]], None]) -> None:
        """Call `then` with `task.run()`, now or later."""

    def save(self, group: AssignedGroup[Any, Any, Any], rows: Sequence[JournalRow], then: OnSaved) -> None:
        """Commit records as one batch."""

    def alarm(self, group: AssignedGroup[Any, Any, Any], at: float) -> None:
        """Call `group.tick` at the time `at`. Additional calls do no harm."""

    def grown(self, group: AssignedGroup[Any, Any, Any], nbytes: int, client_host: str = "") -> None:
        """The group's memory has changed by `nbytes`, for a member at `client_host` or for offsets."""

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        """Whether the groups may use `nbytes` more memory, for a member at `client_host` or for offsets."""


class RecordKinds(NamedTuple):
    """The numbers of the records that every such group has."""

    group: int
    """The group's epoch."""
    member: int
    """The record type of a member's metadata."""
    goal: int
    """The epoch that all goals were computed for."""
    member_goal: int
    current: int
    """The record type of a member's current assignment."""

    @property
    def of_member(self) -> tuple[int, int, int]:
        """The kinds of records that each member has."""
        return self.member, self.member_goal, self.current


class RecordName(NamedTuple):
    """One record of a group."""

    kind: int
    detail: str = ""
    """The member's id, or the pattern; empty if the group has only one such record."""


_KEYS = """
request 0 AssignedGroupKey 99
  group string
request 1 AssignedDetailKey 99
  group string
  detail string
"""


class RecordFormats:
    """The records of groups whose coordinator assigns, in ``__consumer_offsets``, as Kafka has them.

    A key begins with the number of its kind. Then come the group's name and, where a kind has one record for each
    member or pattern, the member's id or the pattern. Values have version 0. A record without a value deletes its key.
    """

    def __init__(self, values: str, detailed: Collection[int]) -> None:
        """`values`: the schema of each kind's value, as responses; `detailed`: the kinds whose keys have a detail."""
        self._records = LogRecords("__consumer_offsets", _KEYS + values)
        self._detailed = frozenset(detailed)

    def encode_key(self, group: str, name: RecordName) -> bytes:
        form = ("request", int(name.kind in self._detailed))
        return self._records.pack(form, name.kind, {"group": group, "detail": name.detail})

    def decode_key(self, data: bytes) -> tuple[str, RecordName] | None:
        """Decode a key into the group and record name; None for other kinds of key.

        :raises DecodeError: it is corrupt.
        """
        kind = self._records.version(data)
        if ("response", kind) not in self._records.forms:
            return None
        body = self._records.unpack({kind: ("request", int(kind in self._detailed))}, data)
        return body["group"], RecordName(kind, body.get("detail", ""))

    def encode_value(self, kind: int, body: dict[str, Any]) -> bytes:
        return self._records.pack(("response", kind), 0, body)

    def decode_value(self, kind: int, data: bytes) -> dict[str, Any]:
        """Decode a record's value. :raises DecodeError: it is corrupt, or has an unknown version."""
        return self._records.unpack({0: ("response", kind)}, data)


# Commits: which members of a group whose coordinator assigns may commit offsets, and read them.

WITH_EPOCHS = 9
"""First version of OffsetCommit and OffsetFetch whose clients know members' epochs."""


def committing_member(
    group: AssignedGroup[Any, AnyMember, Any],
    member_id: str,
    instance_id: str | None,
    epoch: int,
    version: int,
    *,
    in_transaction: bool,
) -> AnyMember | None:
    """The member that commits; None for a tool or a simple consumer, which may while the group has no members.
    `version` is that of OffsetCommit. Producers that commit in a transaction do not always know a member: they are
    fenced by their epochs (KIP-447).

    :raises GroupError: it may not.
    """
    unnamed = not member_id and instance_id is None
    if epoch < 0 and (not group.live or (unnamed and in_transaction)):
        return None
    member = _member(group, member_id)
    if member.speaks_classic:
        if epoch < 0 or is_later(epoch, member.epoch):
            raise GroupError(errors.ILLEGAL_GENERATION, f"The member has generation {member.epoch}, not {epoch}.")
        return member
    if version < WITH_EPOCHS and not in_transaction:
        text = (
            f"OffsetCommit version {version} does not support member epochs. "
            f"Version {WITH_EPOCHS} or newer is required."
        )
        raise GroupError(errors.UNSUPPORTED_VERSION, text)
    if epoch < 0 or is_later(epoch, member.epoch):
        raise GroupError(errors.STALE_MEMBER_EPOCH, f"The member has epoch {member.epoch}, not {epoch}.")
    return member


def may_commit(member: AssignedMember[AnyUnit], tp: AnyUnit | None, epoch: int) -> bool:
    """Whether the member may commit an offset for `tp` with the given epoch.

    With its current epoch it may commit any, as in Kafka. With an older one it may if it has owned the partition since
    then, so that a commit which overlaps a rebalance is not lost.
    """
    if epoch == member.epoch:
        return True
    since = member.held_since(tp) if tp is not None else None
    return since is not None and not is_later(since, epoch)


def check_reader(group: AssignedGroup[Any, AnyMember, Any], member_id: str | None, epoch: int) -> None:
    """Validate the member that fetches the group's offsets; tools name none.

    :raises GroupError: it is unknown, or has another epoch.
    """
    if not member_id and epoch < 0:
        return
    member = _member(group, member_id or "")
    if epoch != member.epoch and member.speaks_classic:
        raise GroupError(errors.ILLEGAL_GENERATION, f"The member has generation {member.epoch}, not {epoch}.")
    if epoch != member.epoch:
        raise GroupError(errors.STALE_MEMBER_EPOCH, f"The member has epoch {member.epoch}, not {epoch}.")


def _member(group: AssignedGroup[Any, AnyMember, Any], member_id: str) -> AnyMember:
    member = group.roster.get(member_id)
    if member is None:
        raise GroupError(errors.UNKNOWN_MEMBER_ID, f"Member {member_id} is not a member of group {group.name}.")
    return member
