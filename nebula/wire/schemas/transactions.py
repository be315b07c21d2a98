"""Messages of producers with transactions. AddPartitionsToTxn is for brokers from version 4 on."""

TEXT = """
request 24 AddPartitionsToTxn 3 served 0-5
  transactions [] 4+
    transactional_id string
    producer_id int64
    producer_epoch int16
    verify_only bool
    topics []
      name string
      partitions int32[]
  v3_and_below_transactional_id string 0-3
  v3_and_below_producer_id int64 0-3
  v3_and_below_producer_epoch int16 0-3
  v3_and_below_topics [] 0-3
    name string
    partitions int32[]
response 24 AddPartitionsToTxn 3
  throttle_time_ms int32
  error_code int16 4+
  results_by_transaction [] 4+
    transactional_id string
    topic_results []
      name string
      results_by_partition []
        partition_index int32
        partition_error_code int16
  results_by_topic_v3_and_below [] 0-3
    name string
    results_by_partition []
      partition_index int32
      partition_error_code int16
request 25 AddOffsetsToTxn 3 served 0-4
  transactional_id string
  producer_id int64
  producer_epoch int16
  group_id string
response 25 AddOffsetsToTxn 3
  throttle_time_ms int32
  error_code int16
request 26 EndTxn 3 served 0-5
  transactional_id string
  producer_id int64
  producer_epoch int16
  committed bool
response 26 EndTxn 3
  throttle_time_ms int32
  error_code int16
  producer_id int64 5+ = -1
  producer_epoch int16 5+ = -1
request 28 TxnOffsetCommit 3 served 0-6
  transactional_id string
  group_id string
  producer_id int64
  producer_epoch int16
  generation_id int32 3+ = -1
  member_id string 3+
  group_instance_id string 3+ null 3+
  topics []
    name string 0-5
    topic_id uuid 6+
    partitions []
      partition_index int32
      committed_offset int64
      committed_leader_epoch int32 2+ = -1
      committed_metadata string 0+ null 0+
response 28 TxnOffsetCommit 3
  throttle_time_ms int32
  topics []
    name string 0-5
    topic_id uuid 6+
    partitions []
      partition_index int32
      error_code int16
request 27 WriteTxnMarkers 1 served 1-2
  markers []
    producer_id int64
    producer_epoch int16
    transaction_result bool
    topics []
      name string
      partition_indexes int32[]
    coordinator_epoch int32
    transaction_version int8 2+
response 27 WriteTxnMarkers 1
  markers []
    producer_id int64
    topics []
      name string
      partitions []
        partition_index int32
        error_code int16
"""
