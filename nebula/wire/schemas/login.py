"""The messages of SASL authentication and of setting SCRAM credentials."""

TEXT = """
request 17 SaslHandshake 99 served 0-1
  mechanism string
response 17 SaslHandshake 99
  error_code int16
  mechanisms string[]
request 36 SaslAuthenticate 2 served 0-2
  auth_bytes bytes
response 36 SaslAuthenticate 2
  error_code int16
  error_message string 0+ null 0+
  auth_bytes bytes
  session_lifetime_ms int64 1+
request 51 AlterUserScramCredentials 0 served 0
  deletions []
    name string
    mechanism int8
  upsertions []
    name string
    mechanism int8
    iterations int32
    salt bytes
    salted_password bytes
response 51 AlterUserScramCredentials 0
  throttle_time_ms int32
  results []
    user string
    error_code int16
    error_message string 0+ null 0+
"""
