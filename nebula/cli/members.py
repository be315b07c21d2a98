"""`nebula members` with its commands, and `nebula leader`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import click
from click.core import ParameterSource

from nebula.addresses import text_of
from nebula.cli import names, replica_moves
from nebula.cli.cluster import ELECTION_S, brokers_option, connect, place_of, together, why_silent
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import counted, output_option, show, show_one
from nebula.cli.running import UNHEALTHY
from nebula.cluster.placement import drained, spread_over_racks
from nebula.errors.client import ClientError
from nebula.worker_names import machine_of

AT = "nebula.cli.members:"
COMMANDS = {
    "list": (AT + "list_", "List the nodes."),
    "drain": (AT + "drain", "Move all replicas of a node to the others."),
    "spread": (AT + "spread", "Move replicas so that no rack or machine has two of a partition."),
    "remove": (AT + "remove", "Take a node off the cluster."),
}
ALIASES = {"ls": "list", "rm": "remove", "delete": "remove", "unregister": "remove", "empty": "drain"}


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES, invoke_without_command=True)
@brokers_option
@output_option
@click.pass_context
def members(context: click.Context, brokers: list[tuple[str, int]], output: str) -> int:
    """List the nodes of the cluster, and which can be reached from here. Exits with code 10 if no node leads the cluster."""
    if context.invoked_subcommand is None:
        return _list(brokers, output)
    if any(context.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in ("brokers", "output")):
        raise click.UsageError(f"-b and -o belong behind the word {context.invoked_subcommand!r}")
    return 0


@click.command("list")
@brokers_option
@output_option
def list_(brokers: list[tuple[str, int]], output: str) -> int:
    """List the nodes of the cluster, and which can be reached from here. Exits with code 10 if no node leads the cluster."""
    return _list(brokers, output)


def _list(brokers: list[tuple[str, int]], output: str) -> int:
    with connect(brokers) as client:
        nodes = client.nodes()
        names = {each.id: each.name for each in replica_moves.members(client)}
        try:
            controller = client.leader(timeout=ELECTION_S).id
        except ClientError:
            controller = -1
    silent = together(why_silent, [(node.host, node.port) for node in nodes])
    has_racks = any(node.rack for node in nodes)
    rows = [
        {
            "node": node.id, "name": names.get(node.id), "address": text_of((node.host, node.port)), "reachable": why is None,
            "controller": node.id == controller, **({"rack": node.rack} if has_racks else {}),
        }
        for node, why in zip(nodes, silent, strict=True)
    ]  # fmt: skip
    show(rows, output)
    if controller < 0:
        answer = sum(row["reachable"] is True for row in rows)
        click.echo(f"no node leads the cluster: {answer} of {counted(len(rows), 'node')} answer, most must", err=True)
    return UNHEALTHY if controller < 0 else 0


@click.command()
@click.argument("node", shell_complete=names.nodes)
@click.option("--fewer", is_flag=True, help="Where no other node is left, go on with one replica less.")
@brokers_option
def drain(node: str, fewer: bool, brokers: Any) -> int:
    """Move all replicas of NODE to the other nodes, and wait until they are there. Records can be published and read meanwhile.

    You may interrupt it, and type it again: the cluster goes on with the moves.
    """
    with connect(brokers) as client:
        known = replica_moves.members(client)
        which = replica_moves.member(known, node)
        others = [each.id for each in known if each.up and each != which]
        places = replica_moves.places(client)
        moves, stuck = drained(places, which.id, others, fewer, racks(client), machines(known))
        if stuck:
            more = f" and {len(stuck) - 3:,} more" if len(stuck) > 3 else ""
            raise click.ClickException(
                f"{counted(len(stuck), 'partition')} of {which.name} cannot move, for all other nodes that run have them already: "
                f"{', '.join(map(str, stuck[:3]))}{more}. Start another node first, or add --fewer"
            )
        replica_moves.start(client, moves)
        replica_moves.watch(
            lambda: sum(which.id in each.removing for each in client.moving().values()), f"draining {which.name}"
        )
    then = "stop it, then" if which.up else "now you may type"
    click.echo(f"{which.name} has no replicas; {then}: nebula members remove {which.name} --yes", err=True)
    return 0


def racks(client: Any) -> dict[int, str]:
    """Where nodes stand that have said so."""
    return {node.id: node.rack for node in client.nodes() if node.rack}


def machines(known: Iterable[replica_moves.NamedNode]) -> dict[int, str]:
    """On which machines nodes run. Only workers share one."""
    return {node.id: machine_of(node.name) for node in known}


@click.command()
@click.option("--yes", is_flag=True, help="Really do it; without it, say what would be done.")
@brokers_option
def spread(yes: bool, brokers: Any) -> int:
    """Move replicas so that no rack, and no machine with workers, has two of a partition while there are others. New topics are spread by
    themselves.

    Nodes name their racks by --rack. Records can be published and read meanwhile. You may interrupt it, and type it again.
    """
    with connect(brokers) as client:
        where, known = racks(client), replica_moves.members(client)
        on = machines(known)
        if not where and len({*on.values()}) == len(on):
            raise click.ClickException(
                "no node says in which rack it stands, and no machine has workers. Start the nodes with --rack, one after the other"
            )
        running = [each.id for each in known if each.up]
        moves = spread_over_racks(replica_moves.places(client), running, where, on)
        if moves and yes:
            replica_moves.start(client, moves)
            replica_moves.watch(lambda: len(client.moving().keys() & moves.keys()), "spreading")
    if not moves:
        click.echo("all partitions are spread as far as possible", err=True)
    else:
        count = counted(len(moves), "partition")
        click.echo(f"{count} {'spread' if yes else 'would be spread; add --yes to do it'}", err=True)
    return 0


@click.command()
@click.argument("node", shell_complete=names.nodes)
@click.option("--expel", is_flag=True, help="Lock it out first: the other nodes get a new secret.")
@click.option("--yes", is_flag=True, help="Really do it; without it, say what would be done.")
@brokers_option
def remove(node: str, expel: bool, yes: bool, brokers: Any) -> int:
    """Take NODE off the cluster for good. It must be stopped, and have no replicas: `nebula members drain` moves them.

    If somebody else may have got hold of NODE, add --expel. It is locked out within seconds, whatever it does, and cannot come back.
    """
    if expel:
        return _expel(node, yes, brokers)
    with connect(brokers) as client:
        which = replica_moves.member(replica_moves.members(client), node)
        left = [place for place, nodes in replica_moves.places(client).items() if which.id in nodes]
        if left:
            raise click.ClickException(
                f"{which.name} has replicas of {counted(len(left), 'partition')} still. First: nebula members drain {which.name}"
            )
        if which.up and not yes:
            raise click.ClickException(f"{which.name} runs. First stop it")
        if yes:
            client.remove_node(which.id)
    click.echo(f"removed {which.name}" if yes else f"would remove {which.name}; add --yes to do it", err=True)
    return 0


def _expel(node: str, yes: bool, brokers: Any) -> int:
    """Lock a node out, and say what is left to do."""
    from nebula.cli.secret import replace

    with connect(brokers) as client:
        which = replica_moves.member(replica_moves.members(client), node)
        left = sum(which.id in nodes for nodes in replica_moves.places(client).values())
    if not yes:
        click.echo(f"would expel {which.name}; add --yes to do it", err=True)
        return 0
    replace(brokers, which.id)
    click.echo(f"{which.name} is expelled: no other node speaks to it. Stop it if you can.", err=True)
    steps = [f"nebula members drain {which.name} (add --fewer if no other node can take its replicas)"] if left else []
    click.echo(f"To forget it: {', then '.join([*steps, f'nebula members remove {which.name} --yes'])}", err=True)
    return 0


@click.command()
@click.argument("topic", required=False, shell_complete=names.topics)
@click.argument("partition", required=False, type=click.IntRange(0, (1 << 31) - 1))
@brokers_option
@output_option
def leader(topic: str | None, partition: int | None, brokers: list[tuple[str, int]], output: str) -> None:
    """Show the node that leads the cluster or, if TOPIC is given, one PARTITION of it (default 0). `orders-2` works too."""
    with connect(brokers) as client:
        name, number = place_of(client, topic, partition) if topic else (None, 0)
        node = client.leader(name, number or 0, timeout=ELECTION_S)
    show_one({"node": node.id, "address": text_of((node.host, node.port))}, output)
