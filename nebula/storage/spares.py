"""The next segment's file, prepared before it is needed; and retired segment files, used again.

Syncing a growing file is slow: its fdatasync must also journal the file's size and its new blocks. So once a log has filled one
segment, the file for its next one is made in the background. It is filled with zeros and synced. When the segment begins, the file
only gets its name. A log with large writes would write everything twice that way, so its file's blocks are only reserved: they read as
zeros too, but the first write into each has to be journaled.

Rules:

1. A file is handed out only when every byte of it is a durable zero. This also holds for the file of a retired segment, although its
   blocks are used again. Its old batches are whole and valid. A write that a crash tears may leave the new base offset, length and
   term of a batch in front of the checksum, attributes and records of an old batch of the same length. Such a mixture passes all
   checks (`tests/storage/test_spares.py` builds one).
2. A spare file has no other user: nobody keeps a descriptor of a retired segment.
3. A start removes everything in the directory.
"""

from __future__ import annotations

from contextlib import suppress

from nebula.storage.background import Background, BackgroundJob, FinishedJob
from nebula.storage.disk import Disk, File, is_full

HELD_BYTES = 256 << 20
"""Disk space for all prepared and retired files of a node: 32 segments of the usual size. Otherwise 5,000 partitions that each filled
one segment and then fell silent would hold 40 GiB."""
PREPARED_BYTES = 64 << 20
"""The largest prepared file. A larger segment grows from there, because writing zeros for a gigabyte would take too long."""
STEP = 256 << 10
"""Bytes written between two syncs, so that the fdatasync of an acknowledgement does not wait for the whole file.

With 1 MiB, publishes of 100 kB one at a time had a p90 of 6 ms instead of 3, and reached 39 MB/s instead of 53."""
PATIENCE = 4
"""A log loses its prepared file after so many requests of others for each file held, because it has fallen silent. With fewer, busy logs
would take files from each other, and every segment would be written twice for nothing."""
LARGE_SYNC = 64 << 10
"""Bytes of a log's average sync from which on reserved blocks cost less than zeros."""
MOST_RETIRED = 32
"""Retired files that are kept, however small they are."""
_ZEROS = bytes(STEP)


class Spares:
    """A node's spare files. Not thread-safe: only `_prepare` runs in the background."""

    def __init__(self, disk: Disk, directory: str, background: Background, most_bytes: int = HELD_BYTES) -> None:
        """Empties `directory`."""
        self._disk = disk
        self._directory = directory
        self._background = background
        self._most_bytes = most_bytes
        self._retired: dict[str, int] = {}
        """Retired files, which are full of old batches: path -> size."""
        self._held: dict[Reserve, tuple[int, int]] = {}
        """Reserves that have a file, ready or in preparation -> its size and the number of the request; oldest first."""
        self._asked = 0
        self._names = 0
        disk.makedirs(directory)
        for name in disk.listdir(directory):
            disk.unlink(f"{directory}/{name}")

    @property
    def held_bytes(self) -> int:
        return sum(self._retired.values()) + sum(size for size, _ in self._held.values())

    def reserve(self) -> Reserve:
        """A new reserve, for one log."""
        return Reserve(self, self._disk)

    def retire(self, path: str) -> None:
        """A segment's file is not needed any more: keep it for another segment, or remove it."""
        file = self._disk.open(path)
        size = file.size()
        file.close()
        if len(self._retired) >= MOST_RETIRED or not 0 < size <= min(
            PREPARED_BYTES, self._most_bytes - self.held_bytes
        ):
            self._disk.unlink(path)
            return
        kept = self._name()
        self._disk.rename(path, kept)
        self._retired[kept] = size

    def _name(self) -> str:
        self._names += 1
        return f"{self._directory}/{self._names}"

    def begin(self, reserve: Reserve, size: int, zeros: bool) -> bool:
        """Begin to prepare a file of about `size` bytes. False if there is no room for it."""
        size = min(size, PREPARED_BYTES)
        self._asked += 1
        path = next((p for p, have in self._retired.items() if have == size), None) or next(iter(self._retired), None)
        room = self._most_bytes - self.held_bytes + (self._retired[path] if path is not None else 0)
        if room < size and not self._evict(size - room):
            return False
        if path is None:
            path = self._name()
        else:
            del self._retired[path]
        self._held[reserve] = size, self._asked
        reserve.begun(path)
        reserve.job = self._background.submit(lambda: self._prepare(path, size, zeros), reserve.prepared)
        return True

    def _evict(self, wanted: int) -> bool:
        """Take prepared files from logs that have fallen silent (`PATIENCE`)."""
        stale = self._asked - PATIENCE * len(self._held)
        for reserve, (size, since) in list(self._held.items()):
            if wanted > 0 and since < stale and reserve.ready:
                reserve.drop()
                wanted -= size
        return wanted <= 0

    def _prepare(self, path: str, size: int, zeros: bool) -> None:
        """Fill a file with zeros or give it new blocks, and sync it. Runs in the background."""
        file = self._disk.open(path, create=True)
        try:
            if not zeros:
                file.truncate(0)
                file.prepare(size)
                file.sync()
                return
            if file.size() > size:
                file.truncate(size)
            for at in range(0, size, STEP):
                file.pwritev([memoryview(_ZEROS)[: size - at]], at)
                file.sync()
        except OSError:
            with suppress(OSError):
                self._disk.unlink(path)  # on a full disk what was written of it is wanted by others
            raise
        finally:
            file.close()

    def forget(self, reserve: Reserve) -> None:
        """A reserve has no file any more."""
        self._held.pop(reserve, None)


class Reserve:
    """The file for one log's next segment: none, in preparation, or ready."""

    def __init__(self, spares: Spares, disk: Disk) -> None:
        self._spares = spares
        self._disk = disk
        self._path = ""
        self.job: BackgroundJob = FinishedJob()
        self._busy = False
        self.ready = False
        """The file is full of durable zeros, and can get its name."""
        self._tried = False
        """A file was asked for since the last segment began. So a full disk is not asked again with every write."""
        self.worthwhile = False
        """Is it likely that the log needs another file?"""

    def segment_filled(self) -> None:
        """The log has filled a segment: it will need a file for the next, and one for that behind it."""
        self.worthwhile = True

    def want(self, size: int, each_sync: int = 0) -> None:
        """Let a file of `size` bytes be prepared, unless there is one. The log has lately written so many bytes for `each_sync`."""
        if not self._tried:
            self._tried = True
            if not self._busy and not self.ready:
                self._spares.begin(self, size, each_sync < LARGE_SYNC)

    def begun(self, path: str) -> None:
        """A file is being prepared there."""
        self._path, self._busy = path, True

    def prepared(self, error: BaseException | None) -> None:
        """The background has prepared the file, or failed."""
        self._busy, self.ready = False, error is None
        if error is not None:
            self._spares.forget(self)
            if not is_full(error):
                raise error

    def take(self, path: str) -> File | None:
        """Open the prepared file under its new name `path`; None if none is ready. The name is not durable yet."""
        self._tried = False
        if not self.ready:
            return None
        self._disk.rename(self._path, path)
        self.ready = False
        self._spares.forget(self)
        return self._disk.open(path, kept=True)

    def drop(self) -> None:
        """Give the file up."""
        self.job.withdraw()
        if self._busy or self.ready:
            with suppress(OSError):  # it may never have been made; what is left of it goes at the next start
                self._disk.unlink(self._path)
        self._busy = self.ready = False
        self._spares.forget(self)
