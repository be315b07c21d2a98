"""The runner behind `python -m tests`.

- `batches`: the tests that share one process, and their recorded costs.
- `schedule`: which batch starts next, and how a run is divided into parts.
- `execution`: running batches, and keeping their results so that a run can be resumed.
"""
