"""Bodies of the messages in `nebula.wire.schemas.share_groups`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict

from nebula.model import Buffer


class ShareGroupHeartbeatRequest(TypedDict, total=False):
    """ShareGroupHeartbeat (key 76), request."""

    group_id: str
    member_id: str
    member_epoch: int
    rack_id: str | None
    subscribed_topic_names: list[str] | None
    from_start: bool


class ShareGroupHeartbeatAnswerTopicPartitions(TypedDict, total=False):
    """`topic_partitions` of ShareGroupHeartbeatAnswerAssignment."""

    topic_id: bytes
    partitions: list[int]


class ShareGroupHeartbeatAnswerAssignment(TypedDict, total=False):
    """`assignment` of ShareGroupHeartbeatAnswer."""

    topic_partitions: list[ShareGroupHeartbeatAnswerTopicPartitions]


class ShareGroupHeartbeatAnswer(TypedDict, total=False):
    """ShareGroupHeartbeat (key 76), answer."""

    throttle_time_ms: int
    error_code: int
    error_message: str | None
    member_id: str | None
    member_epoch: int
    heartbeat_interval_ms: int
    assignment: ShareGroupHeartbeatAnswerAssignment | None


class ShareGroupDescribeRequest(TypedDict, total=False):
    """ShareGroupDescribe (key 77), request."""

    group_ids: list[str]
    include_authorized_operations: bool


class ShareGroupDescribeAnswerTopicPartitions(TypedDict, total=False):
    """`topic_partitions` of ShareGroupDescribeAnswerAssignment."""

    topic_id: bytes
    topic_name: str
    partitions: list[int]


class ShareGroupDescribeAnswerAssignment(TypedDict, total=False):
    """`assignment` of ShareGroupDescribeAnswerMembers."""

    topic_partitions: list[ShareGroupDescribeAnswerTopicPartitions]


class ShareGroupDescribeAnswerMembers(TypedDict, total=False):
    """`members` of ShareGroupDescribeAnswerGroups."""

    member_id: str
    rack_id: str | None
    member_epoch: int
    client_id: str
    client_host: str
    subscribed_topic_names: list[str]
    assignment: ShareGroupDescribeAnswerAssignment


class ShareGroupDescribeAnswerGroups(TypedDict, total=False):
    """`groups` of ShareGroupDescribeAnswer."""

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
    """ShareGroupDescribe (key 77), answer."""

    throttle_time_ms: int
    groups: list[ShareGroupDescribeAnswerGroups]


class ShareFetchRequestAcknowledgementBatches(TypedDict, total=False):
    """`acknowledgement_batches` of ShareFetchRequestPartitions."""

    first_offset: int
    last_offset: int
    acknowledge_types: list[int]


class ShareFetchRequestPartitions(TypedDict, total=False):
    """`partitions` of ShareFetchRequestTopics."""

    partition_index: int
    acknowledgement_batches: list[ShareFetchRequestAcknowledgementBatches]


class ShareFetchRequestTopics(TypedDict, total=False):
    """`topics` of ShareFetchRequest."""

    topic_id: bytes
    partitions: list[ShareFetchRequestPartitions]


class ShareFetchRequestForgottenTopicsData(TypedDict, total=False):
    """`forgotten_topics_data` of ShareFetchRequest."""

    topic_id: bytes
    partitions: list[int]


class ShareFetchRequest(TypedDict, total=False):
    """ShareFetch (key 78), request."""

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
    """`current_leader` of ShareFetchAnswerPartitions."""

    leader_id: int
    leader_epoch: int


class ShareFetchAnswerAcquiredRecords(TypedDict, total=False):
    """`acquired_records` of ShareFetchAnswerPartitions."""

    first_offset: int
    last_offset: int
    delivery_count: int


class ShareFetchAnswerPartitions(TypedDict, total=False):
    """`partitions` of ShareFetchAnswerResponses."""

    partition_index: int
    error_code: int
    error_message: str | None
    acknowledge_error_code: int
    acknowledge_error_message: str | None
    current_leader: ShareFetchAnswerCurrentLeader
    records: list[Buffer] | Buffer
    acquired_records: list[ShareFetchAnswerAcquiredRecords]


class ShareFetchAnswerResponses(TypedDict, total=False):
    """`responses` of ShareFetchAnswer."""

    topic_id: bytes
    partitions: list[ShareFetchAnswerPartitions]


class ShareFetchAnswerNodeEndpoints(TypedDict, total=False):
    """`node_endpoints` of ShareFetchAnswer."""

    node_id: int
    host: str
    port: int
    rack: str | None


class ShareFetchAnswer(TypedDict, total=False):
    """ShareFetch (key 78), answer."""

    throttle_time_ms: int
    error_code: int
    error_message: str | None
    acquisition_lock_timeout_ms: int
    responses: list[ShareFetchAnswerResponses]
    node_endpoints: list[ShareFetchAnswerNodeEndpoints]
    last_try: bool
    delay_max_ms: int


class ShareAcknowledgeRequestAcknowledgementBatches(TypedDict, total=False):
    """`acknowledgement_batches` of ShareAcknowledgeRequestPartitions."""

    first_offset: int
    last_offset: int
    acknowledge_types: list[int]
    delay_ms: int


class ShareAcknowledgeRequestPartitions(TypedDict, total=False):
    """`partitions` of ShareAcknowledgeRequestTopics."""

    partition_index: int
    acknowledgement_batches: list[ShareAcknowledgeRequestAcknowledgementBatches]


class ShareAcknowledgeRequestTopics(TypedDict, total=False):
    """`topics` of ShareAcknowledgeRequest."""

    topic_id: bytes
    partitions: list[ShareAcknowledgeRequestPartitions]


class ShareAcknowledgeRequest(TypedDict, total=False):
    """ShareAcknowledge (key 79), request."""

    group_id: str | None
    member_id: str | None
    share_session_epoch: int
    is_renew_ack: bool  # v2+
    topics: list[ShareAcknowledgeRequestTopics]


class ShareAcknowledgeAnswerCurrentLeader(TypedDict, total=False):
    """`current_leader` of ShareAcknowledgeAnswerPartitions."""

    leader_id: int
    leader_epoch: int


class ShareAcknowledgeAnswerPartitions(TypedDict, total=False):
    """`partitions` of ShareAcknowledgeAnswerResponses."""

    partition_index: int
    error_code: int
    error_message: str | None
    current_leader: ShareAcknowledgeAnswerCurrentLeader


class ShareAcknowledgeAnswerResponses(TypedDict, total=False):
    """`responses` of ShareAcknowledgeAnswer."""

    topic_id: bytes
    partitions: list[ShareAcknowledgeAnswerPartitions]


class ShareAcknowledgeAnswerNodeEndpoints(TypedDict, total=False):
    """`node_endpoints` of ShareAcknowledgeAnswer."""

    node_id: int
    host: str
    port: int
    rack: str | None


class ShareAcknowledgeAnswer(TypedDict, total=False):
    """ShareAcknowledge (key 79), answer."""

    throttle_time_ms: int
    error_code: int
    error_message: str | None
    acquisition_lock_timeout_ms: int  # v2+
    responses: list[ShareAcknowledgeAnswerResponses]
    node_endpoints: list[ShareAcknowledgeAnswerNodeEndpoints]


class DescribeShareGroupOffsetsRequestTopics(TypedDict, total=False):
    """`topics` of DescribeShareGroupOffsetsRequestGroups."""

    topic_name: str
    partitions: list[int]


class DescribeShareGroupOffsetsRequestGroups(TypedDict, total=False):
    """`groups` of DescribeShareGroupOffsetsRequest."""

    group_id: str
    topics: list[DescribeShareGroupOffsetsRequestTopics] | None


class DescribeShareGroupOffsetsRequest(TypedDict, total=False):
    """DescribeShareGroupOffsets (key 90), request."""

    groups: list[DescribeShareGroupOffsetsRequestGroups]


class DescribeShareGroupOffsetsAnswerPartitions(TypedDict, total=False):
    """`partitions` of DescribeShareGroupOffsetsAnswerTopics."""

    partition_index: int
    start_offset: int
    leader_epoch: int
    lag: int  # v1+
    error_code: int
    error_message: str | None


class DescribeShareGroupOffsetsAnswerTopics(TypedDict, total=False):
    """`topics` of DescribeShareGroupOffsetsAnswerGroups."""

    topic_name: str
    topic_id: bytes
    partitions: list[DescribeShareGroupOffsetsAnswerPartitions]


class DescribeShareGroupOffsetsAnswerGroups(TypedDict, total=False):
    """`groups` of DescribeShareGroupOffsetsAnswer."""

    group_id: str
    topics: list[DescribeShareGroupOffsetsAnswerTopics]
    error_code: int
    error_message: str | None


class DescribeShareGroupOffsetsAnswer(TypedDict, total=False):
    """DescribeShareGroupOffsets (key 90), answer."""

    throttle_time_ms: int
    groups: list[DescribeShareGroupOffsetsAnswerGroups]


class AlterShareGroupOffsetsRequestPartitions(TypedDict, total=False):
    """`partitions` of AlterShareGroupOffsetsRequestTopics."""

    partition_index: int
    start_offset: int


class AlterShareGroupOffsetsRequestTopics(TypedDict, total=False):
    """`topics` of AlterShareGroupOffsetsRequest."""

    topic_name: str
    partitions: list[AlterShareGroupOffsetsRequestPartitions]


class AlterShareGroupOffsetsRequest(TypedDict, total=False):
    """AlterShareGroupOffsets (key 91), request."""

    group_id: str
    topics: list[AlterShareGroupOffsetsRequestTopics]


class AlterShareGroupOffsetsAnswerPartitions(TypedDict, total=False):
    """`partitions` of AlterShareGroupOffsetsAnswerResponses."""

    partition_index: int
    error_code: int
    error_message: str | None


class AlterShareGroupOffsetsAnswerResponses(TypedDict, total=False):
    """`responses` of AlterShareGroupOffsetsAnswer."""

    topic_name: str
    topic_id: bytes
    partitions: list[AlterShareGroupOffsetsAnswerPartitions]


class AlterShareGroupOffsetsAnswer(TypedDict, total=False):
    """AlterShareGroupOffsets (key 91), answer."""

    throttle_time_ms: int
    error_code: int
    error_message: str | None
    responses: list[AlterShareGroupOffsetsAnswerResponses]


class DeleteShareGroupOffsetsRequestTopics(TypedDict, total=False):
    """`topics` of DeleteShareGroupOffsetsRequest."""

    topic_name: str


class DeleteShareGroupOffsetsRequest(TypedDict, total=False):
    """DeleteShareGroupOffsets (key 92), request."""

    group_id: str
    topics: list[DeleteShareGroupOffsetsRequestTopics]


class DeleteShareGroupOffsetsAnswerResponses(TypedDict, total=False):
    """`responses` of DeleteShareGroupOffsetsAnswer."""

    topic_name: str
    topic_id: bytes
    error_code: int
    error_message: str | None


class DeleteShareGroupOffsetsAnswer(TypedDict, total=False):
    """DeleteShareGroupOffsets (key 92), answer."""

    throttle_time_ms: int
    error_code: int
    error_message: str | None
    responses: list[DeleteShareGroupOffsetsAnswerResponses]
