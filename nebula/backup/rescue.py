"""Publishes the files of a surviving node to a running cluster, when a majority's disks are lost.

The node's copy of the controller's log gives the topics' configs and partition counts, users, ACLs and quotas. Its
replicas of the internal topics give the positions of groups. Records get new offsets, so those positions are
translated. No file is changed.

In a cluster that is not empty, a run adds the missing users and ACLs, and sets quotas and the configs of the cluster
and of groups again. It keeps the positions of groups, and the configs of existing topics except those in `-c`. Rescued
records are appended to a topic's own, so they replace the values of the same keys.
"""

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import islice
from time import time
from typing import Any, NamedTuple

from nebula.backup.catalog import BackupFailed
from nebula.backup.checking import join_abridged
from nebula.backup.cluster_access import ClusterAccess, ShareProgress, StoredOffset, send_concurrently
from nebula.backup.cluster_defaults import NO_RETENTION, values_to_keep
from nebula.backup.registry_merge import compare_registries
from nebula.backup.rescue_target import (
    TargetComparison,
    compare_target,
    count_repeated,
    exact_copy_advice,
    surplus_keys,
)
from nebula.backup.restore_notes import omitted_schemas
from nebula.backup.schema_ids import (
    ID_PROTECTION,
    SchemaName,
    is_reservation,
    protect_ids_without_registry,
    reserve_schema_ids,
)
from nebula.backup.state_writer import StateWriter
from nebula.backup.survivor import Survivor, catalog_of_state
from nebula.broker.disk.offline import (
    UNDECIDED,
    PartitionFiles,
    classified_batches,
    classified_records,
)
from nebula.client.core.values import KeptTime
from nebula.cluster.admission import Admission
from nebula.cluster.config_edits import INHERITED
from nebula.cluster.configs import DEFINITIONS, FORMER_PARTITIONS, BadConfig, effective_config, validate_configs
from nebula.cluster.equality import config_differences, missing_partitions, named_schemas, without_closing_configs
from nebula.cluster.former_partitions import former_counts, former_counts_config
from nebula.cluster.state import ClusterState
from nebula.cluster.topics import INTERNAL
from nebula.errors.words import format_count
from nebula.levels import ELEVENTH
from nebula.model import Offset, TopicPartition
from nebula.records.committed_progress import WorkerCommit
from nebula.records.record import Record
from nebula.records.retries import STARTS_CONFIG, retry_topic
from nebula.records.schedule_history import ScheduleHistory, TargetCopy
from nebula.records.schedules import PROGRESS, delivery_mark, schedule_topic, target_of
from nebula.schemas.store import SCHEMAS_TOPIC

MAX_RECORDS_IN_FLIGHT = 5000
"""Records that are published before their responses are awaited."""
MAX_UNKNOWN_PARTITIONS = 100_000
"""The partitions that a topic may have if the controller's log is unreadable."""
TRANSACTION_WAIT_S = 30.0
"""How long to wait for the open transactions in a partition that exists already."""
CONFIGS_WHILE_PUBLISHING = {
    "cleanup.policy": "delete",
    **NO_RETENTION,
    "min.insync.replicas": "1",
    "max.message.bytes": str(DEFINITIONS["max.message.bytes"].high),
    "message.timestamp.type": "CreateTime",
    "message.timestamp.before.max.ms": DEFINITIONS["message.timestamp.before.max.ms"].default,
    "message.timestamp.after.max.ms": DEFINITIONS["message.timestamp.before.max.ms"].default,
}
"""Configs of a new topic until its records are published:
it accepts each of them with its timestamp, and deletes none."""
VALIDATION_CONFIGS = ("confluent.key.schema.validation", "confluent.value.schema.validation")
"""Configs that are set only after publishing, because older records may not satisfy them."""


def _temporary_configs(name: str) -> dict[str, str]:
    """The configs of a topic while its records are published."""
    return CONFIGS_WHILE_PUBLISHING | ({"cleanup.policy": "compact"} if target_of(name) else {})


class OffsetTranslation:
    """Maps a partition's old offsets to those in the new cluster. It is filled while the records are published.

    A position never passes a record that another producer has published to the new partition, so no group skips one.
    """

    def __init__(self, first: Offset, wanted: Iterable[Offset]) -> None:
        """
        :param first: the new partition's first offset.
        :param wanted: the old offsets to translate.
        """
        self._next = first
        self._wanted = sorted(set(wanted), reverse=True)
        self._translated: dict[Offset, Offset] = {}
        self.is_exact = True
        """False if the partition has other records before or among the rescued ones, so that positions move back."""

    def published(self, old: Offset, new: Offset) -> None:
        """Note the next record's offsets."""
        while self._wanted and self._wanted[-1] <= old:
            self._translated[self._wanted.pop()] = self._next
        if new == self._next:
            self._next += 1
        else:
            self.is_exact = False

    def __getitem__(self, old: Offset) -> Offset:
        return self._translated.get(old, self._next)

    def commit(self, stored: StoredOffset) -> StoredOffset:
        """A worker's metadata marks later offsets as finished. It is dropped if those now have other records."""
        end = _marked_end(stored)
        is_valid = end == stored.offset or (self[stored.offset], self[end]) == (stored.offset, end)
        return stored._replace(offset=self[stored.offset], metadata=stored.metadata if is_valid else "")

    def position(self, old: ShareProgress) -> ShareProgress:
        spans = (span._replace(first=self[span.first], end=self[span.end]) for span in old.spans or ())
        return ShareProgress(self[old.start], [span for span in spans if span.first < span.end])


def _marked_end(stored: StoredOffset) -> Offset:
    return WorkerCommit.decode((stored.offset, stored.metadata)).end


class PlannedTopic(NamedTuple):
    """A topic as it will be in the new cluster."""

    partitions: int
    configs: dict[str, str]
    limits: dict[str, str]
    """The source's values of the configs that decide which records it accepts and keeps, also the defaults."""


class Rescue:
    """Copies a surviving node's data to a new cluster.
    `notes` collects warnings for the user, and `missing` lists what is not rescued."""

    def __init__(
        self,
        survivor: Survivor,
        topics: Collection[str] = (),
        target: str | None = None,
        undecided: bool = False,
        configs: Mapping[str, str] | None = None,
    ) -> None:
        """
        :param topics: only these, without the cluster's configs, users, ACLs and quotas.
        :param target: publish to this topic instead, and set no group's position.
        :param undecided: also publish transactions whose end is not in the files.
        :param configs: other values for configs of the topics.
        :raises BackupFailed: one of them is not valid.
        """
        try:
            validate_configs(configs or {})
        except BadConfig as error:
            raise BackupFailed(f"the rescue would fail: {error}") from None
        self._survivor = survivor
        self._target = target
        self._states = ("", UNDECIDED) if undecided else ("",)
        self._configs = dict(configs or {})
        self.is_full_rescue = survivor.is_data_directory and not topics and target is None
        self.partitions = [
            (tp, files)
            for tp, files in survivor.partitions
            if tp.topic not in INTERNAL and (not topics or tp.topic in topics)
        ]
        self.partitions.sort(key=lambda each: bool(target_of(each[0].topic)))  # deliveries follow the rescued records
        self._commits = survivor.commits()
        self._shares = survivor.share_positions()
        self.counts: list[int] = []
        """The number of records to publish from each of `partitions`."""
        self.left_out = Counter[str]()
        """The number of other records, by the state of their transactions."""
        self.published = 0
        """The number of records that this run has published."""
        self.notes: list[str] = []
        self.missing: dict[str, None] = {}
        self._topics: dict[str, PlannedTopic] = {}
        """The topics, by their names in the new cluster."""
        self._existing: dict[str, dict[str, str]] = {}
        """The configs in force of those topics that the new cluster has already."""
        self._continued: dict[TopicPartition, tuple[int, OffsetTranslation, Offset]] = {}
        """For the old partitions whose new ones exist: the number of records present, their offsets, and the end."""
        self._refused: set[TopicPartition] = set()
        """The old partitions whose records are not published."""
        self._interrupted: set[str] = set()
        """Existing topics that an earlier rescue has created, and has left with their temporary configs."""

    def into(self, tp: TopicPartition) -> TopicPartition:
        """The partition of the new cluster that gets the records of an old one."""
        return TopicPartition(self._target or tp.topic, tp.partition)

    @property
    def skipped(self) -> int:
        """The number of records that the cluster had already."""
        return sum(present for present, _translation, _end in self._continued.values())

    def present(self, tp: TopicPartition) -> int | None:
        """How many of an old partition's first records the new cluster has; None if that is unknown."""
        if tp in self._continued:
            return self._continued[tp][0]
        return None if tp in self._refused else 0

    # ── the plan ────────────────────────────────────────────────────────────────────────────────────────────────────

    def plan(self, cluster: ClusterAccess) -> None:
        """Count the records, and decide on the topics. Nothing is changed."""
        state = self._survivor.state
        names = {tp.topic for tp, _files in self.partitions}
        if self.is_full_rescue and state is not None:
            names |= state.topics.topics.keys() - INTERNAL
        existing = sorted({self._target or name for name in names} & set(cluster.client.topics(internal=True)))
        for name, configs in zip(existing, send_concurrently(cluster.client.topic_configs, existing), strict=True):
            self._existing[name] = {key: each.value for key, each in configs.items() if each.value is not None}
        self._topics = {self._target or name: self._plan_topic(name) for name in sorted(names)}
        self._compare_configs()
        if state is not None and (self._created or self.is_full_rescue):
            kept = values_to_keep(cluster, catalog_of_state(state), self._created, self.is_full_rescue, self.notes)
            for name in self._created:
                self._topics[name] = self._topics[name]._replace(configs=kept | self._topics[name].configs)
        if self.is_full_rescue and state is not None:
            self.notes.append(self._summary(state))
        self._note_groups()
        if state is None or state.cluster_id != cluster.client.cluster_id():
            self._note_omitted(names)
        spans = self._spans(cluster, self._compare_partition_counts(cluster))
        for tp, files in self.partitions:
            name = self.into(tp).topic
            count, newest_ms = 0, -1
            start = files.start.log_start
            if start < files.start.position.offset:
                why = f"they are only in tiered storage; read them with `{self._restore_command(tp.topic)}`"
                self.missing[f"offsets {start} to {files.start.position.offset - 1} of {tp} ({why})"] = None
            for _file, batch, batch_state in classified_batches(files, start):
                records = min(batch.header.count, batch.end.offset - start)
                if batch_state not in self._states:
                    self.left_out[batch_state] += records
                    continue
                count, newest_ms = count + records, max(newest_ms, batch.header.max_timestamp)
            if files.corruptions or files.quarantined:
                why = "this replica is corrupt or incomplete; another one may have more"
                self.missing[f"some records of {tp} ({why})"] = None
            self.counts.append(sum(1 for _ in self._records(tp, files)) if target_of(name) else count)
            if name in self._existing:
                self._compare_records(cluster, tp, files, spans.get(self.into(tp)), newest_ms)

    @property
    def _created(self) -> set[str]:
        """The topics that get their configs from this rescue."""
        return (self._topics.keys() - self._existing.keys()) | self._interrupted

    def _note_groups(self) -> None:
        """Name the groups that get no position, and those whose configs a rescue of some topics sets."""
        state, old = self._survivor.state, [tp for tp, _files in self.partitions]
        groups = sorted({group for tp in old for found in (self._commits, self._shares) for group in found.get(tp, ())})
        if self._target is not None:
            if groups:
                self.notes.append(
                    f"these groups do not get a position in {self._target}: {join_abridged(groups, ', ')}"
                )
            return
        if not self._survivor.has_all_groups:
            why = "this node lacks partitions of the internal topics, or has unreadable records there"
            self.missing[f"the positions of some groups ({why})"] = None
        if (
            state is not None
            and not self.is_full_rescue
            and (named := [g for g in groups if state.group_configs.get(g)])
        ):
            self.notes.append(f"the configs of these groups replace those in the cluster: {join_abridged(named, ', ')}")

    def _note_omitted(self, names: Collection[str]) -> None:
        """Name the schemas, schedules and retries that `-t` leaves out."""
        available = {tp.topic for tp, _files in self._survivor.partitions}
        self.notes += omitted_schemas(available, names, "rescued")
        if self._target is not None:  # as with a restore, a copy under another name gets only the records
            return
        for name in sorted(available.intersection(map(schedule_topic, names)).difference(names)):
            self.missing[f"the pending schedules of {target_of(name)} (add -t {name})"] = None
        for group in sorted({group for tp, groups in self._shares.items() if tp.topic in names for group in groups}):
            if (name := retry_topic(group)) not in names and group in self._shares.get(TopicPartition(name, 0), ()):
                advice = f"add -t {name} -t {schedule_topic(name)}"
                self.missing[f"the jobs of {group} that wait for a retry ({advice})"] = None

    def _overrides(self, name: str) -> dict[str, str]:
        """The configs on the command line that apply to a topic. Schemas and schedules stay compacted."""
        is_compacted = name == SCHEMAS_TOPIC or target_of(name)
        return {key: value for key, value in self._configs.items() if not (is_compacted and key == "cleanup.policy")}

    def _compare_configs(self) -> None:
        """Find the topics of an interrupted rescue, and name the configs that other topics will lack."""
        for name, configs in self._existing.items():
            planned = self._topics[name]
            if not config_differences(_temporary_configs(name), configs):
                self._interrupted.add(name)
                self.notes.append(f"{name}: an earlier rescue was interrupted, and is continued")
                continue
            for key, value in config_differences(self._overrides(name), configs).items():
                self.notes.append(f"{name}: -c changes {key} from {configs.get(key)} to {value}, for all its records")
            lacking = config_differences(planned.limits | planned.configs, configs | self._overrides(name))
            lacking.pop(FORMER_PARTITIONS, None)  # `_prepare_topic` adds them
            if lacking:
                listed = ", ".join(f"{key}={value}" for key, value in sorted(lacking.items()))
                self.notes.append(f"{name} exists already, and keeps its configs, instead of {listed}")
        if skipped := [name for name in self._topics if self._overrides(name) != self._configs]:
            self.notes.append(f"-c cleanup.policy is not applied to schemas and schedules: {', '.join(skipped)}")

    def _compare_partition_counts(self, cluster: ClusterAccess) -> dict[str, int]:
        """Return the partition counts of the existing topics, and name those that differ from the source's."""
        counts = {name: cluster.partition_count(name) for name in self._existing}
        for name, count in counts.items():
            if count != (wanted := self._topics[name].partitions):
                added = ", so the others are added" if count < wanted else ""
                self.notes.append(
                    f"{name} has {format_count(count, 'partition')} and its source {wanted}{added}."
                    " The records of one key may be in different partitions"
                )
        return counts

    def _spans(self, cluster: ClusterAccess, counts: Mapping[str, int]) -> dict[TopicPartition, tuple[Offset, Offset]]:
        """The first and end offsets of the new partitions, except for those that cannot be read to their end."""
        partitions = [self.into(tp) for tp, _files in self.partitions]
        existing = [tp for tp in partitions if tp.partition < counts.get(tp.topic, 0)]
        ends = cluster.high_watermarks(cluster.available_offsets(existing))
        spans = cluster.offsets_when_stable(ends, TRANSACTION_WAIT_S)
        readable = {tp: span for tp, span in spans.items() if span[1] >= ends[tp]}
        return dict.fromkeys(set(partitions).difference(existing), (0, 0)) | readable

    def _compare_records(
        self,
        cluster: ClusterAccess,
        tp: TopicPartition,
        files: PartitionFiles,
        span: tuple[Offset, Offset] | None,
        newest_ms: int,
    ) -> None:
        """Find the records that an earlier rescue has published to a topic, and whether the others can follow."""
        new = self.into(tp)
        given = {} if new.topic in self._interrupted else self._overrides(new.topic)
        admission = Admission.of(self._existing[new.topic] | given)
        in_force = self._topics[new.topic].configs if new.topic in self._interrupted else admission.configs
        is_compacted = "compact" in effective_config(in_force, "cleanup.policy")
        if span is None:
            comparison = TargetComparison(
                0, "it has no leader, or an open transaction hides its last records; rerun later"
            )
        else:
            stored, translation = cluster.committed_records(new, *span), self._translation(tp, span[0])
            records = self._records(tp, files)
            comparison = compare_target(new, admission, span, stored, records, newest_ms, translation.published)
            self._continued[tp] = comparison.present, translation, span[1]
            if new.topic == SCHEMAS_TOPIC and not comparison.refusal:
                stored = cluster.committed_records(new, *span)
                comparison = self._compare_schemas(comparison, list(stored), list(self._records(tp, files)))
            if is_compacted and not comparison.refusal:
                stored = (each for each in cluster.committed_records(new, *span) if not is_reservation(each))
                self._note_surplus_keys(new, surplus_keys(stored, self._records(tp, files)))
        if comparison.refusal:
            self._refused.add(tp)
            self.missing[f"the records of {new} ({comparison.refusal})"] = None
        elif comparison.follows_others:
            keys = ", and replace the values of the same keys" if is_compacted else ""
            again = (
                "" if comparison.present else ". If it deleted those of an earlier rescue, this publishes them again"
            )
            self.notes.append(f"{new} has or had other records. The rescued ones follow them{keys}{again}")

    def _compare_schemas(
        self, comparison: TargetComparison, own: list[Record], records: list[Record]
    ) -> TargetComparison:
        """Refuse a registry's `records` if an ID would change its meaning, or else note what they will change."""
        merge = compare_registries(own, records, comparison.present)
        if merge.conflicts:
            text = (
                f"this cluster's registry differs from the source's in {join_abridged(merge.conflicts, ', ')}."
                " Rescued records may not be decoded correctly here"
            )
            if comparison.present < len(records):
                return comparison._replace(refusal=f"{text}; {exact_copy_advice(SCHEMAS_TOPIC)}")
            self.notes.append(text)  # the cluster had all of the source's schemas, and has changed them since
        if merge.replaced:
            self.notes.append(f"the rescued schemas delete or replace {join_abridged(merge.replaced, ', ')}")
        if comparison.follows_others:
            self.notes.append(
                "the rescued schemas, compatibility levels and modes are applied to an existing registry. If either"
                " has deleted a schema permanently, its ID may name another schema"
            )
        return comparison

    def _note_surplus_keys(self, tp: TopicPartition, keys: list[bytes]) -> None:
        if target_of(tp.topic):
            keys = [key for key in keys if not key.startswith(PROGRESS)]
        listed = join_abridged([repr(key.decode(errors="replace")) for key in keys], ", ")
        if keys and target_of(tp.topic):
            self.notes.append(
                f"{target_of(tp.topic)} has schedules that the source has cancelled, delivered or never had. They will"
                f" be delivered, unless you run `nebula schedule cancel`: {listed}"
            )
        elif keys:
            self.notes.append(f"{tp} keeps keys that the source has deleted or never had: {listed}")

    def _restore_command(self, name: str) -> str:
        """The command that restores a tiered topic's uploaded records under another name."""
        state = self._survivor.state
        known = state.topics.topics.get(name) if state is not None else None
        url = state.tier_store.url if state is not None and state.tier_store is not None else "s3://BUCKET/PREFIX"
        return (
            f"nebula backup restore {url} --tier-only -t "
            f"{known.topic_id if known is not None else name}={name}-uploaded"
        )

    def _plan_topic(self, name: str) -> PlannedTopic:
        state = self._survivor.state
        local_partitions = {tp.partition for tp, _files in self.partitions if tp.topic == name}
        known = state.topics.topics.get(name) if state is not None else None
        count = max(len(known.partitions) if known is not None else 0, max(local_partitions, default=0) + 1)
        if known is None:
            own = {"cleanup.policy": "compact"} if name == SCHEMAS_TOPIC or target_of(name) else {"retention.ms": "-1"}
            if (self._target or name) not in self._existing:
                ((key, value),) = own.items()
                self.notes.append(
                    f"{name}: its configs and partition count cannot be read here; it is created with {key}={value}"
                )
        else:
            inherited = {
                key: value for key, value in known.configs.items() if key in INHERITED and not self.is_full_rescue
            }
            own = without_closing_configs({**inherited, **known.own})
            own.pop(STARTS_CONFIG, None)  # the records get other offsets
        if self._survivor.is_data_directory and (absent := sorted(set(range(count)) - local_partitions)):
            numbers = ", ".join(map(str, absent))
            why = "this node has no replica; rescue another node's directory for it"
            self.missing[f"partition {numbers} of {name} ({why})"] = None
        limits = {key: effective_config(known.configs, key) for key in INHERITED} if known is not None else {}
        before, after = (each.get("cleanup.policy", "") for each in (own | limits, self._configs))
        if "compact" in after and "compact" not in before:
            self.notes.append(f"{name}: compaction will delete records without a key, and all but the last of each key")
        return PlannedTopic(count, own | self._overrides(self._target or name), limits)

    def _summary(self, state: ClusterState) -> str:
        groups = {group for found in (self._commits, self._shares) for by_group in found.values() for group in by_group}
        catalog = catalog_of_state(state)
        return (
            f"also in this directory: configs, groups ({len(groups)}), users ({len(state.access.users.credentials)}),"
            f" ACLs ({len(catalog.rules or ())}) and quotas ({len(catalog.quotas)}). The configs of the cluster and of"
            " groups, the quotas, and missing users and ACLs are set, also those that were changed or removed in the"
            " cluster"
        )

    # ── carrying it out ─────────────────────────────────────────────────────────────────────────────────────────────

    def run(self, cluster: ClusterAccess, progress: Callable[[int], object]) -> None:
        """Carry out the plan. `progress` is called with the number of records just published."""
        writer = StateWriter(cluster)
        self.notes = writer.notes
        writer.missing |= self.missing
        self.missing = writer.missing
        send_concurrently(lambda name: self._prepare_topic(cluster, writer, name), self._topics)
        translations = {
            tp: self._publish(cluster, tp, files, progress) for tp, files in self.partitions if tp not in self._refused
        }
        with writer.unless_refused(ID_PROTECTION):
            self._protect_schema_ids(cluster)
        state = self._survivor.state
        if self.is_full_rescue and state is not None:
            writer.configs(catalog_of_state(state))
            writer.access(catalog_of_state(state))
        if self._target is None:
            self._position_groups(writer, translations)
        send_concurrently(
            lambda name: writer.open_topic(name, self._topics[name].configs, _temporary_configs(name)), self._created
        )

    def _protect_schema_ids(self, cluster: ClusterAccess) -> None:
        """Keep other schemas from getting the IDs that the published partitions may name."""
        state, client = self._survivor.state, cluster.client
        if SCHEMAS_TOPIC in self._topics:  # the survivor may lack the last schemas
            reserve_schema_ids(client)
        elif state is None or (SCHEMAS_TOPIC in state.topics.topics and state.cluster_id != client.cluster_id()):
            named: dict[str, set[SchemaName]] = {}
            for tp, files in (each for each in self.partitions if each[0] not in self._refused):
                named.setdefault(tp.topic, set()).update(named_schemas(self._records(tp, files)))
            taken = protect_ids_without_registry(cluster, named, self._survivor.schemas, self.notes)
            self.missing |= dict.fromkeys(taken)

    def _prepare_topic(self, cluster: ClusterAccess, writer: StateWriter, name: str) -> None:
        count, configs, _limits = self._topics[name]
        if name not in self._existing:
            own = {key: value for key, value in configs.items() if key not in VALIDATION_CONFIGS}
            writer.create_topic(name, count, -1, own, {**self._overrides(name), **_temporary_configs(name)})
            return
        if missing_partitions(count, actual := cluster.partition_count(name)):
            cluster.client.add_partitions(name, count)
        # The records keep their partitions, so a repeated ID must also be looked up by the source's counts.
        counts = former_counts(configs) | ({count: int(time() * 1000)} if count < actual else {})
        if counts and cluster.level() >= ELEVENTH:
            cluster.set_configs(name, former_counts_config(counts, former_counts(cluster.own_configs(name))))
        if self._overrides(name) and name not in self._interrupted:
            cluster.set_configs(name, self._overrides(name))

    def _records(self, tp: TopicPartition, files: PartitionFiles) -> Iterator[Record]:
        """The records to publish. Of schedules only those that the target lacks, because each is delivered once it is
        due."""

        def read() -> Iterator[Record]:
            return (each for each, state in classified_records(files, files.start.log_start) if state in self._states)

        if not target_of(self.into(tp).topic):
            return read()
        copy, present = self._target_copy(tp.topic)
        history = ScheduleHistory(copy, read())
        self.missing |= dict.fromkeys(history.losses(copy.name))
        return history.remaining(read(), history.corrections(present))

    def _target_copy(self, name: str) -> tuple[TargetCopy, set[bytes | None]]:
        """The rescued part of a schedule topic's target, and its delivery IDs. Partitions that this node lacks count as
        complete."""
        target, known = target_of(name), self._survivor.state.topics.topics if self._survivor.state else {}
        ends, present = dict[int, Offset](), set[bytes | None]()
        for tp, files in (row for row in self._survivor.partitions if row[0].topic == target):
            for record, state in classified_records(files, files.start.log_start):
                if state in self._states:
                    present.add(delivery_mark(record.headers))
                elif state == UNDECIDED:
                    ends.setdefault(tp.partition, record.offset)
            ends.setdefault(tp.partition, files.end.offset)
        count = len(known[target].partitions) if target in known else MAX_UNKNOWN_PARTITIONS
        target_id, own_id = (known[each].topic_id if each in known else "" for each in (target, name))
        return TargetCopy(target, target_id, own_id, [ends.get(n, sys.maxsize) for n in range(count)]), present

    def _translation(self, tp: TopicPartition, first: Offset) -> OffsetTranslation:
        """A translation of the groups' positions in `tp`, for a new partition that starts at `first`."""
        wanted = [at for each in self._commits.get(tp, {}).values() for at in (each.offset, _marked_end(each))]
        for position in self._shares.get(tp, {}).values():
            wanted += [position.start, *(offset for span in position.spans or () for offset in span[:2])]
        return OffsetTranslation(first, wanted)

    def _publish(
        self, cluster: ClusterAccess, tp: TopicPartition, files: PartitionFiles, progress: Callable[[int], object]
    ) -> OffsetTranslation:
        """Publish a partition's records in order, after those that an earlier rescue has published."""
        present, translation, end = self._continued.get(tp) or (0, self._translation(tp, 0), 0)
        topic, partition = new = self.into(tp)

        def send(record: Record) -> Any:
            timestamp = KeptTime(record.timestamp)
            return cluster.client.publish_later(
                topic, record.key, record.value, partition=partition, headers=record.headers, timestamp_ms=timestamp
            )

        records = islice(self._records(tp, files), present, None)
        if present:
            progress(present)
        gaps: list[tuple[Offset, Offset]] = []  # written by others since the comparison, possibly by another rescue
        while sent := [(record.offset, send(record)) for record in islice(records, MAX_RECORDS_IN_FLIGHT)]:
            for old, future in sent:
                offset = future.result()["offset"]
                translation.published(old, offset)
                if offset > end:
                    gaps.append((end, offset))
                end = offset + 1
            self.published += len(sent)
            progress(len(sent))
        if gaps:
            first, stable = cluster.offsets([new])[new]
            spans = ((max(start, first), min(stop, stable)) for start, stop in gaps)
            others = (record for span in spans for record in cluster.committed_records(new, *span))
            if repeated := count_repeated(others, islice(self._records(tp, files), present, None)):
                why = f"{repeated:,} records are repeated, because another rescue ran at the same time"
                self.missing[f"{new} ({why}; for an exact copy, {exact_copy_advice(tp.topic)})"] = None
        return translation

    def _position_groups(self, writer: StateWriter, translations: Mapping[TopicPartition, OffsetTranslation]) -> None:
        """Set the positions of groups, except in partitions where they have one in the new cluster."""
        commits: dict[str, dict[TopicPartition, StoredOffset]] = {}
        shares: dict[str, dict[TopicPartition, ShareProgress]] = {}
        for tp, translation in translations.items():
            for group, stored in self._commits.get(tp, {}).items():
                commits.setdefault(group, {})[tp] = translation.commit(stored)
            for group, position in self._shares.get(tp, {}).items():
                shares.setdefault(group, {})[tp] = translation.position(position)
            if not translation.is_exact and (tp in self._commits or tp in self._shares):
                self.notes.append(
                    f"{tp} also has other records. "
                    "Its groups start before those records, so they consume the rescued records again"
                )
        state = self._survivor.state
        if state is not None and not self.is_full_rescue:
            for group in [*commits, *shares]:
                writer.group_configs(group, state.group_configs.get(group, {}))
        has_kept = [
            *send_concurrently(lambda group: writer.commit(group, commits[group], only_missing=True), commits),
            *send_concurrently(lambda group: writer.position(group, shares[group], only_missing=True), shares),
        ]
        if groups := [group for group, differs in zip([*commits, *shares], has_kept, strict=True) if differs]:
            self.notes.append(
                "these groups keep their positions in this cluster, which differ from those in the directory, so they"
                f" may skip or repeat records: {join_abridged(sorted(groups), ', ')}"
            )
