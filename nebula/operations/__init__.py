"""Administrative procedures that take several requests, such as draining a node or promoting a mirror.

A procedure takes a `NebulaClient`, and prints nothing. It passes its notes and its progress to a `Feedback`, and raises
`OperationFailed` or the client's error. The `nebula` command adds the options and the output. Backups and restores
follow the same pattern in `nebula.backup`.

- `feedback` and `errors`: how a procedure reports its progress and its failure.
- `reports`: fetches the nodes' reports, whose paths and types `report_paths` lists.
- `core_calls`: runs the plans that the CLI shares with the console (`nebula.broker.admin.plans`).
- `nodes`: the names and states of the nodes. `groups`: lists all groups.
- `reassignment`: starts replica moves, and waits for them. `draining`, `balancing` and `topics` plan such moves.
- `topic_changes`: finds out whether a change of a topic deletes records or moves keys.
- `upgrade`: reads and finalizes the cluster level.
- `secret_rotation` and `join_tokens`: the credentials of the nodes of a secured cluster.
- `tiered_storage`: checks, adopts and purges the bucket.
- `mirrors`: creates and verifies mirrors. `promotion` ends them, and `schedules` then resumes their deliveries.
"""
