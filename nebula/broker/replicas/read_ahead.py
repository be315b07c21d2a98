"""ReadAhead: a thread loads old records into the page cache before they are read for a consumer, a queue or a follower,
so that the reactor does not wait for the disk (hot path rule 5).

The thread makes one read at a time, which leaves room for the journal's syncs.
It reports nothing: the reader reads and verifies the same bytes afterwards, and meets any error itself.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from threading import Event
from typing import NamedTuple

from attrs import define
from twisted.internet.defer import Deferred

from nebula.broker.disk.files import RealFile
from nebula.broker.process.clock import Clock
from nebula.broker.process.jobs import Job, JobRunner
from nebula.broker.process.memory_budget import MemoryBudget
from nebula.model import Offset
from nebula.storage import CorruptLog, NebulaLog
from nebula.storage.disk import Disk

STEP_BYTES = 2 << 20
MIN_LOAD_BYTES = 1 << 20
"""The least that is loaded for a reader that takes a few records at a time."""
LARGE_BATCH_BYTES = 256 << 10
"""A queue's smaller batches never wait for memory, so that slow consumers do not delay ordinary jobs."""
TIMEOUT_S = 2.0
"""The time after which a reader stops waiting, and reads by itself. A disk whose reads hang then stops the node, and
the other nodes take over."""


class ColdRange(NamedTuple):
    """Bytes of a segment's file that are not all in the page cache."""

    disk: Disk
    path: str
    start: int
    end: int


def find_cold_range(log: NebulaLog, offset: Offset, max_bytes: int) -> ColdRange | None:
    """Return the bytes that a read at `offset` needs, if it would probably wait for the disk."""
    with suppress(CorruptLog, OSError):
        if found := log.chain.old_range(offset, max_bytes):
            file, start, end = found
            if isinstance(file, RealFile) and not (file.is_cached(start) and file.is_cached(end - 1)):
                return ColdRange(log.chain.files.disk, file.path, start, end)
    return None


@define(eq=False, repr=False)
class ReadAhead:
    """Runs one background read for each waiting reader."""

    _jobs: JobRunner
    _clock: Clock

    def load(self, cold: ColdRange) -> Deferred[None]:
        """Fire when a read of these bytes will probably not wait for the disk."""
        done: Deferred[None] = Deferred()
        is_over = Event()

        def finish(*_outcome: object) -> None:
            if timer.active():
                timer.cancel()
            if not is_over.is_set():
                is_over.set()
                done.callback(None)

        timer = self._clock.callLater(TIMEOUT_S, finish)
        self._jobs.run(_read(*cold, is_over), finish)
        return done


def _read(disk: Disk, path: str, start: int, end: int, is_over: Event) -> Job[None]:
    with closing(disk.open(path)) as file:
        while not is_over.is_set():
            file.pread(min(STEP_BYTES, end - start), start)
            start += STEP_BYTES
            if start >= end:
                return
            yield


class ColdReads:
    """Loads one log's old records for the readers that try again when they are woken: its queues and followers.
    It also makes a queue's large batch wait while the memory for responses is used up."""

    __slots__ = ("_is_busy", "_loaded", "_log", "_read_ahead", "_refresh", "_responses", "_waits_for_memory", "_wake")

    def __init__(
        self,
        log: NebulaLog,
        read_ahead: ReadAhead | None,
        responses: Callable[[], MemoryBudget | None],
        wake: Callable[[], None],
        refresh: Callable[[], None],
    ) -> None:
        """:param refresh: adds the fast path's progress to the log."""
        self._responses, self._waits_for_memory = responses, False
        self._log = log
        self._read_ahead = read_ahead
        self._wake, self._refresh = wake, refresh
        self._is_busy = False
        self._loaded: ColdRange | None = None
        """The latest load. Its reader proceeds even if the bytes are still not cached."""

    def must_wait(self, offset: Offset, max_bytes: int) -> bool:
        """Like `must_load`, for a read that becomes a response, and so may also have to wait for memory."""
        memory = self._responses()
        if memory is None or not memory.is_used_up or not self._is_large(offset):
            return self.must_load(offset, max_bytes)
        if not self._waits_for_memory:
            self._waits_for_memory = True
            memory.wait().addCallback(self._end_memory_wait)
        return True

    def _is_large(self, offset: Offset) -> bool:
        """Whether the batch with this offset is large. The tier's cache has its own limit."""
        self._refresh()
        is_local = offset >= self._log.start().offset
        return is_local and next((each.size > LARGE_BATCH_BYTES for each in self._log.headers_from(offset)), False)

    def _end_memory_wait(self, _none: None) -> None:
        self._waits_for_memory = False
        self._wake()

    def must_load(self, offset: Offset, max_bytes: int) -> bool:
        """Whether a read at `offset` would wait for the disk. If so, `wake` is called when it is worth trying again."""
        cold = find_cold_range(self._log, offset, max_bytes) if self._read_ahead is not None else None
        if cold is None or self._read_ahead is None:
            return False
        loaded = self._loaded
        if loaded is not None and loaded.path == cold.path and loaded.start <= cold.start < cold.end <= loaded.end:
            return False
        if not self._is_busy:
            self._is_busy = True
            wider = cold._replace(end=max(cold.end, cold.start + MIN_LOAD_BYTES))
            self._read_ahead.load(wider).addCallback(lambda _none: self._finish(wider))
        return True

    def _finish(self, loaded: ColdRange) -> None:
        self._is_busy, self._loaded = False, loaded
        self._wake()
