"""One partition with its replicas: the production drain, Raft and storage over simulated disks and links,
and nothing above them.

Messages are lost, doubled and late, and disks lose power between any two writes. A world costs a few tenths of a
second, so a test can try hundreds. That finds the faults of Raft and of the storage, which the TCP connections and the
timers of whole nodes nearly always hide.

- `world`: the cluster, its clients and its faults. `node`: one node, with its `syncer` and its `background` work.
- `links`: connections between the nodes, with which the group becomes steady.
- `producing`: idempotent producers. `observed`: clients that tell the judge what they see.
  `groups`: members of consumer groups.
- `cleaning`, `compaction`: logs that lose their beginning, and those that keep the last record of each key.
- `fullness`: disks without room. `sleeping`: deposed leaders that do not know it.
  `plots`: worlds whose faults follow a plan.
"""
