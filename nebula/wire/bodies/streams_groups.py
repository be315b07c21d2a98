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


class StreamsGroupHeartbeatAnswerStatus(TypedDict, total=False):
    status_code: int
    status_detail: str


class StreamsGroupHeartbeatAnswerActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatAnswerStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatAnswerWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupHeartbeatAnswerUserEndpoint(TypedDict, total=False):
    host: str
    port: int


class StreamsGroupHeartbeatAnswerActivePartitions(TypedDict, total=False):
    topic: str
    partitions: list[int]


class StreamsGroupHeartbeatAnswerStandbyPartitions(TypedDict, total=False):
    topic: str
    partitions: list[int]


class StreamsGroupHeartbeatAnswerPartitionsByUserEndpoint(TypedDict, total=False):
    user_endpoint: StreamsGroupHeartbeatAnswerUserEndpoint
    active_partitions: list[StreamsGroupHeartbeatAnswerActivePartitions]
    standby_partitions: list[StreamsGroupHeartbeatAnswerStandbyPartitions]


class StreamsGroupHeartbeatAnswer(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    member_id: str
    member_epoch: int
    heartbeat_interval_ms: int
    acceptable_recovery_lag: int
    task_offset_interval_ms: int
    status: list[StreamsGroupHeartbeatAnswerStatus] | None
    active_tasks: list[StreamsGroupHeartbeatAnswerActiveTasks] | None
    standby_tasks: list[StreamsGroupHeartbeatAnswerStandbyTasks] | None
    warmup_tasks: list[StreamsGroupHeartbeatAnswerWarmupTasks] | None
    endpoint_information_epoch: int
    partitions_by_user_endpoint: list[StreamsGroupHeartbeatAnswerPartitionsByUserEndpoint] | None


class StreamsGroupDescribeRequest(TypedDict, total=False):
    group_ids: list[str]
    include_authorized_operations: bool


class StreamsGroupDescribeAnswerTopicConfigs(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupDescribeAnswerStateChangelogTopics(TypedDict, total=False):
    name: str
    partitions: int
    replication_factor: int
    topic_configs: list[StreamsGroupDescribeAnswerTopicConfigs]


class StreamsGroupDescribeAnswerRepartitionSourceTopicsTopicConfigs(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupDescribeAnswerRepartitionSourceTopics(TypedDict, total=False):
    name: str
    partitions: int
    replication_factor: int
    topic_configs: list[StreamsGroupDescribeAnswerRepartitionSourceTopicsTopicConfigs]


class StreamsGroupDescribeAnswerSubtopologies(TypedDict, total=False):
    subtopology_id: str
    source_topics: list[str]
    repartition_sink_topics: list[str]
    state_changelog_topics: list[StreamsGroupDescribeAnswerStateChangelogTopics]
    repartition_source_topics: list[StreamsGroupDescribeAnswerRepartitionSourceTopics]


class StreamsGroupDescribeAnswerTopology(TypedDict, total=False):
    epoch: int
    subtopologies: list[StreamsGroupDescribeAnswerSubtopologies] | None


class StreamsGroupDescribeAnswerUserEndpoint(TypedDict, total=False):
    host: str
    port: int


class StreamsGroupDescribeAnswerClientTags(TypedDict, total=False):
    key: str
    value: str


class StreamsGroupDescribeAnswerTaskOffsets(TypedDict, total=False):
    subtopology_id: str
    partition: int
    offset: int


class StreamsGroupDescribeAnswerTaskEndOffsets(TypedDict, total=False):
    subtopology_id: str
    partition: int
    offset: int


class StreamsGroupDescribeAnswerActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeAnswerStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeAnswerWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeAnswerAssignment(TypedDict, total=False):
    active_tasks: list[StreamsGroupDescribeAnswerActiveTasks]
    standby_tasks: list[StreamsGroupDescribeAnswerStandbyTasks]
    warmup_tasks: list[StreamsGroupDescribeAnswerWarmupTasks]


class StreamsGroupDescribeAnswerTargetAssignmentActiveTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeAnswerTargetAssignmentStandbyTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeAnswerTargetAssignmentWarmupTasks(TypedDict, total=False):
    subtopology_id: str
    partitions: list[int]


class StreamsGroupDescribeAnswerTargetAssignment(TypedDict, total=False):
    active_tasks: list[StreamsGroupDescribeAnswerTargetAssignmentActiveTasks]
    standby_tasks: list[StreamsGroupDescribeAnswerTargetAssignmentStandbyTasks]
    warmup_tasks: list[StreamsGroupDescribeAnswerTargetAssignmentWarmupTasks]


class StreamsGroupDescribeAnswerMembers(TypedDict, total=False):
    member_id: str
    member_epoch: int
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    topology_epoch: int
    process_id: str
    user_endpoint: StreamsGroupDescribeAnswerUserEndpoint | None
    client_tags: list[StreamsGroupDescribeAnswerClientTags]
    task_offsets: list[StreamsGroupDescribeAnswerTaskOffsets]
    task_end_offsets: list[StreamsGroupDescribeAnswerTaskEndOffsets]
    assignment: StreamsGroupDescribeAnswerAssignment
    target_assignment: StreamsGroupDescribeAnswerTargetAssignment
    is_classic: bool


class StreamsGroupDescribeAnswerGroups(TypedDict, total=False):
    error_code: int
    error_message: str | None
    group_id: str
    group_state: str
    group_epoch: int
    assignment_epoch: int
    topology: StreamsGroupDescribeAnswerTopology | None
    members: list[StreamsGroupDescribeAnswerMembers]
    authorized_operations: int


class StreamsGroupDescribeAnswer(TypedDict, total=False):
    throttle_time_ms: int
    groups: list[StreamsGroupDescribeAnswerGroups]
