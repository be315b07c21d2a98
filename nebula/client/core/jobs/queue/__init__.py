"""The members of share groups (KIP-932), which consume topics as a queue: loops, workers and Celery.

- `member`: a member, and the loop over its records.
- `session`: the requests to each leader: fetches, acknowledgements and renewals of locks.
- `dead_letter_topic`: sets up the topic for the jobs that the broker stops delivering.
- `source`: the `JobSource`. It turns fetched records into jobs, and lets the failed ones wait.
- `retry_topic`: stores a failed job as a schedule, and restores it.
- `fetcher`: the requests to the leaders, which acquire jobs, renew their locks and acknowledge them.
- `running_locks`: keeps the locks of running jobs through changes of leader, restarts and stalls.
- `next_jobs`: the small request that the fetcher uses for a backlog, and when its acknowledgements are stored.
- `acknowledgements`: the locks of one partition, and the acknowledgement for each outcome.
- `scheduler`: how many jobs to request from which leader; `order` does that for a strict order of topics.
- `prefetch`: how many jobs to hold beyond those that run.
- `pausing`: pauses the queue for a handler.
"""
