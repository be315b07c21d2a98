"""Checks each batch that a restore reads, for transactions and for schema IDs. A failure keeps the topics closed.

**Transactions.** A tier uploads each partition by itself, and the groups' positions are those of the backup, or without
one of a minute before. A later transaction would be restored without its offsets, and perhaps in part, so an
exactly-once application would repeat its output. Leaving such transactions out could lose their only copy. So the user
has to choose. The deliveries of schedules do not count, because a restore reconciles them.

**Schema IDs.** The restored registry has all IDs of the backup. So IDs are collected only from topics that come to
another cluster without it, and from records that were uploaded after the backup.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace

from nebula.backup.catalog import BackupFailed, Catalog, CatalogTopic
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.schema_ids import ID_PROTECTION, SchemaName, protect_ids_without_registry, schemas_in_batch
from nebula.backup.state_writer import StateWriter
from nebula.backup.transaction_history import is_delivery
from nebula.cluster.equality import missing_schemas
from nebula.model import Buffer, Offset, TopicPartition
from nebula.records.batch import Header
from nebula.records.record import Record
from nebula.schemas.store import MIN_SKIPPED, SCHEMAS_TOPIC, SchemaStore


@dataclass
class BatchChecks:
    """The checks of one restore. Topics have their names in the cluster. Several threads may call `check`."""

    made: str
    """The time of the restore point; empty without a backup."""
    refuses_transactions: bool = True
    accepts_other_schemas: bool = False
    has_begun: bool = False
    """Whether the cluster may have some of the records."""
    _saved_ends: dict[str, list[Offset]] = field(default_factory=dict)
    """For the topics with later uploads, the ends that the backup has."""
    _with_groups: set[str] = field(default_factory=set)
    _foreign: dict[str, set[SchemaName]] = field(default_factory=dict)
    """The schemas that are named by each topic which comes without its registry."""
    later_schemas: set[SchemaName] = field(default_factory=set)
    """The schemas that the later uploads name."""

    def add_uploads(self, topic: str, saved: CatalogTopic, is_renamed: bool) -> None:
        """Check the records of a topic that follow those of the backup, if that has any."""
        self._saved_ends[topic] = [end for _first, end in saved.partitions] if saved.sealed_from else []
        if not is_renamed:
            self._with_groups.add(topic)

    def plan(
        self, catalog: Catalog, topics: Collection[tuple[str, str]], cluster_id: str | None, keep_closed: bool
    ) -> None:
        """Choose the topics whose schema IDs are compared, and adjust the catalog for the transactions after its cut.
        These are restored if all later uploads are.

        :param topics: the name of each in the catalog, and in the cluster.
        """
        lacks_registry = cluster_id != catalog.cluster and all(into != SCHEMAS_TOPIC for _name, into in topics)
        may_have_registry = catalog.selection or catalog.incomplete or SCHEMAS_TOPIC in catalog.topics
        for name, into in topics:
            if lacks_registry and (may_have_registry or self.has_uploads(into)):
                self._foreign[into] = set()
            if self.has_uploads(into) and not self.checks_transactions(into):
                catalog.topics[name] = replace(catalog.topics[name], left_out={})
            elif keep_closed:
                catalog.topics[name] = _before_left_out(catalog.topics[name])

    @property
    def has_foreign_topics(self) -> bool:
        return bool(self._foreign)

    def has_uploads(self, topic: str) -> bool:
        return topic in self._saved_ends

    def checks_transactions(self, topic: str) -> bool:
        return self.refuses_transactions and topic in self._with_groups

    def saved_end(self, tp: TopicPartition) -> Offset:
        """The offset at which the later uploads of a partition begin."""
        ends = self._saved_ends[tp.topic]
        return ends[tp.partition] if tp.partition < len(ends) else 0

    def check(self, tp: TopicPartition, batch: Buffer, header: Header) -> None:
        """:raises BackupFailed: the batch is from a transaction that the backup lacks."""
        is_later = self.has_uploads(tp.topic) and header.end_offset > self.saved_end(tp)
        if is_later and header.is_transactional and self.checks_transactions(tp.topic) and not is_delivery(batch):
            raise self._later_transaction(tp.topic)
        if is_later or tp.topic in self._foreign:
            named = schemas_in_batch(batch, header)
            if is_later:
                self.later_schemas.update(named)
            if tp.topic in self._foreign:
                self._foreign[tp.topic].update(named)

    def _later_transaction(self, topic: str) -> BackupFailed:
        outcome = "the topics stay closed" if self.has_begun else "nothing is restored"
        first = "Delete the closed topics and add" if self.has_begun else "Add"
        choice = f"{first} --at {self.made} to restore the backup without any later uploads. Or add"
        return BackupFailed(
            f"{outcome}, because the tier has transactions of {topic} that no backup has. The restored positions "
            "of groups would not match them, so an exactly-once application would repeat or skip output. "
            f"{choice if self.made else 'Add'} --partial-transactions to restore all uploads, and correct the "
            "positions with `nebula group reset` before such an application starts"
        )

    def protect_foreign_ids(
        self,
        cluster: ClusterAccess,
        topics: Collection[str],
        read_source: Callable[[], Iterable[Record]],
        writer: StateWriter,
    ) -> None:
        """Reserve the IDs of those of these filled topics that lack their registry.

        :raises BackupFailed: their records would be decoded with other schemas.
        """
        named = {topic: names for topic, names in self._foreign.items() if topic in topics}
        with writer.unless_refused(ID_PROTECTION):
            for what in protect_ids_without_registry(cluster, named, read_source, writer.notes):
                if not self.accepts_other_schemas:
                    raise BackupFailed(
                        f"the topics stay closed, because their records would be decoded wrongly without {what}. "
                        "To open them all the same, rerun the command with --ignore-schema-ids"
                    )
                writer.notes.append(f"not restored: {what}")

    def report_unknown_schemas(self, registry: SchemaStore, writer: StateWriter) -> None:
        """Name the IDs of later uploads that the registry lacks.

        Among many binary values, some look like an ID. So one far above the registry's last ID gets only a warning.
        """
        limit = max((each.id for each in registry.everything()), default=0) + MIN_SKIPPED
        remote = {name for name in self.later_schemas if isinstance(name, int) and name > limit}
        why = "No other schema gets those; register them again in the registry's IMPORT mode"
        if unknown := missing_schemas(self.later_schemas - remote, registry):
            ids = f"records from the tier seem to name the IDs {join_abridged(unknown, ', ')}"
            writer.missing[f"the schemas that no backup has ({ids}. {why})"] = None
        if unknown := missing_schemas(remote, registry):
            writer.notes.append(
                "not verified: whether records from the tier are plain binary data, or name schemas that no backup "
                f"has, with the IDs {join_abridged(unknown, ', ')}"
            )


def _before_left_out(saved: CatalogTopic) -> CatalogTopic:
    """The topic up to the first range that each partition leaves out. A later restore could not fill that range."""
    stops = {int(number): spans[0][0] for number, spans in saved.left_out.items()}
    spans = [(first, max(first, min(end, stops.get(at, end)))) for at, (first, end) in enumerate(saved.partitions)]
    return replace(saved, partitions=spans)
