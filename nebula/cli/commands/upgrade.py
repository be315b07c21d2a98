"""`nebula upgrade`: finalizes the level that all nodes know, after which no node can go back to an older release."""

import click

from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.output import format_count
from nebula.operations.upgrade import finalize_upgrade


@click.command()
@click.option("--yes", is_flag=True, help="Finalize the upgrade. Without --yes, only show what would be done.")
@brokers_option
def upgrade(yes: bool, brokers: BrokerList) -> int:
    """Finalize a rolling upgrade once all nodes run the new release. This enables the release's new features.

    Until then, each node can be rolled back to its previous release. Afterwards, a rollback is not possible.
    """
    with connect(brokers) as client:
        levels = finalize_upgrade(client, dry_run=not yes)
    before, after = levels["finalized"], levels["newest"]
    if before == after:
        click.echo(f"nothing to do: all {format_count(len(levels['nodes']), 'node')} use level {after}", err=True)
        return 0
    change = f"the cluster from level {before} to {after}. No node can be rolled back to an older release"
    advise(
        f"finalized {change} now" if yes else f"would finalize {change} then; add --yes to do it", is_dry_run=not yes
    )
    return 0
