"""Bodies of the messages in `nebula.wire.schemas.core`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict

from nebula.model import Buffer


class ApiVersionsRequest(TypedDict, total=False):
    client_software_name: str  # v3+
    client_software_version: str  # v3+


class ApiVersionsResponseApiKeys(TypedDict, total=False):
    api_key: int
    min_version: int
    max_version: int


class ApiVersionsResponseSupportedFeatures(TypedDict, total=False):
    name: str
    min_version: int
    max_version: int


class ApiVersionsResponseFinalizedFeatures(TypedDict, total=False):
    name: str
    max_version_level: int
    min_version_level: int


class ApiVersionsResponse(TypedDict, total=False):
    error_code: int
    api_keys: list[ApiVersionsResponseApiKeys]
    throttle_time_ms: int  # v1+
    supported_features: list[ApiVersionsResponseSupportedFeatures]  # v3+
    finalized_features_epoch: int  # v3+
    finalized_features: list[ApiVersionsResponseFinalizedFeatures]  # v3+
    zk_migration_ready: bool  # v3+


class MetadataRequestTopics(TypedDict, total=False):
    topic_id: bytes  # v10+
    name: str | None


class MetadataRequest(TypedDict, total=False):
    topics: list[MetadataRequestTopics] | None
    allow_auto_topic_creation: bool  # v4+
    include_cluster_authorized_operations: bool  # v8-10
    include_topic_authorized_operations: bool  # v8+


class MetadataResponseBrokers(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None  # v1+


class MetadataResponsePartitions(TypedDict, total=False):
    error_code: int
    partition_index: int
    leader_id: int
    leader_epoch: int  # v7+
    replica_nodes: list[int]
    isr_nodes: list[int]
    offline_replicas: list[int]  # v5+


class MetadataResponseTopics(TypedDict, total=False):
    error_code: int
    name: str | None
    topic_id: bytes  # v10+
    is_internal: bool  # v1+
    partitions: list[MetadataResponsePartitions]
    topic_authorized_operations: int  # v8+


class MetadataResponse(TypedDict, total=False):
    throttle_time_ms: int  # v3+
    brokers: list[MetadataResponseBrokers]
    cluster_id: str | None  # v2+
    controller_id: int  # v1+
    topics: list[MetadataResponseTopics]
    cluster_authorized_operations: int  # v8-10
    error_code: int  # v13+


class ProduceRequestPartitionData(TypedDict, total=False):
    index: int
    records: memoryview | None


class ProduceRequestTopicData(TypedDict, total=False):
    name: str  # v0-12
    topic_id: bytes  # v13+
    partition_data: list[ProduceRequestPartitionData]


class ProduceRequest(TypedDict, total=False):
    transactional_id: str | None  # v3+
    acks: int
    timeout_ms: int
    topic_data: list[ProduceRequestTopicData]


class ProduceResponseRecordErrors(TypedDict, total=False):
    batch_index: int
    batch_index_error_message: str | None  # v8+


class ProduceResponseCurrentLeader(TypedDict, total=False):
    leader_id: int
    leader_epoch: int


class ProduceResponsePartitionResponses(TypedDict, total=False):
    index: int
    error_code: int
    base_offset: int
    log_append_time_ms: int  # v2+
    log_start_offset: int  # v5+
    record_errors: list[ProduceResponseRecordErrors]  # v8+
    error_message: str | None  # v8+
    current_leader: ProduceResponseCurrentLeader  # v10+


class ProduceResponseResponses(TypedDict, total=False):
    name: str  # v0-12
    topic_id: bytes  # v13+
    partition_responses: list[ProduceResponsePartitionResponses]


class ProduceResponseNodeEndpoints(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None  # v10+


class ProduceResponse(TypedDict, total=False):
    responses: list[ProduceResponseResponses]
    throttle_time_ms: int  # v1+
    node_endpoints: list[ProduceResponseNodeEndpoints]  # v10+


class FetchRequestReplicaState(TypedDict, total=False):
    replica_id: int
    replica_epoch: int


class FetchRequestPartitions(TypedDict, total=False):
    partition: int
    current_leader_epoch: int  # v9+
    fetch_offset: int
    last_fetched_epoch: int  # v12+
    log_start_offset: int  # v5+
    partition_max_bytes: int
    replica_directory_id: bytes  # v17+
    high_watermark: int  # v18+


class FetchRequestTopics(TypedDict, total=False):
    topic: str  # v0-12
    topic_id: bytes  # v13+
    partitions: list[FetchRequestPartitions]


class FetchRequestForgottenTopicsData(TypedDict, total=False):
    topic: str  # v7-12
    topic_id: bytes  # v13+
    partitions: list[int]


class FetchRequest(TypedDict, total=False):
    cluster_id: str | None  # v12+
    replica_id: int  # v0-14
    replica_state: FetchRequestReplicaState  # v15+
    max_wait_ms: int
    min_bytes: int
    max_bytes: int  # v3+
    isolation_level: int  # v4+
    session_id: int  # v7+
    session_epoch: int  # v7+
    topics: list[FetchRequestTopics]
    forgotten_topics_data: list[FetchRequestForgottenTopicsData]  # v7+
    rack_id: str  # v11+


class FetchResponseDivergingEpoch(TypedDict, total=False):
    epoch: int
    end_offset: int


class FetchResponseCurrentLeader(TypedDict, total=False):
    leader_id: int
    leader_epoch: int


class FetchResponseSnapshotId(TypedDict, total=False):
    end_offset: int
    epoch: int


class FetchResponseAbortedTransactions(TypedDict, total=False):
    producer_id: int
    first_offset: int


class FetchResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    high_watermark: int
    last_stable_offset: int  # v4+
    log_start_offset: int  # v5+
    diverging_epoch: FetchResponseDivergingEpoch  # v12+
    current_leader: FetchResponseCurrentLeader  # v12+
    snapshot_id: FetchResponseSnapshotId  # v12+
    aborted_transactions: list[FetchResponseAbortedTransactions] | None  # v4+
    preferred_read_replica: int  # v11+
    records: list[Buffer] | Buffer | None


class FetchResponseResponses(TypedDict, total=False):
    topic: str  # v0-12
    topic_id: bytes  # v13+
    partitions: list[FetchResponsePartitions]


class FetchResponseNodeEndpoints(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None  # v16+


class FetchResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    error_code: int  # v7+
    session_id: int  # v7+
    responses: list[FetchResponseResponses]
    node_endpoints: list[FetchResponseNodeEndpoints]  # v16+


class ListOffsetsRequestPartitions(TypedDict, total=False):
    partition_index: int
    current_leader_epoch: int  # v4+
    timestamp: int


class ListOffsetsRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[ListOffsetsRequestPartitions]


class ListOffsetsRequest(TypedDict, total=False):
    replica_id: int
    isolation_level: int  # v2+
    topics: list[ListOffsetsRequestTopics]
    timeout_ms: int  # v10+


class ListOffsetsResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    timestamp: int  # v1+
    offset: int  # v1+
    leader_epoch: int  # v4+


class ListOffsetsResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[ListOffsetsResponsePartitions]


class ListOffsetsResponse(TypedDict, total=False):
    throttle_time_ms: int  # v2+
    topics: list[ListOffsetsResponseTopics]


class FindCoordinatorRequest(TypedDict, total=False):
    key: str  # v0-3
    key_type: int  # v1+
    coordinator_keys: list[str]  # v4+


class FindCoordinatorResponseCoordinators(TypedDict, total=False):
    key: str
    node_id: int
    host: str
    port: int
    error_code: int
    error_message: str | None  # v4+


class FindCoordinatorResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    error_code: int  # v0-3
    error_message: str | None  # v1-3
    node_id: int  # v0-3
    host: str  # v0-3
    port: int  # v0-3
    coordinators: list[FindCoordinatorResponseCoordinators]  # v4+


class InitProducerIdRequest(TypedDict, total=False):
    transactional_id: str | None
    transaction_timeout_ms: int
    producer_id: int  # v3+
    producer_epoch: int  # v3+


class InitProducerIdResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    producer_id: int
    producer_epoch: int


class OffsetForLeaderEpochRequestPartitions(TypedDict, total=False):
    partition: int
    current_leader_epoch: int  # v2+
    leader_epoch: int


class OffsetForLeaderEpochRequestTopics(TypedDict, total=False):
    topic: str
    partitions: list[OffsetForLeaderEpochRequestPartitions]


class OffsetForLeaderEpochRequest(TypedDict, total=False):
    replica_id: int  # v3+
    topics: list[OffsetForLeaderEpochRequestTopics]


class OffsetForLeaderEpochResponsePartitions(TypedDict, total=False):
    error_code: int
    partition: int
    leader_epoch: int  # v1+
    end_offset: int


class OffsetForLeaderEpochResponseTopics(TypedDict, total=False):
    topic: str
    partitions: list[OffsetForLeaderEpochResponsePartitions]


class OffsetForLeaderEpochResponse(TypedDict, total=False):
    throttle_time_ms: int  # v2+
    topics: list[OffsetForLeaderEpochResponseTopics]


class DescribeClusterRequest(TypedDict, total=False):
    include_cluster_authorized_operations: bool
    endpoint_type: int  # v1+
    include_fenced_brokers: bool  # v2+


class DescribeClusterResponseBrokers(TypedDict, total=False):
    broker_id: int
    host: str
    port: int
    rack: str | None
    is_fenced: bool  # v2+


class DescribeClusterResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    endpoint_type: int  # v1+
    cluster_id: str
    controller_id: int
    brokers: list[DescribeClusterResponseBrokers]
    cluster_authorized_operations: int
