"""Streams groups (KIP-1071): the coordinator decides which instance of an application of Kafka Streams runs which task.

`nebula.cluster.groups.assigned` explains how such groups live. What is special here: members say what the application is made of. Tasks
follow from that and from the topics that it reads, and they run when all its own topics are there, which the coordinator has created.

- `group`: the state machine, who shall have which task, and the records of such a group.
- `topology`: what an application is made of. Does it fit the topics that there are, and which are missing?
- `member`: what is known of one member, what a task is, and what a member asks.
"""

from nebula.cluster.groups.streams.group import StreamsGroup, StreamsGroupSettings
from nebula.cluster.groups.streams.member import StreamsHeartbeat

__all__ = ["StreamsGroup", "StreamsGroupSettings", "StreamsHeartbeat"]
