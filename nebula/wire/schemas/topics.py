"""Messages of the calls that create and delete topics."""

TEXT = """
request 19 CreateTopics 5 served 2-7
  topics []
    name string
    num_partitions int32
    replication_factor int16
    assignments []
      partition_index int32
      broker_ids int32[]
    configs []
      name string
      value string 0+ null 0+
  timeout_ms int32
  validate_only bool 1+
response 19 CreateTopics 5
  throttle_time_ms int32 2+
  topics []
    name string
    topic_id uuid 7+
    error_code int16
    error_message string 1+ null 0+
    topic_config_error_code int16 5+ tag 0 5+
    num_partitions int32 5+ = -1
    replication_factor int16 5+ = -1
    configs [] 5+ null 5+
      name string
      value string 5+ null 5+
      read_only bool
      config_source int8 = -1
      is_sensitive bool
request 20 DeleteTopics 4 served 1-6
  topics [] 6+
    name string 6+ null 6+
    topic_id uuid
  topic_names string[] 0-5
  timeout_ms int32
response 20 DeleteTopics 4
  throttle_time_ms int32 1+
  responses []
    name string 0+ null 6+
    topic_id uuid 6+
    error_code int16
    error_message string 5+ null 5+
"""
