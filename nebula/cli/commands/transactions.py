"""`nebula txn list|abort`: lists open transactions, and aborts one that blocks consumers."""

import time
from typing import TYPE_CHECKING

import click

from nebula.cli.advice import advise
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, printable, show
from nebula.client.core.administration.open_transactions import OpenTransaction, select_for_abort, typed_name

if TYPE_CHECKING:
    from nebula.client import NebulaClient

AT = "nebula.cli.commands.transactions:"
COMMANDS = {
    "list": (AT + "list_", "List open transactions and the partitions that they block."),
    "abort": (AT + "abort", "Abort an open transaction."),
}


@click.group(cls=LazyGroup, commands_at=COMMANDS)
def txn() -> None:
    """List and abort open transactions."""


def age(transaction: OpenTransaction) -> float:
    """The seconds for which a transaction has been open."""
    return max(0.0, time.time() - transaction.since_ms / 1000)


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> None:
    """List open transactions, oldest first, with the partitions in which they block read_committed consumers.

    A transaction in the state Hanging has no coordinator, and only `nebula txn abort` can end it.

    To save writes, a coordinator may log a topic's other partitions in advance. These are listed too.
    """
    with connect(brokers) as client:
        transactions = client.open_transactions()
        leaderless = _note_partitions_without_leader(client)
    rows = [
        {
            "transaction": typed_name(each),
            "state": each.state,
            "producer": each.producer_id,
            "open_s": round(age(each), 1) if each.since_ms >= 0 else None,
            "timeout_s": each.timeout_ms / 1000 if each.timeout_ms >= 0 else None,
            "holds_up": [str(tp) for tp, first in sorted(each.partitions.items()) if first >= 0],
        }
        for each in transactions
    ]
    show(rows, output, "no coordinator has an open transaction" if leaderless else "no open transactions")


def _note_partitions_without_leader(client: NebulaClient) -> int:
    """Say that only a partition's leader knows its hanging transactions. Return how many partitions have none."""
    topics = client.describe_topics(internal=True, offsets=False)
    count = sum(each.leader < 0 for topic in topics for each in topic.partitions)
    if count:
        click.echo(f"left out: hanging transactions in {format_count(count, 'partition')} without a leader", err=True)
    return count


@click.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Abort the transaction. Without --yes, only show what would be aborted.")
@brokers_option
def abort(name: str, yes: bool, brokers: BrokerList) -> None:
    """Abort the transaction NAME, as shown by `nebula txn list`.

    read_committed consumers never receive its records, and its producer is fenced.
    """
    with connect(brokers) as client:
        listed = client.open_transactions()
        if name not in map(typed_name, listed):
            _note_partitions_without_leader(client)
            raise click.UsageError(f"no transaction {name!r} is open; `nebula txn list` lists the open transactions")
        transactions = select_for_abort(listed, name)
        if yes:
            for each in transactions:
                client.abort_transaction(each)
    what = f"the {transactions[0].state} transaction {printable(name)}"
    advise(f"aborted {what}" if yes else f"would abort {what}; add --yes to do it", is_dry_run=not yes)
