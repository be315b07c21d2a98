"""Replicated logs on one disk: everything between accepting a batch and committing it.

Begin with `replica`, then read the contract at the top of `drain`:
once per reactor turn the drain carries out what Raft asks of all replicas, in an order that must not change.

- `replica`: one replica of one Raft group. `appends` and `members` are its parts. `replica_state`: the part of it that
  the fast path advances. `conditions`: the valid combinations of its flags. `tail_reader`: reads new records
  without a refresh.
- `replica_manager`: all replicas of this node. `replica_files`: their files. `activity`: which of them have traffic.
  `early_messages`: messages for replicas that do not exist yet.
- `drain`: the writes and sends of one reactor turn. `fast_path`: the C extension serves partitions in steady state
  while Python waits. `attached_replicas`: the replicas on the fast path, and their progress. `requested_markers`: the
  transaction markers that it appends. `sync_scheduler`: the order of syncs on a disk that is behind.
- `dormancy`: thousands of idle groups that cost nothing. `election_queue`: how they find a new leader. `presence`: node
  heartbeats. `steady`: groups that stay dormant while records flow. `confirmation`: whether this node still leads them.
  `rounds`: visits all replicas, a few at a time. `log_checkpoints`: chooses the logs that get a checkpoint.
  `peer_disks`: the other nodes whose disks are full.
- `commit_budget`: how much the node accepts from producers. `internal_producer`: those without a connection.
- `producer_hold`: when producers wait for consumers. `recent_records`: for which of them.
- `slow_followers`: the followers that get a queue of their own in that budget.
- `repair`: repairs corrupt replicas. `damaged`: lists them. `catch_up`: paces the reads for followers that are behind.
  `read_ahead`: loads old records into the page cache. `statistics` and `samples`: figures for monitoring.
- `host`: assembles the package for the node, the simulator and the tests.
  `environment`: their dependencies, real or simulated.
- `calls`: the calls between nodes that this package serves.
"""
