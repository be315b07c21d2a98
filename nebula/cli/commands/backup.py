"""`nebula backup`: copies of a running cluster, and their way back into one."""

from __future__ import annotations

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
    from nebula.backup.places import Place
    from nebula.backup.restoring import TopicToRestore

AT = "nebula.cli.commands.backup:"
COMMANDS = {
    "create": (AT + "create", "Back up the cluster. Later backups are incremental."),
    "list": (AT + "list_", "List a backup's restore points."),
    "restore": (AT + "restore", "Restore a whole backup, or single topics."),
    "check": (AT + "check", "Verify a backup's checksums."),
}
UNLIMITED = ("retention.ms=-1", "retention.bytes=-1", "nebula.retention.consumed=false")
KEPT = 10
"""Moments that stay unless the command says another number."""


@click.group(cls=LazyGroup, commands_at=COMMANDS, aliases={"make": "create", "ls": "list", "verify": "check"})
def backup() -> None:
    """Back up a running cluster to a directory, a .tar file or a bucket, and restore it:
    records, groups, configs, users and ACLs."""


def _print_note(text: str) -> None:
    """Clients choose the names of groups, and anybody may have written a backup."""
    click.echo(printable(text), err=True)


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
    found = place_at(place)
    if isinstance(found, BackupFile) and found.is_cut_off():
        why = (
            "either a `nebula backup create` has not finished, or the file has lost its end with the newest "
            "restore points"
        )
        warn(f"{place} is truncated: {why}")
    if isinstance(found, BackupFile) and found.corruption():
        warn(f"{found.corruption()}, so it lacks records or a restore point")
    return found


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
    default=KEPT,
    show_default=True,
    help="Number of restore points to keep in a directory or bucket, for each selection of topics.",
)
@click.option(
    "--strict", is_flag=True, help="Also exit with status 1 after a warning, such as that ACLs may hide topics."
)
@bucket_options
@brokers_option
def create(
    place: str,
    topics: tuple[str, ...],
    keep: int,
    strict: bool,
    s3_keys_file: str | None,
    s3_role: bool,
    brokers: BrokerList,
) -> None:
    """Back up the cluster to PLACE: a directory, a file whose name ends with .tar, or s3://BUCKET/PREFIX.

    Producers and consumers keep working. If PLACE has an earlier backup, only new data is copied. If the command is
    interrupted, rerun it. Partitions and groups that cannot be read are reported and keep their state from the previous
    backup; the command then exits with status 1. The cluster may also be Apache Kafka.
    """
    from nebula.backup.checking import join_faults
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.making import BackupWriter, thin_out
    from nebula.backup.restore_notes import omitted_schemas
    from nebula.errors.client import ClientError

    warnings: list[str] = []
    where = _open(place, s3_keys_file, s3_role, warnings.append)
    for warning in warnings:
        _print_warning(warning)
    with connect(brokers) as client, where.alone():
        cluster = ClusterAccess(client)
        making = BackupWriter(cluster, where)
        making.read_metadata(topics or None)
        for note in omitted_schemas(client.topics(), topics, "backed up") if topics else ():
            _print_note(note)  # the user has chosen that, so it is no warning for --strict
        with progress("backing up", making.left) as on_progress:
            making.read(on_progress)
        thin_out(where, keep)
        if not topics and not making.catalog.incomplete:
            try:
                cluster.record_backup(making.catalog.made)
            except ClientError as failed:
                making.notes.append(f"the cluster has not recorded this backup, so it reports an older one: {failed}")
    for note in making.notes:
        _print_note(note)
    catalog = making.catalog
    text = (
        f"{place} has {format_count(len(catalog.topics), 'topic')} with {format_count(catalog.records, 'record')}, "
        f"{making.left:,} of them new"
    )
    _print_note(text + ("; it refers to the tier for the uploaded ones" if making.referenced else ""))
    if catalog.incomplete:
        raise _failure(
            f"the backup has everything except {join_faults([what for _topic, what in catalog.incomplete])}. "
            "Run `nebula doctor`"
        )
    if strict and (warnings := warnings + making.notes):
        raise _failure(f"the restore point is stored, but --strict accepts no warning: {join_faults(warnings)}")


@click.command("list")
@click.argument("place", type=click.Path())
@bucket_options
@output_option
def list_(place: str, s3_keys_file: str | None, s3_role: bool, output: str) -> int:
    """List the restore points of the backup in PLACE."""
    from nebula.backup.making import list_restore_points, readable_catalogs
    from nebula.backup.tier_references import TierListing

    where = _open(place, s3_keys_file, s3_role)
    tier = cache(partial(TierListing, where))
    unreadable: list[str] = []
    rows = [
        {
            "moment": each.made,
            "topics": len(each.topics),
            "records": each.records,
            "groups": len(each.groups),
            "users": None if each.users is None else len({user for user, *_rest in each.users}),
            "complete": not each.incomplete and tier(each.cluster).has_topics_of(each),
        }
        for each in readable_catalogs(where, list_restore_points(where), unreadable)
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
    help="Restore only this topic, given as NAME or NAME=NEW_NAME, without users and ACLs. Groups get their positions"
    " only if it returns to its own cluster under its own name. In a bucket, NAME may be a topic ID.",
)
@click.option(
    "--at",
    "moment",
    help="Use the newest restore point at or before this time: "
    "a value from `nebula backup list`, a date (the end of that day), a local "
    "time such as 2026-11-25T10:00:00, or an age such as 2d. Default: the newest.",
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
    help="Ignore the backup in the bucket, and restore only what tiered storage has uploaded.",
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
@click.option("--dry-run", is_flag=True, help="Show the chosen restore point and topics, and change nothing.")
@bucket_options
@brokers_option
def restore(
    place: str,
    topics: tuple[str, ...],
    moment: str | None,
    configs: tuple[str, ...],
    keep_closed: bool,
    tier_only: bool,
    cluster: str,
    with_deleted: bool,
    dry_run: bool,
    s3_keys_file: str | None,
    s3_role: bool,
    brokers: BrokerList,
) -> None:
    """Restore the backup in PLACE into a running cluster, which must not have these topics.

    If PLACE is a cluster's --tier, everything that was uploaded is restored too, even if there is no backup.

    Stop the consumers of the groups that read these topics first, so that their positions can be restored.
    Records keep their offsets and timestamps. If the command is interrupted, rerun it. Data that is corrupt in the
    backup or rejected by the cluster is skipped and reported; the command then exits with status 1.
    """
    from nebula.backup.checking import join_faults
    from nebula.backup.cluster_access import ClusterAccess
    from nebula.backup.restore_notes import restore_notes
    from nebula.backup.restoring import Restorer
    from nebula.backup.tier_recovery import include_deleted_records, restore_plan
    from nebula.cli.commands.topic_admin import parse_configs

    where = _open(place, s3_keys_file, s3_role)
    _check_bucket_options(place, bool(tier_only or cluster), with_deleted, moment, topics)
    asked = [each.partition("=")[0] for each in topics]
    plan = restore_plan(where, moment, tier_only, cluster, asked, lambda: _cluster_id(brokers))
    catalog, is_latest, wishes = plan.catalog, moment is None, _wishes(topics, list(plan.catalog.topics), plan.names)
    if with_deleted:
        include_deleted_records(where, catalog, [wish.name for wish in wishes])
    given = parse_configs((*UNLIMITED, *configs) if with_deleted else configs, click.ClickException)
    _validate_restore(wishes if dry_run else [], given)  # a real restore skips a refused topic, and names it
    with connect(brokers) as client:
        restoring = Restorer(ClusterAccess(client), where, catalog, given, is_latest, with_deleted)
        if not topics:
            restoring.missing |= dict.fromkeys(plan.left_out)
        wishes = restoring.with_retries(wishes)
        if plan.schemas is not None:
            wishes = restoring.use_uploaded_schemas(plan.schemas, wishes)
        restoring.compare_defaults(wishes, is_whole=not topics)
        offsets = restoring.check_topics(wishes)
        if not keep_closed:
            restoring.check_groups(wishes, is_whole=not topics)
        differences = restore_notes(catalog, asked, client.cluster_id(), len(client.nodes()))
        for note in (*differences, *plan.notes, *restoring.notes):  # now, because the rest may take hours
            _print_note(note)
        restoring.notes.clear()
        source = f"as of {catalog.made}" if catalog.made else "from tiered storage"
        if dry_run:
            what = f"{format_count(offsets, 'offset')} of the cluster {catalog.cluster} {source}"
            click.echo(printable(f"would restore {what}: {join_faults(_names(wishes), ', ') or 'no topic'}"))
            advice.print_cluster()
            restoring.check_tier(wishes)
        else:
            with progress("restoring", offsets) as on_progress:
                restoring.topics(wishes, on_progress)
            if not keep_closed:
                restoring.finish(wishes, is_whole=not topics)
            restoring.check_cluster(refresh=False)
            copied = f", {format_count(offsets, 'offset')} copied"
            closed = ", closed to producers until a restore without --keep-closed" if keep_closed else ""
            for line in (*restoring.notes, f"{format_count(len(wishes), 'topic')} {source}{copied}{closed}"):
                _print_note(line)
    _report_missing(list(restoring.missing), keep_closed, dry_run)


def _report_missing(missing: list[str], keep_closed: bool, dry_run: bool) -> None:
    """:raises BackupFailed: something is not restored."""
    from nebula.backup.checking import join_faults

    if missing:
        done = "all records are restored" if keep_closed else "everything is restored and open to producers"
        result = "the restore would lack" if dry_run else f"{done}, except for"
        raise _failure(f"{result} {join_faults(missing)}")


def _check_bucket_options(
    place: str, chooses_tier: bool, with_deleted: bool, moment: str | None, topics: tuple[str, ...]
) -> None:
    """:raises UsageError: an option for buckets does not fit the others."""
    if chooses_tier and (moment is not None or not is_url(place)):
        raise click.UsageError("--tier-only and --cluster need the URL of a bucket, and cannot be combined with --at")
    if with_deleted and not (topics and is_url(place)):
        raise click.UsageError("--with-deleted needs the URL of a bucket, and the topics as -t NAME=NEW_NAME")


def _validate_restore(wishes: list[TopicToRestore], configs: Mapping[str, str]) -> None:
    """:raises ClickException: a new name or a config is not valid."""
    from nebula.cluster.configs import BadConfig, validate_configs
    from nebula.cluster.topics import BadTopicName, validate_name

    try:
        validate_configs(configs)
        for wish in wishes:
            validate_name(wish.into)
    except (BadConfig, BadTopicName) as bad:
        raise click.ClickException(printable(f"the restore would fail: {bad}")) from None


def _names(wishes: list[TopicToRestore]) -> list[str]:
    return [name if name == into else f"{name} as {into}" for name, into in wishes]


def _cluster_id(brokers: BrokerList) -> str:
    with connect(brokers) as client:
        return client.cluster_id() or ""


def _wishes(given: tuple[str, ...], every: list[str], by_id: Mapping[str, str]) -> list[TopicToRestore]:
    from nebula.backup.restoring import TopicToRestore

    pairs = [each.partition("=") for each in given]
    return [
        TopicToRestore(name if name in every else by_id.get(name, name), new or name) for name, _, new in pairs
    ] or [TopicToRestore(name, name) for name in every]


@click.command()
@click.argument("place", type=click.Path())
@click.option(
    "--strict",
    is_flag=True,
    help="Also exit with status 1 if the newest restore point is incomplete or not verified, or a .tar file is"
    " truncated.",
)
@bucket_options
def check(place: str, strict: bool, s3_keys_file: str | None, s3_role: bool) -> None:
    """Verify the whole backup in PLACE. If a file is corrupt or missing, report it and exit with status 1."""
    from nebula.backup.checking import GIVEN_UP, join_faults, take_inventory, verify_backup
    from nebula.backup.making import choose_catalog
    from nebula.backup.places import BackupFile
    from nebula.backup.restore_notes import inexact_copy_notes

    where = _open(place, s3_keys_file, s3_role)
    found = take_inventory(where)
    given_up: list[str] = []
    try:
        with progress("checking", found.file_count, "files") as on_progress:
            count = verify_backup(where, on_progress, found, given_up.append)
            _print_note(f"{count:,} {'batch' if count == 1 else 'batches'} verified")
    finally:
        if given_up:
            _print_note(f"not in the backup: {join_faults(given_up)} ({GIVEN_UP})")
    if found.unverified:
        why = "Below cluster level 6, the bucket does not say whether retention has deleted them"
        _print_note(f"not verified: {join_faults(found.unverified)} are no longer in the tier. {why}")
    newest = choose_catalog(where, None)
    for note in inexact_copy_notes(newest, newest.topics):
        _print_note(note)
    lacking = [what for _topic, what in newest.incomplete] + found.unverified
    lacking += ["the end of the file"] if isinstance(where, BackupFile) and where.is_cut_off() else []
    if strict and lacking:
        raise _failure(f"the backup lacks {join_faults(lacking)}. Run `nebula backup create` again")
