"""Bodies of the messages in `nebula.wire.schemas.consumer_groups`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class ConsumerGroupHeartbeatRequestTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    partitions: list[int]


class ConsumerGroupHeartbeatRequest(TypedDict, total=False):
    group_id: str
    member_id: str
    member_epoch: int
    instance_id: str | None
    rack_id: str | None
    rebalance_timeout_ms: int
    subscribed_topic_names: list[str] | None
    subscribed_topic_regex: str | None  # v1+
    server_assignor: str | None
    topic_partitions: list[ConsumerGroupHeartbeatRequestTopicPartitions] | None


class ConsumerGroupHeartbeatResponseTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    partitions: list[int]


class ConsumerGroupHeartbeatResponseAssignment(TypedDict, total=False):
    topic_partitions: list[ConsumerGroupHeartbeatResponseTopicPartitions]


class ConsumerGroupHeartbeatResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    member_id: str | None
    member_epoch: int
    heartbeat_interval_ms: int
    assignment: ConsumerGroupHeartbeatResponseAssignment | None


class ConsumerGroupDescribeRequest(TypedDict, total=False):
    group_ids: list[str]
    include_authorized_operations: bool


class ConsumerGroupDescribeResponseTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    topic_name: str
    partitions: list[int]


class ConsumerGroupDescribeResponseAssignment(TypedDict, total=False):
    topic_partitions: list[ConsumerGroupDescribeResponseTopicPartitions]


class ConsumerGroupDescribeResponseTargetAssignmentTopicPartitions(TypedDict, total=False):
    topic_id: bytes
    topic_name: str
    partitions: list[int]


class ConsumerGroupDescribeResponseTargetAssignment(TypedDict, total=False):
    topic_partitions: list[ConsumerGroupDescribeResponseTargetAssignmentTopicPartitions]


class ConsumerGroupDescribeResponseMembers(TypedDict, total=False):
    member_id: str
    instance_id: str | None
    rack_id: str | None
    member_epoch: int
    client_id: str
    client_host: str
    subscribed_topic_names: list[str]
    subscribed_topic_regex: str | None
    assignment: ConsumerGroupDescribeResponseAssignment
    target_assignment: ConsumerGroupDescribeResponseTargetAssignment
    member_type: int  # v1+


class ConsumerGroupDescribeResponseGroups(TypedDict, total=False):
    error_code: int
    error_message: str | None
    group_id: str
    group_state: str
    group_epoch: int
    assignment_epoch: int
    assignor_name: str
    members: list[ConsumerGroupDescribeResponseMembers]
    authorized_operations: int


class ConsumerGroupDescribeResponse(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[ConsumerGroupDescribeResponseGroups]
