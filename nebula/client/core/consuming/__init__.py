"""Reading the records of partitions.

- `consumer`: fetches from the assigned partitions.
- `positions`: a consumer's position in one partition.
- `starts`: parses the position at which reading begins or ends.
- `start_offsets`: resolves such a position to an offset.
- `offsets`: asks leaders for offsets.
- `outage`: tracks what a consumer cannot reach.
"""
