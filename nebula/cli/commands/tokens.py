"""`nebula token create|list|revoke`: invitations for new nodes of a secured cluster."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from nebula.addresses import text_of
from nebula.cli import report_paths
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import keep_private, output_option, show
from nebula.cli.replica_moves import members
from nebula.cli.reports import note_left_out, reports_by_node
from nebula.errors.client import ClientError

if TYPE_CHECKING:
    from nebula.broker.cluster_secret.report_types import SecurityReport
    from nebula.client import NebulaClient, Node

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


def security_reports(client: NebulaClient) -> Iterator[tuple[Node, SecurityReport]]:
    """Each responding node, with its security report."""
    nodes = {node.id: node for node in client.nodes()}
    reports = reports_by_node(client, report_paths.SECURITY, list(nodes), "the tokens", timeout=None)
    if not reports:
        raise click.ClickException("these brokers are not Nebula, and have no join tokens")
    return ((nodes[number], report) for number, report in reports.items())


@click.command()
@brokers_option
def create(brokers: BrokerList) -> None:
    """Create a join token. Keep it confidential: anyone who has it can add a node, and so read and change all data."""
    from nebula.broker.trust.token import JoinToken

    with connect(brokers) as client:
        nodes = list(security_reports(client))
        authorities = {report["authority"] for _node, report in nodes}
        if len(authorities) != 1 or (authority := next(iter(authorities))) is None:
            raise click.ClickException(
                "the cluster is not secured, so new nodes need no token"
                if authorities == {None}
                else "the nodes currently have different secrets. Run `nebula doctor`"
            )
        made, failed = JoinToken.make(authority), []
        for node, _said in nodes:
            try:
                client.order(node.id, f"invite/{made.id}", made.digest)
            except ClientError as error:
                failed.append(error)
                note_left_out(f"node {node.id}, which will not accept the token", error)
        if len(failed) == len(nodes):
            raise failed[0]
        names = {each.id: each.name for each in members(client)}
    peers = ",".join(f"{names.get(node.id, node.id)}:{text_of((node.host, report['port']))}" for node, report in nodes)
    click.echo("Within one hour, run this on the new machine:", err=True)
    click.echo(f"  twistd -n nebula --id NAME --host ADDRESS --peers {peers} --join TOKEN", err=True)
    keep_private(sys.stdout)
    click.echo(made)


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> None:
    """List the valid tokens. A full token is shown only when it is created."""
    with connect(brokers) as client:
        found = {row["id"]: row["left_s"] for _node, report in security_reports(client) for row in report["tokens"]}
    rows = [{"token": number, "minutes_left": -(-left // 60)} for number, left in found.items()]
    show(rows, output, "no tokens; create one with `nebula token create`")


@click.command()
@click.argument("number", metavar="TOKEN")
@brokers_option
def revoke(number: str, brokers: BrokerList) -> None:
    """Revoke TOKEN: the full token, or its eight-character id from `nebula token list`.
    Nodes that joined with it are not affected."""
    number = number.split(".")[2] if number.count(".") == 3 else number
    with connect(brokers) as client:
        knowing = [
            node for node, report in security_reports(client) if number in {row["id"] for row in report["tokens"]}
        ]
        for node in knowing:
            client.order(node.id, f"revoke/{number}")
    if not knowing:
        raise click.ClickException(f"there is no token {number!r}; `nebula token list` lists the valid tokens")
    click.echo(f"revoked {number}", err=True)
