"""Replay: when a node starts, the journal's entries are written into their segments again, before any log is opened.

`journal.py` has the rules.
A replay only overwrites bytes with the bytes that belong there, so it can be interrupted and repeated at any point.
"""

from collections import defaultdict
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial

from nebula.model import START, DecodeError, GroupID
from nebula.rare_branches import mark_rare
from nebula.storage.disk import Disk, File, remove_durably
from nebula.storage.durability import SyncMarks
from nebula.storage.journal_format import (
    CLOSED,
    RING_START,
    JournalEntry,
    JournalHeader,
    decode_fence,
    decode_size,
    read_journal_header,
    scan_ring,
    write_journal_header,
)
from nebula.storage.layout import LogLayout, NodeLayout
from nebula.storage.read_errors import read_small_file
from nebula.storage.small_files import JOURNAL_DAMAGED, REPLICATED, SURVEYED, Quarantine

NumberedEntry = tuple[int, JournalEntry, bytes | None]
"""An entry with the number of its frame, and its bytes; None if the frame is corrupt."""


@dataclass(slots=True)
class LogEntries:
    """The journal's entries for one log."""

    segments: dict[str, list[tuple[JournalEntry, bytes]]] = field(default_factory=lambda: defaultdict(list))
    """The entries by the path of their segment, oldest first."""
    newest: JournalEntry | None = None
    """The newest entry, even if it cannot be replayed."""
    newest_synced: JournalEntry | None = None
    """The newest entry that is not in the last frame. A later frame proves that its sync round had ended."""
    has_lost: bool = False
    """Whether an entry cannot be replayed because of corruption."""


@dataclass(slots=True)
class JournalContents:
    """The live entries of a journal."""

    header: JournalHeader
    next_number: int
    """A frame number that is above all that were used."""
    groups: dict[GroupID, list[NumberedEntry]] = field(default_factory=lambda: defaultdict(list))
    has_unknown_frames: bool = False
    """Whether frames may be lost whose entries no other frame repeats. Then any log may have lost records."""

    @classmethod
    def read(cls, file: File) -> JournalContents:
        """Scan the ring. A frame that is missing before a later one was synced once, so it is corrupt, not torn.

        :raises DecodeError: the header is corrupt.
        """
        header = read_journal_header(file)
        scan = scan_ring(file, header)
        contents = cls(header, header.first, has_unknown_frames=scan.has_read_errors)
        for frame in scan.frames:
            if frame.number > contents.next_number:
                contents.has_unknown_frames |= frame.number > contents.next_number + 1
                for entry in frame.repeated:
                    contents.groups[entry.group].append((frame.number - 1, entry, None))
            for entry, data in frame.entries:
                contents.groups[entry.group].append((frame.number, entry, data))
            contents.next_number = frame.number + 1
        contents.has_unknown_frames |= scan.newest > contents.next_number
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
            found.newest, found.has_lost = rows[-1][1], True
            return found
        for number, entry, data in rows:
            if number < fence:
                continue
            found.newest = entry
            if number < self.next_number - 1:
                found.newest_synced = entry
            if data is None:
                found.has_lost = True
            else:
                found.segments[layout.segment(entry.generation, entry.base)].append((entry, data))
        return found


def replay_journal(disk: Disk, layout: NodeLayout) -> int:
    """Bring the segments up to date and close the journal. Return the number for the next frame.

    Logs that may have lost entries are quarantined, and the marks of the others are raised, before the journal is
    closed, because the evidence is gone afterwards.

    :raises OSError: the disk is full or fails. The journal is kept.
    """
    contents = _read_contents(disk, layout)
    directories = layout.all_logs(disk) if contents.groups or contents.has_unknown_frames else []
    logs = [LogLayout(directory) for directory in directories]
    entries = [(log, contents.entries(log.group, log, partial(read_small_file, disk))) for log in logs]
    damaged = [(log, found) for log, found in entries if found.has_lost or contents.has_unknown_frames]
    if damaged:
        mark_rare("a corrupt journal quarantines logs")
        with disk.together(layout.partitions):
            for log, found in damaged:
                _quarantine(disk, log, found.newest)
    written = [path for _log, found in entries for path in _replay_log(disk, found)]
    disk.sync_files(written)
    if not contents.has_unknown_frames:
        _raise_marks(disk, layout, [(log, found.newest_synced) for log, found in entries if not found.has_lost])
    _close(disk, layout, contents)
    return contents.next_number


def _read_contents(disk: Disk, layout: NodeLayout) -> JournalContents:
    contents, size = JournalContents(JournalHeader(CLOSED, 0), 0), 0
    if disk.exists(layout.journal):
        with closing(disk.open(layout.journal)) as file:
            size = file.size()
            try:
                contents = JournalContents.read(file)
            except DecodeError:
                contents.has_unknown_frames = True
    if disk.exists(layout.journal_size) and size < decode_size(read_small_file(disk, layout.journal_size)):
        contents.has_unknown_frames = True
    return contents


def _replay_log(disk: Disk, found: LogEntries) -> list[str]:
    """Write one log's entries, and return the paths of the segments.

    No entry is acknowledged before its segment's name is durable.
    So a segment that is missing was deleted, or is not needed.
    """
    paths = [path for path in found.segments if disk.exists(path)]
    for path in paths:
        with closing(disk.open(path)) as segment:
            for entry, data in found.segments[path]:
                segment.pwritev([data], entry.at)
    return paths


def _raise_marks(disk: Disk, layout: NodeLayout, synced: list[tuple[LogLayout, JournalEntry | None]]) -> None:
    """Record that each log was durable up to its entry, with the earlier writes that the journal does not hold.
    Recovery would take corruption in those for a torn write, if the log's mark is older (durability rule 4)."""
    entries = [entry for log, entry in synced if entry and disk.exists(log.segment(entry.generation, entry.base))]
    if not entries:
        return
    with closing(SyncMarks(disk, layout.marks)) as marks:
        for entry in entries:
            if (entry.generation, entry.end) > (marks.read(entry.group) or (0, START)):
                marks.move(entry.group, entry.generation, entry.end)


def _quarantine(disk: Disk, layout: LogLayout, newest: JournalEntry | None) -> None:
    """Make recovery read the whole log.
    Its former end is unknown: writes after its `newest` entry may have bypassed the journal."""
    is_current = newest is not None and disk.exists(layout.segment(newest.generation, newest.base))
    position, note = newest.end if newest is not None and is_current else START, JOURNAL_DAMAGED
    with suppress(FileNotFoundError, DecodeError):
        earlier = Quarantine.decode(read_small_file(disk, layout.quarantine))
        position, note = max(position, earlier.position), REPLICATED if earlier.note == SURVEYED else earlier.note
    disk.replace_file(layout.quarantine, Quarantine(position, note, former_end_unknown=True).encode())


def _close(disk: Disk, layout: NodeLayout, contents: JournalContents) -> None:
    """Leave no live frame. A journal with unknown damage is deleted, so that the next one gets other sectors."""
    obsolete = [layout.journal_size]
    if contents.has_unknown_frames:
        obsolete.append(layout.journal)
    elif disk.exists(layout.journal):
        with closing(disk.open(layout.journal)) as file:
            if file.size() > RING_START:
                write_journal_header(file, JournalHeader(CLOSED, contents.next_number))
    remove_durably(disk, layout.root, obsolete)
