"""The one engine that consumes queues (share groups, KIP-932), for workers, loops and Celery.

Each of them takes its jobs from a `QueueSource`, and settles them there. They differ in their `JobSlots`, which decide
how many jobs to fetch.

- `source`: the `JobSource`. It turns fetched records into jobs, and lets the failed ones wait.
- `loop`: the consumer of a loop or a poll, which has the place of a worker's handlers.
- `member`: joins the group, and follows its assignment.
- `fetcher`: the requests to the leaders, which acquire jobs, renew their locks and acknowledge them.
- `session`: the state of the requests to one leader.
- `dead_letter_topic`: sets up the topic for the jobs that the broker stops delivering.
- `retry_topic`: stores a failed job as a schedule, and restores it.
- `running_locks`: keeps the locks of running jobs through changes of leader, restarts and stalls.
- `next_jobs`: the small request that the fetcher uses for a backlog, and when its acknowledgements are stored.
- `acknowledgements`: the locks of one partition, and the acknowledgement for each outcome.
- `scheduler`: how many jobs to request from which leader; `order` does that for a strict order of topics.
- `prefetch`: how many jobs to hold beyond those that run.
- `pausing`: pauses the queue for a handler.
"""
