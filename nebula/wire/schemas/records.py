"""Messages of the call that deletes records."""

TEXT = """
request 21 DeleteRecords 2 served 0-2
  topics []
    name string
    partitions []
      partition_index int32
      offset int64
  timeout_ms int32
response 21 DeleteRecords 2
  throttle_time_ms int32
  topics []
    name string
    partitions []
      partition_index int32
      low_watermark int64
      error_code int16
"""
