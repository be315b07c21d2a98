"""Streams groups (KIP-1071): the coordinator assigns the tasks of a Kafka Streams application to its instances.

`nebula.cluster.groups.assigned` explains how such groups work. In addition, the members send the application's
topology. Tasks follow from that and from the topics that it reads, and they run once the coordinator has created all
its internal topics.

- `group`: the state machine, and the records of such a group. `assignor`: the sticky task assignor.
- `topology`: an application's topology, and its check against the existing topics.
- `member`: members, tasks and heartbeats.
"""

from nebula.cluster.groups.streams.group import StreamsGroup, StreamsGroupSettings
from nebula.cluster.groups.streams.member import StreamsHeartbeat

__all__ = ["StreamsGroup", "StreamsGroupSettings", "StreamsHeartbeat"]
