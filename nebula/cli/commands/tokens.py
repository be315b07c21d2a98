"""`nebula token create|list|revoke`: invitations for new nodes of a secured cluster."""

from __future__ import annotations

import math
import sys

import click

from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import keep_private, output_option, show
from nebula.cli.terminal import TERMINAL
from nebula.operations.join_tokens import create_token, list_tokens, revoke_token

AT = "nebula.cli.commands.tokens:"
COMMANDS = {
    "create": (AT + "create", "Create a join token that is valid for one hour."),
    "list": (AT + "list_", "List the valid tokens."),
    "revoke": (AT + "revoke", "Revoke a token before it expires."),
}
ALIASES = {"ls": "list", "add": "create", "new": "create", "rm": "revoke", "remove": "revoke", "delete": "revoke"}


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def token() -> None:
    """Manage the join tokens of a secured cluster. A new node uses a token to obtain the cluster secret."""


@click.command()
@brokers_option
def create(brokers: BrokerList) -> None:
    """Create a join token. Keep it confidential: anyone who has it can add a node, and so read and change all data."""
    with connect(brokers) as client:
        join_token, peers = create_token(client, TERMINAL)
    click.echo("Within one hour, run this on the new machine:", err=True)
    click.echo(f"  twistd -n nebula --id NAME --host ADDRESS --peers {peers} --join TOKEN", err=True)
    keep_private(sys.stdout)
    click.echo(join_token)


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> None:
    """List the valid tokens. A full token is shown only when it is created."""
    with connect(brokers) as client:
        seconds_left = list_tokens(client, TERMINAL)
    rows = [{"token": token_id, "minutes_left": math.ceil(seconds / 60)} for token_id, seconds in seconds_left.items()]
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
