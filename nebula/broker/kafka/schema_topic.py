"""This node's copy of the schema registry, which follows the topic `_schemas`, and schema validation for topics.

Each node fetches new records from the topic's leader: once a second, when the leader announces a write, and before a
response that must not be stale. So it needs no replica of its own.
"""

import base64
import math
from collections.abc import Sequence

from twisted.internet.defer import Deferred, DeferredList, TimeoutError
from twisted.logger import Logger

from nebula.broker.calls.peer_calls import PeerCalls
from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.calls import globalize_schema_settings, read_schema_topic, refresh_schemas
from nebula.broker.process.clock import DatedClock, pause, with_timeout
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.admission import MAX_RECORD_ERRORS, RecordsRefused
from nebula.cluster.topics import Topic
from nebula.model import InvalidBatch, NebulaError, NodeName, NotLeading, Offset, TopicPartition
from nebula.old_formats.replay import has_context_settings
from nebula.raft import Overloaded
from nebula.records.batch import walk
from nebula.records.record import build_batch, read_records
from nebula.schemas.store import SCHEMAS_TOPIC, SchemaStore, context_of
from nebula.schemas.values import parse_framing
from nebula.storage import CorruptLog, NotLocal

PIECE = 64 << 10
"""Bytes read and applied per reactor turn."""
FIND_LEADER_TIMEOUT_S, AGAIN_S = 3.0, 0.05
"""The time allowed for finding a leader, and the pause between retries."""
STALE_S = 600.0
"""Seconds without catching up after which the registry reloads the topic,
because compaction may have removed unseen tombstones."""
WRITE_TIMEOUT_S = 4.0
MISSED_S, MAX_MISSED = 30.0, 1000


class SchemaTopic:
    log = Logger()

    def __init__(self, cluster: ClusterView, replicas: Replicas, calls: PeerCalls, clock: DatedClock) -> None:
        self._cluster, self._replicas, self._calls, self._clock = cluster, replicas, calls, clock
        self.store = SchemaStore()
        self.offset: Offset = 0
        """All records before this offset are in the store."""
        self._topic_id = ""
        self._current_at = -math.inf
        """The store contains every write that was acknowledged before this time."""
        self._waiting: list[Deferred[bool]] = []
        self._must_confirm = self._following = False
        self._is_converting = False
        """Whether a migration reads the topic. The node has applied all commands then, but is not ready."""
        self._missed: dict[int | str, float] = {}
        """Schemas that producers have named and the store lacked, and when."""
        read_schema_topic.serve(calls, self._read_here)
        refresh_schemas.serve(calls, lambda: self.catch_up(False))
        globalize_schema_settings.serve(calls, self._globalize_here)

    @property
    def topic(self) -> Topic | None:
        return self._cluster.topic(SCHEMAS_TOPIC)

    @property
    def leader(self) -> NodeName | None:
        return self._cluster.live_leader(self.topic.partitions[0].group)[0] if self.topic is not None else None

    def led_here(self) -> Replica:
        """Return the local leader replica of `_schemas`. :raises NotLeading: this node is not the leader."""
        replica = self._replicas.by_name.get(TopicPartition(SCHEMAS_TOPIC, 0))
        if replica is None or not replica.serving:
            raise NotLeading(f"{SCHEMAS_TOPIC} is not led by {self._cluster.me.node}")
        return replica

    def tick(self) -> None:
        """Called about once a second."""
        if not self._following and (self._topic_id or self.topic is not None) and self._cluster.caught_up:
            self.catch_up(False)

    def catch_up(self, sure: bool = True) -> Deferred[bool]:
        """Fire with True once the store has every write acknowledged before this call, or with False on failure.

        :param sure: wait for a leader and have it confirm its leadership. This wakes a sleeping partition.
        """
        done: Deferred[bool] = Deferred()
        self._waiting.append(done)
        self._must_confirm |= sure
        if not self._following:
            Deferred.fromCoroutine(self._follow())
        return done

    def announce_write(self) -> Deferred[object]:
        """Announce a write. Fires after a short timeout, or once all nodes have it,
        so that none rejects records with a new schema."""
        others = [name for name in self._cluster.up() if name != self._cluster.me.node]
        announced = [self._calls.ask(name, refresh_schemas) for name in others]
        return DeferredList([self.catch_up(False), *announced], consumeErrors=True).addCallback(lambda _outcomes: None)

    async def convert_settings(self) -> None:
        """While the cluster is migrated, store what keeps the registry's behavior the same.

        :raises NebulaError: that has failed.
        """
        if self.topic is None or has_context_settings(self._cluster.state.level):
            return
        self._is_converting = True
        if not await self.catch_up() or self.leader is None:
            raise NotLeading(f"{SCHEMAS_TOPIC} has no leader")
        if self.store.globalizing_records():
            await self._cluster.ask_leader(self.topic.partitions[0].group, globalize_schema_settings)

    async def _globalize_here(self) -> None:
        is_current = await self.catch_up()
        replica = self.led_here()
        if not is_current or replica.end.offset != self.offset or self.topic is None:
            raise NotLeading(f"{SCHEMAS_TOPIC} is being changed")
        if records := self.store.globalizing_records():
            batch = memoryview(build_batch((key, value, (), self._clock.wall_ms()) for key, value in records))
            written = replica.append(batch, replica.admit(self.topic.configs).check(replica.name, batch))
            try:
                await with_timeout(self._clock, WRITE_TIMEOUT_S, written)
            except TimeoutError:
                raise NotLeading(f"no quorum of {SCHEMAS_TOPIC} has stored the change") from None
            await self.announce_write()

    async def _follow(self) -> None:
        self._following = True
        while self._waiting:
            waiting, sure, began, reached = self._waiting, self._must_confirm, self._clock.seconds(), False
            self._waiting, self._must_confirm = [], False
            while not reached:
                try:
                    await self._read_all(sure)
                    self._current_at, reached = began, True
                except NebulaError:
                    if not sure or self._clock.seconds() - began > FIND_LEADER_TIMEOUT_S:
                        break
                    await pause(self._clock, AGAIN_S)
                except Exception:  # otherwise all later callers would wait forever
                    self.log.failure("cannot read {topic}", topic=SCHEMAS_TOPIC)
                    break
            for each in waiting:
                each.callback(reached)
        self._following = False

    async def _read_all(self, sure: bool) -> None:
        if self.topic is None and sure:
            await self._cluster.wait_for_controller()
        topic = self.topic
        if not (self._cluster.caught_up or self._is_converting):
            raise NotLeading("this node has not caught up with the cluster yet")
        topic_id = topic.topic_id if topic is not None else ""
        same = topic_id == self._topic_id and self._clock.seconds() - self._current_at < STALE_S
        store, offset = (self.store, self.offset) if same else (SchemaStore(), 0)
        while topic is not None:
            group = topic.partitions[0].group
            data, until, end = await self._cluster.ask_leader(group, read_schema_topic, topic_id, offset, sure)
            self._apply(store, base64.b64decode(data), offset)
            offset, sure = max(offset, until), False
            if same:
                self.offset = offset
            if offset >= end:
                break
            await pause(self._clock)
        self.store, self.offset, self._topic_id = store, offset, topic_id

    def _apply(self, store: SchemaStore, data: bytes, first: Offset) -> None:
        invalid = []
        for at, header in walk(data):
            try:
                records = () if header.is_control else read_records(data, at)
                invalid += [
                    each.offset
                    for each in records
                    if each.offset >= first and not store.apply(each.key, each.value, each.timestamp)
                ]
            except InvalidBatch:
                invalid.append(header.base_offset)
        if invalid:
            text = (
                "{topic} has {count} records that are not schema registry records, starting at offset {first}; "
                "they are skipped"
            )
            self.log.warn(text, topic=SCHEMAS_TOPIC, count=len(invalid), first=invalid[0])

    async def _read_here(self, topic_id: str, offset: Offset, sure: bool) -> tuple[str, Offset, Offset]:
        """Batches from `offset` on, where they end, and where the topic ends."""
        replica = self.led_here()
        if sure:
            await replica.confirmed()
        if self.topic is None or self.topic.topic_id != topic_id or replica is not self.led_here():
            raise NotLeading(f"{SCHEMAS_TOPIC} was recreated")
        offset, end = max(offset, replica.log_start), replica.high_watermark
        if offset >= end:
            return "", end, end
        try:
            found = await replica.await_batches(offset, PIECE, end)
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            raise NotLeading(f"{SCHEMAS_TOPIC} cannot be read on this node: {error}") from error
        return base64.b64encode(b"".join(found.chunks)).decode(), min(end, found.end) if found.chunks else end, end

    # ── schema validation ───────────────────────────────────────────────────────────────────────────────────────────

    def check(self, topic: str, parts: Sequence[str], batch: memoryview) -> None:
        """Check that each key or value (as selected by `parts`) is null or names a schema of the subject TOPIC-key or
        TOPIC-value.

        :raises RecordsRefused: a record is invalid. :raises Overloaded: this node must catch up first, and the producer
        should retry.
        """
        problems: list[tuple[int, str]] = []
        known: dict[tuple[int | str, str], str] = {}
        for number, record in enumerate(read_records(batch)):
            for part in parts:
                data, subject = getattr(record, part), f"{topic}-{part}"
                framed = parse_framing(data, record.headers, part)
                if framed is not None and (framed[0], part) not in known:
                    known[framed[0], part] = self._problem(framed[0], subject, bool(problems))
                problem = (
                    known[framed[0], part]
                    if framed is not None
                    else ""
                    if data is None
                    else "does not refer to a schema"
                )
                if problem:
                    problems.append((number, f"its {part} {problem}"))
                    break
            if len(problems) >= MAX_RECORD_ERRORS:
                break
        if problems:
            text = f"{topic} accepts only records that use its schemas; record {problems[0][0]}: {problems[0][1]}"
            raise RecordsRefused("invalid_record", text, problems)

    def _problem(self, name: int | str, subject: str, refused_anyway: bool) -> str:
        found = self.store.named(name, subject)
        if any(context_of(each.subject)[1] == subject and not each.deleted for each in found):
            return ""
        now = self._clock.seconds()
        if len(self._missed) >= MAX_MISSED:
            self._missed.clear()
        if now - self._missed.setdefault(name, now) > MISSED_S:
            self._missed[name] = now
        if self._current_at < self._missed[name] and not refused_anyway:
            if not self._waiting:
                self.catch_up()
            raise Overloaded(f"schema {name} is being looked up; send the records again")
        return f"refers to schema {name}, which is {f'not a version of the subject {subject}' if found else 'unknown'}"
