"""`nebula members` with its commands, and `nebula leader`."""

from collections import Counter
from collections.abc import Collection
from typing import Any

import click
from click.core import ParameterSource

from nebula.addresses import text_of
from nebula.broker.admin.node_plans import count_replicas
from nebula.cli import names
from nebula.cli.advice import advise
from nebula.cli.arguments import parse_node
from nebula.cli.cluster import BrokerList, brokers_option, connect, parse_partition, unreachable_reason
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, show, show_one
from nebula.cli.running import UNHEALTHY
from nebula.cli.terminal import TERMINAL
from nebula.cluster.config_units import plain_number
from nebula.cluster.configs import BadConfig
from nebula.concurrency import map_concurrently
from nebula.errors.client import ClientError
from nebula.errors.words import join_names
from nebula.operations.balancing import BalancePlan, prepare_balance, run_balance, spread_replicas
from nebula.operations.draining import drain_node, remove_node, undrain_node
from nebula.operations.nodes import ELECTION_S, list_nodes
from nebula.operations.reassignment import Pacer, current_replicas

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
        named_nodes = list_nodes(client, TERMINAL)
        names = {each.id: each.name for each in named_nodes}
        drained = {each.id for each in named_nodes if each.drained}
        try:
            controller = client.leader(timeout=ELECTION_S).id
        except ClientError:
            controller = -1
    errors = map_concurrently(unreachable_reason, [(node.host, node.port) for node in nodes])
    has_racks = any(node.rack for node in nodes)
    rows = [
        {
            "node": node.id,
            "name": names.get(node.id),
            "address": text_of((node.host, node.port)),
            "reachable": error is None,
            "controller": node.id == controller,
            **({"rack": node.rack} if has_racks else {}),
            **({"drained": node.id in drained} if drained else {}),
        }
        for node, error in zip(nodes, errors, strict=True)
    ]
    show(rows, output)
    if controller < 0:
        responding = sum(row["reachable"] is True for row in rows)
        click.echo(
            "the cluster has no controller: "
            f"{responding} of {format_count(len(rows), 'node')} respond, and a majority is required",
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
        nodes = list_nodes(client, TERMINAL)
        chosen = parse_node(node, nodes)
        drain_node(client, nodes, chosen, TERMINAL, allow_fewer=fewer)
    next_step = "stop it, then" if chosen.up else "to remove it, run"
    advise(f"{chosen.name} has no replicas; {next_step}: nebula members remove {chosen.name}")
    return 0


@click.command()
@click.argument("node", shell_complete=names.nodes)
@brokers_option
def undrain(node: str, brokers: BrokerList) -> None:
    """Return the drained NODE to service, so that it gets replicas of new topics.
    `nebula members balance` moves existing ones to it."""
    with connect(brokers) as client:
        nodes = list_nodes(client, TERMINAL, is_required=True)
        chosen = parse_node(node, nodes)
        undrain_node(client, nodes, chosen)
    state = "accepts replicas again" if chosen.drained else "is not drained"
    advise(f"{chosen.name} {state}. To give it its share of the partitions: nebula members balance --yes")


def _parse_rate(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int | None:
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
    callback=_parse_rate,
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
        plan = prepare_balance(client, replicas, TERMINAL)
        show(_balance_rows(plan), output)
        if plan.moves:
            summary = _summarize(plan, replicas)
            advise(f"will {summary}" if yes else f"would {summary}; add --yes to do it", is_dry_run=not yes)
        if yes:
            run_balance(client, plan, Pacer(max_moves, throttle), TERMINAL)
    if not plan.moves:
        click.echo("the cluster is balanced", err=True)
    elif yes:
        click.echo("the cluster is balanced; the leaders will change within seconds", err=True)


def _summarize(plan: BalancePlan, replicas: int) -> str:
    text = f"move {format_count(len(plan.bytes_to_copy), 'partition')} ({_format_size(plan.bytes_to_copy.values())})"
    if reordered := len(plan.moves) - len(plan.bytes_to_copy):
        text += f" and change the preferred leader of {reordered:,} more"
    if raised := plan.topics_with_more_replicas:
        text += f", which raises the replication factor of {format_count(len(raised), 'topic')} to {replicas}"
    return text


def _format_size(sizes: Collection[int | None]) -> str:
    known = [size for size in sizes if size is not None]
    total = f"{sum(known) / (1 << 20):,.1f} MiB"
    if len(known) == len(sizes):
        return total
    return f"{total}, and {len(sizes) - len(known):,} of unknown size" if known else "size unknown"


def _balance_rows(plan: BalancePlan) -> list[dict[str, Any]]:
    before, after = plan.current, plan.current | plan.moves
    columns = {
        "replicas": Counter(node for nodes in before.values() for node in nodes),
        "replicas_after": Counter(node for nodes in after.values() for node in nodes),
        "leaders": Counter(nodes[0] for nodes in before.values()),
        "leaders_after": Counter(nodes[0] for nodes in after.values()),
    }
    return [{"node": node.name} | {name: counts[node.id] for name, counts in columns.items()} for node in plan.nodes]


@click.command()
@click.option("--yes", is_flag=True, help="Move the replicas. Without --yes, only show the plan.")
@brokers_option
def spread(yes: bool, brokers: BrokerList) -> int:
    """Spread each partition's replicas across racks, and across machines that run worker nodes.
    New topics are spread automatically.

    Set a node's rack with --rack. Producers and consumers keep working. You may interrupt the command and rerun it.
    """
    with connect(brokers) as client:
        moves, down = spread_replicas(client, TERMINAL, dry_run=not yes)
    if down:
        click.echo(
            f"nodes that are down get no replicas: {join_names(down)}. Start them, and rerun the command", err=True
        )
    if not moves:
        click.echo(f"all partitions are spread as far as possible{' without them' if down else ''}", err=True)
    else:
        count = format_count(len(moves), "partition")
        advise(f"{count} {'spread' if yes else 'would be spread; add --yes to do it'}", is_dry_run=not yes)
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
        chosen = parse_node(node, list_nodes(client, TERMINAL))
        remove_node(client, chosen, dry_run=not yes)
    advise(f"removed {chosen.name}" if yes else f"would remove {chosen.name}; add --yes to do it", is_dry_run=not yes)
    return 0


def _expel(node: str, yes: bool, brokers: BrokerList) -> int:
    """Lock a node out, and say what is left to do."""
    from nebula.cli.commands.secret import rotate_with_context

    with connect(brokers) as client:
        chosen = parse_node(node, list_nodes(client, TERMINAL))
        has_replicas = count_replicas(current_replicas(client), chosen) > 0
    if not yes:
        advise(f"would expel {chosen.name}; add --yes to do it", is_dry_run=True)
        return 0
    rotate_with_context(brokers, expelled=chosen.id)
    click.echo(f"{chosen.name} is expelled: the other nodes reject its connections. Stop it if you can.", err=True)
    steps = (
        [f"nebula members drain {chosen.name} (add --fewer if no other node can take its replicas)"]
        if has_replicas
        else []
    )
    advise(f"To remove it: {', then '.join([*steps, f'nebula members remove {chosen.name}'])}")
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
