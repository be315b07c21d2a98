"""A model checker for the real Raft core: it visits every state of a small group, within bounds,
and checks the safety properties in each.

    python -m tests.raft.model                                      all scenarios, with their bounds and
                                                                    numbers of states
    python -m tests.raft.model "late votes" --more terms=1 delay=1  one scenario, with larger bounds
    python -m tests.raft.model "deleted prefixes" --show            a history that reaches each goal, as a script
    python -m tests.raft.model moves --more events=1                a scenario of the timed model, with longer histories

A history is a series of commands of `tests/raft/script.py`. Each message that follows from a command is delivered or
lost, in the order of sending, before the next command. Any number of messages may be lost. A bounded number may be
delayed or repeated, and then arrive between any two later commands. A bounded number of times a disk becomes slow, and
finishes its writes between later commands. No time passes: every timer has always expired. A violation is printed as a
script, which is first played on the real storage.

Of steady groups this model runs the `steady` call. Their timers, restarts, reassignments and lost disks are explored by
the model in `timed`. Neither covers the fast path or write caching. The mutants that they must find have a `Model` or
`TimedModel` catcher in `tests.support.mutants`. `tests/raft/test_model.py` checks that every mutant of markers and
steady groups has one.

    scenarios.py    the groups, their bounds, and the goals that must be reachable
    bounds.py       the commands that the bounds allow
    node.py         one node with its disk, and the checks of a single node
    properties.py   the safety properties between nodes
    freezing.py     a node's state as a hashable value
    machines.py     the known steps of each node
    search.py       the search
    trace.py        a history as a script
"""
