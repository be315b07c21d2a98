"""The HTTP APIs for programs, with the same authentication and ACLs as for Kafka clients.

- `service`: authenticates a request and routes it to its API.
- `registry`: Confluent's schema registry API, and the process that parses schemas for it.
- `records`: publishing and reading. `table_process` converts records to Arrow, Parquet, CSV and NDJSON.
- `cores`: the client's cores that do this work as the user. `positions`: where a read begins and ends.
- `reading`: converts fetched records to lines. `shared_fetches`: one fetch for many streams.
- `schedules`: scheduling, listing and cancelling records.
- `posted`: the records in a POST request.
"""
