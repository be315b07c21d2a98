"""Consumer groups: who reads what, and how far each group has come.

A group's coordinator is the leader of one partition of ``__consumer_offsets``, and keeps the group there.

- `records`: the records of that topic.
- `offsets`: committed offsets, their expiry and limits. Groups of all kinds share them.
- `classic`: the protocol in which members agree on who reads what (JoinGroup, SyncGroup).
- `assigned`: what groups share whose coordinator decides that. There are three kinds: `consumer`, `share`, and `streams`.
- `migration`: a running group goes from the classic protocol to that of `consumer`, and back.
- `rebalances`: why groups rebalanced. `description`: what people are told of a group.
- `group_error`: how a group refuses a request.
"""

from nebula.cluster.groups.classic.group import Group, GroupSettings, Host, restore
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
    "restore",
]
