"""Opening a log: what is believed, what is read, what is cut, and in which order that becomes durable.

Rules:

1. Up to the checkpoint only its last batch is read, and the segments that compaction was replacing.
   After it every batch must continue the chain and have a good checksum. The log ends at the first that does not.
2. If the log ends before the checkpoint, the mark or an older quarantine, that is bit rot.
   The `quarantine` file is durable before a byte is cut.
3. Everything that is kept is durable before this returns, because Raft counts it as persisted. That the bytes can be
   read proves nothing: they may be only in the page cache, which also keeps them after a failed fsync. So everything
   after the mark is written again, in place, and synced, and so are the names of segments that begin there.
4. A cut is durable before anything can be appended after it.
5. The log of a group with one voter is not cut for bit rot.
   What lies behind the corruption may be whole, and nobody else has all of it.
6. What is cut off any other log for bit rot is kept beside it until the log has come as far again
   (`cut_off_segments.py`).
7. A checkpoint and a mark are lower bounds of the former end. Only a running log knows its end, and writes it into the
   `quarantine` file when it finds corruption. After any other loss the former end is unknown (durability rule 13).
8. A batch that cannot be read is never a torn write, not even after the mark.
"""

from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from os.path import basename

from nebula.model import START, DecodeError, GroupMembers, Position
from nebula.rare_branches import mark_rare
from nebula.records.batch import HEADER_SIZE, crc_ok, read_header
from nebula.records.control import is_voters, read_voters
from nebula.records.entries import StartRecord
from nebula.storage.background import ImmediateBackground, LogJobs
from nebula.storage.checkpoint import Checkpoint
from nebula.storage.cut_off_segments import CutOffSegments
from nebula.storage.disk import Disk, File, keeping_modified_time
from nebula.storage.layout import SegmentFiles
from nebula.storage.outline import Outline, Terms
from nebula.storage.read_errors import read_readable, read_small_file, read_zero_filled
from nebula.storage.sealed import Sealed
from nebula.storage.segment import (
    BLOCK,
    NO_BATCH,
    CorruptLog,
    FoundBatch,
    OpenSegment,
    Segment,
    SparseIndex,
    UnreadableLog,
    newest_of,
    note,
    rebuild,
    walk,
)
from nebula.storage.small_files import (
    REPLICATED,
    RETURNED,
    SURVEYED,
    Quarantine,
    read_cleaning,
)

RecoverySteps = Generator[None]
STEP_BYTES = 1 << 20
"""Bytes read in one step, if the work is done in steps: about a millisecond."""


class Recovery:
    """Opens one log. After `run`, `segments` has at least one row,
    and `active` has the file and the index of the last one."""

    def __init__(
        self, files: SegmentFiles, start: StartRecord, *, verify: bool, marked: Position | None, had: Position = START
    ) -> None:
        """
        :param marked: how far this log was synced, if that is known.
        :param had: how far this log, or an earlier one in its place, was synced.
        """
        self._files = files
        self._disk = files.disk
        self._layout = files.layout
        self._start = start
        self._verify = verify
        self._sealed = Sealed(files, LogJobs(ImmediateBackground()))
        self._bases: list[Position] = []
        self._replaced: set[Position] = set()
        """The files that an interrupted compaction has replaced, but not removed."""
        self._changed = False
        """Files were created or removed. Then the directory must be synced."""
        self._known = self._marked = marked
        """Up to here the log was certainly durable once."""
        self._had = had
        self._has_remains = False
        """Whether data was cut off because of corruption, and kept."""
        self._surveyed = False
        """The log was read whole after corruption was found,
        and the checkpoint describes what is left (`survey.py`)."""
        self._was_replicated = False
        """The log was quarantined for corruption, which happens only while its group has other voters."""
        self._has_other_voters = False
        """The running log knew of other voters when it found the corruption, or a survey has already truncated it."""
        self.returned = False
        """Whether the replica was moved away and is being recreated (`creation.py`), rather than corrupt."""
        self.note = ""
        """The note of the quarantine file that was found."""
        self._noted: Position | None = None
        """The place in that file."""
        self.former_end_unknown = False
        """The log may have reached further than `quarantine` (rule 7)."""
        self._unreadable = False
        """The chain ends at a read error."""
        self._claimed: Checkpoint | None = None
        """The checkpoint, as long as the chain has not reached it."""
        self.segments: list[Segment] = []
        self.active: OpenSegment | None = None
        self.obsolete: list[tuple[int, Position]] = []
        """Generation and base of the segments that the log has given up. Their files are left to the caller."""
        self.terms = Terms()
        self.configs: list[GroupMembers] = []
        self.quarantine: Position | None = None
        self.checkpointed = Position(0, 0)
        """The position of the checkpoint on disk, even if it is not believed."""
        self.read_bytes = 0
        """How much of the log had to be read, because no checkpoint covers it."""

    @property
    def end(self) -> Position:
        return self.segments[-1].end if self.segments else self._start.position

    def outline(self) -> Outline:
        """The terms and the memberships that were found, from the log's start on."""
        return Outline(self._start, self.terms, self.configs)

    def run(self) -> None:
        """Open the log. :raises CorruptLog: see rule 5. :raises OSError: what is here cannot be made durable."""
        for _ in self.steps():
            pass

    def open_empty(self) -> None:
        """Open a log whose start file and empty segment are known to be durable. This syncs nothing."""
        self._open(self._start.position)

    def steps(self) -> RecoverySteps:
        """Job: do what `run` does, in steps of about `STEP_BYTES`."""
        try:
            yield from self._run()
        except BaseException:
            if self.active is not None:
                self.active.file.close()
            raise

    def _run(self) -> RecoverySteps:
        names = self._disk.listdir(self._layout.directory)
        segments = self._layout.segments(names)
        self._bases = [base for generation, base in segments if generation == self._files.generation]
        self._has_remains = basename(self._layout.remains) in names
        self.obsolete = [each for each in segments if each[0] < self._files.generation]
        cleaning = read_cleaning(self._files)
        deletes = cleaning.running or bool(self.obsolete) or any(base < self._start.position for base in self._bases)
        if deletes or self._marked is None or any(base >= self._marked for base in self._bases):
            self._disk.sync_dir(self._layout.directory)  # the names of files may be only in the page cache too
        if any(name.endswith(".cleaned") for name in names):
            self._remove(".cleaned")
        quarantined = basename(self._layout.quarantine) in names
        if self._marked is None or quarantined:  # the process that made the log may have died before its first sync
            write_again(self._disk, self._layout.start)
        checkpoint = self._read_checkpoint() if basename(self._layout.checkpoint) in names else None
        if cleaning.running:
            mark_rare("recovery finds an interrupted compaction")
            self._remove_indexes(cleaning.replacing)
        if quarantined:
            self._know(self._read_quarantine())
        doubted = (quarantined and not self._surveyed) or (cleaning.running and not cleaning.replacing) or self._verify
        whole = checkpoint.whole(self._disk, self._layout) if checkpoint is not None and not doubted else None
        if whole is not None and cleaning.replacing is not None:
            whole = yield from self._with_present_rows(whole, *cleaning.replacing)
        if whole is None or not self._resume(whole):
            self._from_scratch()
        yield from self._extend()
        yield from self._follow()
        self._check_end()
        self._cut()
        if self.quarantine is None:
            if quarantined:
                self._disk.unlink(self._layout.quarantine)
            if self._has_remains:
                CutOffSegments(self._files).remove()

    # ── what is there ───────────────────────────────────────────────────────────────────────────────────────────────

    def _remove(self, suffix: str) -> None:
        for path in self._layout.leftovers(self._disk, suffix):
            self._disk.unlink(path)
            self._changed = True

    def _remove_indexes(self, replacing: tuple[Position, Position] | None) -> None:
        """Remove the indexes that may describe segments which compaction has replaced."""
        if replacing is None:
            return self._remove(".index")
        first, end = map(self._files.index, replacing)  # the names sort in the order of the log
        for path in self._layout.leftovers(self._disk, ".index"):
            if first <= path < end:
                self._disk.unlink(path)
                self._changed = True
        return None

    def _know(self, position: Position) -> None:
        self._known = max(self._known or position, position)

    def _read_quarantine(self) -> Position:
        try:
            data = read_small_file(self._disk, self._layout.quarantine)
            position, note, self.former_end_unknown = Quarantine.decode(data)
            self._noted, self.note = position, note
            self._surveyed, self.returned = note == SURVEYED, note == RETURNED
            self._was_replicated = not self.returned
            self._has_other_voters = note in (REPLICATED, SURVEYED)
            return position
        except DecodeError:  # corrupt, or torn by a crash while many such files were written together
            self.former_end_unknown = True
            return max(self._bases[-1] if self._bases else self._start.position, self._had)

    def _read_checkpoint(self) -> Checkpoint | None:
        try:
            checkpoint = Checkpoint.decode(read_small_file(self._disk, self._layout.checkpoint))
        except DecodeError:
            # The file exists, so this log has had a second segment or was closed.
            # Then all before its last segment was synced.
            if self._bases:
                self._know(self._bases[-1])
            return None
        if checkpoint.generation != self._files.generation:
            return None
        self._know(checkpoint.position)
        self._claimed = checkpoint if checkpoint.position > self._start.position else None
        self.checkpointed = checkpoint.position
        return checkpoint

    # ── believing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _with_present_rows(
        self, checkpoint: Checkpoint, first: Position, end: Position
    ) -> Generator[None, None, Checkpoint | None]:
        """Read the segments from `first` to `end`, and put their rows into the checkpoint.
        Return None if they do not fill the gap."""
        before = [row for row in checkpoint.segments if row.base < first or row.end <= self._start.position]
        doubted = [row for row in checkpoint.segments[len(before) :] if row.base < end]
        if not doubted:
            return checkpoint
        at, until, bases, rows = doubted[0].base, doubted[-1].end, set(self._bases), list[Segment]()
        while at < until and at in bases:
            bases.remove(at)
            rows.append((yield from self._read_sealed(at)))
            at = rows[-1].end
        if at != until:
            return None
        self._replaced = {base for base in bases if doubted[0].base < base < until}
        return replace(checkpoint, segments=(*before, *rows, *checkpoint.segments[len(before) + len(doubted) :]))

    def _read_sealed(self, base: Position) -> Generator[None, None, Segment]:
        """Read a sealed segment as far as it is intact, and store its index."""
        segment, index, rest_at = Segment(base, base, 0, -1, NO_BATCH), SparseIndex(base), STEP_BYTES
        with closing(self._files.open(base)) as file, suppress(UnreadableLog):
            for batch in walk(file, 0, base, file.size(), check=True):
                note(segment, index, batch.end, batch.header.size, newest_of(batch), batch.header.crc)
                if segment.size >= rest_at:
                    rest_at = segment.size + STEP_BYTES
                    yield
        self._sealed.store(segment, index)
        return segment

    def _resume(self, checkpoint: Checkpoint) -> bool:
        """Believe the checkpoint, if its files are there and its last batch is in them."""
        bases = [row.base for row in checkpoint.segments]
        rows = [row for i, row in enumerate(checkpoint.segments) if self._is_needed(bases, i)]
        last = rows[-1]
        here = [base for base in self._bases if rows[0].base <= base <= last.base and base not in self._replaced]
        if checkpoint.position < self._start.position or here != [row.base for row in rows]:
            return False
        file = self._files.open(last.base)
        try:
            if not _ends_with(file, last):
                raise CorruptLog(f"the checkpoint's batch at {checkpoint.position} is missing")
            index = self._sealed.stored(last) or rebuild(file, last)
        except CorruptLog:
            file.close()
            return False
        self.segments, self.active = rows, OpenSegment(file, index)
        self.terms, self.configs = Terms(checkpoint.terms), list(checkpoint.configs)
        self._claimed = None
        return True

    def _is_needed(self, bases: list[Position], i: int) -> bool:
        """Whether any part of a segment lies after the log's start."""
        return i + 1 == len(bases) or bases[i + 1] > self._start.position

    def _from_scratch(self) -> None:
        first = next((b for i, b in enumerate(self._bases) if self._is_needed(self._bases, i)), None)
        if first is not None and first <= self._start.position:
            self._open(first)

    # ── reading ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _follow(self) -> RecoverySteps:
        """Continue with the next segment as long as one begins where the chain ends."""
        bases = set(self._bases)
        while self.segments and not self._unreadable:
            following = self.segments[-1].end
            if following == self.segments[-1].base or following not in bases:
                return
            self._leave()
            self._open(following)
            yield from self._extend()

    def _leave(self) -> None:
        """Close a segment that another one follows, and store its index."""
        assert self.active is not None
        self._sealed.store(self.segments[-1], self.active.sparse)
        self.active.file.close()

    def _open(self, base: Position) -> None:
        file = self._files.open(base)
        self.segments.append(Segment(base, base, 0, -1, NO_BATCH))
        self.active = OpenSegment(file, SparseIndex(base))

    def _extend(self) -> RecoverySteps:
        """Read on from the end of the last segment, and make what is found durable."""
        if self.active is None:
            return
        segment, (file, index) = self.segments[-1], self.active
        before = sure = segment.size
        rest_at = before + STEP_BYTES
        for batch in self._readable_batches(file, segment):
            if not self._is_plausible(batch):
                break
            if self._marked is not None and batch.end <= self._marked:
                sure = batch.at + batch.header.size
            note(segment, index, batch.end, batch.header.size, newest_of(batch), batch.header.crc)
            if batch.header.is_control:
                self._control(file, batch)
            if segment.size >= rest_at:
                rest_at = segment.size + STEP_BYTES
                yield
        self.read_bytes += segment.size - before
        if segment.size > sure:
            rewrite(file, sure, segment.size)
            file.sync()

    def _readable_batches(self, file: File, segment: Segment) -> Iterator[FoundBatch]:
        try:
            yield from walk(file, segment.size, segment.end, file.size(), check=True)
        except UnreadableLog:
            self._unreadable = True

    def _is_plausible(self, batch: FoundBatch) -> bool:
        """Whether the batch's term, which its checksum does not cover, is plausible.

        The terms up to the checkpoint are known. After it, a marker with a corrupt term would lead past the mark.
        """
        marked, claimed = self._marked, self._claimed
        if marked is not None and batch.header.is_term_marker and batch.before < marked < batch.end:
            return False  # what was synced after `before` had an earlier term
        if claimed is None:
            return True
        if batch.end == claimed.position:
            self._claimed = None
        known = not batch.header.is_term_marker or batch.end in claimed.terms or batch.end <= self._start.position
        return known and batch.end <= claimed.position

    def _control(self, file: File, batch: FoundBatch) -> None:
        if batch.header.is_term_marker:
            self.terms.add(batch.end)
        if not batch.header.count:
            return
        data = file.pread(batch.header.size, batch.at)
        if is_voters(data, batch.header):
            self.configs.append((batch.end, *read_voters(data)))

    # ── judging and cutting ─────────────────────────────────────────────────────────────────────────────────────────

    def _check_end(self) -> None:
        if self.end < self._start.position:
            self._drop_all()
        end = self.end
        known = self._known or START
        if (end < known or self._unreadable) and self._is_alone():
            self._drop_all()
            evidence = f"The log had reached {known}" if end < known else "The next batch cannot be read (I/O error)"
            raise CorruptLog(
                f"{self._layout.directory} is corrupt after {end}. "
                f"{evidence}, and its readable part names no other replica to fetch the rest from. "
                "If the partition has a leader on another node, reassign this replica away from this node and back. "
                "Nothing was truncated"
            )
        is_exact = end < known == self._noted
        if (end < known or self._unreadable) and not is_exact:
            self.former_end_unknown = True
        if is_exact or self.former_end_unknown:
            mark_rare("recovery quarantines a log")
            self.quarantine = known
            note = REPLICATED if self._has_other_voters else self.note
            self._disk.replace_file(self._layout.quarantine, Quarantine(known, note, self.former_end_unknown).encode())

    def _is_alone(self) -> bool:
        """Return whether the group has only one voter (`Outline.is_alone`).

        A group of two has one voter while a disk is replaced. The chain may break off there, before the entry that adds
        the new voter. The same holds for a partition that was created with one replica, but there only the quarantine's
        note shows the other voters. A replica that returns copies the log from a leader, whatever the part so far says.
        A founder's was not moved away, but lost.
        """
        is_founder = self._start.position == START and bool(self._start.voters)
        if self._has_other_voters or (self.returned and not is_founder):
            return False
        later = [config for config in self.configs if config[0] > self._start.position]
        sizes = [len(self._start.voters), *(len(config[1]) for config in later)]
        return sizes[-1] == 1 and not (self._was_replicated and max(sizes) > 1)

    def _drop_all(self) -> None:
        """Discard everything that was found, because the chain ends before the log's start."""
        if self.active is not None:
            self.active.file.close()
        self.segments, self.active, self.terms, self.configs = [], None, Terms(), []

    def _cut(self) -> None:
        expired = [base for base in self._bases if self.segments and base < self.segments[0].base]
        self.obsolete += [(self._files.generation, base) for base in expired]
        kept = {*expired, *(segment.base for segment in self.segments)}
        if self.quarantine is not None and not self.returned:
            self._keep([base for base in self._bases if base not in kept])
        for base in reversed(self._bases):  # from the end: a crash in between leaves no hole
            if base not in kept:
                self._files.remove(base)
                self._changed = True
        if self.active is None:
            self._changed = True
            base = self._start.position
            self.segments.append(Segment(base, base, 0, -1, NO_BATCH))
            self.active = OpenSegment(self._files.open(base, create=True), SparseIndex(base))
        if self.active.file.size() != self.segments[-1].size:
            with keeping_modified_time(self._disk, self._files.segment(self.segments[-1].base)):
                self.active.file.truncate(self.segments[-1].size)
            self.active.file.sync()
        if self._changed:
            self._disk.sync_dir(self._layout.directory)

    def _keep(self, removed: list[Position]) -> None:
        """Keep the data that is cut off because of corruption, in case no other replica can send it."""
        last, file = self.segments[-1] if self.segments else None, self.active.file if self.active is not None else None
        shortened = (
            last is not None
            and file is not None
            and file.size() > last.size
            and (self._unreadable or _has_data(file, last.size))
        )
        if removed or shortened:
            mark_rare("recovery keeps the data that it cuts off")
            CutOffSegments(self._files).keep(last.base if last is not None and shortened else None, removed)


def _has_data(file: File, at: int) -> bool:
    """Whether anything but reserved space follows `at`. Intact batches can follow a sector that the disk has zeroed."""
    blocks = (read_zero_filled(file, BLOCK, start)[0] for start in range(at, file.size(), BLOCK))
    return any(block != bytes(len(block)) for block in blocks)


def rewrite(file: File, at: int, end: int) -> None:
    """Write the same bytes again, so that the next sync brings them to the disk even if an earlier sync failed."""
    while at < end and (data := file.pread(min(BLOCK, end - at), at)):
        file.pwritev([data], at)
        at += len(data)


def write_again(disk: Disk, path: str) -> None:
    """Make a small file durable by writing it again in place.
    The bytes are the same, so a crash meanwhile does no harm."""
    file = disk.open(path)
    try:
        rewrite(file, 0, file.size())
        file.sync()
    finally:
        file.close()


def _ends_with(file: File, segment: Segment) -> bool:
    """Whether the file contains the segment's last batch, complete and unchanged."""
    at, crc = segment.last
    if at < 0:
        return segment.size == 0
    data, _failed = read_readable(file, segment.size - at, at)
    if len(data) < max(HEADER_SIZE, segment.size - at) or not crc_ok(data):
        return False
    header = read_header(data)
    return header.crc == crc and Position(header.leader_epoch, header.end_offset) == segment.end
