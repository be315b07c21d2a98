"""Load: what limits a node's rate, and who causes it. `replicas/commit_budget.py` slows the producers down.

- `monitor`: samples the node once a second, and reports whether it is saturated. Start here.
- `congestion`: the links that have a queue, and the appends that bypass it.
- `types`: the report.
"""
