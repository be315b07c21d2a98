"""The segments that a repair has cut off a corrupt log.
They are kept until the log has reached the same position again.

They are normally not needed, because the other replicas have the records. But if all of them are corrupt,
nobody can send what was cut (scenario 7). These files may then hold the only copies of whole records.

They are in the directory `damaged`, below the log's own. It is a log itself:
a copy of the start file, and segments under their names. So `nebula log` can read it, and publish it again.
"""

from collections.abc import Iterable

from nebula.model import Position
from nebula.storage.background import LogJobs
from nebula.storage.disk import Disk, File
from nebula.storage.layout import LogLayout, SegmentFiles
from nebula.storage.read_errors import read_zero_filled

BLOCK = 1 << 20
"""Bytes that are copied at once."""


class CutOffSegments:
    """The remains of one log. A segment that is kept already is never replaced:
    the first one was cut from a longer log."""

    def __init__(self, files: SegmentFiles) -> None:
        self._disk: Disk = files.disk
        self._files = files
        self._kept = SegmentFiles(files.disk, LogLayout(files.layout.remains), files.generation)
        self._left: list[Position] | None = None
        """The kept segments, as cached by `let_go`; None until it has listed them."""

    def keep(self, shortened: Position | None, removed: Iterable[Position]) -> None:
        """Keep the segment that is about to be shortened, if there is one, and those that are about to be removed.

        :raises OSError: there is no space. Then nothing must be cut.
        """
        disk, layout = self._disk, self._kept.layout
        disk.makedirs(layout.directory)
        if not disk.exists(layout.start):
            disk.replace_file(layout.start, disk.read_file(self._files.layout.start))
        if shortened is not None and not disk.exists(self._kept.segment(shortened)):
            self._copy(shortened)
        for base in removed:
            if not disk.exists(self._kept.segment(base)):
                disk.rename(self._files.segment(base), self._kept.segment(base))
        disk.sync_dir(layout.directory)

    def _copy(self, base: Position) -> None:
        source, part = self._disk.open(self._files.segment(base)), self._kept.cleaned(base)
        target = self._disk.open(part, create=True)
        try:
            _copy(source, target)
            target.sync()
        finally:
            source.close()
            target.close()
        self._disk.rename(part, self._kept.segment(base))

    def let_go(self, jobs: LogJobs, persisted: Position) -> None:
        """The log is durable up to `persisted` again: remove, in the background,
        the segments that end there or earlier.

        So a repair needs disk space for a few extra segments, and not for a second copy of the log.
        """
        if self._left is None:
            self._left = self._bases()
        while len(self._left) > 1 and self._left[1] <= persisted:
            self._remove(jobs, self._left.pop(0))

    def _bases(self) -> list[Position]:
        directory = self._kept.layout.directory
        names = self._disk.listdir(directory) if self._disk.exists(directory) else []
        return [base for generation, base in self._kept.layout.segments(names) if generation == self._files.generation]

    def _remove(self, jobs: LogJobs, base: Position) -> None:
        jobs.submit(lambda: self._kept.remove(base), lambda _error: None, lambda: None)

    def remove(self) -> None:
        """The log is whole again."""
        self._disk.rmtree(self._kept.layout.directory)


def _copy(source: File, target: File) -> None:
    at, end = 0, source.size()
    while at < end and (data := read_zero_filled(source, min(BLOCK, end - at), at)[0]):
        target.pwritev([data], at)
        at += len(data)
