"""Asks whether this user may do something, without doing it (KIP-430). So a dry run is refused like its action.

If a broker does not say, or the resource does not exist, these checks pass.
"""

from typing import TYPE_CHECKING, Literal

from nebula.client.core.connections import apis
from nebula.client.core.connections.cluster import Cluster
from nebula.client.core.membership.commits import NonMemberCoordinator
from nebula.wire.errors import GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED

if TYPE_CHECKING:
    from nebula.wire import bodies

CheckedOperation = Literal["READ", "WRITE", "DELETE"]
BITS: dict[CheckedOperation, int] = {"READ": 1 << 3, "WRITE": 1 << 4, "DELETE": 1 << 6}
UNKNOWN = -(1 << 31)


async def require_on_topic(cluster: Cluster, operation: CheckedOperation, topic: str, deadline: float) -> None:
    """:raises NotAuthorised: the user lacks this permission."""
    body: bodies.MetadataRequest = {
        "topics": [{"name": topic}],
        "allow_auto_topic_creation": False,
        "include_topic_authorized_operations": True,
    }
    what = f"topic {topic!r}"
    response = await cluster.retried(what, lambda: cluster.any_node(apis.METADATA, body, deadline), deadline)
    for row in response.body["topics"]:
        code = TOPIC_AUTHORIZATION_FAILED
        if row["error_code"] == code or _lacks(operation, row.get("topic_authorized_operations", UNKNOWN)):
            raise cluster.refusal(code, what, operation, "TOPIC", topic)


async def require_on_group(cluster: Cluster, operation: CheckedOperation, group: str, deadline: float) -> None:
    """:raises NotAuthorised: the user lacks this permission."""
    body: bodies.DescribeGroupsRequest = {"groups": [group], "include_authorized_operations": True}
    coordinator, what = NonMemberCoordinator(cluster, group), f"group {group!r}"
    response = await cluster.retried(
        what, lambda: coordinator.call("main", apis.DESCRIBE_GROUPS, body, cluster.timeout(deadline)), deadline
    )
    coordinator.close()
    if _lacks(operation, response["groups"][0].get("authorized_operations", UNKNOWN)):
        raise cluster.refusal(GROUP_AUTHORIZATION_FAILED, what, operation, "GROUP", group)


def _lacks(operation: CheckedOperation, authorized: int) -> bool:
    return authorized >= 0 and not authorized & BITS[operation]
