"""Messages of the calls that describe and change configs."""

TEXT = """
request 32 DescribeConfigs 4 served 1-4
  resources []
    resource_type int8
    resource_name string
    configuration_keys string[] 0+ null 0+
  include_synonyms bool 1+
  include_documentation bool 3+
response 32 DescribeConfigs 4
  throttle_time_ms int32
  results []
    error_code int16
    error_message string 0+ null 0+
    resource_type int8
    resource_name string
    configs []
      name string
      value string 0+ null 0+
      read_only bool
      is_default bool 0
      config_source int8 1+ = -1
      is_sensitive bool
      synonyms [] 1+
        name string
        value string 0+ null 0+
        source int8
      config_type int8 3+
      documentation string 3+ null 3+
request 33 AlterConfigs 2 served 0-2
  resources []
    resource_type int8
    resource_name string
    configs []
      name string
      value string 0+ null 0+
  validate_only bool
response 33 AlterConfigs 2
  throttle_time_ms int32
  responses []
    error_code int16
    error_message string 0+ null 0+
    resource_type int8
    resource_name string
request 44 IncrementalAlterConfigs 1 served 0-1
  resources []
    resource_type int8
    resource_name string
    configs []
      name string
      config_operation int8
      value string 0+ null 0+
  validate_only bool
response 44 IncrementalAlterConfigs 1
  throttle_time_ms int32
  responses []
    error_code int16
    error_message string 0+ null 0+
    resource_type int8
    resource_name string
"""
