"""Shards: the partitions of an internal topic that this node leads, and the keys that it therefore serves.

A shard is one partition in one term. It is loaded from its log in slices, written to, and finally unloaded. The state
machine of groups, transactions or share states interprets its records. The clock is injected, so the simulator runs the
same code.
"""

from abc import ABC, abstractmethod
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from twisted.logger import Logger

from nebula.broker.control.cluster_listener import ClusterListener
from nebula.broker.control.view import ClusterView
from nebula.broker.process.clock import Clock
from nebula.broker.replicas.appends import ReplicasLost, ReplicasUnreachable
from nebula.broker.replicas.replica import Replica, ReplicaListener
from nebula.broker.replicas.replica_manager import Replicas
from nebula.cluster.producers import InvalidProducerEpoch, ProducerError
from nebula.cluster.transactions import ProducerEpoch
from nebula.model import (
    Buffer,
    DecodeError,
    DiskFull,
    GroupID,
    InvalidBatch,
    NebulaError,
    NotLeading,
    Offset,
    Term,
    TopicPartition,
    Voter,
)
from nebula.raft import Overloaded
from nebula.records.batch import TRANSACTIONAL, Header, crc_ok, read_header, walk
from nebula.records.control import ends_transaction, read_end
from nebula.records.record import build_batch, read_records
from nebula.storage import CorruptLog
from nebula.wire import errors

KeyedRow = tuple[bytes, bytes | None]
"""A record's key and value. The last value of each key is the valid one."""
OnCommit = Callable[[int], None]
"""Called with an error code, or with 0 once the write is committed."""
MAX_BATCH_BYTES = 16 << 20
"""The maximum batch size: enough for the largest group that `GroupSettings` allows,
and far below a peer's frame limit."""


class Shard(ABC):
    """One loaded partition of an internal topic. Its in-memory state includes changes that are not committed yet."""

    def __init__(self, index: int, replica: Replica, wall_ms: Callable[[], int]) -> None:
        self.index = index
        self.replica = replica
        self.term = replica.term
        self.wall_ms = wall_ms
        self._loading: Loading | None = Loading(replica, self.load_record, self.load_open_record)

    @property
    def alive(self) -> bool:
        """Whether this node still leads in the same term, with an intact log."""
        return self.replica.leads and self.replica.term == self.term

    async def still_leads(self) -> bool:
        """Whether a heartbeat round that begins now shows that no later leader has been elected."""
        try:
            await self.replica.confirmed()
        except NotLeading:
            return False
        return self.alive

    @property
    def loaded(self) -> bool:
        return self._loading is None

    def load(self, budget: int) -> int:
        """Load about `budget` more bytes, and return the number loaded.

        :raises CorruptLog, OSError: the log cannot be read. Corruption stops the replica; other errors may be retried.
        """
        if self._loading is None:
            return 0
        try:
            used, done = self._loading.advance(budget)
        except (CorruptLog, OSError) as error:
            self.replica.read_failed(error)
            raise
        if done:
            self._loading = None
        return used

    def write(self, rows: Sequence[KeyedRow], then: OnCommit, producer: ProducerEpoch | None = None) -> None:
        """Append records as one batch, and call `then` when it is committed or has failed.

        :param producer: the producer to whose open transaction the records belong.
        """
        now_ms = self.wall_ms()
        records = [(key, value, (), now_ms) for key, value in rows]
        if producer is None:
            batch = build_batch(records)
        else:
            producer_id, epoch = producer
            sequence = self.replica.producers.state.next_sequence(producer_id, epoch)
            batch = build_batch(
                records, producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence, attributes=TRANSACTIONAL
            )

        def done(_offset: Offset, error: Exception | None) -> None:
            committed = error is None or isinstance(error, ReplicasLost)  # the next coordinator will find it
            then(0 if committed else errors.NOT_COORDINATOR)

        if len(batch) > MAX_BATCH_BYTES:
            then(errors.MESSAGE_TOO_LARGE)
            return
        if not self.alive:  # a later term's state is the next shard's to write
            then(errors.NOT_COORDINATOR)
            return
        try:
            self.replica.append_then(batch, read_header(batch), done)
        except NotLeading:
            then(errors.NOT_COORDINATOR)
        except InvalidProducerEpoch:
            then(errors.INVALID_PRODUCER_EPOCH)
        except ProducerError:
            then(errors.INVALID_TXN_STATE)
        except Overloaded, DiskFull, ReplicasUnreachable:  # nothing was appended; the client tries again
            then(errors.COORDINATOR_NOT_AVAILABLE)

    # ── the state machine ───────────────────────────────────────────────────────────────────────────────────────────

    @abstractmethod
    def load_record(self, key: bytes, value: bytes) -> None:
        """Load the newest value of a key.

        :raises DecodeError: the record does not belong to this state machine, and is skipped.
        """

    @abstractmethod
    def load_open_record(self, producer_id: int, key: bytes, value: bytes | None) -> None:
        """At the end of loading, load a value written by an open transaction;
        None if a later value has already replaced it."""

    @abstractmethod
    def abandon(self) -> None:
        """Handle the loss of leadership: send waiting requests to the next coordinator."""


ROW_COST = 256
"""The fixed cost of loading one key, expressed in bytes read."""


class OpenValue(NamedTuple):
    """A value that an open transaction has written."""

    offset: Offset
    value: bytes | None
    """The value; None if a later one has already replaced it."""


class Loading:
    """Loads the newest value of every key of a log, in slices, so that a large log never stalls the reactor.

    The first phase collects the newest values without decoding them. The second passes them to the state machine.
    A value that was written in a transaction takes effect when that is committed, unless a value or a deletion follows
    it in the log.

    The log does not grow meanwhile: only its leader writes to it, and only after loading.
    """

    log = Logger()

    def __init__(
        self,
        replica: Replica,
        load_record: Callable[[bytes, bytes], None],
        load_open_record: Callable[[int, bytes, bytes | None], None],
    ) -> None:
        """`load_record` is called with each key and its newest value, and `load_open_record` then with the
        producer ID, key and value of each record of an open transaction. Both raise DecodeError for an unknown record.
        """
        self._replica = replica
        self._load_record = load_record
        self._next_offset = replica.log_start
        self._end_offset = replica.high_watermark
        self._newest: OrderedDict[bytes, bytes] = OrderedDict()
        """An OrderedDict, because a plain dict must skip all removed entries to find its first key."""
        self._load_open_record = load_open_record
        self._open: dict[int, dict[bytes, OpenValue]] = {}
        """The values written by open transactions, by producer ID."""

    def advance(self, budget: int) -> tuple[int, bool]:
        """Process about `budget` bytes. Return the amount used, and whether loading is complete.

        :raises CorruptLog, OSError: the log cannot be read; report that to the replica.
        """
        if self._next_offset < self._end_offset:
            return self._read(budget), False
        used = 0
        while self._newest and used < budget:
            key, value = self._newest.popitem(last=False)
            used += ROW_COST + len(value)
            try:
                self._load_record(key, value)
            except DecodeError as bad:  # a client may have written it; keep loading the rest
                self._warn(bad)
        if not self._newest:
            self._load_open_transactions()
        return used, not self._newest

    def _load_open_transactions(self) -> None:
        """Load the values of open transactions, in log order.
        They are few, because a transaction lasts minutes at most."""
        rows = [
            (row.offset, producer_id, key, row.value)
            for producer_id, rows in self._open.items()
            for key, row in rows.items()
        ]
        for _offset, producer_id, key, value in sorted(rows, key=lambda row: row[0]):
            try:
                self._load_open_record(producer_id, key, value)
            except DecodeError as bad:
                self._warn(bad)
        self._open.clear()

    def _read(self, budget: int) -> int:
        replica = self._replica
        chunks = replica.read(self._next_offset, budget)
        try:
            for chunk in chunks:
                self._replay(chunk)
        except InvalidBatch as bad:
            raise CorruptLog(f"{replica.name} at {self._next_offset}: {bad}") from bad
        if not chunks:  # the rest of the log holds no records
            self._next_offset = self._end_offset
        return sum(map(len, chunks))

    def _replay(self, chunk: Buffer) -> None:
        for at, header in walk(chunk):
            if not crc_ok(chunk, at):
                raise InvalidBatch(f"the checksum of the batch at offset {header.base_offset} is wrong")
            if header.end_offset <= self._end_offset:
                if ends_transaction(header):
                    self._end_transaction(header.producer_id, read_end(chunk[at : at + header.size]).committed)
                elif not header.is_control:
                    self._collect_values(chunk, at, header)
            self._next_offset = header.end_offset

    def _end_transaction(self, producer_id: int, committed: bool) -> None:
        for key, row in self._open.pop(producer_id, {}).items():
            if committed and row.value is not None:
                self._newest[key] = row.value
                self._replace(key, row.offset)

    def _replace(self, key: bytes, offset: Offset) -> None:
        """Invalidate the values of `key` that open transactions have written before `offset`."""
        for rows in self._open.values():
            if key in rows and rows[key].offset < offset:
                rows[key] = rows[key]._replace(value=None)

    def _collect_values(self, chunk: Buffer, at: int, header: Header) -> None:
        try:
            records = read_records(chunk, at)
        except InvalidBatch as bad:  # its checksum is valid, so a client produced it like this
            self._warn(bad)
            return
        for record in records:
            key, value = bytes(record.key or b""), record.value
            if header.is_transactional:
                self._open.setdefault(header.producer_id, {})[key] = OpenValue(record.offset, value)
            elif value is None:
                self._newest.pop(key, None)
                for rows in self._open.values():
                    rows.pop(key, None)
            else:
                self._newest[key] = value
                if self._open:
                    self._replace(key, record.offset)

    def _warn(self, bad: Exception) -> None:
        self.log.warn("{name} contains an unexpected record: {bad}", name=self._replica.name, bad=bad)


SLICE_BYTES = 32 << 10
"""Log bytes loaded per reactor turn, which takes a few milliseconds."""
RETRY_S = 1.0
"""Seconds between attempts to load a log after a read error."""


class Shards[S: Shard]:
    """The partitions of one internal topic that this node leads, from their loading to their unloading.

    `follow` is to be called for every partition whose leader may have changed,
    and `tick` every few tens of milliseconds.
    """

    log = Logger()

    def __init__(self, make: Callable[[int, Replica], S], clock: Clock) -> None:
        """`make` creates the shard for a partition number and its replica."""
        self.now = clock.seconds
        self._make = make
        self._clock = clock
        self._shards: dict[int, S] = {}
        self._queue: deque[S] = deque()
        self._slice_used = 0
        self._unreadable_shards: list[S] = []
        self._retry_at = 0.0

    # ── finding ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def get(self, index: int) -> S | None:
        """The shard of a partition, if it is led and loaded here."""
        shard = self._shards.get(index)
        return shard if shard is not None and shard.alive and shard.loaded else None

    def all(self) -> list[S]:
        """The shards that this node leads and has loaded."""
        return [shard for shard in self._shards.values() if shard.alive and shard.loaded]

    @property
    def loading(self) -> bool:
        """Whether any shard that this node leads is still loading."""
        return any(shard.alive and not shard.loaded for shard in self._shards.values())

    # ── leadership ──────────────────────────────────────────────────────────────────────────────────────────────────

    def follow(self, index: int, replica: Replica | None) -> bool:
        """Load the partition's shard if this node now leads it, or unload it if leadership has moved.

        Returns False if this node leads but cannot serve yet; call again then.
        """
        shard = self._shards.get(index)
        if shard is not None and not (shard.alive and shard.replica is replica):
            del self._shards[index]
            shard.abandon()
            shard = None
        if shard is None and replica is not None and replica.serving:
            shard = self._shards[index] = self._make(index, replica)
            self._queue.append(shard)
            if len(self._queue) == 1:
                self._load()
        return shard is not None or replica is None or not replica.leads

    def _load(self) -> None:
        """Load one slice, from as many shards as fit into it. Shards that are queued one by one share it too."""
        while self._queue and self._slice_used < SLICE_BYTES:
            shard = self._queue[0]
            try:
                if shard.alive:
                    self._slice_used += shard.load(SLICE_BYTES - self._slice_used)
            except (CorruptLog, OSError) as error:
                self._retry_later(self._queue.popleft(), error)
                continue
            if shard.loaded or not shard.alive:
                self._queue.popleft()
        if self._queue:
            self._slice_used = 0
            self._clock.callLater(0, self._load)

    def _retry_later(self, shard: S, error: Exception) -> None:
        """Schedule a retry after a read error. A corrupt log has already stopped its replica and is not retried."""
        if shard.alive:
            self.log.warn(
                "{name} cannot be read, so its clients are waiting: {error}", name=shard.replica.name, error=error
            )
            self._unreadable_shards.append(shard)

    def tick(self) -> None:
        """Retry loading the shards that could not be read."""
        now = self.now()
        if now >= self._retry_at and self._unreadable_shards:
            self._retry_at = now + RETRY_S
            was_idle = not self._queue
            self._queue.extend(self._unreadable_shards)
            self._unreadable_shards = []
            if was_idle:
                self._load()


CHECK_INTERVAL_S = 1.0
"""The maximum interval between checks of all partitions.
Checking fifty of them at every tick would dominate an idle node's CPU."""


@lru_cache(maxsize=256)  # each transaction asks several times; a key may have 32 kB
def coordinating_partition(key: str, partitions: int) -> int:
    """The partition of an internal topic that a key belongs to.
    It uses Java's String.hashCode, so that Kafka's tools agree."""
    hash_code = 0
    raw = key.encode("utf-16-be", "surrogatepass")
    for at in range(0, len(raw), 2):
        hash_code = (31 * hash_code + (raw[at] << 8 | raw[at + 1])) & 0xFFFFFFFF
    signed = hash_code - (1 << 32) if hash_code & 0x80000000 else hash_code
    return (0 if signed == -(1 << 31) else abs(signed)) % partitions


class LeadershipChanges(ReplicaListener):
    """Records whether any partition of one topic may have changed leaders since the last check."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self.is_pending = True

    def opened(self, replica: Replica) -> None:
        self.is_pending = self.is_pending or (replica.tp is not None and replica.tp.topic == self._topic)

    def closing(self, replica: Replica) -> None:
        self.opened(replica)

    def leader_changed(self, replica: Replica, before: tuple[Term, Voter | None]) -> None:
        self.opened(replica)


class CoordinatedTopic[S: Shard](ClusterListener):
    """An internal topic whose partitions are coordinators: which of its keys this node serves.

    `tick` must be called every few tens of milliseconds.
    """

    def __init__(
        self,
        name: str,
        refusal: Callable[[int], NebulaError],
        shards: Shards[S],
        cluster: ClusterView,
        replicas: Replicas,
    ) -> None:
        """`refusal` creates the exception for one of Kafka's error codes."""
        self.name = name
        self._refusal = refusal
        self._led = shards
        self._cluster = cluster
        self._replicas = replicas
        self._changes = LeadershipChanges(name)
        self._next_check_at = 0.0
        replicas.listen(self._changes)

    def now(self) -> float:
        """Seconds on a monotonic clock."""
        return self._led.now()

    def locate(self, key: str) -> tuple[int, GroupID] | None:
        """The number and the Raft group of a key's partition; None while the topic does not exist."""
        topic = self._cluster.topic(self.name)
        if topic is None:
            return None
        index = coordinating_partition(key, len(topic.partitions))
        return index, topic.partitions[index].group

    def shard_of(self, key: str) -> S:
        """The loaded shard of a key.

        :raises NebulaError: the `refusal` for a key that is not this node's, or is not loaded yet.
        """
        location = self.locate(key)
        if location is None:
            raise self._refusal(errors.COORDINATOR_NOT_AVAILABLE)
        replica = self._replicas.by_name.get(TopicPartition(self.name, location[0]))
        if replica is None or not replica.leads:
            raise self._refusal(errors.NOT_COORDINATOR)
        shard = self._led.get(location[0])
        if shard is None:
            raise self._refusal(errors.COORDINATOR_LOAD_IN_PROGRESS)
        return shard

    def shards(self) -> list[S]:
        """The loaded shards."""
        return self._led.all()

    @property
    def loading(self) -> bool:
        """Whether this node leads a partition whose records it has not loaded, so that a list would lack them.
        Metadata names a leader from its election on, but it begins to load only when it can serve."""
        topic = self._cluster.topic(self.name)
        for index in range(len(topic.partitions) if topic is not None else 0):
            replica = self._replicas.by_name.get(TopicPartition(self.name, index))
            if replica is not None and replica.leads and replica.end.offset and self._led.get(index) is None:
                return True
        return self._led.loading

    def tick(self) -> None:
        """Load the shards that this node has come to lead, unload those that it no longer leads,
        and run their timers."""
        topic = self._cluster.topic(self.name)
        if topic is None:
            return
        now = self._led.now()
        if self._changes.is_pending or now >= self._next_check_at:
            self._changes.is_pending, self._next_check_at = False, now + CHECK_INTERVAL_S
            for index in range(len(topic.partitions)):
                replica = self._replicas.by_name.get(TopicPartition(self.name, index))
                if not self._led.follow(index, replica):
                    self._changes.is_pending = True
        self._led.tick()
