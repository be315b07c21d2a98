"""Groups with server-side assignment (KIP-848 and its successors): members receive their assignment in heartbeat
responses.

There are three epochs, and each follows the previous one:

- The group epoch increases when a member joins, leaves or changes its subscription, and when the topics change.
- The goal epoch is the group epoch for which the latest target assignment (the *goal*) was computed.
- A member's epoch is the goal epoch that it has reached.

Each member converges on its goal independently, without pausing the others. It first revokes what it must give up, and
stays at its epoch until it confirms that. It then moves to the goal epoch with those places of its goal that no other
member owns. The rest follow as their owners revoke them.

A *place* is the unit of assignment: a partition, or a Kafka Streams task.

- `group`: the state machine, its interface to the coordinator, its record framing, and validation of offset commits.
- `member`: member state, ownership of places, heartbeat requests, and a member's next step towards its goal.

Rules:

1. Pure: time is an argument, and topics, assignments and the log come from outside.
2. A place is reassigned only after its owner has confirmed the revocation or is no longer a member.
3. A member gets its response once all the group's earlier changes are committed, so the response survives a coordinator
   failure.
4. Every wait is bounded, by the session timeout or the rebalance timeout.
"""

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import ConsumedTopic, MembershipResult

__all__ = ["AssignedGroup", "ConsumedTopic", "MembershipResult"]
