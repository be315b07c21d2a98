"""GroupShard: the consumer groups of one partition of ``__consumer_offsets``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

from nebula.broker.coordinators.group_topics import GroupTopics
from nebula.broker.coordinators.shard import KeyedRow, OnCommit, Shard
from nebula.broker.coordinators.share_states import StateKeeper
from nebula.broker.replicas.replica import Replica
from nebula.cluster.groups import Cause, Committed, Group, GroupError, GroupSettings, RebalanceLog, restore
from nebula.cluster.groups import records as formats
from nebula.cluster.groups.assigned import AssignedGroup
from nebula.cluster.groups.classic.group import DEAD, EMPTY, record
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerGroupSettings
from nebula.cluster.groups.description import EpochHistory
from nebula.cluster.groups.migration import classic_record, upgraded_members
from nebula.cluster.groups.offsets import PartitionKey
from nebula.cluster.groups.share import ShareGroup, ShareGroupSettings
from nebula.cluster.groups.streams import StreamsGroup, StreamsGroupSettings
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import DecodeError
from nebula.wire import errors

AnyGroup = Group | AssignedGroup[Any, Any, Any]
"""A group of any protocol."""
NewGroup = TypeVar("NewGroup", bound=AnyGroup)
SHARE_SETTINGS = ShareGroupSettings()
GROUP = 1_000
"""Bytes that a group takes beside its members and offsets. This was measured."""
NEW_MOST = 512 << 20
"""A node makes no new groups while those that it coordinates take more bytes: 350,000 groups with one offset each. Expiry keeps a
cluster far below."""
MOST = 1 << 30
"""Up to so many bytes, groups that are already there may still grow. So a flood of new groups does not stop them."""

MEMBERS = 64 << 20
"""Bytes that members of all groups take: 40,000 with 700 bytes each. Beyond, only clients at addresses that have less than their share may
still join. One address has half of it at most: whoever sends half a megabyte about each of many members must not keep others out."""


class GroupShardOwner(Protocol):
    """What all shards of a node share."""

    settings: GroupSettings
    consumer_settings: ConsumerGroupSettings
    streams_settings: StreamsGroupSettings
    rebalances: RebalanceLog
    topics: GroupTopics
    states: StateKeeper

    @property
    def nbytes(self) -> int:
        """What all groups take, about."""

    def members_bytes(self) -> Counter[str]:
        """What members take, by the addresses of their clients."""

    def now(self) -> float: ...
    def wall_ms(self) -> int: ...
    def doubt_ms(self) -> int: ...
    def new_id(self) -> str: ...
    def alarm(self, group: AnyGroup, at: float) -> None: ...


class GroupShard(Shard):
    """The `Host` of its groups."""

    def __init__(self, owner: GroupShardOwner, index: int, replica: Replica) -> None:
        super().__init__(index, replica, owner.wall_ms)
        self._owner = owner
        self.doubt_ms = owner.doubt_ms
        self.groups: dict[str, AnyGroup] = {}
        self.nbytes = 0
        """What they take, about."""
        self.members_bytes: Counter[str] = Counter()
        """The part of it that is for members, by the addresses of their clients."""
        self._outdated: dict[str, list[bytes]] = {}
        """Keys of the records that a group has left which another one of its name has replaced. They go with the first record of that."""
        self._epochs = EpochHistory(owner.rebalances)
        self._in_transactions: dict[int, set[str]] = {}
        """Producer id → the groups with offsets in its open transaction."""
        self.rebalances, self.settings, self.consumer_settings = (
            owner.rebalances,
            owner.settings,
            owner.consumer_settings,
        )
        self.now, self.new_id, self.alarm = owner.now, owner.new_id, owner.alarm
        self.topic, self.topics_version, self.assign = owner.topics.topic, owner.topics.version, owner.topics.assign
        self.configured = owner.topics.configured
        self.states, self.begin_states = owner.states, owner.states.begin
        self._kinds: Mapping[type[AssignedGroup[Any, Any, Any]], Callable[[str], AssignedGroup[Any, Any, Any]]] = {
            ConsumerGroup: self.consumer_group,
            ShareGroup: self.share_group,
            StreamsGroup: self.streams_group,
        }
        """How the group of a record is found, by the kind of group that has such records."""

    def load(self, budget: int) -> int:
        """As in `Shard`."""
        before = self.loaded
        used = super().load(budget)
        if self.loaded and not before:
            for group in self.groups.values():
                if isinstance(group, AssignedGroup):
                    self._epochs.remember(group)
        return used

    def take_up(self, key: bytes, value: bytes) -> None:
        try:
            self._take_up(key, value)
        except GroupError as refused:  # records of both protocols; only a client can have written them
            raise DecodeError(str(refused)) from refused

    def _take_up(self, key: bytes, value: bytes) -> None:
        what = formats.read_key(key)
        if isinstance(what, formats.OffsetKey):
            committed = formats.read_offset(value)
            self.any_group(what.group).offsets.keep({(what.topic, what.partition): committed})
        elif what is not None:
            restore(self.group(what.group), formats.read_group(value), self.now())
        else:
            for kind, find in self._kinds.items():
                if (found := kind.records.decode_key(key)) is not None:
                    name, record = found
                    find(name).take_record(record, kind.records.decode_value(record.kind, value), self.now())

    def take_up_open(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        what = formats.read_key(key)
        if isinstance(what, formats.OffsetKey):
            committed = formats.read_offset(value) if value is not None else None
            self._wait(self.any_group(what.group), producer_id, {(what.topic, what.partition): committed})

    def abandon(self) -> None:
        for group in self.groups.values():
            group.abandon(errors.NOT_COORDINATOR)

    # ── groups ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def any_group(self, name: str) -> AnyGroup:
        """The group, made if it is not known.

        :raises GroupError: there are too many.
        """
        found = self.groups.get(name)
        return found if found is not None else self.group(name)

    def group(self, name: str) -> Group:
        """The group with the classic protocol, made if it is not known.

        :raises GroupError: there are too many, or it has members with another protocol.
        """
        found = self.groups.get(name)
        return found if isinstance(found, Group) else self._begin(Group(name, self.settings, self))

    def consumer_group(self, name: str) -> ConsumerGroup:
        """The group with the consumer protocol, made if it is not known. A running classic group is upgraded with its members.

        :raises GroupError: there are too many, or it cannot be upgraded.
        """
        found = self.groups.get(name)
        if isinstance(found, ConsumerGroup):
            return found
        if found is not None and found.state == DEAD:
            raise GroupError(errors.COORDINATOR_NOT_AVAILABLE)
        if isinstance(found, AssignedGroup):
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a consumer group.")
        made, now = ConsumerGroup(name, self._owner.consumer_settings, self), self.now()
        if found is None or found.state == EMPTY or not self.loaded:
            return self._begin(made)
        members = upgraded_members(found, made, now)
        self._begin(made, running=True).begin(members, found.generation)
        return made

    def share_group(self, name: str) -> ShareGroup:
        """The share group, made if no group has this name.

        :raises GroupError: there are too many, or a group of another kind has it.
        """
        found = self.groups.get(name)
        if isinstance(found, ShareGroup):
            return found
        if found is not None and not found.blank:
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a share group.")
        return self._begin(ShareGroup(name, SHARE_SETTINGS, self))

    def streams_group(self, name: str) -> StreamsGroup:
        """The group of an application of Kafka Streams, made if it is not known. It takes the place of an empty classic one.

        :raises GroupError: there are too many, or the group is of another kind.
        """
        found = self.groups.get(name)
        if isinstance(found, StreamsGroup):
            return found
        if found is not None and found.state == DEAD:
            raise GroupError(errors.COORDINATOR_NOT_AVAILABLE)
        if isinstance(found, AssignedGroup) or (found is not None and found.state != EMPTY):
            raise GroupError(errors.GROUP_ID_NOT_FOUND, f"Group {name} is not a streams group.")
        return self._begin(StreamsGroup(name, self._owner.streams_settings, self))

    def downgrade(self, group: ConsumerGroup) -> None:
        """All members speak the classic protocol: from now on they decide themselves who reads what."""
        if self.groups.get(group.name) is group:
            body = classic_record(group, self.wall_ms())
            made = self._begin(Group(group.name, self.settings, self), running=True)
            restore(made, body, self.now())
            text = "no member of the consumer protocol is left"
            made.prepare(Cause.OTHER, text, self.now())

    def _begin(self, group: NewGroup, *, running: bool = False) -> NewGroup:
        """Put a new group into its place. One of another protocol gives it its offsets. `running`: that one has members, and the new one
        will have them."""
        before = self.groups.get(group.name)
        if before is None:
            if self.loaded and self._owner.nbytes > NEW_MOST:
                raise GroupError(errors.GROUP_MAX_SIZE_REACHED, f"the groups take more than {NEW_MOST >> 20} MiB")
        elif (before.state != EMPTY or (isinstance(before, ShareGroup) and not before.blank)) and not running:
            text = f"Group {group.name} has members that speak another group protocol."
            raise GroupError(errors.INCONSISTENT_GROUP_PROTOCOL, text)
        else:
            if self.loaded and not before.blank:
                self._outdated[group.name] = self._keys(before)
            before.abandon(errors.REBALANCE_IN_PROGRESS)
            if isinstance(before, Group):
                before.roster.clear()
            else:
                before.forget_members()
            self._drop(before)
        self.groups[group.name] = group
        self.nbytes += GROUP + len(group.name)
        if before is not None:
            group.inherit(before)
        return group

    def _keys(self, group: AnyGroup) -> list[bytes]:
        """The keys of all records about a group, those of its offsets apart."""
        own = group.keys if isinstance(group, AssignedGroup) else [formats.group_key(group.name)]
        return own + self._outdated.get(group.name, [])

    def _drop(self, group: AnyGroup) -> None:
        if self.groups.get(group.name) is group:
            del self.groups[group.name]
            self.nbytes -= GROUP + len(group.name) + group.nbytes

    def grown(self, group: AnyGroup, nbytes: int, client_host: str = "") -> None:
        """A group takes so much more memory, or less. One that was deleted does not count any more."""
        if self.groups.get(group.name) is group:
            self.nbytes += nbytes
            if client_host:
                self.members_bytes[client_host] += nbytes
                if not self.members_bytes[client_host]:
                    del self.members_bytes[client_host]

    def has_room(self, nbytes: int, client_host: str = "") -> bool:
        """May existing groups take so many more bytes?"""
        whole = self._owner.nbytes + nbytes
        if not client_host or whole > MOST or whole <= MEMBERS // 4:
            return whole <= MOST
        taken = self._owner.members_bytes()
        own = taken[client_host] + nbytes
        return own <= MEMBERS // max(2, len(taken) + 1) or (own <= MEMBERS // 2 and taken.total() + nbytes <= MEMBERS)

    def tidy(self, group: AnyGroup) -> None:
        """Drop the group if it is still empty: a refused request must not leave one behind."""
        if group.blank:
            self._drop(group)

    # ── writing ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def persist(self, group: Group, then: OnCommit) -> None:
        """Commit a group's metadata."""
        group.since_ms = self.wall_ms()
        self.save(group, [(formats.group_key(group.name), record(group, group.since_ms))], then)

    def save(self, group: AnyGroup, rows: Sequence[KeyedRow], then: OnCommit) -> None:
        """Commit records of a group, and delete those that another one has left under its name."""
        if isinstance(group, AssignedGroup):
            self._epochs.look(group, self.now())
        outdated = self._outdated.pop(group.name, [])

        def stored(code: int) -> None:
            if code and outdated:
                self._outdated[group.name] = outdated
            then(code)

        self.write([*((key, None) for key in outdated), *rows], stored)

    def commit(
        self,
        group: AnyGroup,
        offsets: dict[PartitionKey, Committed],
        then: OnCommit,
        producer: ProducerEpoch | None = None,
    ) -> None:
        """Commit offsets of a group. They can be read once they are committed.

        `producer`: they belong to its transaction, and can be read when that is committed too.
        """
        more = group.offsets.growth(offsets)
        if more > 0 and not self.has_room(more):
            then(errors.INVALID_COMMIT_OFFSET_SIZE)
            return
        rows: list[KeyedRow] = [
            (formats.offset_key(group.name, *place), formats.offset_value(committed))
            for place, committed in offsets.items()
        ]
        group.offsets.flying.update(offsets.keys())

        def stored(code: int) -> None:
            group.offsets.land(offsets.keys())
            if not code and producer is not None:
                self._wait(group, producer.producer_id, offsets)
            elif not code:
                group.offsets.keep(offsets)
            then(errors.INVALID_COMMIT_OFFSET_SIZE if code == errors.MESSAGE_TOO_LARGE else code)

        self.write(rows, stored, producer)

    def _wait(self, group: AnyGroup, producer_id: int, offsets: Mapping[PartitionKey, Committed | None]) -> None:
        group.offsets.wait(producer_id, offsets)
        self._in_transactions.setdefault(producer_id, set()).add(group.name)

    def end_transaction(self, producer_id: int, committed: bool) -> None:
        """The marker of a producer's transaction is committed: its offsets count, or are forgotten."""
        for name in self._in_transactions.pop(producer_id, ()):
            group = self.groups[name]
            group.offsets.end_transaction(producer_id, committed)
            self.tidy(group)

    def forget(self, group: AnyGroup, places: Iterable[PartitionKey], then: OnCommit) -> None:
        """Delete some of a group's offsets, also if they are not committed yet."""
        known = [place for place in places if place in group.offsets or group.offsets.flying[place]]
        if not known:
            then(0)
            return
        group.offsets.flying.update(known)

        def stored(code: int) -> None:
            group.offsets.land(known)
            if not code:
                group.offsets.drop(known)
            then(code)

        self.write([(formats.offset_key(group.name, *place), None) for place in known], stored)

    def end_deleted(self, group: ShareGroup, topic_ids: Container[bytes]) -> int:
        """A share group forgets those of these topics that were deleted. Returns how many it has read."""
        gone = [topic_id for topic_id in group.begun if topic_id in topic_ids]
        if gone:
            self.states.end(
                group, [place for place in group.begun_places() if place.topic_id in gone], lambda _codes: None
            )
            group.end_topics(gone)
            group.save(lambda _code: None)
        return len(gone)

    def delete(self, group: AnyGroup, then: OnCommit) -> None:
        """Delete a group with its offsets. Until that is committed, clients are told to ask again."""
        if group.offsets.waiting:
            then(errors.NON_EMPTY_GROUP)
            return
        if not group.seal():  # somebody else's deletion is on its way: asked again, there is no group
            then(errors.COORDINATOR_NOT_AVAILABLE if group.state == DEAD else errors.NON_EMPTY_GROUP)
            return
        places = {*group.offsets, *group.offsets.flying}
        rows: list[KeyedRow] = [(formats.offset_key(group.name, *place), None) for place in places]

        def stored(code: int) -> None:
            if not code:
                self._drop(group)
                self._outdated.pop(group.name, None)
                if isinstance(group, ShareGroup):
                    self.states.end(group, group.begun_places(), lambda _codes: None)
            elif self.alive:
                group.unseal()
            then(code)

        self.write([*rows, *((key, None) for key in self._keys(group))], stored)
