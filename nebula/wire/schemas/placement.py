"""Messages of the calls about partitions: more of them, their leaders, their replicas, the quorum."""

TEXT = """
request 37 CreatePartitions 2 served 0-3
  topics []
    name string
    count int32
    assignments [] 0+ null 0+
      broker_ids int32[]
  timeout_ms int32
  validate_only bool
response 37 CreatePartitions 2
  throttle_time_ms int32
  results []
    name string
    error_code int16
    error_message string 0+ null 0+
request 43 ElectLeaders 2 served 0-2
  election_type int8 1+
  topic_partitions [] 0+ null 0+
    topic string
    partitions int32[]
  timeout_ms int32 = 60000
response 43 ElectLeaders 2
  throttle_time_ms int32
  error_code int16 1+
  replica_election_results []
    topic string
    partition_result []
      partition_id int32
      error_code int16
      error_message string 0+ null 0+
request 45 AlterPartitionReassignments 0 served 0-1
  timeout_ms int32 = 60000
  allow_replication_factor_change bool 1+ = 1
  topics []
    name string
    partitions []
      partition_index int32
      replicas int32[] 0+ null 0+
response 45 AlterPartitionReassignments 0
  throttle_time_ms int32
  allow_replication_factor_change bool 1+ = 1
  error_code int16
  error_message string 0+ null 0+
  responses []
    name string
    partitions []
      partition_index int32
      error_code int16
      error_message string 0+ null 0+
request 46 ListPartitionReassignments 0 served 0
  timeout_ms int32 = 60000
  topics [] 0+ null 0+
    name string
    partition_indexes int32[]
response 46 ListPartitionReassignments 0
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
  topics []
    name string
    partitions []
      partition_index int32
      replicas int32[]
      adding_replicas int32[]
      removing_replicas int32[]
request 55 DescribeQuorum 0 served 0-2
  topics []
    topic_name string
    partitions []
      partition_index int32
response 55 DescribeQuorum 0
  error_code int16
  error_message string 2+ null 2+
  topics []
    topic_name string
    partitions []
      partition_index int32
      error_code int16
      error_message string 2+ null 2+
      leader_id int32
      leader_epoch int32
      high_watermark int64
      current_voters []
        replica_id int32
        replica_directory_id uuid 2+
        log_end_offset int64
        last_fetch_timestamp int64 1+ = -1
        last_caught_up_timestamp int64 1+ = -1
      observers []
        replica_id int32
        replica_directory_id uuid 2+
        log_end_offset int64
        last_fetch_timestamp int64 1+ = -1
        last_caught_up_timestamp int64 1+ = -1
  nodes [] 2+
    node_id int32
    listeners []
      name string
      host string
      port uint16
"""
