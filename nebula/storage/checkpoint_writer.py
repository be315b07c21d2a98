"""CheckpointWriter: moves a log's checkpoint, in place or in the background."""

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from nebula.model import InvariantBroken, Position
from nebula.storage.background import LogJobs
from nebula.storage.chain import Chain
from nebula.storage.checkpoint import Checkpoint, SegmentList
from nebula.storage.disk import is_full, write_cache
from nebula.storage.durability import Durability
from nebula.storage.layout import SegmentFiles
from nebula.storage.outline import Outline
from nebula.storage.segment import prefix
from nebula.storage.snapshots import Snapshots

NOWHERE = Position(-1, 0)
"""Below every place."""


class PreparedCheckpoint(NamedTuple):
    """A checkpoint that is ready to be written, and the cache that belongs to it."""

    checkpoint: Checkpoint
    cache: tuple[str, bytes] | None
    """The path and the content of the last segment's index, if the checkpoint ends in that segment."""


class CheckpointWriter:
    """Moves the checkpoint of one log.

    The place in the file is between `written` and `claimed`. They differ while the background writes a new checkpoint.
    """

    def __init__(
        self,
        files: SegmentFiles,
        jobs: LogJobs,
        chain: Chain,
        outline: Outline,
        durability: Durability,
        snapshots: Snapshots,
        position: Position,
        behind: int,
    ) -> None:
        """`position` is the position of the checkpoint on disk,
        and `behind` the number of bytes in the log after it."""
        self._files = files
        self._jobs = jobs
        self._chain = chain
        self._outline = outline
        self._durability = durability
        self._snapshots = snapshots
        self._list: SegmentList | None = None
        """The list that the checkpoint on disk names, if that is certain."""
        self.written = self.claimed = position
        self._counted = chain.appended - behind
        """How much the chain had appended when the checkpoint last moved."""
        self.busy = False

    @property
    def behind(self) -> int:
        """The bytes written since the checkpoint last moved, which is about what the next start must read."""
        return self._chain.appended - self._counted

    # ── in place ────────────────────────────────────────────────────────────────────────────────────────────────────

    def move(self, position: Position) -> bool:
        """Move the checkpoint up to `position`, which is committed and durable. It takes two fsyncs.
        False if the disk is full."""
        return self._write(self._make(position, self.written), needed=False)

    def cut(self, position: Position) -> None:
        """The log will be cut at `position`.
        Move the checkpoint back if it is above that, or the next start would see bit rot."""
        if position < self.claimed:
            self.renew(position)

    def renew(self, position: Position) -> None:
        """Rewrite the checkpoint at `position`, even if that is lower than before."""
        self._write(self._make(position, NOWHERE), needed=True)

    def start_over(self, position: Position) -> None:
        """Replace a checkpoint that describes the log as it was before a repair, even by a lower one.

        A leader that has compacted more sends wider batches, and the old place may lie within one. The next start would
        take that for bit rot. On a full disk no checkpoint is left, and the next start reads the whole log.
        """
        if self._write(self._make(position, NOWHERE), needed=False):
            return
        with suppress(FileNotFoundError):
            self._files.disk.unlink(self._files.layout.checkpoint)
        self._files.disk.sync_dir(self._files.layout.directory)
        self.written = self.claimed = Position(0, 0)

    def _write(self, made: PreparedCheckpoint | None, *, needed: bool) -> bool:
        if made is None:
            return True
        self._write_cache(made)
        try:
            self._list = self._writing(made.checkpoint)()
        except OSError as error:
            if needed or not is_full(error):
                raise
            return False
        self.written = self.claimed = made.checkpoint.position
        self._counted = self._chain.appended
        return True

    def _writing(self, checkpoint: Checkpoint) -> Callable[[], SegmentList | None]:
        known, self._list = self._list, None  # the work may fail, or be withdrawn, at any step
        return checkpoint.writing(self._files.disk, self._files.layout, known)

    def _write_cache(self, made: PreparedCheckpoint) -> None:
        if made.cache is not None:
            write_cache(self._files.disk, *made.cache)

    # ── in the background ───────────────────────────────────────────────────────────────────────────────────────────

    def move_soon(self, at_least: int, producers: Callable[[], bytes | None] = lambda: None) -> bool:
        """Move the checkpoint as far as possible, if at least so many bytes were appended since it last moved.

        :param producers: returns the producers' state at the log's end, which is saved with it; None if there is none.
        :return: True if that was begun.
        """
        if self.behind < at_least or self.busy:
            return False
        made = self._make(self._durability.sure, self.written)
        if made is None:
            self._counted = self._chain.appended
            return False
        end, commit, state = self._chain.end, self._durability.committed, producers()

        def caches() -> None:
            self._write_cache(made)
            if state is not None:
                self._snapshots.save(end, state, commit)

        self._write_soon(made.checkpoint, caches)
        return True

    def renew_soon(self, then: Callable[[], None]) -> None:
        """Rewrite the checkpoint with the current segments, and then call `then`."""
        position = max(self.written, self._durability.sure)
        made = self._make(position, NOWHERE)
        if made is None:
            raise InvariantBroken(f"no checkpoint can be made at {position}")
        self._write_soon(made.checkpoint, then)

    def _write_soon(self, checkpoint: Checkpoint, then: Callable[[], None]) -> None:
        write, named = self._writing(checkpoint), list[SegmentList | None]()
        counted, self._counted = self._counted, self._chain.appended
        self.claimed, self.busy = max(self.claimed, checkpoint.position), True

        def work() -> None:
            named.append(write())
            then()

        def done(error: BaseException | None) -> None:
            self.busy = False
            if error is None:
                self.written, self._list = checkpoint.position, named[0]
                return
            self._counted = counted  # it was not written, so it is due again
            if not is_full(error):
                raise error

        self._jobs.submit(work, done, self._withdrawn)

    def _withdrawn(self) -> None:
        """The job was withdrawn. The checkpoint may have been written or not, so `claimed` stays."""
        self.busy = False

    # ── making one ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _make(self, position: Position, above: Position) -> PreparedCheckpoint | None:
        """The checkpoint at the last boundary between batches up to `position`;
        None if that is not higher than `above`."""
        chain, outline = self._chain, self._outline
        if position < outline.start.position or position <= above:
            return None
        number = chain.at(position)
        file, index = chain.view(number)
        part = prefix(file, index, chain.rows[number], position)
        if part.end <= above:
            return None
        configs = tuple(config for config in outline.configs if config[0] <= part.end)
        rows = (*chain.rows[:number], part)
        checkpoint = Checkpoint(self._files.generation, part.end, outline.terms.upto(part.end), configs, rows)
        if number < len(chain.rows) - 1:
            return PreparedCheckpoint(checkpoint, None)
        data = index.head(part.size).encode(part.size, part.last)
        return PreparedCheckpoint(checkpoint, (self._files.index(part.base), data))
