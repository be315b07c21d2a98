"""All paths in a node's data directory. No other module makes one.

    DATA_DIRECTORY/
        lock                                        held by the process that runs on this directory
        identity.json                               node, incarnation, cluster id, and how the cluster was founded
        new-cluster                                 an empty file from `nebula init`: a node may found a cluster here
        ballots, ballots.copy                       terms and votes of all groups; see `ballots.py`
        marks                                       how far each log is known to be synced; see `durability.py`
        journal                                     recent writes of all logs; see `journal.py`
        journal.size                                how long the journal is, while it is in use
        ballast                                     up to 64 MiB that are given up when the disk is full
        events, events.old                          the node's event log; may be deleted
        w2/, w3/                                    the data directories of the machine's other worker nodes, if any
        partitions/
            GROUP-NAME/                             a log: one replica of a partition (TOPIC-INDEX), or
                                                    of the controller
                name                                TOPIC-INDEX, only where that does not fit into the
                                                    directory's own name
                start                               start record, and the log's generation; see `small_files.py`
                checkpoint                          what recovery need not read again; see `checkpoint.py`
                CHECKSUM.segments                           the checkpoint's rows of older segments, if there are many
                cleaning                            how far it is compacted; see `small_files.py`
                quarantine                          how far it had reached before it lost something; see
                                                    `small_files.py`
                fence                               which entries of the journal are obsolete; see `journal_format.py`
                damaged/                            what a repair has cut off meanwhile; see `cut_off_segments.py`
                snapshot-0, snapshot-1              producers' state at some place: a cache; see `snapshots.py`
                GENERATION-TERM-OFFSET.log          a segment; TERM-OFFSET is the Position of its first byte
                GENERATION-TERM-OFFSET.index        its sparse index: a cache
                GENERATION-TERM-OFFSET.cleaned      a segment being rewritten; see `compaction.py`

The names of segments sort in the order of the log. A log's directory is named after its topic, so its name is checked:
it must not lead out of the data directory. The longest topics do not fit there with their group: such a name is cut,
and ends with +INDEX.
"""

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from nebula.model import GroupID, NebulaError, Position, TopicPartition
from nebula.storage.disk import Disk, File

_SEGMENT = re.compile(r"(\d{8})-(\d{10})-(\d{20})\.log")
_REPLICA = re.compile(r"(\d{8,})-(.+)([-+])(\d+)")
CUT = "+"
"""Stands before the partition's number in a directory's name that was cut. No topic's name has it."""
MAX_NAME_BYTES = 255
"""Bytes of a name, the limit of Linux's file systems."""
_PLAIN = re.compile(rf"[A-Za-z0-9._+-]{{1,{MAX_NAME_BYTES}}}")
"""A directory's name: the characters of Kafka's topics, and `CUT`."""


class UnsafePath(NebulaError):
    """A directory name that could lead outside the data directory."""

    code = "NEB-1302"


def partition_directory(root: str, name: str) -> str:
    """Directory `name` in `root`. :raises UnsafePath: `name` is not a plain name."""
    if not _PLAIN.fullmatch(name) or name in {".", ".."}:
        raise UnsafePath(f"{name!r} is not a valid name for a partition directory")
    return f"{root}/{name}"


class ReplicaDirectory(NamedTuple):
    """The directory of a partition's replica. Its name has the group and the partition."""

    path: str
    group: GroupID
    partition: TopicPartition


class NodeLayout:
    """The paths in a node's data directory."""

    def __init__(self, directory: str) -> None:
        self.root = root = directory.rstrip("/")
        self.lock = f"{root}/lock"
        self.identity = f"{root}/identity.json"
        self.new_cluster = f"{root}/new-cluster"
        self.ballots = f"{root}/ballots"
        self.ballots_copy = f"{root}/ballots.copy"
        self.marks = f"{root}/marks"
        self.journal = f"{root}/journal"
        self.journal_size = f"{root}/journal.size"
        self.ballast = f"{root}/ballast"
        self.events = f"{root}/events"
        self.spares = f"{root}/spares"
        """Releases up to 0.2.0 kept preallocated segment files there. A start removes it."""
        self.partitions = f"{root}/partitions"

    def worker(self, number: int) -> str:
        """The data directory of one of the machine's worker nodes; this one is that of the first."""
        return self.root if number == 1 else f"{self.root}/w{number}"

    def log(self, group: GroupID, name: str) -> str:
        whole, end = f"{group:08d}-{name}", CUT + name.rpartition("-")[2]
        return (
            f"{self.partitions}/{whole if len(whole) <= MAX_NAME_BYTES else whole[: MAX_NAME_BYTES - len(end)] + end}"
        )

    def logs(self, disk: Disk, groups: Collection[GroupID]) -> list[str]:
        """All directories of these groups, whatever their partitions were called."""
        numbers = {f"{group:08d}" for group in groups}
        names = disk.listdir(self.partitions)
        return [f"{self.partitions}/{name}" for name in names if name.partition("-")[0] in numbers]

    def all_logs(self, disk: Disk) -> list[str]:
        """The directories of all logs, with the controller's."""
        names = disk.listdir(self.partitions) if disk.exists(self.partitions) else []
        paths = (f"{self.partitions}/{name}" for name in names if _PLAIN.fullmatch(name))
        return [path for path in paths if disk.exists(start_file(path))]

    def groups(self, disk: Disk) -> set[GroupID]:
        """The groups of `replicas`, without the work for their names."""
        return {int(found[1]) for found in map(_REPLICA.fullmatch, disk.listdir(self.partitions)) if found}

    def replicas(self, disk: Disk) -> list[ReplicaDirectory]:
        """The directories of all partitions' replicas, without the controller's."""
        found = (_REPLICA.fullmatch(name) for name in disk.listdir(self.partitions))
        rows = ((m, f"{self.partitions}/{m[0]}") for m in found if m)
        return [
            ReplicaDirectory(path, int(m[1]), TopicPartition(_topic(disk, path) if m[3] == CUT else m[2], int(m[4])))
            for m, path in rows
        ]


def name_file(directory: str) -> str:
    """The file with the whole name of a partition whose directory's name was cut."""
    return f"{directory}/name"


def is_cut(directory: str) -> bool:
    """Whether the directory's name is a truncated form of the partition's name."""
    return CUT in directory.rpartition("/")[2]


def _topic(disk: Disk, path: str) -> str:
    """The topic of a directory whose name was cut.
    Empty where a crash has left half of a creation, or of a deletion."""
    file = name_file(path)
    return disk.read_file(file).decode().rpartition("-")[0] if disk.exists(file) else ""


def start_file(directory: str) -> str:
    """The start file in `directory`. A directory is a log only if it has one."""
    return f"{directory}/start"


class LogLayout:
    """The paths in one log's directory."""

    def __init__(self, directory: str) -> None:
        """`directory` is the log's. :raises UnsafePath: it leads upwards, or its last part is not a plain name."""
        above, _, name = directory.rpartition("/")
        if "\0" in above or "/../" in directory.lstrip("./"):  # a data directory may begin with ../
            raise UnsafePath(f"{directory!r} leads outside the data directory")
        partition_directory(above, name)
        self.directory = directory
        self.parent = above or ("/" if directory.startswith("/") else ".")
        self.start = start_file(directory)
        self.checkpoint = f"{directory}/checkpoint"
        self.quarantine = f"{directory}/quarantine"
        self.cleaning = f"{directory}/cleaning"
        self.fence = f"{directory}/fence"
        self.remains = f"{directory}/damaged"
        self.snapshots = (f"{directory}/snapshot-0", f"{directory}/snapshot-1")

    @property
    def group(self) -> GroupID:
        """The group with which the directory's name begins; -1 if it has another name."""
        number = self.directory.rpartition("/")[2].partition("-")[0]
        return int(number) if number.isdecimal() else -1

    def segment(self, generation: int, base: Position) -> str:
        return f"{self.directory}/{generation:08d}-{base.term:010d}-{base.offset:020d}.log"

    def index(self, generation: int, base: Position) -> str:
        return self.segment(generation, base)[: -len(".log")] + ".index"

    def cleaned(self, generation: int, base: Position) -> str:
        """The file into which compaction rewrites a segment."""
        return self.segment(generation, base)[: -len(".log")] + ".cleaned"

    def segment_list(self, checksum: int) -> str:
        return f"{self.directory}/{checksum:08x}.segments"

    def leftovers(self, disk: Disk, *suffixes: str) -> list[str]:
        """The files in this directory whose names end with one of `suffixes`."""
        return [f"{self.directory}/{name}" for name in disk.listdir(self.directory) if name.endswith(suffixes)]

    @staticmethod
    def segments(names: Iterable[str]) -> list[tuple[int, Position]]:
        """(generation, base) of every segment file among `names`, in order. Other names are ignored."""
        found = (_SEGMENT.fullmatch(name) for name in names)
        return sorted((int(m[1]), Position(int(m[2]), int(m[3]))) for m in found if m)


@dataclass(frozen=True, slots=True)
class SegmentFiles:
    """The paths of one generation of a log's segments.

    The files of one generation. A reset begins the next one, and these do not count any more.
    """

    disk: Disk
    layout: LogLayout
    generation: int

    def segment(self, base: Position) -> str:
        """Path of the segment that begins at `base`."""
        return self.layout.segment(self.generation, base)

    def index(self, base: Position) -> str:
        """Path of that segment's index."""
        return self.layout.index(self.generation, base)

    def cleaned(self, base: Position) -> str:
        """Path of the file into which compaction rewrites that segment."""
        return self.layout.cleaned(self.generation, base)

    def open(self, base: Position, *, create: bool = False) -> File:
        """Open a segment and keep it open (`Disk.open`)."""
        return self.disk.open(self.segment(base), create=create, kept=True)

    def remove(self, base: Position) -> None:
        """Delete a segment, and then its index. An index without a segment does no harm."""
        path, index = self.segment(base), self.index(base)
        if self.disk.exists(path):
            self.disk.unlink(path)
        if self.disk.exists(index):
            self.disk.unlink(index)
