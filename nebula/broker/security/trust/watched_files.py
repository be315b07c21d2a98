"""WatchedFiles: certificates and keys that the operator replaces while the node runs."""

import os
from collections.abc import Callable, Iterable
from time import monotonic

from attrs import define
from OpenSSL import SSL
from twisted.logger import Logger

from nebula.model import StartRefused

CHECK_INTERVAL_S = 1.0
"""Seconds between checks of the files. Each check is a `stat`."""


@define(eq=False, repr=False, slots=False)
class WatchedFiles:
    """Files that are reloaded when they change. While they are unusable, their previous content stays in effect."""

    log = Logger()

    _location: str
    """A description of the files, for messages."""
    _paths: Callable[[], Iterable[str]]
    _read: Callable[[], None]
    """Loads the files. The constructor calls it too, and raises its errors."""
    _seconds: Callable[[], float] = monotonic

    def __attrs_post_init__(self) -> None:
        self._checked_at = self._seconds()
        self._file_stats = self._stat_files()
        self._error = ""
        """The reason why the current files are not used, until it is logged.
        They may be in the middle of being replaced."""
        self._read()

    def tick(self) -> None:
        """Read the files again if they have changed."""
        if self._seconds() - self._checked_at < CHECK_INTERVAL_S:
            return
        self._checked_at = self._seconds()
        file_stats = self._stat_files()
        if file_stats == self._file_stats:
            if self._error:
                text = "{files} cannot be used: {error}. The previously loaded contents stay in use"
                self.log.error(text, files=self._location, error=self._error)
                self._error = ""
            return
        self._file_stats, self._error = file_stats, ""
        try:
            self._read()
        except (OSError, ValueError, SSL.Error, StartRefused) as error:
            self._error = str(error).removeprefix(f"{self._location}: ")
        else:
            self.log.info("reloaded {files} after a change", files=self._location)

    def forget(self) -> None:
        """Read the files again at the next check, even if they have not changed."""
        self._file_stats = []

    def _stat_files(self) -> list[tuple[str, int, int, int]]:
        """The metadata of each file that changes when the file is replaced or written."""
        stats = []
        for path in self._paths():
            try:
                stat = os.stat(path)
            except OSError:
                stats.append((path, 0, 0, 0))
            else:
                stats.append((path, stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return stats
