"""What programs ask by HTTP, with the logins and rights of other clients.

`service`     who asks, and which of the two answers
`registry`    Confluent's schema registry, and the process that parses for it
`records`     publishing and reading. `table_process` makes Arrow, Parquet, CSV and NDJSON of what is read
`posted`      the records in a POST request
"""
