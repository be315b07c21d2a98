"""Group: the state machine of one group. The package's docstring explains it; here are the transitions."""

from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any, Protocol

from nebula.cluster.groups.classic.member import (
    CONSUMER,
    GroupMember,
    JoinRequest,
    JoinResult,
    MemberConnection,
    SyncResult,
    short_name,
    topics_of,
)
from nebula.cluster.groups.classic.roster import Roster
from nebula.cluster.groups.group_error import GroupError, GroupReply, OnSaved, answer_if_saved
from nebula.cluster.groups.offsets import OffsetLimits, OffsetsOwner
from nebula.cluster.groups.rebalances import Cause, Rebalance, RebalanceLog
from nebula.cluster.groups.records import group_value
from nebula.cluster.wrapping import wrap_counter
from nebula.model import InvariantBroken
from nebula.wire import errors

EMPTY, PREPARING, COMPLETING, STABLE, DEAD = "Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead"
NEVER = float("inf")
ID_GRACE_S = 1.0
"""How long a rebalance waits for a client that was just given an id.
That is time for one request; a later one may still join."""
NAME_MAX = 1_000
"""Characters of a client's name in its member id. The whole id must fit into a string of 32,767 bytes."""


class GroupTransition(Enum):
    """All ways from one state to another: (the states that it may leave, the state that it enters).
    Only `Group._move` takes them."""

    GENERATION_ENDS = (EMPTY, PREPARING, COMPLETING, STABLE), PREPARING
    MEMBERS_JOINED = (PREPARING,), COMPLETING
    NOBODY_JOINED = (PREPARING,), EMPTY
    ASSIGNMENT_COMMITTED = (COMPLETING,), STABLE
    MEMBERS_LOADED = (EMPTY, STABLE), STABLE
    NOBODY_LOADED = (EMPTY, STABLE), EMPTY
    DELETION_BEGINS = (EMPTY,), DEAD
    DELETION_FAILED = (DEAD,), EMPTY
    ABANDONED = (EMPTY, PREPARING, COMPLETING, STABLE, DEAD), DEAD


class Group(OffsetsOwner):
    """A group with the classic protocol, in which one of the members computes the assignment."""

    def __init__(self, name: str, settings: GroupSettings, host: Host) -> None:
        super().__init__(name, partial(host.account_memory, self))
        self._settings = settings
        self._host = host
        self.state = EMPTY
        self.generation = 0
        self.protocol_type = ""
        self.protocol: str | None = None
        self.leader: str | None = None
        self._rebalance_at = 0.0
        """When a group that was loaded without a leader rebalances:
        after one session, as if the record still had the member that left."""
        self.roster = Roster(self._account_memory)
        self.wake_at = NEVER
        """`tick` has nothing to do before this time. It may be too early, never too late."""
        self._left_topics = frozenset[str]()
        """The topics of members of this generation that have gone.
        They count as subscribed until the next one, as in Kafka."""
        self._initial_until = 0.0
        self._ids_until = 0.0
        self._deadline = 0.0
        """In PreparingRebalance, the time at which the rebalance proceeds without the members that have not joined."""
        self._sync_until = NEVER
        """When members are removed that joined and never asked for their assignment."""
        self._rebalance: Rebalance | None = None

    @property
    def members(self) -> dict[str, GroupMember]:
        return self.roster.members

    @property
    def live(self) -> bool:
        return bool(self.members)

    @property
    def is_unsaved(self) -> bool:
        """Whether the group has no members, offsets or record, so that it can be dropped without loss."""
        return self.is_deletable and self.generation == 0 and not self.offsets.wanted

    @property
    def is_deletable(self) -> bool:
        """Whether the group has no members, pending members or offsets, so that it may be deleted."""
        return self.is_inactive and not self.offsets

    @property
    def is_inactive(self) -> bool:
        """Whether the group has no members, no pending members, and no offsets that are being committed or deleted."""
        return self.state == EMPTY and not (self.roster.pending or self.offsets.in_flight or self.offsets.waiting)

    @property
    def rebalance_deadline(self) -> float:
        """The time at which a rebalance proceeds without the members that it is waiting for."""
        return self._sync_until if self.state == COMPLETING else max(self._initial_until, self._deadline)

    def _move(self, transition: GroupTransition) -> None:
        sources, target = transition.value
        if self.state not in sources:
            raise InvariantBroken(f"group {self.name} is {self.state}, and cannot take {transition.name}")
        self.state = target
        if target == DEAD:
            self.wake_at = NEVER

    # ── JoinGroup ───────────────────────────────────────────────────────────────────────────────────────────────────

    def join(self, request: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        """Handle a JoinGroup: a member wants to take part in the next generation. :raises GroupError: it may not."""
        self._check_alive()
        self._settings.check_session(request.session_ms)
        if request.member_id:
            self._rejoin(request, now, reply)
        else:
            self._join_new(request, now, reply)

    def _join_new(self, request: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        known = self.roster.of_instance(request.instance_id)
        self._check_join(request, known)
        member_id = f"{(request.instance_id or request.client_id)[:NAME_MAX]}-{self._host.new_id()}"
        if known is not None:
            self._replace(known, member_id, request, now, reply)
            return
        self._discount_commits(request.line, now)
        if len(self.roster) + len(self.roster.pending) >= self._settings.max_size:
            raise GroupError(errors.GROUP_MAX_SIZE_REACHED)
        if request.require_id and request.instance_id is None:
            self.roster.pending[member_id] = until = now + request.session_ms / 1000
            self._ids_until = now + ID_GRACE_S
            self._wake_by(min(until, self._ids_until))
            raise GroupError(errors.MEMBER_ID_REQUIRED, member_id=member_id)
        self._add(member_id, request, now, reply)

    def _discount_commits(self, line: MemberConnection | None, now: float) -> None:
        """Let the commits of a connection that joins without an ID renew no session. After its coordinator has hung,
        librdkafka gives its ID up, but still sends a pending commit with it."""
        for member in self.roster if line is not None else ():
            if member.commit_line is line:
                member.committed_at = 0.0
                self._wake_by(max(now, member.expires_at))

    def _rejoin(self, request: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        if request.member_id in self.roster.pending:
            self._check_join(request)
            del self.roster.pending[request.member_id]
            self._add(request.member_id, request, now, reply)
            return
        member = self.roster.get(request.member_id, request.instance_id)
        self._check_join(request, member)
        member.heard_at = now
        unchanged = member.protocols == request.protocols
        if self.state == PREPARING:
            self._update(member, request, reply)
            self._complete_if_ready(now)
        elif unchanged and (
            self.state == COMPLETING or (self.state == STABLE and self.leader not in (None, member.member_id))
        ):
            reply(self._join_result(member))
        else:
            why = self._rejoin_reason(member, unchanged or self._has_same_subscription(member, request), request.reason)
            self._update(member, request, reply)
            self.prepare(Cause.REJOINED, why, now)

    def _rejoin_reason(self, member: GroupMember, same: bool, reason: str) -> str:
        what = "rejoined" if same else "rejoined with a different subscription"
        leads = "leader " if member.member_id == self.leader else "member "
        return f"{leads}{short_name(member.member_id)} {what}{': ' + reason if reason else ''}"

    def _add(self, member_id: str, request: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        self.roster.add(
            GroupMember(
                member_id,
                request.instance_id,
                request.client_id,
                request.client_host,
                request.session_ms,
                request.rebalance_ms,
                request.protocols,
                heard_at=now,
                on_joined=reply,
                line=request.line,
            )
        )
        if self.state == EMPTY:
            self.protocol_type = request.protocol_type
        text = (
            f"new member {short_name(member_id)} from "
            f"{request.client_host.lstrip('/')}{': ' + request.reason if request.reason else ''}"
        )
        if self.state != PREPARING:
            self.prepare(Cause.JOINED, text, now)
            return
        self._mark_unsaved(text)
        if now < self._initial_until:  # members are still arriving: wait for the next one too
            self._initial_until = min(now + self._settings.initial_delay_s, self._deadline)
        self._complete_if_ready(now)

    def _update(self, member: GroupMember, request: JoinRequest, reply: GroupReply[JoinResult] | None) -> None:
        member.answer_join(GroupError(errors.REBALANCE_IN_PROGRESS, member_id=member.member_id))  # to its older try
        self.roster.update(member, request)
        member.on_joined = reply

    def _replace(
        self, member: GroupMember, new_id: str, request: JoinRequest, now: float, reply: GroupReply[JoinResult]
    ) -> None:
        """A static member came back under a new id: the old one is fenced (KIP-345)."""
        before = self.leader
        same = self.state == STABLE and self._has_same_subscription(member, request)
        member.refuse(errors.FENCED_INSTANCE_ID)
        if self.leader == member.member_id:
            self.leader = new_id
        self.roster.rename(member, new_id)
        member.heard_at = now
        self._update(member, request, None if same else reply)
        if not same:
            if self.state == PREPARING:
                self._complete_if_ready(now)
            else:
                self.prepare(
                    Cause.RETURNED, f"static member {request.instance_id} rejoined as {short_name(new_id)}", now
                )
            return
        if request.can_skip:
            response = self._join_result(member)._replace(skip_assignment=self.leader == new_id)
        else:  # with the old id as the leader, the client asks for its assignment and does not make one (KIP-814)
            response = self._join_result(member)._replace(leader=before or "", members=())
        self._host.persist(self, answer_if_saved(reply, response, new_id))

    def _has_same_subscription(self, member: GroupMember, request: JoinRequest) -> bool:
        """Whether a rebalance would have the same result.
        Only topics are compared, because a restarted member owns no partitions."""
        old, new = self._topics(member.protocols), self._topics(request.protocols)
        own = next((name for name, _ in request.protocols if name == self.protocol), None)
        return own is not None and old == new

    def _topics(self, protocols: tuple[tuple[str, bytes], ...]) -> frozenset[str] | None:
        metadata = next((metadata for name, metadata in protocols if name == self.protocol), b"")
        return topics_of(metadata) if self.protocol_type == CONSUMER else None

    def _check_join(self, request: JoinRequest, requester: GroupMember | None = None) -> None:
        """Validate a JoinGroup.

        :raises GroupError: the member shares no protocol with the group, or would exceed its limits.
        """
        if not request.protocol_type or not request.protocols:
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
        alone = len(self.roster) == (requester is not None)
        if not alone and (request.protocol_type != self.protocol_type or not self.roster.agrees(request, requester)):
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
        before = requester.nbytes if requester is not None else 0
        size, limits = request.nbytes, self._settings
        times = limits.growth if requester is not None else 1
        whole = self.roster.nbytes + size - before
        if size > times * limits.member_bytes_max or whole > times * limits.group_bytes_max:
            raise GroupError(
                errors.MESSAGE_TOO_LARGE, f"{size} bytes of metadata exceed the limit of group {self.name}"
            )
        if size > before and not self._host.has_space(size - before, request.client_host):
            raise GroupError(
                errors.GROUP_MAX_SIZE_REACHED, f"{size} more bytes would exceed the coordinator's memory limit"
            )

    def _check_alive(self) -> None:
        if self.state == DEAD:  # it is being deleted, or has another coordinator now: the client asks for that again
            raise GroupError(errors.COORDINATOR_NOT_AVAILABLE)

    # ── rebalances ──────────────────────────────────────────────────────────────────────────────────────────────────

    def prepare(self, cause: Cause, text: str, now: float) -> None:
        """End the present generation: all members have to join again."""
        self._rebalance = self._host.rebalances.begin(self.name, self.generation, len(self.roster), cause, text, now)
        first = self.state == EMPTY
        self._move(GroupTransition.GENERATION_ENDS)
        self._sync_until = NEVER
        self._deadline = now + self._longest_s()
        self._initial_until = min(now + self._settings.initial_delay_s, self._deadline) if first else 0.0
        self._wake_by(self._deadline)
        for member in list(self.roster):
            member.answer_sync(GroupError(errors.REBALANCE_IN_PROGRESS))
        self._complete_if_ready(now)

    def _longest_s(self) -> float:
        return max((member.rebalance_ms for member in self.roster), default=0) / 1000

    def _mark_unsaved(self, text: str) -> None:
        if self._rebalance is not None:
            self._rebalance.note(text)

    def _end_rebalance(self, now: float) -> None:
        rebalance, self._rebalance = self._rebalance, None
        if rebalance is not None:
            self._host.rebalances.end(rebalance, len(self.roster), now)

    def _complete_if_ready(self, now: float) -> None:
        if self.state != PREPARING:
            return
        if now < self._initial_until:
            self._wake_by(self._initial_until)
            return
        expects_members = self.roster.pending and now < self._ids_until
        if expects_members:
            self._wake_by(self._ids_until)
        missing = expects_members or any(member.on_joined is None for member in self.roster)
        if not missing or now >= self._deadline:
            self._complete(now)

    def _complete(self, now: float) -> None:
        """Begin a new generation with the members that have joined."""
        for member in [m for m in self.roster if m.on_joined is None and m.instance_id is None]:
            self._mark_unsaved(f"member {short_name(member.member_id)} did not rejoin in time")
            self._forget(member)
        joined = [member for member in self.roster if member.on_joined is not None]
        if self.roster.members and not joined:  # only static members, and none has joined: their sessions decide
            self._deadline = now + max(self._longest_s(), 1.0)
            self._wake_by(self._deadline)
            return
        self.generation = wrap_counter(self.generation + 1)
        self._left_topics = frozenset()
        if not joined:
            self._move(GroupTransition.NOBODY_JOINED)
            self.protocol = self.leader = None
            self._host.persist(self, lambda _failed: None)
            self._end_rebalance(now)
            return
        self.protocol = self.roster.vote()
        present = [member.member_id for member in joined if not member.gone] or [joined[0].member_id]
        self.leader = self.leader if self.leader in present else present[0]
        self._move(GroupTransition.MEMBERS_JOINED)
        self._sync_until = now + self._longest_s()
        self._wake_by(self._sync_until)
        if self._rebalance is not None:
            self._rebalance.joined = now
        for member in joined:
            member.answered(now)
            member.synced = False
            self._wake_by(member.expires_at)
        for member in joined:
            member.answer_join(self._join_result(member))

    def _join_result(self, member: GroupMember) -> JoinResult:
        all_members: tuple[tuple[str, str | None, bytes], ...] = ()
        if member.member_id == self.leader:
            all_members = tuple((m.member_id, m.instance_id, m.metadata(self.protocol)) for m in self.roster)
        return JoinResult(
            member.member_id, self.generation, self.protocol_type, self.protocol, self.leader or "", all_members
        )

    # ── SyncGroup, Heartbeat, LeaveGroup ────────────────────────────────────────────────────────────────────────────

    def sync(
        self,
        member_id: str,
        instance_id: str | None,
        generation: int,
        protocol: tuple[str | None, str | None],
        assignments: dict[str, bytes],
        now: float,
        reply: GroupReply[SyncResult],
    ) -> None:
        """Handle a SyncGroup: a member asks what to read. The leader's request has the assignments of all members.

        `protocol` is (type, name); older clients send None for both.

        :raises GroupError: the member is not of this generation, or the next one is being prepared.
        """
        member = self._current(member_id, instance_id, generation)
        if protocol[0] not in (None, self.protocol_type) or protocol[1] not in (None, self.protocol):
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
        if self.state == PREPARING:
            raise GroupError(errors.REBALANCE_IN_PROGRESS)
        member.heard_at, member.synced = now, True
        if self.state == STABLE:
            reply(self._synced(member))
            return
        member.answer_sync(GroupError(errors.REBALANCE_IN_PROGRESS))  # an older try of the same member
        size = sum(len(key) + len(value) for key, value in assignments.items())
        if member_id == self.leader and (size > self._settings.group_bytes_max or not self._host.has_space(size)):
            reply(GroupError(errors.MESSAGE_TOO_LARGE))  # the member is removed, or it would lead and fail again
            self._remove(member, Cause.OTHER, f"leader {short_name(member_id)} sent assignments of {size} bytes", now)
            return
        member.on_synced = reply
        if member_id == self.leader:
            self._assign(assignments)

    def _synced(self, member: GroupMember) -> SyncResult:
        return SyncResult(self.protocol_type, self.protocol, member.assignment)

    def _assign(self, assignments: dict[str, bytes]) -> None:
        generation = self.generation
        self.roster.assign(assignments)
        self._host.persist(self, partial(self._on_assignment_stored, generation))

    def _on_assignment_stored(self, generation: int, failed: GroupError | None) -> None:
        """The assignment is committed, or could not be."""
        if self.state != COMPLETING or self.generation != generation:
            return  # another rebalance began meanwhile, which responded to all waiting members
        now = self._host.now()
        if failed is not None:
            self.roster.assign({})
            for member in list(self.roster):
                member.answer_sync(GroupError(failed.kafka_code))
            self.prepare(Cause.OTHER, f"the assignment could not be committed (error {failed.kafka_code})", now)
            return
        self._move(GroupTransition.ASSIGNMENT_COMMITTED)
        self._end_rebalance(now)
        for member in [member for member in self.roster if member.on_synced is not None]:
            member.answered(now)
            self._wake_by(member.expires_at)
            member.answer_sync(self._synced(member))

    def _current(self, member_id: str, instance_id: str | None, generation: int) -> GroupMember:
        """Find a member of this generation. :raises GroupError: it is unknown, fenced, or of another generation."""
        self._check_alive()
        member = self.roster.get(member_id, instance_id)
        if generation != self.generation:
            raise GroupError(errors.ILLEGAL_GENERATION)
        return member

    def heartbeat(self, member_id: str, instance_id: str | None, generation: int, now: float) -> None:
        """Handle a heartbeat. :raises GroupError: the member is not of this generation, or has to join again."""
        self._current(member_id, instance_id, generation).heard_at = now
        if self.state == STABLE and self.leader is None and now >= self._rebalance_at:
            self.prepare(Cause.OTHER, "it was converted from the consumer protocol", now)
        if self.state == PREPARING:
            raise GroupError(errors.REBALANCE_IN_PROGRESS)

    def leave(self, member_id: str, instance_id: str | None, now: float, reason: str = "") -> None:
        """Remove a member that leaves. A static member may be named by its instance id alone.

        :raises GroupError: it is unknown.
        """
        self._check_alive()
        if self.roster.pending.pop(member_id, None) is not None:
            self._complete_if_ready(now)
            return
        known = self.roster.of_instance(instance_id) if not member_id else None
        member = known or self.roster.get(member_id, instance_id)
        text = f"member {short_name(member.member_id)} left{': ' + reason if reason else ''}"
        self._remove(member, Cause.LEFT, text, now)

    def _forget(self, member: GroupMember) -> None:
        if member.assignment:
            self._left_topics |= topics_of(member.metadata(self.protocol)) or frozenset()
        self.roster.remove(member)
        if self.leader == member.member_id:
            self.leader = None
        member.refuse(errors.UNKNOWN_MEMBER_ID)

    def _remove(self, member: GroupMember, cause: Cause, text: str, now: float) -> None:
        self._forget(member)
        if self.state in (STABLE, COMPLETING):
            self.prepare(cause, text, now)
        else:
            self._mark_unsaved(text)
            self._complete_if_ready(now)

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _wake_by(self, at: float) -> None:
        if at < self.wake_at:
            self.wake_at = at
            self._host.alarm(self, at)

    def tick(self, now: float) -> None:
        """Remove expired members and unused member IDs, and end the waits that have timed out."""
        if now < self.wake_at:
            return
        self.wake_at = NEVER
        pending = self.roster.pending
        for member_id in [member_id for member_id, until in pending.items() if until <= now]:
            del pending[member_id]
        for member in list(self.roster):
            if member.is_expired(now) and self.roster.same(member):
                silence = f"member {short_name(member.member_id)} sent no heartbeat for {now - member.heard_at:.1f} s"
                self._remove(member, Cause.SESSION, silence, now)
        if now >= self._sync_until and self.state in (COMPLETING, STABLE):
            self._drop_unsynced(now)
        self._complete_if_ready(now)
        self._set_wake(now)

    def _drop_unsynced(self, now: float) -> None:
        """Remove members that joined but never sent SyncGroup. Otherwise their partitions would not be consumed."""
        self._sync_until = NEVER
        late = [member for member in self.roster if not member.synced]
        for member in late[1:]:
            self._forget(member)
        if late:
            names = ", ".join(member.member_id for member in late)
            self._remove(late[0], Cause.SYNC, f"no SyncGroup in time from {names}", now)

    def _set_wake(self, now: float) -> None:
        times = [member.next_check_at(now) for member in self.roster]
        times += self.roster.pending.values()
        if self.state == PREPARING:
            times += [self._deadline, self._initial_until, self._ids_until]
        if any(not member.synced for member in self.roster):
            times.append(self._sync_until)
        at = min((at for at in times if at > now), default=NEVER)
        if at < NEVER:
            self._wake_by(at)

    def abandon(self, code: int) -> None:
        """Fail all pending requests with `code`, because another node coordinates the group now."""
        self._move(GroupTransition.ABANDONED)
        for member in list(self.roster):
            member.refuse(code)

    def seal(self) -> bool:
        """Begin to delete the group if it has no members. Requests for it meanwhile get a retriable error."""
        if self.state != EMPTY:
            return False
        self._move(GroupTransition.DELETION_BEGINS)
        self.roster.pending.clear()
        return True

    def unseal(self) -> None:
        """Use the group again, because it could not be deleted."""
        if self.state == DEAD:
            self._move(GroupTransition.DELETION_FAILED)

    # ── offsets ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def check_commit(
        self,
        member_id: str,
        instance_id: str | None,
        generation: int,
        now: float,
        *,
        in_transaction: bool = False,
        line: MemberConnection | None = None,
    ) -> None:
        """Check that this member may commit offsets. Generation -1 stands for a simple consumer or a tool, which may
        while the group has no members. Producers that commit in a transaction do not always know a member: they are
        fenced by their epochs (KIP-447).

        :raises GroupError: it may not; the error has Kafka's code.
        """
        self._check_alive()
        unnamed = not member_id and instance_id is None
        if generation < 0 and (self.state == EMPTY or (unnamed and in_transaction)):
            return
        if generation < 0 and unnamed:
            raise GroupError(errors.UNKNOWN_MEMBER_ID)
        member = self._current(member_id, instance_id, generation)
        if self.state == COMPLETING and not in_transaction:
            raise GroupError(errors.REBALANCE_IN_PROGRESS)
        member.committed_at, member.commit_line = now, line

    def subscribed(self) -> frozenset[str] | None:
        """The topics that members subscribe to; None if a subscription cannot be read."""
        known = [topics_of(member.metadata(self.protocol)) for member in self.roster]
        understood = [topics for topics in known if topics is not None]
        return self._left_topics.union(*understood) if len(understood) == len(known) else None

    def read_since(self, since_ms: int) -> frozenset[str] | None:
        """The topics that it may have read since then. A simple consumer's group never had members, so each offset
        counts by itself. A member that reads a quiet topic commits nothing, so its subscription counts."""
        if self.state == STABLE and self.protocol_type == CONSUMER:
            return self.subscribed()
        is_expired = self.state == EMPTY and not self.roster.pending and self.since_ms <= since_ms
        return frozenset() if is_expired else None

    # ── what the log holds ──────────────────────────────────────────────────────────────────────────────────────────

    def restored(self, now: float) -> None:
        """Give each member that was restored from a record a full session timeout to send a heartbeat."""
        self._move(GroupTransition.MEMBERS_LOADED if self.members else GroupTransition.NOBODY_LOADED)
        self._rebalance_at = now + max((member.session_ms for member in self.roster), default=0) / 1000
        self._set_wake(now)


# The coordinator's interface to a classic group: limits and callbacks.


@dataclass(frozen=True, slots=True)
class GroupSettings(OffsetLimits):
    """Limits; the names are Kafka's broker settings."""

    session_min_ms: int = 6_000
    session_max_ms: int = 1_800_000
    initial_delay_s: float = 3.0
    """group.initial.rebalance.delay.ms: how long a first generation waits for more members."""
    max_size: int = 2_000
    """group.max.size. The JoinGroup response to the group's leader lists all members."""
    member_bytes_max: int = 2 << 20
    """Bytes of a new member's metadata under all its protocols: enough for 20,000 topics by name under two protocols.
    It is sent to the leader, and stored with the group."""
    group_bytes_max: int = 4 << 20
    """Bytes of all members' metadata up to which new members are accepted, and of an assignment. Kafka stores at most 1
    MiB, which is the assignment and the metadata of the chosen protocol; clients send metadata for two or
    three protocols."""
    growth: int = 2
    """Present members may send so many times as much as new ones, because they name their partitions beside their
    topics. Otherwise a group would be accepted at its first rebalance and refused at the second."""

    def check_session(self, session_ms: int) -> None:
        """:raises GroupError: a member may not have a session of this length."""
        if not self.session_min_ms <= session_ms <= self.session_max_ms:
            raise GroupError(errors.INVALID_SESSION_TIMEOUT)


class Host(Protocol):
    """The coordinator services that a group needs."""

    rebalances: RebalanceLog

    def now(self) -> float:
        """The time in seconds, by the clock of all `now` arguments."""

    def new_id(self) -> str:
        """A unique part for a member's id."""

    def persist(self, group: Group, then: OnSaved) -> None:
        """Commit the group's present record (`encode_group`)."""

    def alarm(self, group: Group, at: float) -> None:
        """Call `group.tick` at the time `at`. Additional calls do no harm."""

    def account_memory(self, group: Group, nbytes: int, client_host: str = "") -> None:
        """The group's memory has changed by `nbytes`, for a member at `client_host` or for offsets."""

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        """Whether the groups may use `nbytes` more memory, for a member at `client_host` or for offsets."""


# A group as a record of the log: written when a generation is settled, and read by the next coordinator.


def encode_group(group: Group, now_ms: int) -> bytes:
    """Encode the group as the value of its record. `now_ms` is the wall-clock time, for tools that read the topic."""
    rows = [
        {
            "member_id": m.member_id,
            "group_instance_id": m.instance_id,
            "client_id": m.client_id,
            "client_host": m.client_host,
            "rebalance_timeout": m.rebalance_ms,
            "session_timeout": m.session_ms,
            "subscription": m.metadata(group.protocol),
            "assignment": m.assignment,
        }
        for m in group.roster
    ]
    return group_value(
        {
            "protocol_type": group.protocol_type,
            "generation": group.generation,
            "protocol": group.protocol,
            "leader": group.leader,
            "current_state_timestamp": now_ms,
            "members": rows,
        }
    )


def restore_group(group: Group, body: dict[str, Any], now: float) -> None:
    """Fill the group from its record (`nebula.cluster.groups.records.read_group`)."""
    group.protocol_type, group.generation = body["protocol_type"], body["generation"]
    group.protocol, group.leader = body["protocol"], body["leader"]
    group.since_ms = body["current_state_timestamp"]
    group.roster.clear()
    for row in body["members"]:
        member = GroupMember(
            row["member_id"],
            row["group_instance_id"],
            row["client_id"],
            row["client_host"],
            row["session_timeout"],
            row["rebalance_timeout"],
            ((group.protocol or "", bytes(row["subscription"])),),
            bytes(row["assignment"]),
            now,
        )
        group.roster.add(member)
    group.restored(now)
