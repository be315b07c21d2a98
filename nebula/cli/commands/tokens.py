"""`nebula token create|list|revoke`: invitations for new nodes of a secured cluster."""

import math
import sys

import click

from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, keep_private, output_option, show
from nebula.cli.terminal import TERMINAL
from nebula.operations.join_tokens import create_token, list_tokens, revoke_token

AT = "nebula.cli.commands.tokens:"
COMMANDS = {
    "create": (AT + "create", "Create a token with which one node can join within an hour."),
    "list": (AT + "list_", "List the valid tokens."),
    "revoke": (AT + "revoke", "Revoke a token before it expires."),
}
ALIASES = {"ls": "list", "add": "create", "new": "create", "rm": "revoke", "remove": "revoke", "delete": "revoke"}


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def token() -> None:
    """Manage the join tokens of a secured cluster. A new node uses a token to obtain the cluster secret."""


@click.command()
@click.option(
    "--nodes", default=1, show_default=True, type=click.IntRange(1, 1000), help="How many nodes may join with it."
)
@brokers_option
def create(nodes: int, brokers: BrokerList) -> None:
    """Print a join token; redirect it to a file. Until it is used, whoever has it can read and change all data."""
    with connect(brokers) as client:
        join_token, peers = create_token(client, TERMINAL, nodes)
    admits = format_count(nodes, "node")
    click.echo(f"The token admits {admits}. Copy it into a FILE on the new machine, and run within one hour:", err=True)
    click.echo(f"  twistd -n nebula --id NAME --host ADDRESS --peers {peers} --join FILE", err=True)
    keep_private(sys.stdout)
    click.echo(join_token)


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> None:
    """List the valid tokens. A full token is shown only when it is created."""
    with connect(brokers) as client:
        tokens = list_tokens(client, TERMINAL)
    rows = [
        {"token": each["id"], "minutes_left": math.ceil(each["left_s"] / 60), "nodes_left": each.get("nodes_left")}
        for each in tokens
    ]
    show(rows, output, "no tokens; create one with `nebula token create`")


@click.command()
@click.argument("number", metavar="TOKEN")
@brokers_option
def revoke(number: str, brokers: BrokerList) -> None:
    """Revoke TOKEN: the full token, or its eight-character id from `nebula token list`.
    Nodes that joined with it are not affected."""
    parts = number.split(".")
    token_id = parts[2] if len(parts) == 4 else number  # the ID is the third part of a full token
    with connect(brokers) as client:
        revoke_token(client, token_id, TERMINAL)
    click.echo(f"revoked {token_id}", err=True)
