"""The offset APIs of share groups (KIP-932): describe, alter and delete."""

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any

from nebula.broker.control.creation import TopicCreation
from nebula.broker.control.links import Links
from nebula.broker.control.view import ClusterView
from nebula.broker.coordinators.calls import measure_lags
from nebula.broker.coordinators.consumer_groups import Coordinators, GroupShard, deferred_reply
from nebula.broker.kafka.apis.assigned_groups import known_group
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import NO_ID
from nebula.broker.kafka.refusals import code_of, message_of
from nebula.broker.queues.partition_manager import LedSharePartitions
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.security.clients.authorizer import Authorizer
from nebula.cluster.access.acls import Operation, Resource
from nebula.cluster.groups import GroupError
from nebula.cluster.groups.consumer import TopicIdPartition
from nebula.cluster.groups.share import NewState, ShareGroup
from nebula.cluster.shares.partition import ShareRefused
from nebula.cluster.shares.positions import without_positions
from nebula.cluster.shares.records import TOPIC, UNKNOWN, ShareKey, ShareState, pack_spans, spans_before, unpack_spans
from nebula.cluster.shares.spans import OffsetRange, StoredSpan
from nebula.cluster.topics import Topic
from nebula.levels import ELEVENTH
from nebula.model import DecodeError, NebulaError, Offset, TopicPartition
from nebula.records.group_resets import MAX_OFFSET, jobs_to_deliver
from nebula.records.job_selection import JobRange
from nebula.records.retries import CREATE_TOPIC, RetryTopicStatus, retry_topic
from nebula.wire import bodies, errors


@dataclass(eq=False, repr=False)
class ShareOffsetApi:
    """Handles the offset APIs on a share group's coordinator."""

    cluster: ClusterView
    replicas: Replicas
    authorizer: Authorizer
    topics: TopicCreation
    groups: Coordinators
    shares: LedSharePartitions
    peers: Links

    async def describe_share_group_offsets(
        self, body: bodies.DescribeShareGroupOffsetsRequest, version: int, caller: Caller
    ) -> bodies.DescribeShareGroupOffsetsResponse:
        """Handle DescribeShareGroupOffsets. A partition that the group has not read has start offset -1.

        If a partition's state is unavailable, the group gets a retriable error,
        because clients would take -1 for "not read".
        """
        return {"groups": [await self._described(asked, caller) for asked in body["groups"]]}

    async def _described(
        self, asked: bodies.DescribeShareGroupOffsetsRequestGroups, caller: Caller
    ) -> bodies.DescribeShareGroupOffsetsResponseGroups:
        name, topics = asked["group_id"], asked["topics"]
        try:
            shard = self.groups.shard(name)
            group = shard.groups.get(name)
            if topics is None:  # as in Kafka, other kinds of group have no share offsets
                initialized = group.initialized.values() if isinstance(group, ShareGroup) else ()
                wanted = [(topic.name, sorted(topic.partitions)) for topic in initialized]
                wanted = [
                    row for row in wanted if self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, row[0])
                ]
            else:
                wanted = [(topic["topic_name"], topic["partitions"]) for topic in topics]
            with_spans = bool(asked.get("with_spans"))
            rows: list[Any] = [None] * len(wanted)
            own = retry_topic(name)  # it comes last, because jobs move there from the other topics
            for index in sorted(range(len(wanted)), key=lambda index: wanted[index][0] == own):
                rows[index] = await self._topic(name, *wanted[index], caller, with_spans)
            jobs = [
                JobRange(row["topic_name"], row["partition_index"], 0, row["offset"])
                for row in asked.get("retries_before") or ()
                if self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, row["topic_name"])
            ]
            retries = 0
            if isinstance(group, ShareGroup) and (jobs or asked.get("all_retries")):
                retries = await self.groups.retries.count(group, jobs or None)
        except (GroupError, ShareRefused) as refused:
            return {
                "group_id": name,
                "topics": [],
                "error_code": code_of(refused),
                "error_message": message_of(refused),
            }
        return {
            "group_id": name,
            "topics": rows,
            "error_code": 0,
            "error_message": None,
            "with_spans": with_spans,
            "retries": retries,
        }

    async def _topic(self, group: str, name: str, numbers: Sequence[int], caller: Caller, with_spans: bool) -> Any:
        topic = self.cluster.topic(name)
        if not self.authorizer.may(caller, Operation.DESCRIBE, Resource.TOPIC, name):
            text = self.authorizer.denied(caller, Operation.DESCRIBE, Resource.TOPIC, name)
            rows = [_row(number, None, UNKNOWN, errors.TOPIC_AUTHORIZATION_FAILED, text) for number in numbers]
            return {"topic_name": name, "topic_id": NO_ID, "partitions": rows}
        if topic is None:
            return {
                "topic_name": name,
                "topic_id": NO_ID,
                "partitions": [_row(number, None, UNKNOWN) for number in numbers],
            }
        logs = await self._logs(topic, numbers)
        keys = [ShareKey(group, topic.topic_id, number) for number in numbers]
        firsts = [(key, log.first) for key, log in zip(keys, logs, strict=True)]
        states = await self.shares.states.describe(firsts, with_spans=with_spans, strict=True)
        scheduled = 0
        if name == retry_topic(group) and not with_spans:  # copies and resets need no lag
            # In this order, a job that moves between the topic and its schedules is counted at least once.
            scheduled = await self.groups.retries.scheduled(group)
            logs = await self._logs(topic, numbers)
        rows = [_row(number, state, log.end) for number, state, log in zip(numbers, states, logs, strict=True)]
        for row in rows if scheduled else ():
            if row["partition_index"] == 0 and row["lag"] >= 0:
                row["lag"] += scheduled
        return {"topic_name": name, "topic_id": bytes.fromhex(topic.topic_id), "partitions": rows}

    async def _logs(self, topic: Topic, numbers: Iterable[int]) -> list[OffsetRange]:
        """The start and end offsets of these partitions; 0 and -1 where they are unknown."""
        found = []
        for number in numbers:
            log = OffsetRange(0, UNKNOWN)
            if 0 <= number < len(topic.partitions):
                replica = self.replicas.by_name.get(TopicPartition(topic.name, number))
                leader = self.cluster.live_leader(topic.partitions[number].group)[0]
                if replica is not None and replica.serving:
                    log = OffsetRange(replica.log_start, replica.records_end)
                elif leader is not None and leader != self.cluster.me.node:
                    try:
                        [response] = await self.peers.peer_calls.ask(leader, measure_lags, [(topic.name, number, 0)])
                        log = OffsetRange(response[2], response[0]) if response is not None else log
                    except NebulaError:
                        pass
            found.append(log)
        return found

    async def alter_share_group_offsets(
        self, body: bodies.AlterShareGroupOffsetsRequest, version: int, caller: Caller
    ) -> bodies.AlterShareGroupOffsetsResponse:
        """Handle AlterShareGroupOffsets: set the start offsets of an empty group, creating the group if necessary."""
        name = body["group_id"]
        try:
            self.groups.shard(name)
            if body.get("retry_topic"):
                status = await self._set_up_retries(body, caller)
                return {"error_code": 0, "error_message": None, "responses": [], "retry_topic": status}
            spans, codes = await self._spans(body)
            if self.cluster.topic(TOPIC) is None:
                await self.topics.ensure(TOPIC)
            shard = self.groups.shard(name)
            group = shard.share_group(name)
            _empty(group)
            with self._changing_retries(name):
                await self._reset(shard, group, body, spans, codes)
        except GroupError as refused:
            return {"error_code": code_of(refused), "error_message": message_of(refused), "responses": []}
        return {
            "error_code": 0,
            "error_message": None,
            "responses": [self._altered(asked, codes) for asked in body["topics"]],
        }

    async def _set_up_retries(self, body: bodies.AlterShareGroupOffsetsRequest, caller: Caller) -> RetryTopicStatus:
        """Handle a worker's request for its retry topic, which names the worker's topics without partitions."""
        name, creates = body["group_id"], body["retry_topic"] == CREATE_TOPIC
        if not isinstance(group := self.groups.shard(name).groups.get(name), ShareGroup):
            is_missing = not creates and self.cluster.topic(retry_topic(name)) is None
            return RetryTopicStatus.MISSING if is_missing else RetryTopicStatus.NO_GROUP
        topics = sorted({row["topic_name"] for row in body["topics"] if self.cluster.topic(row["topic_name"])})
        if any(row["topic_name"] == retry_topic(name) for row in body["topics"]):
            topics.append(retry_topic(name))
        may = partial(self.authorizer.may, caller, resource=Resource.TOPIC, name=retry_topic(name))
        return await self.groups.retries.set_up(group, topics, creates, may)

    def _changing_retries(self, name: str) -> AbstractContextManager[None]:
        return self.groups.retries.changing(name) if self.cluster.topic(retry_topic(name)) else nullcontext()

    async def _reset(
        self,
        shard: GroupShard,
        group: ShareGroup,
        body: bodies.AlterShareGroupOffsetsRequest,
        spans: dict[TopicPartition, list[StoredSpan]],
        codes: dict[TopicPartition, int],
    ) -> None:
        """Set the start offsets, add each outcome to `codes`, and discard the retries that the reset replaces."""
        new: list[NewState] = []
        skipped: list[JobRange] = []
        jobs: dict[TopicPartition, list[JobRange]] = {}
        for asked in body["topics"]:
            topic = self.cluster.topic(asked["topic_name"])
            group.offsets.wanted |= topic is not None
            for row in asked["partitions"]:
                tp = TopicPartition(asked["topic_name"], row["partition_index"])
                if topic is None or not 0 <= tp.partition < len(topic.partitions):
                    codes[tp] = errors.UNKNOWN_TOPIC_OR_PARTITION
                elif row["start_offset"] < 0:
                    codes[tp] = errors.INVALID_REQUEST
                elif tp not in codes:
                    state = TopicIdPartition(bytes.fromhex(topic.topic_id), tp.partition)
                    new.append(NewState(tp.topic, state, row["start_offset"], spans.get(tp, ())))
                    if tp in group.partitions and not topic.copies_offsets:  # restored positions keep their retries
                        jobs[tp] = jobs_to_deliver(tp, new[-1].start, new[-1].spans)
                        if (skips_before := row.get("skips_before", 0)) > 0:
                            skipped.append(JobRange(*tp, 0, min(skips_before, new[-1].start)))
        # First, because a rerun after the position is stored would not move the group forward, and so skip nothing.
        await self.groups.retries.discard(group, skipped, as_letters=True)
        outcomes, saved = await shard.states.initialize(group, new), 0
        group.mark_initialized([row for row, code in zip(new, outcomes, strict=True) if not code])
        try:
            await deferred_reply(group.save)
        except GroupError as refused:
            saved = code_of(refused)
        shard.tidy(group)
        codes |= {
            TopicPartition(row.topic, row.tp.partition): code or saved for row, code in zip(new, outcomes, strict=True)
        }
        repeated = [each for tp in jobs if not codes[tp] for each in jobs[tp]]
        await self.groups.retries.discard(group, repeated, as_letters=False)

    async def _spans(
        self, body: bodies.AlterShareGroupOffsetsRequest
    ) -> tuple[dict[TopicPartition, list[StoredSpan]], dict[TopicPartition, int]]:
        """The spans in a request, as far as the logs reach, and error codes for those that cannot be taken."""
        found: dict[TopicPartition, list[StoredSpan]] = {}
        codes: dict[TopicPartition, int] = {}
        for asked in body["topics"]:
            topic = self.cluster.topic(asked["topic_name"])
            for row in asked["partitions"]:
                if topic is None or not row.get("spans"):
                    continue
                tp = TopicPartition(topic.name, row["partition_index"])
                [log] = await self._logs(topic, [tp.partition])
                try:
                    spans = spans_before(unpack_spans(row["spans"]), log.end)
                    found[tp] = spans if self.cluster.finalized(ELEVENTH) else without_positions(spans)
                except DecodeError:
                    codes[tp] = errors.INVALID_REQUEST
                if log.end == UNKNOWN:
                    codes[tp] = errors.LEADER_NOT_AVAILABLE
        return found, codes

    def _altered(self, asked: Any, codes: dict[TopicPartition, int]) -> Any:
        name, topic = asked["topic_name"], self.cluster.topic(asked["topic_name"])
        return {
            "topic_name": name,
            "topic_id": bytes.fromhex(topic.topic_id) if topic is not None else NO_ID,
            "partitions": [
                {
                    "partition_index": row["partition_index"],
                    "error_message": None,
                    "error_code": codes[TopicPartition(name, row["partition_index"])],
                }
                for row in asked["partitions"]
            ],
        }

    async def delete_share_group_offsets(
        self, body: bodies.DeleteShareGroupOffsetsRequest, version: int, caller: Caller
    ) -> bodies.DeleteShareGroupOffsetsResponse:
        """Handle DeleteShareGroupOffsets for an empty group.
        If it reads these topics again, it starts as a new group would, and their retries become dead letters."""
        name = body["group_id"]
        try:
            shard = self.groups.shard(name)
            group = known_group(shard, name)
            _empty(group)
            with self._changing_retries(name):
                before = group.partitions
                rows = [await self._forgotten(shard, group, asked["topic_name"]) for asked in body["topics"]]
                await deferred_reply(group.save)
                jobs = [JobRange(*tp, 0, MAX_OFFSET) for tp in sorted(before - group.partitions)]
                await self.groups.retries.discard(group, jobs, as_letters=True)
        except GroupError as refused:
            return {"error_code": code_of(refused), "error_message": message_of(refused), "responses": []}
        return {"error_code": 0, "error_message": None, "responses": rows}

    async def _forgotten(self, shard: GroupShard, group: ShareGroup, name: str) -> Any:
        topic = self.cluster.topic(name)
        topic_id = bytes.fromhex(topic.topic_id) if topic is not None else NO_ID
        row = {"topic_name": name, "topic_id": topic_id, "error_code": 0, "error_message": None}
        initialized = group.initialized.get(topic_id)
        if initialized is None:
            text = f"Group {group.name} has not consumed topic {name}."
            return {**row, "error_code": errors.UNKNOWN_TOPIC_OR_PARTITION, "error_message": text}
        code = max(await shard.states.delete(group, map(partial(TopicIdPartition, topic_id), initialized.partitions)))
        if not code:
            group.end_topics([topic_id])
        return {**row, "error_code": code}


def _row(number: int, state: ShareState | None, end: Offset, code: int = 0, text: str | None = None) -> Any:
    start = state.start if state is not None else UNKNOWN
    lag = (
        max(0, end - start - state.delivery_complete_count) if state is not None and UNKNOWN not in (start, end) else -1
    )
    return {
        "partition_index": number,
        "start_offset": start,
        "leader_epoch": 0 if state is None else max(0, state.leader_epoch),
        "lag": lag,
        "error_code": code,
        "error_message": text,
        "spans": pack_spans(state.spans if state is not None else ()),
    }


def _empty(group: ShareGroup) -> None:
    """:raises GroupError: the group has members, so its offsets must not change."""
    if group.live:
        raise GroupError(errors.NON_EMPTY_GROUP, f"Group {group.name} has members. Stop them first.")
