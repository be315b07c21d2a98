"""The evidence about one partition: what was acknowledged, what readers and observers saw,
and what is stored in the end."""

from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple

Name = tuple[str, int]
"""A record's writer and number."""


class KnownRecord(NamedTuple):
    """One record and its offset.
    A writer numbers its records in the order in which it sends them, across all topics."""

    offset: int
    writer: str
    number: int
    key: bytes | None = None
    tombstone: bool = False
    """Whether the record has no value, so that compaction deletes its key, and later the record itself."""
    at: float | None = None
    """When a client learned of it, in seconds on the run's clock. Only for display; no rule uses it."""
    epoch: int = 0
    """The producer's epoch, if its client may begin a new one and then send unanswered records again.
    No broker recognises those."""

    @property
    def name(self) -> Name:
        return self.writer, self.number

    def __str__(self) -> str:
        return f"{self.writer}:{self.number}"


@dataclass(slots=True)
class Writer:
    """One producer, and the topics that it sent its records to."""

    name: str
    once: bool = True
    """Whether the writer is idempotent, so that no record may be stored twice."""
    sent: list[str] = field(default_factory=list)
    """The topic of each record, by number."""
    refused: set[int] = field(default_factory=set)
    """The numbers of the records that are certainly not stored.

    A record with an unknown outcome, as after a timeout, is not among them.
    """
    ordered: bool = True
    """False for a producer that is not idempotent and has several requests in flight, because its retries may be
    reordered.
    """


@dataclass(slots=True)
class ReaderRun:
    """The records that one reader received from a partition, from one position on, without a break."""

    records: Sequence[KnownRecord]
    reader: str = "a reader"
    first: int | None = None
    """The offset that it began at, if that is known."""
    finished: bool = False
    """Whether the reader had time to read to the final end of the partition."""
    after: int = 0
    """Records before this offset were deleted, or committed by its group, before it began."""


class Observation(NamedTuple):
    """An observed offset, and the time of the observation."""

    value: int
    at: float | None = None


@dataclass(slots=True)
class View:
    """One observer's successive readings of a value that must never decrease."""

    what: str
    """The name of the observed value, for example the end offset."""
    observer: str
    observations: list[Observation]


@dataclass(slots=True)
class GroupReads:
    """The records that one consumer group received from a partition since its offsets were last reset."""

    name: str
    committed: int
    """The offset that it has committed."""
    offsets: Set[int]
    """The offsets of all records that its members got."""
    since: int = 0
    """The offset that it began at."""
    over: bool = False
    """Whether the group's offsets were reset afterwards, so that retention need not keep records for it."""
    late: bool = False
    """The group's offset was seen only once.
    So the first commit may have come after retention, which spares nothing before it."""
    asked: int = -1
    """The highest offset that a member tried to commit. Retention may use it even if the member got no response.
    It is also at least the log's start after the retention checks that began before the first commit, if known."""


@dataclass(slots=True)
class PartitionHistory:
    """The observations of one partition, from its topic's creation to its deletion."""

    topic: str
    partition: int
    stored: Sequence[KnownRecord] | None
    """All records from the log's start to its end, as they were read at the end.

    None if they were not read, as in a deleted topic.
    """
    acknowledged: Sequence[KnownRecord] = ()
    start: int = 0
    """The final log start offset."""
    trimmed: int = 0
    """Records before this offset may be gone, because their deletion was asked for."""
    retained: bool = False
    """Retention may have deleted more, but nothing that a group still has to read."""
    compacted: bool = False
    """Compaction may have removed records that have a newer one with the same key."""
    reads: Sequence[ReaderRun] = ()
    groups: Sequence[GroupReads] = ()
    views: Sequence[View] = ()
    doubtful: Set[bytes] = frozenset()
    """The keys of tombstones with an unknown outcome. They may have been stored, and may have deleted their keys."""

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.partition}"

    def seen(self) -> Iterator[KnownRecord]:
        """All records that readers got."""
        for run in self.reads:
            yield from run.records
