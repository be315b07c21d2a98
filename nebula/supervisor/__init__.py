"""The supervisor starts, watches and stops the *worker nodes* of a machine as one service, so that all cores are used.

A node runs on one core. With `--workers 4` a machine has four, each a process of its own. To the cluster and to Kafka's
clients each is an ordinary node: a client connects to the worker node that leads its partition, and nothing goes
through another process.

- `names` defines their names, which all layers may import,
  and `nebula.cluster.placement` keeps the replicas of a partition on different machines.
- `derived_settings` makes a worker node's settings from those of its machine.
- `entry` is the entry point of a worker node's process.
- `machine` is the supervisor: a service that starts the worker nodes, restarts those that exit, performs rolling
  restarts, and stops them.
- `worker_process` runs and watches the process of one worker node.
- `notices` has a worker node's notifications to its supervisor.

The supervisor takes no part in the worker nodes' traffic. If it is killed, they shut down gracefully.
"""
