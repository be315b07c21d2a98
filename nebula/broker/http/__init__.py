"""The node's HTTP server, on loopback by default: /healthz, /readyz, /metrics and /events for tools,
the web console with its /api, the REST API for records, and the schema registry.

- `server`: routes and request checks. Begin here. `connections`: connection limits.
  `request_body`: the memory of large bodies.
- `events`: server-sent events. `api`: the routes below /api. `downloads`: search results as files.
- `console`: the files that browsers load. `nebula.broker.admin` has their data.
- `rest`: the REST API for records and the schema registry.

Rules:

1. The server decides nothing about the cluster.
   It reaches the node only through `NodeSource`, `ConsoleSource` and `HttpHandler`.
2. Every response is bounded, and so is every listener's buffer.
   A client that stops reading is disconnected, and nothing waits for it.
3. Names that clients chose (of topics and groups) are escaped, by JSON or by Prometheus' own rules.
"""
