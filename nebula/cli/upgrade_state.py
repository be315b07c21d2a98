"""The levels of a cluster and of its nodes, which show how far a rolling upgrade is."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nebula.cli import report_paths
from nebula.cli.cluster import together
from nebula.cli.reports import fetch_report
from nebula.errors.client import ClientError
from nebula.levels import FIRST

if TYPE_CHECKING:
    from nebula.broker.control.cluster_level import LevelsReport
    from nebula.client import NebulaClient


def behind(levels: LevelsReport) -> tuple[list[str], list[str]]:
    """The nodes that run an older release than the newest in the cluster, and those that cannot be reached."""
    nodes = levels["nodes"]
    older = [name for name, level in nodes.items() if level is not None and level < levels["newest"]]
    return older, [name for name, level in nodes.items() if level is None]


def has_first_release(levels: LevelsReport | None) -> bool:
    """Whether a node runs the first release, which does not report its state to the others."""
    return levels is not None and FIRST in levels["nodes"].values()


def upgrade_levels(client: NebulaClient) -> LevelsReport | None:
    """Return the cluster's levels, with the highest level that any node knows as `newest`;
    None if no node's release has levels.

    :raises ClientError: all nodes have refused or have not responded.
    """
    from nebula.client.reports import UnknownReport

    errors: list[ClientError] = []
    answered: list[int | None] = []

    def ask(node: int | None) -> LevelsReport | None:
        try:
            report = fetch_report(client, report_paths.LEVELS, node)
        except UnknownReport:  # the first release
            report = None
        except ClientError as error:
            errors.append(error)
            return None
        answered.append(node)
        # A node that is not registered yet does not know the cluster's level.
        return report if report is not None and report.get("id") else None

    levels = ask(None) or next(filter(None, together(ask, [node.id for node in client.nodes()])), None)
    if not answered:
        raise min(errors, key=lambda error: error.retriable)
    if levels is None:
        return None
    return levels | {"newest": max([levels["newest"], *filter(None, levels["nodes"].values())])}
