"""The state of a replica that the fast path advances, and the only way to it.

The fast path reports a partition's progress on demand (`attached_replicas.py`). So the Raft node, the log, the
producers and the traffic counters are properties that take this progress first. Nobody may keep one of them across a
wait of the reactor and rely on it to be current. The fast path changes neither term nor leader nor members, so these
are read directly.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from nebula.broker.replicas.appends import ReplicaProducers, Traffic
from nebula.broker.replicas.recent_records import RecentRecords
from nebula.broker.replicas.statistics import NOTHING_UNREPORTED, ReplicaStatistics, UnreportedCounters, statistics_of
from nebula.cluster.cleaning import SegmentSummary
from nebula.model import OFFSETS, Buffer, GroupID, Offset, Position, Term, Voter
from nebula.raft.interface import RaftDriver, RaftInputs
from nebula.records.control import without_voters
from nebula.records.tier_objects import AbortedRow
from nebula.storage import NebulaLog, NotLocal


class AbortedList(Protocol):
    def between(self, low: Offset, high: Offset) -> Sequence[AbortedRow]:
        """The aborted transactions that overlap the offsets from `low` to before `high`, sorted by first offset."""


class Batches(NamedTuple):
    """The result of a read from either tier."""

    chunks: list[Buffer]
    end: Offset
    """Where the batches end; the requested offset if there are none."""
    aborted: AbortedList
    """The aborted transactions, from the same source as the batches (tier rule 1)."""

    @property
    def size(self) -> int:
        return sum(map(len, self.chunks))


class Tier(Protocol):
    """A leader's view of its records in tiered storage. `tiers/partition.py` implements and describes it."""

    @property
    def uploaded(self) -> Offset | None: ...
    def read(self, offset: Offset, max_bytes: int, below: Offset) -> Batches: ...
    async def read_waiting(self, offset: Offset, max_bytes: int, below: Offset) -> Batches: ...
    async def listed(self) -> object: ...
    async def offset_for_time(self, timestamp_ms: int) -> tuple[int, Offset] | None: ...
    async def max_timestamp(self) -> tuple[int, Offset] | None: ...
    def newest_ms_at(self, offset: Offset) -> int: ...
    def summaries(self) -> list[SegmentSummary] | None: ...
    def release_local(self, before: Offset) -> None: ...
    def status(self) -> Mapping[str, Any]: ...


class ProgressReader(Protocol):
    """Reads the progress of attached replicas without taking it. `AttachedReplicas` describes the methods."""

    def peek(self, group: GroupID) -> tuple[Offset, int] | None: ...
    def peek_counters(self, group: GroupID) -> UnreportedCounters | None: ...


class ReplicaState:
    """The base class of `Replica`."""

    def __init__(self, group: GroupID, raft: RaftDriver, log: NebulaLog) -> None:
        self.group = group
        self._raft = raft
        self._log = log
        self._producers = ReplicaProducers(log)
        self._produced = Traffic()
        self._fetched = Traffic()
        self.recent = RecentRecords()
        self.take_progress: Callable[[Any], None] | None = None
        """Set while the fast path has progress that this state lacks:
        the call that brings a replica up to date, and clears this."""
        self.progress_reader: ProgressReader | None = None
        """Set once the replica has been attached."""
        self.stopped = False
        """The replica is broken, deleted, or closed with its node, and takes part in nothing any more."""
        self.short = False
        """Entries wait in memory for disk space, or for the end of a truncation."""
        self.tier: Tier | None = None
        """Set while this replica leads a partition with tiered storage."""
        self.local_goal: Offset = 0
        """The bucket has all records before this offset, and the local files before it are to be deleted."""

    def refresh(self) -> None:
        """Take the progress of the fast path, if there is any."""
        if self.take_progress is not None:
            self.take_progress(self)

    @property
    def raft(self) -> RaftInputs:
        """The Raft state, only for this package, which a test checks.
        Others use the replica's properties and methods, and `members`."""
        if self.take_progress is not None:
            self.refresh()
        return self._raft

    @property
    def _driver(self) -> RaftDriver:
        """Like `raft`, with the calls that only the replica itself may make."""
        if self.take_progress is not None:
            self.refresh()
        return self._raft

    @property
    def former_end_unknown(self) -> bool:
        """Whether corruption hides how far the log reached, so that this replica's vote makes no majority."""
        return self._driver.former_end_unknown

    @property
    def log(self) -> NebulaLog:
        if self.take_progress is not None:
            self.refresh()
        return self._log

    @property
    def producers(self) -> ReplicaProducers:
        if self.take_progress is not None:
            self.refresh()
        return self._producers

    @property
    def produced(self) -> Traffic:
        self.refresh()
        return self._produced

    @property
    def fetched(self) -> Traffic:
        self.refresh()
        return self._fetched

    @property
    def is_quarantined_for_corruption(self) -> bool:
        """Whether the log has lost records to corruption. That needs no refresh: such a replica is not attached."""
        return self._log.quarantine is not None and not self._log.returned

    def is_save_due(self, at_least: int) -> bool:
        """Whether `at_least` bytes came since the log's last checkpoint, and as many as the producers' state has.
        This needs no refresh, for rounds over all replicas, and lags by a few seconds or a few hundred kilobytes."""
        behind = self._log.behind_checkpoint
        return behind >= at_least and (not at_least or behind >= self._producers.saved_bytes)

    def track_active_segment(self) -> None:
        """Have the journal's next checkpoint sync the active segment.
        That needs no refresh, because only Python begins segments."""
        self._log.chain.journaled(0)

    @property
    def high_watermark(self) -> Offset:
        """First offset that consumers may not read: it is not committed or, on a full disk,
        not yet in this replica's log."""
        return self.raft.commit.offset if not self.short else min(self.raft.commit, self.log.end()).offset

    @property
    def records_end(self) -> Offset:
        """The end offset of the last record that consumers may read.
        Membership changes may follow it, but they are not lag."""
        end = self.high_watermark
        outline = self.log.outline
        for position, _voters, _learners in reversed(outline.configs[1:]):
            # A change in a term marker takes no offset.
            end -= position.offset == end and position not in outline.terms.rows
        return end

    @property
    def log_start(self) -> Offset:
        """First offset that consumers may read: where the furthest of all replicas' logs is known to begin."""
        return max(self.log.outline.log_start, min(self.raft.start_goal, self.high_watermark))

    def keeps(self, offset: Offset) -> bool:
        """Whether no deletion has passed `offset`, or is about to.
        That needs no refresh, because only Python deletes."""
        return self._log.outline.log_start <= offset and self._raft.start_goal <= offset

    @property
    def had_open_transactions(self) -> bool:
        """Whether a transaction was open, or its marker not known to be committed, at the latest refresh."""
        return self._producers.state.transactions.first_undecided(OFFSETS.stop) < OFFSETS.stop

    def expire_producers(self, now: float, after: float) -> int:
        """See `ReplicaProducers.expire`. Return the memory of the remaining producers in bytes.
        That needs a refresh only if there is work to do."""
        if not self._producers.state:
            return 0
        if self._producers.needs_expiry(now, after):
            self.producers.expire(now, after, self.high_watermark)
        return self._producers.state.size

    def note_recent_records(self, now: float) -> None:
        """Tell `recent` of an append. That needs no refresh: a leader lacks at most a megabyte without one."""
        self.recent.appended(self._raft.commit.offset, now)

    def count_fetched(self, records: int, nbytes: int) -> None:
        """Add to `fetched`, without a refresh."""
        self._fetched.add(records, nbytes)

    @property
    def local_start(self) -> Offset:
        """First offset that consumers can read from this disk.
        The records from `log_start` up to it are in tiered storage."""
        return max(self.log_start, self._log.outline.start.position.offset)

    @property
    def has_cold_records(self) -> bool:
        """Whether some of the log's records are only in tiered storage."""
        return self._log.outline.start.tiered and self.log_start < self._log.outline.start.position.offset

    @property
    def commit(self) -> Position:
        return self.raft.commit

    @property
    def end(self) -> Position:
        """The end of the log, including entries that are not yet written or committed."""
        return self.raft.end()

    @property
    def term(self) -> Term:
        return self._raft.leader_epoch

    @property
    def first_led_term(self) -> Term:
        """The term since which this replica has led without interruption; -1 if it does not lead.
        Unlike `term`, it stays the same when the members change (membership rule 4)."""
        lead = self._raft.lead
        return -1 if lead is None or self.stopped else lead.first_term

    @property
    def leader(self) -> Voter | None:
        """The group's leader in this term, as far as this replica knows."""
        return self._raft.leader

    @property
    def leads(self) -> bool:
        return self._raft.lead is not None and not self.stopped

    @property
    def elected(self) -> bool:
        """Return whether this replica leads, and its first term marker is committed and applied."""
        return self._raft.serving and not self.stopped

    # ── without a refresh ─────────────────────────────────────────────────────────────────────────────────────────────

    def _peek(self) -> tuple[Offset, int] | None:
        """A leader's commit and the size of its active segment, if the fast path has progress that this state lacks."""
        fast_path = self.progress_reader
        if self.take_progress is None or fast_path is None or self.short:
            return None
        return fast_path.peek(self.group)

    def _peek_counters(self) -> UnreportedCounters | None:
        fast_path = self.progress_reader if self.take_progress is not None else None
        return fast_path.peek_counters(self.group) if fast_path is not None else None

    def peek_replicated_end(self) -> Offset | None:
        """A leader's end, if the fast path has new records, and every member has all of them; otherwise None.
        It is also None for a compacted log, whose followers need to hear of the compaction's progress."""
        lead = self._raft.lead
        counters = (self._peek_counters() or NOTHING_UNREPORTED)[0]
        if lead is None or not counters.nbytes or counters.commit < counters.end_offset or self._log.compacted:
            return None
        matches = [match for _sender, match, _round in counters.replies]
        return counters.end_offset if matches.count(counters.end_offset) == len(lead.peers) else None

    def statistics(self) -> ReplicaStatistics:
        """Return the current figures for monitoring. An attached replica needs no refresh for that."""
        unreported = self._peek_counters()
        if unreported is None:
            self.refresh()
        return statistics_of(self._raft, self._log, self._produced, self._fetched, unreported or NOTHING_UNREPORTED)

    def peek_traffic(self) -> tuple[int, int]:
        """The records that clients have produced and fetched here. The fast path serves only those of leaders."""
        counters = ((self._raft.lead is not None and self._peek_counters()) or NOTHING_UNREPORTED)[0]
        return self._produced.records + counters.produced[1], self._fetched.records + counters.fetched[1]

    def peek_high_watermark(self) -> Offset:
        """A leader's `high_watermark`, without a refresh."""
        peeked = self._peek()
        return self.high_watermark if peeked is None else max(peeked[0], self._raft.commit.offset)

    def continue_read(self, offset: Offset, max_bytes: int) -> tuple[memoryview, Offset] | None:
        """For a leader: batches from where a read has ended, and their end; None if none has.

        This needs no refresh. The last batches may not be committed yet. :raises OSError: they cannot be read.
        """
        peeked = self._peek()
        size = self.log.chain.rows[-1].size if peeked is None else peeked[1]
        return self._log.chain.continue_read(offset, max_bytes, size)

    # ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────────
    # All of these raise CorruptLog, OSError or NotLocal if the records cannot be read. Pass the error to `read_failed`.

    def batches_at(self, offset: Offset, max_bytes: int, below: Offset) -> Batches:
        """Read whole batches from either tier, from the one that has `offset` up to `below`.

        If they must be downloaded first, there are none, and the replica's watchers are woken later.
        """
        log = self.log
        if self.tier is not None and offset < log.outline.start.position.offset and log.outline.start.tiered:
            return self.tier.read(offset, max_bytes, below)
        chunks = log.read_records_at(offset, max_bytes, below)
        if log.outline.configs[-1][0].offset > offset:  # members have changed after `offset`, which is rare
            chunks = [part for chunk in chunks for part in without_voters(chunk)]
        return Batches(chunks, log.read_to if chunks else offset, self._producers.state.transactions.aborted)

    async def await_batches(self, offset: Offset, max_bytes: int, below: Offset) -> Batches:
        """Like `batches_at`, but wait for a download."""
        if self.has_cold_records and offset < self.local_start:
            return await self._cold_tier().read_waiting(offset, max_bytes, below)
        return self.batches_at(offset, max_bytes, below)

    def read(self, offset: Offset, max_bytes: int, below: Offset | None = None) -> list[Buffer]:
        """Like `batches_at`, up to the high watermark by default. The batches count as fetched."""
        found = self.batches_at(offset, max_bytes, self.high_watermark if below is None else below)
        if found.chunks:
            self.fetched.add(found.end - offset, found.size)
        return found.chunks

    async def offset_for_time(self, timestamp_ms: int) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the first record at or after `timestamp_ms`."""
        if self.has_cold_records:
            return await self._cold_tier().offset_for_time(timestamp_ms)
        return self.log.offset_for_time(timestamp_ms, self.log_start)  # the start on disk follows a deletion later

    async def max_timestamp(self) -> tuple[int, Offset] | None:
        """(timestamp, offset) of the record with the largest timestamp."""
        if self.has_cold_records:
            return await self._cold_tier().max_timestamp()
        return self.log.max_timestamp(self.log_start)

    def _cold_tier(self) -> Tier:
        if self.tier is None:
            raise NotLocal("These records are in tiered storage, which only a leader with --tier can read")
        return self.tier
