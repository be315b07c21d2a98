"""Publishing records.

- `producer`: accepts records, and settles them.
- `routes`: the partition of each record.
- `batches`: the batches that wait to be sent or acknowledged.
- `conditions`: records with an ID or a version, and their batches. `versions`: the type of a version.
- `sender`: the Produce requests.
- `transactions`: the client's transactions.
- `schedules`: scheduled records.
"""
