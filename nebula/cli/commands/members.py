"""`nebula members` with its commands, and `nebula leader`."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from nebula.addresses import text_of
from nebula.cli import names, replica_moves, report_paths
from nebula.cli.cluster import ELECTION_S, BrokerList, brokers_option, connect, parse_partition, together, why_silent
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, show, show_one, slowly
from nebula.cli.replica_moves import NamedNode, WantedReplicas, machines, racks
from nebula.cli.reports import fetch_report, leaving_out
from nebula.cli.running import UNHEALTHY
from nebula.cli.upgrade_state import upgrade_levels
from nebula.cluster.config_units import plain_number
from nebula.cluster.configs import BadConfig
from nebula.cluster.placement import plan_drain, spread_over_racks
from nebula.errors.client import ClientError, NotAuthorised
from nebula.errors.words import join_names
from nebula.levels import DRAIN_ORDER

if TYPE_CHECKING:
    from nebula.client import NebulaClient
    from nebula.model import TopicPartition

AT = "nebula.cli.commands.members:"
COMMANDS = {
    "list": (AT + "list_", "List the nodes."),
    "balance": (AT + "balance", "Balance replicas and leaders across all nodes."),
    "drain": (AT + "drain", "Move all replicas off a node, and keep it empty."),
    "undrain": (AT + "undrain", "Return a drained node to service."),
    "spread": (AT + "spread", "Spread each partition's replicas across racks and machines."),
    "remove": (AT + "remove", "Remove a node from the cluster."),
}
ALIASES = {
    "ls": "list",
    "rm": "remove",
    "delete": "remove",
    "unregister": "remove",
    "empty": "drain",
    "rebalance": "balance",
}


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES, invoke_without_command=True)
@brokers_option
@output_option
@click.pass_context
def members(context: click.Context, brokers: BrokerList, output: str) -> int:
    """List the cluster's nodes, and whether each is reachable from here.
    Exits with status 10 if there is no controller."""
    if context.invoked_subcommand is None:
        return _list(brokers, output)
    if any(context.get_parameter_source(name) is ParameterSource.COMMANDLINE for name in ("brokers", "output")):
        raise click.UsageError(f"-b and -o must come after {context.invoked_subcommand!r}")
    return 0


@click.command("list")
@brokers_option
@output_option
def list_(brokers: BrokerList, output: str) -> int:
    """List the cluster's nodes, and whether each is reachable from here.
    Exits with status 10 if there is no controller."""
    return _list(brokers, output)


def _list(brokers: BrokerList, output: str) -> int:
    with connect(brokers) as client:
        nodes = client.nodes()
        known = replica_moves.members(client)
        names = {each.id: each.name for each in known}
        emptied = {each.id for each in known if each.drained}
        try:
            controller = client.leader(timeout=ELECTION_S).id
        except ClientError:
            controller = -1
    silent = together(why_silent, [(node.host, node.port) for node in nodes])
    has_racks = any(node.rack for node in nodes)
    rows = [
        {
            "node": node.id,
            "name": names.get(node.id),
            "address": text_of((node.host, node.port)),
            "reachable": why is None,
            "controller": node.id == controller,
            **({"rack": node.rack} if has_racks else {}),
            **({"drained": node.id in emptied} if emptied else {}),
        }
        for node, why in zip(nodes, silent, strict=True)
    ]
    show(rows, output)
    if controller < 0:
        answer = sum(row["reachable"] is True for row in rows)
        click.echo(
            "the cluster has no controller: "
            f"{answer} of {format_count(len(rows), 'node')} respond, and a majority is required",
            err=True,
        )
    return UNHEALTHY if controller < 0 else 0


@click.command()
@click.argument("node", shell_complete=names.nodes)
@click.option(
    "--fewer", is_flag=True, help="Lower the replication factor of partitions for which no other node is left."
)
@brokers_option
def drain(node: str, fewer: bool, brokers: BrokerList) -> int:
    """Move all replicas of NODE, and its vote for the controller, to the other nodes.
    Producers and consumers keep working.

    NODE gets no new replicas until it is removed, or returned to service with `nebula members undrain`.
    You may interrupt the command and rerun it.
    """
    with connect(brokers) as client:
        known = replica_moves.members(client)
        which = replica_moves.member(known, node)
        _moves_off(client, known, which, fewer)  # refuse before anything changes
        marked = _mark_drained(client, known, which)
        moves = _moves_off(client, known, which, fewer)  # topics may have been created before the mark
        alone = [str(tp) for tp, goal in moves.items() if len(goal) == 1]
        if alone and not which.up:
            text = (
                f"{which.name} is down, and partitions such as {alone[0]} cannot move without it. "
                f"See `nebula explain {alone[0]}`"
            )
            click.echo(text, err=True)
        replica_moves.start(client, moves)
        replica_moves.watch(
            lambda: sum(which.id in each.removing for each in client.moving().values()), f"draining {which.name}"
        )
        replica_moves.verify_drained(client, which.id)
        if marked and which.up:
            _wait_for_vote_to_move(client, which)
        elif not marked and len(_controller_voters(client)) == 2 and which.id in _controller_voters(client):
            raise click.ClickException(
                f"{which.name} has no replicas, but is one of the controller's two voters, and stopping it would stop "
                "the cluster."
                " Rerun this command as an administrator after `nebula upgrade`"
            )
    then = "stop it, then" if which.up else "to remove it, run"
    click.echo(f"{which.name} has no replicas; {then}: nebula members remove {which.name} --yes", err=True)
    return 0


def _moves_off(client: NebulaClient, known: list[NamedNode], which: NamedNode, fewer: bool) -> WantedReplicas:
    """Plan the moves that empty a node. :raises click.ClickException: some partitions have nowhere to go."""
    others = [each.id for each in known if each.up and not each.drained and each != which]
    moves, stuck = plan_drain(
        replica_moves.current_replicas(client), which.id, others, fewer, racks(client), machines(known)
    )
    if stuck:
        more = f" and {len(stuck) - 3:,} more" if len(stuck) > 3 else ""
        raise click.ClickException(
            f"{format_count(len(stuck), 'partition')} of {which.name} cannot move, because every other running node is "
            "drained or already has "
            f"a replica: {', '.join(map(str, stuck[:3]))}{more}. Start another node first. "
            "Or add --fewer, which leaves them with one replica less"
        )
    return moves


def _mark_drained(client: NebulaClient, known: list[NamedNode], which: NamedNode) -> bool:
    """Keep new replicas off the node.
    Return False if the cluster cannot do that, or this user may only reassign partitions."""
    with suppress(NotAuthorised):
        if (upgrade_levels(client) or {"finalized": 0})["finalized"] >= DRAIN_ORDER:
            replica_moves.order(client, known, "drain", which.name)
            return True
    click.echo(
        f"{which.name} cannot be marked as drained, so it may get replicas again: "
        "remove it before you drain another node",
        err=True,
    )
    return False


def _controller_voters(client: NebulaClient) -> list[int]:
    """The ids of the controller's voters; empty if its leader does not respond."""
    return next((quorum.voters for quorum in client.quorums([("__cluster_metadata", 0)]).values()), [])


def _wait_for_vote_to_move(client: NebulaClient, which: NamedNode) -> None:
    with slowly(
        f"{which.name} is still a controller voter. Its vote moves once all other voters are running; waiting ..."
    ):
        while True:
            with suppress(ClientError):
                if which.id not in (_controller_voters(client) or [which.id]):
                    return
            time.sleep(replica_moves.PAUSE_S)


@click.command()
@click.argument("node", shell_complete=names.nodes)
@brokers_option
def undrain(node: str, brokers: BrokerList) -> None:
    """Return the drained NODE to service, so that it gets replicas of new topics.
    `nebula members balance` moves existing ones to it."""
    with connect(brokers) as client:
        known = replica_moves.members(client, is_required=True)
        which = replica_moves.member(known, node)
        if which.drained:
            replica_moves.order(client, known, "undrain", which.name)
    state = "accepts replicas again" if which.drained else "is not drained"
    click.echo(f"{which.name} {state}. To give it its share of the partitions: nebula members balance --yes", err=True)


def _rate(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int | None:
    try:
        rate = None if text is None else int(plain_number("throttle.bytes", text))
    except BadConfig:
        rate = 0
    if rate is not None and rate <= 0:
        raise click.BadParameter(f"{text!r} is not a number of bytes per second, such as 50m")
    return rate


@click.command()
@click.option(
    "-r",
    "--replicas",
    "--replication-factor",
    "replicas",
    type=click.IntRange(1, 1000),
    default=1,
    help="Also give every partition at least this many replicas. None loses a replica.",
)
@click.option(
    "--throttle",
    metavar="BYTES",
    callback=_rate,
    help="Limit the average copy rate to this many bytes per second, such as 50m.",
)
@click.option(
    "--max-moves",
    type=click.IntRange(1, 1000),
    default=8,
    show_default=True,
    help="Maximum number of partitions that move at a time.",
)
@click.option("--yes", is_flag=True, help="Move the replicas. Without --yes, only show the plan.")
@brokers_option
@output_option
def balance(replicas: int, throttle: int | None, max_moves: int, yes: bool, brokers: BrokerList, output: str) -> None:
    """Balance replicas and leaders across all nodes that are not drained, for example after adding a node.

    After growing a cluster to three nodes, add --replicas 3. Producers and consumers keep working.
    If you interrupt the command, the moves in progress finish; rerun it to continue.
    """
    with connect(brokers) as client:
        known = replica_moves.members(client)
        down = [each.name for each in known if not each.up and not each.drained]
        if down:
            raise click.ClickException(
                f"cannot balance while nodes are down: {join_names(down)}. Start them, or drain them"
            )
        if replicas > (active := sum(not each.drained for each in known)):
            raise click.ClickException(
                f"a replication factor of {replicas} needs {replicas} nodes, but the cluster has "
                f"{format_count(active, 'node')} in service. Start more nodes first"
            )
        now = replica_moves.current_replicas(client)
        moves = replica_moves.balancing(client, known, now, replicas)
        copied = _bytes_to_copy(client, now, moves)
        show(_balance_rows(known, now, now | moves), output)
        plan = f"move {format_count(len(copied), 'partition')} ({_size(copied.values())})"
        plan += (
            f" and change the preferred leader of {len(moves) - len(copied):,} more" if len(moves) > len(copied) else ""
        )
        if raised := {tp.topic for tp, goal in moves.items() if len(goal) > len(now[tp])}:
            plan += f", which raises the replication factor of {format_count(len(raised), 'topic')} to {replicas}"
        if moves:
            click.echo(f"will {plan}" if yes else f"would {plan}; add --yes to do it", err=True)
        if yes:
            replica_moves.run_paced(
                client,
                moves,
                {tp: size or 0 for tp, size in copied.items()},
                replica_moves.Pacer(max_moves, throttle),
            )
            replica_moves.verify_moved(client, moves)
    if yes or not moves:
        click.echo("the cluster is balanced" + ("; the leaders will change within seconds" if moves else ""), err=True)


def _bytes_to_copy(
    client: NebulaClient, now: WantedReplicas, moves: WantedReplicas
) -> dict[TopicPartition, int | None]:
    """Estimate what each move copies; None if its size is unknown. Moves that only reorder replicas are left out."""
    added = {tp: len(set(goal) - set(now[tp])) for tp, goal in moves.items()}
    topics = sorted({tp.topic for tp in moves if added[tp]})
    sizes = {}
    with leaving_out("the sizes of the partitions"):
        reports = together(lambda topic: fetch_report(client, report_paths.TOPIC + topic, timeout=None), topics)
        for topic, report in zip(topics, reports, strict=True):
            sizes.update({(topic, row["partition"]): row["bytes"] for row in (report["partitions"] if report else ())})
    return {tp: None if (size := sizes.get(tp)) is None else count * size for tp, count in added.items() if count}


def _size(sizes: Collection[int | None]) -> str:
    known = [size for size in sizes if size is not None]
    total = f"{sum(known) / (1 << 20):,.1f} MiB"
    if len(known) == len(sizes):
        return total
    return f"{total}, and {len(sizes) - len(known):,} of unknown size" if known else "size unknown"


def _balance_rows(known: list[NamedNode], before: WantedReplicas, after: WantedReplicas) -> list[dict[str, Any]]:
    columns = {
        "replicas": Counter(node for nodes in before.values() for node in nodes),
        "replicas_after": Counter(node for nodes in after.values() for node in nodes),
        "leaders": Counter(nodes[0] for nodes in before.values()),
        "leaders_after": Counter(nodes[0] for nodes in after.values()),
    }
    return [{"node": node.name} | {name: counts[node.id] for name, counts in columns.items()} for node in known]


@click.command()
@click.option("--yes", is_flag=True, help="Move the replicas. Without --yes, only show the plan.")
@brokers_option
def spread(yes: bool, brokers: BrokerList) -> int:
    """Spread each partition's replicas across racks, and across machines that run worker nodes.
    New topics are spread automatically.

    Set a node's rack with --rack. Producers and consumers keep working. You may interrupt the command and rerun it.
    """
    with connect(brokers) as client:
        where, known = racks(client), replica_moves.members(client)
        on = machines(known)
        if not where and len({*on.values()}) == len(on):
            raise click.ClickException(
                "no node has a rack, and no machine runs worker nodes. Restart the nodes with --rack, one at a time"
            )
        running = [each.id for each in known if each.up and not each.drained]
        moves = spread_over_racks(replica_moves.current_replicas(client), running, where, on)
        if moves and yes:
            replica_moves.start(client, moves)
            replica_moves.watch(lambda: len(client.moving().keys() & moves.keys()), "spreading")
            replica_moves.verify_moved(client, moves)
    if down := [each.name for each in known if not each.up and not each.drained]:
        click.echo(
            f"nodes that are down get no replicas: {join_names(down)}. Start them, and rerun the command", err=True
        )
    if not moves:
        click.echo(f"all partitions are spread as far as possible{' without them' if down else ''}", err=True)
    else:
        count = format_count(len(moves), "partition")
        click.echo(f"{count} {'spread' if yes else 'would be spread; add --yes to do it'}", err=True)
    return 0


@click.command()
@click.argument("node", shell_complete=names.nodes)
@click.option("--expel", is_flag=True, help="Lock the node out first, by giving the other nodes a new secret.")
@click.option(
    "--yes", is_flag=True, help="Remove the node or, with --expel, rotate the secret. Without --yes, only check."
)
@brokers_option
def remove(node: str, expel: bool, yes: bool, brokers: BrokerList) -> int:
    """Remove NODE from the cluster permanently.
    It must be stopped and have no replicas; `nebula members drain` moves them.

    If NODE may be compromised, add --expel. The node is then locked out within seconds, and cannot rejoin.
    """
    if expel:
        return _expel(node, yes, brokers)
    with connect(brokers) as client:
        which = replica_moves.member(replica_moves.members(client), node)
        left = [tp for tp, nodes in replica_moves.current_replicas(client).items() if which.id in nodes]
        if left:
            raise click.ClickException(
                f"{which.name} still has replicas of {format_count(len(left), 'partition')}. First run: "
                f"nebula members drain {which.name}"
            )
        if which.up and not yes:
            raise click.ClickException(f"{which.name} is still running. Stop it first")
        if yes:
            client.remove_node(which.id)
    click.echo(f"removed {which.name}" if yes else f"would remove {which.name}; add --yes to do it", err=True)
    return 0


def _expel(node: str, yes: bool, brokers: BrokerList) -> int:
    """Lock a node out, and say what is left to do."""
    from nebula.cli.commands.secret import replace

    with connect(brokers) as client:
        which = replica_moves.member(replica_moves.members(client), node)
        left = sum(which.id in nodes for nodes in replica_moves.current_replicas(client).values())
    if not yes:
        click.echo(f"would expel {which.name}; add --yes to do it", err=True)
        return 0
    replace(brokers, which.id)
    click.echo(f"{which.name} is expelled: the other nodes reject its connections. Stop it if you can.", err=True)
    steps = [f"nebula members drain {which.name} (add --fewer if no other node can take its replicas)"] if left else []
    click.echo(f"To remove it: {', then '.join([*steps, f'nebula members remove {which.name} --yes'])}", err=True)
    return 0


@click.command()
@click.argument("topic", required=False, shell_complete=names.topics)
@click.argument("partition", required=False, type=click.IntRange(0, (1 << 31) - 1))
@brokers_option
@output_option
def leader(topic: str | None, partition: int | None, brokers: BrokerList, output: str) -> None:
    """Show the controller or, if TOPIC is given, the leader of one PARTITION (default: 0).
    `orders-2` is the same as `orders 2`."""
    with connect(brokers) as client:
        name, number = parse_partition(client, topic, partition) if topic else (None, 0)
        node = client.leader(name, number or 0, timeout=ELECTION_S)
    show_one({"node": node.id, "address": text_of((node.host, node.port))}, output)
