"""Sealed: the full segments of a log, which are read-only and opened on demand."""

from collections import OrderedDict
from contextlib import suppress

from nebula.model import Position
from nebula.storage.background import LogJobs
from nebula.storage.disk import write_cache
from nebula.storage.layout import SegmentFiles
from nebula.storage.read_errors import read_small_file
from nebula.storage.segment import CorruptLog, OpenSegment, Segment, SparseIndex, rebuild


class Sealed:
    """Keeps only a few sealed segments open, so descriptors and indexes in memory do not grow with the log."""

    LIMIT = 2
    """How many are open per log: enough for a reader at the beginning and one that catches up.
    5,000 partitions need 15,000 descriptors at most."""

    UNWRITTEN = 4
    """How many indexes may wait to be written.
    If the disk is too slow for that, others are not written, and rebuilt when needed."""

    def __init__(self, files: SegmentFiles, jobs: LogJobs) -> None:
        self._files = files
        self._jobs = jobs
        self._open: OrderedDict[Position, OpenSegment] = OrderedDict()
        self._unwritten: dict[Position, bytes] = {}

    def get(self, segment: Segment) -> OpenSegment:
        """A segment's file and index; opens it if it is not open.

        :raises CorruptLog: the file is gone, or its chain is broken.
        """
        found = self._open.get(segment.base)
        if found is None:
            found = self._open[segment.base] = self.load(segment)
            if len(self._open) > self.LIMIT:
                self._open.popitem(last=False)[1].file.close()
        self._open.move_to_end(segment.base)
        return found

    def load(self, segment: Segment) -> OpenSegment:
        """Open a segment's file, and read or rebuild its index. The caller must close the file."""
        try:
            file = self._files.open(segment.base)
        except FileNotFoundError as gone:
            raise CorruptLog(f"the segment at {segment.base} is missing") from gone
        try:
            index = self.stored(segment)
            if index is None:
                index = rebuild(file, segment)
                if segment.newest_ms >= 0:  # otherwise `stored` would not believe it
                    self.store(segment, index)
        except BaseException:
            file.close()
            raise
        return OpenSegment(file, index)

    def stored(self, segment: Segment) -> SparseIndex | None:
        """The index in the segment's index file, if that belongs to the segment's present bytes.

        An index of a segment without a time is not believed.
        Versions that took -1 for a batch's time made such indexes by mistake.
        """
        if segment.newest_ms < 0:
            return None
        data = self._unwritten.get(segment.base)
        if data is None:
            try:
                data = read_small_file(self._files.disk, self._files.index(segment.base))
            except FileNotFoundError:
                return None
        return SparseIndex.decode(data, segment.base, segment.size, segment.last)

    def store(self, segment: Segment, index: SparseIndex) -> None:
        """Write the index beside its segment. It is only a cache, so it is not synced."""
        write_cache(self._files.disk, self._files.index(segment.base), index.encode(segment.size, segment.last))

    def store_soon(self, segment: Segment, index: SparseIndex) -> None:
        """Write the index in the background. If that is withdrawn, the index is rebuilt when it is needed."""
        if len(self._unwritten) >= self.UNWRITTEN:
            return
        disk, base, path = self._files.disk, segment.base, self._files.index(segment.base)
        data = self._unwritten[base] = index.encode(segment.size, segment.last)

        def done(error: BaseException | None) -> None:
            if self._unwritten.pop(base, None) is None:  # the segment was removed before its index was written
                with suppress(OSError):
                    disk.unlink(path)
            if error is not None:
                raise error

        self._jobs.submit(lambda: write_cache(disk, path, data), done, lambda: self._unwritten.pop(base, None))

    def close(self, base: Position | None = None) -> None:
        """Close one segment, or all."""
        for segment_base in [base] if base is not None else list(self._open):
            found = self._open.pop(segment_base, None)
            if found is not None:
                found.file.close()

    def forget(self, base: Position) -> None:
        """Close one segment, and do not write its index any more, because its bytes will change."""
        self.close(base)
        self._unwritten.pop(base, None)

    def release(self, base: Position) -> None:
        """Forget an open segment without closing it, because the caller keeps using it."""
        self._open.pop(base, None)

    def remove(self, base: Position) -> None:
        """Close and delete a segment's file."""
        self.forget(base)
        self._files.remove(base)
