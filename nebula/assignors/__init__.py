"""Assignors distribute partitions among the members of a consumer group. They have the names and rules of Java's.

In the classic protocol the group's leader runs one of them over the subscriptions of all members. Members and leader
may use different client libraries. In the consumer protocol (KIP-848) the coordinator runs one. An assignor is a pure
function of (numbers of partitions by topic, subscriptions by member).
"""

from collections.abc import Callable, Mapping

from nebula.assignors.protocol import AssignedPartitions, TopicSubscription
from nebula.assignors.strategies import (
    cooperative_assign,
    range_assign,
    round_robin_assign,
    sticky_assign,
    uniform_assign,
)

Assign = Callable[[Mapping[str, int], Mapping[str, TopicSubscription]], dict[str, AssignedPartitions]]
ASSIGNORS: dict[str, Assign] = {
    "range": range_assign,
    "roundrobin": round_robin_assign,
    "sticky": sticky_assign,
    "cooperative-sticky": cooperative_assign,
}
"""Assignors by their names in JoinGroup."""
SERVER_ASSIGNORS: dict[str, Assign] = {"uniform": uniform_assign, "range": range_assign}
"""The assignors that the coordinator runs for groups of the consumer protocol (KIP-848). The first is the default."""
COOPERATIVE = "cooperative-sticky"
"""If all members list only this one, they keep reading in a rebalance (KIP-429)."""

__all__ = ["ASSIGNORS", "COOPERATIVE", "SERVER_ASSIGNORS", "AssignedPartitions", "TopicSubscription"]
