"""Publishing records.

- `producer`: accepts records, and settles them.
- `routes`: the partition of each record.
- `batches`: the batches that wait to be sent or acknowledged.
- `sender`: the Produce requests.
- `transactions`: the client's transactions.
- `schedules`: scheduled records.
"""
