"""Writes a backup of a running cluster. It copies only the records that earlier backups in the same place lack.

The end offsets are chosen first, and the records are read later. Compaction may meanwhile remove a record for a newer
one beyond the end, so that the copy would have neither. A compacted partition is *overtaken* if the offsets just read
have gaps, and its end has moved. The backup then makes a second pass with new positions and end offsets, which reads
only the newer records. A partition that is overtaken again is read up to its current end.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from itertools import islice

from nebula.backup.catalog import ID_DIGITS, WHOLE_CLUSTER, BackupFailed, Catalog, CatalogTopic
from nebula.backup.catalog_state import CatalogState
from nebula.backup.chunk_files import ChunkName, after_unsealed, chunks, seal_chunk
from nebula.backup.cluster_access import (
    ClusterAccess,
    PartitionSpans,
    TierPartition,
    check_same_cluster,
    configs_set_at,
    send_concurrently,
)
from nebula.backup.continuation import (
    has_gaps,
    has_last_records,
    is_compacted_at,
    is_last_batch,
    max_copy_age_ms,
    note_last_batch,
)
from nebula.backup.end_offsets import EndOffsets
from nebula.backup.places import BackupBucket, Place
from nebula.backup.restore_points import TIME_FORMAT, next_restore_point, readable_catalogs, stored_restore_points
from nebula.backup.tier_references import OffsetSpan, TierListing, subtract_spans
from nebula.backup.waiting_retries import check_retries, retries_to_back_up
from nebula.client.core.administration.admin import TOPIC_SOURCE, Config
from nebula.client.core.consuming.positions import measure_whole_batches
from nebula.client.core.records.committed_batches import committed_between, header_at
from nebula.cluster.config_edits import topic_defaults
from nebula.cluster.configs import ORDINARY, RESTORING, UNRECONCILED, described_values, effective_config
from nebula.cluster.equality import inherited_differences, without_closing_configs
from nebula.cluster.mirrors import MIRROR
from nebula.cluster.topics import INTERNAL
from nebula.errors.client import (
    ClientError,
    NoSuchTopic,
    NotAuthorised,
    OffsetOutOfRange,
)
from nebula.model import Offset, TopicPartition
from nebula.old_formats.backups import lists_schedules_as_ordinary
from nebula.records.schedules import target_of

WAS_MIRRORED = "mirror"
"""The value of `UNRECONCILED` in a backup's catalog, for a schedule topic that was a mirror."""
CHUNK_BYTES = 32 << 20
"""The size at which a chunk is written, and the next one begins."""
MAX_SKIPPED_DOWNLOADS = 3
"""Unreadable objects after which a backup takes the store for down, and copies only local records.
Each costs a timeout."""
MAX_ROUNDS = 10
"""The rounds in which an overtaken partition is read up to its end."""
MAX_LISTINGS = 3
"""How often a backup lists the topics and chooses its ends, if partitions are created meanwhile."""
TIERED = "remote.storage.enable"


def _topic_id(name: str, reported: bytes = b"") -> str:
    """A topic's ID in a backup. Kafka before 2.8 reports none, or zeros; the ID is then derived from the name."""
    return reported.hex() if any(reported) else sha256(name.encode()).hexdigest()[:ID_DIGITS]


class BackupWriter:
    """Writes one backup. `notes` collects warnings for the user,
    and `catalog.incomplete` lists what could not be copied."""

    def __init__(
        self,
        cluster: ClusterAccess,
        store: Place,
        now: datetime | None = None,
        first_pass: Catalog | None = None,
        *,
        partial_transactions: bool = False,
    ) -> None:
        """:param partial_transactions: a backup that may divide transactions gets a warning, and counts as complete."""
        self._partial_transactions = partial_transactions
        self._cluster = cluster
        self._client = cluster.client
        self._store = store
        self._now = now = now or datetime.now(UTC)
        self._first_pass = first_pass
        self._selection: Collection[str] | None = None
        self._retry_topics: list[str] = []
        names = store.names()
        self._made, self._now_ms = next_restore_point(names, now), int(now.timestamp() * 1000)
        self._chunks = chunks(names)
        self._folders = {folder[:ID_DIGITS]: folder for folder, _number in sorted(self._chunks)}
        """The folder of each topic's newest chunks, by topic ID."""
        self._extended: set[str] = set()
        """The folders to which this backup has added chunks."""
        self._compacted: set[str] = set()
        """Topics that are compacted, or were at the previous backup."""
        self._schedule_topics: set[str] = set()
        self._unverified: set[str] = set()
        """Topics of which it is unknown whether the cluster still has the history that was copied."""
        self._with_gaps: set[TopicPartition] = set()
        """Compacted partitions that lacked some of the offsets that were read last."""
        self._outdated: set[str] = set()
        """Topics that were compacted only between two backups, as their gaps show. They are copied afresh."""
        self._unread: set[TopicPartition] = set()
        """Partitions that stay as the previous backup has them."""
        self._left_out: dict[TopicPartition, list[OffsetSpan]] = {}
        """See `CatalogTopic.left_out`."""
        self._with_transactions: set[TopicPartition] = set()
        """Partitions of which this backup has copied transactional batches."""
        self.notes: list[str] = []
        if self._made != now.strftime(TIME_FORMAT):
            self.notes.append(
                f"the previous restore point is dated in the future, so this one is dated {self._made}. Check the clock"
            )
        self.catalog = Catalog(self._made, self._client.cluster_id() or "")
        """The catalog of everything examined so far."""
        self._previous = Catalog("", self.catalog.cluster)
        self._tier = TierListing(store, self.catalog.cluster)
        self._tier_status: dict[TopicPartition, TierPartition] = {}
        self._uploaded: dict[TopicPartition, list[OffsetSpan]] = {}
        """The offsets that objects at the backup's URL cover."""
        self._skipped_downloads = 0
        self._ends_read_at = time.monotonic()
        self.referenced: list[str] = []
        """Topics whose older records are not copied, because the tier has them at the same URL."""
        self.offsets_to_copy = 0
        """The number of offsets that this backup has to read."""

    def read_metadata(self, topics: Collection[str] | None = None) -> None:
        """Read the topics, the groups' positions, and then the partitions' end offsets into the catalog.

        :param topics: these, their schedule topics and the retry topics of their queues, without users, ACLs, quotas
            and the cluster's configs; None: everything.
        :raises BackupFailed: the place holds a backup of another cluster.
        """
        self._read_previous_catalog()
        self._selection = topics
        state = CatalogState(self._cluster, self.catalog, self._previous, self.notes)
        self.catalog = state.read(topics)
        note_count, incomplete = len(self.notes), len(self.catalog.incomplete)
        for _ in range(MAX_LISTINGS):
            del self.notes[note_count:], self.catalog.incomplete[incomplete:]
            names, self._retry_topics = self._list_topics()
            described = self._describe_topics(names)
            partitions = {
                name: [TopicPartition(name, number) for number in range(len(topic.partitions))]
                for name, (topic, _configs) in described.items()
            }
            tiered = self._list_tier(described)
            ends = EndOffsets(self._cluster, state, self._partial_transactions)
            offsets = ends.choose(partitions, self._schedule_topics, topics and [*topics, *self._retry_topics])
            skipped = set(names).difference(described)
            if not (added := ends.added_partitions(set(self._list_topics()[0]) - skipped, partitions)):
                break
        else:
            ends.note_added(added)
        if any(
            topic.id == _topic_id(name) and topic.id in self._folders for name, (topic, _configs) in described.items()
        ):
            self.notes.append(
                "not verified: that no topic was recreated since the previous backup, because Kafka before 2.8 has "
                "no topic IDs."
                " If one was, use a new location"
            )
        self._left_out, self._ends_read_at = ends.left_out, ends.read_at
        self.notes += check_retries(self._cluster, self.catalog, described, is_whole=topics is None)
        self.notes += dict.fromkeys(doubt for row in ends.warnings.values() for doubt in row)
        losses = state.mirror_losses() if any(topic.is_mirrored for topic, _configs in described.values()) else {}
        send_concurrently(lambda tp: self._check_continues(described[tp.topic][0], tp, *offsets[tp]), offsets)
        self.notes += [
            f"not verified: that {name} still has the records that the previous backup has copied. If the cluster was "
            "rolled back since, use a new location"
            for name in sorted(self._unverified - self._compacted)  # a compacted topic is copied afresh
        ]
        for name, (topic, configs) in described.items():
            topic.partitions[:] = [self._span_to_copy(topic, tp, offsets.get(tp)) for tp in partitions[name]]
            topic.doubts.extend([*ends.warnings.get(name, ()), *losses.get(name, ())])
            if name in tiered:
                self._refer_to_tier(name, topic)
            is_selected = topics is not None and name not in self._retry_topics
            topic = replace(topic, id=self._chunk_folder(name, topic, configs), is_selected=is_selected)
            self.catalog.topics[name] = topic
            read = (tp for tp in partitions[name] if tp not in self._unread)
            self.offsets_to_copy += sum(end - first for tp in read for first, end in self._uncopied(topic, tp))
        self._outdated.clear()  # these topics have new folders now

    def _list_topics(self) -> tuple[list[str], list[str]]:
        """The topics to back up, and the retry topics among them that only the selected ones' queues need."""
        names = [name for name in self._client.topics(internal=True) if name not in INTERNAL]
        if (topics := self._selection) is None:
            return names, []
        selected = [*topics, *(name for name in names if target_of(name) in topics)]
        retry_topics = sorted({*retries_to_back_up(self._cluster, topics, names)}.difference(selected))
        return list(dict.fromkeys([*selected, *retry_topics])), retry_topics

    def _describe_topics(self, names: list[str]) -> dict[str, tuple[CatalogTopic, dict[str, Config]]]:
        """Describe the topics that can be copied, and note which are compacted or hold schedules."""
        describe = partial(
            _describe_topic, self._cluster, defaults=self.catalog.defaults, incomplete=self.catalog.incomplete
        )
        described = {name: row for name, row in zip(names, send_concurrently(describe, names), strict=True) if row}
        self._compacted |= {
            name for name, row in described.items() if "compact" in (row[1]["cleanup.policy"].value or "")
        }
        self._schedule_topics = {name for name, (topic, _configs) in described.items() if topic.schedule_target(name)}
        return described

    def _list_tier(self, topics: Mapping[str, tuple[CatalogTopic, Mapping[str, Config]]]) -> list[str]:
        """List the new objects at the backup's URL, and return the topics that have this URL as their tier.

        Objects are listed before the partitions' ends are read,
        so an object beyond the end cannot belong to the partition.
        """
        tiered = {
            name: topic
            for name, (topic, configs) in topics.items()
            if TIERED in configs and configs[TIERED].value == "true"
        }
        for status in send_concurrently(lambda name: self._cluster.tier_status(name, self.notes), tiered):
            self._tier_status |= status
        if not tiered or not isinstance(self._store, BackupBucket):
            return []
        partitions = [
            TopicPartition(name, number)
            for name, topic in tiered.items()
            for number in range(len(topic.partitions) if topic.id in self._tier.topic_ids else 0)
        ]
        found = send_concurrently(lambda tp: self._list_partition(tiered[tp.topic], tp), partitions)
        self._uploaded = dict(zip(partitions, found, strict=True))
        unknown = [tp for tp, spans in self._uploaded.items() if spans and not self._status(tp).is_compared]
        self._tier_status |= self._cluster.compared_tiers(unknown)
        for name in sorted({tp.topic for tp in unknown if not self._status(tp).is_compared}):
            self.catalog.incomplete.append([name, f"a check that the tier's objects are from the logs of {name}"])
        return list(tiered)

    def _list_partition(self, topic: CatalogTopic, tp: TopicPartition) -> list[OffsetSpan]:
        """The offsets that a partition's objects cover.
        Those that the previous backup refers to are not listed again."""
        previous = self._previous_copy(topic, tp)
        first = previous.partitions[tp.partition][0] if previous is not None else 0
        ends = self._previous.tier_ends.get(tp.topic, {}) if previous is not None else {}
        if first < (referenced := ends.get(str(tp.partition), first)):
            if self._status(tp).uploaded == referenced:
                return [(first, referenced)]
            later = self._tier.spans(topic.id, tp.partition, referenced)
            if (
                later and later[0][0] < referenced
            ):  # otherwise the objects have been deleted, and perhaps uploaded again
                return [(first, later[0][1]), *later[1:]]
        return self._tier.spans(topic.id, tp.partition)

    def _status(self, tp: TopicPartition) -> TierPartition:
        return self._tier_status.get(tp, TierPartition())

    def _refer_to_tier(self, name: str, topic: CatalogTopic) -> None:
        ends = self.catalog.tier_ends[name] = {}
        for number, (first, end) in enumerate(topic.partitions):
            tp = TopicPartition(name, number)
            spans = self._uploaded.get(tp)
            if tp in self._unread:
                previous = self._previous.tier_ends.get(name, {}) if self._previous_copy(topic, tp) else {}
                ends[str(number)] = previous.get(str(number), first)
            elif spans and (spans[-1][1] > end or self._status(tp).is_foreign):
                self.notes.append(
                    f"{tp} is copied, because the tier has objects that are not from its log. Run `nebula tier check`"
                )
            else:
                ends[str(number)] = self._covered_end(topic, tp, first) if spans else first
        if any(ends.get(str(number), first) > first for number, (first, _end) in enumerate(topic.partitions)):
            self.referenced.append(name)

    def _covered_end(self, topic: CatalogTopic, tp: TopicPartition, first: Offset) -> Offset:
        """The offset up to which the backup refers to a partition's objects.
        It passes a hole, unless a chunk has those records."""
        spans, lost = self._uploaded[tp], [hole[:2] for hole in self._status(tp).lost]
        end = max(first, spans[-1][1])
        copied = self._copied(self._folders.get(topic.id, topic.id), tp)
        saved = [hole for hole in lost if subtract_spans(hole, copied) != [hole]]
        return max(first, min([end, *(gap[0] for gap in (*subtract_spans((first, end), [*spans, *lost]), *saved))]))

    def _copied(self, folder: str, tp: TopicPartition) -> list[OffsetSpan]:
        return [(chunk.first, chunk.end) for chunk in self._chunks.get((folder, tp.partition), ())]

    def _uncopied(self, topic: CatalogTopic, tp: TopicPartition) -> list[OffsetSpan]:
        """The ranges of a partition that are to be read.
        They include the holes of earlier backups, which may have been repaired."""
        first, end = topic.partitions[tp.partition]
        lost = (hole[:2] for hole in self._status(tp).lost)
        return subtract_spans((self._tier_end(tp, first), end), [*self._copied(topic.id, tp), *lost])

    def _tier_end(self, tp: TopicPartition, first: Offset) -> Offset:
        """The first offset of a partition for which the backup needs a copy."""
        return self.catalog.tier_ends.get(tp.topic, {}).get(str(tp.partition), first)

    def _read_previous_catalog(self) -> None:
        stored = readable_catalogs(self._store, reversed(stored_restore_points(self._store)), self.notes)
        for previous in [self._first_pass] if self._first_pass else islice(stored, 1):
            if previous.cluster != self.catalog.cluster:
                raise BackupFailed(
                    f"{self._store.path} contains a backup of another cluster, {previous.cluster}; this cluster is "
                    f"{self.catalog.cluster}. Use a new location"
                )
            self._previous = previous
            self.catalog.diverged.extend(previous.diverged)
            default_policy = previous.defaults.get("log.cleanup.policy", "")
            self._compacted = {
                name
                for name, topic in previous.topics.items()
                if "compact" in topic.configs.get("cleanup.policy", default_policy)
            }

    def _check_continues(self, topic: CatalogTopic, tp: TopicPartition, first: Offset, end: Offset) -> None:
        """Note a partition as diverged if it is shorter than its copy, or has another history."""
        stored = self._chunks.get((self._folders.get(topic.id, topic.id), tp.partition), [])
        chunks_end = max((chunk.end for chunk in stored), default=0)
        previous = self._previous_copy(topic, tp)
        copied = previous.partitions[tp.partition][1] if previous is not None else 0
        is_same = False if chunks_end > end else None
        # A tier checks its own objects.
        needs_check = is_same is None and first < copied <= end and bool(stored or copied < end)
        if needs_check and previous is not None and str(tp.partition) in previous.epochs:
            header = self._cluster.header_at(tp, copied - 1)
            is_same = None if header is None else is_last_batch(header, previous, tp.partition)
            if header is not None and copied == end and is_same is not False:
                note_last_batch(topic, tp.partition, header)
        # An interrupted backup leaves chunks beyond those of the previous catalog.
        if first < chunks_end and (is_same is None or (is_same and chunks_end > copied)):
            may_lack = tp.topic in self._compacted or tp in self._tier_status
            is_same = has_last_records(self._cluster, self._store, tp, stored, first, may_lack)
            if is_same is None:
                self._unverified.add(tp.topic)
            elif not is_same and not may_lack and is_compacted_at(self._cluster, tp, chunks_end - 1):
                self._outdated.add(tp.topic)
                return
        if is_same is False and (key := f"{topic.id}/{tp.partition}") not in self.catalog.diverged:
            self.catalog.diverged.append(key)

    def _span_to_copy(
        self, topic: CatalogTopic, tp: TopicPartition, span: tuple[Offset, Offset] | None
    ) -> tuple[Offset, Offset]:
        """The offsets that the backup will have of a partition:
        `span`, or those of the previous backup if it cannot be copied."""
        if f"{topic.id}/{tp.partition}" in self.catalog.diverged:
            why = (
                "the cluster has lost records that this backup contains. "
                "Keep this backup, and create the next one in a new location"
            )
        elif span is None:
            why = "it has no leader"
        else:
            if tp in self._left_out:
                topic.left_out[str(tp.partition)] = self._left_out[tp]
            return span
        previous = self._previous_copy(topic, tp)
        first, end = previous.partitions[tp.partition] if previous is not None else (0, 0)
        if previous is not None and str(tp.partition) in previous.epochs:
            topic.epochs[str(tp.partition)] = previous.epochs[str(tp.partition)]
            topic.checksums[str(tp.partition)] = previous.checksums.get(str(tp.partition), 0)
        if previous is not None and str(tp.partition) in previous.left_out:
            topic.left_out[str(tp.partition)] = previous.left_out[str(tp.partition)]
        self._unread.add(tp)
        self.catalog.incomplete.append([tp.topic, f"{tp} from offset {end} on ({why})"])
        return first, end

    def _previous_copy(self, topic: CatalogTopic, tp: TopicPartition) -> CatalogTopic | None:
        """The topic in the previous backup, if that has this partition of it."""
        previous = self._previous.topics.get(tp.topic)
        same = (
            previous is not None
            and previous.id[:ID_DIGITS] == topic.id[:ID_DIGITS]
            and tp.partition < len(previous.partitions)
        )
        return previous if same else None

    def _chunk_folder(self, name: str, topic: CatalogTopic, configs: Mapping[str, Config]) -> str:
        """Return the folder for a topic's chunks: that of its earlier chunks, or a new one.

        A topic needs a new one if its copy may have missed a tombstone or has an unknown history, and after compaction
        was switched off.
        """
        folder = self._folders.get(topic.id, topic.id)
        begun_ms = int(folder[ID_DIGITS:] or "0", 16)
        fresh = f"{topic.id}{max(self._now_ms, begun_ms + 1):012x}"
        if name not in self._compacted:
            return fresh if name in self._outdated else folder
        if not begun_ms or name in self._unverified or "compact" not in (configs["cleanup.policy"].value or ""):
            return fresh
        copied = [
            self._first_uncopied(folder, number, first) >= end for number, (first, end) in enumerate(topic.partitions)
        ]
        is_recent = 0 <= self._now_ms - begun_ms < max_copy_age_ms(self._previous, name, configs)
        return folder if all(copied) or is_recent else fresh

    def _first_uncopied(self, topic: str, number: int, first: Offset) -> Offset:
        """Return the offset after the chunks of earlier backups, or `first` if that is later."""
        copied = self._chunks.get((topic, number), ())
        if not isinstance(self._store, BackupBucket):
            return max(first, copied[-1].end) if copied else first
        for chunk in copied:  # chunks have gaps where earlier backups referred to objects, which may be gone now
            if chunk.first <= first < chunk.end:
                first = chunk.end
        return first

    def read(self, on_progress: Callable[[int], object]) -> None:
        """Copy the records, and write the catalog. `on_progress` is called with the number of offsets just read."""
        self._read_topics(on_progress)
        try:
            is_overtaken = self._first_pass is None and bool(self._overtaken(self._with_gaps))
        except ClientError:
            is_overtaken = True
        if is_overtaken or (self._outdated and self._first_pass is None):
            second = BackupWriter(
                self._cluster, self._store, self._now, self.catalog, partial_transactions=self._partial_transactions
            )
            second._outdated |= self._outdated
            second.read_metadata(self._selection)
            second.read(lambda _count: None)
            self.catalog, self.referenced, self.offsets_to_copy = (
                second.catalog,
                second.referenced,
                self.offsets_to_copy + second.offsets_to_copy,
            )
            self.notes += [note for note in second.notes if note not in self.notes]
        else:
            self._check_cluster()
            self._store.write(f"catalogs/{self._made}.json", self.catalog.encode())

    def _read_topics(self, on_progress: Callable[[int], object]) -> None:
        # Schedule topics come first: compaction removes the schedules that are delivered after the end
        # offsets were read.
        topics = sorted(self.catalog.topics.items(), key=lambda each: each[0] not in self._schedule_topics)
        every = [(topic, TopicPartition(name, at)) for name, topic in topics for at in range(len(topic.partitions))]
        self._cluster.plan_fetches(
            (tp, first) for topic, tp in every if tp not in self._unread for first, _ in self._uncopied(topic, tp)[:1]
        )
        for name, topic in topics:
            try:
                for number in range(len(topic.partitions)):
                    tp = TopicPartition(name, number)
                    topic.sealed_from[str(number)] = self._sealed_from(topic, tp)
                    if tp in self._unread:
                        self._reuse_chunks(topic, tp)
                    else:
                        self._copy_partition(topic, tp, on_progress)
                        if self._first_pass is not None:
                            self._read_to_current_end(topic, tp)
                if name in self._schedule_topics:
                    self._check_uncompacted(name, topic)
                if not self._is_recreated(name, topic):
                    continue
                self.catalog.incomplete.append([WHOLE_CLUSTER, f"topic {name} (it was recreated during the backup)"])
            except NoSuchTopic:
                self.notes.append(f"{name} was deleted during the backup, and is skipped")
            del self.catalog.topics[name]
            self.catalog.tier_ends.pop(name, None)

    def _overtaken(self, partitions: Iterable[TopicPartition]) -> PartitionSpans:
        """The current offsets of those partitions whose copy may lack keys. `_check_uncompacted` covers schedule
        topics."""
        topics = self.catalog.topics
        names = topics.keys() - self._schedule_topics
        suspects = [tp for tp in partitions if tp in self._with_gaps and tp.topic in names]
        spans = self._cluster.offsets(suspects)
        return {
            tp: span
            for tp, span in spans.items()
            if tp in self._left_out or span[1] > topics[tp.topic].partitions[tp.partition][1]
        }

    def _read_to_current_end(self, topic: CatalogTopic, tp: TopicPartition) -> None:
        """Extend the copy of an overtaken partition. That is no remedy if it takes transactions beyond the cut."""
        why = "its end could not be reached"
        for _ in range(MAX_ROUNDS):
            if not (spans := self._overtaken([tp])):
                return
            self._with_gaps.remove(tp)
            self._with_transactions.discard(tp)
            first, end = topic.partitions[tp.partition]
            topic.partitions[tp.partition] = first, spans[tp][1]
            at, error = self._copy_range(topic, tp, end, spans[tp][1], lambda _count: None)
            topic.partitions[tp.partition] = first, at
            if tp in self._left_out or tp in self._with_transactions:
                why = "later transactions have replaced them, and may be copied in part"
                break
            if error is not None:
                break
        what = f"any keys that {tp} compacted during the backup"
        self.catalog.incomplete.append([tp.topic, f"{what} ({why}; raise its min.compaction.lag.ms)"])

    def _sealed_from(self, topic: CatalogTopic, tp: TopicPartition) -> Offset:
        """The offset from which a partition's chunks are sealed.
        Those of an interrupted backup are read to find that out."""
        first = end = 0
        previous = self._previous_copy(topic, tp)
        if previous is not None and (previous.id == topic.id or tp in self._unread):
            end = previous.partitions[tp.partition][1]
            first = previous.sealed_from.get(str(tp.partition), end)
        unknown = (chunk for chunk in self._chunks.get((topic.id, tp.partition), ()) if chunk.end > end)
        return max(first, after_unsealed(self._store, unknown))

    def _check_uncompacted(self, name: str, topic: CatalogTopic) -> None:
        """Report a schedule topic whose records after the backup's end may have replaced earlier ones before
        these were copied."""
        lag_ms = int(effective_config(topic.configs, "min.compaction.lag.ms"))
        is_slow = (time.monotonic() - self._ends_read_at) * 1000 >= lag_ms
        if is_slow and self._client.offsets(name)[0][1] > topic.partitions[0][1]:
            why = f"copying took longer than its min.compaction.lag.ms of {lag_ms}; raise that config"
            self.catalog.incomplete.append([name, f"any schedules that {name} compacted during the backup ({why})"])

    def _reuse_chunks(self, topic: CatalogTopic, tp: TopicPartition) -> None:
        """Reuse the earlier chunks of an unreadable partition, for a topic that is being copied afresh."""
        previous = self._previous_copy(topic, tp)
        begin = self._first_uncopied(topic.id, tp.partition, 0)
        for chunk in self._chunks.get((previous.id, tp.partition), ()) if previous is not None else ():
            if chunk.first >= begin:
                self._store.write(
                    ChunkName(topic.id, tp.partition, chunk.first, chunk.end).name, self._store.read(chunk.name)
                )

    def _copy_partition(self, topic: CatalogTopic, tp: TopicPartition, on_progress: Callable[[int], object]) -> None:
        """Copy what the backup lacks of a partition.
        The copy continues after records that tiered storage cannot deliver."""
        first, end = topic.partitions[tp.partition]
        for hole in self._status(tp).lost:
            for span in subtract_spans((max(first, hole.first), min(end, hole.end)), self._copied(topic.id, tp)):
                self._note_missing(tp, span, f"their objects in tiered storage are {hole.why}")
        for at, stop in self._uncopied(topic, tp):
            while at < stop:
                at, error = self._copy_range(topic, tp, at, stop, on_progress)
                if error is None:
                    break
                low = self._cluster.offsets([tp])[tp][0] if isinstance(error, OffsetOutOfRange) else at
                if low > at:  # the records were deleted before they were read
                    resumed = min(low, stop)
                    topic.partitions[tp.partition] = min(low, end), end
                else:
                    self._client.nodes()  # raises if the whole cluster is unreachable
                    resumed = min(stop, self._after_hole(tp, at) or stop)
                    why = error.text or error.what
                    if resumed == end and at >= self._status(tp).local_start:
                        self.catalog.incomplete.append([tp.topic, f"{tp} from offset {at} on ({why})"])
                        topic.partitions[tp.partition] = topic.partitions[tp.partition][0], at
                        self._with_gaps.discard(tp)
                        return
                    self._note_missing(tp, (at, resumed), why)
                on_progress(resumed - at)
                at = resumed

    def _note_missing(self, tp: TopicPartition, span: OffsetSpan, why: str) -> None:
        self.catalog.incomplete.append([tp.topic, f"offsets {span[0]} to {span[1] - 1} of {tp} ({why})"])

    def _after_hole(self, tp: TopicPartition, at: Offset) -> Offset | None:
        """Where a tiered partition may be readable again after a fetch at `at` has failed;
        None if that offset is local."""
        if tp in self._tier_status:
            with suppress(ClientError):
                self._tier_status |= self._cluster.tier_status(tp.topic, self.notes)
        status = self._status(tp)
        for hole in status.holes:
            if hole.first <= at < hole.end:
                self._skipped_downloads += hole not in status.lost
                if hole in status.lost or self._skipped_downloads <= MAX_SKIPPED_DOWNLOADS:
                    return hole.end
        return status.local_start if at < status.local_start else None

    def _copy_range(
        self, topic: CatalogTopic, tp: TopicPartition, at: Offset, end: Offset, on_progress: Callable[[int], object]
    ) -> tuple[Offset, ClientError | None]:
        """Copy a partition from `at` to `end`.
        Return how far the copy reaches, and the error that has ended it early."""
        chunk_first, data = at, bytearray()
        last = topic.partitions[tp.partition][1] - 1
        may_have_gaps = tp.topic in self._compacted or topic.is_mirrored or tp in self._tier_status
        needs_all = not may_have_gaps and self._first_pass is None and (topic.id, tp.partition) in self._chunks
        while at < end:
            try:
                fetched = self._cluster.fetch(tp, at)
            except NoSuchTopic:
                raise
            except ClientError as error:
                self._write_chunk(ChunkName(topic.id, tp.partition, chunk_first, at), data)
                return at, error
            self._check_cluster()
            size, fetched_end = measure_whole_batches(fetched.data)
            if needs_all and has_gaps(fetched.data[:size], at, end):
                self._outdated.add(tp.topic)
                break
            for committed, batch in committed_between(fetched.data[:size], fetched.aborted, at, end):
                data += batch
                if committed.is_transactional:
                    self._with_transactions.add(tp)
            if fetched_end > last and (header := header_at(fetched.data[:size], last)) is not None:
                note_last_batch(topic, tp.partition, header)
            if tp.topic in self._compacted and has_gaps(fetched.data[:size], at, end):
                self._with_gaps.add(tp)
            if fetched_end > at:
                on_progress(min(fetched_end, end) - at)
                at = min(fetched_end, end)
            if len(data) >= CHUNK_BYTES or at >= end:
                self._write_chunk(ChunkName(topic.id, tp.partition, chunk_first, at), data)
                chunk_first, data = at, bytearray()
        return end, None

    def _write_chunk(self, chunk: ChunkName, data: bytearray) -> None:
        if chunk.end > chunk.first:
            seal_chunk(data, chunk.end)
            self._store.write(chunk.name, data)
            self._extended.add(chunk.topic)

    def _is_recreated(self, name: str, topic: CatalogTopic) -> bool:
        """Whether new chunks of a topic may have the records of another one.
        Records are fetched by name, not by topic ID."""
        if topic.id in self._extended:
            with suppress(NoSuchTopic):
                return _topic_id(name, self._client.describe_topic(name, offsets=False).id) != topic.id[:ID_DIGITS]
        return False

    def _check_cluster(self) -> None:
        """:raises BackupFailed: the client has failed over to another cluster.
        Later backups would reuse chunks with its records."""
        check_same_cluster("backup", self.catalog.cluster, self._client.cluster_id())


def _describe_topic(
    cluster: ClusterAccess, name: str, defaults: Mapping[str, str], incomplete: list[list[str]]
) -> tuple[CatalogTopic, dict[str, Config]] | None:
    """Return a topic without its offsets, and all its configs. Return None if it is being restored itself."""
    info = cluster.client.describe_topic(name, offsets=False)
    configs = cluster.client.topic_configs(name)
    given = configs_set_at(configs, TOPIC_SOURCE)
    own = without_closing_configs(inherited_differences(described_values(configs), topic_defaults(defaults)) | given)
    if given.get(MIRROR) and target_of(name):  # a restored mirror adopts the topic
        own[UNRECONCILED] = WAS_MIRRORED
    if given.get(RESTORING) == "true":
        incomplete.append([WHOLE_CLUSTER, f"topic {name} (it is being restored from a backup)"])
        return None
    replicas = max(len(part.replicas) for part in info.partitions)
    topic = CatalogTopic(
        _topic_id(name, info.id),
        replicas,
        own,
        [(0, 0)] * len(info.partitions),
        is_mirrored=bool(given.get(MIRROR)),
    )
    own.pop(ORDINARY, None)
    if target_of(name) and not (topic.may_hold_schedules and _lists_as_schedules(cluster, name)):
        own[ORDINARY] = "true"
    return topic, configs


def _lists_as_schedules(cluster: ClusterAccess, name: str) -> bool:
    """Whether the cluster's listing allows for a schedule topic."""
    try:
        return name not in cluster.client.topics() or lists_schedules_as_ordinary(cluster.level())
    except NotAuthorised:  # a backup of some topics needs no permission on the cluster
        return True
