"""Replicated logs on one disk: everything between a batch that was accepted and its commit.

Begin with `replica`, then read the contract at the top of `drain`: once per reactor turn the drain carries out what Raft asks
of all replicas, in an order that must not change.

- `replica`: one replica of one Raft group, and its common-case events. `appends` and `members` are its parts.
  `replica_state`: the part of it that the fast path advances.
- `replicas`: all replicas of this node. `replica_files`: their files. `activity`: which of them have traffic.
- `drain`: the turn's work. `fast_path`: the C extension serves partitions in steady state while Python waits.
  `attached_replicas`: which replicas it has, and their progress.
- `dormancy`: thousands of idle groups that cost nothing, and how they find a new leader. `presence`: which nodes are there.
  `steady`: groups that stay dormant while records flow. `rounds`: looks at all replicas, some at a time.
- `repair`: corrupt replicas come back. `samples`: figures for metrics.
- `host`: all of this, joined once for the node, the simulator and the tests. `environment`: their dependencies, real or simulated.
"""
