"""State machines on internal topics: groups in `__consumer_offsets`, transactional IDs in `__transaction_state`, and
share group progress in `__share_group_state`.

Each partition of such a topic is a shard. The partition's leader loads the shard from the log, serves it, and unloads
it when it loses leadership.

- `shard`: that lifecycle, and which keys this node serves. Each state machine's subclass interprets the records
  (`Shard.load_record`) and handles the loss of leadership (`Shard.abandon`).
- `consumer_groups`: the groups that this node coordinates; the entry point of the group APIs.
- `group_limits`: their limits and default configs. `group_topics`: the topics and configs that they depend on.
- `transaction_coordinators`: the state machine of transactional IDs (`nebula.cluster.transactions`); the entry point of
  the transaction APIs.
- `transaction_markers`: sends transaction markers to partition leaders, and writes them to this node's partitions.
- `transaction_shard`: one shard of transactional IDs, and which of their changes are logged.
- `verified_partitions`: the partitions of open transactions, as their coordinators have reported them.
- `coalescing`: one commit or peer call for many concurrent requests.
- `share_states`: the share partition state that survives leader changes, and the requests to its owners.
- `share_state_shard`: the owner of such states. `share_group_states`: initializes and deletes them for a group.
- `share_partition_manager`: the partitions that this node leads, as share groups read them (`nebula.cluster.shares`).
- `led_share_partition`: one of them, with its writes, timers and dead letters.
- `share_reader`: reads their logs. `share_delivery`: acquires records for a member.
- `share_excerpts`: reduces their batches to the acquired records.
- `share_write_batcher`: stores many acknowledgements at once.
- `share_queue`: which of a share group's waiting members is woken for which partition.
- `share_limiter`: this node's part of a share group's limits. `share_allocators`: the node that divides them.
- `group_retries`: the interface to a queue's retry topic.
- `lag`: consumer lag. `consumed_offsets`: how far groups have read, for retention.
- `unstarted_partitions`: the partitions of a group's topics in which it has no offset.
- `calls`: the calls between nodes that this package serves.
"""
