"""Administer, a request of Nebula's own that carries all reports and orders (`broker/kafka/apis/administer.py`).

The subject has a type and a name like a resource of DescribeConfigs. The result is JSON.
"""

TEXT = """
request 10001 Administer 0
  is_order bool
  subject_type int8
  subject_name string
  name string
  value string
response 10001 Administer 0
  error_code int16
  error_message string 0+ null 0+
  result bytes
"""
