"""Bodies of the messages in `nebula.wire.schemas.describe`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class DescribeTopicPartitionsRequestTopics(TypedDict, total=False):
    name: str


class DescribeTopicPartitionsRequestCursor(TypedDict, total=False):
    topic_name: str
    partition_index: int


class DescribeTopicPartitionsRequest(TypedDict, total=False):
    topics: list[DescribeTopicPartitionsRequestTopics]
    response_partition_limit: int
    cursor: DescribeTopicPartitionsRequestCursor | None


class DescribeTopicPartitionsResponsePartitions(TypedDict, total=False):
    error_code: int
    partition_index: int
    leader_id: int
    leader_epoch: int
    replica_nodes: list[int]
    isr_nodes: list[int]
    eligible_leader_replicas: list[int] | None
    last_known_elr: list[int] | None
    offline_replicas: list[int]


class DescribeTopicPartitionsResponseTopics(TypedDict, total=False):
    error_code: int
    name: str | None
    topic_id: bytes
    is_internal: bool
    partitions: list[DescribeTopicPartitionsResponsePartitions]
    topic_authorized_operations: int


class DescribeTopicPartitionsResponseNextCursor(TypedDict, total=False):
    topic_name: str
    partition_index: int


class DescribeTopicPartitionsResponse(TypedDict, total=False):
    throttle_time_ms: int
    topics: list[DescribeTopicPartitionsResponseTopics]
    next_cursor: DescribeTopicPartitionsResponseNextCursor | None


class DescribeLogDirsRequestTopics(TypedDict, total=False):
    topic: str
    partitions: list[int]


class DescribeLogDirsRequest(TypedDict, total=False):
    topics: list[DescribeLogDirsRequestTopics] | None


class DescribeLogDirsResponsePartitions(TypedDict, total=False):
    partition_index: int
    partition_size: int
    offset_lag: int
    is_future_key: bool


class DescribeLogDirsResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[DescribeLogDirsResponsePartitions]


class DescribeLogDirsResponseResults(TypedDict, total=False):
    error_code: int
    log_dir: str
    topics: list[DescribeLogDirsResponseTopics]
    total_bytes: int  # v4+
    usable_bytes: int  # v4+
    is_cordoned: bool  # v5+


class DescribeLogDirsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int  # v3+
    results: list[DescribeLogDirsResponseResults]


class AlterReplicaLogDirsRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[int]


class AlterReplicaLogDirsRequestDirs(TypedDict, total=False):
    path: str
    topics: list[AlterReplicaLogDirsRequestTopics]


class AlterReplicaLogDirsRequest(TypedDict, total=False):
    dirs: list[AlterReplicaLogDirsRequestDirs]


class AlterReplicaLogDirsResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int


class AlterReplicaLogDirsResponseResults(TypedDict, total=False):
    topic_name: str
    partitions: list[AlterReplicaLogDirsResponsePartitions]


class AlterReplicaLogDirsResponse(TypedDict, total=False):
    throttle_time_ms: int
    results: list[AlterReplicaLogDirsResponseResults]


class DescribeProducersRequestTopics(TypedDict, total=False):
    name: str
    partition_indexes: list[int]


class DescribeProducersRequest(TypedDict, total=False):
    topics: list[DescribeProducersRequestTopics]


class DescribeProducersResponseActiveProducers(TypedDict, total=False):
    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_timestamp: int
    coordinator_epoch: int
    current_txn_start_offset: int


class DescribeProducersResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None
    active_producers: list[DescribeProducersResponseActiveProducers]


class DescribeProducersResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[DescribeProducersResponsePartitions]


class DescribeProducersResponse(TypedDict, total=False):
    throttle_time_ms: int
    topics: list[DescribeProducersResponseTopics]


class ListConfigResourcesRequest(TypedDict, total=False):
    resource_types: list[int]  # v1+


class ListConfigResourcesResponseConfigResources(TypedDict, total=False):
    resource_name: str
    resource_type: int  # v1+


class ListConfigResourcesResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    config_resources: list[ListConfigResourcesResponseConfigResources]


class UpdateFeaturesRequestFeatureUpdates(TypedDict, total=False):
    feature: str
    max_version_level: int
    allow_downgrade: bool  # v0-0
    upgrade_type: int  # v1+


class UpdateFeaturesRequest(TypedDict, total=False):
    timeout_ms: int
    feature_updates: list[UpdateFeaturesRequestFeatureUpdates]
    validate_only: bool  # v1+


class UpdateFeaturesResponseResults(TypedDict, total=False):
    feature: str
    error_code: int
    error_message: str | None


class UpdateFeaturesResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    results: list[UpdateFeaturesResponseResults]  # v0-1


class UnregisterBrokerRequest(TypedDict, total=False):
    broker_id: int


class UnregisterBrokerResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
