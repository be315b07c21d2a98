"""The client's core: all of its logic, and no I/O.

Nothing here reads a clock, draws randomness, opens a socket or starts a thread. The *host* does that: the I/O thread of
the blocking client, the reactor of the Twisted client, or a test. `network` defines what the core needs of its host.

`loop` runs coroutines when the host says so. `connection` is one connection; `cluster` has all of them, with metadata
and retries. `producer`, `batches` and `sender` publish. `consumer` reads, from positions that `starts` parses and
`start_offsets` resolves. `group` is the member of a consumer group; in a `classic_group` one member assigns the
partitions with `nebula.assignors`, in a `coordinated_group` the coordinator does, and a `share_group` is a queue.
`feed` and `job_feed` fill a worker's `backlog`, and `progress` tracks what it has finished. `dead_letters` sets records
aside, and `resending` sends them back. `admin`, `groups`, `acls` and `open_transactions` send the admin requests.
`bulk_requests` sends those for many topics at once. `committed_batches` prepares batches for backups and mirrors.
"""
