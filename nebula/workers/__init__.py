"""Workers: several nodes of one machine that are started, watched and stopped as one, so that all cores are used.

A node runs on one core. With `--workers 4` a machine has four, each a process of its own. To the cluster and to Kafka's clients each is an
ordinary node: a client connects to the worker that leads its partition, and nothing goes through another process.

- `nebula.worker_names` says how workers are called, and `nebula.cluster.placement` keeps the replicas of a partition on different machines.
- `derived_settings` makes a worker's settings from those of its machine.
- `entry` is what a worker's process does first.
- `machine` is the supervisor: a service that starts the workers, starts those again that end, restarts them one by one, and stops them.
- `notices` is what a worker tells its supervisor.

The supervisor has no part in what workers do. When it is killed they stop, in order, as they would have for it.
"""
