"""Replay: when a node starts, the journal's entries are written into their segments again, before any log is opened.

`journal.py` has the rules. A replay only overwrites bytes with the bytes that belong there, so it can be interrupted and
repeated at any point.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field

from nebula.model import DecodeError, GroupID, Position, StartRefused
from nebula.storage.disk import Disk, File
from nebula.storage.journal_format import (
    CLOSED,
    RING_START,
    JournalEntry,
    JournalHeader,
    decode_fence,
    live_frames,
    read_journal_header,
    write_journal_header,
)
from nebula.storage.layout import LogLayout, NodeLayout
from nebula.storage.small_files import decode_quarantine, encode_quarantine

NumberedEntry = tuple[int, JournalEntry, bytes | None]
"""An entry with the number of its frame, and its bytes; None if the frame is corrupt."""


@dataclass(slots=True)
class LogEntries:
    """The journal's entries for one log."""

    segments: dict[str, list[tuple[JournalEntry, bytes]]] = field(default_factory=lambda: defaultdict(list))
    """The entries by the path of their segment, oldest first."""
    lost: JournalEntry | None = None
    """The newest entry that cannot be replayed because of corruption."""


@dataclass(slots=True)
class JournalContents:
    """The live entries of a journal."""

    header: JournalHeader
    next_number: int
    """A frame number that is above all that were used."""
    groups: dict[GroupID, list[NumberedEntry]] = field(default_factory=lambda: defaultdict(list))
    unknown_frames: int = 0
    """Corrupt frames whose entries no other frame repeats."""

    @classmethod
    def read(cls, file: File) -> JournalContents:
        """Scan the ring. A frame that is missing before an intact one was synced once, so it is corrupt, not torn.

        :raises DecodeError: the header is corrupt.
        """
        header = read_journal_header(file)
        contents = cls(header, header.first)
        for frame in live_frames(file, header):
            if frame.number > contents.next_number:
                contents.unknown_frames += frame.number - contents.next_number - 1
                for entry in frame.repeated:
                    contents.groups[entry.group].append((frame.number - 1, entry, None))
            for entry, data in frame.entries:
                contents.groups[entry.group].append((frame.number, entry, data))
            contents.next_number = frame.number + 1
        return contents

    def entries(self, group: GroupID, layout: LogLayout, read_file: Callable[[str], bytes]) -> LogEntries:
        """Return the entries of one log that lie after its fence. With a corrupt fence, all of them count as lost."""
        found = LogEntries()
        rows = self.groups.get(group)
        if not rows:
            return found
        try:
            fence = decode_fence(read_file(layout.fence), self.header.salt)
        except FileNotFoundError:
            fence = 0
        except DecodeError:
            found.lost = rows[-1][1]
            return found
        for number, entry, data in rows:
            if number < fence:
                continue
            if data is None:
                found.lost = entry
            else:
                found.segments[layout.segment(entry.generation, entry.base)].append((entry, data))
        return found


def replay_journal(disk: Disk, layout: NodeLayout) -> int:
    """Bring the segments up to date and close the journal. Return the number for the next frame.

    :raises StartRefused: the journal is so corrupt that it is unknown which logs have lost records.
    :raises OSError: the disk is full or fails. The journal is kept.
    """
    if not disk.exists(layout.journal):
        return 0
    with closing(disk.open(layout.journal)) as file:
        try:
            contents = JournalContents.read(file)
        except DecodeError as error:
            raise _refusal(layout, str(error)) from error
        if contents.unknown_frames:
            raise _refusal(layout, "several frames in a row are corrupt")
        if file.size() <= RING_START:
            return contents.next_number
        written = []
        for directory in layout.logs(disk, contents.groups) if contents.groups else ():
            log = LogLayout(directory)
            written += _replay_log(disk, log, contents.entries(log.group, log, disk.read_file))
        disk.sync_files(written)
        write_journal_header(file, JournalHeader(CLOSED, contents.next_number))
    return contents.next_number


def _replay_log(disk: Disk, layout: LogLayout, found: LogEntries) -> list[str]:
    """Write one log's entries, and return the paths of the segments.

    No entry is acknowledged before its segment's name is durable. So a segment that is missing was deleted, or is not needed.
    """
    paths = [path for path in found.segments if disk.exists(path)]
    for path in paths:
        with closing(disk.open(path)) as segment:
            for entry, data in found.segments[path]:
                segment.pwritev([data], entry.at)
    lost = found.lost
    if lost is not None and disk.exists(layout.segment(lost.generation, lost.base)):
        _quarantine(disk, layout, lost.end)
    return paths


def _quarantine(disk: Disk, layout: LogLayout, place: Position) -> None:
    """Make recovery read the whole log, and report corruption if it ends before `place`."""
    with suppress(FileNotFoundError, DecodeError):
        place = max(place, decode_quarantine(disk.read_file(layout.quarantine))[0])
    disk.replace_file(layout.quarantine, encode_quarantine(place))


def _refusal(layout: NodeLayout, cause: str) -> StartRefused:
    return StartRefused(
        f"NEB-1303 the journal {layout.journal} cannot be replayed: {cause}. Acknowledged records may be missing from this"
        " node's logs. Check the disk, then start the node with an empty data directory, so that it copies them from the other"
        " nodes. If there are no other replicas, save the records with `nebula log rescue` first."
    )
