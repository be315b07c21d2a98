"""`nebula token create|list|revoke`: invitations for new nodes of a secured cluster."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import click

from nebula.addresses import text_of
from nebula.cli.cluster import brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import keep_private, output_option, show
from nebula.errors.client import ClientError

AT = "nebula.cli.tokens:"
COMMANDS = {
    "create": (AT + "create", "Make a token, with which new nodes join within the hour."),
    "list": (AT + "list_", "List the tokens that are valid."),
    "revoke": (AT + "revoke", "Make a token invalid before its time."),
}
ALIASES = {"ls": "list", "add": "create", "new": "create", "rm": "revoke", "remove": "revoke", "delete": "revoke"}


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def token() -> None:
    """Let new nodes join a secured cluster. With a token a node gets the cluster's secret by itself."""


def security_reports(client: Any) -> Iterator[tuple[Any, dict[str, Any]]]:
    """The nodes that answer, and what each says of its security."""
    for node in client.nodes():
        try:
            said = client.report("security", node=node.id)
        except ClientError:
            said = None
        if said and "tokens" in said:
            yield node, said


@click.command()
@brokers_option
def create(brokers: Any) -> None:
    """Make a token. Whoever has it can run a node, and so read and change everything: show it to nobody else."""
    from nebula.broker.trust.token import JoinToken

    with connect(brokers) as client:
        nodes = list(security_reports(client))
        authorities = {said["authority"] for _node, said in nodes}
        if len(authorities) != 1 or None in authorities:
            raise click.ClickException(
                "the cluster is open, so new nodes need no token"
                if authorities == {None}
                else "the nodes have different secrets just now: see nebula doctor"
            )
        made, failed = JoinToken.make(authorities.pop()), []
        for node, _said in nodes:
            try:
                client.order(node.id, f"invite/{made.id}", made.digest)
            except ClientError as error:
                failed.append(error)
        if len(failed) == len(nodes):
            raise failed[0]
        names = {row["id"]: row["node"] for row in client.report("cluster")["nodes"]}
    peers = ",".join(f"{names.get(node.id, node.id)}:{text_of((node.host, said['port']))}" for node, said in nodes)
    click.echo("On a new machine, within the hour:", err=True)
    click.echo(f"  twistd -n nebula --id NAME --host ADDRESS --peers {peers} --join TOKEN", err=True)
    keep_private(sys.stdout)
    click.echo(made)


@click.command("list")
@brokers_option
@output_option
def list_(brokers: Any, output: str) -> None:
    """List the tokens that are valid. The tokens themselves are shown only when they are made."""
    with connect(brokers) as client:
        found = {row["id"]: row["left_s"] for _node, said in security_reports(client) for row in said["tokens"]}
    rows = [{"token": number, "minutes_left": -(-left // 60)} for number, left in found.items()]
    show(rows, output, "no tokens; `nebula token create` makes one")


@click.command()
@click.argument("number", metavar="TOKEN")
@brokers_option
def revoke(number: str, brokers: Any) -> None:
    """Make TOKEN invalid: the whole token, or its eight letters in `nebula token list`. Nodes that have joined with it stay."""
    number = number.split(".")[2] if number.count(".") == 3 else number
    with connect(brokers) as client:
        knowing = [node for node, said in security_reports(client) if number in {row["id"] for row in said["tokens"]}]
        for node in knowing:
            client.order(node.id, f"revoke/{number}")
    if not knowing:
        raise click.ClickException(f"there is no token {number!r}; `nebula token list` shows those that there are")
    click.echo(f"revoked {number}", err=True)
