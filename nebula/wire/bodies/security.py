"""Bodies of the messages in `nebula.wire.schemas.security`. Generated: see `nebula/wire/bodies/__main__.py`."""

from __future__ import annotations

from typing import TypedDict

from nebula.model import Buffer


class DescribeAclsRequest(TypedDict, total=False):
    resource_type_filter: int
    resource_name_filter: str | None
    pattern_type_filter: int
    principal_filter: str | None
    host_filter: str | None
    operation: int
    permission_type: int


class DescribeAclsResponseAcls(TypedDict, total=False):
    principal: str
    host: str
    operation: int
    permission_type: int


class DescribeAclsResponseResources(TypedDict, total=False):
    resource_type: int
    resource_name: str
    pattern_type: int
    acls: list[DescribeAclsResponseAcls]


class DescribeAclsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    resources: list[DescribeAclsResponseResources]


class CreateAclsRequestCreations(TypedDict, total=False):
    resource_type: int
    resource_name: str
    resource_pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int


class CreateAclsRequest(TypedDict, total=False):
    creations: list[CreateAclsRequestCreations]


class CreateAclsResponseResults(TypedDict, total=False):
    error_code: int
    error_message: str | None


class CreateAclsResponse(TypedDict, total=False):
    throttle_time_ms: int
    results: list[CreateAclsResponseResults]


class DeleteAclsRequestFilters(TypedDict, total=False):
    resource_type_filter: int
    resource_name_filter: str | None
    pattern_type_filter: int
    principal_filter: str | None
    host_filter: str | None
    operation: int
    permission_type: int


class DeleteAclsRequest(TypedDict, total=False):
    filters: list[DeleteAclsRequestFilters]


class DeleteAclsResponseMatchingAcls(TypedDict, total=False):
    error_code: int
    error_message: str | None
    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int


class DeleteAclsResponseFilterResults(TypedDict, total=False):
    error_code: int
    error_message: str | None
    matching_acls: list[DeleteAclsResponseMatchingAcls]


class DeleteAclsResponse(TypedDict, total=False):
    throttle_time_ms: int
    filter_results: list[DeleteAclsResponseFilterResults]


class CreateDelegationTokenRequestRenewers(TypedDict, total=False):
    principal_type: str
    principal_name: str


class CreateDelegationTokenRequest(TypedDict, total=False):
    owner_principal_type: str | None  # v3+
    owner_principal_name: str | None  # v3+
    renewers: list[CreateDelegationTokenRequestRenewers]
    max_lifetime_ms: int


class CreateDelegationTokenResponse(TypedDict, total=False):
    error_code: int
    principal_type: str
    principal_name: str
    token_requester_principal_type: str  # v3+
    token_requester_principal_name: str  # v3+
    issue_timestamp_ms: int
    expiry_timestamp_ms: int
    max_timestamp_ms: int
    token_id: str
    hmac: Buffer
    throttle_time_ms: int


class RenewDelegationTokenRequest(TypedDict, total=False):
    hmac: Buffer
    renew_period_ms: int


class RenewDelegationTokenResponse(TypedDict, total=False):
    error_code: int
    expiry_timestamp_ms: int
    throttle_time_ms: int


class ExpireDelegationTokenRequest(TypedDict, total=False):
    hmac: Buffer
    expiry_time_period_ms: int


class ExpireDelegationTokenResponse(TypedDict, total=False):
    error_code: int
    expiry_timestamp_ms: int
    throttle_time_ms: int


class DescribeDelegationTokenRequestOwners(TypedDict, total=False):
    principal_type: str
    principal_name: str


class DescribeDelegationTokenRequest(TypedDict, total=False):
    owners: list[DescribeDelegationTokenRequestOwners] | None


class DescribeDelegationTokenResponseRenewers(TypedDict, total=False):
    principal_type: str
    principal_name: str


class DescribeDelegationTokenResponseTokens(TypedDict, total=False):
    principal_type: str
    principal_name: str
    token_requester_principal_type: str  # v3+
    token_requester_principal_name: str  # v3+
    issue_timestamp: int
    expiry_timestamp: int
    max_timestamp: int
    token_id: str
    hmac: Buffer
    renewers: list[DescribeDelegationTokenResponseRenewers]


class DescribeDelegationTokenResponse(TypedDict, total=False):
    error_code: int
    tokens: list[DescribeDelegationTokenResponseTokens]
    throttle_time_ms: int


class DescribeClientQuotasRequestComponents(TypedDict, total=False):
    entity_type: str
    match_type: int
    match: str | None


class DescribeClientQuotasRequest(TypedDict, total=False):
    components: list[DescribeClientQuotasRequestComponents]
    strict: bool


class DescribeClientQuotasResponseEntity(TypedDict, total=False):
    entity_type: str
    entity_name: str | None


class DescribeClientQuotasResponseValues(TypedDict, total=False):
    key: str
    value: float


class DescribeClientQuotasResponseEntries(TypedDict, total=False):
    entity: list[DescribeClientQuotasResponseEntity]
    values: list[DescribeClientQuotasResponseValues]


class DescribeClientQuotasResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    entries: list[DescribeClientQuotasResponseEntries] | None


class AlterClientQuotasRequestEntity(TypedDict, total=False):
    entity_type: str
    entity_name: str | None


class AlterClientQuotasRequestOps(TypedDict, total=False):
    key: str
    value: float
    remove: bool


class AlterClientQuotasRequestEntries(TypedDict, total=False):
    entity: list[AlterClientQuotasRequestEntity]
    ops: list[AlterClientQuotasRequestOps]


class AlterClientQuotasRequest(TypedDict, total=False):
    entries: list[AlterClientQuotasRequestEntries]
    validate_only: bool


class AlterClientQuotasResponseEntity(TypedDict, total=False):
    entity_type: str
    entity_name: str | None


class AlterClientQuotasResponseEntries(TypedDict, total=False):
    error_code: int
    error_message: str | None
    entity: list[AlterClientQuotasResponseEntity]


class AlterClientQuotasResponse(TypedDict, total=False):
    throttle_time_ms: int
    entries: list[AlterClientQuotasResponseEntries]


class DescribeUserScramCredentialsRequestUsers(TypedDict, total=False):
    name: str


class DescribeUserScramCredentialsRequest(TypedDict, total=False):
    users: list[DescribeUserScramCredentialsRequestUsers] | None


class DescribeUserScramCredentialsResponseCredentialInfos(TypedDict, total=False):
    mechanism: int
    iterations: int


class DescribeUserScramCredentialsResponseResults(TypedDict, total=False):
    user: str
    error_code: int
    error_message: str | None
    credential_infos: list[DescribeUserScramCredentialsResponseCredentialInfos]


class DescribeUserScramCredentialsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    error_message: str | None
    results: list[DescribeUserScramCredentialsResponseResults]


class DescribeTransactionsRequest(TypedDict, total=False):
    transactional_ids: list[str]


class DescribeTransactionsResponseTopics(TypedDict, total=False):
    topic: str
    partitions: list[int]


class DescribeTransactionsResponseTransactionStates(TypedDict, total=False):
    error_code: int
    transactional_id: str
    transaction_state: str
    transaction_timeout_ms: int
    transaction_start_time_ms: int
    producer_id: int
    producer_epoch: int
    topics: list[DescribeTransactionsResponseTopics]


class DescribeTransactionsResponse(TypedDict, total=False):
    throttle_time_ms: int
    transaction_states: list[DescribeTransactionsResponseTransactionStates]


class ListTransactionsRequest(TypedDict, total=False):
    state_filters: list[str]
    producer_id_filters: list[int]
    duration_filter: int  # v1+
    transactional_id_pattern: str | None  # v2+


class ListTransactionsResponseTransactionStates(TypedDict, total=False):
    transactional_id: str
    producer_id: int
    transaction_state: str


class ListTransactionsResponse(TypedDict, total=False):
    throttle_time_ms: int
    error_code: int
    unknown_state_filters: list[str]
    transaction_states: list[ListTransactionsResponseTransactionStates]
