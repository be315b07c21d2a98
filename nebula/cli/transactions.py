"""`nebula txn list|abort`: transactions that are open, and how to end one that holds readers up."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from nebula.cli.cluster import brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import output_option, show

if TYPE_CHECKING:
    from nebula.client.core.open_transactions import OpenTransaction

AT = "nebula.cli.transactions:"
COMMANDS = {
    "list": (AT + "list_", "List the open transactions, and where readers wait for them."),
    "abort": (AT + "abort", "Abort an open transaction."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def txn() -> None:
    """List open transactions, and abort those that hold readers up."""


def age(each: OpenTransaction) -> float:
    """For how many seconds it has been open."""
    return max(0.0, time.time() - each.since_ms / 1000)


def typed_name(each: OpenTransaction) -> str:
    """The name by which a user selects a transaction: its transactional ID or, if it hangs, its producer ID."""
    return each.name or str(each.producer_id)


@click.command("list")
@brokers_option
@output_option
def list_(brokers: Any, output: str) -> None:
    """List the open transactions, the oldest first. Readers of committed records wait in the partitions that it names.

    One that is Hanging has no coordinator any more: nobody ends it but `nebula txn abort`.
    """
    with connect(brokers) as client:
        found = client.open_transactions()
    rows = [
        {
            "transaction": typed_name(each), "state": each.state, "producer": each.producer_id, "open_s": round(age(each), 1),
            "timeout_s": each.timeout_ms / 1000 if each.timeout_ms >= 0 else None,
            "holds_up": [str(place) for place, first in sorted(each.partitions.items()) if first >= 0],
        }
        for each in found
    ]  # fmt: skip
    show(rows, output, "no transaction is open")


@click.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Really do it; without it, say what would be aborted.")
@brokers_option
def abort(name: str, yes: bool, brokers: Any) -> None:
    """Abort the transaction NAME, as `nebula txn list` has it. Its records are never read, and its producer has to begin anew."""
    with connect(brokers) as client:
        found = [each for each in client.open_transactions() if typed_name(each) == name]
        if not found:
            raise click.UsageError(f"no transaction {name!r} is open; `nebula txn list` has those that are")
        if yes:
            for each in found:
                client.abort_transaction(each)
    what = f"the {found[0].state} transaction {name}"
    click.echo(f"aborted {what}" if yes else f"would abort {what}; add --yes to do it", err=True)
