"""Creates and removes a log's directory, and recognises one that a crash left half made.
Without a `start` file it is not a log."""

from collections.abc import Iterator, Sequence

from nebula.model import START, DecodeError, Position
from nebula.records.entries import StartRecord
from nebula.storage.disk import Disk
from nebula.storage.layout import LogLayout, start_file
from nebula.storage.small_files import RETURNED, Quarantine, decode_start, encode_start


def create_log(disk: Disk, path: str, start: StartRecord, had: Position | None = None, generation: int = 1) -> None:
    """Make an empty log that begins at the start record's position. Durable when this returns.

    `had` is the mark of an earlier log of the same replica, which may have come further.
    What that had acknowledged still counts, so the new log is in quarantine until a leader has caught it up.
    """
    layout = LogLayout(path)
    disk.makedirs(path)
    if had is not None:
        disk.replace_file(layout.quarantine, Quarantine(had, RETURNED, former_end_unknown=True).encode())
    disk.replace_file(layout.start, encode_start(generation, start))
    disk.sync_dir(layout.parent)


def create_empty_log(disk: Disk, path: str, start: StartRecord, had: Position | None, generation: int) -> None:
    """Like `create_log`, and make the first segment too, which opening the log would have to do and sync."""
    create_log(disk, path, start, had, generation)
    disk.replace_file(LogLayout(path).segment(generation, start.position), b"")


def log_exists(disk: Disk, path: str) -> bool:
    """Whether this directory has a log, complete or not."""
    return disk.exists(start_file(path))


def is_half_made(disk: Disk, path: str, mark: tuple[int, Position] | None) -> bool:
    """Whether a power failure interrupted the creation of this log.
    Then its start file is torn, and there are no records.

    `mark` is the group's mark: (generation, place). If it is above the start, there are two cases. Either it belongs to
    this log, and the start file has been corrupted, which an operator must decide about. Or it belongs to an earlier
    log in the same place: then there is a quarantine file.
    """
    try:
        decode_start(disk.read_file(start_file(path)))
    except DecodeError:
        layout = LogLayout(path)
        is_new = mark is None or mark[1] <= START or disk.exists(layout.quarantine)
        return is_new and not _holds_anything(disk, layout)
    return False


def _holds_anything(disk: Disk, layout: LogLayout) -> bool:
    for generation, base in layout.segments(disk.listdir(layout.directory)):
        file = disk.open(layout.segment(generation, base))
        size = file.size()
        file.close()
        if size:
            return True
    return False


def remove_logs(disk: Disk, paths: Sequence[str]) -> Iterator[None]:
    """Remove the directories of these logs, in steps of at most one sync or one segment.

    The removal of a start file is durable before any segment goes, so what a power failure leaves is the whole log or
    no log. A file system may keep any subset of a directory's unsynced changes.
    """
    for path in paths:
        if log_exists(disk, path):
            disk.unlink(start_file(path))
    for path in paths:
        disk.sync_dir(path)  # also without a start file: the process that removed it may have died before its sync
        yield
    for path in paths:
        for name in disk.listdir(path):
            if name.endswith((".log", ".index")):
                disk.unlink(f"{path}/{name}")
            if name.endswith(".log"):
                yield
        disk.rmtree(path)
