"""Backups of a running cluster, and restoring them.

A backup is a place with two kinds of files:

- *Chunks* hold what partitions hold: batches as they are stored, one after the other, each with its offset. Their names say whose they
  are and which offsets they cover: `topics/<topic id>/<partition>/<first>-<end>.batches`. A later backup writes only what is new.
- A *catalog* for each backup (`catalogs/<moment>.json`) says what there was at that moment: the offsets that each partition held, and all
  groups, configs, users, ACLs and quotas.

Whatever was interrupted is repeated: chunks that are whole stay, and a catalog is written last. Committed offsets are read before the
ends of the partitions, and none is restored beyond them.

- `catalog`: the catalog and its form as JSON.
- `places`: where a backup is kept: a directory, a bucket, or one tar file.
- `cluster_access`: the calls that a client is asked for.
- `tier_references`: uses the objects of tiered storage in place of chunks.
- `making`, `restoring`: both ways.
- `state_writer`: writes configs, positions of groups, users, ACLs and quotas into a cluster.
- `rescue`: does the same from the files of a surviving node, without a backup.
- `checking`: what is whole in a backup, and what is not.
"""
