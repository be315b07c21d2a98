"""Bodies of the messages in `nebula.wire.schemas.admin`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict


class DescribeConfigsRequestResources(TypedDict, total=False):
    resource_type: int
    resource_name: str
    configuration_keys: list[str] | None


class DescribeConfigsRequest(TypedDict, total=False):
    resources: list[DescribeConfigsRequestResources]
    include_synonyms: bool  # v1+
    include_documentation: bool  # v3+


class DescribeConfigsResponseSynonyms(TypedDict, total=False):
    name: str
    value: str | None
    source: int


class DescribeConfigsResponseConfigs(TypedDict, total=False):
    name: str
    value: str | None
    read_only: bool
    is_default: bool  # v0-0
    config_source: int  # v1+
    is_sensitive: bool
    synonyms: list[DescribeConfigsResponseSynonyms]  # v1+
    config_type: int  # v3+
    documentation: str | None  # v3+


class DescribeConfigsResponseResults(TypedDict, total=False):
    error_code: int
    error_message: str | None
    resource_type: int
    resource_name: str
    configs: list[DescribeConfigsResponseConfigs]


class DescribeConfigsResponse(TypedDict, total=False):
    throttle_time_ms: int
    results: list[DescribeConfigsResponseResults]


class AlterConfigsRequestConfigs(TypedDict, total=False):
    name: str
    value: str | None


class AlterConfigsRequestResources(TypedDict, total=False):
    resource_type: int
    resource_name: str
    configs: list[AlterConfigsRequestConfigs]


class AlterConfigsRequest(TypedDict, total=False):
    resources: list[AlterConfigsRequestResources]
    validate_only: bool


class AlterConfigsResponseResponses(TypedDict, total=False):
    error_code: int
    error_message: str | None
    resource_type: int
    resource_name: str


class AlterConfigsResponse(TypedDict, total=False):
    throttle_time_ms: int
    responses: list[AlterConfigsResponseResponses]


class IncrementalAlterConfigsRequestConfigs(TypedDict, total=False):
    name: str
    config_operation: int
    value: str | None


class IncrementalAlterConfigsRequestResources(TypedDict, total=False):
    resource_type: int
    resource_name: str
    configs: list[IncrementalAlterConfigsRequestConfigs]


class IncrementalAlterConfigsRequest(TypedDict, total=False):
    resources: list[IncrementalAlterConfigsRequestResources]
    validate_only: bool


class IncrementalAlterConfigsResponseResponses(TypedDict, total=False):
    error_code: int
    error_message: str | None
    resource_type: int
    resource_name: str


class IncrementalAlterConfigsResponse(TypedDict, total=False):
    throttle_time_ms: int
    responses: list[IncrementalAlterConfigsResponseResponses]
