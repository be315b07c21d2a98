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


class ShareGroupHeartbeatAnswerTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    partitions: list[int]


class ShareGroupHeartbeatAnswerAssignment(TypedDict, total=False):
    topic_partitions: list[ShareGroupHeartbeatAnswerTopicPartitions]


class ShareGroupHeartbeatAnswer(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    member_id: str | None
    member_epoch: int
    heartbeat_interval_ms: int
    assignment: ShareGroupHeartbeatAnswerAssignment | None


class ShareGroupDescribeRequest(TypedDict, total=False):
    group_ids: list[str]
    include_authorized_operations: bool


class ShareGroupDescribeAnswerTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    topic_name: str
    partitions: list[int]


class ShareGroupDescribeAnswerAssignment(TypedDict, total=False):
    topic_partitions: list[ShareGroupDescribeAnswerTopicPartitions]


class ShareGroupDescribeAnswerMembers(TypedDict, total=False):
    member_id: str
    rack_id: str | None
    member_epoch: int
    client_id: str
    client_host: str
    subscribed_topic_names: list[str]
    assignment: ShareGroupDescribeAnswerAssignment


class ShareGroupDescribeAnswerGroups(TypedDict, total=False):
    error_code: int
    error_message: str | None
    group_id: str
    group_state: str
    group_epoch: int
    assignment_epoch: int
    assignor_name: str
    members: list[ShareGroupDescribeAnswerMembers]
    authorized_operations: int


class ShareGroupDescribeAnswer(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[ShareGroupDescribeAnswerGroups]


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


class ShareFetchAnswerCurrentLeader(TypedDict, total=False):
    leader_id: int
    leader_epoch: int


class ShareFetchAnswerAcquiredRecords(TypedDict, total=False):
    first_offset: int
    last_offset: int
    delivery_count: int


class ShareFetchAnswerPartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None
    acknowledge_error_code: int
    acknowledge_error_message: str | None
    current_leader: ShareFetchAnswerCurrentLeader
    records: list[Buffer] | Buffer
    acquired_records: list[ShareFetchAnswerAcquiredRecords]


class ShareFetchAnswerResponses(TypedDict, total=False):
    topic_id: bytes
    partitions: list[ShareFetchAnswerPartitions]


class ShareFetchAnswerNodeEndpoints(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None


class ShareFetchAnswer(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    acquisition_lock_timeout_ms: int
    responses: list[ShareFetchAnswerResponses]
    node_endpoints: list[ShareFetchAnswerNodeEndpoints]
    last_try: bool
    delay_max_ms: int


class ShareAcknowledgeRequestAcknowledgementBatches(TypedDict, total=False):
    first_offset: int
    last_offset: int
    acknowledge_types: list[int]
    delay_ms: int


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


class ShareAcknowledgeAnswerCurrentLeader(TypedDict, total=False):
    leader_id: int
    leader_epoch: int


class ShareAcknowledgeAnswerPartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None
    current_leader: ShareAcknowledgeAnswerCurrentLeader


class ShareAcknowledgeAnswerResponses(TypedDict, total=False):
    topic_id: bytes
    partitions: list[ShareAcknowledgeAnswerPartitions]


class ShareAcknowledgeAnswerNodeEndpoints(TypedDict, total=False):
    node_id: int
    host: str
    port: int
    rack: str | None


class ShareAcknowledgeAnswer(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    acquisition_lock_timeout_ms: int  # v2+
    responses: list[ShareAcknowledgeAnswerResponses]
    node_endpoints: list[ShareAcknowledgeAnswerNodeEndpoints]


class DescribeShareGroupOffsetsRequestTopics(TypedDict, total=False):
    topic_name: str
    partitions: list[int]


class DescribeShareGroupOffsetsRequestGroups(TypedDict, total=False):
    group_id: str
    topics: list[DescribeShareGroupOffsetsRequestTopics] | None
    with_spans: bool


class DescribeShareGroupOffsetsRequest(TypedDict, total=False):
    groups: list[DescribeShareGroupOffsetsRequestGroups]


class DescribeShareGroupOffsetsAnswerPartitions(TypedDict, total=False):
    partition_index: int
    start_offset: int
    leader_epoch: int
    lag: int  # v1+
    error_code: int
    error_message: str | None
    spans: Buffer


class DescribeShareGroupOffsetsAnswerTopics(TypedDict, total=False):
    topic_name: str
    topic_id: bytes
    partitions: list[DescribeShareGroupOffsetsAnswerPartitions]


class DescribeShareGroupOffsetsAnswerGroups(TypedDict, total=False):
    group_id: str
    topics: list[DescribeShareGroupOffsetsAnswerTopics]
    error_code: int
    error_message: str | None
    with_spans: bool


class DescribeShareGroupOffsetsAnswer(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[DescribeShareGroupOffsetsAnswerGroups]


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


class AlterShareGroupOffsetsAnswerPartitions(TypedDict, total=False):
    partition_index: int
    error_code: int
    error_message: str | None


class AlterShareGroupOffsetsAnswerResponses(TypedDict, total=False):
    topic_name: str
    topic_id: bytes
    partitions: list[AlterShareGroupOffsetsAnswerPartitions]


class AlterShareGroupOffsetsAnswer(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    responses: list[AlterShareGroupOffsetsAnswerResponses]


class DeleteShareGroupOffsetsRequestTopics(TypedDict, total=False):
    topic_name: str


class DeleteShareGroupOffsetsRequest(TypedDict, total=False):
    group_id: str
    topics: list[DeleteShareGroupOffsetsRequestTopics]


class DeleteShareGroupOffsetsAnswerResponses(TypedDict, total=False):
    topic_name: str
    topic_id: bytes
    error_code: int
    error_message: str | None


class DeleteShareGroupOffsetsAnswer(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    responses: list[DeleteShareGroupOffsetsAnswerResponses]
