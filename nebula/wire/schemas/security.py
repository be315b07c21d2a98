"""The messages for ACLs, delegation tokens, quotas and SCRAM users, and for describing transactions."""

TEXT = """
request 29 DescribeAcls 2 served 1-3
  resource_type_filter int8
  resource_name_filter string 0+ null 0+
  pattern_type_filter int8 = 3
  principal_filter string 0+ null 0+
  host_filter string 0+ null 0+
  operation int8
  permission_type int8
response 29 DescribeAcls 2
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
  resources []
    resource_type int8
    resource_name string
    pattern_type int8 = 3
    acls []
      principal string
      host string
      operation int8
      permission_type int8
request 30 CreateAcls 2 served 1-3
  creations []
    resource_type int8
    resource_name string
    resource_pattern_type int8 = 3
    principal string
    host string
    operation int8
    permission_type int8
response 30 CreateAcls 2
  throttle_time_ms int32
  results []
    error_code int16
    error_message string 0+ null 0+
request 31 DeleteAcls 2 served 1-3
  filters []
    resource_type_filter int8
    resource_name_filter string 0+ null 0+
    pattern_type_filter int8 = 3
    principal_filter string 0+ null 0+
    host_filter string 0+ null 0+
    operation int8
    permission_type int8
response 31 DeleteAcls 2
  throttle_time_ms int32
  filter_results []
    error_code int16
    error_message string 0+ null 0+
    matching_acls []
      error_code int16
      error_message string 0+ null 0+
      resource_type int8
      resource_name string
      pattern_type int8 = 3
      principal string
      host string
      operation int8
      permission_type int8
request 38 CreateDelegationToken 2 served 1-3
  owner_principal_type string 3+ null 3+
  owner_principal_name string 3+ null 3+
  renewers []
    principal_type string
    principal_name string
  max_lifetime_ms int64
response 38 CreateDelegationToken 2
  error_code int16
  principal_type string
  principal_name string
  token_requester_principal_type string 3+
  token_requester_principal_name string 3+
  issue_timestamp_ms int64
  expiry_timestamp_ms int64
  max_timestamp_ms int64
  token_id string
  hmac bytes
  throttle_time_ms int32
request 39 RenewDelegationToken 2 served 1-2
  hmac bytes
  renew_period_ms int64
response 39 RenewDelegationToken 2
  error_code int16
  expiry_timestamp_ms int64
  throttle_time_ms int32
request 40 ExpireDelegationToken 2 served 1-2
  hmac bytes
  expiry_time_period_ms int64
response 40 ExpireDelegationToken 2
  error_code int16
  expiry_timestamp_ms int64
  throttle_time_ms int32
request 41 DescribeDelegationToken 2 served 1-3
  owners [] 0+ null 0+
    principal_type string
    principal_name string
response 41 DescribeDelegationToken 2
  error_code int16
  tokens []
    principal_type string
    principal_name string
    token_requester_principal_type string 3+
    token_requester_principal_name string 3+
    issue_timestamp int64
    expiry_timestamp int64
    max_timestamp int64
    token_id string
    hmac bytes
    renewers []
      principal_type string
      principal_name string
  throttle_time_ms int32
request 48 DescribeClientQuotas 1 served 0-1
  components []
    entity_type string
    match_type int8
    match string 0+ null 0+
  strict bool
response 48 DescribeClientQuotas 1
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
  entries [] 0+ null 0+
    entity []
      entity_type string
      entity_name string 0+ null 0+
    values []
      key string
      value float64
request 49 AlterClientQuotas 1 served 0-1
  entries []
    entity []
      entity_type string
      entity_name string 0+ null 0+
    ops []
      key string
      value float64
      remove bool
  validate_only bool
response 49 AlterClientQuotas 1
  throttle_time_ms int32
  entries []
    error_code int16
    error_message string 0+ null 0+
    entity []
      entity_type string
      entity_name string 0+ null 0+
request 50 DescribeUserScramCredentials 0 served 0
  users [] 0+ null 0+
    name string
response 50 DescribeUserScramCredentials 0
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
  results []
    user string
    error_code int16
    error_message string 0+ null 0+
    credential_infos []
      mechanism int8
      iterations int32
request 65 DescribeTransactions 0 served 0
  transactional_ids string[]
response 65 DescribeTransactions 0
  throttle_time_ms int32
  transaction_states []
    error_code int16
    transactional_id string
    transaction_state string
    transaction_timeout_ms int32
    transaction_start_time_ms int64
    producer_id int64
    producer_epoch int16
    topics []
      topic string
      partitions int32[]
request 66 ListTransactions 0 served 0-2
  state_filters string[]
  producer_id_filters int64[]
  duration_filter int64 1+ = -1
  transactional_id_pattern string 2+ null 2+
response 66 ListTransactions 0
  throttle_time_ms int32
  error_code int16
  unknown_state_filters string[]
  transaction_states []
    transactional_id string
    producer_id int64
    transaction_state string
"""
