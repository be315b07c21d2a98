"""Publishing records.

- `producer`: routes records to partitions.
- `batches`: the batches that wait to be sent or acknowledged.
- `sender`: the Produce requests.
- `transactions`: the client's transactions.
- `schedules`: scheduled records.
"""
