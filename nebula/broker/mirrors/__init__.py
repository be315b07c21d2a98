"""Mirrors: topics that follow those of another Kafka or Nebula cluster, with the same offsets.

Rules:

1. Each committed record of the source has the same offset, key, value, headers and timestamp here.
2. Nothing local takes an offset before promotion: no producer, no transaction marker and no membership change.
3. The end of the log is the only record of progress.
4. No group is set beyond the end of the mirror, and no queue beyond a job whose retry is not copied yet.
5. A partition that diverges from its source stops. Nothing committed is truncated.
6. The log start follows the source's, and nothing else moves it.
7. A planned promotion opens the topics only after a comparison in which every obstacle is accepted by the operator.

Batches lose their producer, as in a backup. Aborted records, transaction markers and gaps become fillers. So producer
ids of two clusters never meet, and promotion has no transactions to abort. In return, an open transaction holds
the mirror back.

- `service`: one node's mirrors: operators' commands, status, metrics and health problems. Begin here.
- `sources`: the sources file, and the client of one source.
  `source_logs`: reads the source's batches, ranges and leader epochs.

On the leader of each partition:

- `fetcher`: the fetch loops. `fetch_session`: their requests.
- `partition_copy`: appends one partition's batches, and detects divergence.
  `tail_comparison`: compares its last records with the source.
- `adoption`: decides whether the source continues a partition of an ordinary topic.
- `joined_batches`: joins small batches for one append.
- `record_comparison`: compares all its records. `polled_jobs`: runs such work across requests.

On the controller's leader:

- `synchronizer`: the rounds, the verification and the planned promotion.
- `topic_copy`, `group_copy`, `retry_copy`, `group_config_copy`, `access_copy`, `log_comparison`: the parts of a round.
  `comparison`: what they find. `compaction_changes`: the partitions that compaction may have made unequal.
- `requests`: the requests of `nebula mirror`.
- `calls`: the calls between nodes that this package serves.

`group_offsets` and `queue_positions` run on the groups' coordinators. `fencing` closes the source's topics before a
promotion, and `promotion` finishes one. `types` has the status, as the CLI and the console receive it.

A node without a sources file imports only the modules that do not need the Python client.
"""
