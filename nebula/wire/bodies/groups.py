"""Bodies of the messages in `nebula.wire.schemas.groups`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict

from nebula.model import Buffer


class OffsetCommitRequestPartitions(TypedDict, total=False):
    partition_index: int
    committed_offset: int
    committed_leader_epoch: int  # v6+
    committed_metadata: str | None


class OffsetCommitRequestTopics(TypedDict, total=False):
    name: str  # v0-9
    topic_id: bytes  # v10+
    partitions: list[OffsetCommitRequestPartitions]


class OffsetCommitRequest(TypedDict, total=False):
    group_id: str
    generation_id_or_member_epoch: int  # v1+
    member_id: str  # v1+
    group_instance_id: str | None  # v7+
    retention_time_ms: int  # v2-4
    topics: list[OffsetCommitRequestTopics]


class OffsetCommitResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int


class OffsetCommitResponseTopics(TypedDict, total=False):
    name: str  # v0-9
    topic_id: bytes  # v10+
    partitions: list[OffsetCommitResponsePartitions]


class OffsetCommitResponse(TypedDict, total=False):
    throttle_time_ms: int  # v3+
    topics: list[OffsetCommitResponseTopics]


class OffsetFetchRequestTopics(TypedDict, total=False):
    name: str
    partition_indexes: list[int]


class OffsetFetchRequestGroupsTopics(TypedDict, total=False):
    name: str  # v0-9
    topic_id: bytes  # v10+
    partition_indexes: list[int]


class OffsetFetchRequestGroups(TypedDict, total=False):
    group_id: str
    member_id: str | None  # v9+
    member_epoch: int  # v9+
    topics: list[OffsetFetchRequestGroupsTopics] | None  # v8+


class OffsetFetchRequest(TypedDict, total=False):
    group_id: str  # v0-7
    topics: list[OffsetFetchRequestTopics] | None  # v0-7
    groups: list[OffsetFetchRequestGroups]  # v8+
    require_stable: bool  # v7+


class OffsetFetchResponsePartitions(TypedDict, total=False):
    partition_index: int
    committed_offset: int
    committed_leader_epoch: int  # v5+
    metadata: str | None
    error_code: int


class OffsetFetchResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[OffsetFetchResponsePartitions]


class OffsetFetchResponseGroupsTopicsPartitions(TypedDict, total=False):
    partition_index: int
    committed_offset: int
    committed_leader_epoch: int  # v5+
    metadata: str | None
    error_code: int


class OffsetFetchResponseGroupsTopics(TypedDict, total=False):
    name: str  # v0-9
    topic_id: bytes  # v10+
    partitions: list[OffsetFetchResponseGroupsTopicsPartitions]


class OffsetFetchResponseGroups(TypedDict, total=False):
    group_id: str
    topics: list[OffsetFetchResponseGroupsTopics]
    error_code: int


class OffsetFetchResponse(TypedDict, total=False):
    throttle_time_ms: int  # v3+
    topics: list[OffsetFetchResponseTopics]  # v0-7
    error_code: int  # v2-7
    groups: list[OffsetFetchResponseGroups]  # v8+


class JoinGroupRequestProtocols(TypedDict, total=False):
    name: str
    metadata: Buffer


class JoinGroupRequest(TypedDict, total=False):
    group_id: str
    session_timeout_ms: int
    rebalance_timeout_ms: int  # v1+
    member_id: str
    group_instance_id: str | None  # v5+
    protocol_type: str
    protocols: list[JoinGroupRequestProtocols]
    reason: str | None  # v8+


class JoinGroupResponseMembers(TypedDict, total=False):
    member_id: str
    group_instance_id: str | None  # v5+
    metadata: Buffer


class JoinGroupResponse(TypedDict, total=False):
    throttle_time_ms: int  # v2+
    error_code: int
    generation_id: int
    protocol_type: str | None  # v7+
    protocol_name: str | None
    leader: str
    skip_assignment: bool  # v9+
    member_id: str
    members: list[JoinGroupResponseMembers]


class HeartbeatRequest(TypedDict, total=False):
    group_id: str
    generation_id: int
    member_id: str
    group_instance_id: str | None  # v3+


class HeartbeatResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    error_code: int


class LeaveGroupRequestMembers(TypedDict, total=False):
    member_id: str
    group_instance_id: str | None  # v3+
    reason: str | None  # v5+


class LeaveGroupRequest(TypedDict, total=False):
    group_id: str
    member_id: str  # v0-2
    members: list[LeaveGroupRequestMembers]  # v3+


class LeaveGroupResponseMembers(TypedDict, total=False):
    member_id: str
    group_instance_id: str | None  # v3+
    error_code: int


class LeaveGroupResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    error_code: int
    members: list[LeaveGroupResponseMembers]  # v3+


class SyncGroupRequestAssignments(TypedDict, total=False):
    member_id: str
    assignment: Buffer


class SyncGroupRequest(TypedDict, total=False):
    group_id: str
    generation_id: int
    member_id: str
    group_instance_id: str | None  # v3+
    protocol_type: str | None  # v5+
    protocol_name: str | None  # v5+
    assignments: list[SyncGroupRequestAssignments]


class SyncGroupResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    error_code: int
    protocol_type: str | None  # v5+
    protocol_name: str | None  # v5+
    assignment: Buffer


class DescribeGroupsRequest(TypedDict, total=False):
    groups: list[str]
    include_authorized_operations: bool  # v3+


class DescribeGroupsResponseMembers(TypedDict, total=False):
    member_id: str
    group_instance_id: str | None  # v4+
    client_id: str
    client_host: str
    member_metadata: Buffer
    member_assignment: Buffer


class DescribeGroupsResponseGroups(TypedDict, total=False):
    error_code: int
    error_message: str | None  # v6+
    group_id: str
    group_state: str
    protocol_type: str
    protocol_data: str
    members: list[DescribeGroupsResponseMembers]
    authorized_operations: int  # v3+


class DescribeGroupsResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    groups: list[DescribeGroupsResponseGroups]


class ListGroupsRequest(TypedDict, total=False):
    states_filter: list[str]  # v4+
    types_filter: list[str]  # v5+


class ListGroupsResponseGroups(TypedDict, total=False):
    group_id: str
    protocol_type: str
    group_state: str  # v4+
    group_type: str  # v5+


class ListGroupsResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    error_code: int
    groups: list[ListGroupsResponseGroups]


class DeleteGroupsRequest(TypedDict, total=False):
    groups_names: list[str]


class DeleteGroupsResponseResults(TypedDict, total=False):
    group_id: str
    error_code: int


class DeleteGroupsResponse(TypedDict, total=False):
    throttle_time_ms: int
    results: list[DeleteGroupsResponseResults]


class OffsetDeleteRequestPartitions(TypedDict, total=False):
    partition_index: int


class OffsetDeleteRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[OffsetDeleteRequestPartitions]


class OffsetDeleteRequest(TypedDict, total=False):
    group_id: str
    topics: list[OffsetDeleteRequestTopics]


class OffsetDeleteResponsePartitions(TypedDict, total=False):
    partition_index: int
    error_code: int


class OffsetDeleteResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[OffsetDeleteResponsePartitions]


class OffsetDeleteResponse(TypedDict, total=False):
    error_code: int
    throttle_time_ms: int
    topics: list[OffsetDeleteResponseTopics]
