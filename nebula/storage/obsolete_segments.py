"""ObsoleteSegments: deletes the files of segments that no longer belong to a log, in the background.

Freeing a file's blocks and pages takes milliseconds, and a log may give up thousands of segments at once. Nothing waits
for that: these segments lie before the durable start or belong to an earlier generation, so recovery ignores them. When
the log is closed, the remaining files stay, and the next opening finds them.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from nebula.model import Position
from nebula.storage.background import Background, LogJobs
from nebula.storage.layout import SegmentFiles


@dataclass(slots=True)
class Removals:
    """The state that the `ObsoleteSegments` of a node's logs share."""

    background: Background
    segments: int = 0
    """The segments of all open logs that are still to be deleted."""


class ObsoleteSegments:
    """The obsolete segments of one log, oldest first. It has one job of one segment at a time, so logs take turns."""

    def __init__(self, removals: Removals) -> None:
        self._removals = removals
        self._jobs = LogJobs(removals.background)
        self._left: list[tuple[SegmentFiles, deque[Position]]] = []
        self._is_running = self._is_submitting = False

    def __len__(self) -> int:
        return sum(len(bases) for _files, bases in self._left)

    def add(self, files: SegmentFiles, bases: Sequence[Position]) -> None:
        """Delete these segments, whose files must be closed."""
        if not self._left or self._left[-1][0] != files:
            self._left.append((files, deque()))
        self._left[-1][1].extend(bases)
        self._removals.segments += len(bases)
        self._submit()

    def close(self) -> None:
        """Delete nothing more, because another log may get this directory and these names."""
        self._jobs.settle()
        self._removals.segments -= len(self)
        self._left.clear()

    def _submit(self) -> None:
        self._is_submitting = True  # a loop, because a background that works in place would recurse for each segment
        try:
            while self._left and not self._is_running:
                files, bases = self._left[0]
                if bases:
                    self._remove(files, bases)
                else:
                    del self._left[0]
        finally:
            self._is_submitting = False

    def _remove(self, files: SegmentFiles, bases: deque[Position]) -> None:
        base, self._is_running = bases[0], True

        def work() -> None:
            with suppress(FileNotFoundError):  # `Sealed.store_soon` may remove an index at the same time
                files.remove(base)

        def done(error: BaseException | None) -> None:
            self._is_running = False
            if error is not None:
                raise error
            bases.popleft()
            self._removals.segments -= 1
            if not self._is_submitting:
                self._submit()

        self._jobs.submit(work, done, lambda: None)
