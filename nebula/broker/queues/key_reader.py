"""Reads the keys of fair queues ahead of their deliveries, in time slices and within a share of `max_memory`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import islice
from math import inf
from typing import Protocol

from nebula.broker.process.clock import Clock
from nebula.broker.process.turns import SlicedQueue
from nebula.broker.queues.reader import deliverable_end, walk_batches
from nebula.broker.replicas.replica import Replica
from nebula.cluster.shares import ShareSettings
from nebula.cluster.shares.positions import Tenant
from nebula.cluster.shares.tenants import FairPartition, TenantRun
from nebula.model import Buffer, InvalidBatch, Offset
from nebula.records.batch import Header
from nebula.records.record import record_keys
from nebula.storage import CorruptLog, NotLocal

READ_BYTES = 256 << 10
"""The bytes that are read of one partition before the next has its turn."""
STEP_RECORDS = 200
"""The records between two checks of the time and the memory, which take less than a millisecond."""
NO_KEY: Tenant = 0
"""The tenant of the records that have no key, or cannot be decoded."""


class KeySource(Protocol):
    """The members of `LedSharePartition` that its keys are read with."""

    replica: Replica

    @property
    def alive(self) -> bool: ...
    @property
    def settings(self) -> ShareSettings: ...


@dataclass(eq=False, slots=True)
class KeyedPartition:
    """A partition of a fair queue, and the state of reading its keys."""

    source: KeySource
    lines: FairPartition
    on_read: Callable[[], None]
    """Called when further keys are known, or reading has failed."""
    error: CorruptLog | NotLocal | OSError | None = None
    """The error of the latest read."""
    bound: str = ""
    """The bound at which reading ahead has stopped; empty if there is none."""
    bound_since: float = inf
    """The time since which each tick has found a bound."""
    limited_since: dict[Offset, float] = field(default_factory=dict)
    """For the next job of each key that is at its limit, the time since which each tick has found it so."""

    @property
    def has_unread(self) -> bool:
        return self.lines.next_unread() < self.source.replica.peek_high_watermark()


class KeyReader:
    """Reads for all fair queues of a node. They take turns, so only one batch is decompressed at a time."""

    def __init__(self, clock: Clock, memory: int) -> None:
        """:param memory: the bytes for all lines. Half is divided equally, and half goes to whoever needs it first."""
        self._slices, self._memory = SlicedQueue(clock), memory
        self.partitions: set[KeyedPartition] = set()
        self._requested: dict[KeyedPartition, None] = {}
        self._steps: Iterator[None] | None = None
        """The rest of the read that is in progress."""

    def request(self, partition: KeyedPartition) -> None:
        """Read a partition's further keys soon, if it has any."""
        if partition.lines.unknown or partition.lines.wanting or partition.has_unread:
            self._requested[partition] = None
            self._continue_soon()

    def _continue_soon(self) -> None:
        if not self._slices:
            self._slices.add(self._continue)

    def _continue(self) -> None:
        while self._steps is not None or self._requested:
            if self._steps is None:
                partition = next(iter(self._requested))
                del self._requested[partition]
                self._steps = self._read(partition)
            for _step in self._steps:
                if self._slices.must_wait():
                    return self._continue_soon()
            self._steps = None

    def _is_served(self, partition: KeyedPartition) -> bool:
        return partition in self.partitions and partition.source.alive and partition.source.replica.serving

    def _describe_bound(self, lines: FairPartition) -> str:
        """Describe the bound that allows a partition no further lines; empty if there is none."""
        if (
            not lines.lines
            or 2 * lines.nbytes * len(self.partitions) < self._memory
            or 2 * sum(each.lines.nbytes for each in self.partitions) < self._memory
        ):
            return lines.describe_bound()
        return f"the {len(lines.lines):,} waiting keys before them fill their share of max_memory"

    def _read(self, partition: KeyedPartition) -> Iterator[None]:
        """Read the next batches of a partition, and yield after each step.

        The keys of running jobs are read first, and then the jobs that lines have dropped and need now.
        """
        if not self._is_served(partition):
            return
        lines, replica = partition.lines, partition.source.replica
        lines.machine.trim(replica.log_start)
        lines.unknown = {offset for offset in lines.unknown if offset >= lines.machine.start}
        partition.bound = self._describe_bound(lines) if partition.has_unread else ""
        take: Callable[[Sequence[TenantRun]], None]
        if lines.unknown:
            first, take, needs_more = min(lines.unknown), lines.identify, lambda: bool(lines.unknown)
        elif lines.wanting:
            first, take, needs_more = lines.next_dropped(), lines.refill, lambda: bool(lines.wanting)
        elif partition.bound:
            return
        else:
            first, take, needs_more = lines.next_unread(), lines.add, lambda: not self._describe_bound(lines)
        try:
            runs = _read_runs(partition.source, first)
        except (CorruptLog, NotLocal, OSError) as error:
            replica.read_failed(error)
            partition.error = error
            return partition.on_read()
        partition.error = None
        while step := list(islice(runs, STEP_RECORDS)):
            take(list(_joined(step)))
            partition.on_read()
            self.request(partition)
            yield
            if not (self._is_served(partition) and needs_more()):
                return


def _read_runs(source: KeySource, first: Offset) -> Iterator[TenantRun]:
    """Read batches from `first` on. If they must be loaded, there are none, and the replica's watchers are woken later.

    :raises CorruptLog, NotLocal, OSError: the log cannot be read.
    """
    replica, settings = source.replica, source.settings
    below = deliverable_end(replica, settings)
    if first >= below or replica.cold_reads.must_wait(first, READ_BYTES):
        return iter(())
    found = replica.batches_at(first, READ_BYTES, below)
    aborted = found.aborted.between(first, found.end) if settings.committed_only else []
    return _cover(walk_batches(found.chunks, aborted), first)


def _cover(batches: Iterable[tuple[Buffer, Header, bool]], at: Offset) -> Iterator[TenantRun]:
    """A run for each job from `at` on, and for the offsets between the jobs."""
    for batch, header, has_jobs in batches:
        last_key, tenant, rest = None, NO_KEY, NO_KEY if has_jobs else None
        with suppress(InvalidBatch):  # the member reports what is wrong with the rest
            for offset, key in record_keys(batch, header) if has_jobs else ():
                if offset < at:
                    continue
                if offset > at:
                    yield TenantRun(None, at, offset)
                if key != last_key:
                    last_key, tenant = key, tenant_of(key)
                at = offset + 1
                yield TenantRun(tenant, offset, at)
            rest = None
        if at < header.end_offset:
            yield TenantRun(rest, at, header.end_offset)
            at = header.end_offset


def tenant_of(key: bytes | None) -> Tenant:
    """A key's digest. It has a fixed size, and keeps record data out of the calls between nodes."""
    return NO_KEY if key is None else int.from_bytes(blake2b(key, digest_size=8).digest(), signed=True)


def _joined(runs: list[TenantRun]) -> Iterator[TenantRun]:
    """Join neighbors of the same tenant."""
    tenant, first, _end = runs[0]
    for each in runs:
        if each.tenant != tenant:
            yield TenantRun(tenant, first, each.first)
            tenant, first, _end = each
    yield TenantRun(tenant, first, runs[-1].end)
