"""The record batch: one format for disk, peers and clients.

Everything that Nebula stores, replicates and serves is a Kafka record batch of format v2, byte for byte as its producer
sent it. `batch` views and stamps headers, `record` builds and reads records, `control` has Nebula's own batches (term
markers, membership changes) and the ends of transactions, `compression` the codecs with bounded output. `entries` is a
log as Raft and storage see it. `partitioner` chooses the partition of a key. `lines` reads and writes records as lines
of JSON, and `json_text` passes JSON on without changing it. `letters` reads the headers of dead letters. `branches`
names the type of a decoded record. `tier_objects` is the format of tiered storage. `legacy` converts the message
formats v0 and v1. `history` defines when a copy of a log may be continued. `excerpts` makes batches with some records
of another. `retries` is the format of a queue's waiting retries, and `committed_retries` that of a consumer group's.
`committed_progress` records which of a group's records are finished, and `group_resets` preserves that through a reset.
`resends` records which dead letters were resent. `job_selection` selects jobs by their IDs or errors. `celery_topics`
has the configs of the Celery transport's topics. `batch_memory` limits the size of a batch by the memory.
`aborted` finds the batches of aborted transactions. `ids` has the header with a record's ID.
"""
