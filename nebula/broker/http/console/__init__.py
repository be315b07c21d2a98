"""The node's side of the console: one source for the whole cluster, on whichever node somebody looks at.

A browser reaches one node only. So that node asks the others over the links for Raft, once a second, and only while somebody looks. Begin
with `console`: it answers the paths that `nebula.broker.http.console.responses` describes, and `nebula.broker.http` serves them.

What a node tells:

- `node_report`: its replicas, groups, events and numbers of now, as far as they are new to whoever asks.
- `traffic_history`: the traffic of the last hour. `group_reports`: the consumer groups that it coordinates.
- `event_archive`: events on disk, and what the node led.

What is made of it:

- `report_rounds`: asks all nodes. `cluster_snapshot`: all news, joined. `partition_health`: how one partition is.
- `merged_events`: the events of all nodes, also in sentences.
- `cluster`, `raft`, `topics`, `groups`, `permissions`: what the paths answer. `cluster` also says whether all is well, and what may be
  stopped.
- `search`, `partition_search`: records that somebody looks for. `console_users`: who looks, and what they may.
- `queues`: the jobs of share groups.
- `actions`, `record_actions`: what can be changed. `internal_calls`: the calls that are made for that.
- `chaos`, `injected_faults`: nodes of clusters for coding are broken on purpose.
- `responses`: the types of the API's responses. `static`: the files that browsers load.
- `tables`: parameters, and what is answered: pages of lists, what changed, what came of an action.
"""
