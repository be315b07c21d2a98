"""State machines on internal topics: groups in `__consumer_offsets`, transactional IDs in `__transaction_state`, and
share group progress in `__share_group_state` (`share_states`).

Each partition of such a topic is a shard. The partition's leader loads the shard from the log, serves it, and unloads
it when it loses leadership.

- `shard`: that lifecycle, and which keys this node serves. Each state machine's subclass interprets the records
  (`Shard.load_record`) and handles the loss of leadership (`Shard.abandon`).
- `consumer_groups`: the groups that this node coordinates; the entry point of the group APIs.
- `group_limits`: their limits and default configs. `group_topics`: the topics and configs that they depend on.
- `group_sweeps`: deletes their expired offsets, and sets idle groups aside.
- `transaction_coordinators`: the state machine of transactional IDs (`nebula.cluster.transactions`); the entry point of
  the transaction APIs.
- `transaction_markers`: sends transaction markers to partition leaders, and writes them to this node's partitions.
- `transaction_shard`: one shard of transactional IDs, and which of their changes are logged.
- `verified_partitions`: the partitions of open transactions, as their coordinators have reported them.
- `share_states`: the stored progress of queues. `share_group_states`: initializes and deletes that of one group.
- `group_retries`: the coordinator's interface to retry topics (`nebula.broker.retries`).
- `coalescing`: one commit or peer call for many concurrent requests.
- `lag`: consumer lag. `consumed_offsets`: how far groups have read, for retention.
  `group_positions`: this node's part of that.
- `unstarted_partitions`: the partitions of a group's topics in which it has no offset.
- `calls`: the calls between nodes that this package serves.
"""
