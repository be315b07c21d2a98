"""Lists a cluster's groups, and says whether the list is complete."""

from typing import TYPE_CHECKING

from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.nodes import ELECTION_S
from nebula.operations.reports import fetch_report

if TYPE_CHECKING:
    from nebula.client import GroupRow, NebulaClient


def list_groups(client: NebulaClient) -> tuple[list[GroupRow], str | None]:
    """Return the groups, and the reason why some may be missing; None if every coordinator has responded."""
    from nebula.backup.cluster_access import ClusterAccess, is_transient
    from nebula.client.core.administration.groups import GROUP_TOPICS

    try:
        if GROUP_TOPICS[0] in client.topics(internal=True):
            return ClusterAccess(client).all_groups(), None
        # The topic may be hidden from this user.
        # Then only the state of the nodes shows that a partition may have no quorum.
        client.leader(timeout=ELECTION_S)
        down = sum(not node.running for node in client.nodes())
        return client.groups(), f"{down} nodes are down" if down > 1 else None
    except ClientError as error:
        if not is_transient(error):
            raise
        return client.groups(), error.text or error.what


def idle_groups(client: NebulaClient, idle_ms: int, topic: str | None) -> list[str]:
    """The groups that have had neither a member nor a commit for so long. With `topic`, those with an offset in it.

    :raises OperationFailed: the brokers are not Nebula's.
    """
    if (names := fetch_report(client, report_paths.IDLE_GROUPS_PREFIX + str(idle_ms), timeout=None)) is None:
        raise OperationFailed("only Nebula knows for how long a group has been idle. Name the groups instead")
    return [name for name in names if topic is None or any(tp[0] == topic for tp in client.group_offsets(name))]
