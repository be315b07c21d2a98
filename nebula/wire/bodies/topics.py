"""Bodies of the messages in `nebula.wire.schemas.topics`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class CreateTopicsRequestAssignments(TypedDict, total=False):
    partition_index: int
    broker_ids: list[int]


class CreateTopicsRequestConfigs(TypedDict, total=False):
    name: str
    value: str | None


class CreateTopicsRequestTopics(TypedDict, total=False):
    name: str
    num_partitions: int
    replication_factor: int
    assignments: list[CreateTopicsRequestAssignments]
    configs: list[CreateTopicsRequestConfigs]


class CreateTopicsRequest(TypedDict, total=False):
    topics: list[CreateTopicsRequestTopics]
    timeout_ms: int
    validate_only: bool  # v1+


class CreateTopicsResponseConfigs(TypedDict, total=False):
    name: str
    value: str | None  # v5+
    read_only: bool
    config_source: int
    is_sensitive: bool


class CreateTopicsResponseTopics(TypedDict, total=False):
    name: str
    topic_id: bytes  # v7+
    error_code: int
    error_message: str | None  # v1+
    topic_config_error_code: int  # v5+
    num_partitions: int  # v5+
    replication_factor: int  # v5+
    configs: list[CreateTopicsResponseConfigs] | None  # v5+


class CreateTopicsResponse(TypedDict, total=False):
    throttle_time_ms: int  # v2+
    topics: list[CreateTopicsResponseTopics]


class DeleteTopicsRequestTopics(TypedDict, total=False):
    name: str | None  # v6+
    topic_id: bytes


class DeleteTopicsRequest(TypedDict, total=False):
    topics: list[DeleteTopicsRequestTopics]  # v6+
    topic_names: list[str]  # v0-5
    timeout_ms: int


class DeleteTopicsResponseResponses(TypedDict, total=False):
    name: str | None
    topic_id: bytes  # v6+
    error_code: int
    error_message: str | None  # v5+


class DeleteTopicsResponse(TypedDict, total=False):
    throttle_time_ms: int  # v1+
    responses: list[DeleteTopicsResponseResponses]
