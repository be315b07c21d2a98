"""The client's core: all of its logic, and no I/O.

Nothing here reads a clock, draws randomness, opens a socket or starts a thread. The *host* does that: the I/O thread of
the blocking client, the reactor of the Twisted client, or a test.

- `client`: the `Core`, which puts the parts below together.
- `loop`: runs coroutines when the host says so.
- `settings`, `values`, `arguments`, `field_texts`: what programs pass to a client, and the help for it.
- `connections`: connections to nodes, metadata, and retries of requests.
- `records`: builds and reads record batches.
- `producing`: publishing, transactions and schedules.
- `consuming`: reading partitions.
- `membership`: the members of consumer groups.
- `shares`: the members of share groups, which are queues.
- `jobs`: the life cycle of the records that workers and Celery handle.
- `administration`: the admin requests.
"""
