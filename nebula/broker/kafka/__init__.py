"""The Kafka protocol server: client connections, request dispatch and responses.

Start with `api_table`, which lists each API's handler, required ACLs, rows and audited changes. A handler is a method
of a class in `apis` or `shares`, and receives a `Caller`. Handlers raise exceptions, and only
`refusals` maps these to Kafka error codes.

- `host`: assembles this package and the coordinators.
- `server`: client connections and response ordering. `connection`: the interface that other modules use.
  `connection_limits`: connection counts, timeouts and shutdown. `request_memory`: the memory of large requests.
  `client_sockets`: clients on the fast path, and pending responses. `revocations`: whose grants a change withdraws.
  `divided_requests`: finishes a request that the fast path has begun. `response_memory`: the memory of all responses.
- `request_checks`: the ACLs that each API requires, and the response to a denied request.
  `quotas`: usage per client, and throttling.
- `operations`: reports and orders, which have no Kafka API. `audited_changes`: what each API has changed.
- `rows`: processes the lists in a request item by item, and long lists in slices.
- `reference`: generates the manual's tables of APIs and ACLs.
- `fetch_sessions`: the partitions that consumers fetch. `fetch_handover`: moves fetches to the fast path and back.
- `partition_servers`: which replica may serve which request. `long_poll`: requests that wait for records.
- `conditions`: appends that depend on a record's ID, or on its key's version.
- `leader_hints`: names the new leaders in a produce response.
- `pattern_topics`: regular-expression subscriptions.
- `publish`: publishing from within the process.
- `schema_topic`: the registered schemas, and schema validation for topics.
- `calls`: the calls between nodes that this package serves.
"""
