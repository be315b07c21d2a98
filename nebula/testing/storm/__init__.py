"""Storms: clients, operations and faults on a cluster of real nodes, and a judge that checks what clients saw.

In a storm, writers and readers of several client libraries use a cluster. Meanwhile topics are created, deleted, grown,
moved, trimmed and reconfigured, and nodes are killed, cut off and restarted, in an order that a seed decides. Then
everything is healed and comes to rest, all records are read back, and the judge checks them.

    playing.py      plays one storm in its shelter
    series.py       many storms, several at the same time
    shelter.py      processes, mounts and a network that end with the storm
    machines.py     the nodes and their network
    drop_rules.py   the nftables rules that cut links
    disk_images.py  disks that can lose their power or fill up
    plan.py         what a storm consists of, drawn from its seed
    storm.py        one storm from its beginning to its verdict: it writes, plays, and reads everything back
    operations.py   the operations, which simulated clusters play too: one function each
    awaited.py      runs operations on threads that may block
    faults.py       the faults of nodes and networks, and how one is played
    disk_faults.py  the faults of disks
    partial_faults.py  partial failures, with `delay_line.py`, `late_requests.py` and `disk_calls.c`
    link_outages.py  short cuts of single links, after which calls between nodes arrive late
    diagnosis.py    the checks that run while a partial failure lasts
    atlas.py        which nodes may have a fault at the same time
    tampering.py    what a node sees in its own process: slow disks, failing disks, wrong clocks
    topics.py       the topics of the moment, and what may be expected of each
    world.py        what operations and faults need to know of the cluster
    producers.py    producers, one class for each library
    consumers.py    consumers, one class for each library
    writers.py      threads that write
    readers.py      threads that read, alone and in groups
    transactors.py  programs that write in transactions
    queue_users.py  threads that write the tasks of a queue, and threads that work on them
    queue_work.py   the creation of that queue and the steps of a worker, which simulated clusters use too
    appenders.py    threads that compete for IDs and versions
    event_work.py   their steps, which simulated clusters use too
    new_queues.py   share groups that begin to read while a link is cut
    copiers.py      programs that copy a topic exactly once
    nodes.py        checks of processes, logs and files
    timeline.py     a log of the operations and faults, for people
    outcome.py      the result
    report.py       the result, for people

The same seed gives the same operations and faults.
The timing still differs, so a second run may not find the same violation.

    python -m nebula.testing.storm --seeds 1

`README.md` beside this file has the kinds of faults, and how to play many storms.
"""
