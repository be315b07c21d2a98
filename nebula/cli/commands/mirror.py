"""`nebula mirror create|status|verify|promote|delete`:
follow another cluster with the same offsets, and take over from it."""

import click

from nebula.cli.advice import advise, print_cluster, with_cluster
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.mirror_status import describe_mirror, longest_lag_s, total_lag, with_unknown_lag
from nebula.cli.output import format_count, output_option, printable, show, show_one
from nebula.cli.terminal import TERMINAL
from nebula.operations.mirrors import create_mirror, statuses, verify_mirror
from nebula.operations.promotion import delete_mirror, promote_mirror

AT = "nebula.cli.commands.mirror:"
COMMANDS = {
    "create": (AT + "create", "Start mirroring a cluster from the nodes' sources file."),
    "status": (AT + "status", "Show lag, errors, and what a promotion would wait for."),
    "verify": (AT + "verify", "Compare a mirror with its source, as a promotion does."),
    "promote": (AT + "promote", "Stop following, and open the topics to producers."),
    "delete": (AT + "delete", "Delete a mirror, and keep its topics."),
}
ALIASES = {"list": "status", "ls": "status", "describe": "status", "add": "create", "rm": "delete", "remove": "delete"}
OBSTACLES_OF_A_RUNNING_SOURCE = ("lag", "producers", "commits", "members")
accept_option = click.option(
    "--accept",
    multiple=True,
    metavar="KIND[:NAME]",
    help="Accept the obstacles of the kind that is shown in brackets, or only those of one topic or group. Repeatable.",
)


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases=ALIASES)
def mirror() -> None:
    """Follow a Kafka or Nebula cluster with the same offsets, and take over from it."""


@click.command()
@click.argument("name")
@click.option(
    "--topics", default=".*", show_default=True, metavar="REGEX", help="The topics to follow, by their whole names."
)
@click.option(
    "--groups",
    default=".*",
    show_default=True,
    metavar="REGEX",
    help="The groups whose offsets are copied; '' for none.",
)
@click.option("--access", is_flag=True, help="Also copy ACLs and quotas.")
@click.option("--users", is_flag=True, help="Like --access, and also copy the users of a Nebula source.")
@click.option(
    "--readopt", is_flag=True, help="Also follow the matching topics that were promoted earlier, and close them."
)
@brokers_option
def create(name: str, topics: str, groups: str, access: bool, users: bool, readopt: bool, brokers: BrokerList) -> None:
    """Follow the source NAME of the nodes' --sources-file. Run it again to change the options.

    Consumers can read mirrored topics, and producers are refused until `nebula mirror promote`.
    An existing topic is adopted if the source continues its records, unless it was promoted from that source.
    """
    with connect(brokers) as client:
        create_mirror(client, name, topics=topics, groups=groups, access=access, users=users, readopt=readopt)
    advise(f"following {name}; `nebula mirror status {name}` shows the progress")


@click.command()
@click.argument("name", required=False)
@click.option("--partitions", is_flag=True, help="Show a row for each partition instead of each topic.")
@brokers_option
@output_option
def status(name: str | None, partitions: bool, brokers: BrokerList, output: str) -> None:
    """List the mirrors, or show the topics of the mirror NAME, its errors, and what a promotion would wait for."""
    with connect(brokers) as client:
        mirrors = statuses(client, name)
    found = [
        {**each, "lag_records": total_lag(each), "lag_seconds": longest_lag_s(each["partitions"])} for each in mirrors
    ]
    if name is None:
        columns = ("name", "state", "topics", "lag_records", "lag_seconds", "contact_seconds", "error")
        rows = found if output == "json" else [with_unknown_lag({key: each[key] for key in columns}) for each in found]
        show(rows, output, "no mirrors; `nebula mirror create` starts one")
    elif output == "json":
        show_one(found[0], output)
    else:
        click.echo(with_cluster("\n".join(describe_mirror(mirrors[0], partitions))))


@click.command()
@click.argument("name")
@click.option("--records", is_flag=True, help="Also read every record in both clusters, and compare them.")
@click.option("--running", is_flag=True, help="The source is in use: accept lag and active clients.")
@accept_option
@brokers_option
@output_option
def verify(name: str, records: bool, running: bool, accept: tuple[str, ...], brokers: BrokerList, output: str) -> None:
    """Compare the mirror NAME with its source, as `promote` does, and leave it running.

    The comparison covers log starts, ends, leader epochs, the offsets of groups, and the configs that decide what a
    topic keeps and accepts. The exit status is 1 if there is an obstacle that is not accepted.
    """
    accepted = [*accept, *(OBSTACLES_OF_A_RUNNING_SOURCE if running else ())]
    with connect(brokers) as client:
        result = verify_mirror(client, name, accepted, compare_records=records)
    if output == "json":
        show_one(result, output)
    else:
        lines = [*result["report"], *(f"obstacle: {each}" for each in result["obstacles"])]
        click.echo(with_cluster("\n".join(map(printable, lines))))
    if result["obstacles"]:
        raise click.ClickException(f"{name} is not verified: {format_count(len(result['obstacles']), 'obstacle')}")
    click.echo(f"verified {name}: no obstacle remains", err=True)


@click.command()
@click.argument("name")
@click.option(
    "--now", is_flag=True, help="Do not wait for the source. Records that are not copied yet remain only at the source."
)
@click.option(
    "--wait",
    type=click.FloatRange(min=0),
    default=300,
    show_default=True,
    metavar="SECONDS",
    help="Timeout in seconds.",
)
@click.option(
    "--fence/--no-fence",
    default=None,
    help="First close the topics at the source, so that no producer writes there. Default: if the source is Nebula"
    " and, with --now, responds. A drill that keeps the source in use needs --no-fence.",
)
@accept_option
@brokers_option
def promote(
    name: str, now: bool, wait: float, fence: bool | None, accept: tuple[str, ...], brokers: BrokerList
) -> None:
    """Make the topics of the mirror NAME ordinary ones. First stop the source's producers and consumers.

    The command waits until the comparison of `nebula mirror verify` finds no difference, no known loss and no active
    client, except those that you accept. It prints what it has compared. If it gives up, the mirror keeps running. If
    it is killed, run it again; with --wait 0 to give up.
    """
    if now and accept:
        raise click.UsageError("--now compares nothing, so it takes no --accept")
    with connect(brokers) as client:
        promote_mirror(client, name, TERMINAL, now=now, wait=wait, fence=fence, accept=accept)


@click.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Delete the mirror. Without --yes, only show what would be done.")
@brokers_option
def delete(name: str, yes: bool, brokers: BrokerList) -> None:
    """Stop and delete the mirror NAME. Its topics keep their records, and become ordinary ones."""
    with connect(brokers) as client:
        delete_mirror(client, name, TERMINAL, dry_run=not yes)
    if not yes:
        print_cluster()
