"""The permissions for a retry topic that follow from those for its group.

They apply if no ACL of the topic itself decides. A retry is a copy of its job, and many users may read every group, so
a permission for the group alone is never enough.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from nebula.cluster.access.acls import AccessDecision, Operation, Resource
from nebula.records.retries import RetryOwner, retry_topic


class RequiredPermissions(NamedTuple):
    """The permissions from which one operation on a retry topic follows."""

    on_group: Operation
    quantifier: Callable[[Iterable[bool]], bool]
    """Whether `on_topics` must be allowed for `any` or for `all` topics of the group's jobs."""
    on_topics: Operation


REQUIRED_PERMISSIONS = {
    Operation.DESCRIBE: RequiredPermissions(Operation.DESCRIBE, any, Operation.DESCRIBE),
    Operation.DESCRIBE_CONFIGS: RequiredPermissions(Operation.DESCRIBE, any, Operation.DESCRIBE),
    Operation.READ: RequiredPermissions(Operation.DESCRIBE, all, Operation.READ),
    Operation.WRITE: RequiredPermissions(Operation.READ, all, Operation.READ),
    # A promotion fences the retry topic.
    Operation.ALTER_CONFIGS: RequiredPermissions(Operation.DESCRIBE, all, Operation.ALTER_CONFIGS),
}
"""The required permissions for each operation on a retry topic."""


def decide_by_owner(
    owner: RetryOwner, operation: Operation, decide: Callable[[Operation, Resource, str], AccessDecision]
) -> AccessDecision:
    """The decision for a retry topic. `decide` evaluates the user's ACLs for one resource."""
    own = decide(operation, Resource.TOPIC, retry_topic(owner.group))
    no_rule_matched = not own.allowed and own.rule is None
    if no_rule_matched and operation in REQUIRED_PERMISSIONS and owner.topics:
        on_group, quantifier, on_topics = REQUIRED_PERMISSIONS[operation]
        decision = decide(on_group, Resource.GROUP, owner.group)
        if decision.allowed and quantifier(decide(on_topics, Resource.TOPIC, each).allowed for each in owner.topics):
            return decision
    return own
