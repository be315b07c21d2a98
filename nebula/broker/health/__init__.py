"""Health: what is wrong with a node or a cluster, and what the node does about it.

    Question                                            Package
    Can this node lead, with its disk and its links?    `fitness`, the only one that acts: it hands over leaderships
    Is the node saturated, and by whom?                 `load`
    Which groups have dead letters or waiting retries?  `failures`
    What do operators and their tools see?              `monitoring`: metrics, health checks, events and reports

- `problems`: the health problems that any service may report. `problem_kinds`: the table of their kinds.
"""
