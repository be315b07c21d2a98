"""Finds the IDs and keys that other partitions have, because added partitions have changed where a record goes.

A topic lists its recent partition counts in a config. Until the window has passed, a leader first asks the partitions
to which a record would go with any of these counts. That includes the present one, for clients that do not know it yet.

These rules keep two leaders from both storing an ID, or the first record of a key:

1. A leader responds only when it knows the partition count of the one that asks. An append is refused if the count has
   changed since it began. A new leader first confirms its cluster state, so it knows what its predecessor knew.
   So does a leader whose sender knows more partitions, and may have sent the ID elsewhere before.
2. An append claims its IDs before it asks. So of two appends of one ID, at least one finds the other's claim or record.
   The lower partition goes on, and the other append is refused with a retriable error. A claim ends with its append.
3. The version of a new key is a conflict unless its reader had the present partition count. So only the key's present
   partition accepts it, after it has asked the former ones for records that the reader has not seen.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from twisted.internet.defer import Deferred

from nebula.broker.calls.declaration import Handlers, PeerCall
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.calls import find_changed_keys, find_record_ids
from nebula.broker.kafka.conditions.id_tables import IdTables, IdWindow
from nebula.broker.kafka.conditions.log_slices import LogSlices, first_verifiable
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import FORMER_PARTITIONS
from nebula.cluster.former_partitions import former_counts, former_counts_config
from nebula.cluster.topics import Topic
from nebula.model import NebulaError, NotLeading, Offset, Term, TopicPartition
from nebula.raft import Overloaded
from nebula.records.partitioner import partition_of

STALE_METADATA_MS = 3_600_000
"""For how long clients may still use a former partition count. They refresh it after five minutes by default."""


def _recent_counts(topic: Topic, now_ms: int) -> dict[int, int]:
    """The partition counts with which records of the window may have been routed, and when each ended."""
    if FORMER_PARTITIONS not in topic.configs:
        return {}
    since_ms = now_ms - IdWindow.of(topic.configs).ms - STALE_METADATA_MS
    counts = former_counts(topic.configs).items()
    return {count: end_ms for count, end_ms in counts if 0 < count <= len(topic.partitions) and end_ms >= since_ms}


def note_partition_count(topic: Topic, now_ms: int) -> EditConfigs:
    """The command that must precede the addition of partitions."""
    text = former_counts_config(_recent_counts(topic, now_ms), {len(topic.partitions): now_ms})[FORMER_PARTITIONS]
    return EditConfigs("topic", topic.name, ((FORMER_PARTITIONS, "set", text),))


@dataclass(eq=False, slots=True)
class IdClaim:
    """The IDs that an append in progress may store."""

    replica: Replica
    ids: Collection[bytes]
    is_overtaken: bool = False
    """Whether another partition has been told that this one lacks one of them."""


@dataclass(eq=False, repr=False)
class OtherPartitions:
    """Asks the leaders of other partitions for IDs and keys, and responds to them."""

    cluster: ClusterView
    replicas: Replicas
    tables: IdTables
    turns: Turns
    wall_ms: Callable[[], int]
    _claims: set[IdClaim] = field(default_factory=set, init=False)
    _confirmed_terms: WeakKeyDictionary[Replica, Term] = field(default_factory=WeakKeyDictionary, init=False)

    async def confirm_partition_count(self, replica: Replica, is_sender_ahead: bool) -> None:
        """Follow rule 1. :raises Overloaded: the controller cannot confirm this node's state."""
        if self._confirmed_terms.get(replica) != (term := replica.first_led_term) or is_sender_ahead:
            if not await self.cluster.confirm_state():
                raise Overloaded(f"the leader of {replica.name} cannot tell yet whether partitions were added")
            self._confirmed_terms[replica] = term

    @contextmanager
    def claim(self, replica: Replica, ids: Collection[bytes]) -> Iterator[IdClaim]:
        """Claim IDs within a block. They may be appended directly after it, unless the claim is overtaken."""
        self._claims.add(claim := IdClaim(replica, ids))
        try:
            yield claim
        finally:
            self._claims.remove(claim)

    # Asking.

    async def find_ids(
        self, topic: Topic, index: int, records: Iterable[tuple[bytes | None, bytes]]
    ) -> dict[bytes, tuple[int, Offset]]:
        """The partition and the offset of the IDs that other partitions have, for records given as key and ID.

        :raises Overloaded: one of those partitions cannot tell at present.
        """
        routed = (
            (route, record_id)
            for key, record_id in records
            # The lines of an HTTP request go by the request's ID.
            for route in (
                dict.fromkeys((record_id, record_id.rpartition(b"/")[0] or record_id)) if key is None else (key,)
            )
        )
        found: dict[bytes, tuple[int, Offset]] = {}
        for other, ids in self._group_by_partition(topic, index, routed):
            offsets = await self._ask(find_record_ids, topic, other, index, ids)
            found |= {each: (other, offset) for each, offset in zip(ids, offsets, strict=True) if offset >= 0}
        return found

    async def find_keys(self, topic: Topic, index: int, keys: list[bytes], positions: Sequence[Offset]) -> set[bytes]:
        """The new keys that another partition may have received after a reader's `positions`.

        :raises Overloaded: that is unknown at present.
        """
        if len(positions) < len(topic.partitions):
            return set(keys)
        if len(positions) > len(topic.partitions):
            raise Overloaded(f"this node does not know the new partitions of {topic.name} yet")
        found = set[bytes]()
        for other, asked in self._group_by_partition(topic, index, zip(keys, keys, strict=True)):
            found.update(
                asked[each] for each in await self._ask(find_changed_keys, topic, other, positions[other], asked)
            )
        return found

    def _group_by_partition(
        self, topic: Topic, index: int, routed: Iterable[tuple[bytes, bytes]]
    ) -> list[tuple[int, list[bytes]]]:
        """The other partitions to ask, each with its IDs or keys. `routed` has each after the bytes that route it."""
        if not (counts := _recent_counts(topic, self.wall_ms())):
            return []
        wanted = defaultdict[int, list[bytes]](list)
        for route, sought in routed:
            if index in (candidates := {partition_of(route, count) for count in (*counts, len(topic.partitions))}):
                for other in candidates - {index}:
                    wanted[other].append(sought)
        return sorted(wanted.items())

    async def _ask(
        self,
        call: PeerCall[[str, int, int, int, list[str]], list[int]],
        topic: Topic,
        other: int,
        argument: int,
        sought: list[bytes],
    ) -> list[int]:
        group, count, texts = topic.partitions[other].group, len(topic.partitions), [each.hex() for each in sought]
        try:
            return await self.cluster.ask_leader(group, call, topic.name, other, count, argument, texts)
        except NebulaError as error:
            raise Overloaded(f"{topic.name}-{other} may have the ID or the key, and cannot tell: {error}") from error

    # Responding.

    def serve(self, calls: Handlers) -> None:
        """Respond to the leaders of other partitions."""
        find_record_ids.serve(calls, self._find_ids_here)
        find_changed_keys.serve(calls, self._find_keys_here)

    async def _begin_response(self, name: str, index: int, count: int) -> tuple[Topic, LogSlices]:
        topic, replica = self.cluster.topic(name), self.replicas.by_name.get(TopicPartition(name, index))
        if topic is None or replica is None:
            raise NotLeading(f"{name}-{index} is not on this node")
        if len(topic.partitions) < count:
            raise Overloaded(f"the leader of {name}-{index} does not know the new partitions yet")
        slices = LogSlices(replica, self.turns)
        await replica.confirmed()
        return topic, slices

    async def _find_ids_here(self, name: str, index: int, count: int, asker: int, texts: list[str]) -> list[Offset]:
        topic, slices = await self._begin_response(name, index, count)
        table = self.tables.table(slices.replica, IdWindow.of(topic.configs))
        await table.catch_up(slices, self.wall_ms())
        ids = list(map(bytes.fromhex, texts))
        offsets = [-1 if (found := table.find(each)) is None else found for each in ids]
        absent = {each for each, offset in zip(ids, offsets, strict=True) if offset < 0}
        for claim in self._claims:
            if claim.replica is slices.replica and not absent.isdisjoint(claim.ids):
                if index < asker:
                    raise Overloaded(f"{name}-{index} is about to store one of the IDs")
                claim.is_overtaken = True
        await _wait_for_commit(slices.replica, max(offsets, default=-1) + 1)
        return offsets

    async def _find_keys_here(self, name: str, index: int, count: int, since: Offset, texts: list[str]) -> list[int]:
        _topic, slices = await self._begin_response(name, index, count)
        replica, keys = slices.replica, list(map(bytes.fromhex, texts))
        offset, end, unchanged = since, replica.end.offset, set[bytes | None](keys)
        while offset != end and unchanged:
            if not first_verifiable(replica) <= offset < end:
                unchanged.clear()
                break
            records, read_to = await slices.read(offset)
            unchanged.difference_update(key for at, key in records.keyed() if at >= since)
            offset = min(read_to, end)
        if changed := [number for number, key in enumerate(keys) if key not in unchanged]:
            await _wait_for_commit(replica, replica.end.offset)
        return changed


def _wait_for_commit(replica: Replica, end: Offset) -> Deferred[None]:
    committed: Deferred[None] = Deferred()
    replica.appends.when_committed(
        end, -1, lambda _offset, error: committed.callback(None) if error is None else committed.errback(error)
    )
    return committed
