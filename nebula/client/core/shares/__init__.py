"""The members of share groups (KIP-932), which consume topics as a queue.

- `member`: a member, and the loop over its records.
- `session`: the requests to each leader: fetches, acknowledgements and renewals of locks.
- `dead_letter_topic`: sets up the topic for the jobs that the broker stops delivering.
"""
