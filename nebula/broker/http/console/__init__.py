"""The node's side of the console: any node serves the data of the whole cluster.

A browser reaches one node only. That node polls the others over the peer links, once a second, and only while the console is in use. Begin
with `console`: it handles the paths that `nebula.broker.http.console.responses` describes, and `nebula.broker.http` serves them.

What each node reports:

- `node_report`: its replicas, groups, events and current figures, as far as they are new to the requester.
- `traffic_history`: the traffic of the last hour. `group_reports`: the consumer groups that it coordinates.
- `event_archive`: events on disk, and what the node led.

What the serving node makes of the reports:

- `report_rounds`: polls all nodes. `cluster_snapshot`: all reports, merged. `partition_health`: the health of one partition.
- `merged_events`: the events of all nodes, also in sentences.
- `cluster`, `raft`, `topics`, `groups`, `permissions`: the handlers of the paths. `cluster` also computes the verdict, and which nodes
  may be stopped.
- `search`, `partition_search`: record search. `console_users`: authentication and authorization.
- `queues`: the jobs of share groups. `tiers`: the state of tiered storage.
- `actions`, `record_actions`: state-changing actions. `internal_calls`: the Kafka requests that they make.
- `chaos`, `injected_faults`: fault injection in development clusters.
- `responses`: the types of the API's responses. `static`: the files that browsers load.
- `tables`: parameters, paging, differences between responses, and the outcomes of actions.
"""
