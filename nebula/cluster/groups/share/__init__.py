"""Share groups (KIP-932): their members read partitions together, like a queue. The coordinator says who reads where.

Several members may read one partition, and nobody has to give one up for others. So a member is led to its goal in one step.

The group begins with a partition before members hear of it: only then has it a state there, and the partition's leader may give records
out (`nebula.cluster.shares`).

- `member`: what is known of a member, and what it asks.
- `group`: the state machine, on that of all groups whose coordinator assigns (`nebula.cluster.groups.assigned`), who reads where,
  and the records of such a group.
"""

from nebula.cluster.groups.share.group import ShareGroup, ShareGroupHost, ShareGroupSettings
from nebula.cluster.groups.share.member import ShareHeartbeat, ShareMember

__all__ = ["ShareGroup", "ShareGroupHost", "ShareGroupSettings", "ShareHeartbeat", "ShareMember"]
