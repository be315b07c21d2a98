"""The ballot journal: terms and votes of all groups of a node, appended to a file with one sync for many.

The file is a sequence of records, each a CRC-32C, a length and JSON. Every start replaces the file atomically by a
snapshot of every group's newest ballot, and later ballots are appended.

No other node knows how this one has voted, so no leader can repair this file.
And a corrupt or missing last record looks like a torn write. Therefore it is kept twice (durability rule 14):

1. Every record is written to both files, and both are synced before a promise leaves.
2. A start takes each group's newest ballot from the intact records of both files.
   A ballot that was never synced does no harm there: terms only grow, and a term has only one vote.
3. A file is *corrupt* if it is unreadable, if its snapshot is bad, or if an intact record follows bad bytes that no
   crash leaves. Several records may be unsynced at once, so a crash can leave a gap before an intact one, but only as
   sectors of zeros.
4. A node that has run before does not start unless one file is there and is not corrupt.
   It may have given votes that it does not know.
5. Space for further records is allocated in advance, and reads as zeros.
   So elections continue on a disk that another program fills.
"""

import json
import struct
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing

from crc32c import crc32c

from nebula.model import GroupID, StartRefused, Term, Voter
from nebula.storage.disk import Disk, File, is_full
from nebula.storage.layout import NodeLayout
from nebula.storage.read_errors import read_small_file

HEAD = struct.Struct(">II")
COMPACT_ABOVE = 1 << 20
"""The number of appended bytes after which the journal is rewritten: about ten thousand elections."""
RESERVE_BYTES, RESERVE_BYTES_PER_GROUP = 32 << 10, 256
"""The least space that is allocated ahead (rule 5): several elections of every group, and some hundred more."""
SECTOR_BYTES = 512
"""The smallest unit that a power failure can lose."""


class BallotJournal:
    """The journal is read whole at the start. Later only the drain appends to it."""

    def __init__(self, disk: Disk, path: str, copy_path: str = "") -> None:
        self._disk = disk
        self._paths = [path]
        self._copy_path = copy_path
        self.ballots: dict[GroupID, tuple[Term, Voter | None]] = {}
        self._sizes: list[int] = []
        self._compact_at = COMPACT_ABOVE
        self._allocated = 0
        """The size up to which all files have their space."""
        self.files: list[File] = []
        """The files to sync after an append. `compact` replaces them."""
        self.restored: list[str] = []
        """The path of a file that was corrupt or missing at the start, and was restored from the other one."""

    @property
    def file(self) -> File:
        """The first of `files`."""
        return self.files[0]

    @classmethod
    def open(cls, disk: Disk, directory: str) -> BallotJournal:
        """Read the journal, and rewrite it. :raises StartRefused: this node may have forgotten votes (rule 4)."""
        layout = NodeLayout(directory)
        journal = cls(disk, layout.ballots, layout.ballots_copy)
        existing = [path for path in (layout.ballots, layout.ballots_copy) if disk.exists(path)]
        intact = [path for path in existing if journal._load(read_small_file(disk, path))]
        if not intact and (existing or disk.exists(layout.marks)):  # the marks' file is created after this one
            raise StartRefused(
                f"NEB-1303 {layout.ballots} is {'corrupt' if existing else 'missing'}, and has no intact copy. "
                "This node may have "
                "forgotten votes that it has cast. Nothing was changed. Check the disk. "
                "If the partitions have other replicas, move this "
                "data directory aside, and start the node with an empty one. "
                "`nebula log rescue` reads the records of those that do not."
            )
        if layout.ballots_copy in existing:
            journal._paths.append(layout.ballots_copy)
        journal.restored = [path for path in journal._paths if intact and path not in intact]
        journal.compact()
        return journal

    def _load(self, raw: bytes) -> bool:
        """Take the newer ballots from the intact records of one file. Return False if the file is corrupt (rule 3)."""
        is_intact = _body_at(raw, 0) is not None
        at = end = 0
        while at < len(raw):
            body = _body_at(raw, at)
            if body is None:
                at = raw.find(b"[[", at + HEAD.size + 1) - HEAD.size
                if at < 0:
                    break
                continue
            is_intact = is_intact and (at == end or _has_lost_sector(raw, end, at))
            for group, term, vote in json.loads(body):
                known_term, known_vote = self.ballots.get(group, (-1, None))
                if term > known_term or (term == known_term and known_vote is None):
                    self.ballots[group] = (term, Voter(*vote) if vote else None)
            at = end = at + HEAD.size + len(body)
        return is_intact

    def append(self, ballots: Sequence[tuple[GroupID, Term, Voter | None]], is_disk_full: bool = False) -> None:
        """Write ballots. Messages that depend on them may be sent only after the current `files` are synced."""
        for group, term, vote in ballots:
            self.ballots[group] = (term, vote)
        has_failed_rewrite = self._compact_at < 0
        if has_failed_rewrite or (self._sizes[0] > self._compact_at and not is_disk_full):
            self.compact()
            return
        if not is_disk_full:
            self.add_copy()
            self._allocate()
        data = self._encode(ballots)
        for file, size in zip(self.files, self._sizes, strict=True):
            file.pwritev([data], size)
        self._sizes = [size + len(data) for size in self._sizes]

    def _allocate(self) -> None:
        """Keep the reserve of rule 5. On a full disk a later call tries again."""
        reserve = RESERVE_BYTES + RESERVE_BYTES_PER_GROUP * len(self.ballots)
        if self._allocated >= max(self._sizes) + reserve:
            return
        size = max(self._sizes) + 2 * reserve
        try:
            for file in self.files:
                file.prepare(size)
        except OSError as error:
            if not is_full(error):
                raise
            return
        self._allocated = size

    def add_copy(self) -> None:
        """Create the second file, if there is none. On a full disk a later call tries again."""
        if not self._copy_path or len(self._paths) > 1:
            return
        data = self._snapshot()
        try:
            self._disk.replace_file(self._copy_path, data)
            self.files = [*self.files, self._disk.open(self._copy_path)]
        except OSError as error:
            if not is_full(error):
                raise
            return
        self._paths.append(self._copy_path)
        self._sizes.append(len(data))
        self._allocated = 0
        self._allocate()

    def close(self) -> None:
        for file in self.files:
            file.close()

    def forget(self, groups: Iterable[GroupID]) -> None:
        """Forget groups that do not exist any more. The next rewrite leaves them out."""
        for group in groups:
            self.ballots.pop(group, None)

    @staticmethod
    def _encode(ballots: Sequence[tuple[GroupID, Term, Voter | None]]) -> bytes:
        body = json.dumps(list(ballots)).encode()
        return HEAD.pack(crc32c(body), len(body)) + body

    def _snapshot(self) -> bytes:
        return self._encode([(group, term, vote) for group, (term, vote) in self.ballots.items()])

    def compact(self) -> None:
        """Rewrite the journal with only the newest ballot of each group. Durable when this returns."""
        data = self._snapshot()
        self._compact_at = -1  # if this fails, an open file may have lost its name, so the next append must try again
        for path in self._paths:
            self._disk.replace_file(path, data)
        with ExitStack() as opened:
            files = [opened.enter_context(closing(self._disk.open(path))) for path in self._paths]
            opened.pop_all()
        self.close()
        self.files = files
        self._sizes = [len(data)] * len(files)
        self._compact_at = len(data) + COMPACT_ABOVE
        self._allocated = 0
        self._allocate()


def _body_at(raw: bytes, at: int) -> bytes | None:
    """The body of the record at `at`; None if there is no intact one."""
    if at + HEAD.size > len(raw):
        return None
    crc, length = HEAD.unpack_from(raw, at)
    body = raw[at + HEAD.size : at + HEAD.size + length]
    return body if 0 < len(body) == length and crc32c(body) == crc else None


def _has_lost_sector(raw: bytes, first: int, end: int) -> bool:
    """Whether a sector reads as zeros from `first`, or from its own start, to its end,
    and some of it lies before `end`."""
    starts = [first, *range(first - first % SECTOR_BYTES + SECTOR_BYTES, end, SECTOR_BYTES)]
    return any(not any(raw[at : at - at % SECTOR_BYTES + SECTOR_BYTES]) for at in starts)
