"""Faults that a test broker injects into the requests of its clients.

    kinds.py         the kinds of faults, the requests that they apply to, and their descriptions
    requests.py      what a request is aimed at, and how its retry is recognized
    groups.py        removes and adds the members of groups
    application.py   a process under test, which a fault can kill
    traffic.py       the requests of a run, and their effects
    injector.py      intercepts the requests of nodes, and injects faults into them
    named.py         one method for each kind of fault, for `Broker`
    search.py        draws faults from a seed, and parses those of a replay
    runs.py          runs a test with faults, and confirms and shrinks a failure
    deadline.py      interrupts a run of pytest that hangs
    pytest_runs.py   `pytest --nebula-faults` and `--nebula-replay`

Rules:

1. A fault does only what a real cluster or network can do.
2. A fault is tied to a request, such as the second commit of a group, and not to a time. So it can be repeated.
3. The server has no code for these faults. A `FaultInjector` replaces the dispatch function of a node in its own
   process, and only when a fault is requested. So no setting, route or request can enable it, and other
   nodes pay nothing.
4. Faults are blamed only for a failure that they have repeated, of a test that still passes without them.

The deadline of a run is 50 s plus five times the duration of a run without faults, or pytest-timeout's limit if that is
shorter. Stalls extend it, and the first run has 600 s. A `RuntimeError` is a wrong result only if the test function
itself raises it. A test's *input* is a topic that a group commits, and that was written before anything was read. Its
*output* is the reading of a topic that only later producers write.
"""
