"""Monitoring: the metrics, health checks and events of a node, and the state of the whole cluster.

One node:

- `observer`: collects the samples of all packages, and emits events. `event_log`: keeps the recent ones.
- `health`: liveness and readiness.
- `health_checks`: problems that need an operator. `clocks`: the date according to a majority of the nodes.
- `restricted_queues`: the queues that are paused or limited.
- `metrics`: names, labels and help texts of the metrics. `exposition`: their text format.
  `process_metrics`: the standard metrics of a process.
- `types`: the types that the HTTP server and the CLI share with this package.

A node's report to the other nodes:

- `node_report`: its replicas, groups and events, as far as they are new to the requester.
  `report_types`: the report's format.
- `node_status`: its current figures and its settings. `traffic_history`: the traffic of the last hour.
- `group_reports`: the consumer groups that it coordinates. `lag_history`: the trend of their lag.

The whole cluster, as the console, the HTTP API and the CLI show it.
Any node computes this, but only while there are requests:

- `report_rounds`: polls all nodes once a second.
- `node_snapshot`: one node's reports, applied. `cluster_snapshot`: all reports, merged.
- `partition_health`: the health of one partition. `cluster_health`: that of the cluster.
- `verdict`: the most urgent problem in a sentence, and which nodes may be stopped.
- `calls`: the calls between nodes that this package serves.
"""
