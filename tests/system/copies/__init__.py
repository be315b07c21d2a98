"""A stateful property test of backups, tiered storage and mirrors, with the real commands on clusters in this process.

Its rule: after status 0 a copy equals its source, or the output names the difference; and no command deletes the only
copy of a record.

- `machines`, `mirror_machines`, `rescue_machine`, `queue_machine`: the commands, and the results that each may have.
- `world`: the clusters, the bucket, and the changes that applications make between commands.
- `contents`: reads a cluster as a consumer does, and compares two readings. It shares no code with the commands.
"""
