"""Bodies of the messages in `nebula.wire.schemas.share_groups`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict

from nebula.model import Buffer


class ShareGroupHeartbeatRequest(TypedDict, total=False):
    group_id: str
    member_id: str
    member_epoch: int
    rack_id: str | None
    subscribed_topic_names: list[str] | None
    from_start: bool


class ShareGroupHeartbeatResponseTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    partitions: list[int]


class ShareGroupHeartbeatResponseAssignment(TypedDict, total=False):
    topic_partitions: list[ShareGroupHeartbeatResponseTopicPartitions]


class ShareGroupHeartbeatResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    member_id: str | None
    member_epoch: int
    heartbeat_interval_ms: int
    assignment: ShareGroupHeartbeatResponseAssignment | None


class ShareGroupDescribeRequest(TypedDict, total=False):
    group_ids: list[str]
    include_authorized_operations: bool


class ShareGroupDescribeResponseTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    topic_name: str
    partitions: list[int]


class ShareGroupDescribeResponseAssignment(TypedDict, total=False):
    topic_partitions: list[ShareGroupDescribeResponseTopicPartitions]


class ShareGroupDescribeResponseMembers(TypedDict, total=False):
    member_id: str
    rack_id: str | None
    member_epoch: int
    client_id: str
    client_host: str
    subscribed_topic_names: list[str]
    assignment: ShareGroupDescribeResponseAssignment


class ShareGroupDescribeResponseGroups(TypedDict, total=False):
    error_code: int
    error_message: str | None
    group_id: str
    group_state: str
    group_epoch: int
    assignment_epoch: int
    assignor_name: str
    members: list[ShareGroupDescribeResponseMembers]
    authorized_operations: int


class ShareGroupDescribeResponse(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[ShareGroupDescribeResponseGroups]


class ShareFetchRequestAcknowledgementBatches(TypedDict, total=False):
    first_offset: int
    last_offset: int
    acknowledge_types: list[int]


class ShareFetchRequestPartitions(TypedDict, total=False):
    partition_index: int
    acknowledgement_batches: list[ShareFetchRequestAcknowledgementBatches]


class ShareFetchRequestTopics(TypedDict, total=False):
    topic_id: bytes
    partitions: list[ShareFetchRequestPartitions]


class ShareFetchRequestForgottenTopicsData(TypedDict, total=False):
    topic_id: bytes
    partitions: list[int]


class ShareFetchRequest(TypedDict, total=False):
    group_id: str | None
    member_id: str | None
    share_session_epoch: int
    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    max_records: int
    batch_size: int
    share_acquire_mode: int  # v2+
    is_renew_ack: bool  # v2+
    topics: list[ShareFetchRequestTopics]
    forgotten_topics_data: list[ShareFetchRequestForgottenTopicsData]
    last_tries: int
    read_committed: bool


class ShareFetchResponseCurrentLeader(TypedDict, total=False):
    leader_id: int
    leader_epoch: int


class ShareFetchResponseAcquiredRecords(TypedDict, total=False):
    first_offset: int
    last_offset: int
    delivery_count: int


class ShareFetchResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None
    acknowledge_error_code: int
    acknowledge_error_message: str | None
    current_leader: ShareFetchResponseCurrentLeader
    records: list[Buffer] | Buffer
    acquired_records: list[ShareFetchResponseAcquiredRecords]


class ShareFetchResponseResponses(TypedDict, total=False):
    topic_id: bytes
    partitions: list[ShareFetchResponsePartitions]


class ShareFetchResponseNodeEndpoints(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None


class ShareFetchResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    acquisition_lock_timeout_ms: int
    responses: list[ShareFetchResponseResponses]
    node_endpoints: list[ShareFetchResponseNodeEndpoints]
    last_try: bool
    delay_max_ms: int
    delivery_limit: int


class ShareAcknowledgeRequestAcknowledgementBatches(TypedDict, total=False):
    first_offset: int
    last_offset: int
    acknowledge_types: list[int]
    delay_ms: int
    not_started: bool


class ShareAcknowledgeRequestPartitions(TypedDict, total=False):
    partition_index: int
    acknowledgement_batches: list[ShareAcknowledgeRequestAcknowledgementBatches]


class ShareAcknowledgeRequestTopics(TypedDict, total=False):
    topic_id: bytes
    partitions: list[ShareAcknowledgeRequestPartitions]


class ShareAcknowledgeRequest(TypedDict, total=False):
    group_id: str | None
    member_id: str | None
    share_session_epoch: int
    is_renew_ack: bool  # v2+
    topics: list[ShareAcknowledgeRequestTopics]


class ShareAcknowledgeResponseCurrentLeader(TypedDict, total=False):
    leader_id: int
    leader_epoch: int


class ShareAcknowledgeResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None
    current_leader: ShareAcknowledgeResponseCurrentLeader


class ShareAcknowledgeResponseResponses(TypedDict, total=False):
    topic_id: bytes
    partitions: list[ShareAcknowledgeResponsePartitions]


class ShareAcknowledgeResponseNodeEndpoints(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None


class ShareAcknowledgeResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    acquisition_lock_timeout_ms: int  # v2+
    responses: list[ShareAcknowledgeResponseResponses]
    node_endpoints: list[ShareAcknowledgeResponseNodeEndpoints]


class DescribeShareGroupOffsetsRequestTopics(TypedDict, total=False):
    topic_name: str
    partitions: list[int]


class DescribeShareGroupOffsetsRequestGroups(TypedDict, total=False):
    group_id: str
    topics: list[DescribeShareGroupOffsetsRequestTopics] | None
    with_spans: bool


class DescribeShareGroupOffsetsRequest(TypedDict, total=False):
    groups: list[DescribeShareGroupOffsetsRequestGroups]


class DescribeShareGroupOffsetsResponsePartitions(TypedDict, total=False):
    partition_index: int
    start_offset: int
    leader_epoch: int
    lag: int  # v1+
    error_code: int
    error_message: str | None
    spans: Buffer


class DescribeShareGroupOffsetsResponseTopics(TypedDict, total=False):
    topic_name: str
    topic_id: bytes
    partitions: list[DescribeShareGroupOffsetsResponsePartitions]


class DescribeShareGroupOffsetsResponseGroups(TypedDict, total=False):
    group_id: str
    topics: list[DescribeShareGroupOffsetsResponseTopics]
    error_code: int
    error_message: str | None
    with_spans: bool


class DescribeShareGroupOffsetsResponse(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[DescribeShareGroupOffsetsResponseGroups]


class AlterShareGroupOffsetsRequestPartitions(TypedDict, total=False):
    partition_index: int
    start_offset: int
    spans: Buffer


class AlterShareGroupOffsetsRequestTopics(TypedDict, total=False):
    topic_name: str
    partitions: list[AlterShareGroupOffsetsRequestPartitions]


class AlterShareGroupOffsetsRequest(TypedDict, total=False):
    group_id: str
    topics: list[AlterShareGroupOffsetsRequestTopics]


class AlterShareGroupOffsetsResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None


class AlterShareGroupOffsetsResponseResponses(TypedDict, total=False):
    topic_name: str
    topic_id: bytes
    partitions: list[AlterShareGroupOffsetsResponsePartitions]


class AlterShareGroupOffsetsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    responses: list[AlterShareGroupOffsetsResponseResponses]


class DeleteShareGroupOffsetsRequestTopics(TypedDict, total=False):
    topic_name: str


class DeleteShareGroupOffsetsRequest(TypedDict, total=False):
    group_id: str
    topics: list[DeleteShareGroupOffsetsRequestTopics]


class DeleteShareGroupOffsetsResponseResponses(TypedDict, total=False):
    topic_name: str
    topic_id: bytes
    error_code: int
    error_message: str | None


class DeleteShareGroupOffsetsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    responses: list[DeleteShareGroupOffsetsResponseResponses]
