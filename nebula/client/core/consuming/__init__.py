"""Reading the records of partitions.

- `consumer`: gives the program the records of the assigned partitions.
- `fetcher`: fetches those records ahead.
- `positions`: a consumer's position in one partition.
- `starts`: parses the position at which reading begins or ends.
- `start_offsets`: resolves such a position to an offset.
- `blocked_ends`: waits for open transactions that hide records from a range.
- `offsets`: asks leaders for offsets.
- `outage`: tracks what a consumer cannot reach.
"""
