"""State machines on internal topics: groups in `__consumer_offsets`, transactional ids in `__transaction_state`, and
what share groups have done in `__share_group_state`.

Each partition of such a topic is a shard. Whichever node leads the partition loads the shard from its log, answers for it, and lets go of
it when the leadership goes.

- `shard`: that life, whatever the records mean, and which keys this node answers for. A state machine's own shard says what a record means
  (`Shard.take_up`) and what happens when the leadership is lost (`Shard.abandon`).
- `consumer_groups`: the groups that this node coordinates. Kafka's calls about groups begin there.
- `transaction_coordinators`: the state machine of transactional ids (`nebula.cluster.transactions`). Kafka's calls about transactions
  begin there, and partitions are told from there how transactions have ended.
  It also writes those ends into the partitions of this node.
- `share_states`: what share groups have done with partitions, as it outlives the leaders of those.
- `led_share_partitions`: partitions that this node leads, as share groups read them (`nebula.cluster.shares`), and what members get.
- `lag`: how far groups are behind. `consumed_offsets`: what they have read, which retention asks for.
"""
