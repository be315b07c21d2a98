"""The failures of groups: their dead letters and their waiting retries, for the console, `doctor` and the metrics.

A dead letter names its group and its error in headers, and may be in any dead letter topic. So the leader of each
partition of such a topic reads its letters, and counts them by group and error. A letter counts until it is resent or
deleted. Nothing is stored: a new leader counts again.

A share group's waiting retries are its delayed jobs, and the pending schedules of its retry topic. Its coordinator
adds them up. A consumer group's workers put their counts into the metadata of their commits.

Both are measured only when someone asks, so an unobserved node runs no timer and sends no message for this package.

- `service`: the sums over all nodes, and the metrics. Begin here.
- `letters`: keeps the counts of the partitions that this node leads up to date. `tally`: the counts of one partition.
- `retries`: the waiting retries of the groups that this node coordinates.
- `measurement`: repeats a measurement on demand.
- `calls`: the calls between nodes that this package serves.
"""
