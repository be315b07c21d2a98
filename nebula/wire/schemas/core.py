"""Messages of the calls that nearly every client makes: versions, metadata, publishing, fetching, offsets.

Nebula adds two tags to Produce (`nebula.broker.kafka.conditions`):

- `conditions`: with `by_id`, leave out the records whose ID is in the log. `versions` is empty, or has an offset for
  each record from which the topic with `topic_id` must have no record of its key. `new_keys` has the numbers of the
  records whose key a reader has not found before its `positions`, of which there is one for each partition.
  `partition_count` is the highest count with which the sender has chosen the partition of a record.
- `outcomes`: how many records were `stored` at `base_offset`. Unless all were, `offsets` has that of each record or of
  its original, -1 for a conflict, or -2 if the next row of `elsewhere` has the original's place.
"""

TEXT = """
request 18 ApiVersions 3 served 0-5
  client_software_name string 3+
  client_software_version string 3+
  cluster_id string 5+ null 5+
  node_id int32 5+ = -1
response 18 ApiVersions 3
  error_code int16
  api_keys []
    api_key int16
    min_version int16
    max_version int16
  throttle_time_ms int32 1+
  supported_features [] 3+ tag 0 3+
    name string
    min_version int16
    max_version int16
  finalized_features_epoch int64 3+ tag 1 3+ = -1
  finalized_features [] 3+ tag 2 3+
    name string
    max_version_level int16
    min_version_level int16
  zk_migration_ready bool 3+ tag 3 3+
request 3 Metadata 9 served 0-13
  topics [] 0+ null 1+
    topic_id uuid 10+
    name string 0+ null 10+
  allow_auto_topic_creation bool 4+ = 1
  include_cluster_authorized_operations bool 8-10
  include_topic_authorized_operations bool 8+
response 3 Metadata 9
  throttle_time_ms int32 3+
  brokers []
    node_id int32
    host string
    port int32
    rack string 1+ null 1+
  cluster_id string 2+ null 2+
  controller_id int32 1+ = -1
  topics []
    error_code int16
    name string 0+ null 12+
    topic_id uuid 10+
    is_internal bool 1+
    partitions []
      error_code int16
      partition_index int32
      leader_id int32
      leader_epoch int32 7+ = -1
      replica_nodes int32[]
      isr_nodes int32[]
      offline_replicas int32[] 5+
    topic_authorized_operations int32 8+ = -2147483648
    holds_schedules bool 9+ tag 10000 9+
  cluster_authorized_operations int32 8-10 = -2147483648
  error_code int16 13+
request 0 Produce 9 served 3-13 advertised-from 0
  transactional_id string 3+ null 3+
  acks int16
  timeout_ms int32
  topic_data []
    name string 0-12
    topic_id uuid 13+
    partition_data []
      index int32
      records records 0+ null 0+
      conditions {} 9+ tag 10000 9+
        by_id bool
        topic_id uuid
        versions int64[]
        new_keys int32[]
        positions int64[]
        partition_count int32
response 0 Produce 9
  responses []
    name string 0-12
    topic_id uuid 13+
    partition_responses []
      index int32
      error_code int16
      base_offset int64 = -1
      log_append_time_ms int64 2+ = -1
      log_start_offset int64 5+ = -1
      record_errors [] 8+
        batch_index int32
        batch_index_error_message string 8+ null 8+
      error_message string 8+ null 8+
      current_leader {} 10+ tag 0 10+
        leader_id int32 = -1
        leader_epoch int32 = -1
      outcomes {} 9+ tag 10000 9+
        stored int32
        offsets int64[]
        elsewhere []
          partition int32
          offset int64
  throttle_time_ms int32 1+
  node_endpoints [] 10+ tag 0 10+
    node_id int32
    host string
    port int32
    rack string 10+ null 10+
request 1 Fetch 12 served 4-18
  cluster_id string 12+ null 12+ tag 0 12+
  replica_id int32 0-14 = -1
  replica_state {} 15+ tag 1 15+
    replica_id int32 = -1
    replica_epoch int64 = -1
  max_wait_ms int32
  min_bytes int32
  max_bytes int32 3+ = 2147483647
  isolation_level int8 4+
  session_id int32 7+
  session_epoch int32 7+ = -1
  topics []
    topic string 0-12
    topic_id uuid 13+
    partitions []
      partition int32
      current_leader_epoch int32 9+ = -1
      fetch_offset int64
      last_fetched_epoch int32 12+ = -1
      log_start_offset int64 5+ = -1
      partition_max_bytes int32
      replica_directory_id uuid 17+ tag 0 17+
      high_watermark int64 18+ tag 1 18+ = 9223372036854775807
  forgotten_topics_data [] 7+
    topic string 7-12
    topic_id uuid 13+
    partitions int32[]
  rack_id string 11+
response 1 Fetch 12
  throttle_time_ms int32 1+
  error_code int16 7+
  session_id int32 7+
  responses []
    topic string 0-12
    topic_id uuid 13+
    partitions []
      partition_index int32
      error_code int16
      high_watermark int64
      last_stable_offset int64 4+ = -1
      log_start_offset int64 5+ = -1
      diverging_epoch {} 12+ tag 0 12+
        epoch int32 = -1
        end_offset int64 = -1
      current_leader {} 12+ tag 1 12+
        leader_id int32 = -1
        leader_epoch int32 = -1
      snapshot_id {} 12+ tag 2 12+
        end_offset int64 = -1
        epoch int32 = -1
      aborted_transactions [] 4+ null 4+
        producer_id int64
        first_offset int64
      preferred_read_replica int32 11+ = -1
      records records 0+ null 0+
  node_endpoints [] 16+ tag 0 16+
    node_id int32
    host string
    port int32
    rack string 16+ null 16+
request 2 ListOffsets 6 served 1-11
  replica_id int32 = -1
  isolation_level int8 2+
  topics []
    name string
    partitions []
      partition_index int32
      current_leader_epoch int32 4+ = -1
      timestamp int64
  timeout_ms int32 10+
  with_records_end bool 6+ tag 10000 6+
response 2 ListOffsets 6
  throttle_time_ms int32 2+
  topics []
    name string
    partitions []
      partition_index int32
      error_code int16
      timestamp int64 1+ = -1
      offset int64 1+ = -1
      leader_epoch int32 4+ = -1
      records_end int64 6+ tag 10000 6+ = -1
request 10 FindCoordinator 3 served 0-6
  key string 0-3
  key_type int8 1+
  coordinator_keys string[] 4+
response 10 FindCoordinator 3
  throttle_time_ms int32 1+
  error_code int16 0-3
  error_message string 1-3 null 1-3
  node_id int32 0-3
  host string 0-3
  port int32 0-3
  coordinators [] 4+
    key string
    node_id int32
    host string
    port int32
    error_code int16
    error_message string 4+ null 4+
request 22 InitProducerId 2 served 0-5
  transactional_id string 0+ null 0+
  transaction_timeout_ms int32
  producer_id int64 3+ = -1
  producer_epoch int16 3+ = -1
response 22 InitProducerId 2
  throttle_time_ms int32
  error_code int16
  producer_id int64 = -1
  producer_epoch int16
request 23 OffsetForLeaderEpoch 4 served 2-4
  replica_id int32 3+ = -2
  topics []
    topic string
    partitions []
      partition int32
      current_leader_epoch int32 2+ = -1
      leader_epoch int32
response 23 OffsetForLeaderEpoch 4
  throttle_time_ms int32 2+
  topics []
    topic string
    partitions []
      error_code int16
      partition int32
      leader_epoch int32 1+ = -1
      end_offset int64 = -1
request 60 DescribeCluster 0 served 0-2
  include_cluster_authorized_operations bool
  endpoint_type int8 1+ = 1
  include_fenced_brokers bool 2+
response 60 DescribeCluster 0
  throttle_time_ms int32
  error_code int16
  error_message string 0+ null 0+
  endpoint_type int8 1+ = 1
  cluster_id string
  controller_id int32 = -1
  brokers []
    broker_id int32
    host string
    port int32
    rack string 0+ null 0+
    is_fenced bool 2+
  cluster_authorized_operations int32 = -2147483648
  is_quorum_lost bool 0+ tag 10000 0+
"""
