"""`nebula upgrade`: finalizes the level that all nodes know, after which no node can go back to an older release."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from nebula.cli import report_paths
from nebula.cli.cluster import BrokerList, brokers_option, connect, together
from nebula.cli.output import format_count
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


@click.command()
@click.option("--yes", is_flag=True, help="Finalize the upgrade. Without --yes, only show what would be done.")
@brokers_option
def upgrade(yes: bool, brokers: BrokerList) -> int:
    """Finalize a rolling upgrade once all nodes run the new release. This enables the release's new features.

    Until then, each node can be rolled back to its previous release. Afterwards, a rollback is not possible.
    """
    with connect(brokers) as client:
        levels = upgrade_levels(client)
        if levels is None:
            raise click.ClickException(
                "no node runs a release that can be finalized. Upgrade the nodes first, one at a time"
            )
        older, away = behind(levels)
        if older:
            raise click.ClickException(
                f"{older[0]} still runs an older release. Upgrade it first"
                if len(older) == 1
                else f"{', '.join(older)} still run an older release. Upgrade them first, one at a time"
            )
        if away:
            them = "it" if len(away) == 1 else "them"
            raise click.ClickException(
                f"{', '.join(away)} cannot be reached. Start {them}, or remove {them} with `nebula members remove`"
            )
        before, after = levels["finalized"], levels["newest"]
        if before == after:
            click.echo(f"nothing to do: all {format_count(len(levels['nodes']), 'node')} use level {after}", err=True)
            return 0
        if yes:
            client.order(levels["id"], "finalize", str(after))
    question = f"the cluster from level {before} to {after}. No node can be rolled back to an older release"
    click.echo(f"finalized {question} now" if yes else f"would finalize {question} then; add --yes to do it", err=True)
    return 0
