"""`nebula backup create|list|restore|check`."""

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING

import click

from nebula.cli import advice, names
from nebula.cli.bucket_access import bucket_at, bucket_options, is_url
from nebula.cli.cluster import BrokerList, brokers_option, connect
from nebula.cli.command_groups import LazyGroup
from nebula.cli.output import format_count, output_option, printable, progress, show

if TYPE_CHECKING:
    from nebula.backup.catalog import Catalog
    from nebula.backup.places import Place
    from nebula.backup.procedures import RestoreOptions, RestoreResult
    from nebula.backup.restoring import TopicToRestore

AT = "nebula.cli.commands.backup:"
COMMANDS = {
    "create": (AT + "create", "Back up the cluster. Later backups are incremental."),
    "list": (AT + "list_", "List a backup's restore points."),
    "restore": (AT + "restore", "Restore a whole backup, or single topics."),
    "check": (AT + "check", "Verify a backup's checksums."),
}
DEFAULT_RESTORE_POINTS = 10
strict_option = click.option("--strict", is_flag=True, help="Also exit with status 1 after a warning.")


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases={"make": "create", "ls": "list", "verify": "check"})
def backup() -> None:
    """Back up a running cluster to a directory, a .tar file or a bucket, and restore it:
    records, groups, configs, users and ACLs."""


def _print_note(text: str) -> None:
    """Print to stderr with control characters escaped, because the names in a backup are untrusted input."""
    advice.advise(printable(text))


def _print_warning(text: str) -> None:
    _print_note(f"warning: {text}")


def _failure(text: str) -> Exception:
    from nebula.backup.catalog import BackupFailed

    return BackupFailed(printable(text))


def _open(place: str, keys_file: str | None, use_role: bool, warn: Callable[[str], object] = _print_warning) -> Place:
    from nebula.backup.places import BackupBucket, BackupFile, place_at

    if is_url(place):
        return BackupBucket(bucket_at(place, keys_file, use_role))
    if keys_file or use_role:
        raise click.UsageError(f"{place} is not a bucket. Write s3://BUCKET/PREFIX, or remove the --s3 options")
    store = place_at(place)
    if isinstance(store, BackupFile) and store.is_cut_off():
        why = (
            "either a `nebula backup create` has not finished, or the file has lost its end with the newest "
            "restore points"
        )
        warn(f"{place} is truncated: {why}")
    if isinstance(store, BackupFile) and store.corruption():
        warn(f"{store.corruption()}, so it lacks records or a restore point")
    return store


@click.command()
@click.argument("place", type=click.Path())
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    shell_complete=names.topics,
    help="Back up only this topic, and the groups' offsets in it.",
)
@click.option(
    "--keep",
    type=click.IntRange(1),
    default=DEFAULT_RESTORE_POINTS,
    show_default=True,
    help="Number of restore points to keep in a directory or bucket, for each selection of topics. The newest"
    " complete one is always kept.",
)
@click.option(
    "--partial-transactions",
    is_flag=True,
    help="If no consistent cut is found, accept that the last transactions may be copied in part, or without their"
    " offsets.",
)
@strict_option
@bucket_options
@brokers_option
def create(
    place: str,
    topics: tuple[str, ...],
    keep: int,
    partial_transactions: bool,
    strict: bool,
    s3_keys_file: str | None,
    s3_role: bool,
    brokers: BrokerList,
) -> None:
    """Back up the cluster to PLACE: a directory, a file whose name ends with .tar, or s3://BUCKET/PREFIX.

    Producers and consumers keep working. If PLACE has an earlier backup, only new data is copied. If the command is
    interrupted, rerun it. Whatever cannot be read, or is hidden by ACLs, is reported and keeps its state from the
    previous backup; the command then exits with status 1. The cluster may also be Apache Kafka.
    """
    from nebula.backup.checking import join_abridged
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.procedures import create_backup

    warnings: list[str] = []
    store = _open(place, s3_keys_file, s3_role, warnings.append)
    for warning in warnings:
        _print_warning(warning)
    with connect(brokers, accepts_older_nodes=True) as client:
        cluster, shown = ClusterAccess(client), partial(progress, "backing up")
        writer = create_backup(
            cluster, store, topics, keep, _print_note, shown, partial_transactions=partial_transactions
        )
    for note in writer.notes:
        _print_note(note)
    catalog = writer.catalog
    added = sorted(catalog.topics.keys() - {*topics}) if topics else []
    counted = format_count(len(catalog.topics) - len(added), "topic")
    counted += f" (and the schedules or retries in {join_abridged(added, ', ')})" if added else ""
    records = format_count(catalog.records, "record")
    text = f"{place} has {counted} with at most {records}, {writer.offsets_to_copy:,} of them new"
    _print_note(text + ("; it refers to the tier for the uploaded ones" if writer.referenced else ""))
    if catalog.incomplete:
        raise _failure(f"the backup has everything except {join_abridged([what for _, what in catalog.incomplete])}")
    if strict and (warnings := warnings + writer.notes):
        raise _failure(f"the restore point is stored, but --strict accepts no warning: {join_abridged(warnings)}")


@click.command("list")
@click.argument("place", type=click.Path())
@bucket_options
@output_option
def list_(place: str, s3_keys_file: str | None, s3_role: bool, output: str) -> int:
    """List the restore points of the backup in PLACE."""
    from nebula.backup.restore_points import list_restore_points, readable_catalogs
    from nebula.backup.tier_references import TierListing

    store = _open(place, s3_keys_file, s3_role)
    tier = cache(partial(TierListing, store))
    unreadable: list[str] = []
    rows = [
        {
            "moment": each.made,
            "topics": len(each.topics),
            "records" if output == "json" else "records_at_most": each.records,
            "groups": len(each.groups),
            "users": None if each.users is None else len({user for user, *_rest in each.users}),
            "complete": not each.incomplete and tier(each.cluster).has_topics_of(each),
        }
        for each in readable_catalogs(store, list_restore_points(store), unreadable)
    ]
    show(rows, output)
    for sentence in unreadable:
        _print_note(sentence)
    return int(bool(unreadable))


@click.command()
@click.argument("place", type=click.Path())
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    help="Restore only this topic, given as NAME or NAME=NEW_NAME, without users and ACLs. Under its own name, it gets"
    " its schedules and its groups' positions too. In a bucket, NAME may be a topic ID.",
)
@click.option(
    "--at",
    "restore_point",
    help="Use the newest restore point at or before this time: "
    "a value from `nebula backup list`, a date (the end of that day), a local "
    "time such as 2026-11-25T10:00:00, or an age such as 2d. Default: the newest one of the whole cluster, or with "
    "the named topics.",
)
@click.option(
    "-c", "--config", "configs", multiple=True, metavar="NAME=VALUE", help="Override a config of the restored topics."
)
@click.option(
    "--keep-closed",
    is_flag=True,
    help="Restore only the records, and keep the topics closed to producers. The next restore adds the newer records.",
)
@click.option(
    "--tier-only",
    is_flag=True,
    help="Restore only what tiered storage has uploaded, without a backup, and so without schedules and retries.",
)
@click.option(
    "--cluster", default="", metavar="ID", help="If several clusters have uploaded to the bucket: the one to restore."
)
@click.option(
    "--with-deleted",
    is_flag=True,
    help="Also restore the records that retention or `topic trim` has deleted, while tiered storage keeps them for the"
    " grace period. The topics get no retention limit, unless -c sets one.",
)
@click.option(
    "--partial-transactions",
    is_flag=True,
    help="Also restore the transactions that tiered storage has uploaded after the backup. They may be restored in"
    " part, and without their offsets.",
)
@click.option(
    "--ignore-schema-ids",
    is_flag=True,
    help="Open the topics although this cluster has other schemas under the IDs that their records name.",
)
@click.option("--dry-run", is_flag=True, help="Show the chosen restore point and topics, and change nothing.")
@bucket_options
@brokers_option
def restore(
    place: str,
    topics: tuple[str, ...],
    restore_point: str | None,
    configs: tuple[str, ...],
    keep_closed: bool,
    tier_only: bool,
    cluster: str,
    with_deleted: bool,
    partial_transactions: bool,
    ignore_schema_ids: bool,
    dry_run: bool,
    s3_keys_file: str | None,
    s3_role: bool,
    brokers: BrokerList,
) -> None:
    """Restore the backup in PLACE into a running cluster, which must not have these topics.

    If PLACE is a cluster's --tier, everything that was uploaded is restored too, even if there is no backup. If that
    includes transactions that the backup lacks, choose between --at and --partial-transactions.

    Stop the consumers of the groups that read these topics first, so that their positions can be restored.
    Records keep their offsets and timestamps. If the command is interrupted, rerun it. Data that is corrupt in the
    backup or rejected by the cluster is skipped and reported; the command then exits with status 1.
    """
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.procedures import Restore, RestoreOptions
    from nebula.backup.restoring import TopicToRestore
    from nebula.cli.arguments import parse_configs

    store = _open(place, s3_keys_file, s3_role)
    if (tier_only or cluster) and (restore_point is not None or not is_url(place)):
        raise click.UsageError("--tier-only and --cluster need the URL of a bucket, and cannot be combined with --at")
    if with_deleted and not (topics and is_url(place)):
        raise click.UsageError("--with-deleted needs the URL of a bucket, and the topics as -t NAME=NEW_NAME")
    options = RestoreOptions(
        topics=[TopicToRestore.parse(each) for each in topics],
        restore_point=restore_point,
        configs=parse_configs(configs, click.ClickException),
        keep_closed=keep_closed,
        tier_only=tier_only,
        source_cluster=cluster,
        with_deleted=with_deleted,
        partial_transactions=partial_transactions,
        ignore_schema_ids=ignore_schema_ids,
        dry_run=dry_run,
    )
    procedure = Restore(store, options, partial(_cluster_id, brokers))
    # A real restore skips a refused topic, and names it.
    _validate_restore(procedure.topics if dry_run else [], options.configs)
    with connect(brokers) as client:
        result = procedure.run(ClusterAccess(client), _print_note, partial(progress, "restoring"))
    _report_restore(procedure.catalog, options, result)


def _report_restore(catalog: Catalog, options: RestoreOptions, result: RestoreResult) -> None:
    """Print the result. :raises BackupFailed: something is not restored."""
    from nebula.backup.checking import join_abridged

    source = f"as of {catalog.made}" if catalog.made else "from tiered storage"
    offsets = format_count(result.offsets, "offset")
    copied = f"{format_count(len(result.topics), 'topic')} {source}, {offsets} copied"
    if options.dry_run:
        topics = [name if name == into else f"{name} as {into}" for name, into in result.topics]
        listed = join_abridged(topics, ", ") or "no topic"
        click.echo(printable(f"would restore {offsets} of the cluster {catalog.cluster} {source}: {listed}"))
        advice.print_cluster()
        if_missing = "the restore would lack"
    elif options.keep_closed:
        _print_note(f"{copied}, closed to producers until a restore without --keep-closed")
        if_missing = "all records are restored, except for"
    else:
        _print_note(copied)
        if_missing = "everything is restored and open to producers, except for"
    if result.missing:
        raise _failure(f"{if_missing} {join_abridged(result.missing)}")


def _validate_restore(topics: list[TopicToRestore], configs: Mapping[str, str]) -> None:
    """:raises ClickException: a new name or a config is not valid."""
    from nebula.cluster.configs import BadConfig, validate_configs
    from nebula.cluster.topics import BadTopicName, validate_name

    try:
        validate_configs(configs)
        for topic in topics:
            validate_name(topic.into)
    except (BadConfig, BadTopicName) as bad:
        raise click.ClickException(printable(f"the restore would fail: {bad}")) from None


def _cluster_id(brokers: BrokerList) -> str:
    with connect(brokers) as client:
        return client.cluster_id() or ""


@click.command()
@click.argument("place", type=click.Path())
@strict_option
@bucket_options
def check(place: str, strict: bool, s3_keys_file: str | None, s3_role: bool) -> None:
    """Verify the whole backup in PLACE.

    The exit status is 1 if a file is corrupt, truncated or missing, or if the newest restore point is incomplete.
    """
    from nebula.backup.checking import GIVEN_UP, join_abridged, take_inventory, verify_backup
    from nebula.backup.places import BackupFile
    from nebula.backup.restore_notes import inexact_copy_notes
    from nebula.backup.restore_points import newest_catalogs

    store = _open(place, s3_keys_file, s3_role)
    inventory = take_inventory(store)
    given_up: list[str] = []
    try:
        with progress("checking", inventory.file_count, "files") as on_progress:
            count = verify_backup(store, on_progress, inventory, given_up.append)
            _print_note(f"{count:,} {'batch' if count == 1 else 'batches'} verified")
    finally:
        if given_up:
            _print_note(f"not in the backup: {join_abridged(given_up)} ({GIVEN_UP})")
    newest = {each.selection: each for each in reversed(list(newest_catalogs(store)))}.values()
    warnings = [note for catalog in newest for note in inexact_copy_notes(catalog, catalog.topics)]
    for note in warnings:
        _print_note(note)
    lacking = [what for catalog in newest for _topic, what in catalog.incomplete] + inventory.unverified
    lacking += ["the end of the file"] if isinstance(store, BackupFile) and store.is_cut_off() else []
    if lacking:
        raise _failure(f"the backup lacks {join_abridged(lacking)}. Run `nebula backup create` again")
    if strict and warnings:
        raise _failure("the backup is intact, but --strict accepts no warning")
