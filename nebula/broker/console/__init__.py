"""The node's side of the console: one source for the whole cluster, on whichever node somebody looks at.

A browser reaches one node only. So that node asks the others over the links for Raft, once a second, and only while somebody looks. Begin
with `console`: it answers the paths that `nebula.http.answers` describes, and `nebula.http` serves them.

What a node tells:

- `node_report`: its replicas, groups and events, as far as they are new to whoever asks. `report_types`: the types of all that.
- `gauges`: numbers of now. `traffic_history`, `percentiles`: the traffic of the last hour. `group_reports`: the consumer groups that it
  coordinates.
- `event_archive`: events on disk, and what the node led.

What is made of it:

- `report_rounds`: asks all nodes. `node_snapshot`: what one node has told. `cluster_snapshot`: all news, joined. `partition_health`: how
  one partition is. `partition_words`: how many there are.
- `merged_events`: the events of all nodes. `bundles`: events in sentences.
- `cluster`, `raft`, `topics`, `groups`, `transactions`: what the paths answer. `cluster` also says whether all is well, and what may be
  stopped.
- `permissions`: who may do what, and which rights nobody needs. `granting`: rights are given and taken away.
- `search`, `partition_search`, `record_filter`: records that somebody looks for. `console_users`: who looks, and what they may.
- `actions`, `node_removal`: what can be changed. `internal_calls`: the calls that are made for that. `patience`: leaders may move
  meanwhile. `action_outcome`: what came of it.
  `chaos`, `injected_faults`: nodes of clusters for coding are broken on purpose.
- `tables`: search, sorting, pages, and what changed.
"""
