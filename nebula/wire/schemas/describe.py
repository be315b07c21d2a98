"""Messages that describe topics, disks, producers, configs and features, and the two that change nodes."""

TEXT = """
request 75 DescribeTopicPartitions 0 served 0
  topics []
    name string
  response_partition_limit int32 = 2000
  cursor {} 0+ null 0+
    topic_name string
    partition_index int32
response 75 DescribeTopicPartitions 0
  throttle_time_ms int32
  topics []
    error_code int16
    name string 0+ null 0+
    topic_id uuid
    is_internal bool
    partitions []
      error_code int16
      partition_index int32
      leader_id int32
      leader_epoch int32 = -1
      replica_nodes int32[]
      isr_nodes int32[]
      eligible_leader_replicas int32[] 0+ null 0+
      last_known_elr int32[] 0+ null 0+
      offline_replicas int32[]
    topic_authorized_operations int32 = -2147483648
  next_cursor {} 0+ null 0+
    topic_name string
    partition_index int32
request 35 DescribeLogDirs 2 served 1-5
  topics [] 0+ null 0+
    topic string
    partitions int32[]
response 35 DescribeLogDirs 2
  throttle_time_ms int32
  error_code int16 3+
  results []
    error_code int16
    log_dir string
    topics []
      name string
      partitions []
        partition_index int32
        partition_size int64
        offset_lag int64
        is_future_key bool
    total_bytes int64 4+ = -1
    usable_bytes int64 4+ = -1
    is_cordoned bool 5+
request 34 AlterReplicaLogDirs 2 served 1-2
  dirs []
    path string
    topics []
      name string
      partitions int32[]
response 34 AlterReplicaLogDirs 2
  throttle_time_ms int32
  results []
    topic_name string
    partitions []
      partition_index int32
      error_code int16
request 61 DescribeProducers 0 served 0
  topics []
    name string
    partition_indexes int32[]
response 61 DescribeProducers 0
  throttle_time_ms int32
  topics []
    name string
    partitions []
      partition_index int32
      error_code int16
      error_message string 0+ null 0+
      active_producers []
        producer_id int64
        producer_epoch int32
        last_sequence int32 = -1
        last_timestamp int64 = -1
        coordinator_epoch int32
        current_txn_start_offset int64 = -1
request 74 ListConfigResources 0 served 0-1
  resource_types int8[] 1+
response 74 ListConfigResources 0
  throttle_time_ms int32
  error_code int16
  config_resources []
    resource_name string
    resource_type int8 1+ = 16
request 57 UpdateFeatures 0 served 0-2
  timeout_ms int32 = 60000
  feature_updates []
    feature string
    max_version_level int16
    allow_downgrade bool 0
    upgrade_type int8 1+ = 1
  validate_only bool 1+
response 57 UpdateFeatures 0
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
  results [] 0-1
    feature string
    error_code int16
    error_message string 0+ null 0+
request 64 UnregisterBroker 0 served 0
  broker_id int32
response 64 UnregisterBroker 0
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
"""
