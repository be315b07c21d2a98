"""The parts of `benchmarks/sizes.py limits` and `backlogs`.

- `node`: a node whose steps are measured;
- `trials`: the steps that reach each count of docs/limits.md, use it, and exceed it;
- `report`: runs each trial at two sizes, and compares their costs;
- `backlogs`: measures whether background work keeps up.
"""
