"""Messages of the streams protocol of groups (KIP-1071)."""

TEXT = """
request 88 StreamsGroupHeartbeat 0 served 0-1
  group_id string
  member_id string
  member_epoch int32
  endpoint_information_epoch int32
  instance_id string null 0+
  rack_id string null 0+
  rebalance_timeout_ms int32 = -1
  topology {} null 0+
    epoch int32
    subtopologies []
      subtopology_id string
      source_topics string[]
      source_topic_regex string[]
      state_changelog_topics []
        name string
        partitions int32
        replication_factor int16
        topic_configs []
          key string
          value string
      repartition_sink_topics string[]
      repartition_source_topics []
        name string
        partitions int32
        replication_factor int16
        topic_configs []
          key string
          value string
      copartition_groups []
        source_topics int16[]
        source_topic_regex int16[]
        repartition_source_topics int16[]
  active_tasks [] null 0+
    subtopology_id string
    partitions int32[]
  standby_tasks [] null 0+
    subtopology_id string
    partitions int32[]
  warmup_tasks [] null 0+
    subtopology_id string
    partitions int32[]
  process_id string null 0+
  user_endpoint {} null 0+
    host string
    port uint16
  client_tags [] null 0+
    key string
    value string
  task_offsets [] null 0+
    subtopology_id string
    partition int32
    offset int64
  task_end_offsets [] null 0+
    subtopology_id string
    partition int32
    offset int64
  shutdown_application bool
response 88 StreamsGroupHeartbeat 0
  throttle_time_ms int32
  error_code int16
  error_message string null 0+
  member_id string
  member_epoch int32
  heartbeat_interval_ms int32
  acceptable_recovery_lag_legacy int32 0
  task_offset_interval_ms int32
  acceptable_recovery_lag int64 1+ = -1
  status [] null 0+
    status_code int8
    status_detail string
  active_tasks [] null 0+
    subtopology_id string
    partitions int32[]
  standby_tasks [] null 0+
    subtopology_id string
    partitions int32[]
  warmup_tasks [] null 0+
    subtopology_id string
    partitions int32[]
  topology_description_required bool 1+
  endpoint_information_epoch int32
  partitions_by_user_endpoint [] null 0+
    user_endpoint {}
      host string
      port uint16
    active_partitions []
      topic string
      partitions int32[]
    standby_partitions []
      topic string
      partitions int32[]
request 89 StreamsGroupDescribe 0 served 0-1
  group_ids string[]
  include_authorized_operations bool
  include_topology_description bool 1+
response 89 StreamsGroupDescribe 0
  throttle_time_ms int32
  groups []
    error_code int16
    error_message string null 0+
    group_id string
    group_state string
    group_epoch int32
    assignment_epoch int32
    topology {} null 0+
      epoch int32
      subtopologies [] null 0+
        subtopology_id string
        source_topics string[]
        repartition_sink_topics string[]
        state_changelog_topics []
          name string
          partitions int32
          replication_factor int16
          topic_configs []
            key string
            value string
        repartition_source_topics []
          name string
          partitions int32
          replication_factor int16
          topic_configs []
            key string
            value string
    members []
      member_id string
      member_epoch int32
      instance_id string null 0+
      rack_id string null 0+
      client_id string
      client_host string
      topology_epoch int32
      process_id string
      user_endpoint {} null 0+
        host string
        port uint16
      client_tags []
        key string
        value string
      task_offsets []
        subtopology_id string
        partition int32
        offset int64
      task_end_offsets []
        subtopology_id string
        partition int32
        offset int64
      assignment {}
        active_tasks []
          subtopology_id string
          partitions int32[]
        standby_tasks []
          subtopology_id string
          partitions int32[]
        warmup_tasks []
          subtopology_id string
          partitions int32[]
      target_assignment {}
        active_tasks []
          subtopology_id string
          partitions int32[]
        standby_tasks []
          subtopology_id string
          partitions int32[]
        warmup_tasks []
          subtopology_id string
          partitions int32[]
      is_classic bool
    authorized_operations int32 0+ = -2147483648
    topology_description {} 1+ null 1+
      subtopologies []
        subtopology_id string
        nodes []
          name string
          node_type int8
          source_topics string[]
          sink_topic string null 0+
          stores string[]
          successors string[]
      global_stores []
        source {}
          name string
          node_type int8
          source_topics string[]
          sink_topic string null 0+
          stores string[]
          successors string[]
        processor {}
          name string
          node_type int8
          source_topics string[]
          sink_topic string null 0+
          stores string[]
          successors string[]
    topology_description_status int8 1+
    assignor_name string 1+ null 1+
"""
