"""Restores a backup into a running cluster: all of it into a new cluster, or single topics into any cluster.

While a topic is being filled, it is *closed*: it refuses producers, and deletes no records. Then the groups get their
offsets, and finally the topics are *opened* by setting their own configs. An interrupted restore resumes when it is
rerun. Data that is corrupt or refused is reported and skipped.

Topics keep their replication factor, up to the number of nodes. A restore of single topics sets no defaults of the
cluster: its topics keep the limits that they inherited, but not inherited compression or segment sizes. The positions
in a bucket are used only for topics that the backup lacks, because they would be ahead of its other topics.
"""

import threading
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import FIRST_EXCEPTION, CancelledError, ThreadPoolExecutor, wait
from dataclasses import replace
from time import monotonic, time
from typing import NamedTuple

from nebula.backup.batch_checks import BatchChecks
from nebula.backup.catalog import ID_DIGITS, WHOLE_CLUSTER, BackupFailed, Catalog, CatalogTopic
from nebula.backup.checking import DOWNLOADS, GIVEN_UP, Gap, batches_between, join_abridged, merged
from nebula.backup.chunk_files import ChunkName, chunks, mark_sealed
from nebula.backup.closed_topics import ClosedTopics
from nebula.backup.cluster_access import ClusterAccess, check_same_cluster, send_concurrently
from nebula.backup.cluster_defaults import NO_RETENTION, POLICY, values_to_keep
from nebula.backup.making import TIERED, WAS_MIRRORED
from nebula.backup.places import BackupBucket, BackupFile, Place
from nebula.backup.restore_requests import group_into_requests
from nebula.backup.restored_groups import RestoredGroups
from nebula.backup.restored_mirrors import RestoredMirrors
from nebula.backup.schedule_reconciliation import reconcile
from nebula.backup.schema_ids import ID_PROTECTION, is_reservation, read_registry, reservations, reserve_schema_ids
from nebula.backup.state_writer import StateWriter
from nebula.backup.tier_references import (
    ObjectRange,
    TierListing,
    current_topic,
    lost_ends,
    never_uploaded,
    unkept_records,
    with_former_counts,
)
from nebula.backup.waiting_retries import retries_to_restore
from nebula.client.core.records.committed_batches import batch_for_restore
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import FORMER_PARTITIONS, ORDINARY, RESTORING, UNRECONCILED, effective_config
from nebula.cluster.equality import (
    LogSide,
    RecordDifference,
    compare_records,
    config_differences,
    have_same_batches,
    missing_partitions,
    missing_schemas,
    records_between,
)
from nebula.errors.client import ClientError, InvalidConfig, OutOfOrderSequence
from nebula.levels import ELEVENTH
from nebula.model import Offset, TopicPartition
from nebula.records.record import Record, build_batch
from nebula.records.retries import GROUP_CONFIG, without_owner
from nebula.records.schedule_history import TargetCopy
from nebula.records.schedules import schedule_topic, target_of
from nebula.records.tier_metadata import DESCRIBE_UPLOADS_S
from nebula.schemas.store import SCHEMAS_TOPIC

CONFIGS_WHILE_FILLING = {
    RESTORING: "true",
    **NO_RETENTION,
    "cleanup.policy": "delete",
    "min.insync.replicas": "1",
}
"""The configs of a closed topic. Retention would delete old records before the restore has finished, and the cluster
may have fewer nodes than the topic's min.insync.replicas. Each batch is still stored by a majority."""
FAST_BYTES_PER_S = 1 << 20
"""A request is large only if the previous one had this rate. On a slow link it would time out."""
MAX_CONCURRENT_PARTITIONS = 4
"""Partitions that are restored from a bucket at the same time. They share `DOWNLOADS`."""
MAX_ATTEMPTS, RETRY_BACKOFF_S = 20, 0.2
"""The attempts of a request that fails with a retriable error, and the first backoff, which grows."""
START_AGAIN_ADVICE = "Restore it under another name, or delete the topic with all its records and restore it again"


class TopicToRestore(NamedTuple):
    """A topic to restore."""

    name: str
    """The topic's name in the backup."""
    into: str
    """The topic's name in the cluster."""

    @classmethod
    def parse(cls, text: str) -> TopicToRestore:
        """Parse NAME or NAME=NEW_NAME."""
        name, _, into = text.partition("=")
        return cls(name, into or name)


class Restorer:
    """The steps of a restore, which `Restore.run` calls in their order. `notes` collects warnings for the user."""

    def __init__(
        self,
        cluster: ClusterAccess,
        store: Place,
        catalog: Catalog,
        configs: Mapping[str, str] | None = None,
        latest: bool = False,
        with_deleted: bool = False,
        *,
        checks: BatchChecks | None = None,
        keep_closed: bool = False,
    ) -> None:
        """
        :param configs: replace the configs that the topics had.
        :param latest: include the records that reached the tier after the backup.
        :param with_deleted: the catalog includes the deleted records that the tier keeps.
        """
        self._cluster = cluster
        self._client = cluster.client
        self._cluster_id = self._client.cluster_id()
        cluster.forget_other_addresses()
        self._store = store
        self._catalog = replace(
            catalog, topics={name: _mark_if_ordinary(name, each) for name, each in catalog.topics.items()}
        )
        self._latest, self._with_deleted, self._keep_closed = latest, with_deleted, keep_closed
        self._checks = checks or BatchChecks(catalog.made)
        self._gaps: dict[TopicPartition, set[Gap]] = {}
        self._configs = dict(configs or {})
        self._copied = chunks(store.names())
        mark_sealed(self._copied, catalog)
        self._tier = TierListing(store, catalog.cluster)
        self._ranges: dict[tuple[str, int], list[ObjectRange]] = {}
        """The offsets that are in the tier, by topic id and partition."""
        self._opened: set[str] = set()
        """Topics that an interrupted restore has already opened."""
        self._refused: set[str] = set()
        """Topics that the cluster has refused to create."""
        self._inherited: dict[str, str] = {}
        """Topic configs that stand in for defaults of the cluster which are not restored."""
        self._downloads = DOWNLOADS
        """Objects that each partition downloads ahead."""
        self._is_link_fast = False
        self._unreconciled: dict[TopicToRestore, str] = {}
        """The value of `UNRECONCILED` for each schedule topic that is restored together with its target."""
        self._closed = ClosedTopics(cluster, store)
        self._is_continued = False
        """Whether an earlier restore has begun some of the topics."""
        self._writer = StateWriter(cluster)
        self._groups = RestoredGroups(cluster, self._catalog, self._writer)
        self._mirrors = RestoredMirrors(self._client, catalog, self._writer)
        self.notes = self._writer.notes
        self.missing = self._writer.missing
        """Descriptions of the data that could not be restored, as an ordered set."""
        if latest and isinstance(store, BackupFile):
            truncation = f"{store.path} is truncated" if store.is_cut_off() else ""
            if why := store.corruption(f"catalogs/{catalog.made}.json") or truncation:
                self.missing[f"any newer restore point ({why})"] = None

    def check_cluster(self, refresh: bool = True) -> None:
        """Check that the client still uses the cluster with which the restore began.
        Without `refresh`, no request is sent.

        :raises BackupFailed: it has failed over to another one,
            whose topics of the same names would pass for the restored ones.
        """
        if refresh:
            self._client.topics()
        check_same_cluster("restore", self._cluster_id, self._client.cluster_id())

    def use_uploaded_schemas(self, chunk: ChunkName, topics: list[TopicToRestore]) -> list[TopicToRestore]:
        """Take the topic `_schemas` from the tier, and return the topics to restore.

        It is left out if no backup has it, and the cluster has a registry of its own.
        """
        self._copied[chunk.topic, 0] = [chunk]
        is_optional = not self._catalog.topics[SCHEMAS_TOPIC].sealed_from and len(topics) > 1
        if is_optional and SCHEMAS_TOPIC in self._client.topics() and not self._closed.is_closed(SCHEMAS_TOPIC):
            self.missing["the schemas in the tier (this cluster has a registry, whose IDs may differ)"] = None
            return [topic for topic in topics if topic.into != SCHEMAS_TOPIC]
        return topics

    def compare_defaults(self, topics: list[TopicToRestore], is_whole: bool) -> None:
        """Choose the inherited values that the topics get as their own. See `values_to_keep`, which may refuse."""
        self._inherited = values_to_keep(self._cluster, self._catalog, [t.into for t in topics], is_whole, self.notes)

    def _will_be_compacted(self, topic: TopicToRestore) -> bool:
        saved = self._catalog.topics[topic.name]
        policy = self._configs.get(POLICY, self._effective_config(saved, POLICY))
        return "compact" in policy or _needs_compaction(topic.into, saved)

    def _overrides(self, topic: TopicToRestore) -> dict[str, str]:
        """The configs on the command line that apply to a topic. A tiered topic would refuse compaction when it is
        opened, and retention would then delete the last values of its keys."""
        overrides = dict(self._configs)
        if overrides.get(POLICY) != "compact" and _needs_compaction(topic.into, self._catalog.topics[topic.name]):
            overrides.pop(POLICY, None)
        if overrides.get(TIERED, "").lower() == "true" and self._will_be_compacted(topic):
            del overrides[TIERED]
        return overrides

    def _topic_configs(self, topic: TopicToRestore) -> dict[str, str]:
        own = {**self._inherited, **self._catalog.topics[topic.name].configs, **self._overrides(topic)}
        own.pop(UNRECONCILED, None)
        own = _applicable_configs(own, topic, self._cluster)
        return own | ({UNRECONCILED: self._unreconciled[topic]} if topic in self._unreconciled else {})

    def _hold_schedules(self, topics: list[TopicToRestore]) -> None:
        """Choose the schedule topics that deliver nothing until `reconcile_schedules`."""
        for topic in topics:
            name = self._catalog.topics[topic.name].schedule_target(topic.name)
            if name and TopicToRestore(name, target_of(topic.into)) in topics:
                schedules, target = self._catalog.topics[topic.name], self._catalog.topics[name]
                ends = [end for _first, end in target.partitions]
                copy = TargetCopy(name, target.id[:ID_DIGITS], schedules.id[:ID_DIGITS], ends)
                earlier = schedules.configs.get(UNRECONCILED, WAS_MIRRORED)
                self._unreconciled[topic] = copy.encode() if earlier == WAS_MIRRORED else earlier

    def with_dependents(self, topics: list[TopicToRestore]) -> list[TopicToRestore]:
        """Add the schedule topics of those that keep their names, and the retry topics of their queues.
        One that is open in the cluster, with its schedule topic, is left as it is."""
        own, saved = _under_own_names(topics), self._catalog.topics
        schedules = [name for name in saved if saved[name].schedule_target(name) in own]
        named = {name for topic in topics for name in topic}
        names = [name for name in (*schedules, *retries_to_restore(self._catalog, own)) if name not in named]
        existing = set(self._client.topics(internal=True)) if names else set()
        lacking = {target_of(name) or name for name in names if name not in existing or self._closed.is_closed(name)}
        added = [TopicToRestore(name, name) for name in names if (target_of(name) or name) in lacking]
        for kept in sorted({TopicToRestore(name, name) for name in names}.difference(added)):
            # In the backup's own cluster, it has newer retries than the backup.
            if self._cluster_id != self._catalog.cluster and not self._is_restored(kept):
                self.missing[f"the records of {kept.name} (the cluster has another topic of that name)"] = None
        return [*topics, *added]

    def _is_restored(self, topic: TopicToRestore) -> bool:
        objects = self._tier.usable(self._catalog, topic.name)
        self._ranges |= {(self._catalog.topics[topic.name].id, number): row for number, row in objects.items()}
        return _are_filled(self._cluster, self._catalog, [topic]) and self._has_same_records(topic)

    def check_topics(self, topics: list[TopicToRestore]) -> int:
        """Check that the topics can be restored, and return how many offsets they cover.

        :raises BackupFailed: one is not in the backup, or is in the cluster already.
        """
        existing = set(self._client.topics(internal=True))
        already_open = [topic for topic in topics if topic.into in existing and not self._closed.is_closed(topic.into)]
        # Topics are opened when all are full.
        was_opening = len(already_open) < len(topics) and all(topic.into in existing for topic in topics)
        if len({topic.into for topic in topics}) < len(topics):
            raise BackupFailed("two topics cannot be restored under one name")
        for topic in topics:
            if topic.name not in self._catalog.topics:
                known = join_abridged(sorted(self._catalog.topics), ", ") or "none"
                raise BackupFailed(f"the backup has no topic {topic.name!r}; it has: {known}")
        schedule_topics = {name for name, saved in self._catalog.topics.items() if saved.schedule_target(name)}
        _check_schedule_targets(
            [topic for topic in topics if topic.name in schedule_topics or not target_of(topic.name)]
        )
        self._include_tier(topics)
        self._checks.plan(self._catalog, topics, self._cluster_id, self._keep_closed)
        is_resumed = bool(already_open) and was_opening and _are_filled(self._cluster, self._catalog, topics)
        if other := next((topic for topic in already_open if not (is_resumed and self._has_same_records(topic))), None):
            raise BackupFailed(
                f"the cluster already has a topic {other.into!r}. Restore it under another name or, if the existing "
                "topic's records are not needed, delete that topic"
            )
        self._opened = {topic.into for topic in already_open}
        send_concurrently(self._compare_configs, already_open)
        self._hold_schedules(topics)
        for topic in topics:
            if (
                self._topic_configs(topic).get(TIERED)
                == self._topic_configs(topic).get("remote.log.copy.disable")
                == "true"
            ):
                self.notes.append(
                    f"{topic.into} has remote.log.copy.disable=true, so all its records will stay on the disks. "
                    "To upload them, add"
                    " -c remote.log.copy.disable=false and a -c local.retention.bytes=BYTES"
                )
        for key, kind in ((TIERED, "compacted topics"), (POLICY, "schemas and schedules")):
            if key in self._configs and (
                skipped := [topic.into for topic in topics if key not in self._overrides(topic)]
            ):
                self.notes.append(
                    f"-c {key}={self._configs[key]} is not applied to {kind}: {join_abridged(skipped, ', ')}"
                )
        names = {topic.name for topic in topics}
        for topic in sorted(topics):
            if (schedules := schedule_topic(topic.name)) in schedule_topics and schedules not in names:
                self.notes.append(
                    f"the scheduled records of {topic.name} are not restored without {_schedules_option(topic)}"
                )
        has_all = names == self._catalog.topics.keys()
        for name, what in self._catalog.incomplete:
            if name in names or (has_all and name in ("", WHOLE_CLUSTER)) or (not name and _under_own_names(topics)):
                self.missing[f"what the backup lacks: {what}"] = None
        return sum(end - first for topic in topics for first, end in self._catalog.topics[topic.name].partitions)

    def check_uploads(self, topics: list[TopicToRestore], is_dry_run: bool) -> None:
        """Check the uploads after the backup before any is copied, so that the user can still choose the backup alone.
        Topics that no backup has are checked only while they are copied, which halves the downloads.

        :raises BackupFailed: see `BatchChecks.check`.
        """
        for name, into in (each for each in topics if self._checks.checks_transactions(each.into)):
            saved = self._catalog.topics[name]
            for number, (first, end) in enumerate(saved.partitions if saved.sealed_from else ()):
                tp = TopicPartition(into, number)
                deque(self._batches(saved, tp, max(first, self._checks.saved_end(tp)), end), 0)
            if is_dry_run and not saved.sealed_from:
                self.notes.append(f"not verified: whether {name} has transactions, which a restore finds as it copies")

    def check_groups(self, topics: list[TopicToRestore], is_whole: bool) -> None:
        """:raises BackupFailed: a group whose positions are to be set has members."""
        names = _under_own_names(topics)
        closed = names - self._opened - self._refused
        self._groups.check_stopped(closed, only_missing=not is_whole or bool(self._opened))

    def check_tier(self, topics: list[TopicToRestore]) -> None:
        """For a dry run, name as missing the tiered storage that a cluster without a tier would refuse."""
        tiered = [each.into for each in topics if self._topic_configs(each).get(TIERED) == "true"]
        if tiered and not self._cluster.has_tier():
            why = f"this cluster has no tier. Start its nodes with --tier, or add -c {TIERED}=false"
            self.missing[f"tiered storage for {join_abridged(tiered, ', ')} ({why})"] = None

    def _include_tier(self, topics: list[TopicToRestore]) -> None:
        """Find the ranges that tiered topics have in the bucket, and adjust their offsets."""
        tier = self._tier
        unknown_ends, undescribed = list[str](), list[str]()
        for name in sorted({topic.name for topic in topics}):
            before = self._catalog.topics[name]
            is_extended = self._latest and before.id[:ID_DIGITS] in tier.topic_ids
            descriptions = tier.descriptions(before.id[:ID_DIGITS]) if is_extended else {}
            objects = tier.usable(self._catalog, name, self._latest)
            if not objects and not descriptions and name not in self._catalog.tier_ends:
                continue
            current = current_topic(self._catalog, name, objects, self._copied, self._latest, tier.log_start)
            final_ends = tier.final_ends(before.id[:ID_DIGITS]) if is_extended else {}
            # New partitions may have no objects yet.
            count = max([max(final_ends, default=0) + 1, *(each.partitions for each in descriptions.values())])
            current.topic.partitions.extend([(0, 0)] * (count - len(current.topic.partitions)))
            # A restore point is whole without the records that were written after it.
            (current.expired if before.sealed_from else current.lost).extend(
                never_uploaded(name, current.topic, descriptions, final_ends)
            )
            current.expired.extend(unkept_records(name, current.topic, descriptions) if self._with_deleted else ())
            self._catalog.topics[name] = with_former_counts(current.topic, before, descriptions, int(time() * 1000))
            self._ranges |= {(before.id, number): row for number, row in objects.items()}
            if self._latest:  # the cluster itself had deleted them, or they are newer than the backup
                self.notes += [f"not restored: {what}" for what in current.expired]
            else:
                self.missing |= dict.fromkeys(current.expired)
            self.missing |= dict.fromkeys(
                [*current.lost, *lost_ends(name, current.topic, descriptions, tier.log_start)]
            )
            for number, (_first, end) in enumerate(current.topic.partitions if is_extended else ()):
                if number in descriptions and number not in final_ends:
                    unknown_ends.append(f"{name}-{number} from offset {end}")
                elif number not in final_ends:
                    undescribed.append(f"{name}-{number}")
            later = sum(end for _, end in current.topic.partitions) - sum(end for _, end in before.partitions)
            if later or (is_extended and not before.sealed_from):  # the backup has not copied the topic
                for into in (topic.into for topic in topics if topic.name == name):
                    self._checks.add_uploads(into, before, is_renamed=into != name)
            if later and self._catalog.made:
                self.notes.append(f"{name} includes {later:,} offsets that were uploaded to the tier after the backup")
        self.notes += _unverified_notes(unknown_ends, undescribed)

    def _has_same_records(self, topic: TopicToRestore) -> bool:
        """Whether an open topic has the backup's records, as far as retention and compaction have left them."""
        saved = self._catalog.topics[topic.name]
        partitions = [TopicPartition(topic.into, number) for number in range(len(saved.partitions))]
        actual = self._cluster.offsets(partitions)
        for tp, (first, end) in zip(partitions, saved.partitions, strict=True):
            begin = max(first, actual[tp][0])
            if any(each.only_in != "source" for each in self._differences(saved, tp, begin, end)):
                return False
        return True

    def _effective_config(self, saved: CatalogTopic, name: str) -> str:
        """The value that a config had in the backup's cluster."""
        return effective_config({**topic_defaults(self._catalog.defaults), **saved.configs}, name)

    def _differences(
        self, saved: CatalogTopic, tp: TopicPartition, begin: Offset, end: Offset
    ) -> list[RecordDifference]:
        """Compare the cluster's records between two offsets with the backup's, which is the source.
        Offsets that the backup has lost are not compared."""
        is_compacted = "compact" in self._effective_config(saved, "cleanup.policy")
        last = saved.partitions[tp.partition][1]
        wanted = (row[0] for row in self._batches(saved, tp, begin, min(last, end)))
        if have_same_batches(wanted, self._cluster.committed_batches(tp, begin, end)):
            return []
        last = last if is_compacted else min(last, end)

        def read(side: LogSide) -> Iterable[Record]:
            if side == "source":
                return records_between((row[0] for row in self._batches(saved, tp, begin, last)), begin, last)
            stored = self._cluster.committed_records(tp, begin, end)
            return (each for each in stored if each.offset < last or not is_reservation(each))

        found = compare_records(read, end, is_compacted)[1]
        return [each for each in found if not any(gap.first <= each.offset < gap.end for gap in self._gaps.get(tp, ()))]

    def _compare_configs(self, topic: TopicToRestore) -> None:
        """Report the configs that an open topic lacks.
        They are not set, because someone else may have created the topic."""
        actual = {name: each.value for name, each in self._client.topic_configs(topic.into).items()}
        for name, value in config_differences(self._topic_configs(topic), actual).items():
            if name not in self._configs:
                self.missing[f"{name}={value} of topic {topic.into} (it was open already, with another value)"] = None

    def fill_topics(self, topics: list[TopicToRestore], on_progress: Callable[[int], object]) -> None:
        """Create the topics and fill them. `on_progress` is called with the number of offsets just covered."""
        existing, nodes = set(self._client.topics(internal=True)), len(self._client.nodes())
        self.check_cluster(refresh=False)
        self._checks.has_begun = True

        def prepare(topic: TopicToRestore) -> None:
            saved = self._catalog.topics[topic.name]
            count, overrides = len(saved.partitions), self._overrides(topic)
            if topic.into in self._opened:
                return
            if topic.into in existing:
                self._is_continued = True
                own, wanted = self._cluster.own_configs(topic.into), self._topic_configs(topic) | CONFIGS_WHILE_FILLING
                if self._will_be_compacted(topic) and TIERED not in overrides and own.get(TIERED) == "true":
                    raise BackupFailed(
                        f"{topic.into} is tiered here, and compacted in this backup. {START_AGAIN_ADVICE}"
                    )
                outdated = self._closed.outdated_configs(*topic, own, wanted, overrides, self.notes)
                self._cluster.set_configs(topic.into, {**dict.fromkeys(outdated), **overrides, **CONFIGS_WHILE_FILLING})
                actual = self._cluster.partition_count(topic.into)
                if (lacking := missing_partitions(count, actual)) is None:
                    raise BackupFailed(
                        f"{topic.into} has {actual} partitions, and {count} in this backup. {START_AGAIN_ADVICE}"
                    )
                if lacking:
                    self._client.add_partitions(topic.into, count)
                return
            required = {**overrides, **CONFIGS_WHILE_FILLING}
            if ORDINARY in self._topic_configs(topic):
                required[ORDINARY] = "true"
            try:
                self._writer.create_topic(
                    topic.into, count, min(saved.replicas, nodes), self._topic_configs(topic), required
                )
            except ClientError as error:
                # Skipping the topic does not help after a mistake in the command, or if it is the only one.
                if isinstance(error, InvalidConfig) or len(topics) == 1:
                    raise
                self._refused.add(topic.into)
                with self._writer.unless_refused(f"topic {topic.into}"):
                    raise

        send_concurrently(prepare, topics)
        partitions = [
            (self._catalog.topics[topic.name], TopicPartition(topic.into, number), first, end)
            for topic in topics
            if topic.into not in self._refused
            for number, (first, end) in enumerate(self._catalog.topics[topic.name].partitions)
        ]
        if isinstance(self._store, BackupBucket) and len(partitions) > 1:
            return self._fill_concurrently(partitions, on_progress)
        for each in partitions:
            self._fill_partition(*each, on_progress)

    def _fill_concurrently(
        self,
        partitions: list[tuple[CatalogTopic, TopicPartition, Offset, Offset]],
        on_progress: Callable[[int], object],
    ) -> None:
        """Fill several partitions at a time.
        After an error or an interruption, each stops after its current request."""
        threads = min(MAX_CONCURRENT_PARTITIONS, max(1, sum(first < end for _saved, _tp, first, end in partitions)))
        self._downloads = DOWNLOADS // threads
        lock, stopped = threading.Lock(), threading.Event()

        def advance(count: int) -> None:
            if stopped.is_set():
                raise CancelledError
            with lock:
                on_progress(count)

        pool = ThreadPoolExecutor(threads, "restore")
        try:
            filling = [pool.submit(self._fill_partition, *each, advance) for each in partitions]
            for ended in wait(filling, return_when=FIRST_EXCEPTION).done:
                ended.result()
        finally:
            stopped.set()
            pool.shutdown(cancel_futures=True)

    def _fill_partition(
        self,
        saved: CatalogTopic,
        tp: TopicPartition,
        first: Offset,
        end: Offset,
        on_progress: Callable[[int], object],
    ) -> None:
        at, attempts = self._resume_offset(saved, tp, first), 0
        on_progress(max(0, min(at, end) - first))
        while at < end:
            try:
                batches = self._batches(saved, tp, max(at, first), end)
                for data, request_end in group_into_requests(batches, at, end, lambda: self._is_link_fast):
                    began = monotonic()
                    self._cluster.restore_batches(tp, data)
                    self._is_link_fast = len(data) >= (monotonic() - began) * FAST_BYTES_PER_S
                    on_progress(request_end - max(at, first))
                    at, attempts = request_end, 0
            except ClientError as error:  # some batches may have been stored
                attempts += 1
                self._is_link_fast = False
                # OutOfOrderSequence means that earlier batches are not committed yet.
                if not error.retriable and not isinstance(error, OutOfOrderSequence):
                    raise
                if attempts == MAX_ATTEMPTS:
                    text = (
                        f"{tp} no longer accepts records. "
                        f"Run `nebula doctor` for the reason ({error.text or error.what})"
                    )
                    raise BackupFailed(f"{text}. Then rerun the command: it resumes where it stopped") from error
                self._cluster.pause(RETRY_BACKOFF_S * attempts)
                at = self._resume_offset(saved, tp, max(first, at))
        if first:
            self._client.delete_records(*tp, first)

    def _resume_offset(self, saved: CatalogTopic, tp: TopicPartition, first: Offset) -> Offset:
        """The end of a partition that is being filled. Its records from `first` on must be those of the backup.
        The comparison reads them all, so it also checks the batches that an earlier command has copied.

        Below level 5, a change of the partition's members, as after the loss of a disk, takes an offset.
        An earlier restore may also have skipped records. Both are named as missing.

        :raises BackupFailed: the partition has other records, or keys that the backup no longer has.
        """
        low, at = self._cluster.offsets([tp])[tp]
        self.check_cluster(refresh=False)
        if tp.topic in self._opened:
            return at
        if low > first:
            raise BackupFailed(f"{tp} starts at offset {low}, and at {first} in this backup. {START_AGAIN_ADVICE}")
        for offset, only_in in (differences := self._differences(saved, tp, first, at) if first < at else []):
            if only_in != "source":
                raise BackupFailed(
                    f"{tp} has a record at offset {offset} that this backup does not have. {START_AGAIN_ADVICE}"
                )
        if differences:
            offsets = join_abridged([str(each.offset) for each in differences], ", ")
            why = "an earlier restore or a replica change has left a gap; delete the topic, and restore it again"
            self.missing[f"offset{'s' * (len(differences) > 1)} {offsets} of {tp} ({why})"] = None
        return at

    def _batches(
        self, saved: CatalogTopic, tp: TopicPartition, at: Offset, end: Offset
    ) -> Iterator[tuple[memoryview, Offset, Offset]]:
        """The whole batches between two offsets, each with its first offset and its end. Each is checked."""

        def note_gap(gap: Gap) -> None:
            if gap.end <= at or gap.first >= end:
                return
            self._gaps.setdefault(tp, set()).add(gap)
            what = f"offsets {gap.first} to {gap.end - 1} of {tp} ({gap.why})"
            if gap.why != GIVEN_UP:
                self.missing[what] = None
            elif (note := f"not restored: {what}") not in self.notes:
                self.notes.append(note)

        if at >= end:
            return
        key = saved.id, tp.partition
        left_out = [offset for span in saved.left_out.get(str(tp.partition), ()) for offset in span]
        sources = merged(self._copied.get(key, ()), self._tier.objects(*key, self._ranges.get(key, ()), at))
        for batch, header in batches_between(self._store, sources, at, end, note_gap, self._downloads):
            if not bisect_right(left_out, header.base_offset) % 2:  # it is not between a range's two offsets
                self._checks.check(tp, batch, header)
                yield batch, header.base_offset, header.end_offset

    def finish(self, topics: list[TopicToRestore], is_whole: bool) -> None:
        """Restore all that refers to the filled topics, and open them. `is_whole`: no topics were named."""
        self.check_groups(topics, is_whole)
        self.check_cluster()
        filled = {topic.into for topic in topics} - self._opened - self._refused
        self._checks.protect_foreign_ids(self._cluster, filled, self._saved_schemas, self._writer)
        if is_whole:
            self.groups()
            self.access()
        else:
            self.groups_of(topics)
        self._protect_schema_ids(SCHEMAS_TOPIC in filled, with_mirrors=is_whole)
        self.open(topics)
        if is_whole:
            self.mirrors()
            self._closed.note_others([topic.into for topic in topics], self.notes)
            if self._is_continued:
                self._closed.note_other_state(self._catalog, self.notes)
        self._mirrors.end_others([topic for topic in topics if topic.into not in self._refused], is_whole)
        self.reconcile_schedules()

    def _protect_schema_ids(self, is_filled: bool, with_mirrors: bool) -> None:
        """Reserve the schema IDs that may have been given out after the backup, and name those that later uploads need.

        :param is_filled: this restore has filled the registry.
        :param with_mirrors: the mirrors will be created again. A registry that one of them adopts must stay equal to
            its source.
        """
        self.check_cluster()
        named = self._checks.later_schemas
        if not (is_filled or named) or (with_mirrors and self._mirrors.may_adopt(SCHEMAS_TOPIC)):
            return
        with self._writer.unless_refused(ID_PROTECTION):
            store = read_registry(self._client)
            if is_filled:  # before it opens, because clients may be waiting to register
                tp = TopicPartition(SCHEMAS_TOPIC, 0)
                batch = build_batch((*each, (), int(time() * 1000)) for each in reservations(store))
                self._cluster.restore_batches(tp, bytes(batch_for_restore(batch, self._cluster.offsets([tp])[tp][1])))
            elif missing_schemas(named, store) and not self._checks.has_foreign_topics:
                reserve_schema_ids(self._client)
            self._checks.report_unknown_schemas(store, self._writer)

    def _saved_schemas(self) -> Iterator[Record]:
        """The records of the backup's registry, if it has one."""
        if (saved := self._catalog.topics.get(SCHEMAS_TOPIC)) is not None:
            span = saved.partitions[0]
            batches = self._batches(saved, TopicPartition(SCHEMAS_TOPIC, 0), *span)
            yield from records_between((row[0] for row in batches), *span)

    def open(self, topics: list[TopicToRestore]) -> None:
        """Set the topics' own configs, so that they accept records."""
        self.check_cluster()
        closed = [topic for topic in topics if topic.into not in self._opened | self._refused]
        send_concurrently(
            lambda topic: self._writer.open_topic(topic.into, self._topic_configs(topic), CONFIGS_WHILE_FILLING), closed
        )

    def groups(self) -> None:
        """Set the configs of the cluster, its nodes and its groups, and then the groups' positions.

        If topics are open already, positions may have been set before and have moved on.
        Only the missing ones are set then.
        """
        self.check_cluster()
        self._writer.configs(self._catalog)
        if self._catalog.is_before_0_3 and self._catalog.share_groups:
            self.notes.append(
                "this backup is from a release before 0.3.0, and has neither the configs of groups nor their finished "
                "and delayed jobs."
                " These share groups get all jobs after their first unsettled one again: "
                f"{', '.join(self._catalog.share_groups)}"
            )
        elif self._catalog.is_before_0_3 and self._catalog.groups:
            self.notes.append("this backup is from a release before 0.3.0, and does not have the configs of groups")
        if denied := self._groups.set_positions(
            self._catalog.topics.keys() - self._refused, only_missing=bool(self._opened)
        ):
            raise BackupFailed(
                f"the topics stay closed, because this user may not set the positions of {join_abridged(denied, ', ')}."
                " Grant it `read` on them and on their topics, and rerun the command"
            )

    def groups_of(self, topics: list[TopicToRestore]) -> None:
        """Set the positions that the cluster lacks in the topics that keep their names. Name the other groups."""
        self.check_cluster()
        own = _under_own_names(topics) - self._refused
        if self._cluster_id != self._catalog.cluster:
            self._groups.set_missing_configs(own)
        self._groups.set_positions(own, only_missing=True)
        if groups := sorted(self._groups.readers_of({name for name, into in topics if name != into})):
            self.notes.append(
                f"a copy under a new name has no positions of {join_abridged(groups, ', ')}. See `nebula group reset`"
            )

    def access(self) -> None:
        """Restore users, ACLs and quotas. The cluster keeps its other ones."""
        self.check_cluster()
        self._writer.access(self._catalog)

    def mirrors(self) -> None:
        self.check_cluster()
        self._mirrors.create()

    def reconcile_schedules(self) -> None:
        """Let the open schedule topics deliver. Those that a mirror adopts again wait for its promotion."""

        def is_mirrored(name: str) -> bool:
            was_mirrored = self._catalog.topics[name].configs.get(UNRECONCILED) == WAS_MIRRORED
            return was_mirrored and self._mirrors.is_selected(name)

        self.check_cluster()
        names = [into for name, into in self._unreconciled if into not in self._refused and not is_mirrored(name)]
        notes, failures = reconcile(self._client, map(target_of, names))
        self.notes += notes
        self.missing |= dict.fromkeys(failures)


def _under_own_names(topics: Iterable[TopicToRestore]) -> set[str]:
    """The topics that get their groups and schedules back. A copy under another name does not."""
    return {name for name, into in topics if name == into}


def _mark_if_ordinary(name: str, saved: CatalogTopic) -> CatalogTopic:
    """The topic, with `ORDINARY` if only its name is that of a schedule topic.
    Releases before 0.4.0 had no schedules, and did not seal chunks."""
    if target_of(name) and not (saved.sealed_from and saved.may_hold_schedules):
        return replace(saved, configs={**saved.configs, ORDINARY: "true"})
    return saved


def _applicable_configs(own: dict[str, str], topic: TopicToRestore, cluster: ClusterAccess) -> dict[str, str]:
    """A topic's configs, without those that its new name rules out, or that Kafka lacks."""
    if ORDINARY in own and (not target_of(topic.into) or not cluster.level()):
        own = {key: value for key, value in own.items() if key != ORDINARY}
    if FORMER_PARTITIONS in own and cluster.level() < ELEVENTH:
        own = {key: value for key, value in own.items() if key != FORMER_PARTITIONS}
    if GROUP_CONFIG in own and (topic.into != topic.name or not cluster.has_retry_owners()):
        own = without_owner(own)
    return own


def _needs_compaction(into: str, saved: CatalogTopic) -> bool:
    """Whether retention would delete schemas or pending schedules of a topic that is restored as `into`."""
    return into == SCHEMAS_TOPIC or (bool(target_of(into)) and ORDINARY not in saved.configs)


def _unverified_notes(unknown_ends: list[str], undescribed: list[str]) -> Iterator[str]:
    """Notes about the tiered partitions whose losses the bucket cannot show."""
    if unknown_ends:
        yield (
            "not verified: the ends of tiered partitions. It is unknown whether later records were never uploaded, or"
            f" were in a lost object of the cluster's last {DESCRIBE_UPLOADS_S:.0f} s: {join_abridged(unknown_ends)}"
        )
    if undescribed:
        yield (
            "not verified: the bucket has no intact description of these partitions, so it cannot show whether their"
            f" oldest or newest objects are lost: {join_abridged(undescribed)}"
        )


def _schedules_option(target: TopicToRestore) -> str:
    """The option that restores the schedules of `target` together with it."""
    renamed = "" if target.into == target.name else f"={schedule_topic(target.into)}"
    return f"-t {schedule_topic(target.name)}{renamed}"


def _check_schedule_targets(topics: list[TopicToRestore]) -> None:
    """:raises BackupFailed: schedules would be delivered to another topic than their restored target,
    which may have them already."""
    for name, into in topics:
        targets = [each for each in topics if each.name == target_of(name)]
        if targets and target_of(into) and all(each.into != target_of(into) for each in targets):
            raise BackupFailed(
                f"{targets[0].name} would be restored as {targets[0].into}, but its scheduled records would be "
                "delivered to "
                f"{target_of(into)}. Use {_schedules_option(targets[0])}"
            )


def _are_filled(cluster: ClusterAccess, catalog: Catalog, topics: list[TopicToRestore]) -> bool:
    """Whether the cluster's topics reach the end offsets in the backup."""
    for topic in topics:
        wanted = catalog.topics[topic.name].partitions
        if missing_partitions(len(wanted), cluster.partition_count(topic.into)):
            return False
        partitions = [TopicPartition(topic.into, number) for number in range(len(wanted))]
        actual = cluster.offsets(partitions)  # it waits for leaders
        if any(actual[tp][1] < end for tp, (_first, end) in zip(partitions, wanted, strict=True)):
            return False
    return True
