"""Compaction: the changes that a pass makes to a log and its files.

A pass reads the sealed, committed segments of a log, and replaces them by fewer, smaller ones. The slow work is done by
jobs (`rewriting.py`), in steps, on files that nothing else changes. Between two jobs the log takes over the result of
the last one. These are the steps of a pass, and what a crash leaves of them:

1. *Map*: find the last offset of each key in the part that was not compacted yet, as far as memory allows
   (`MAP_BYTES`). Nothing is written.
2. *Rewrite*: write a `.cleaned` file for a group of segments that together make one, and sync it. A start removes such
   files.
3. *Announce*: the `cleaning` file names, durably, a range of the log that includes the group. After a crash, the next
   start trusts neither the checkpoint's rows nor the indexes in that range. It reads those segments, and the chain of
   batches decides. Before the file stops naming a range, a checkpoint with the present rows is durable.
4. *Take over*: the `.cleaned` file gets the name of the group's first segment. That name is durable before the group's
   other segments are removed. After a crash the first segment's file is the old one or the new one. After the old one
   the chain continues with the group's other segments. After the new one it continues with what followed the group,
   and the others are removed. The pass continues at step 2.
5. *End*: the `cleaning` file names no range any more, and says how far the log is compacted.

`nebula.records.compaction` has the rules for a batch. Segments are rewritten oldest first. So when a tombstone is
removed, the older records of its key are gone already, and no crash can bring a deleted key back.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from nebula.model import InvariantBroken, Offset, Position
from nebula.storage.background import LogJobs
from nebula.storage.chain import Chain
from nebula.storage.checkpoint_writer import CheckpointWriter
from nebula.storage.disk import is_full
from nebula.storage.durability import Durability
from nebula.storage.ended_transactions import EndedTransactions
from nebula.storage.layout import SegmentFiles
from nebula.storage.outline import Outline
from nebula.storage.rewriting import CompactionPlan, RewrittenSegment
from nebula.storage.segment import Segment
from nebula.storage.small_files import Cleaning, read_cleaning

MAX_RANGES = 256
"""A pass announces about this many ranges at most. Each costs a checkpoint, which has a row for every segment."""

SuccessCallback = Callable[[bool], None]
"""Called with True when background work is done, and with False if the disk is full or the work was withdrawn.
After False the callee must not use the log in the same call."""


class Compaction:
    """The compaction state of one log. Methods run on the reactor's thread."""

    def __init__(
        self,
        files: SegmentFiles,
        jobs: LogJobs,
        chain: Chain,
        outline: Outline,
        durability: Durability,
        checkpoints: CheckpointWriter,
    ) -> None:
        self._jobs = jobs
        self._files = files
        self._chain = chain
        self._outline = outline
        self._durability = durability
        self._checkpoints = checkpoints
        self._cleaning = read_cleaning(files)
        self._announced: tuple[Position, Position] | None = None
        """The range that the `cleaning` file is known to name."""

    @property
    def clean(self) -> Position:
        """The position before which the log is compacted, so that only the newest record of each key is left."""
        return self._cleaning.clean

    # ── a pass ──────────────────────────────────────────────────────────────────────────────────────────────────────

    def candidates(self, commit: Position) -> list[Segment]:
        """The segments that may be compacted, oldest first: sealed, committed, durable, checkpointed,
        and out of the journal."""
        limit = min(commit, self._durability.persisted, self._checkpoints.written)
        limit = min(limit, self._chain.replayed_from)
        rows = self._chain.rows
        return rows[: bisect_right(rows, limit, hi=len(rows) - 1, key=lambda segment: segment.end)]

    def awaits_checkpoint(self) -> bool:
        """Whether there are sealed segments that the checkpoint does not cover yet,
        and that therefore cannot be compacted."""
        rows = self._chain.rows
        return len(rows) > 1 and rows[-2].end > self._checkpoints.written

    @property
    def is_checkpointing(self) -> bool:
        """Whether the background is writing a checkpoint."""
        return self._checkpoints.busy

    def after_checkpoint(self, done: SuccessCallback) -> None:
        """Call `done` when the checkpoint that is in progress has ended."""
        self._jobs.submit(lambda: None, lambda _error: done(True), lambda: done(False))

    def plan(
        self,
        segments: Sequence[Segment],
        *,
        settled: Offset,
        needed: frozenset[Offset],
        now_ms: int,
        delete_after_ms: int,
        ended: EndedTransactions | None = None,
    ) -> CompactionPlan:
        """Plan a pass over `segments`, which are the first of the candidates."""
        return CompactionPlan(
            files=self._files,
            clean=self.clean,
            segments=list(segments),
            start=self._outline.start.position,
            settled=settled,
            needed=needed,
            now_ms=now_ms,
            delete_after_ms=delete_after_ms,
            segment_bytes=self._chain.segment_bytes,
            ended=ended or EndedTransactions(),
        )

    def is_announced(self, old: Sequence[Segment]) -> bool:
        """Whether these segments may be replaced."""
        return self._announced is not None and self._announced[0] <= old[0].base and old[-1].end <= self._announced[1]

    def announce(self, left: Sequence[Segment], count: int, done: SuccessCallback) -> None:
        """Record in the background that the first `count` of the pass's remaining segments are being replaced,
        and in a long log some more. No checkpoint may be in progress."""
        last = left[min(count + len(self._chain.rows) // MAX_RANGES, len(left)) - 1]
        self._write_soon(replace(self._cleaning, running=True, replacing=(left[0].base, last.end)), done)

    def take_over(self, old: Sequence[Segment], new: RewrittenSegment) -> Callable[[], None]:
        """Replace `old` by a rewritten segment.
        Returns the function that syncs its name, to be called in the background."""
        if not self.is_announced(old):
            raise InvariantBroken(f"the replacement of the segments from {old[0].base} on was not announced")
        self._chain.replace(old, new.segment, new.index, new.path)
        disk, directory = self._files.disk, self._files.layout.directory
        return lambda: disk.sync_dir(directory)

    def retire(self, bases: Sequence[Position]) -> None:
        """Remove the segments that a rewritten one has replaced, now that its name is durable."""
        self._chain.retire(bases)

    def discard(self, base: Position) -> None:
        """Delete the rewritten file of the segments from `base` on, if there is one."""
        with suppress(FileNotFoundError):
            self._files.disk.unlink(self._files.cleaned(base))

    def end(self, clean: Position, done: SuccessCallback) -> None:
        """End a pass, in the background. No checkpoint may be in progress."""
        self._cleaning = replace(self._cleaning, clean=clean)
        self._write_soon(Cleaning(self._files.generation, clean), done)

    def _write_soon(self, cleaning: Cleaning, done: SuccessCallback) -> None:
        """Replace the `cleaning` file, after a checkpoint if segments may have been replaced since the last one."""
        disk, path, written = self._files.disk, self._files.layout.cleaning, list[bool]()
        self._announced = None  # if the work fails or is withdrawn, the file has either content

        def write() -> None:
            disk.replace_file(path, cleaning.encode())
            written.append(True)

        def over(error: BaseException | None) -> None:
            if error is not None and not is_full(error):
                raise error
            if written:
                self._cleaning, self._announced = cleaning, cleaning.replacing
            done(bool(written))

        if self._cleaning.running:
            self._checkpoints.renew_soon(write)
            self._jobs.submit(lambda: None, over, lambda: done(False))
        else:
            self._jobs.submit(write, over, lambda: done(False))

    # ── what comes in between ───────────────────────────────────────────────────────────────────────────────────────

    def cut(self, position: Position) -> None:
        """The log is cut at `position`.
        What a leader sends after it is not compacted: the leader may have compacted less."""
        if self.clean > position:
            self._write(replace(self._cleaning, clean=position))

    def conclude(self) -> None:
        """End a pass that a crash has interrupted, with a checkpoint of the present rows.
        Called when the log is opened."""
        if self._cleaning.running:
            self._checkpoints.renew(min(self._checkpoints.written, self._chain.end))
            self._write(replace(self._cleaning, running=False, replacing=None))

    def _write(self, cleaning: Cleaning) -> None:
        self._files.disk.replace_file(self._files.layout.cleaning, cleaning.encode())
        self._cleaning = cleaning  # not before: if the disk is full, this will be tried again
