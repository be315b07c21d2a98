"""The retry topics of queues, which their groups' coordinators manage. `nebula.records.retries` has their format.

Rules:

1. A topic holds a group's retries only if its configs say so (`TopicManager.retries_of`). Nothing else is discarded,
   or hidden from patterns.
2. An existing topic gets those configs only if it has no record of a user. Either workers of 0.6.0 have used it, and it
   begins with nothing but retries; or it has never had a record, and a worker that may read and write it needs it.
3. A topic that a mirror or a restore is filling, or that is fenced, is not changed.
4. The retries of jobs that a reset repeats are discarded after the group's new position is stored, so an interrupted
   reset loses no job. Those of the jobs that it skips become dead letters before, so a rerun completes it.

- `service`: the requests of the group APIs, and the timer. Begin here.
- `ownership`: creates, adopts and grows retry topics.
- `due_retries`: finds and archives the retries that have arrived in a retry topic.
- `log_scans`: the leader's side of both.
- `giving_up`: writes the dead letters of the retries that a reset or a deletion drops.
- `calls`: the calls between nodes that this package serves.
"""
