"""The handlers of Kafka's APIs for share groups (KIP-932). `nebula.broker.queues` delivers their jobs.

- `share_fetch`: ShareFetch and ShareAcknowledge. `sessions`: the partitions that each member fetches.
- `steady_member`: answers the usual ShareFetch as `share_fetch` would, with less work.
- `next_jobs`: a shorter request for a worker that has a backlog.
- `share_offsets`: the APIs that describe, reset and delete a group's position.
"""
