"""Monitoring: the metrics, health checks and events of a node.

- `observer`: collects the samples of all packages, and keeps recent events. `health`: liveness and readiness.
- `health_checks`: problems that need an operator. `clocks`: the date according to a majority of the nodes.
- `metrics`: names, labels and help texts of the metrics.
- `types`: the types that the HTTP server and the CLI share with this package.
"""
