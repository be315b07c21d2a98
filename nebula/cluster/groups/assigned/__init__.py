"""Groups whose coordinator assigns (KIP-848 and those that follow it): members hear what is theirs in answers to their heartbeats.

There are three epochs, and each follows the one before it:

    the group's      rises when a member comes, leaves or changes what it wants, and when its topics change
    the goal's       the group's epoch for which the latest assignment was computed: what every member shall have
    the member's     the goal's epoch that it has reached

A member is led to its goal alone, without a pause for the others. First it gives up what it shall not have any more, and stays at its
epoch until it says that it has. Then it goes to the goal's epoch, with those places of its goal that nobody else has. The others follow
as their owners give them up.

A *place* is what is assigned: a partition to read, or a task of Kafka Streams.

- `group`: the state machine, what it needs of its coordinator, the frame of its records, and who may commit offsets.
- `member`: what is known of members and who has which place, what they ask, and the next step of one towards its goal.

Rules:

1. Pure: time is an argument, and topics, assignments and the log come from outside.
2. Another member gets a place when its owner has said that it gave it up, or is no member any more.
3. A member is answered when everything that the group did until then is committed. So what it is told outlives the coordinator.
4. Every wait has an end: a session, or the time that a member has to give places up.
"""

from nebula.cluster.groups.assigned.group import AssignedGroup
from nebula.cluster.groups.assigned.member import ConsumedTopic, MembershipResult

__all__ = ["AssignedGroup", "ConsumedTopic", "MembershipResult"]
