"""Fitness: a node leads and coordinates only while it can do the work.
Coordinators are the leaders of internal partitions.

Raft replaces a leader that is silent.
This package handles nodes that are half alive: they send heartbeats, but their disk or a link has failed.

- `checks`: the table of a node's conditions, and of their effects. Start here.
- `client_ports`: finds client ports that a firewall blocks.
- `handover`: moves leaderships to fitter nodes.
- `quorum`: which replicas a leader can count on.
- `recent_cuts`: the hold time of cut links.
- `service`: observes this node once a second, applies the table, and reports the result.
- `calls`: the calls between nodes that this package serves.

A handover cannot allow for a second fault that begins later, or less than three seconds before it. If a hung disk
blocks the event loop, the node disconnects its clients after about four seconds. A link that loses only large packets
is found when a large batch first uses it. On Linux, a link that is only slow does not count as cut.
"""
