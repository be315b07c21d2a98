"""The ballot journal: terms and votes of all groups of a node, in one append-only file with one sync for many.

The file is a sequence of records, each a CRC-32C, a length and JSON. Every start replaces the file atomically by a snapshot of
every group's newest ballot, and later ballots are appended. So:

* A bad first record is bit rot. The node does not start, because it may have given votes that it does not know any more.
* A bad later record was left by a crash. It was never synced, so nothing was promised by it. The next snapshot leaves it out, and
  is durable before the journal is used.

Caveat: corruption in a record that was appended since the last start looks like the second case, and the record is dropped.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterable, Sequence

from crc32c import crc32c

from nebula.model import GroupID, StartRefused, Term, Voter
from nebula.storage.disk import Disk, File
from nebula.storage.layout import NodeLayout

HEAD = struct.Struct(">II")
COMPACT_ABOVE = 1 << 20
"""The number of appended bytes after which the journal is rewritten: about ten thousand elections."""


class BallotJournal:
    """The journal is read whole at the start. Later only the drain appends to it."""

    def __init__(self, disk: Disk, path: str) -> None:
        self._disk = disk
        self._path = path
        self.ballots: dict[GroupID, tuple[Term, Voter | None]] = {}
        self._size = 0
        self._compact_at = COMPACT_ABOVE
        self.file: File
        """The file to sync after an append. `compact` replaces it."""

    @classmethod
    def open(cls, disk: Disk, directory: str) -> BallotJournal:
        """Read the journal, and rewrite it. :raises StartRefused: the snapshot in it is corrupt."""
        journal = cls(disk, NodeLayout(directory).ballots)
        if disk.exists(journal._path):
            journal._load(disk.read_file(journal._path))
        journal.compact()
        return journal

    def _load(self, raw: bytes) -> None:
        at = 0
        while at + HEAD.size <= len(raw):
            crc, length = HEAD.unpack_from(raw, at)
            body = raw[at + HEAD.size : at + HEAD.size + length]
            if len(body) < length or not length or crc32c(body) != crc:
                break
            for group, term, vote in json.loads(body):
                self.ballots[group] = (term, Voter(*vote) if vote else None)
            at += HEAD.size + length
        if not at:
            raise StartRefused(
                f"{self._path} is corrupt, so this node may have lost votes that it has cast. "
                "Delete this node's data directory, and let it rejoin the cluster as a new node."
            )

    def append(self, ballots: Sequence[tuple[GroupID, Term, Voter | None]]) -> None:
        """Write ballots. Messages that depend on them may be sent only after the current `file` is synced."""
        for group, term, vote in ballots:
            self.ballots[group] = (term, vote)
        if self._size > self._compact_at:
            self.compact()
            return
        data = self._encode(ballots)
        self.file.pwritev([data], self._size)
        self._size += len(data)

    def forget(self, groups: Iterable[GroupID]) -> None:
        """Forget groups that do not exist any more. The next rewrite leaves them out."""
        for group in groups:
            self.ballots.pop(group, None)

    @staticmethod
    def _encode(ballots: Sequence[tuple[GroupID, Term, Voter | None]]) -> bytes:
        body = json.dumps(list(ballots)).encode()
        return HEAD.pack(crc32c(body), len(body)) + body

    def compact(self) -> None:
        """Rewrite the journal with only the newest ballot of each group. Durable when this returns."""
        data = self._encode([(group, term, vote) for group, (term, vote) in self.ballots.items()])
        self._disk.replace_file(self._path, data)
        old, self.file = getattr(self, "file", None), self._disk.open(self._path)
        if old is not None:
            old.close()
        self._size = len(data)
        self._compact_at = len(data) + COMPACT_ABOVE
