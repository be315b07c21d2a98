"""Checks of the nodes themselves: their processes, their logs and their files."""

import os
import re
import time
from collections.abc import Iterator, Mapping
from threading import Event, Thread

from nebula.broker.disk.offline import NotALog, PartitionFiles, find_partitions, raw_records
from nebula.broker.process.stalls import LONG_S, STEP_S
from nebula.storage.layout import LogLayout
from nebula.testing.history.judge import Violation
from nebula.testing.processes import ProcessCluster
from nebula.testing.storm.atlas import Atlas

UNEXPECTED_LINE = re.compile(r"Unhandled|Traceback|NEB-13\d\d|\"level\": ?\"(?:critical|error)\"")
"""Lines that no node may log during ordinary operations."""
REPORTED = re.compile(r"(?!.*(?:Unhandled|Traceback)).*NEB-13(?:01|03|04|06)")
"""Lines about a disk that fails, is full or has lost something."""
EXPLAINED = re.compile(r"(?!.*(?:Unhandled|Traceback|NEB-130[257])).*NEB-1[23]\d\d")
"""Lines with which a node may report a partial failure, or refuse to start with a damaged file."""
UNFIT = re.compile(r"(?!.*(?:Unhandled|Traceback)).*NEB-1320")
"""Lines about a failed fitness check."""
LONG_TURN = re.compile(r"(?:event-loop stall: .* sampled|a long turn: .* seen at work) (\d+) times")
"""A stall in the log of this or an earlier release.
The number of samples counts, not the time: a paused VM is sampled once."""
ReplicaNames = Mapping[str, list[str]]
"""The names of each partition's nodes, by "TOPIC-PARTITION"."""


class NodeWatch(Thread):
    """Samples each node's memory and descriptors, and restarts nodes that have exited unexpectedly."""

    def __init__(self, cluster: ProcessCluster, atlas: Atlas, every_s: float = 3.0) -> None:
        """`atlas` knows the nodes that have a fault, or are stopped on purpose."""
        super().__init__(name="watch", daemon=True)
        self.ended: list[Violation] = []
        self.stop = Event()
        self.rows: dict[str, list[tuple[float, int, int]]] = {name: [] for name in cluster.names}
        """For each node: (time, MiB of memory, open descriptors)."""
        self._atlas = atlas
        self._cluster = cluster
        self._every_s = every_s

    def run(self) -> None:
        while not self.stop.wait(self._every_s):
            self.sample()
            for name in self._cluster.names:
                if self._cluster.processes[name].poll() is not None and self._atlas.take_this(name):
                    self._restart_exited(name)
                    self._atlas.give([name])

    def _restart_exited(self, name: str) -> None:
        code = self._cluster.processes[name].poll()
        if code is not None:  # it was not restarted meanwhile
            self.ended.append(Violation("node ended", name, f"unexpectedly, with status {code}"))
            self._cluster.spawn(name)

    def sample(self) -> None:
        """Record the size of each node once. A node that is down is left out."""
        for name, process in self._cluster.processes.items():
            try:
                descriptors = len(os.listdir(f"/proc/{process.pid}/fd"))
                self.rows[name].append((time.monotonic(), self._cluster.rss_bytes(name) >> 20, descriptors))
            except OSError:
                pass


def from_logs(
    cluster: ProcessCluster, reported: bool, partial: bool = False, unfit: bool = False
) -> Iterator[Violation]:
    """Find lines that report faults. Only the first of each kind is returned. With `reported`, disks had faults.

    With `partial`, there were partial failures. A hung sync may then have stalled a node.
    With `unfit`, links had faults or disks were slow.
    """
    for name in cluster.names:
        counts: dict[str, int] = {}
        for line in cluster.log(name).splitlines():
            if partial and (EXPLAINED.match(line) or (reported and LONG_TURN.search(line))):
                continue
            if (reported or unfit) and UNFIT.match(line):
                continue
            turn = LONG_TURN.search(line)
            is_long = turn is not None and int(turn[1]) > LONG_S / STEP_S + 1
            if is_long or (UNEXPECTED_LINE.search(line) and not (reported and REPORTED.match(line))):
                kind = re.sub(r"\d+(\.\d+)?", "N", re.sub(r"\"(ts|traceback)\": ?\"[^\"]*\"", "", line))[:300]
                counts[kind] = counts.get(kind, 0) + 1
                if counts[kind] == 1:
                    yield Violation("log", name, line[:1500])


def from_files(cluster: ProcessCluster, replicas: ReplicaNames) -> Iterator[Violation]:
    """Compare the replicas of each partition, and find files that should be gone. The nodes must have stopped."""
    by_partition: dict[str, dict[str, PartitionFiles]] = {}
    for node in cluster.names:
        try:
            for files in find_partitions(cluster.data_dir(node)):
                by_partition.setdefault(files.name, {})[node] = files
        except NotALog as error:
            yield Violation("damaged", node, str(error))
    for name, copies in by_partition.items():
        topic = name.partition("-")[2]
        if topic == "controller" or topic.startswith("__"):
            continue
        if topic not in replicas:
            yield Violation("left over", name, f"it does not exist, but {', '.join(copies)} has files of it")
            continue
        stray = sorted(set(copies) - set(replicas[topic]))
        if stray:
            yield Violation("left over", name, f"{stray} still has files of it, but it belongs to {replicas[topic]}")
        yield from _compare(name, {node: files for node, files in copies.items() if node not in stray})


def _compare(name: str, copies: Mapping[str, PartitionFiles]) -> Iterator[Violation]:
    """Compare what clients wrote, batch by batch.

    Replicas compact at different times. So in a compacted topic only the newest record of each key is compared.
    """
    start = max(max(files.start.log_start, files.start.position.offset) for files in copies.values())
    contents = {node: _batches(files, start) for node, files in copies.items()}
    for node, files in copies.items():
        for corruption in files.corruptions:
            yield Violation(
                "damaged", f"{name} on {node}", f"{corruption.segment} at byte {corruption.at}: {corruption.why}"
            )
    if any(os.path.exists(LogLayout(files.directory).cleaning) for files in copies.values()):
        contents = {node: _newest_by_key(files, start) for node, files in copies.items()}
    first, *others = contents
    for other in others:
        differing = sorted(contents[first] ^ contents[other])
        if differing:
            what = f"{first} and {other} differ in {len(differing)} places, first at offset {differing[0][0]}"
            yield Violation("replicas differ", name, what)


def _batches(files: PartitionFiles, start: int) -> set[tuple[int, object]]:
    """The offset and the checksum of every batch that a client wrote."""
    rows = (batch.header for _file, batch in files.batches(check=True))
    return {(row.base_offset, row.crc) for row in rows if not row.is_control and row.base_offset >= start}


def _newest_by_key(files: PartitionFiles, start: int) -> set[tuple[int, object]]:
    """The offset and the value of the last record of each key."""
    newest: dict[bytes | None, tuple[int, object]] = {}
    for record in raw_records(files, start):
        newest[record.key] = (record.offset, bytes(record.value or b""))
    return set(newest.values())
