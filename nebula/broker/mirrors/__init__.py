"""Mirrors: topics that follow those of another Kafka or Nebula cluster, with the same offsets.

Rules:

1. Each committed record of the source has the same offset, key, value, headers and timestamp here.
2. Nothing local takes an offset before promotion: no producer, no transaction marker and no membership change.
3. The end of the log is the only record of progress.
4. No group is set beyond the end of the mirror.
5. A partition that diverges from its source stops. Nothing committed is truncated.

Batches lose their producer, as in a backup. Aborted records, transaction markers and gaps become fillers. So producer ids of two clusters
never meet, and promotion has no transactions to abort. In return, an open transaction holds the mirror back.

- `service`: one node's mirrors: operators' commands, status, metrics and health problems. Begin here.
- `sources`: the sources file, and the client of one source.
- `fetcher`: the fetch loops for the partitions that this node leads.
- `partition_copy`: appends one partition's batches, and detects divergence.
- `synchronizer`: on the controller's leader: topics, configs, groups and ACLs, and the planned promotion.
- `types`: the status, as the CLI and the console receive it.

Only `service` and `types` are imported by a node without a sources file, because the others need the Python client.
"""
