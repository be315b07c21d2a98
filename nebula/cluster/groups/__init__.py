"""Consumer groups: partition assignment and committed offsets.

A group's coordinator is the leader of one partition of ``__consumer_offsets``, and stores the group there.

- `records`: the records of that topic.
- `offsets`: committed offsets, their expiry and limits. Groups of all kinds share them.
- `idle`: the groups that are kept only for their offsets, and a summary of their positions.
- `classic`: the protocol in which the members compute the assignment (JoinGroup, SyncGroup).
- `assigned`: the common base of groups whose coordinator computes it: `consumer`, `share`, and `streams`.
- `share_assignment`: the assignor of share groups.
- `migration`: converts a running group between the classic and `consumer` protocols.
- `rebalances`: why groups rebalanced. `description`: describes a group for display.
- `group_error`: the exception for refused requests.
"""

from nebula.cluster.groups.classic.group import Group, GroupSettings, Host, restore_group
from nebula.cluster.groups.classic.member import GroupMember, JoinRequest, JoinResult, SyncResult
from nebula.cluster.groups.description import describe_group
from nebula.cluster.groups.group_error import GroupError
from nebula.cluster.groups.rebalances import Cause, Rebalance, RebalanceLog
from nebula.cluster.groups.records import Committed

__all__ = [
    "Cause",
    "Committed",
    "Group",
    "GroupError",
    "GroupMember",
    "GroupSettings",
    "Host",
    "JoinRequest",
    "JoinResult",
    "Rebalance",
    "RebalanceLog",
    "SyncResult",
    "describe_group",
    "restore_group",
]
