"""Records what clients do and see, in the order of the calls, and makes the judge's evidence of it.

Call each method at the time that its docstring names. The recorder draws conclusions only from operations that ended
before another began. So a late call can hide a violation, but cannot cause a false one. Threads may share the recorder.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from nebula.testing.history.evidence import (
    GroupReads,
    KnownRecord,
    Observation,
    PartitionHistory,
    ReaderRun,
    View,
    Writer,
)
from nebula.testing.history.judge import Violation, judge


class History:
    """The operations and observations of all clients in one run."""

    def __init__(self, now: Callable[[], float] | None = None) -> None:
        """:param now: the run's clock, in seconds. Its times are only shown to people."""
        self.now = now
        self.writers: dict[str, Writer] = {}
        self._topics: list[RecordedTopic] = []

    def writer(self, name: str, *, once: bool = True, ordered: bool = True) -> RecordedSender:
        """A new producer. One that is opened again is another one, with another name.
        The flags are those of `Writer`."""
        writer = self.writers[name] = Writer(name, once, ordered=ordered)
        return RecordedSender(self, writer)

    def topic(self, name: str, *, retained: bool = False, compacted: bool = False) -> RecordedTopic:
        """A new topic. Call it when the cluster says that it is created.
        A topic that is created again is another one."""
        topic = RecordedTopic(self, name, retained, compacted)
        self._topics.append(topic)
        return topic

    def partitions(self) -> Iterable[PartitionHistory]:
        """The evidence about all partitions."""
        for topic in self._topics:
            for number in sorted(topic.partitions):
                yield topic.evidence(number)

    def judge(self) -> list[Violation]:
        """Return the violations. Call it when the run is over and the topics that exist were read back."""
        return judge(self.partitions(), self.writers)

    def record(
        self, offset: int, name: tuple[str, int], key: bytes | None = None, tombstone: bool = False
    ) -> KnownRecord:
        """A record that a client has just received. `name` is its writer's name and its number."""
        return KnownRecord(offset, *name, key, tombstone, self.now and self.now())

    def observe(self, value: int) -> Observation:
        """An offset that a client has just observed."""
        return Observation(value, self.now and self.now())


@dataclass(slots=True)
class _Sent:
    topic: RecordedTopic
    key: bytes | None
    tombstone: bool


class RecordedSender:
    """Records the sends of one producer, and their outcomes."""

    def __init__(self, history: History, writer: Writer) -> None:
        self._history = history
        self._writer = writer
        self._sent: list[_Sent] = []

    def send(self, topic: RecordedTopic, key: bytes | None = None, *, tombstone: bool = False) -> int:
        """Register a record before it is sent. Returns its number; the record must carry that and the writer's name."""
        number = len(self._sent)
        self._sent.append(_Sent(topic, key, tombstone))
        self._writer.sent.append(topic.name)
        if tombstone and key is not None:
            topic.doubtful[self._writer.name, number] = key
        return number

    def stored(self, number: int, partition: int, offset: int) -> None:
        sent = self._sent[number]
        sent.topic.doubtful.pop((self._writer.name, number), None)
        if not sent.topic.ended:
            part = sent.topic.part(partition)
            part.acknowledged.append(
                self._history.record(offset, (self._writer.name, number), sent.key, sent.tombstone)
            )
            part.end = max(part.end, offset + 1)

    def refused(self, number: int) -> None:
        """Record that a record is certainly not stored.

        Do not call this if its outcome is unknown, as after a timeout.
        """
        self._sent[number].topic.doubtful.pop((self._writer.name, number), None)
        self._writer.refused.add(number)


@dataclass(slots=True)
class _RecordedPartition:
    """The recorded history of one partition."""

    acknowledged: list[KnownRecord] = field(default_factory=list)
    stored: list[KnownRecord] | None = None
    start: int = 0
    """The log begins here or later: a deletion up to here was answered."""
    end: int = 0
    """The log ends here or later: everything before was acknowledged."""
    trimmed: int = 0
    reads: list[ReaderRun] = field(default_factory=list)
    groups: list[GroupReads] = field(default_factory=list)
    views: list[View] = field(default_factory=list)


class RecordedTopic:
    """A topic from its creation to its deletion."""

    def __init__(self, history: History, name: str, retained: bool, compacted: bool) -> None:
        self.name = name
        self.retained, self.compacted = retained, compacted
        """Whether retention or compaction may have removed records. Set each before the cluster is asked to, and leave
        it set."""
        self.ended = False
        self.history = history
        self.partitions: dict[int, _RecordedPartition] = {}
        self.doubtful: dict[tuple[str, int], bytes] = {}

    def part(self, partition: int) -> _RecordedPartition:
        return self.partitions.setdefault(partition, _RecordedPartition())

    def end(self) -> None:
        """Mark the topic as ended, before the cluster is asked to delete it. What clients see from now on does not
        count."""
        self.ended = True

    def trim(self, partition: int, offset: int) -> None:
        """Record that the records before `offset` are about to be deleted."""
        part = self.part(partition)
        part.trimmed = max(part.trimmed, offset)

    def trimmed(self, partition: int, start: int) -> None:
        """Record that a deletion has succeeded, and the log begins at `start`."""
        part = self.part(partition)
        part.start = max(part.start, start)

    def read_back(self, partition: int, start: int, end: int, records: Iterable[KnownRecord]) -> None:
        """Record the whole log, as it was read after the run."""
        part = self.part(partition)
        part.views.append(View("log start", "the last reader", [Observation(part.start), Observation(start)]))
        part.views.append(View("end offset", "the last reader", [Observation(part.end), Observation(end)]))
        part.start, part.stored = start, list(records)

    def reader(self, name: str, partition: int, first: int | None = None) -> RecordedReader:
        """Record that a client starts reading a partition, at offset `first` if that is known."""
        part = self.part(partition)
        return RecordedReader(self, part, ReaderRun([], name, first, after=part.start))

    def observer(self, name: str, partition: int) -> RecordedObserver:
        """Record a client that queries offsets. A restarted node counts as another observer."""
        return RecordedObserver(self, self.part(partition), name)

    def group(self, name: str) -> RecordedGroup:
        """A new consumer group that reads the topic from its beginning."""
        return RecordedGroup(self, name)

    def evidence(self, partition: int) -> PartitionHistory:
        part = self.partitions[partition]
        return PartitionHistory(
            self.name,
            partition,
            stored=part.stored,
            acknowledged=part.acknowledged,
            start=0 if part.stored is None else part.start,
            trimmed=part.trimmed,
            retained=self.retained,
            compacted=self.compacted,
            reads=part.reads,
            groups=part.groups,
            views=part.views,
            doubtful=frozenset(self.doubtful.values()),
        )


class RecordedReader:
    """A reader of one partition, from one position on.
    After a seek, or when it gets the partition again, make another one."""

    def __init__(
        self, topic: RecordedTopic, part: _RecordedPartition, run: ReaderRun, group: _Progress | None = None
    ) -> None:
        self._topic, self._run, self._group = topic, run, group
        self._records: list[KnownRecord] = []
        run.records = self._records
        part.reads.append(run)

    def got(self, offset: int, writer: str, number: int, key: bytes | None = None, *, tombstone: bool = False) -> None:
        if not self._topic.ended:
            self._records.append(self._topic.history.record(offset, (writer, number), key, tombstone))
            if self._group is not None:
                self._group.got.add(offset)

    def finished(self) -> None:
        """Record that the reader has read everything: all writers are done, and it receives nothing more."""
        self._run.finished = True


class RecordedObserver:
    """A client that queries a partition's start and end offsets, one request at a time."""

    def __init__(self, topic: RecordedTopic, part: _RecordedPartition, name: str) -> None:
        self._topic, self._part, self._name = topic, part, name
        self._views: dict[str, list[Observation]] = {}

    def ask(self) -> None:
        """Call this before a request whose response must reflect all earlier responses, such as ListOffsets."""
        self.ends(self._part.end)
        self.starts(self._part.start)

    def ends(self, offset: int) -> None:
        """Record an observed end offset."""
        self._note("end offset", offset)

    def starts(self, offset: int) -> None:
        """Record an observed start offset."""
        self._note("log start", offset)

    def high_watermark(self, offset: int) -> None:
        """Record an observed high watermark, or the observer's own."""
        self._note("high watermark", offset)

    def _note(self, what: str, offset: int) -> None:
        if not self._topic.ended:
            if what not in self._views:
                self._part.views.append(View(what, self._name, self._views.setdefault(what, [])))
            self._views[what].append(self._topic.history.observe(offset))


@dataclass(slots=True)
class _Progress:
    """A group's reads and commits in one partition since its offsets were last set."""

    reads: GroupReads
    got: set[int]
    views: dict[str, list[Observation]] = field(default_factory=dict)


class RecordedGroup:
    """A consumer group of one topic."""

    def __init__(self, topic: RecordedTopic, name: str) -> None:
        self.name = name
        self._topic = topic
        self._progress: dict[int, _Progress] = {}

    def reader(self, member: str, partition: int, *, late: bool = False) -> RecordedReader:
        """A member got a partition. Call it before the member asks where to continue, or say that it is `late`."""
        progress, part = self._of(partition), self._topic.part(partition)
        after = 0 if late else max(part.start, progress.reads.committed)
        return RecordedReader(self._topic, part, ReaderRun([], f"{member} of {self.name}", after=after), progress)

    def ask(self, member: str, partition: int) -> None:
        """Record that a client is about to request the committed offset."""
        self._note(member, partition, self._of(partition).reads.committed)

    def fetched(self, member: str, partition: int, offset: int) -> None:
        """Record a fetched committed offset; -1 if there is none."""
        self._note(member, partition, offset)

    def commits(self, partition: int, offset: int) -> None:
        """Record that a member is about to commit. The commit may take effect even without a response."""
        reads = self._of(partition).reads
        reads.asked = max(reads.asked, offset)

    def committed(self, member: str, partition: int, offset: int) -> None:
        """Record that a member's commit has succeeded."""
        self._note(member, partition, offset)

    def reset(self, partition: int, offset: int) -> None:
        """The group's offset was set by hand, forward or back.
        Call it when that is answered, and before a member reads again."""
        if partition in self._progress:
            self._progress[partition].reads.over = True
        self._progress[partition] = self._begin(partition, offset)

    def _of(self, partition: int) -> _Progress:
        return self._progress.get(partition) or self._progress.setdefault(partition, self._begin(partition, 0))

    def _begin(self, partition: int, since: int) -> _Progress:
        got: set[int] = set()
        reads = GroupReads(self.name, since or -1, got, since)
        self._topic.part(partition).groups.append(reads)
        return _Progress(reads, got)

    def reads_of(self, partition: int) -> GroupReads:
        """The group's reads of a partition since its last reset."""
        return self._of(partition).reads

    def _note(self, member: str, partition: int, offset: int) -> None:
        if self._topic.ended:
            return
        progress = self._of(partition)
        if member not in progress.views:
            observations = progress.views.setdefault(member, [])
            self._topic.part(partition).views.append(View(f"committed offset of {self.name}", member, observations))
        progress.views[member].append(self._topic.history.observe(offset))
        if offset >= 0:
            progress.reads.late = progress.reads.committed < 0
        progress.reads.committed = max(progress.reads.committed, offset)
