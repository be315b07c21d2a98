"""The administrative service behind the console and the CLI's reports: any node serves the data of the whole cluster.

A caller reaches one node only, which takes the cluster's state from `nebula.broker.health.monitoring`. Begin with
`console`: it handles the paths that `responses` describes, and `nebula.broker.http` serves them.

- `path_handlers`: declares the pages. `live_streams`: the updates that open consoles get.
- `source`: the types of requests and responses. `decoders`: how keys and values are displayed.
- `calls`: the calls between nodes that this package serves.
- `event_archive`: a node's events on disk, and what the node led.
- `merged_events`: the events of all nodes, also in sentences. `timelines`: the steps of a failover.
- `cluster`, `raft`, `topics`, `groups`, `transactions`, `permissions`: the handlers of the paths.
- `search`, `partition_search`: record search. `console_users`: authentication and authorization.
- `queues`: the jobs of share groups. `tiers`: the state of tiered storage. `schedules`: scheduled records.
- `failures`: the dead letters and waiting retries of groups. `jobs`: lists and steers single jobs.
- `actions`, `record_actions`, `acl_actions`, `node_actions`: state-changing actions.
- `plans`, `node_plans`: the previews that the actions share with the CLI.
- `retention_preview`: asks the leaders what other retention limits would delete.
- `group_resets`: resets a group. `user_clients`: runs the client's core as a user, for all actions.
- `in_process`, `relay`: the transport of such a core, also for the HTTP API.
- `leader_calls`: reads from coordinators and leaders.
- `chaos`, `injected_faults`: fault injection in development clusters.
- `responses`: the types of the API's responses.
- `tables`: parameters, paging, differences between responses, and the outcomes of actions.
"""
