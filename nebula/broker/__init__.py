"""The broker: the half of a node that performs I/O, with a reactor, sockets, threads and a real disk.

The packages beside it (`nebula.raft`, `nebula.storage`, `nebula.cluster` and others) make the decisions:
they receive messages and the time, and return actions, which the broker performs.

The layers
==========

`node.py` is the tree of services. A package imports only the packages below it, and only the first two know the node.
`health`, `security` and `lifecycle` each gather one subject, so their parts are in several layers. Import
contracts in `pyproject.toml` state and check the exact order.

    node            the children of a node, their start and their stop
    lifecycle       creates those children, and defines their interface
    http            the HTTP server, the console's pages, the REST API and the schema registry
    admin           the reports and actions of the console and the CLI
    retries         the retry topics of queues
    mirrors         topics that follow another cluster
    schedules       delivers scheduled records
    kafka           Kafka's APIs
    queues          delivers jobs
    health          metrics, health checks and events; hands over leaderships when a disk or a link fails
    coordinators    consumer groups, transactions, the progress of queues
    tiers           tiered storage
    control         the controller, membership
    network         listeners and peer links
    upkeep          retention, compaction
    replicas        appends, replication and commits
    disk            files and group commit
    calls           declares calls between nodes
    security        authentication, ACLs, the cluster secret and certificates
    process         the event loop, threads, counters, logging

Each layer's `__init__.py` says what its modules do, and where to begin.

The path of a produce request
=============================

The C extension performs these steps for nearly all produce requests (`replicas/fast_path.py`). In Python they are:

1. `kafka/server.py` reads requests from the clients' connections.
2. The table in `kafka/api_table.py` passes a produce request to `kafka/apis/produce.py`, which checks its batches.
3. `replicas/replica.py` assigns each batch its offsets, and passes it to Raft. The request waits.
4. At the end of the reactor's turn `replicas/drain.py` sends, writes and syncs the batches of all replicas.
   Its order is a contract: read it before you change anything there.
5. When a majority has the batch on disk, `replicas/appends.py` acknowledges it.

The path of a command
=====================

Creating a topic, moving a replica and registering a node are commands. They change the cluster's state, which is the
same on all nodes.

1. `control/creation.py` plans a topic; other handlers build their command themselves.
2. `control/controller.py` appends it to the controller's log, on whichever node leads that,
   and applies it on every node once it is committed.
3. `control/assigned_replicas.py` opens and deletes this node's replicas as the new state says. It does so at the end of
   the reactor turn, never in the middle of the drain.

Where to look
=============

    a wrong response to a client                    the API's handler, by the table in `kafka/api_table.py`
    a wrong error code                              `kafka/refusals.py`
    failed authentication                           `security/clients/authentication.py`
    an ACL that is missing, or is not checked       `kafka/request_checks.py`, and the API's row in
                                                    `kafka/api_table.py`
    nodes that do not trust each other              `security/trust/node_trust.py`
    the leaders that clients are given              `control/view.py`
    elections after a node's death                  `replicas/presence.py`, then `replicas/dormancy.py`
    a replica that moves, or is to move             `control/replica_mover.py`
    a job that is late, or runs twice               `queues/__init__.py`
    a consumer group's rebalance                    `coordinators/consumer_groups.py`, then `nebula.cluster.groups`
    a transaction that does not end                 `coordinators/transaction_coordinators.py`, then
                                                    `nebula.cluster.transactions`
    a scheduled record that is late                 `schedules/scheduler.py`
    records that are deleted or compacted           `upkeep/retention.py`, `upkeep/compaction.py`
    uploads, and reads from the bucket              `tiers/partition.py`, `tiers/reading.py`
    a node that steps aside, a cut link             `health/fitness/checks.py`, `network/link_monitor.py`
    producers that are slowed down                  `replicas/commit_budget.py`, then `health/load/monitor.py`
    the memory of buffers and caches                `process/memory.py`
    a full or failing disk                          `disk/space.py`, `disk/commit.py`
    corrupt files                                   `replicas/repair.py`, `upkeep/scrubber.py`
    a port, a listener, an advertised address       `network/listeners.py`, `nebula.ports`
    a metric                                        the layer's own samples; `health/monitoring/observer.py` joins them
    a setting of the node                           `settings.py`

To test a part, take `tests.support.simulator.host.ManualHost`: the production replicas over a simulated disk, with a
clock that the test controls.
"""
