"""Reads the levels of a cluster and of its nodes, and finalizes a rolling upgrade."""

from typing import TYPE_CHECKING

from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.operations import report_paths
from nebula.operations.errors import OperationFailed
from nebula.operations.reports import fetch_report

if TYPE_CHECKING:
    from nebula.broker.control.cluster_level import LevelsReport
    from nebula.client import NebulaClient


def finalize_upgrade(client: NebulaClient, *, dry_run: bool = False) -> LevelsReport:
    """Raise the cluster's level to the newest one, unless it has that already. Return the levels before the change.

    :raises OperationFailed: a node runs an older release, or cannot be reached.
    """
    levels = upgrade_levels(client)
    if levels is None:
        raise OperationFailed("this cluster is not Nebula, or none of its nodes has joined it yet")
    older, unreachable = older_and_unreachable(levels)
    if len(older) == 1:
        raise OperationFailed(f"{older[0]} still runs an older release. Upgrade it first")
    if older:
        raise OperationFailed(f"{', '.join(older)} still run an older release. Upgrade them first, one at a time")
    if unreachable:
        them = "it" if len(unreachable) == 1 else "them"
        raise OperationFailed(
            f"{', '.join(unreachable)} cannot be reached. Start {them}, or remove {them} with `nebula members remove`"
        )
    if levels["finalized"] != levels["newest"] and not dry_run:
        client.order(levels["id"], "finalize", str(levels["newest"]))
    return levels


def older_and_unreachable(levels: LevelsReport) -> tuple[list[str], list[str]]:
    """The nodes that run an older release than the newest in the cluster, and those that cannot be reached."""
    nodes = levels["nodes"]
    older = [name for name, level in nodes.items() if level is not None and level < levels["newest"]]
    return older, [name for name, level in nodes.items() if level is None]


def upgrade_levels(client: NebulaClient) -> LevelsReport | None:
    """Return the cluster's levels, with the highest level that any node knows as `newest`;
    None if the brokers are not Nebula's.

    :raises ClientError: all nodes have refused or have not responded.
    """
    errors: list[ClientError] = []
    responders: list[int | None] = []

    def fetch_levels(node: int | None) -> LevelsReport | None:
        try:
            report = fetch_report(client, report_paths.LEVELS, node)
        except ClientError as error:
            errors.append(error)
            return None
        responders.append(node)
        # A node that is not registered yet does not know the cluster's level.
        return report if report is not None and report.get("id") else None

    levels = fetch_levels(None) or next(
        filter(None, map_concurrently(fetch_levels, [node.id for node in client.nodes()])), None
    )
    if not responders:
        raise min(errors, key=lambda error: error.retriable)
    if levels is None:
        return None
    return levels | {"newest": max([levels["newest"], *filter(None, levels["nodes"].values())])}
