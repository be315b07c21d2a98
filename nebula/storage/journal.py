"""The node's write-ahead journal: one sync makes a reactor turn's writes durable, however many logs they went to.

Batches are written to their segments as always, but the segments are not synced. The same bytes are appended as one
*frame* to a ring file of preallocated zeros, and only that file is synced. A *checkpoint* syncs the segments in the
background and frees the ring. After a crash a *replay* writes the ring's entries into their segments again
(`journal_replay.py`). So a batch in a synced frame is as durable as one in a synced segment, and reads and recovery
know nothing of the journal. `journal_format.py` has the bytes.

Rules:

1. A batch is acknowledged when it is in a synced frame, or synced in its segment. Large writes *bypass* the journal and
   have their segments synced, and so do all writes while the ring is full. Frames and bypasses share one queue of sync
   rounds, so no frame counts before an earlier bypass. The name of a new segment is synced in the round of
   its first frame.
2. A checkpoint notes the ring's head, syncs the segments (`spread_sync.py`), waits for the sync rounds in flight,
   syncs the logs' marks, and only then moves the ring's start. Compaction leaves a segment alone while a replay could
   write to it.
3. A start writes the entries into their segments even if these look intact, syncs them, raises the logs' marks,
   closes the journal, and only then opens logs.
4. One frame is in flight at a time, and it shares no block with another. So only the last frame can be torn.
   The checksum covers a frame's number and a salt that is drawn at each start, so old frames need not be erased.
5. A later frame behind a bad one proves corruption (durability rule 4). Each frame repeats the entry table of the one
   before, and the logs in that table are quarantined. All logs are if the table is lost too, if the ring or both
   headers cannot be read, or if the file is shorter than `journal.size` says. That size is durable before a
   frame uses the space.
6. Before a log is truncated or repaired, its segments are synced and it gets a *fence*: a replay skips its earlier
   entries. A log that starts over, or is deleted and created again, has a new generation, so the old entries name files
   that are not its own.
7. A failed sync is final (durability rule 3). The ring's start stays, so the next replay writes the bytes again. A
   segment's descriptor is not closed before the segment is synced, because Linux may forget a failed write-back of a
   file that nobody has open.
8. The segment is written first, so a write that finds no disk space is taken back and never journaled.
   A replay without space fails, and keeps the journal.
9. Batches of topics with write.caching are journaled too, only later.
   A frame takes all of a log's unsynced bytes, so a change of that config leaves no hole.
10. A clean stop leaves it empty.
11. Freed frames are copies of records that may be deleted since. So once an hour, when the ring is empty, they are
    overwritten with zeros. The ring gets that space back step by step, and writes bypass it while it has none.

The ring is created in the background and grows with the load, from 1 MiB to 64 MiB, so it neither slows a start nor
fills a small disk. With less than about 16 MiB free, a node runs without a journal. A checkpoint begins when the ring
is half full, or its oldest frame is 0.1 s old for each written partition: at least 1 s, at most 30 s. Each begins
earlier by a random share, because all replicas get the same bytes, and their rings would fill together.

With more than 340 logs the ring grows further, so that checkpoints stay rare. Its pages are then dropped from the page
cache, and segments are written back between the checkpoints (`early_writeback.py`).
"""

import random
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from nebula.model import GroupID, Position
from nebula.native.boundary import DeferredEntries, JournalLease
from nebula.storage.background import Background, ErrorCallback, LogJobs, Work
from nebula.storage.chain import Chain
from nebula.storage.disk import Disk, File, Syncable, has_none_left, is_full, remove_durably
from nebula.storage.early_writeback import EarlyWriteback
from nebula.storage.journal_format import (
    BLOCK_BYTES,
    CLOSED,
    ENTRY,
    FRAME,
    RING_START,
    JournalHeader,
    encode_fence,
    encode_frame,
    encode_size,
    padded,
    write_journal_header,
)
from nebula.storage.layout import NodeLayout, SegmentFiles
from nebula.storage.spread_sync import MAX_TAKE_S, SPREAD, Pieces, SpreadSync, Timers, UnsyncedSegments

GROWTH_FACTOR = 4
"""The ring grows by this factor when it is half full before a checkpoint is due by age."""
GROWTH_STEP_BYTES, ZEROS_PER_SYNC = 1 << 20, 256 << 10
"""Bytes of zeros that one background job writes, and that it writes between two syncs.
A frame's sync may have to wait for the latter."""
FREE_SPACE_FACTOR = 16
"""The ring grows only while the disk has this many times its size free."""
NO_ENTRIES = DeferredEntries(b"", b"")
MIN_LEASE_BYTES = 64 << 10
"""A foreign writer begins at the ring's start again if less than this is left at its end."""


@dataclass(frozen=True, kw_only=True)
class JournalSettings:
    """Sizes and times of the journal. Only tests change them."""

    initial_bytes: int = 1 << 20
    bytes_per_log: int = 192 << 10
    """The ring grows ahead of the load by this much per log. A checkpoint syncs a file of each log, however little
    that has grown, so with many logs it has to be rare."""
    max_bytes: int = 64 << 20
    """The size up to which the ring grows with the load.
    A frame takes at least one block, so half of this lasts for 8,192 turns."""
    writeback_share: float = 0.75
    """In a larger ring, each segment's write-back is started once for this share of `max_bytes` that is journaled."""
    bypass_bytes: int = 256 << 10
    bypass_bytes_per_log: int = 32 << 10
    """Above both sizes, syncing the segments is cheaper than writing the bytes twice."""
    min_age_s: float = 1.0
    age_per_log_s: float = 0.1
    max_age_s: float = 30.0
    """A checkpoint is due when the oldest frame is `age_per_log_s` old for each log to sync, within these bounds."""
    jitter: float = 0.2
    """The largest share by which a checkpoint begins earlier."""
    piece_bytes: int = 256 << 10
    """A checkpoint gives the disk so much at a time, and up to eight times as much at high rates.
    A frame's sync may have to wait for that."""
    erase_every_s: float = 3600.0
    """The time between two erasures of the freed frames (rule 11)."""


class Ring:
    """Space accounting of the ring. Positions are those in the file; a frame never wraps around."""

    def __init__(self) -> None:
        self.end = RING_START
        """The end of the space that is filled with zeros."""
        self.head = RING_START
        """Where the last frame ends."""
        self.used = 0
        self._tail = RING_START
        """Where the space that is in use begins."""

    @property
    def size(self) -> int:
        return self.end - RING_START

    @property
    def free(self) -> int:
        """The usable space. Space that is added while the frames wrap around is usable only after a release."""
        return self._tail - self.head if self.used and self.head <= self._tail else self.size - self.used

    def share_taken(self, used_before: int = 0) -> float:
        """Return the share of the usable space that frames have taken since `used_before` bytes were in use."""
        taken = self.used - used_before
        return taken / (taken + self.free) if taken or self.free else float(self.size > 0)

    def free_extent(self, wanted: int) -> tuple[int, int]:
        """Return the position and the size of the free space for the next frame. It may be smaller than `wanted`."""
        if self.used and self.head <= self._tail:
            return self.head, self._tail - self.head
        at_end = self.end - self.head
        at_start = self._tail - RING_START
        return (self.head, at_end) if at_end >= min(wanted, at_start) else (RING_START, at_start)

    def take(self, at: int, size: int) -> None:
        self.head = at + size
        self.used += size

    def release(self, head: int, used: int) -> None:
        """Free the space that was in use when the ring had this `head` and `used`."""
        self._tail = head
        self.used -= used
        if not self.used:
            self.head = self._tail = RING_START


class JournaledLogs(NamedTuple):
    """The calls with which a checkpoint reaches the node's logs."""

    report_frames: Callable[[], None]
    """Makes a foreign writer report its frames and their logs (`NodeJournal.appended`, `Chain.journaled`)."""
    find_chain: Callable[[GroupID], Chain | None]
    """Returns the current chain of a log that is open."""
    write_marks: Callable[[], None]
    """Writes the marks that have moved, without a sync."""


class NodeJournal:
    """The writing side. It is used on the reactor's thread, and gives its slow work to the `Background`."""

    def __init__(
        self,
        disk: Disk,
        layout: NodeLayout,
        number: int,
        *,
        settings: JournalSettings,
        background: Background,
        clock: Callable[[], float],
        rng: random.Random,
        timers: Timers | None,
        logs: JournaledLogs,
        after_syncs: Callable[[ErrorCallback], None],
        is_disk_full: Callable[[], bool] = lambda: False,
    ) -> None:
        """
        :param number: of the first frame, as `replay_journal` returns it.
        :param timers: pace the checkpoints. Without them each syncs all its segments at once.
        :param after_syncs: calls back when all sync rounds that were requested so far are over.
        :param is_disk_full: while it returns True, the journal does not grow into the space that is left.
        """
        self._disk, self._is_disk_full = disk, is_disk_full
        self._layout = layout
        self._settings = settings
        self._jobs = LogJobs(background)
        self._clock = clock
        self._timers = timers
        self._logs = logs
        self._after_syncs = after_syncs
        self._salt = rng.getrandbits(63) + 1
        self._jitter = random.Random(self._salt)
        self._draw_threshold()
        self._number = number
        self._repeated = b""
        self._file: File | None = None
        self.ring = Ring()
        self._wanted_bytes = settings.initial_bytes
        self._growing = False
        """Zeros are being written, for growth or an erasure."""
        self._erased_at = clock()
        self._unerased_end: int | None = None
        """Where the frames since the last erasure end; None while those of an earlier start may be anywhere."""
        self._recorded_end = RING_START
        """The size in the file `journal.size`."""
        self._unsynced = UnsyncedSegments()
        self._syncing: UnsyncedSegments | None = None
        """The segments of the checkpoint that is in progress, or that has to be tried again."""
        self._synced_files: list[File] = []
        """The files of sealed segments that a checkpoint has synced, until they are closed."""
        self._checkpointing = False
        self._spread_sync: SpreadSync | None = None
        self._oldest_at = 0.0
        """When the first frame was written that no checkpoint has noted."""
        self._checkpointed = UnsyncedSegments()
        """The segments of the latest checkpoint. They predict the next one's, which a foreign writer reports late."""
        self._early_writeback: EarlyWriteback | None = None
        if timers is not None:
            self._early_writeback = EarlyWriteback(disk, timers, written=self._written, submit=self._submit)
        self._bytes_at_tick = 0, 0
        """The written bytes and the ring's size at the last tick."""
        self._dropping = False
        self._stopped = False
        self.failed = False
        """A write or sync on this disk has failed, so the ring's start must not move any more (rule 7)."""
        self.in_flight = False
        """A frame is written and not yet synced."""
        self.frames = 0
        self.written_bytes = 0
        self.bypasses = 0
        self.checkpoints = 0

    def of(self, group: GroupID) -> LogJournal:
        return LogJournal(self, group)

    # ── frames ──────────────────────────────────────────────────────────────────────────────────────────────────────

    @property
    def is_open(self) -> bool:
        return self._file is not None and not self._stopped

    def write(
        self, chains: Sequence[tuple[GroupID, Chain]], foreign: DeferredEntries = NO_ENTRIES
    ) -> list[Syncable] | None:
        """Write the unsynced bytes of these logs as one frame,
        and return what the caller must have synced before it calls `synced`.

        The frame also takes the `foreign` entries, whose logs must be reported as for `appended`.
        Return None if the caller has to bypass the journal.
        """
        file = self._file
        if file is None or self._stopped:
            return None
        assert not self.in_flight
        ranges = [(group, chain, *each) for group, chain in chains for each in chain.unsynced_ranges()]
        if not ranges and not foreign.table:
            return None
        nbytes = len(foreign.data) + sum([row.size - start for _group, _chain, _file, row, start in ranges])
        size = padded(FRAME.size + len(ranges) * ENTRY.size + len(foreign.table) + len(self._repeated) + nbytes)
        at, room = self.ring.free_extent(size)
        if size > room or self._is_large(nbytes, len(chains) + len(foreign.table) // ENTRY.size):
            self.bypasses += 1
            return None
        table = foreign.table + b"".join(
            [
                ENTRY.pack(group, chain.files.generation, row.size - start, *row.base, start, *row.end)
                for group, chain, _file, row, start in ranges
            ]
        )
        try:
            data = [segment.pread(row.size - start, start) for _group, _chain, segment, row, start in ranges]
            file.pwritev(encode_frame(self._salt, self._number, table, self._repeated, [foreign.data, *data]), at)
        except OSError as error:
            if not is_full(error):  # a copy-on-write file system needs space even to overwrite
                raise
            self.bypasses += 1
            return None
        for group, chain, _file, row, _start in ranges:
            self.track(group, chain.files, row.base)
        self._advance(at, size, 1, table)
        self.in_flight = True
        return [file, *[names for _group, chain in chains for names in chain.hand_out_names()]]

    def _is_large(self, nbytes: int, logs: int) -> bool:
        return nbytes >= self._settings.bypass_bytes and nbytes >= logs * self._settings.bypass_bytes_per_log

    def synced(self) -> None:
        """Record that the frame in flight is durable."""
        self.in_flight = False
        self.checkpoint_if_half_full()

    def lease(self) -> JournalLease | None:
        """Let a foreign writer append frames until it calls `appended`. Return None if it may not write now.

        The writer must keep rule 1: it may append only while no sync round is in flight (`GroupCommit.in_place`), only
        for logs with no earlier unsynced bytes (`Drain.is_sync_assured`), and it syncs each frame before it
        writes the next.
        """
        if self._file is None or self.in_flight or self._stopped:
            return None
        settings = self._settings
        at, room = self.ring.free_extent(MIN_LEASE_BYTES)
        return JournalLease(
            self._file.fileno(),
            at,
            room,
            self._number,
            self._salt,
            self._repeated,
            settings.bypass_bytes,
            settings.bypass_bytes_per_log,
        )

    def appended(self, lease: JournalLease, nbytes: int, frames: int, table: bytes) -> None:
        """Record the frames that a foreign writer has written and synced:
        `nbytes` with padding, and the entry `table` of the last one.

        Each log in these frames must be reported by `Chain.journaled` before Python changes it, and at the latest in
        `report_frames`. This method calls nobody; `tick` or `synced` begins the checkpoint that may be due now.
        """
        if frames:
            self._advance(lease.position, nbytes, frames, table)

    def _advance(self, at: int, nbytes: int, frames: int, table: bytes) -> None:
        if not self.ring.used:
            self._oldest_at = self._clock()
        self.ring.take(at, nbytes)
        if self._unerased_end is not None and self.ring.head > self._unerased_end:
            self._unerased_end = self.ring.head
        self._number += frames
        self._repeated = table
        self.frames += frames
        self.written_bytes += nbytes

    # ── logs ────────────────────────────────────────────────────────────────────────────────────────────────────────

    def track(self, group: GroupID, files: SegmentFiles, base: Position) -> None:
        """Record that a frame has an entry for this segment."""
        bases = self._unsynced.groups.get(group)
        if bases is None:
            bases = self._unsynced.groups[group] = {}
        bases[base] = files

    def live_segments(self, group: GroupID) -> dict[Position, SegmentFiles]:
        """Return the segments of a group that a replay could write to, by their bases."""
        older = self._syncing.groups.get(group, {}) if self._syncing is not None else {}
        return older | self._unsynced.groups.get(group, {})

    def next_generation(self, group: GroupID) -> int:
        """Return a generation for a new log of `group` that no live entry has (rule 6)."""
        return max((files.generation for files in self.live_segments(group).values()), default=0) + 1

    def prepare_fence(self, group: GroupID, path: str) -> Work:
        """Return the work for any thread that makes a replay skip the entries that the group has so far (rule 6)."""
        disk, fence = self._disk, encode_fence(self._salt, self._number)
        paths = [files.segment(base) for base, files in self.live_segments(group).items()]

        def work() -> None:
            if paths:
                disk.sync_files(paths)
                disk.replace_file(path, fence)

        return work

    def close_sealed(self, group: GroupID, file: File) -> None:
        """Close the file of a sealed segment, but not before its journaled bytes are synced (rule 7)."""
        if self.live_segments(group):
            self._unsynced.sealed.append(file)
        else:
            file.close()

    # ── checkpoints ─────────────────────────────────────────────────────────────────────────────────────────────────

    def tick(self, *, urgent: bool = False) -> None:
        """Begin the background work that is due. `urgent`: the disk is full, so deleted segments must not stay open."""
        if self._stopped:
            return
        self._grow()
        self.checkpoint_if_half_full()
        self._limit_page_cache()
        if not self.ring.used:
            self._unsynced.groups.clear()  # a foreign writer has reported frames after their checkpoint
            self._unsynced.close()
            self._erase_if_due()
            return
        settings = self._settings
        logs = max(len(self._unsynced.groups), len(self._checkpointed.groups))
        age_s = min(max(settings.min_age_s, settings.age_per_log_s * logs), settings.max_age_s)
        if urgent or self._clock() - self._oldest_at >= age_s * self._threshold:
            self.checkpoint()
        if urgent and self._spread_sync is not None:
            self._spread_sync.hurry()

    def _limit_page_cache(self) -> None:
        """Keep a ring beyond `max_bytes` from taking more page cache, or leaving more of it dirty, than one of that
        size. Only a replay reads the ring."""
        before, self._bytes_at_tick = self._bytes_at_tick, (self.written_bytes, self.ring.size)
        if self.ring.size <= self._settings.max_bytes or before == self._bytes_at_tick:
            return
        if not self._dropping:
            self._dropping = True
            self._submit(partial(self._disk.drop_cached, self._layout.journal), self._dropped)
        pass_bytes = self._settings.writeback_share * self._settings.max_bytes
        if self._early_writeback is not None and self.ring.used > pass_bytes:
            self._early_writeback.advance((self.written_bytes - before[0]) / pass_bytes)

    def _dropped(self, _error: BaseException | None) -> None:
        """An error is ignored, because nothing depends on the page cache."""
        self._dropping = False

    def _written(self) -> UnsyncedSegments:
        """Return the segments that are probably being written, without asking a foreign writer."""
        segments = UnsyncedSegments()
        segments.groups = self._checkpointed.groups | self._unsynced.groups
        return segments

    def _draw_threshold(self) -> None:
        """Choose the share of the age, or of half of the ring, at which the next checkpoint begins."""
        self._threshold = 1 - self._settings.jitter * self._jitter.random()

    def expect_logs(self, count: int, replay_memory: int) -> None:
        """Let the ring grow to the size needed for `count` logs.
        It exceeds `max_bytes` only up to `replay_memory`, because a replay holds all its entries in memory."""
        wanted = min(count * self._settings.bytes_per_log, max(self._settings.max_bytes, replay_memory))
        self._wanted_bytes = max(self._wanted_bytes, wanted)

    def checkpoint_if_half_full(self) -> None:
        """Begin a checkpoint if half of the usable space is in use. Let the ring grow if half of all its space is."""
        if self._spread_sync is not None:
            self._spread_sync.keep_up()
        elif not self._checkpointing and 2 * self.ring.share_taken() >= self._threshold:
            if 2 * self.ring.used >= self._threshold * self.ring.size:
                grown = min(GROWTH_FACTOR * self.ring.size, self._settings.max_bytes)
                self._wanted_bytes = max(self._wanted_bytes, grown)
            self.checkpoint()
            self._grow()

    def checkpoint(self) -> None:
        """Begin a checkpoint, unless one is in progress (rule 2)."""
        if self._checkpointing or self._stopped or self._file is None:
            return
        self._checkpointing = True
        self._logs.report_frames()
        segments = self._take_unsynced()
        header = JournalHeader(self._salt, self._number)
        head, used = self.ring.head, self.ring.used
        interval_s = min(self._clock() - self._oldest_at, self._settings.max_age_s)
        self._oldest_at = self._clock()
        self._checkpointed = segments
        self._draw_threshold()

        def segments_synced(error: BaseException | None) -> None:
            self._spread_sync = None
            if self._goes_on(error, has_none_left(error)):
                self._after_syncs(rounds_over)

        def rounds_over(error: BaseException | None) -> None:
            if error is None and not self._stopped:
                self._logs.write_marks()  # if that fails, the journal stops
            if error is None and not self._stopped:
                self._submit(lambda: self._write_header(header), start_moved)

        def start_moved(error: BaseException | None) -> None:
            if self._goes_on(error, error is not None and is_full(error)):
                self.ring.release(head, used)
                self._syncing = None
                self._checkpointing = False
                self.checkpoints += 1
                self._synced_files += segments.sealed
                self._close_synced_files()

        self._spread_sync = SpreadSync(
            Pieces(segments, used, self._settings.piece_bytes, self._logs.find_chain),
            self._disk,
            self._timers,
            spread_s=SPREAD * interval_s,
            space_taken=partial(self.ring.share_taken, used),
            submit=self._submit,
            done=segments_synced,
        )
        self._spread_sync.start()

    def _close_synced_files(self) -> None:
        """Close files in time slices: closing a deleted one frees its space, and thousands may have been deleted."""
        until = self._clock() + MAX_TAKE_S
        while self._synced_files:
            self._synced_files.pop().close()
            if self._timers is not None and self._synced_files and self._clock() > until:
                self._timers.callLater(0, self._close_synced_files)
                return

    def _take_unsynced(self) -> UnsyncedSegments:
        """Move all unsynced segments to the next checkpoint, together with those of one that was given up."""
        taken, self._unsynced = self._unsynced, UnsyncedSegments()
        if self._syncing is not None:
            taken.sealed += self._syncing.sealed
            for group, bases in self._syncing.groups.items():
                taken.groups[group] = bases | taken.groups.get(group, {})
        self._syncing = taken
        return taken

    def _goes_on(self, error: BaseException | None, is_temporary: bool) -> bool:
        """Decide whether a checkpoint continues after a step.
        After a temporary error a later one retries; any other error is raised."""
        if error is None:
            return not self._stopped
        if not is_temporary:
            self.fail()
            raise error
        self._checkpointing = False
        return False

    def _submit(self, work: Callable[[], object], done: ErrorCallback) -> None:
        self._jobs.submit(work, done, lambda: None)

    def _write_header(self, header: JournalHeader) -> None:
        """Move the ring's start, by a descriptor of its own:
        a failed write-back must be reported to the frames' descriptor too."""
        # This also raises if a sync by another thread has consumed an error of the segments meanwhile.
        self._disk.sync_files([self._layout.marks])
        with closing(self._disk.open(self._layout.journal)) as file:
            write_journal_header(file, header)

    # ── the ring's file ─────────────────────────────────────────────────────────────────────────────────────────────

    def _grow(self) -> None:
        """Take the next step toward the wanted size in the background. The first one opens the journal."""
        is_due = self.ring.size < self._wanted_bytes or self._recorded_end < self.ring.end
        if self._growing or self._stopped or not is_due or self._is_disk_full():
            return
        self._growing = True
        header = JournalHeader(self._salt, self._number) if self._file is None else None
        end = self.ring.end
        goal = min(end + GROWTH_STEP_BYTES, RING_START + self._wanted_bytes)

        def work() -> None:
            nonlocal end
            end = max(end, self._extend(end, goal, header))
            if end > self._recorded_end:
                self._disk.replace_file(self._layout.journal_size, encode_size(end))
                self._recorded_end = end

        def done(error: BaseException | None) -> None:
            self._growing = False
            try:
                if error is not None:
                    raise error
                if end > self.ring.end and not self._stopped:
                    self._file = self._file or self._disk.open(self._layout.journal)
                    self.ring.end = end
                    self._grow()
            except OSError as failure:
                if not is_full(failure):
                    self.fail()
                    raise

        self._submit(work, done)

    def _extend(self, end: int, goal: int, header: JournalHeader | None) -> int:
        """Fill the file with zeros up to `goal` if the disk can spare that, and return the ring's new end.
        Runs in the background."""
        if self._disk.free(self._layout.root) < FREE_SPACE_FACTOR * goal:
            return end
        with closing(self._disk.open(self._layout.journal, create=True)) as file:
            if header is not None:
                write_journal_header(file, header)
                self._disk.sync_dir(self._layout.root)
            existing = file.size() // BLOCK_BYTES * BLOCK_BYTES
            if header is None and existing > end:
                file.sync()  # an earlier step has run out of space before its sync
            for at in range(max(end, existing), goal, ZEROS_PER_SYNC):
                file.pwritev([bytes(min(ZEROS_PER_SYNC, goal - at))], at)
                file.sync()
        return max(goal, min(existing, RING_START + max(self._settings.max_bytes, self._wanted_bytes)))

    def _erase_if_due(self) -> None:
        """Begin to overwrite the freed frames of the empty ring (rule 11)."""
        if self._file is None or self._growing or self._clock() < self._erased_at + self._settings.erase_every_s:
            return
        self._erased_at = self._clock()
        until = self._file.size() if self._unerased_end is None else self._unerased_end
        if until > RING_START:
            self._growing, self._unerased_end = True, RING_START
            self._erase(RING_START, until, self.ring.end)

    def _erase(self, at: int, until: int, ring_end: int) -> None:
        """Write zeros from `at` to `until` in the background. The ring ends before them, and at last at `ring_end`."""
        self.ring.end = min(at, ring_end)
        size = min(ZEROS_PER_SYNC, until - at)

        def work() -> None:
            with closing(self._disk.open(self._layout.journal)) as file:
                file.pwritev([bytes(size)], at)
                file.sync()

        def done(error: BaseException | None) -> None:
            if error is None and at + size < until and not self._stopped:
                return self._erase(at + size, until, ring_end)
            self.ring.end, self._growing = ring_end, False
            if error is not None:
                self._unerased_end = None
                if not (is_full(error) or has_none_left(error)):
                    self.fail()
                    raise error

        self._submit(work, done)

    # ── stopping ────────────────────────────────────────────────────────────────────────────────────────────────────

    def stop(self) -> None:
        """Write no more frames, and begin no more background work."""
        self._stopped = True
        if self._spread_sync is not None:
            self._spread_sync.stop()
        if self._early_writeback is not None:
            self._early_writeback.stop()

    def fail(self) -> None:
        """Keep all frames for the next start, because a write or sync has failed."""
        self.failed = True
        self.stop()

    def close(self) -> None:
        """Sync the segments in place and leave the journal empty (rule 10). All sync rounds must be over."""
        self.stop()
        self._jobs.settle()
        segments = self._take_unsynced()
        segments.sealed += self._synced_files
        self._synced_files = []
        file, self._file = self._file, None
        if file is None:
            return
        with closing(segments), closing(file), suppress(OSError):  # after an error the next start replays the journal
            if not self.failed:
                self._disk.sync_files(segments.paths(segments.groups))
                self._write_header(JournalHeader(CLOSED, self._number))
                remove_durably(self._disk, self._layout.root, [self._layout.journal_size])


class LogJournal:
    """The journal as one log sees it."""

    __slots__ = ("_group", "_journal")

    def __init__(self, journal: NodeJournal, group: GroupID) -> None:
        self._journal = journal
        self._group = group

    def track(self, files: SegmentFiles, base: Position) -> None:
        self._journal.track(self._group, files, base)

    def oldest_segment(self) -> Position | None:
        return min(self._journal.live_segments(self._group), default=None)

    def prepare_fence(self, path: str) -> Work:
        return self._journal.prepare_fence(self._group, path)

    def close_sealed(self, file: File) -> None:
        self._journal.close_sealed(self._group, file)
