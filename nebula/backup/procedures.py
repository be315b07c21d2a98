"""The steps of a backup and of a restore, in their order. `nebula backup` adds only the options and the output."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from nebula.backup.batch_checks import BatchChecks
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.cluster_defaults import NO_RETENTION
from nebula.backup.making import BackupWriter
from nebula.backup.places import Place
from nebula.backup.restore_notes import omitted_schemas, restore_notes
from nebula.backup.restore_points import prune
from nebula.backup.restoring import Restorer, TopicToRestore
from nebula.backup.tier_recovery import RestorePlan, include_deleted_records, restore_plan
from nebula.errors.client import ClientError

OnNote = Callable[[str], object]
ProgressDisplay = Callable[[int], AbstractContextManager[Callable[[int], object]]]
"""Takes the number of offsets to copy. Its block gets a function to call with the number that was just copied."""


@contextmanager
def _no_progress(_total: int) -> Iterator[Callable[[int], object]]:
    yield lambda _count: None


def create_backup(
    cluster: ClusterAccess,
    place: Place,
    topics: Sequence[str],
    keep: int,
    on_note: OnNote,
    progress: ProgressDisplay = _no_progress,
    now: datetime | None = None,
    *,
    partial_transactions: bool = False,
) -> BackupWriter:
    """Add a restore point of these topics, or of the whole cluster, and delete the old ones (see `prune`).

    :param on_note: gets the notes on what the selection of topics omits. The warnings are in the result.
    """
    with place.write_lock():
        writer = BackupWriter(cluster, place, now, partial_transactions=partial_transactions)
        writer.read_metadata(topics or None)
        if topics:
            for note in omitted_schemas(cluster.client.topics(), topics, "backed up"):
                on_note(note)
        with progress(writer.offsets_to_copy) as on_progress:
            writer.read(on_progress)
        prune(place, keep)
        if not topics and not writer.catalog.incomplete:
            try:
                cluster.record_backup(writer.catalog.made)
            except ClientError as failed:
                writer.notes.append(f"the cluster has not recorded this backup, so it reports an older one: {failed}")
    return writer


@dataclass(frozen=True, kw_only=True)
class RestoreOptions:
    """The options of `nebula backup restore`, whose help explains them."""

    topics: Sequence[TopicToRestore] = ()
    """Empty for the whole backup. In a bucket, a name may be a topic ID."""
    restore_point: str | None = None
    configs: Mapping[str, str] = field(default_factory=dict)
    keep_closed: bool = False
    tier_only: bool = False
    source_cluster: str = ""
    with_deleted: bool = False
    partial_transactions: bool = False
    ignore_schema_ids: bool = False
    dry_run: bool = False

    @property
    def names(self) -> list[str]:
        return [topic.name for topic in self.topics]


class RestoreResult(NamedTuple):
    topics: list[TopicToRestore]
    offsets: int
    missing: list[str]
    """Descriptions of the data that is not restored. The restore has succeeded only if there are none."""


class Restore:
    """A restore from `place`. The constructor chooses the data, and `run` writes it to a cluster."""

    def __init__(self, place: Place, options: RestoreOptions, target_cluster_id: Callable[[], str]) -> None:
        """
        :param target_cluster_id: is called only if several clusters have used the bucket.
        :raises BackupFailed: there is nothing to restore, or the choice is ambiguous.
        """
        self._place, self._options = place, options
        self._plan = restore_plan(
            place, options.restore_point, options.tier_only, options.source_cluster, options.names, target_cluster_id
        )
        self.catalog = self._plan.catalog
        self.topics = _select_topics(self._plan, options.topics)
        self._configs = dict(options.configs)
        if options.with_deleted:
            include_deleted_records(place, self.catalog, [topic.name for topic in self.topics])
            self._configs = NO_RETENTION | self._configs

    def run(self, cluster: ClusterAccess, on_note: OnNote, progress: ProgressDisplay = _no_progress) -> RestoreResult:
        """Check the cluster, fill the topics, restore the state that refers to them, and open them.

        :raises BackupFailed: a check has failed, or the restore cannot continue. A rerun resumes it.
        """
        options, plan, client = self._options, self._plan, cluster.client
        is_whole, is_latest = not options.topics, options.restore_point is None
        # A topic that returns to its cluster alone needs all its transactions, because the inputs' groups have gone on.
        returns_alone = len(options.topics) == 1 and client.cluster_id() == self.catalog.cluster
        checks = BatchChecks(
            self.catalog.made,
            refuses_transactions=not (options.partial_transactions or returns_alone),
            accepts_other_schemas=options.ignore_schema_ids,
        )
        arguments = cluster, self._place, self.catalog, self._configs, is_latest, options.with_deleted
        restorer = Restorer(*arguments, checks=checks, keep_closed=options.keep_closed)
        if is_whole:
            restorer.missing |= dict.fromkeys(plan.left_out)
        unsaved = [name for name, into in self.topics if name == into and name in plan.only_in_tier]
        if unsaved and not options.tier_only:
            why = "only a backup has them" + ("" if self.catalog.made else "; --tier-only does without one")
            restorer.missing[f"any pending schedules and waiting retries of {join_abridged(unsaved, ', ')} ({why})"] = (
                None
            )
        topics = restorer.with_dependents(self.topics)
        if plan.schemas is not None:
            topics = restorer.use_uploaded_schemas(plan.schemas, topics)

        restorer.compare_defaults(topics, is_whole=is_whole)
        offsets = restorer.check_topics(topics)
        if not options.keep_closed:
            restorer.check_groups(topics, is_whole=is_whole)
        restorer.check_uploads(topics, options.dry_run)
        differences = restore_notes(self.catalog, options.names, client.cluster_id(), len(client.nodes()))
        for note in (*differences, *plan.notes, *restorer.notes):  # now, because the rest may take hours
            on_note(note)
        restorer.notes.clear()

        if options.dry_run:
            restorer.check_tier(topics)
        else:
            with progress(offsets) as on_progress:
                restorer.fill_topics(topics, on_progress)
            if not options.keep_closed:
                restorer.finish(topics, is_whole=is_whole)
            restorer.check_cluster(refresh=False)
        for note in restorer.notes:
            on_note(note)
        return RestoreResult(topics, offsets, list(restorer.missing))


def _select_topics(plan: RestorePlan, named: Sequence[TopicToRestore]) -> list[TopicToRestore]:
    """The named topics, with names in place of topic IDs. All topics of the plan if none is named."""
    available = plan.catalog.topics
    if not named:
        return [TopicToRestore(name, name) for name in available]
    return [TopicToRestore(name if name in available else plan.names.get(name, name), into) for name, into in named]
