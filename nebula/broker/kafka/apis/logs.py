"""The APIs for this node's logs: offsets, producers, sizes and record deletion.

Latest offsets are confirmed by a heartbeat round that begins after the request.
"""

import os
import shutil
from collections import Counter
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as Overdue

from nebula.broker.control.view import ClusterView
from nebula.broker.kafka.apis.fetch import READ_COMMITTED
from nebula.broker.kafka.connection import Caller
from nebula.broker.kafka.partition_servers import PartitionServers, confirm_leadership, epoch_end
from nebula.broker.kafka.refusals import CallRefused, code_of, known_code
from nebula.broker.kafka.rows import Rows, all_done, partition_errors
from nebula.broker.process.clock import Clock, with_timeout
from nebula.broker.process.turns import Pace, Turns
from nebula.broker.replicas.replica import Replica
from nebula.broker.replicas.replica_manager import Replicas
from nebula.broker.settings import NodeSettings
from nebula.cluster.configs import effective_config
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.topics import COORDINATED, Topic
from nebula.model import NotLeading, Offset, TopicPartition
from nebula.storage import CorruptLog, NotLocal
from nebula.wire import bodies, errors

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING = -1, -2, -3, -4, -5, -6
FROM_VERSION = {LATEST: 1, EARLIEST: 1, MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9, EARLIEST_PENDING: 11}
"""The special negative timestamps, with the first version of each."""
COLD_LOOKUP_S = 30.0
"""The maximum wait for tiered storage, if the request names none (Kafka's remote.list.offsets.request.timeout.ms)."""
NO_VERSION = 1 << 15
HIGH_WATERMARK = -1
"""The special offset that means all committed records."""
MAX_TIMEOUT_MS = 600_000
"""The maximum wait for a request, because it delays all later responses on its connection."""
MAX_PRODUCERS = 20_000
"""Producers per response, not counting the last partition listed: about 50 ms. A partition may have 43,000, and be
requested many times.
"""


@dataclass(eq=False, repr=False)
class LogApi:
    """Handles the log APIs. Each partition of a request succeeds or fails independently."""

    cluster: ClusterView
    replicas: Replicas
    partitions: PartitionServers
    settings: NodeSettings
    reactor: Clock
    turns: Turns

    TRIMMED = Rows("topics", "topics", "name", refuse=partition_errors(low_watermark=-1))

    async def list_offsets(
        self, body: bodies.ListOffsetsRequest, version: int, caller: Caller
    ) -> bodies.ListOffsetsResponse:
        """ListOffsets: -1 latest (the high watermark), -2 earliest, -3 largest timestamp,
        else the first record with ts >= t.

        With read_committed, the partition ends at the last stable offset.
        A partition asked for twice is refused, as by Kafka.
        With Nebula's tag `with_records_end`, each row also has the offset up to which lag is counted.
        """
        waits, pace, committed = [], Pace(self.turns), body.get("isolation_level", 0) == READ_COMMITTED
        timeout_s = min(body.get("timeout_ms", 0), MAX_TIMEOUT_MS) / 1000
        timeout_s = timeout_s if timeout_s > 0 else COLD_LOOKUP_S
        topics: list[bodies.ListOffsetsResponseTopics] = []
        for wanted in body["topics"]:
            topic = self.cluster.topic(wanted["name"])
            rows: list[bodies.ListOffsetsResponsePartitions] = []
            counts = Counter(part["partition_index"] for part in wanted["partitions"])
            async for part in pace.through(
                {part["partition_index"]: part for part in wanted["partitions"]}.values(), 10
            ):
                row: bodies.ListOffsetsResponsePartitions = {
                    "partition_index": part["partition_index"],
                    "error_code": 0,
                    "timestamp": -1,
                    "offset": -1,
                    "leader_epoch": -1,
                }
                if body.get("with_records_end"):
                    row["records_end"] = -1
                rows.append(row)
                if counts[part["partition_index"]] > 1:
                    row["error_code"] = errors.INVALID_REQUEST
                elif part["timestamp"] < 0 and version < FROM_VERSION.get(part["timestamp"], NO_VERSION):
                    row["error_code"] = errors.UNSUPPORTED_VERSION
                else:
                    waits.append(
                        Deferred.fromCoroutine(self._list_one(topic, part, row, committed, version, timeout_s))
                    )
            topics.append({"name": wanted["name"], "partitions": rows})
        async for each in pace.through(waits, 2):
            await each
        return {"topics": topics}

    async def _list_one(
        self,
        topic: Topic | None,
        part: bodies.ListOffsetsRequestPartitions,
        row: bodies.ListOffsetsResponsePartitions,
        committed: bool,
        version: int,
        timeout_s: float,
    ) -> None:
        try:
            replica = self.partitions.leader(topic, part["partition_index"], part.get("current_leader_epoch", -1))
            if not replica.serving:  # gotcha 17: never let a client see offsets go backwards
                raise CallRefused(errors.OFFSET_NOT_AVAILABLE)
            await replica.confirmed()
            lookup = _set_offset(replica, part["timestamp"], row, committed)
            await (with_timeout(self.reactor, timeout_s, Deferred.fromCoroutine(lookup)) if replica.tier else lookup)
        except (CallRefused, NotLeading) as refused:
            row["error_code"] = code_of(refused)
        except Overdue:
            row["error_code"] = errors.REQUEST_TIMED_OUT
        row["error_code"] = known_code("ListOffsets", version, row["error_code"])

    async def offset_for_leader_epoch(
        self, body: bodies.OffsetForLeaderEpochRequest, version: int, caller: Caller
    ) -> bodies.OffsetForLeaderEpochResponse:
        """OffsetForLeaderEpoch: where the records of an epoch end here (KIP-101, KIP-320)."""
        waits = []
        topics: list[bodies.OffsetForLeaderEpochResponseTopics] = []
        for wanted in body["topics"]:
            topic = self.cluster.topic(wanted["topic"])
            rows: list[bodies.OffsetForLeaderEpochResponsePartitions] = []
            for part in wanted["partitions"]:
                row: bodies.OffsetForLeaderEpochResponsePartitions = {
                    "error_code": 0,
                    "partition": part["partition"],
                    "leader_epoch": -1,
                    "end_offset": -1,
                }
                rows.append(row)
                try:
                    replica = self.partitions.leader(topic, part["partition"], part.get("current_leader_epoch", -1))
                except CallRefused as refused:
                    row["error_code"] = refused.kafka_code
                    continue
                if part["leader_epoch"] <= replica.term:
                    row["leader_epoch"], row["end_offset"] = epoch_end(replica, part["leader_epoch"])
                else:  # consumers treat this as data loss
                    waits.append(confirm_leadership(replica, row))
            topics.append({"topic": wanted["topic"], "partitions": rows})
        await all_done(waits)
        return {"topics": topics}

    async def delete_records(self, body: bodies.DeleteRecordsRequest, version: int, caller: Caller) -> Any:
        """Handle DeleteRecords (KIP-107): delete the records before an offset. The response waits until a majority has
        the new start on disk.
        """
        until = self.reactor.seconds() + min(body["timeout_ms"], MAX_TIMEOUT_MS) / 1000

        async def delete(
            name: str, part: bodies.DeleteRecordsRequestPartitions
        ) -> bodies.DeleteRecordsResponsePartitions:
            topic = self.cluster.topic(name)
            if topic is not None and name in COORDINATED:
                raise CallRefused(errors.INVALID_TOPIC_EXCEPTION)
            replica = self.partitions.leader(topic, part["partition_index"])
            if topic is None or effective_config(topic.configs, "cleanup.policy") == "compact" or MIRROR in topic.own:
                raise CallRefused(errors.POLICY_VIOLATION)
            if not replica.serving:
                raise NotLeading("its high watermark may not be up to date yet")
            before = replica.high_watermark if part["offset"] == HIGH_WATERMARK else part["offset"]
            if not 0 <= before <= replica.high_watermark:
                raise CallRefused(errors.OFFSET_OUT_OF_RANGE)
            try:
                start = await with_timeout(
                    self.reactor, max(0.0, until - self.reactor.seconds()), replica.delete_records(before)
                )
            except Overdue:
                raise CallRefused(errors.REQUEST_TIMED_OUT) from None
            return {"low_watermark": start}

        return await self.TRIMMED.each_partition(body, delete)

    def describe_producers(
        self, body: bodies.DescribeProducersRequest, version: int, caller: Caller
    ) -> bodies.DescribeProducersResponse:
        """DescribeProducers (KIP-664): the idempotent producers that this node's replica remembers, leader or not,
        and their open transactions."""
        topics: list[bodies.DescribeProducersResponseTopics] = []
        count = 0
        for asked in body["topics"]:
            rows: list[bodies.DescribeProducersResponsePartitions] = []
            topics.append({"name": asked["name"], "partitions": rows})
            for index in asked["partition_indexes"]:
                row = self._producers(asked["name"], index) if count < MAX_PRODUCERS else _too_many_producers(index)
                rows.append(row)
                count += len(row["active_producers"])
        return {"topics": topics}

    def _producers(self, name: str, index: int) -> bodies.DescribeProducersResponsePartitions:
        topic = self.cluster.topic(name)
        row: bodies.DescribeProducersResponsePartitions = {
            "partition_index": index,
            "error_code": 0,
            "error_message": None,
            "active_producers": [],
        }
        if topic is None:
            return {**row, "error_code": self.partitions.no_topic(name), "error_message": f"unknown topic {name!r}"}
        replica = self.replicas.by_name.get(TopicPartition(name, index))
        if replica is None:
            elsewhere = errors.NOT_LEADER_OR_FOLLOWER
            exists = 0 <= index < len(topic.partitions)
            return {**row, "error_code": elsewhere if exists else self.partitions.unknown(meanwhile=elsewhere)}
        state = replica.producers.state
        ends, began = state.transactions.last_ends, state.transactions.open
        row["active_producers"] = [
            {
                "producer_id": known.number,
                "producer_epoch": known.epoch,
                "last_sequence": known.last_sequence,
                "last_timestamp": known.last_timestamp,
                "current_txn_start_offset": began.get(known.number, -1),
                "coordinator_epoch": ends[known.number].coordinator_epoch if known.number in ends else -1,
            }
            for known in state.active()
        ]
        return row

    async def describe_log_dirs(
        self, body: bodies.DescribeLogDirsRequest, version: int, caller: Caller
    ) -> bodies.DescribeLogDirsResponse:
        """Handle DescribeLogDirs: the sizes of this broker's replicas, and its disk space.
        A null topic list means all."""
        wanted = None
        if body["topics"] is not None:
            wanted = {TopicPartition(row["topic"], index) for row in body["topics"] for index in row["partitions"]}
        topics: dict[str, list[bodies.DescribeLogDirsResponsePartitions]] = {}
        async for tp, replica in Pace(self.turns).through(self.replicas.by_name.items(), 5):
            if (wanted is None or tp in wanted) and not replica.stopped:
                topics.setdefault(tp.topic, []).append(_replica_row(tp.partition, replica))
        usage = shutil.disk_usage(self.settings.data_dir)
        found: bodies.DescribeLogDirsResponseResults = {
            "error_code": 0,
            "log_dir": self._directory(),
            "total_bytes": usage.total,
            "usable_bytes": usage.free,
            "is_cordoned": False,
            "topics": [{"name": name, "partitions": parts} for name, parts in sorted(topics.items())],
        }
        return {"error_code": 0, "results": [found]}

    def _directory(self) -> str:
        return os.path.abspath(self.settings.data_dir)

    def alter_replica_log_dirs(
        self, body: bodies.AlterReplicaLogDirsRequest, version: int, caller: Caller
    ) -> bodies.AlterReplicaLogDirsResponse:
        """Handle AlterReplicaLogDirs.
        Replicas never move: their current directory succeeds, and any other is not found."""
        topics: dict[str, list[bodies.AlterReplicaLogDirsResponsePartitions]] = {}
        for moved in body["dirs"]:
            for row in moved["topics"]:
                for index in row["partitions"]:
                    code = self._move_error(moved["path"], row["name"], index)
                    topics.setdefault(row["name"], []).append({"partition_index": index, "error_code": code})
        return {
            "results": [{"topic_name": name, "partitions": parts} for name, parts in topics.items()],
        }

    def _move_error(self, path: str, name: str, index: int) -> int:
        if path != self._directory():
            return errors.LOG_DIR_NOT_FOUND
        topic = self.cluster.topic(name)
        if topic is None or not 0 <= index < len(topic.partitions):
            return errors.UNKNOWN_TOPIC_OR_PARTITION
        return 0 if TopicPartition(name, index) in self.replicas.by_name else errors.NOT_LEADER_OR_FOLLOWER


async def _set_offset(
    replica: Replica, timestamp: int, row: bodies.ListOffsetsResponsePartitions, committed: bool
) -> None:
    """Write the offset into `row`. Log corruption fails only this row."""
    try:
        await _find_offset(replica, timestamp, row, committed)
    except (CorruptLog, NotLocal, OSError) as error:
        replica.read_failed(error)
        row["error_code"] = errors.KAFKA_STORAGE_ERROR


async def _find_offset(
    replica: Replica, timestamp: int, row: bodies.ListOffsetsResponsePartitions, committed: bool
) -> None:
    log = replica.log
    if timestamp == LATEST:
        row["offset"], row["leader_epoch"] = _visible_end(replica, committed), replica.term
        if "records_end" in row:
            row["records_end"] = min(row["offset"], replica.records_end)
        return
    if timestamp in (EARLIEST, EARLIEST_LOCAL):
        start = replica.log_start if timestamp == EARLIEST else replica.local_start
        row["offset"], row["leader_epoch"] = start, log.term_at(start)
        return
    if timestamp in (LATEST_TIERED, EARLIEST_PENDING):
        if (tier := replica.tier) is not None:
            await tier.listed()
            offset = (tier.uploaded or replica.local_start) - (timestamp == LATEST_TIERED)
            if offset >= replica.log_start:
                row["offset"], row["leader_epoch"] = offset, log.term_at(offset)
        return
    found = await (replica.max_timestamp() if timestamp == MAX_TIMESTAMP else replica.offset_for_time(timestamp))
    if found is not None and replica.log_start <= found[1] < _visible_end(replica, committed):
        row["timestamp"], row["offset"] = found
        row["leader_epoch"] = log.term_at(found[1])


def _visible_end(replica: Replica, committed: bool) -> Offset:
    high = replica.high_watermark
    return replica.producers.last_stable(high) if committed else high


def _too_many_producers(index: int) -> bodies.DescribeProducersResponsePartitions:
    text = f"the response already has {MAX_PRODUCERS} or more producers: request this partition separately"
    return {
        "partition_index": index,
        "error_code": errors.INVALID_REQUEST,
        "error_message": text,
        "active_producers": [],
    }


def _replica_row(index: int, replica: Replica) -> bodies.DescribeLogDirsResponsePartitions:
    behind = max(0, replica.high_watermark - replica.end.offset)
    return {
        "partition_index": index,
        "partition_size": replica.log.size_bytes,
        "offset_lag": behind,
        "is_future_key": False,
    }
