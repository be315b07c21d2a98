"""HTTP beside a node, by default on loopback: /healthz, /readyz, /metrics and /events for tools, and the console with its /api for people.
`server.py` passes on what programs ask of the schema registry and of records.

Rules:

1. Nothing here decides anything. `NodeSource`, `ConsoleSource` and `AnswerCall` are all that this package knows of a node.
2. Every answer is bounded, and so is every listener's buffer. A reader that does not read is dropped, and nothing else waits for it.
3. Names that clients chose (of topics and groups) are escaped, by JSON or by Prometheus' own rules.
"""
