"""Appends that depend on the log: a record whose ID is there already, or whose key has changed, is left out.

A produce request asks for that with the tagged field `conditions` of a partition. The fast path leaves any request with
a tag to Python. All other requests are stored without a check, and their records count like any others.

- `appends`: judges a batch, appends what remains of it, and responds.
- `id_tables`: the IDs in the recent records of each led partition.
- `other_partitions`: asks other partitions for IDs and keys, after partitions were added.
- `log_slices`: reads a leader's log in short slices, up to its uncommitted end.

Rules:

1. The log is the only state. A table of IDs is a cache, and is valid only while its replica leads without interruption.
2. Nothing is appended between the last read of the log, the verdict, and the append: they happen in one call.
3. A response is sent only when all records on which it depends are committed.
4. The stored batch has the producer's first sequence number, and only the stored records advance the sequence. So the
   producer has one such batch in flight for a partition, and any leader recognises its retry by that number.
"""
