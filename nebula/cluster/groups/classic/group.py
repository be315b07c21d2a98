"""Group: the state machine of one group. The package's docstring explains it; here are the transitions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any, Protocol

from nebula.cluster.groups.classic.member import (
    CONSUMER,
    GroupMember,
    JoinRequest,
    JoinResult,
    Protocols,
    SyncResult,
    called,
    topics_of,
)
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
        super().__init__(name, partial(host.grown, self))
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
        self.roster = Roster(self._grown)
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
    def blank(self) -> bool:
        """Whether the group has no members, offsets or record, so that it can be dropped without loss."""
        return self.idle and self.generation == 0 and not self.offsets.wanted

    @property
    def idle(self) -> bool:
        """Whether the group has no members, pending members or offsets, so that it may be deleted."""
        return self.unused and not self.offsets

    @property
    def unused(self) -> bool:
        """Whether the group has no members, no pending members, and no offsets that are being committed or deleted."""
        return self.state == EMPTY and not (self.roster.pending or self.offsets.flying or self.offsets.waiting)

    @property
    def patience(self) -> float:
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

    def join(self, ask: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        """Handle a JoinGroup: a member wants to take part in the next generation. :raises GroupError: it may not."""
        self._check_alive()
        self._settings.check_session(ask.session_ms)
        if ask.member_id:
            self._rejoin(ask, now, reply)
        else:
            self._join_new(ask, now, reply)

    def _join_new(self, ask: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        known = self.roster.of_instance(ask.instance_id)
        self._check_ask(ask, known)
        member_id = f"{(ask.instance_id or ask.client_id)[:NAME_MAX]}-{self._host.new_id()}"
        if known is not None:
            self._replace(known, member_id, ask, now, reply)
            return
        if len(self.roster) + len(self.roster.pending) >= self._settings.max_size:
            raise GroupError(errors.GROUP_MAX_SIZE_REACHED)
        if ask.require_id and ask.instance_id is None:
            self.roster.pending[member_id] = until = now + ask.session_ms / 1000
            self._ids_until = now + ID_GRACE_S
            self._wake(min(until, self._ids_until))
            raise GroupError(errors.MEMBER_ID_REQUIRED, member_id=member_id)
        self._add(member_id, ask, now, reply)

    def _rejoin(self, ask: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        if ask.member_id in self.roster.pending:
            self._check_ask(ask)
            del self.roster.pending[ask.member_id]
            self._add(ask.member_id, ask, now, reply)
            return
        member = self.roster.get(ask.member_id, ask.instance_id)
        self._check_ask(ask, member)
        member.heard_at = now
        unchanged = member.protocols == ask.protocols
        if self.state == PREPARING:
            self._update(member, ask, reply)
            self._complete_if_ready(now)
        elif unchanged and (
            self.state == COMPLETING or (self.state == STABLE and self.leader not in (None, member.member_id))
        ):
            reply(self._joined(member))
        else:
            why = self._why(member, unchanged or self._asks_the_same(member, ask), ask.reason)
            self._update(member, ask, reply)
            self.prepare(Cause.REJOINED, why, now)

    def _why(self, member: GroupMember, same: bool, reason: str) -> str:
        what = "rejoined" if same else "rejoined with a different subscription"
        leads = "leader " if member.member_id == self.leader else "member "
        return f"{leads}{called(member.member_id)} {what}{': ' + reason if reason else ''}"

    def _add(self, member_id: str, ask: JoinRequest, now: float, reply: GroupReply[JoinResult]) -> None:
        self.roster.add(
            GroupMember(
                member_id,
                ask.instance_id,
                ask.client_id,
                ask.client_host,
                ask.session_ms,
                ask.rebalance_ms,
                ask.protocols,
                heard_at=now,
                on_joined=reply,
                line=ask.line,
            )
        )
        if self.state == EMPTY:
            self.protocol_type = ask.protocol_type
        text = (
            f"new member {called(member_id)} from "
            f"{ask.client_host.lstrip('/')}{': ' + ask.reason if ask.reason else ''}"
        )
        if self.state != PREPARING:
            self.prepare(Cause.JOINED, text, now)
            return
        self._note(text)
        if now < self._initial_until:  # members are still arriving: wait for the next one too
            self._initial_until = min(now + self._settings.initial_delay_s, self._deadline)
        self._complete_if_ready(now)

    def _update(self, member: GroupMember, ask: JoinRequest, reply: GroupReply[JoinResult] | None) -> None:
        member.answer_join(GroupError(errors.REBALANCE_IN_PROGRESS, member_id=member.member_id))  # to its older try
        self.roster.update(member, ask)
        member.on_joined = reply

    def _replace(
        self, member: GroupMember, new_id: str, ask: JoinRequest, now: float, reply: GroupReply[JoinResult]
    ) -> None:
        """A static member came back under a new id: the old one is fenced (KIP-345)."""
        before = self.leader
        same = self.state == STABLE and self._asks_the_same(member, ask)
        member.refuse(errors.FENCED_INSTANCE_ID)
        if self.leader == member.member_id:
            self.leader = new_id
        self.roster.rename(member, new_id)
        member.heard_at = now
        self._update(member, ask, None if same else reply)
        if not same:
            if self.state == PREPARING:
                self._complete_if_ready(now)
            else:
                self.prepare(Cause.RETURNED, f"static member {ask.instance_id} rejoined as {called(new_id)}", now)
            return
        if ask.can_skip:
            response = self._joined(member)._replace(skip_assignment=self.leader == new_id)
        else:  # with the old id as the leader, the client asks for its assignment and does not make one (KIP-814)
            response = self._joined(member)._replace(leader=before or "", members=())
        self._host.persist(self, answer_if_saved(reply, response, new_id))

    def _asks_the_same(self, member: GroupMember, ask: JoinRequest) -> bool:
        """Whether a rebalance would have the same result.
        Only topics are compared, because a restarted member owns no partitions."""
        old, new = self._topics(member.protocols), self._topics(ask.protocols)
        own = next((name for name, _ in ask.protocols if name == self.protocol), None)
        return own is not None and old == new

    def _topics(self, protocols: tuple[tuple[str, bytes], ...]) -> frozenset[str] | None:
        metadata = next((metadata for name, metadata in protocols if name == self.protocol), b"")
        return topics_of(metadata) if self.protocol_type == CONSUMER else None

    def _check_ask(self, ask: JoinRequest, asker: GroupMember | None = None) -> None:
        """Validate a JoinGroup.

        :raises GroupError: the member shares no protocol with the group, or would exceed its limits.
        """
        if not ask.protocol_type or not ask.protocols:
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
        alone = len(self.roster) == (asker is not None)
        if not alone and (ask.protocol_type != self.protocol_type or not self.roster.agrees(ask, asker)):
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL)
        before = asker.nbytes if asker is not None else 0
        size, limits = ask.nbytes, self._settings
        times = limits.growth if asker is not None else 1
        whole = self.roster.nbytes + size - before
        if size > times * limits.member_bytes_max or whole > times * limits.group_bytes_max:
            raise GroupError(
                errors.MESSAGE_TOO_LARGE, f"{size} bytes of metadata exceed the limit of group {self.name}"
            )
        if size > before and not self._host.has_space(size - before, ask.client_host):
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
        self._wake(self._deadline)
        for member in list(self.roster):
            member.answer_sync(GroupError(errors.REBALANCE_IN_PROGRESS))
        self._complete_if_ready(now)

    def _longest_s(self) -> float:
        return max((member.rebalance_ms for member in self.roster), default=0) / 1000

    def _note(self, text: str) -> None:
        if self._rebalance is not None:
            self._rebalance.note(text)

    def _over(self, now: float) -> None:
        rebalance, self._rebalance = self._rebalance, None
        if rebalance is not None:
            self._host.rebalances.end(rebalance, len(self.roster), now)

    def _complete_if_ready(self, now: float) -> None:
        if self.state != PREPARING:
            return
        if now < self._initial_until:
            self._wake(self._initial_until)
            return
        coming = self.roster.pending and now < self._ids_until
        if coming:
            self._wake(self._ids_until)
        missing = coming or any(member.on_joined is None for member in self.roster)
        if not missing or now >= self._deadline:
            self._complete(now)

    def _complete(self, now: float) -> None:
        """Begin a new generation with the members that have joined."""
        for member in [m for m in self.roster if m.on_joined is None and m.instance_id is None]:
            self._note(f"member {called(member.member_id)} did not rejoin in time")
            self._forget(member)
        joined = [member for member in self.roster if member.on_joined is not None]
        if self.roster.members and not joined:  # only static members, and none has joined: their sessions decide
            self._deadline = now + max(self._longest_s(), 1.0)
            self._wake(self._deadline)
            return
        self.generation = wrap_counter(self.generation + 1)
        self._left_topics = frozenset()
        if not joined:
            self._move(GroupTransition.NOBODY_JOINED)
            self.protocol = self.leader = None
            self._host.persist(self, lambda _failed: None)
            self._over(now)
            return
        self.protocol = self.roster.vote()
        present = [member.member_id for member in joined if not member.gone] or [joined[0].member_id]
        self.leader = self.leader if self.leader in present else present[0]
        self._move(GroupTransition.MEMBERS_JOINED)
        self._sync_until = now + self._longest_s()
        self._wake(self._sync_until)
        if self._rebalance is not None:
            self._rebalance.joined = now
        for member in joined:
            member.answered(now)
            member.synced = False
            self._wake(member.expires_at)
        for member in joined:
            member.answer_join(self._joined(member))

    def _joined(self, member: GroupMember) -> JoinResult:
        everybody: tuple[tuple[str, str | None, bytes], ...] = ()
        if member.member_id == self.leader:
            everybody = tuple((m.member_id, m.instance_id, m.metadata(self.protocol)) for m in self.roster)
        return JoinResult(
            member.member_id, self.generation, self.protocol_type, self.protocol, self.leader or "", everybody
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
            self._remove(member, Cause.OTHER, f"leader {called(member_id)} sent assignments of {size} bytes", now)
            return
        member.on_synced = reply
        if member_id == self.leader:
            self._assign(assignments)

    def _synced(self, member: GroupMember) -> SyncResult:
        return SyncResult(self.protocol_type, self.protocol, member.assignment)

    def _assign(self, assignments: dict[str, bytes]) -> None:
        generation = self.generation
        self.roster.assign(assignments)
        self._host.persist(self, partial(self._stored, generation))

    def _stored(self, generation: int, failed: GroupError | None) -> None:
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
        self._over(now)
        for member in [member for member in self.roster if member.on_synced is not None]:
            member.answered(now)
            self._wake(member.expires_at)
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
        text = f"member {called(member.member_id)} left{': ' + reason if reason else ''}"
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
            self._note(text)
            self._complete_if_ready(now)

    # ── time ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def _wake(self, at: float) -> None:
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
            if member.silent(now) and self.roster.same(member):
                silence = f"member {called(member.member_id)} sent no heartbeat for {now - member.heard_at:.1f} s"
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
        times = [member.look_at(now) for member in self.roster]
        times += self.roster.pending.values()
        if self.state == PREPARING:
            times += [self._deadline, self._initial_until, self._ids_until]
        if any(not member.synced for member in self.roster):
            times.append(self._sync_until)
        at = min((at for at in times if at > now), default=NEVER)
        if at < NEVER:
            self._wake(at)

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
        self, member_id: str, instance_id: str | None, generation: int, now: float, *, in_transaction: bool = False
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
        member.heard_at = now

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
        silent = self.state == EMPTY and not self.roster.pending and self.since_ms <= since_ms
        return frozenset() if silent else None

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

    def grown(self, group: Group, nbytes: int, client_host: str = "") -> None:
        """The group's memory has changed by `nbytes`, for a member at `client_host` or for offsets."""

    def has_space(self, nbytes: int, client_host: str = "") -> bool:
        """Whether the groups may use `nbytes` more memory, for a member at `client_host` or for offsets."""


MEMBER = 900
"""Bytes of memory that a member takes beside its own data and its assignment, as measured."""


class Roster:
    """The members of a group, their ids, and the protocols that all of them know.

    It counts how many know each protocol, so a join costs the same in a group of 2 and of 2,000.
    """

    def __init__(self, grown: Callable[[int, str], None] = lambda _bytes, _host: None) -> None:
        """`grown` is called with the number of bytes by which the members' memory grows or shrinks,
        and with the client's address."""
        self._grown = grown
        self.members: dict[str, GroupMember] = {}
        self.pending: dict[str, float] = {}
        """Member ids that were given out and not used yet (KIP-394) -> when they expire."""
        self._static: dict[str, str] = {}
        self._knowing: Counter[str] = Counter()
        """Protocol → how many members know it."""
        self.nbytes = 0
        """How many bytes all members have sent about themselves."""

    def __len__(self) -> int:
        return len(self.members)

    def __iter__(self) -> Iterator[GroupMember]:
        return iter(self.members.values())

    # ── finding ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, member_id: str, instance_id: str | None) -> GroupMember:
        """Find a member. :raises GroupError: it is unknown, or fenced by another process with the same instance id."""
        if instance_id is not None:
            known = self._static.get(instance_id)
            if known is None:
                raise GroupError(errors.UNKNOWN_MEMBER_ID)
            if known != member_id:
                raise GroupError(errors.FENCED_INSTANCE_ID)
        member = self.members.get(member_id)
        if member is None:
            raise GroupError(errors.UNKNOWN_MEMBER_ID)
        return member

    def of_instance(self, instance_id: str | None) -> GroupMember | None:
        return self.members.get(self._static.get(instance_id, "")) if instance_id is not None else None

    def same(self, member: GroupMember) -> bool:
        """Whether `member` still holds its member ID."""
        return self.members.get(member.member_id) is member

    # ── changing ────────────────────────────────────────────────────────────────────────────────────────────────────

    def add(self, member: GroupMember) -> None:
        self.members[member.member_id] = member
        if member.instance_id is not None:
            self._static[member.instance_id] = member.member_id
        self.nbytes += member.nbytes
        self._grown(MEMBER + member.nbytes + len(member.assignment), member.client_host)
        self._count(member.protocols, 1)

    def remove(self, member: GroupMember) -> None:
        del self.members[member.member_id]
        if member.instance_id is not None:
            self._static.pop(member.instance_id, None)
        self.nbytes -= member.nbytes
        self._grown(-(MEMBER + member.nbytes + len(member.assignment)), member.client_host)
        self._count(member.protocols, -1)

    def assign(self, assignments: Mapping[str, bytes]) -> None:
        """Set what each member reads; `assignments` has it by member id."""
        for member in self:
            before, member.assignment = len(member.assignment), assignments.get(member.member_id, b"")
            self._grown(len(member.assignment) - before, member.client_host)

    def update(self, member: GroupMember, ask: JoinRequest) -> None:
        """Update a member from its new JoinGroup request."""
        before = member.nbytes
        self._grown(-(MEMBER + before + len(member.assignment)), member.client_host)
        self._count(member.protocols, -1)
        member.client_id, member.client_host = ask.client_id, ask.client_host
        member.session_ms, member.rebalance_ms, member.protocols = ask.session_ms, ask.rebalance_ms, ask.protocols
        member.line = ask.line
        self._count(member.protocols, 1)
        self.nbytes += member.nbytes - before
        self._grown(MEMBER + member.nbytes + len(member.assignment), member.client_host)

    def rename(self, member: GroupMember, member_id: str) -> None:
        """Give a static member a new id. It keeps its place in the order of members."""
        old = member.member_id
        self.members = {member_id if key == old else key: value for key, value in self.members.items()}
        member.member_id = member_id
        self._static[str(member.instance_id)] = member_id

    def clear(self) -> None:
        for member in list(self):
            self.remove(member)

    def _count(self, protocols: Protocols, step: int) -> None:
        for name in {name for name, _ in protocols}:
            self._knowing[name] += step
            if not self._knowing[name]:
                del self._knowing[name]

    # ── protocols ───────────────────────────────────────────────────────────────────────────────────────────────────

    def agrees(self, ask: JoinRequest, asker: GroupMember | None = None) -> bool:
        """Whether all members would still have a protocol in common if this request were accepted."""
        own = {name for name, _ in asker.protocols} if asker is not None else set()
        others = len(self.members) - (asker is not None)
        return any(self._knowing[name] - (name in own) == others for name, _ in ask.protocols)

    def vote(self) -> str:
        """The protocol that most members prefer, among those that all support. Never called without members."""
        common = {name for name, count in self._knowing.items() if count == len(self.members)}
        votes = Counter(next(name for name, _ in member.protocols if name in common) for member in self)
        return max(sorted(votes), key=votes.__getitem__)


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
