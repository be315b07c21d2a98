"""The fast path of a compiled extension without a node around it: its files and sockets are in memory."""

import struct
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from nebula.native.boundary import (
    CLIENT,
    INBOUND_PEER,
    NEVER,
    OUTBOUND_PEER,
    ActiveSegment,
    Attachment,
    BatchLimits,
    ConnectionSetup,
    Endpoint,
    JournalLease,
    PartitionProgress,
    PeerState,
    Released,
    WaitLimits,
    WaitReport,
)
from nebula.raft import codec
from nebula.raft.messages import RaftMessage
from tests.native.publishes import NOW

INBOUND, OUTBOUND, LEADER = 0, 1, 7
"""The descriptors of the connections from and to the leader, and its number as a sender."""
ANY_BATCH = BatchLimits(1 << 20, NEVER, NEVER, False)


def framed(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def raft_frame(*messages: tuple[int, RaftMessage]) -> bytes:
    """Return a peer's frame, without its length, with these messages for these groups."""
    return b"R" + b"".join(framed(b"".join(codec.encode(group, message))) for group, message in messages)


class Harness:
    """One fast path. A partition's file has the number of its group."""

    def __init__(self, extension: Any) -> None:
        self.extension = extension
        self.handle = extension.new_fast_path()
        self.files: dict[int, bytes] = defaultdict(bytes)
        self.sent: dict[int, bytes] = defaultdict(bytes)
        self.unsynced: set[int] = set()
        self.synced: list[int] = []
        self.reads = 0
        self.now_us = 1

    def write(self, file: int, data: bytes, at: int) -> int:
        assert at == len(self.files[file])
        self.files[file] += data
        self.unsynced.add(file)
        return 0

    def read(self, file: int, size: int, at: int) -> bytes:
        self.reads += 1
        return self.files[file][at : at + size]

    def sync(self, file: int) -> int:
        self.unsynced.remove(file)
        self.synced.append(file)
        return 0

    def send(self, socket: int, data: bytes) -> int:
        self.sent[socket] += data
        return len(data)

    def microseconds(self) -> int:
        return self.now_us

    def segment(self, group: int, term: int, end: int, log_start: int = 0) -> ActiveSegment:
        return ActiveSegment(group, term, group, 1, term, 0, end, len(self.files[group]), log_start)

    def attach(
        self,
        group: int,
        term: int,
        end: int,
        limits: BatchLimits | None,
        producers: dict[int, bytes] | None = None,
        log_start: int = 0,
        **fields: Any,
    ) -> None:
        """Attach a leader without followers if it has `limits`, and otherwise a follower."""
        attachment = Attachment(
            segment=self.segment(group, term, end, log_start),
            admission=limits,
            capacity=1 << 30,
            newest_ms=-1,
            last_mark=0,
            persisted=end,
            write_caching=False,
            round=0,
            producers={} if producers is None else producers,
            peers=[PeerState(LEADER, OUTBOUND)] if limits is None else [],
        )
        assert self.extension.attach(self.handle, attachment._replace(**fields))
        self.extension.set_commit(self.handle, group, term, 0, end, NEVER, False)

    def connect(self, fd: int, kind: int = CLIENT, **setup: Any) -> None:
        self.extension.add_connection(self.handle, ConnectionSetup(Endpoint(fd), kind, **setup))
        self.extension.set_writable(self.handle, fd, True)

    def connect_leader(self) -> None:
        self.connect(INBOUND, INBOUND_PEER, sender=LEADER)
        self.connect(OUTBOUND, OUTBOUND_PEER)

    def run(self, turns: Iterable[dict[int, bytes]], journal: JournalLease | None = None, **fields: Any) -> WaitReport:
        """Run turns until Python is needed. A sync may take a second."""
        limits = WaitLimits(NOW, 1000, 1 << 30, 10**6, journal=journal, **fields)
        return WaitReport._make(self.extension.simulate(self.handle, limits, self, iter(turns)))

    def progress(self, group: int) -> PartitionProgress:
        return PartitionProgress._make(self.extension.take_progress(self.handle, group))

    def release(self, fd: int) -> Released:
        return Released._make(self.extension.release(self.handle, fd))
