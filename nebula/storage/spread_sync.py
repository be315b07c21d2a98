"""SpreadSync: syncs the segments of one checkpoint of the journal, in small pieces that are spread over time.

A sync of the journal waits for everything that the disk was given before it. So all writes of a node pause while a
large flush runs, and the pause is as long as the flush. PostgreSQL spreads its checkpoints for the same reason.

Rules:

1. Each segment ends with a sync of its whole file. A large one is first written back in ranges, which promises nothing
   and consumes no error (rule 7 of `journal.py`). So wrong sizes can cost time, but no records.
2. One piece is in the background at a time, and the pauses are timers. Other jobs and a stop wait for one piece.
3. The work is due within `spread_s`, and before new frames have taken the share `SPREAD` of the ring's free space.
   The pauses follow whichever ends first at the present rate. A piece takes all that is due, up to a limit.
4. If the pieces fall behind the ring by `MAX_LAG`, the rest is synced at once: a full ring would cost more.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Protocol

from nebula.model import GroupID, Position
from nebula.storage.background import ErrorCallback, Work
from nebula.storage.chain import Chain
from nebula.storage.disk import Disk, File
from nebula.storage.layout import SegmentFiles

SPREAD = 0.7
"""The share of the interval between two checkpoints over which one is spread."""
MAX_LAG, HURRY_LAG = 0.25, 0.05
"""Shares of the work by which it may be behind the ring before the rest is synced at once, and before a pause ends
early. With `SPREAD`, the rest begins while an eighth of the space that was free is left."""
PIECES_PER_FILE = 1 / 8
"""The cost of syncing a file apart from its bytes, in pieces: two small writes and a flush."""
PIECE_INTERVAL_S = 0.07
"""The minimum interval between pieces, which therefore grow at high rates. Otherwise most syncs of the journal would
meet one: with pieces of 256 kB at 10 MB/s, the median latency nearly doubled."""
MAX_PIECES_AT_ONCE, MAX_FILES_AT_ONCE = 8, 16
"""The limits of one job, in the smallest pieces and in files. More files would be synced by one call for the whole file
system."""
MAX_TAKE_S = 0.001
"""The event loop's time for one piece, unless the work is behind. Each log's progress is taken from the fast path."""


class CancellableCall(Protocol):
    def cancel(self) -> None: ...


class Timers(Protocol):
    """The part of a reactor that ends pauses."""

    def seconds(self) -> float: ...
    def callLater(self, delay: float, call: Callable[..., object], /) -> CancellableCall: ...


class UnsyncedSegments:
    """The segments that some frames write to, and that a checkpoint must sync before it frees these frames."""

    def __init__(self) -> None:
        self.groups: dict[GroupID, dict[Position, SegmentFiles]] = {}
        """The bases of each log's segments."""
        self.sealed: list[File] = []
        """Files of sealed segments, which stay open until then (rule 7 of `journal.py`)."""

    def paths(self, groups: Iterable[GroupID]) -> list[str]:
        return [files.segment(base) for group in groups for base, files in self.groups.get(group, {}).items()]

    def close(self) -> None:
        while self.sealed:
            self.sealed.pop().close()


@dataclass(slots=True)
class Piece:
    """The work of one background job."""

    paths: list[str] = field(default_factory=list)
    """Files to sync."""
    write_back: tuple[str, int, int] | None = None
    """A file that a later piece syncs, and the start and end of the bytes to write back now."""

    def run(self, disk: Disk) -> None:
        if self.paths:
            disk.sync_files(self.paths)
        if self.write_back is not None:
            disk.start_writeback(*self.write_back)


class Pieces:
    """Divides the segments into pieces, and estimates how much of the work these have covered."""

    def __init__(
        self,
        segments: UnsyncedSegments,
        journaled_bytes: int,
        piece_bytes: int,
        find_chain: Callable[[GroupID], Chain | None],
    ) -> None:
        """`journaled_bytes` estimates the unsynced bytes of all segments. `find_chain` returns a log as it is now."""
        self._segments = segments
        self._groups = deque(segments.groups)
        self._started: deque[tuple[Position, SegmentFiles]] = deque()
        """The segments that are left of the first group, once a piece has reached it."""
        self._find_chain = find_chain
        self._piece_bytes = piece_bytes
        self._file_cost = max(1, int(piece_bytes * PIECES_PER_FILE))
        self._bytes_left = journaled_bytes
        self._journaled_bytes = journaled_bytes
        self._total_cost = self._cost_left()

    def __bool__(self) -> bool:
        return bool(self._groups)

    def _cost_left(self) -> int:
        return self._bytes_left + self._file_cost * len(self._groups)

    @property
    def progress(self) -> float:
        """The share of the work that was taken."""
        return 1 - self._cost_left() / self._total_cost

    def take(self, due: float, min_share: float, has_time: Callable[[], bool] = lambda: True) -> Piece:
        """Take a piece with at least `min_share` of the bytes, or as much as reaches the share `due` of the work.
        It gets further files only while the event loop `has_time`."""
        behind = int((due - self.progress) * self._total_cost)
        wanted = max(behind, self._piece_bytes, int(min_share * self._journaled_bytes))
        budget = min(wanted, MAX_PIECES_AT_ONCE * self._piece_bytes)
        piece = Piece()
        while self._groups and budget > 0 and len(piece.paths) < MAX_FILES_AT_ONCE:
            group = self._groups[0]
            self._started = self._started or deque(self._segments.groups[group].items())
            base, files = self._started[0]
            chain = self._find_chain(group)
            start, end, size = chain.take_dirty_bytes(base, budget) if chain and chain.files == files else (0, 0, 0)
            self._bytes_left = max(0, self._bytes_left - (end - start))
            if end < size:
                piece.write_back = files.segment(base), start, end
                break
            piece.paths.append(files.segment(base))
            budget -= end - start + self._file_cost
            self._started.popleft()
            if not self._started:
                self._groups.popleft()
            if not has_time():
                break
        return piece

    def take_rest(self) -> Callable[[], list[str]]:
        """Take all that is left. Return the function that lists its paths, for the background."""
        groups, self._groups = self._groups, deque()
        return lambda: self._segments.paths(groups)


class SpreadSync:
    """The first step of one checkpoint."""

    def __init__(
        self,
        pieces: Pieces,
        disk: Disk,
        timers: Timers | None,
        *,
        spread_s: float,
        space_taken: Callable[[], float],
        submit: Callable[[Work, ErrorCallback], None],
        done: ErrorCallback,
    ) -> None:
        """
        :param timers: without them everything is synced at once.
        :param space_taken: returns the share of the ring's free space that new frames have taken since the beginning.
        :param done: called when all segments are synced, or with the first error.
        """
        self._pieces = pieces
        self._disk = disk
        self._timers = timers
        self._began = timers.seconds() if timers is not None else 0.0
        self._spread_s = spread_s
        self._space_taken = space_taken
        self._submit = submit
        self._done = done
        self._pause: CancellableCall | None = None
        self._stopped = False

    def start(self) -> None:
        self._submit_next()

    def keep_up(self) -> None:
        """End the pause if the ring fills faster than was expected."""
        if self._pause is not None and self._lag() > HURRY_LAG:
            self._end_pause()

    def hurry(self) -> None:
        """Sync the rest at once."""
        self._spread_s = 0.0
        self._end_pause()

    def stop(self) -> None:
        """Begin no further piece."""
        self._stopped = True
        self._end_pause()

    def _lag(self) -> float:
        return self._space_taken() / SPREAD - self._pieces.progress

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._submit_next()

    def _submit_next(self) -> None:
        self._pause = None
        pieces, disk = self._pieces, self._disk
        if self._stopped:
            return
        if self._timers is None or self._spread_s <= 0 or not pieces or self._lag() > MAX_LAG:
            list_paths = pieces.take_rest()
            return self._submit(lambda: disk.sync_files(list_paths()), self._piece_done)
        seconds, began = self._timers.seconds, self._timers.seconds()
        due = max((began - self._began) / self._spread_s, self._space_taken() / SPREAD)
        until = began + MAX_TAKE_S if self._lag() <= HURRY_LAG else inf
        piece = pieces.take(due, PIECE_INTERVAL_S / self._spread_s, lambda: seconds() < until)
        self._submit(lambda: piece.run(disk), self._piece_done)

    def _piece_done(self, error: BaseException | None) -> None:
        if error is not None or not self._pieces:
            return self._done(error)
        assert self._timers is not None
        elapsed_s, due_by_space = self._timers.seconds() - self._began, self._space_taken() / SPREAD
        spread_s = min(self._spread_s, elapsed_s / due_by_space) if due_by_space else self._spread_s
        pause_s = spread_s * self._pieces.progress - elapsed_s
        if pause_s <= 0 or self._stopped or self._lag() > 0:
            return self._submit_next()
        self._pause = self._timers.callLater(pause_s, self._submit_next)
