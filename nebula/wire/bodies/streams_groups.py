"""Bodies of the messages in `nebula.wire.schemas.streams_groups`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class StreamsGroupHeartbeatRequestTopicConfigs(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupHeartbeatRequestStateChangelogTopics(TypedDict, total=False):
    name: str
    partitions: int
    replication_factor: int
    topic_configs: list[StreamsGroupHeartbeatRequestTopicConfigs]


class StreamsGroupHeartbeatRequestRepartitionSourceTopicsTopicConfigs(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupHeartbeatRequestRepartitionSourceTopics(TypedDict, total=False):
    name: str
    partitions: int
    replication_factor: int
    topic_configs: list[StreamsGroupHeartbeatRequestRepartitionSourceTopicsTopicConfigs]


class StreamsGroupHeartbeatRequestCopartitionGroups(TypedDict, total=False):
    source_topics: list[int]
    source_topic_regex: list[int]
    repartition_source_topics: list[int]


class StreamsGroupHeartbeatRequestSubtopologies(TypedDict, total=False):
    subtopology_id: str
    source_topics: list[str]
    source_topic_regex: list[str]
    state_changelog_topics: list[StreamsGroupHeartbeatRequestStateChangelogTopics]
    repartition_sink_topics: list[str]
    repartition_source_topics: list[StreamsGroupHeartbeatRequestRepartitionSourceTopics]
    copartition_groups: list[StreamsGroupHeartbeatRequestCopartitionGroups]


class StreamsGroupHeartbeatRequestTopology(TypedDict, total=False):
    epoch: int
    subtopologies: list[StreamsGroupHeartbeatRequestSubtopologies]


class StreamsGroupHeartbeatRequestActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatRequestStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatRequestWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatRequestUserEndpoint(TypedDict, total=False):
    host: str
    port: int


class StreamsGroupHeartbeatRequestClientTags(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupHeartbeatRequestTaskOffsets(TypedDict, total=False):
    subtopology_id: str
    partition: int
    offset: int


class StreamsGroupHeartbeatRequestTaskEndOffsets(TypedDict, total=False):
    subtopology_id: str
    partition: int
    offset: int


class StreamsGroupHeartbeatRequest(TypedDict, total=False):
    group_id: str
    member_id: str
    member_epoch: int
    endpoint_information_epoch: int
    instance_id: str | None
    rack_id: str | None
    rebalance_timeout_ms: int
    topology: StreamsGroupHeartbeatRequestTopology | None
    active_tasks: list[StreamsGroupHeartbeatRequestActiveTasks] | None
    standby_tasks: list[StreamsGroupHeartbeatRequestStandbyTasks] | None
    warmup_tasks: list[StreamsGroupHeartbeatRequestWarmupTasks] | None
    process_id: str | None
    user_endpoint: StreamsGroupHeartbeatRequestUserEndpoint | None
    client_tags: list[StreamsGroupHeartbeatRequestClientTags] | None
    task_offsets: list[StreamsGroupHeartbeatRequestTaskOffsets] | None
    task_end_offsets: list[StreamsGroupHeartbeatRequestTaskEndOffsets] | None
    shutdown_application: bool


class StreamsGroupHeartbeatResponseStatus(TypedDict, total=False):
    status_code: int
    status_detail: str


class StreamsGroupHeartbeatResponseActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatResponseStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatResponseWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatResponseUserEndpoint(TypedDict, total=False):
    host: str
    port: int


class StreamsGroupHeartbeatResponseActivePartitions(TypedDict, total=False):
    topic: str
    partitions: list[int]


class StreamsGroupHeartbeatResponseStandbyPartitions(TypedDict, total=False):
    topic: str
    partitions: list[int]


class StreamsGroupHeartbeatResponsePartitionsByUserEndpoint(TypedDict, total=False):
    user_endpoint: StreamsGroupHeartbeatResponseUserEndpoint
    active_partitions: list[StreamsGroupHeartbeatResponseActivePartitions]
    standby_partitions: list[StreamsGroupHeartbeatResponseStandbyPartitions]


class StreamsGroupHeartbeatResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    member_id: str
    member_epoch: int
    heartbeat_interval_ms: int
    acceptable_recovery_lag: int
    task_offset_interval_ms: int
    status: list[StreamsGroupHeartbeatResponseStatus] | None
    active_tasks: list[StreamsGroupHeartbeatResponseActiveTasks] | None
    standby_tasks: list[StreamsGroupHeartbeatResponseStandbyTasks] | None
    warmup_tasks: list[StreamsGroupHeartbeatResponseWarmupTasks] | None
    endpoint_information_epoch: int
    partitions_by_user_endpoint: list[StreamsGroupHeartbeatResponsePartitionsByUserEndpoint] | None


class StreamsGroupDescribeRequest(TypedDict, total=False):
    group_ids: list[str]
    include_authorized_operations: bool


class StreamsGroupDescribeResponseTopicConfigs(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupDescribeResponseStateChangelogTopics(TypedDict, total=False):
    name: str
    partitions: int
    replication_factor: int
    topic_configs: list[StreamsGroupDescribeResponseTopicConfigs]


class StreamsGroupDescribeResponseRepartitionSourceTopicsTopicConfigs(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupDescribeResponseRepartitionSourceTopics(TypedDict, total=False):
    name: str
    partitions: int
    replication_factor: int
    topic_configs: list[StreamsGroupDescribeResponseRepartitionSourceTopicsTopicConfigs]


class StreamsGroupDescribeResponseSubtopologies(TypedDict, total=False):
    subtopology_id: str
    source_topics: list[str]
    repartition_sink_topics: list[str]
    state_changelog_topics: list[StreamsGroupDescribeResponseStateChangelogTopics]
    repartition_source_topics: list[StreamsGroupDescribeResponseRepartitionSourceTopics]


class StreamsGroupDescribeResponseTopology(TypedDict, total=False):
    epoch: int
    subtopologies: list[StreamsGroupDescribeResponseSubtopologies] | None


class StreamsGroupDescribeResponseUserEndpoint(TypedDict, total=False):
    host: str
    port: int


class StreamsGroupDescribeResponseClientTags(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupDescribeResponseTaskOffsets(TypedDict, total=False):
    subtopology_id: str
    partition: int
    offset: int


class StreamsGroupDescribeResponseTaskEndOffsets(TypedDict, total=False):
    subtopology_id: str
    partition: int
    offset: int


class StreamsGroupDescribeResponseActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeResponseStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeResponseWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeResponseAssignment(TypedDict, total=False):
    active_tasks: list[StreamsGroupDescribeResponseActiveTasks]
    standby_tasks: list[StreamsGroupDescribeResponseStandbyTasks]
    warmup_tasks: list[StreamsGroupDescribeResponseWarmupTasks]


class StreamsGroupDescribeResponseTargetAssignmentActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeResponseTargetAssignmentStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeResponseTargetAssignmentWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeResponseTargetAssignment(TypedDict, total=False):
    active_tasks: list[StreamsGroupDescribeResponseTargetAssignmentActiveTasks]
    standby_tasks: list[StreamsGroupDescribeResponseTargetAssignmentStandbyTasks]
    warmup_tasks: list[StreamsGroupDescribeResponseTargetAssignmentWarmupTasks]


class StreamsGroupDescribeResponseMembers(TypedDict, total=False):
    member_id: str
    member_epoch: int
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    topology_epoch: int
    process_id: str
    user_endpoint: StreamsGroupDescribeResponseUserEndpoint | None
    client_tags: list[StreamsGroupDescribeResponseClientTags]
    task_offsets: list[StreamsGroupDescribeResponseTaskOffsets]
    task_end_offsets: list[StreamsGroupDescribeResponseTaskEndOffsets]
    assignment: StreamsGroupDescribeResponseAssignment
    target_assignment: StreamsGroupDescribeResponseTargetAssignment
    is_classic: bool


class StreamsGroupDescribeResponseGroups(TypedDict, total=False):
    error_code: int
    error_message: str | None
    group_id: str
    group_state: str
    group_epoch: int
    assignment_epoch: int
    topology: StreamsGroupDescribeResponseTopology | None
    members: list[StreamsGroupDescribeResponseMembers]
    authorized_operations: int


class StreamsGroupDescribeResponse(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[StreamsGroupDescribeResponseGroups]
