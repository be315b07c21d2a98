"""Bodies of the messages in `nebula.wire.schemas.placement`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class CreatePartitionsRequestAssignments(TypedDict, total=False):
    broker_ids: list[int]


class CreatePartitionsRequestTopics(TypedDict, total=False):
    name: str
    count: int
    assignments: list[CreatePartitionsRequestAssignments] | None


class CreatePartitionsRequest(TypedDict, total=False):
    topics: list[CreatePartitionsRequestTopics]
    timeout_ms: int
    validate_only: bool


class CreatePartitionsResponseResults(TypedDict, total=False):
    name: str
    error_code: int
    error_message: str | None


class CreatePartitionsResponse(TypedDict, total=False):
    throttle_time_ms: int
    results: list[CreatePartitionsResponseResults]


class ElectLeadersRequestTopicPartitions(TypedDict, total=False):
    topic: str
    partitions: list[int]


class ElectLeadersRequest(TypedDict, total=False):
    election_type: int  # v1+
    topic_partitions: list[ElectLeadersRequestTopicPartitions] | None
    timeout_ms: int


class ElectLeadersResponsePartitionResult(TypedDict, total=False):
    partition_id: int
    error_code: int
    error_message: str | None


class ElectLeadersResponseReplicaElectionResults(TypedDict, total=False):
    topic: str
    partition_result: list[ElectLeadersResponsePartitionResult]


class ElectLeadersResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int  # v1+
    replica_election_results: list[ElectLeadersResponseReplicaElectionResults]


class AlterPartitionReassignmentsRequestPartitions(TypedDict, total=False):
    partition_index: int
    replicas: list[int] | None


class AlterPartitionReassignmentsRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[AlterPartitionReassignmentsRequestPartitions]


class AlterPartitionReassignmentsRequest(TypedDict, total=False):
    timeout_ms: int
    allow_replication_factor_change: bool  # v1+
    topics: list[AlterPartitionReassignmentsRequestTopics]


class AlterPartitionReassignmentsResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None


class AlterPartitionReassignmentsResponseResponses(TypedDict, total=False):
    name: str
    partitions: list[AlterPartitionReassignmentsResponsePartitions]


class AlterPartitionReassignmentsResponse(TypedDict, total=False):
    throttle_time_ms: int
    allow_replication_factor_change: bool  # v1+
    error_code: int
    error_message: str | None
    responses: list[AlterPartitionReassignmentsResponseResponses]


class ListPartitionReassignmentsRequestTopics(TypedDict, total=False):
    name: str
    partition_indexes: list[int]


class ListPartitionReassignmentsRequest(TypedDict, total=False):
    timeout_ms: int
    topics: list[ListPartitionReassignmentsRequestTopics] | None


class ListPartitionReassignmentsResponsePartitions(TypedDict, total=False):
    partition_index: int
    replicas: list[int]
    adding_replicas: list[int]
    removing_replicas: list[int]


class ListPartitionReassignmentsResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[ListPartitionReassignmentsResponsePartitions]


class ListPartitionReassignmentsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    topics: list[ListPartitionReassignmentsResponseTopics]


class DescribeQuorumRequestPartitions(TypedDict, total=False):
    partition_index: int


class DescribeQuorumRequestTopics(TypedDict, total=False):
    topic_name: str
    partitions: list[DescribeQuorumRequestPartitions]


class DescribeQuorumRequest(TypedDict, total=False):
    topics: list[DescribeQuorumRequestTopics]


class DescribeQuorumResponseCurrentVoters(TypedDict, total=False):
    replica_id: int
    replica_directory_id: bytes  # v2+
    log_end_offset: int
    last_fetch_timestamp: int  # v1+
    last_caught_up_timestamp: int  # v1+


class DescribeQuorumResponseObservers(TypedDict, total=False):
    replica_id: int
    replica_directory_id: bytes  # v2+
    log_end_offset: int
    last_fetch_timestamp: int  # v1+
    last_caught_up_timestamp: int  # v1+


class DescribeQuorumResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None  # v2+
    leader_id: int
    leader_epoch: int
    high_watermark: int
    current_voters: list[DescribeQuorumResponseCurrentVoters]
    observers: list[DescribeQuorumResponseObservers]


class DescribeQuorumResponseTopics(TypedDict, total=False):
    topic_name: str
    partitions: list[DescribeQuorumResponsePartitions]


class DescribeQuorumResponseListeners(TypedDict, total=False):
    name: str
    host: str
    port: int


class DescribeQuorumResponseNodes(TypedDict, total=False):
    node_id: int
    listeners: list[DescribeQuorumResponseListeners]


class DescribeQuorumResponse(TypedDict, total=False):
    error_code: int
    error_message: str | None  # v2+
    topics: list[DescribeQuorumResponseTopics]
    nodes: list[DescribeQuorumResponseNodes]  # v2+
