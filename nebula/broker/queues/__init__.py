"""Queues, which Kafka calls share groups: the delivery of jobs to workers, and the storing of their acknowledgements.

The records' states are in a `SharePartition`, here called the *machine*. Its package, `nebula.cluster.shares`, has
their rules and does no I/O. A group's members are managed by its coordinator, like those of a consumer group
(`coordinators/consumer_groups.py`).

`kafka` decodes a request, and `coordinators.shard` replicates a write. Between these two, a job passes four modules:

1. `kafka/shares/share_fetch.py` handles the request, which first acknowledges jobs and then gets new ones.
2. `delivery`: `acquire_records` reads the log, and locks records for the member.
3. `led_partition`: one partition as a group reads it. `acknowledge` applies the member's next request to the records'
   states, and `when_stored` waits for a write of them.
4. `coordinators/share_states.py` appends the states to ``__share_group_state``. The response waits until a
   majority has them.

Around that path:

- `waiting`: which waiting member is woken for which partition.
- `partition_manager`: loads and unloads the partitions that this node leads.
- `reader`: reads their logs. `excerpts`: reduces batches to the locked records.
- `limiter`: this node's part of a group's limits. `allocators`: the node that divides them.
  `demand_reporter`: the reports of a limiter to its allocator.
- `fair_delivery`: replaces `delivery` in a queue whose keys take turns. `fair_queue`: the state of such a queue.
  `key_reader`: reads its keys ahead. `tenant_limiter`: this node's part of its limit per key.
- `dead_letters`: publishes the jobs that a group has given up. `letter_topics`: provides the topic for them.

`nebula.broker.retries` manages the retry topics.
"""
