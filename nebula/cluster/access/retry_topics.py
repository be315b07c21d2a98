"""The permissions for a retry topic that follow from those for its group.

They apply if no ACL of the topic itself decides. A retry is a copy of its job, and many users may read every group, so
a permission for the group alone is never enough.
"""

from __future__ import annotations

from collections.abc import Callable

from nebula.cluster.access.acls import AccessDecision, Operation, Resource
from nebula.records.retries import RetryOwner, retry_topic

NEEDED = {
    Operation.DESCRIBE: (Operation.DESCRIBE, any, Operation.DESCRIBE),
    Operation.DESCRIBE_CONFIGS: (Operation.DESCRIBE, any, Operation.DESCRIBE),
    Operation.READ: (Operation.DESCRIBE, all, Operation.READ),
    Operation.WRITE: (Operation.READ, all, Operation.READ),
    Operation.ALTER_CONFIGS: (Operation.DESCRIBE, all, Operation.ALTER_CONFIGS),  # a promotion fences it
}
"""For an operation on a retry topic: the operation on its group, and that on any or all topics of its jobs."""


def decide_by_owner(
    owner: RetryOwner, operation: Operation, decide: Callable[[Operation, Resource, str], AccessDecision]
) -> AccessDecision:
    """The decision for a retry topic. `decide` evaluates the user's ACLs for one resource."""
    own = decide(operation, Resource.TOPIC, retry_topic(owner.group))
    if own == AccessDecision(False) and operation in NEEDED and owner.topics:
        on_group, quantifier, on_topics = NEEDED[operation]
        decision = decide(on_group, Resource.GROUP, owner.group)
        if decision.allowed and quantifier(decide(on_topics, Resource.TOPIC, each).allowed for each in owner.topics):
            return decision
    return own
