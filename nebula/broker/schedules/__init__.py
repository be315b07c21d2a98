"""Scheduled records: the leader of a schedule topic moves each record to its target topic when it is due.

`nebula.records.schedules` defines the records of a schedule topic. Its log is the only state:
the last committed record of an ID is that schedule, and a tombstone means that it was cancelled or delivered.

A delivery is one transaction:

1. The leader appends a tombstone for each due schedule, and waits until they are on a majority.
2. It reads its log up to them. If a schedule was written again before its tombstone, the tombstone would delete the new
   version, so the transaction is aborted. Schedules that are no longer current are left out.
3. It sends the records to the leaders of the target's partitions, appends a receipt with their offsets, and commits.

A recurring schedule gets a progress record in the place of the tombstone. That has a key of its own, and so cannot
overwrite a client's record; see `nebula.records.recurrences`.

Rules:

1. No record is delivered before its due time by the cluster's clock, less that clock's uncertainty.
2. A schedule is not delivered while an open transaction has written its ID or its progress. This covers the
   deliveries of earlier leaders, whose tombstones are in the log before their records are anywhere else.
   So two leaders cannot both commit one schedule.
3. Nothing is delivered from or to a topic that is a mirror or is being restored,
   nor afterwards until the two copies are reconciled.
4. A record that the target refuses stays pending. It is retried apart from the others. Its size is no reason:
   `max.message.bytes` applies when a schedule is accepted, and a large record keeps its compression.
5. The retries of a paused queue stay pending, so that an operator can still count and discard them.

- `service`: the schedule topics that this node leads; reports, metrics and health problems. Begin here.
- `scheduler`: the loop of one schedule topic.
- `index`: the pending schedules, by ID and by due time. `log_reader`: fills the index, and reads due records.
- `steering`: lists, runs and discards a queue's waiting retries. `retry_labels`: counts them by error.
- `pending_limit`: refuses schedules beyond the maximum of a topic.
- `batching`: turns due schedules into batches that the target accepts.
- `transactions`: the transactional producer, and the peer calls that serve it.
- `types`: the status, as the clients and the console receive it.
- `calls`: the calls between nodes that this package serves.

A node that leads no schedule topic runs no timer and sends no message for this package.
"""
