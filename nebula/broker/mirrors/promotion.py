"""Finishes a promotion on the nodes, so that it does not depend on the command.

Before a mirror ends, its schedule topics get the config `PROMOTION`, which stops their deliveries and compaction. So
does `_schemas` if the source was not compared, which stops registrations. Once such a topic is open, its leader
corrects it, and replaces the config by the result. A new leader begins again, and finds what is corrected already.

- A schedule topic is reconciled with its target (`nebula.records.schedule_history`).
- The registry skips the IDs that the source may have given out.
"""

import json
from collections.abc import AsyncIterator, Sequence
from functools import partial

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.logger import Logger
from twisted.python.failure import Failure

from nebula.broker.control.change_refusals import result_or_raise
from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.view import ClusterView
from nebula.broker.mirrors.calls import read_delivery_ids
from nebula.broker.mirrors.types import MirrorPeers
from nebula.broker.process.clock import DatedClock, pause
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.commands import EditConfigs
from nebula.cluster.configs import PROMOTION, UNFINISHED, UNRECONCILED, is_being_promoted
from nebula.cluster.equality import records_between
from nebula.cluster.mirrors import mirror_origin, mirrored_topics
from nebula.cluster.topics import Topic
from nebula.model import GroupID, NebulaError, NotLeading, Offset, Term, TopicPartition
from nebula.records.batch import read_header
from nebula.records.batch_memory import PROCESSED, max_batch_bytes
from nebula.records.record import Record, build_batch, record_size
from nebula.records.schedule_history import NewRecord, Reconciliation, ScheduleHistory, TargetCopy
from nebula.records.schedules import MAX_DELIVERY_RECORDS, delivery_mark, schedule_topic, target_of
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore

RECORD_UNITS = 10
"""The cost of decoding and examining one record, in units of `Pace`."""


async def hold_commands(
    name: str, cluster: ClusterView, peers: MirrorPeers, skips_schema_ids: bool = False
) -> list[EditConfigs]:
    """The commands that must precede the end of a mirror."""
    topics = {topic.name: topic for topic in mirrored_topics(cluster.state.topics, name)}
    targets = [target for target in topics if schedule_topic(target) in topics]
    rows = (await peers.partitions(name))[0] if targets else {}
    work = {SCHEMAS_TOPIC: ""} if skips_schema_ids and SCHEMAS_TOPIC in topics else {}
    for target in targets:
        # Where an end is unknown, no receipt is trusted, and every delivery is looked up in the target.
        ends = [row["end"] or 0 for tp, row in sorted(rows.items()) if tp.topic == target]
        ids = [mirror_origin(topics[each].own)[1] for each in (target, schedule_topic(target))]
        work[schedule_topic(target)] = TargetCopy(target, ids[0], ids[1], ends).encode()
    return [
        EditConfigs("topic", topic, ((PROMOTION, "set", UNFINISHED + text), (UNRECONCILED, "delete", None)))
        for topic, text in work.items()
    ]


class PromotionFinisher(ClusterListener):
    """Finishes the promotions of the topics that this node leads."""

    log = Logger()

    def __init__(self, cluster: ClusterView, replicas: Replicas, clock: DatedClock, turns: Turns) -> None:
        self._cluster, self._replicas, self._clock, self._turns = cluster, replicas, clock, turns
        self._candidates = {SCHEMAS_TOPIC}
        """The registry's topic and the schedule topics."""
        self._running: dict[str, Deferred[None]] = {}
        cluster.listen(self)

    def topic_changed(self, name: str) -> None:
        if target_of(name):
            self._candidates.add(name)

    def tick(self) -> None:
        """Start the work that is due, or has failed."""
        for name in sorted(self._candidates - self._running.keys()) if self._cluster.caught_up else ():
            topic, replica = self._cluster.topic(name), self._replicas.by_name.get(TopicPartition(name, 0))
            if topic is None and name != SCHEMAS_TOPIC:
                self._candidates.discard(name)
            # A restore that reconciles the topic must finish first.
            elif topic and is_being_promoted(topic.own) and not (topic.copies_offsets or topic.own.get(UNRECONCILED)):
                if replica is not None and replica.serving:
                    self._running[name] = running = Deferred.fromCoroutine(self._finish(topic, replica))
                    running.addBoth(partial(self._on_finished, name))

    def _on_finished(self, name: str, failure: Failure | None) -> None:
        del self._running[name]
        if failure is not None and not failure.check(NebulaError, TimeoutError, CancelledError):
            self.log.failure("finishing the promotion of {topic} failed, and will be retried", failure, topic=name)

    def stop(self) -> None:
        self._candidates.clear()
        for running in list(self._running.values()):
            running.cancel()

    async def _finish(self, topic: Topic, replica: Replica) -> None:
        term, work, outcome = replica.term, topic.own[PROMOTION], Reconciliation([], [])
        if topic.name == SCHEMAS_TOPIC:
            store = SchemaStore()
            async for record in self._records(replica):
                store.apply(record.key, record.value)
            new = [(key, value, ()) for key, value in store.reservations(self._clock.wall_ms() / 1000)]
            await self._append(replica, term, new)
        else:
            await self._reconcile(target_of(topic.name), work.removeprefix(UNFINISHED), replica, outcome)
        current = self._cluster.topic(topic.name)
        if current is None or current.topic_id != topic.topic_id or current.own.get(PROMOTION) != work:
            return
        edit = (PROMOTION, "set", json.dumps(outcome._asdict())) if any(outcome) else (PROMOTION, "delete", None)
        result_or_raise(await self._cluster.submit(EditConfigs("topic", topic.name, (edit,))))
        for failure in outcome.failures:
            self.log.error("a promotion has not reconciled {what}", what=failure)

    async def _reconcile(self, target: str, work: str, replica: Replica, outcome: Reconciliation) -> None:
        term = replica.term
        if (copy := TargetCopy.decode(work)) is None:
            return outcome.failures.append(f"the schedules of {target}, because {PROMOTION} was not set by a promotion")
        history = ScheduleHistory(copy, ())
        async for record in self._records(replica):
            history.add(record)
        corrections = history.corrections(await self._delivery_ids(target, history))
        if offsets := corrections.offsets:
            async for record in self._records(replica, min(offsets)):
                for again in corrections.scheduled_again(record):
                    await self._append(replica, term, [again])
        removals = corrections.removals()
        for first in range(0, len(removals), MAX_DELIVERY_RECORDS):
            await self._append(replica, term, removals[first : first + MAX_DELIVERY_RECORDS])
        outcome.notes.extend(corrections.notes(target))
        outcome.failures.extend(history.losses(target))

    async def _append(self, replica: Replica, term: Term, records: Sequence[NewRecord]) -> None:
        if not replica.serving or replica.term != term:  # another leader may have finished, and delivered since
            raise NotLeading(f"{replica.name} has had a new leader")
        batch = build_batch((*record, self._clock.wall_ms()) for record in records)
        await replica.append(batch, read_header(batch))

    async def _records(self, replica: Replica, first: Offset = 0) -> AsyncIterator[Record]:
        """The committed records of a partition from an offset on."""
        next_offset, end = max(first, replica.log_start), replica.producers.last_stable(replica.high_watermark)
        while next_offset < end:
            records, next_offset = await self._read(replica, next_offset, end)
            for record in records:
                yield record

    async def _read(self, replica: Replica, next_offset: Offset, end: Offset) -> tuple[list[Record], Offset]:
        """Some committed records, and the offset after them."""
        from nebula.broker.mirrors.tail_comparison import read_committed

        batches, offsets = await read_committed(replica, next_offset, end)
        records, size, pace = [], 0, Pace(self._turns)
        for record in records_between((batch for _header, batch in batches), next_offset, end):
            records.append(record)
            if (size := size + record_size(record)) > max_batch_bytes(PROCESSED):
                return records, record.offset + 1
            if pace.spend(RECORD_UNITS):
                await pace.rest()
        await pause(self._clock)
        return records, offsets.stop

    async def _delivery_ids(self, name: str, history: ScheduleHistory) -> set[bytes]:
        """The delivery marks in the part of the target that can have the records in question."""
        target, since_ms, marks = self._cluster.topic(name), history.search_from_ms(), set[bytes]()
        if target is None or since_ms is None:
            return marks
        for number, partition in enumerate(target.partitions):
            group, next_offset, end = partition.group, history.confirmed_ends.get(number, 0), None
            while end is None or next_offset < end:
                ids, next_offset, latest = await self._cluster.ask_leader(
                    group, read_delivery_ids, group, next_offset, since_ms
                )
                marks.update(map(bytes.fromhex, ids))
                end = latest if end is None else end  # producers may keep writing
        return marks

    async def read_delivery_ids(self, group: GroupID, first: Offset, since_ms: int) -> tuple[list[str], Offset, Offset]:
        replica = self._replicas.groups.get(group)
        if replica is None or not replica.serving:
            raise NotLeading("an election is in progress in this cluster")
        await replica.confirmed()
        end, since = replica.producers.last_stable(replica.high_watermark), await replica.offset_for_time(since_ms)
        if since is None or (next_offset := max(first, since[1], replica.log_start)) >= end:
            return [], max(first, end), end
        records, next_offset = await self._read(replica, next_offset, end)
        return [mark.hex() for each in records if (mark := delivery_mark(each.headers))], next_offset, end
