"""Backups of a running cluster, and restoring them.

A backup consists of two kinds of files:

- *Chunks* hold a partition's batches as they are stored, each with its offset. A chunk's name gives its partition and
  offsets: `topics/<topic id>/<partition>/<first>-<end>.batches`. A later backup writes only new chunks.
- Each backup has a *catalog* (`catalogs/<time>.json`),
  which records the offsets that each partition held at that time, and all groups, configs, users, ACLs and quotas.

An interrupted backup can be rerun: complete chunks are kept, and the catalog is written last.
Committed offsets are read before the partitions' end offsets, and none is restored beyond those.

- `procedures`: the steps of a backup and of a restore, in their order.
- `catalog`: the catalog and its JSON format.
- `restore_points`: lists the catalogs, chooses one by its time, and deletes the old ones.
- `chunk_files`: the names of chunks, and how a truncated one and a changed offset are recognized.
- `places`: where a backup is kept: a directory, a bucket, or one tar file.
- `cluster_access`: the requests that backups and `nebula apply` make through the client.
- `tier_references`: uses the objects of tiered storage in place of chunks.
- `tier_recovery`: finds the tiered topics that a bucket has and a backup does not.
- `end_offsets`: applies the two cuts below to a backup.
- `transaction_cut`: end offsets and positions that divide no transaction. `transaction_history`: observes transactions.
- `batch_checks`: checks each restored batch for transactions that are newer than the positions, and for schema IDs.
- `schedule_cut`: end offsets that divide no delivery of scheduled records.
  `schedule_reconciliation`: corrects a copy that does.
- `making`, `restoring`: the steps themselves. `restore_notes`: how the result differs from the original.
  `restore_requests`: groups batches into produce requests.
- `continuation`: checks that the cluster still has the history that a backup continues.
- `closed_topics`: compares the topics that an earlier restore has left closed with a newer backup.
- `cluster_defaults`: keeps the defaults of either cluster from deleting records.
- `state_reader`: reads configs, users, ACLs and quotas. `catalog_state`: adds them and groups' positions to a catalog.
- `state_writer`: writes a catalog's state into a cluster, and names what is refused.
- `restored_groups`: sets the positions of groups. `restored_mirrors`: creates the mirrors again.
- `schema_ids`: keeps a restored registry from giving out an ID again.
- `rescue`: does the same from the files of a surviving node, without a backup.
  `survivor`: reads those files. `rescue_target`: whether it can publish to a partition that exists already.
  `registry_merge`: whether a rescue's schemas can follow those of an existing registry.
- `checking`: verifies a backup.
"""
