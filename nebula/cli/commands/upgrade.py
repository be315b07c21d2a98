"""`nebula upgrade`: finalizes the level that all nodes know, after which no node can go back to an older release."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.output import format_count
from nebula.cli.upgrade_state import behind, upgrade_levels

if TYPE_CHECKING:
    pass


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
