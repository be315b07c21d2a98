"""Messages of share groups (KIP-932). Tags from 10000 on are Nebula's own, which other brokers and clients ignore:

- `from_start`: where no config says otherwise, the group begins at the start of the topics that are new to it.
- `last_tries`: 1 if the member may get records of other leaders meanwhile, so that it must get none on its last try; 2
  if it gets no others; 3 is like 1, but it wants the records behind such a one. The answer has `last_try` if such a
  record waits or is in it, and `delay_max_ms`.
- `delay_ms`: for so long nobody gets the records that are released.
- `read_committed`: asks a node before 0.8.0 for the isolation level that is the default since then.
- `not_started`: the member has not looked at the records that it releases, so this delivery does not count.
- `delivery_limit`: the group's share.delivery.count.limit. A broker that reports it also knows `not_started`.
- `is_worker`: the member's loss counts only against a record that it ran alone. The response then has the deliveries of
  its records that were `uncounted`, and `earlier_end`, the end of the records that an earlier leader may have
  delivered. It has `no_dead_letter_topic` if the group's dead letter topic is missing, and no node may create it.
- `may_block`: a job can keep the member from renewing its locks. They last longer, unless a config sets their duration,
  and the session ends soon after the member's machine has stopped answering TCP keepalive probes.
- `interrupted`: with `not_started`, the records did start, and an orderly stop has interrupted them.
- `accepts_late`: the member sends, and the broker knows, `lock_lost`: accept these records although their locks may be
  gone. For such a worker, only a record that was in a crash counts as a `last_try`.
- `reclaims`: the member sends, and the broker knows, `running`. The locks of the member's earlier session then end
  within two seconds, unless it reclaims them.
- `running`: renew the locks of these records, or lock them again if no other member has them. The response lists those
  that the member has now as `held`.
- `probed`: `last_try` is valid although such a worker has asked for no records. Nebula 0.5.0 does not check it then.
- `next_jobs`: the member wants to continue with NextJobs (`nebula.wire.next_jobs`), and the broker allows it.
"""

TEXT = """
request 76 ShareGroupHeartbeat 0 served 1
  group_id string
  member_id string
  member_epoch int32
  rack_id string null 0+
  subscribed_topic_names string[] null 0+
  from_start bool 0+ tag 10000 0+
response 76 ShareGroupHeartbeat 0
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
request 77 ShareGroupDescribe 0 served 1
  group_ids string[]
  include_authorized_operations bool
response 77 ShareGroupDescribe 0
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
      rack_id string null 0+
      member_epoch int32
      client_id string
      client_host string
      subscribed_topic_names string[]
      assignment {}
        topic_partitions []
          topic_id uuid
          topic_name string
          partitions int32[]
    authorized_operations int32 0+ = -2147483648
request 78 ShareFetch 0 served 1-2
  group_id string null 0+
  member_id string null 0+
  share_session_epoch int32
  max_wait_ms int32
  min_bytes int32
  max_bytes int32 = 2147483647
  max_records int32
  batch_size int32
  share_acquire_mode int8 2+
  is_renew_ack bool 2+
  topics []
    topic_id uuid
    partitions []
      partition_index int32
      acknowledgement_batches []
        first_offset int64
        last_offset int64
        acknowledge_types int8[]
  forgotten_topics_data []
    topic_id uuid
    partitions int32[]
  last_tries int8 0+ tag 10000 0+
  read_committed bool 0+ tag 10001 0+
  is_worker bool 0+ tag 10002 0+
  accepts_late bool 0+ tag 10003 0+
  may_block bool 0+ tag 10004 0+
  reclaims bool 0+ tag 10006 0+
  next_jobs bool 0+ tag 10010 0+
response 78 ShareFetch 0
  throttle_time_ms int32
  error_code int16
  error_message string null 0+
  acquisition_lock_timeout_ms int32
  responses []
    topic_id uuid
    partitions []
      partition_index int32
      error_code int16
      error_message string null 0+
      acknowledge_error_code int16
      acknowledge_error_message string null 0+
      current_leader {}
        leader_id int32 = -1
        leader_epoch int32 = -1
      records records
      acquired_records []
        first_offset int64
        last_offset int64
        delivery_count int16
      earlier_end int64 0+ tag 10000 0+
      uncounted [] 0+ tag 10001 0+
        offset int64
        deliveries int32
  node_endpoints []
    node_id int32
    host string
    port int32
    rack string null 0+
  last_try bool 0+ tag 10000 0+
  delay_max_ms int32 0+ tag 10001 0+
  delivery_limit int16 0+ tag 10002 0+
  accepts_late bool 0+ tag 10003 0+
  no_dead_letter_topic bool 0+ tag 10004 0+
  probed bool 0+ tag 10005 0+
  reclaims bool 0+ tag 10006 0+
  next_jobs bool 0+ tag 10010 0+
  restrictions int8 0+ tag 10020 0+
  pause_end_ms int64 0+ tag 10021 0+
request 79 ShareAcknowledge 0 served 1-2
  group_id string null 0+
  member_id string null 0+
  share_session_epoch int32
  is_renew_ack bool 2+
  topics []
    topic_id uuid
    partitions []
      partition_index int32
      acknowledgement_batches []
        first_offset int64
        last_offset int64
        acknowledge_types int8[]
        delay_ms int32 0+ tag 10000 0+
        not_started bool 0+ tag 10001 0+
        interrupted bool 0+ tag 10002 0+
        lock_lost bool 0+ tag 10003 0+
      running [] 0+ tag 10000 0+
        first_offset int64
        last_offset int64
response 79 ShareAcknowledge 0
  throttle_time_ms int32
  error_code int16
  error_message string null 0+
  acquisition_lock_timeout_ms int32 2+
  responses []
    topic_id uuid
    partitions []
      partition_index int32
      error_code int16
      error_message string null 0+
      current_leader {}
        leader_id int32 = -1
        leader_epoch int32 = -1
      held [] 0+ tag 10000 0+
        first_offset int64
        last_offset int64
  node_endpoints []
    node_id int32
    host string
    port int32
    rack string null 0+
  restrictions int8 0+ tag 10020 0+
request 90 DescribeShareGroupOffsets 0 served 0-1
  groups []
    group_id string
    topics [] null 0+
      topic_name string
      partitions int32[]
    with_spans bool 0+ tag 10000 0+
    retries_before [] 0+ tag 10001 0+
      topic_name string
      partition_index int32
      offset int64
    all_retries bool 0+ tag 10002 0+
response 90 DescribeShareGroupOffsets 0
  throttle_time_ms int32
  groups []
    group_id string
    topics []
      topic_name string
      topic_id uuid
      partitions []
        partition_index int32
        start_offset int64
        leader_epoch int32
        lag int64 1+ = -1
        error_code int16
        error_message string null 0+
        spans bytes 0+ tag 10000 0+
    error_code int16
    error_message string null 0+
    with_spans bool 0+ tag 10000 0+
    retries int64 0+ tag 10001 0+
request 91 AlterShareGroupOffsets 0 served 0
  group_id string
  topics []
    topic_name string
    partitions []
      partition_index int32
      start_offset int64
      spans bytes 0+ tag 10000 0+
      skips_before int64 0+ tag 10001 0+
  retry_topic int8 0+ tag 10000 0+
response 91 AlterShareGroupOffsets 0
  throttle_time_ms int32
  error_code int16
  error_message string null 0+
  responses []
    topic_name string
    topic_id uuid
    partitions []
      partition_index int32
      error_code int16
      error_message string null 0+
  retry_topic int8 0+ tag 10000 0+
request 92 DeleteShareGroupOffsets 0 served 0
  group_id string
  topics []
    topic_name string
response 92 DeleteShareGroupOffsets 0
  throttle_time_ms int32
  error_code int16
  error_message string null 0+
  responses []
    topic_name string
    topic_id uuid
    error_code int16
    error_message string null 0+
"""
