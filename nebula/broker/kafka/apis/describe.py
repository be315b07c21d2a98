"""Calls that look and change nothing: DescribeTopicPartitions, DescribeProducers, ListConfigResources."""

from __future__ import annotations

from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from nebula.broker.kafka.apis import operations
from nebula.broker.kafka.apis.lookup import NO_ID, no_topic
from nebula.broker.kafka.rows import TopicRows
from nebula.cluster.access.acls import Operation, Resource
from nebula.model import TopicPartition
from nebula.wire import errors

if TYPE_CHECKING:
    from nebula.broker.kafka.broker import Caller, KafkaBroker
    from nebula.wire.bodies.core import MetadataAnswerPartitions
    from nebula.wire.bodies.describe import (
        DescribeProducersAnswer,
        DescribeProducersAnswerPartitions,
        DescribeProducersAnswerTopics,
        DescribeProducersRequest,
        DescribeTopicPartitionsAnswer,
        DescribeTopicPartitionsAnswerPartitions,
        DescribeTopicPartitionsAnswerTopics,
        DescribeTopicPartitionsRequest,
        ListConfigResourcesAnswer,
        ListConfigResourcesAnswerConfigResources,
        ListConfigResourcesRequest,
    )

MAX_PARTITIONS = 2000
"""max.request.partition.size.limit of Kafka: a longer answer goes on at its cursor."""
MAX_PRODUCERS = 20_000
"""In an answer, before the last partition that is listed: some 50 ms. A partition may have 43,000, and be named many times."""
TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
RESOURCES = (TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP)


def describe_topic_partitions(
    broker: KafkaBroker, body: DescribeTopicPartitionsRequest, version: int, caller: Caller
) -> Deferred[DescribeTopicPartitionsAnswer]:
    """The call (KIP-966), made once this node knows of what others have answered before."""
    return broker.cluster.wait_for_seen_topics().addCallback(lambda _none: _some(broker, body, caller))


def _some(broker: KafkaBroker, body: DescribeTopicPartitionsRequest, caller: Caller) -> DescribeTopicPartitionsAnswer:
    """Topics in order of their names, as many partitions as asked for, and where to go on."""
    cursor = body["cursor"]
    asked = sorted({row["name"] for row in body["topics"]})
    first = cursor["topic_name"] if cursor is not None else ""
    if cursor is not None and (cursor["partition_index"] < 0 or (asked and first not in asked)):
        return {"topics": [_topic(row["name"], errors.INVALID_REQUEST) for row in body["topics"]]}
    names = [name for name in asked or sorted(broker.cluster.state.topics.topics) if name >= first]
    left = max(1, min(body["response_partition_limit"], MAX_PARTITIONS))
    rows = TopicRows(broker)
    topics: list[DescribeTopicPartitionsAnswerTopics] = []
    for name in names:
        if left <= 0:
            return {"topics": topics, "next_cursor": {"topic_name": name, "partition_index": 0}}
        if not broker.may(caller, Operation.DESCRIBE, Resource.TOPIC, name):
            if asked:
                broker.denied(caller, Operation.DESCRIBE, Resource.TOPIC, name)
                topics.append(_topic(name, errors.TOPIC_AUTHORIZATION_FAILED))
            continue
        topic, may = broker.cluster.topic(name), operations.allowed(broker, caller, Resource.TOPIC, name)
        if topic is None:
            if asked:
                topics.append({**_topic(name, no_topic(broker, name)), "topic_authorized_operations": may})
            continue
        begin = cursor["partition_index"] if cursor is not None and name == first else 0
        end = min(len(topic.partitions), begin + left)
        partitions = [_elected(rows.partition(topic, index)) for index in range(begin, end)]
        head = rows.head(topic)
        topics.append({**head, "partitions": partitions, "topic_authorized_operations": may})
        if end < len(topic.partitions) and begin < end:
            return {"topics": topics, "next_cursor": {"topic_name": name, "partition_index": end}}
        left -= max(0, end - begin)
    return {"topics": topics, "next_cursor": None}


def _topic(name: str, code: int) -> DescribeTopicPartitionsAnswerTopics:
    return {
        "name": name, "error_code": code, "topic_id": NO_ID, "is_internal": False, "partitions": [],
        "topic_authorized_operations": operations.NOT_ASKED,
    }  # fmt: skip


def _elected(row: MetadataAnswerPartitions) -> DescribeTopicPartitionsAnswerPartitions:
    """Raft elects among voters with all that is committed: nobody else is ever eligible (KIP-966's lists are empty)."""
    return {**row, "eligible_leader_replicas": [], "last_known_elr": []}


def describe_producers(
    broker: KafkaBroker, body: DescribeProducersRequest, version: int, caller: Caller
) -> DescribeProducersAnswer:
    """The call (KIP-664): the idempotent producers that this node's replica remembers, leader or not, and their open transactions."""
    topics: list[DescribeProducersAnswerTopics] = []
    count = 0
    for asked in body["topics"]:
        rows: list[DescribeProducersAnswerPartitions] = []
        topics.append({"name": asked["name"], "partitions": rows})
        for index in asked["partition_indexes"]:
            row = _producers(broker, asked["name"], index) if count < MAX_PRODUCERS else _too_many(index)
            rows.append(row)
            count += len(row["active_producers"])
    return {"throttle_time_ms": 0, "topics": topics}


def _too_many(index: int) -> DescribeProducersAnswerPartitions:
    text = f"the partitions before this one have {MAX_PRODUCERS} producers and more: ask for this one by itself"
    return {
        "partition_index": index,
        "error_code": errors.INVALID_REQUEST,
        "error_message": text,
        "active_producers": [],
    }


def _producers(broker: KafkaBroker, name: str, index: int) -> DescribeProducersAnswerPartitions:
    topic = broker.cluster.topic(name)
    row: DescribeProducersAnswerPartitions = {
        "partition_index": index, "error_code": 0, "error_message": None, "active_producers": [],
    }  # fmt: skip
    if topic is None:
        return {**row, "error_code": no_topic(broker, name), "error_message": f"no topic {name!r}"}
    replica = broker.replicas.by_name.get(TopicPartition(name, index))
    if replica is None:
        elsewhere = errors.NOT_LEADER_OR_FOLLOWER
        return {
            **row,
            "error_code": elsewhere if 0 <= index < len(topic.partitions) else broker.unknown(meanwhile=elsewhere),
        }
    state = replica.producers.state
    ends, began = state.transactions.last_ends, state.transactions.open
    row["active_producers"] = [
        {"producer_id": known.number, "producer_epoch": known.epoch, "last_sequence": known.last_sequence,
         "last_timestamp": known.last_timestamp, "current_txn_start_offset": began.get(known.number, -1),
         "coordinator_epoch": ends[known.number].coordinator_epoch if known.number in ends else -1}
        for known in state.active()
    ]  # fmt: skip
    return row


def list_config_resources(
    broker: KafkaBroker, body: ListConfigResourcesRequest, version: int, caller: Caller
) -> ListConfigResourcesAnswer:
    """The call (KIP-1142): what has configs. Version 0 asks for subscriptions to client metrics: there are none."""
    kinds = body.get("resource_types") or (RESOURCES if version else (CLIENT_METRICS,))
    if any(kind not in RESOURCES for kind in kinds):
        return {"error_code": errors.UNSUPPORTED_VERSION, "config_resources": []}
    state = broker.cluster.state
    names: list[tuple[int, str]] = []
    if TOPIC in kinds:
        names += [(TOPIC, name) for name in sorted(state.topics.topics)]
    if BROKER in kinds:
        names += [(BROKER, str(info.node_id)) for info in state.nodes.values()]
    if GROUP in kinds:
        names += [(GROUP, name) for name in sorted(state.group_configs)]
    rows: list[ListConfigResourcesAnswerConfigResources] = [
        {"resource_name": name, "resource_type": kind} for kind, name in names
    ]
    return {"throttle_time_ms": 0, "error_code": 0, "config_resources": rows}
