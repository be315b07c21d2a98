"""The consumer protocol of groups (KIP-848): the coordinator decides who reads which partitions.

`nebula.cluster.groups.assigned` explains how such groups live, and has what this kind shares with others.

- `group`: the state machine, and its records.
- `member`: what is known of one member. `heartbeat`: what it asks.
- `assignment`: who shall read what, as an assignor of the coordinator has computed it.
- `classic_members`, `migration`: a running group changes its protocol, and for a while has members of both.
"""

from nebula.cluster.groups.consumer.group import ConsumerGroup, ConsumerGroupHost, ConsumerGroupSettings
from nebula.cluster.groups.consumer.heartbeat import ConsumerHeartbeat

__all__ = ["ConsumerGroup", "ConsumerGroupHost", "ConsumerGroupSettings", "ConsumerHeartbeat"]
