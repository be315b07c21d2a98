"""Groups with server-side assignment (KIP-848 and its successors): members receive their assignment in heartbeat
responses.

There are three epochs, and each follows the previous one:

- The group epoch increases when a member joins, leaves or changes its subscription, and when the topics change.
- The assignment epoch is the group epoch for which the latest target assignment was computed.
- A member's epoch is the assignment epoch that it has reached.

Each member converges on its target independently, without pausing the others. It first revokes what it must give up,
and stays at its epoch until it confirms that. It then moves to the assignment epoch with those partitions of its target
that no other member owns. The rest follow as their owners revoke them. `AssignedGroup.process_heartbeat` has the steps.

In a streams group, tasks are assigned in the same way as partitions.

- `group`: the state machine, and its interface to the coordinator.
- `member`: member state, ownership of partitions, heartbeat requests, and a member's next step towards its target.
- `records`: the group's records in the log, and the changes that are not written yet.
- `commits`: which members may commit and fetch offsets.

Rules:

1. Pure: time is an argument, and topics, assignments and the log come from outside.
2. A partition is reassigned only after its owner has confirmed the revocation or is no longer a member.
3. A member gets its response once all the group's earlier changes are committed, so the response survives a coordinator
   failure.
4. Every wait is bounded, by the session timeout or the rebalance timeout.
"""

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import ConsumedTopic, MembershipResult

__all__ = ["AssignedGroup", "ConsumedTopic", "MembershipResult"]
