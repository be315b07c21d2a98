"""Reads the groups' positions and chooses the end offsets of a backup, and reports where they may not agree.

`transaction_cut` and `schedule_cut` have the rules.
"""

import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial

from nebula.backup.catalog import BackupFailed
from nebula.backup.catalog_state import CatalogState
from nebula.backup.cluster_access import ClusterAccess, PartitionSpans, send_concurrently
from nebula.backup.schedule_cut import consistent_offsets
from nebula.backup.transaction_cut import MAX_CUTS, Cut, NoCut, await_cut, cut_at
from nebula.backup.transaction_history import TransactionHistory
from nebula.cluster.groups.records import TOPIC as OFFSETS_TOPIC
from nebula.errors.client import ClientError, NoSuchTopic
from nebula.errors.words import join_names
from nebula.model import DecodeError, Offset, TopicPartition
from nebula.records.schedules import target_of


class EndOffsets:
    """Adds the positions, and what is incomplete, to the catalog of `state`."""

    def __init__(self, cluster: ClusterAccess, state: CatalogState, partial_transactions: bool) -> None:
        self._cluster, self._state, self._partial_transactions = cluster, state, partial_transactions
        self._incomplete = state.catalog.incomplete
        self.left_out: dict[TopicPartition, list[tuple[Offset, Offset]]] = {}
        """See `CatalogTopic.left_out`."""
        self.warnings: dict[str, list[str]] = {}
        """The warnings that the catalog keeps, by topic."""
        self.read_at = time.monotonic()
        """The ends of schedule topics are not older than this."""

    def choose(
        self,
        partitions: Mapping[str, list[TopicPartition]],
        schedule_topics: Collection[str],
        selection: Collection[str] | None,
    ) -> PartitionSpans:
        """The offsets of those partitions that respond. `selection` has the topics whose positions are read."""
        offsets = self._cluster.available_offsets([each for row in partitions.values() for each in row])
        note_count, incomplete = len(self._state.notes), len(self._incomplete)
        for attempt in range(1, MAX_CUTS + 1):
            del self._state.notes[note_count:], self._incomplete[incomplete:]
            history = self._read_positions(offsets, selection)
            self.read_at = time.monotonic()
            cut = partial(self._cut_schedules, partitions=partitions, available=offsets)
            for spans in send_concurrently(cut, sorted(schedule_topics)):
                offsets |= spans
            try:
                with self._checking_transactions():
                    offsets |= self._apply_cut(cut_at(history, offsets)) if history else {}
                break
            except NoCut as failed:
                if attempt == MAX_CUTS or not failed.lacks_offsets:  # another attempt would only wait as long again
                    self._note_divided(failed)
                    break
        return offsets

    def added_partitions(
        self, names: Collection[str], partitions: Mapping[str, list[TopicPartition]]
    ) -> list[TopicPartition]:
        """The partitions of these topics that have records, and that `choose` has not been given.

        Call this after `choose`. A partition that is still empty then has no output of the cut or of the positions.
        """

        def added_to(name: str) -> list[TopicPartition]:
            with suppress(NoSuchTopic):
                numbers = range(len(partitions.get(name, ())), self._cluster.partition_count(name))
                added = [TopicPartition(name, number) for number in numbers]
                return [tp for tp in added if self._cluster.high_watermarks([tp])[tp]]
            return []

        with self._checking_transactions():
            return [tp for row in send_concurrently(added_to, sorted(names)) for tp in row]
        return []

    def note_added(self, added: list[TopicPartition]) -> None:
        """Report the partitions that the backup lacks. One with transactions may have parts of those in the cut."""
        what = f"{join_names(list(map(str, added)))} (partitions kept being created during the backup"
        with self._checking_transactions():
            starts = {tp: (first, first) for tp, (first, _end) in self._cluster.offsets(added).items()}
            history = TransactionHistory(self._cluster, starts)
            history.observe_first()
            divides = any(part.tp in starts and part.producer.is_application for part in history.parts)
            if divides and not self._partial_transactions:
                advice = "they may have parts of its transactions; accept that with --partial-transactions"
                self._incomplete.append(["", f"{what}, and {advice})"])
            else:
                self._state.notes.append(f"not copied: {what}; a group that wrote to them may skip their input)")

    def _read_positions(self, offsets: PartitionSpans, selection: Collection[str] | None) -> TransactionHistory | None:
        """Read the positions, and raise `offsets` to include a cut. Return its history, or None after a failure."""
        history = None
        with self._checking_transactions():
            history = TransactionHistory(self._cluster, offsets)
        self._state.read_positions(selection)
        with self._checking_transactions():
            offsets |= await_cut(self._cluster, history, offsets) if history else {}
            return history
        return None

    @contextmanager
    def _checking_transactions(self) -> Iterator[None]:
        try:
            yield
        except (ClientError, DecodeError) as error:
            why = error.text or error.what if isinstance(error, ClientError) else error
            self._incomplete.append(["", f"a check that it has all records of committed transactions ({why})"])

    def _apply_cut(self, cut: Cut) -> PartitionSpans:
        """Take the positions and the omissions of a cut, report what it lacks, and return its offsets."""
        self._state.replace_offsets(cut.positions)
        self.left_out = cut.left_out
        for tp in cut.before_committed:
            why = "an earlier transaction stays open there; see `nebula txn list`"
            self._incomplete.append(
                [tp.topic, f"committed transactions in {tp} from offset {cut.spans[tp][1]} on ({why})"]
            )
        for name in sorted({tp.topic for tp in cut.before_plain}):
            why = "a group that wrote them may skip their input; see `nebula txn list`"
            self._incomplete.append([name, f"acknowledged records behind an open transaction in {name} ({why})"])
        for name in cut.unverified:
            self.warnings.setdefault(name, []).append(
                f"not verified: that the open transaction in {name} has not committed elsewhere. Its coordinator does "
                "not list it for this user, who needs `describe` on its transactional ID"
            )
        return cut.spans

    def _note_divided(self, failed: NoCut) -> None:
        """Report the topics whose ends may divide transactions."""
        topics = failed.topics
        needs = (
            f"`read` on the topic {OFFSETS_TOPIC}" if failed.lacks_offsets else "`describe` on their transactional IDs"
        )
        why = f"they kept committing; check that this user has {needs}, pause their application"
        for name in topics:
            if self._partial_transactions:
                where = topics[0] + (" and other topics" if len(topics) > 1 else "")
                self.warnings.setdefault(name, []).append(
                    f"transactions kept committing in {where}, so the backup may have the last ones in part, or without"
                    " their offsets"
                )
            else:
                what = f"parts or offsets of the last transactions in {name}"
                self._incomplete.append([name, f"{what} ({why}, or accept that with --partial-transactions)"])

    def _cut_schedules(
        self, name: str, partitions: Mapping[str, list[TopicPartition]], available: PartitionSpans
    ) -> PartitionSpans:
        """The offsets of a schedule topic and its target at which each scheduled record is in exactly one of them."""
        target = target_of(name)
        both = [*partitions[name], *partitions.get(target, ())]
        # `BackupWriter` reports the partitions without a leader.
        if target not in partitions or not all(tp in available for tp in both):
            return {}
        try:
            return consistent_offsets(self._cluster, target, both)
        except BackupFailed as error:
            what = f"a common end of {target} and {name}, so a restore may lose or repeat recently delivered records"
            self._incomplete.append([name, f"{what} ({error})"])
            return {}
