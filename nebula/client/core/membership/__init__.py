"""The members of consumer groups.

- `group`: what the members of all protocols do: join, send heartbeats, commit and leave.
- `classic_group`: the protocol in which one member assigns the partitions, with `nebula.assignors`.
- `coordinated_group`: the protocol in which the coordinator assigns them.
- `hooks`: the calls of on_assign and on_revoke that are due.
- `commits`: reads and writes committed offsets.
"""
