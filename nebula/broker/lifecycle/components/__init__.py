"""The services that every node has. Each creates its parts from the lower layers, and owns their ports, timers and
threads. `broker/node.py` creates the services, and passes each what it needs of the others.

- `environment`: the settings, reactor and clock that all services share.
- `storage`: the data directory. `replicas`: the Raft groups in it. `raft`: the links to the other nodes.
- `gossip`: discovery and failure detection.
- `clients`: the Kafka server, with the coordinators. `upkeep`: retention and compaction.
- `monitoring`: health checks and consumer lag. `reports`: the node's reports for the console and `nebula doctor`.
- `housekeeping`: the timer for the periodic work of all services.

Two more are classes of lower layers: `ClusterMembership` of `control`, and `NodeFitness` of `fitness`.

A dependency that is created later is passed as a function, which is not called before the node has started.
"""
