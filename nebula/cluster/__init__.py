"""The replicated state machines: the cluster's state, groups, transactions and queues, and the rules of topics.

The controller's log (Raft group 0) holds *commands*. Every node applies them to its own `ClusterState`, in the log's
order. So after the same command all nodes know the same topics, nodes and placements, and each serves Metadata from
its own memory. Nothing here uses a peer, a clock or a disk: a command's effect depends only on its bytes and the state.

- `commands`: all commands, and their JSON form, which is what the log holds.
- `state`: `ClusterState`, and what each command does to it. A snapshot of it can replace the log's beginning.
- `needed_levels`: which commands must wait until all nodes support them.
- `topics`, `placement`, `moves`: topics as applied, where new replicas go,
  and how a partition's row changes while replicas move.
- `configs`, `group_configs`, `config_edits`: the configs of topics and groups, and changes of them. `config_units`,
  `config_deletions` and `config_reference` parse their units, warn of changes, and write their page.
- `former_partitions`: the partition counts that a topic had earlier.
- `results`: what commands return. `access`: users, ACLs, quotas and tokens.
- `admission`: which batches a topic accepts. `json_forms`: commands and snapshots are read by their types.
- `mirrors`: the mirrors of other clusters. `equality`: when a copy is equal to its source.
- `cleaning`: which parts of a log may be deleted. `tiering`, `schedules`: the rules of tiered and schedule topics.
- `producers`: the sequence numbers that each replica remembers, so that a retry is stored once.
- `groups`, `shares`, `transactions`: consumer groups, share partitions and transactional ids. Their coordinators keep
  them in internal topics, not in the controller's log.
- `wrapping`: counters that stay within int32.

Rules of the controller's state:

1. `apply` is deterministic. Random ids and placements are drawn *before* a command is proposed, and travel in it.
   `apply` itself draws numbers that must be unique (of nodes, groups, producers) from counters in the state.
2. `apply` never raises for a command that decodes. A refusal ("the topic exists") is a result, and the same on every
   node. A check before proposing only gives a clearer error: another command may come first.
3. No id is given twice, not even after its owner was deleted. A group id names files on disk, clients remember node
   ids, and producer ids identify duplicates.
4. Results are dicts of JSON values, because a node that forwarded a command gets its result over the network.

Caveat: deleting a topic forgets its configs at once. Its files go when each replica applies the deletion.
"""
