"""Judges the records of a batch by their IDs and versions, and appends those that remain."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import cast

from twisted.internet.defer import Deferred

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.conditions.id_tables import IdTable, IdTables, IdWindow
from nebula.broker.kafka.conditions.log_slices import LogSlices, first_verifiable
from nebula.broker.kafka.conditions.other_partitions import OtherPartitions
from nebula.broker.kafka.refusals import CallRefused
from nebula.broker.process.turns import Turns
from nebula.broker.replicas.appends import CommitCallback
from nebula.broker.replicas.replica import Replica
from nebula.cluster.configs import ID_WINDOW_MS
from nebula.cluster.producers import DuplicateBatch
from nebula.cluster.topics import Topic
from nebula.levels import ELEVENTH
from nebula.model import Offset
from nebula.raft import Overloaded
from nebula.records.batch import LOG_APPEND_TIME, Header, RefusedBatch, read_header
from nebula.records.columns import batch_records
from nebula.records.ids import CONFLICT, ELSEWHERE, scan
from nebula.records.record import build_batch
from nebula.wire import bodies, errors


@dataclass(eq=False, repr=False)
class ConditionalAppends:
    """Handles the batches of produce requests that have `conditions`."""

    cluster: ClusterView
    tables: IdTables
    others: OtherPartitions
    turns: Turns
    wall_ms: Callable[[], int]

    def take(
        self,
        replica: Replica,
        topic: Topic,
        batch: memoryview,
        header: Header,
        conditions: bodies.ProduceRequestConditions,
        row: bodies.ProduceResponsePartitionResponses,
        done: CommitCallback,
    ) -> None:
        """Append what remains of an admitted batch. `row` has the outcomes when `done` is called without an error.

        :raises NebulaError: the batch is refused, and `done` will not be called.
        """
        if not self.cluster.finalized(ELEVENTH):
            text = "NEB-1111 IDs and versions need level 11. Upgrade all nodes, then run `nebula upgrade`."
            raise CallRefused(errors.UNSUPPORTED_VERSION, text)
        append = ConditionalAppend(self, replica, topic, batch, header, conditions)
        running = Deferred.fromCoroutine(append.run(row, done))
        running.addErrback(lambda failure: done(-1, cast(Exception, failure.value)))


class ConditionalAppend:
    """One batch with conditions."""

    def __init__(
        self,
        node: ConditionalAppends,
        replica: Replica,
        topic: Topic,
        batch: memoryview,
        header: Header,
        conditions: bodies.ProduceRequestConditions,
    ) -> None:
        self._node, self._replica, self._topic, self._batch, self._header = node, replica, topic, batch, header
        self._versions = conditions["versions"]
        """For each record, the offset from which its key must have no record; empty if only IDs count."""
        self._is_same_topic = conditions["topic_id"].hex() == topic.topic_id
        if header.producer_id < 0 or header.is_transactional or len(self._versions) not in (0, header.count):
            raise RefusedBatch("invalid_record", "conditions need an idempotent producer, and no transaction")
        records, _end = scan([batch])
        self._keys = [key for _offset, key in records.keyed()]
        if [offset for offset, _key in records.keyed()] != list(range(header.count)):
            raise RefusedBatch("invalid_record", "the records of the batch cannot be decoded")
        new_keys = set(conditions["new_keys"])
        self._new_keys = [key for number, key in enumerate(self._keys) if number in new_keys and key is not None]
        self._positions = conditions["positions"]
        self._is_sender_ahead = conditions["partition_count"] > len(topic.partitions)
        self._taken_keys = set[bytes]()
        """The new keys that another partition may have."""
        self._ids = dict(records.ids()) if conditions["by_id"] else {}
        """By the number of the record."""
        self._window = IdWindow.of(topic.configs)
        if self._ids and (config := self._window.shorter_config(topic.configs)):
            raise RefusedBatch(
                "invalid_record",
                f"{topic.name} removes records, and with them their IDs, within {ID_WINDOW_MS}. "
                f"Set {config} to at least {self._window.ms}, or lower {ID_WINDOW_MS}",
            )
        self._moved: dict[bytes, tuple[int, Offset]] = {}
        """The places of the IDs that other partitions have."""
        self._slices = LogSlices(replica, node.turns)
        self._last_offsets: dict[bytes | None, Offset] = dict.fromkeys(self._keys, -1) if self._versions else {}
        """The last record of each key in the part of the log from `_read_from` to before `_read_to`."""
        self._read_from = self._read_to = 0
        self._newest_version = replica.end.offset

    async def run(self, row: bodies.ProduceResponsePartitionResponses, done: CommitCallback) -> None:
        replica = self._replica
        if self._versions:
            first = first_verifiable(replica)
            usable = [each for each in self._versions if self._is_same_topic and first <= each <= replica.end.offset]
            self._read_from = self._read_to = min(usable, default=replica.end.offset + 1)

            if len(usable) < len(self._versions):  # a deposed leader may lack this very batch
                await replica.confirmed()
        table = await self._look_up(row["index"])
        original = replica.producers.state.batch_from(self._header)
        if original is not None:
            offsets, count = await self._repeat(original, table), original.end.offset - original.base_offset
            row["outcomes"] = self._outcomes(count, offsets)
            return replica.appends.when_committed(original.end.offset, original.base_offset, done)
        base = replica.end.offset
        offsets, kept = self._judge(table, base)
        row["outcomes"] = self._outcomes(len(kept), offsets if len(kept) < len(offsets) else [])
        if not kept:
            return replica.appends.when_committed(base if CONFLICT in offsets else max(offsets) + 1, -1, done)
        batch = self._batch if len(kept) == len(offsets) else memoryview(self._rebuilt(kept))
        replica.append_then(batch, read_header(batch), done)
        if table is not None:
            ids = [(offsets[number], self._ids[number]) for number in kept if number in self._ids]
            table.add(ids, base + len(kept), self._node.wall_ms())

    def _outcomes(self, stored: int, offsets: list[Offset]) -> bodies.ProduceResponseOutcomes:
        places = (self._moved[self._ids[number]] for number, offset in enumerate(offsets) if offset == ELSEWHERE)
        return {
            "stored": stored,
            "offsets": offsets,
            "elsewhere": [{"partition": partition, "offset": offset} for partition, offset in places],
        }

    async def _look_up(self, index: int) -> IdTable | None:
        """Look for the IDs and keys in other partitions, and in this log. The verdict must follow at once."""
        others, replica, topic = self._node.others, self._replica, self._topic
        if self._ids or self._new_keys:
            await others.confirm_partition_count(replica, self._is_sender_ahead)
        if self._new_keys and self._is_same_topic:
            self._taken_keys = await others.find_keys(topic, index, self._new_keys, self._positions)
        with others.claim(replica, self._ids.values()) as claim:
            records = ((self._keys[number], record_id) for number, record_id in self._ids.items())
            self._moved = await others.find_ids(topic, index, records)
            table = await self._read_to_end()
        if claim.is_overtaken:
            raise Overloaded(f"another partition of {topic.name} is about to store one of the IDs")
        current = self._node.cluster.topic(topic.name)
        # It may be fenced now, or have other partitions to ask.
        if current is None or (current.configs, len(current.partitions)) != (topic.configs, len(topic.partitions)):
            raise Overloaded(f"the configs or the partitions of {topic.name} have just changed")
        return table

    async def _read_to_end(self) -> IdTable | None:
        """Read the log for IDs and keys. Nothing has been appended since, when this returns."""
        replica, node, last_offsets = self._replica, self._node, self._last_offsets
        table = node.tables.table(replica, self._window) if self._ids else None
        while True:
            if table is not None:
                await table.catch_up(self._slices, node.wall_ms())
            if not self._versions or (offset := max(self._read_to, first_verifiable(replica))) >= replica.end.offset:
                break
            records, self._read_to = await self._slices.read(offset)
            last_offsets.update((key, at) for at, key in records.keyed() if key in last_offsets)
        return table

    def _judge(self, table: IdTable | None, base: Offset) -> tuple[list[Offset], list[int]]:
        """Return the offset of each record or of its original, or `CONFLICT`, and the numbers of those to store."""
        offsets: list[Offset] = []
        kept: list[int] = []
        new: dict[bytes, Offset] = {}
        versions, last_offsets, ids = self._versions, self._last_offsets, self._ids
        oldest = max(self._read_from, first_verifiable(self._replica)) if versions else 0
        for number, key in enumerate(self._keys):
            record_id, offset = ids.get(number), None
            if record_id is not None and table is not None:
                offset = new[record_id] if record_id in new else table.find(record_id)
                if offset is None and record_id in self._moved:
                    offset = ELSEWHERE
            if offset is None and versions:
                # The records of one append follow each other, and have one verdict.
                continues = bool(kept) and kept[-1] == number - 1 and key == self._keys[number - 1]
                is_current = oldest <= versions[number] <= self._newest_version and last_offsets[key] < versions[number]
                if not (self._is_same_topic and (is_current or continues)) or key in self._taken_keys:
                    offset = CONFLICT
            if offset is None:
                offset = base + len(kept)
                kept.append(number)
                if record_id is not None:
                    new[record_id] = offset
                if versions:
                    last_offsets[key] = offset
            offsets.append(offset)
        return offsets, kept

    async def _repeat(self, original: DuplicateBatch, table: IdTable | None) -> list[Offset]:
        """Work out the offsets of a batch that was sent again, from the records that were stored of it."""
        offset, end = original.base_offset, original.end.offset
        if end - offset == len(self._keys):
            return []
        unknown = partial(CallRefused, errors.INVALID_REQUEST, "the records of an earlier attempt have been removed")
        stored: list[tuple[bytes | None, bytes | None]] = []
        while not stored:
            if offset < max(self._replica.log_start, self._replica.log.compacted):
                raise unknown()
            records, _end = await self._slices.read(offset)
            ids = dict(records.ids())
            stored = [(key, ids.get(at)) for at, key in records.keyed() if offset <= at < end]
        offsets: list[Offset] = []
        for number, key in enumerate(self._keys):
            record_id = self._ids.get(number)
            if offset < end and stored[offset - original.base_offset] == (key, record_id):
                offsets.append(offset)
                offset += 1
            elif record_id and table and (first := table.find(record_id)) is not None and first < end:
                offsets.append(first)
            elif record_id in self._moved:
                offsets.append(ELSEWHERE)
            elif self._versions:
                offsets.append(CONFLICT)
            else:
                raise unknown()
        return offsets

    def _rebuilt(self, kept: list[int]) -> bytearray:
        """The batch with only these of its records."""
        header, records = self._header, batch_records(self._batch, 0, self._header)
        return build_batch(
            [(each.key, each.value, each.headers, each.timestamp) for each in map(records.__getitem__, kept)],
            codec=header.codec,
            producer_id=header.producer_id,
            producer_epoch=header.producer_epoch,
            base_sequence=header.base_sequence,
            attributes=header.attributes & LOG_APPEND_TIME,
        )
