"""Messages of the consumer protocol of groups (KIP-848)."""

TEXT = """
request 68 ConsumerGroupHeartbeat 0 served 0-1
  group_id string
  member_id string
  member_epoch int32
  instance_id string null 0+
  rack_id string null 0+
  rebalance_timeout_ms int32 = -1
  subscribed_topic_names string[] null 0+
  subscribed_topic_regex string 1+ null 1+
  server_assignor string null 0+
  topic_partitions [] null 0+
    topic_id uuid
    partitions int32[]
response 68 ConsumerGroupHeartbeat 0
  throttle_time_ms int32
  error_code int16
  error_message string null 0+
  member_id string null 0+
  member_epoch int32
  heartbeat_interval_ms int32
  assignment {} null 0+
    topic_partitions []
      topic_id uuid
      partitions int32[]
request 69 ConsumerGroupDescribe 0 served 0-1
  group_ids string[]
  include_authorized_operations bool
response 69 ConsumerGroupDescribe 0
  throttle_time_ms int32
  groups []
    error_code int16
    error_message string null 0+
    group_id string
    group_state string
    group_epoch int32
    assignment_epoch int32
    assignor_name string
    members []
      member_id string
      instance_id string null 0+
      rack_id string null 0+
      member_epoch int32
      client_id string
      client_host string
      subscribed_topic_names string[]
      subscribed_topic_regex string null 0+
      assignment {}
        topic_partitions []
          topic_id uuid
          topic_name string
          partitions int32[]
      target_assignment {}
        topic_partitions []
          topic_id uuid
          topic_name string
          partitions int32[]
      member_type int8 1+ = -1
    authorized_operations int32 0+ = -2147483648
"""
