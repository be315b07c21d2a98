"""`nebula backup`: copies of a running cluster, and their way back into one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from nebula.cli import names
from nebula.cli.bucket_access import bucket_at, bucket_options, is_url
from nebula.cli.cluster import brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import counted, output_option, progress, show

if TYPE_CHECKING:
    from nebula.backup.places import Place
    from nebula.backup.restoring import TopicToRestore

AT = "nebula.cli.backup:"
COMMANDS = {
    "create": (AT + "create", "Copy the cluster; later copies hold only what is new."),
    "list": (AT + "list_", "List the moments that a backup holds."),
    "restore": (AT + "restore", "Put all, or single topics, back into a cluster."),
    "check": (AT + "check", "Read a whole backup, and compare its checksums."),
}
KEPT = 10
"""Moments that stay unless the command says another number."""


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases={"make": "create", "ls": "list", "verify": "check"})
def backup() -> None:
    """Copy a running cluster into a directory, a .tar file or a bucket: records, groups, configs, users, rights. And put it back."""


def _open(place: str, keys_file: str | None, use_role: bool) -> Place:
    from nebula.backup.places import BackupBucket, place_at

    if is_url(place):
        return BackupBucket(bucket_at(place, keys_file, use_role))
    if keys_file or use_role:
        raise click.UsageError(f"{place} is not a bucket. Write s3://BUCKET/PREFIX, or remove the --s3 options")
    return place_at(place)


@click.command()
@click.argument("place", type=click.Path())
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    shell_complete=names.topics,
    help="Only this topic, and the groups' offsets in it.",
)
@click.option(
    "--keep",
    type=click.IntRange(1),
    default=KEPT,
    show_default=True,
    help="How many moments stay in a directory or bucket.",
)
@bucket_options
@brokers_option
def create(
    place: str, topics: tuple[str, ...], keep: int, s3_keys_file: str | None, s3_role: bool, brokers: Any
) -> None:
    """Copy the cluster to PLACE: a directory, a file whose name ends with .tar, or s3://BUCKET/PREFIX.

    Records are published and read meanwhile. If PLACE has an earlier backup, only what is new is copied. If it is
    interrupted, run it again. Partitions and groups that cannot be read are named and stay as the previous backup has them;
    the command then exits with status 1. The cluster may also be Apache Kafka.
    """
    from nebula.backup.catalog import BackupFailed
    from nebula.backup.checking import listed
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.making import BackupWriter, thin_out

    where = _open(place, s3_keys_file, s3_role)
    with connect(brokers) as client, where.alone():
        making = BackupWriter(ClusterAccess(client), where)
        making.read_metadata(topics or None)
        with progress("backing up", making.left) as on_progress:
            making.read(on_progress)
        thin_out(where, keep)
    for note in making.notes:
        click.echo(note, err=True)
    if making.referenced:
        click.echo(
            f"the uploaded records of {', '.join(making.referenced[:5])}{' and others' * (len(making.referenced) > 5)} are not "
            "copied: the backup refers to the tier, and loses them if the topic is deleted. For a full copy, use another URL",
            err=True,
        )
    catalog = making.catalog
    text = f"{place} has {counted(len(catalog.topics), 'topic')} with {counted(catalog.records, 'record')}, {making.left:,} of them new"
    click.echo(text, err=True)
    if catalog.incomplete:
        raise BackupFailed(
            f"the backup has everything except {listed([what for _topic, what in catalog.incomplete])}. Run `nebula doctor`"
        )


@click.command("list")
@click.argument("place", type=click.Path())
@bucket_options
@output_option
def list_(place: str, s3_keys_file: str | None, s3_role: bool, output: str) -> int:
    """List the moments to which PLACE can take a cluster back."""
    from nebula.backup.making import moments, readable

    where = _open(place, s3_keys_file, s3_role)
    unreadable: list[str] = []
    rows = [
        {
            "moment": each.made, "topics": len(each.topics), "records": each.records, "groups": len(each.groups),
            "users": None if each.users is None else len({user for user, *_rest in each.users}), "complete": not each.incomplete,
        }
        for each in readable(where, moments(where), unreadable)
    ]  # fmt: skip
    show(rows, output)
    for sentence in unreadable:
        click.echo(sentence, err=True)
    return int(bool(unreadable))


@click.command()
@click.argument("place", type=click.Path())
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    help="Only this topic, as NAME or NAME=NEW_NAME; without groups, users and rights.",
)
@click.option(
    "--at",
    "moment",
    help="The newest moment that is not after this one: as `nebula backup list` writes it, a day (its end), a local time such as "
    "2026-11-25T10:00:00, or an age such as 2d. Default: the newest.",
)
@click.option(
    "-c", "--config", "configs", multiple=True, metavar="NAME=VALUE", help="Another value for a config of the topics."
)
@click.option(
    "--keep-closed",
    is_flag=True,
    help="Copy only records, and keep the topics closed to producers. The next restore adds what is new.",
)
@bucket_options
@brokers_option
def restore(
    place: str,
    topics: tuple[str, ...],
    moment: str | None,
    configs: tuple[str, ...],
    keep_closed: bool,
    s3_keys_file: str | None,
    s3_role: bool,
    brokers: Any,
) -> None:
    """Put the backup in PLACE back into a running cluster, which must not have these topics.

    Records keep their offsets and times. Those older than a topic's retention.ms are deleted soon afterwards, unless you add
    -c retention.ms=-1. If it is interrupted, run it again. What is damaged in the backup or refused by the cluster is left
    out and named; the command then exits with status 1.
    """
    from nebula.backup.catalog import BackupFailed
    from nebula.backup.checking import listed
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.making import chosen
    from nebula.backup.restoring import Restorer

    where = _open(place, s3_keys_file, s3_role)
    catalog = chosen(where, moment)
    wishes = _wishes(topics, list(catalog.topics))
    with connect(brokers) as client:
        restoring = Restorer(ClusterAccess(client), where, catalog, parse_configs(configs), latest=moment is None)
        if topics:
            restoring.without_defaults()
        with progress("restoring", restoring.check_topics(wishes)) as on_progress:
            restoring.topics(wishes, on_progress)
        if not keep_closed:
            if not topics:
                restoring.groups()
                restoring.access()
            restoring.open(wishes)
            if not topics:
                restoring.mirrors()
    for note in restoring.notes:
        click.echo(note, err=True)
    closed = ", closed to producers until a restore without --keep-closed" if keep_closed else ""
    click.echo(f"{counted(len(wishes), 'topic')} as of {catalog.made}{closed}", err=True)
    if restoring.missing:
        done = "all records are restored" if keep_closed else "all is restored and open"
        raise BackupFailed(f"{done}, except for {listed(list(restoring.missing))}")


def _wishes(given: tuple[str, ...], every: list[str]) -> list[TopicToRestore]:
    from nebula.backup.restoring import TopicToRestore

    pairs = [each.partition("=") for each in given]
    return [TopicToRestore(name, new or name) for name, _, new in pairs] or [
        TopicToRestore(name, name) for name in every
    ]


def parse_configs(given: tuple[str, ...]) -> dict[str, str]:
    """The values of an option -c NAME=VALUE."""
    found = {}
    for each in given:
        name, equals, value = each.partition("=")
        if not equals:
            raise click.BadParameter(f"{each!r} is not NAME=VALUE", param_hint="-c")
        found[name] = value
    return found


@click.command()
@click.argument("place", type=click.Path())
@bucket_options
def check(place: str, s3_keys_file: str | None, s3_role: bool) -> None:
    """Read all of PLACE. Ends with code 1 and names the file if one is damaged or missing."""
    from nebula.backup.checking import checked, inventory

    where = _open(place, s3_keys_file, s3_role)
    with progress("checking", len(inventory(where)[0]), "files") as on_progress:
        click.echo(f"{checked(where, on_progress):,} batches in good order", err=True)
