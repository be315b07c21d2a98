"""Bodies of the messages in `nebula.wire.schemas.records`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class DeleteRecordsRequestPartitions(TypedDict, total=False):
    partition_index: int
    offset: int


class DeleteRecordsRequestTopics(TypedDict, total=False):
    name: str
    partitions: list[DeleteRecordsRequestPartitions]


class DeleteRecordsRequest(TypedDict, total=False):
    topics: list[DeleteRecordsRequestTopics]
    timeout_ms: int


class DeleteRecordsResponsePartitions(TypedDict, total=False):
    partition_index: int
    low_watermark: int
    error_code: int


class DeleteRecordsResponseTopics(TypedDict, total=False):
    name: str
    partitions: list[DeleteRecordsResponsePartitions]


class DeleteRecordsResponse(TypedDict, total=False):
    throttle_time_ms: int
    topics: list[DeleteRecordsResponseTopics]
