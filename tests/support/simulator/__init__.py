"""The simulator: Nebula's own code over simulated machines. One seed always gives the same run.

    cluster/        whole nodes with their users, operators and faults: what is tried here is what runs
    partition/      one partition's replicas, without a node around them: hundreds of crashes and elections a second
    host, broker    one node's replicas, and one node up to what clients ask: a test ends each turn and lets time pass
    threads         a node's threads, in the hand of a test
    clock           simulated time
    file_system     what syncs, full disks, bit rot and power cuts do to files; `disk` makes it a `Disk`
    invariants      what must hold between replicas, after every event
    kinds           all kinds of worlds, by name

Play a world with `python -m tests.support.simulator 7`, and thousands with `python -m tests.system.simulation.soak`.
Take a `Scene` (`cluster/scene.py`) for one moment that a rule is there for,
a `WholeWorld` for everything that clients and
operators can do, and a world of `partition` for what happens between disks and elections: it costs a tenth, so it tries
the most orders of events.

**Add an operation** to `nebula/testing/storm/operations.py`: a coroutine that asks the `admin` of the cluster, and a
row in `OPERATIONS`. Storms play it on real nodes, and whole worlds on simulated ones. Tell the judge before you ask for
something that deletes records.

**Add a fault** to `cluster/faults.py`: a method that breaks something, ends it with `_later`, and says whether it
happened; and its name in `kinds`. `heal` must undo it. If it takes synced records from a disk, ask `_may_lose` first.
The faults of storms are in `nebula/testing/storm/faults.py`.

**Add a rule of the judge** for what clients see to `nebula/testing/history`: a function beside the others, a row in
`RULES`, and a story in `tests/testing/history` that breaks it. What must hold of the nodes themselves belongs to
`invariants.py` (after every event) or to `cluster/settled.py` (when all is over). Then break the product in one line:
`tests/support/mutants` shows that the rule sees something.
"""
