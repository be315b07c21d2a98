"""The client's core: all of its logic, and no I/O.

Nothing here reads a clock, draws randomness, opens a socket or starts a thread. The *host* does that: the I/O thread of
the blocking client, the reactor of the Twisted client, or a test.

- `client`: the `Core`, which combines the parts below.
- `loop`: runs coroutines and timers, driven by the host.
- `settings`, `values`, `arguments`, `field_texts`: the arguments of a client, their validation and their help.
- `connections`: connections to nodes, metadata, and retries of requests.
- `records`: builds and reads record batches.
- `producing`: publishing, transactions and schedules.
- `consuming`: reading partitions.
- `membership`: the members of consumer groups.
- `jobs`: the life cycle of the records that workers and Celery handle, and the members of queues.
- `administration`: the admin requests.
"""
