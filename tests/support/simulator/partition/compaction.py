"""Compacted worlds: records with keys, passes on every replica all the time, nodes that die between two of their steps.

What must hold: the last record of every key is on every replica at its offset, deleted keys are gone everywhere and
stay gone, no offset means two records, and all replicas end with the same keys and values.
"""

from typing import TYPE_CHECKING

from nebula.broker.upkeep.cleaner import Cleaner
from nebula.broker.upkeep.compaction import CompactionPass, estimate_gain
from nebula.cluster.cleaning import CompactionConfig, is_due
from nebula.model import Offset
from nebula.records.batch import walk
from nebula.records.record import Record, build_batch, read_records
from tests.support.simulator.invariants import batches_from
from tests.support.simulator.partition.cleaning import Cleaning, SteppedJobs
from tests.support.simulator.partition.node import SimulatedNode
from tests.support.simulator.partition.world import World

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica

Table = dict[bytes, tuple[Offset, bytes]]


class Compacting(Cleaning):
    """Passes instead of, or beside, deletions."""

    def __init__(self, world: CompactedWorld) -> None:
        super().__init__(world)
        self._policy = CompactionConfig(True, self.rng.choice([0.0, 0.3]), 0, self.rng.choice([0, 50, 1000]))
        self._deletes = self.rng.random() < 0.3
        self._look_s = self.rng.choice([0.03, 0.2])
        self._deadly = self.rng.choice([0.0, 0.005, 0.03])
        self.passes = 0

    def begin(self) -> None:
        if self._deletes:
            super().begin()

    def started(self, node: SimulatedNode, replica: Replica) -> None:
        super().started(node, replica)
        cleaner, jobs = node.cleaner, node.cleaner.jobs
        assert isinstance(jobs, SteppedJobs)
        jobs.deadly = self._deadly
        self._look(node, node.boot, replica, cleaner)

    def _look(self, node: SimulatedNode, boot: int, replica: Replica, cleaner: Cleaner) -> None:
        world = self._world
        if not node.up or node.boot != boot:
            return
        now_ms = int(world.clock.now * 1000)
        if not cleaner.is_busy(replica):
            node.host.drain.call_replica(replica, self._compact, replica, cleaner, now_ms)
        world.clock.later(self.rng.expovariate(1 / self._look_s), lambda: self._look(node, boot, replica, cleaner))

    def _compact(self, replica: Replica, cleaner: Cleaner, now_ms: int) -> None:
        found = estimate_gain(replica, now_ms, self._policy)
        if is_due(found, self._policy):
            self.passes += 1
            CompactionPass(cleaner, replica, found.segments, now_ms, self._policy)


class CompactedWorld(World):
    """Records with keys; some delete theirs."""

    def __init__(self, seed: int, *, seconds: float = 8.0, turmoil: bool = False, rot: bool = False) -> None:
        super().__init__(seed, seconds=seconds, turmoil=turmoil, rot=rot)
        self.cleaning = self.compacting = Compacting(self)
        self.segment_bytes = self.rng.choice([600, 2048])
        self._keys = self.rng.choice([0, 0, 3, 40])
        """How many; 0: every record has a new one, and deletions are of what was written a moment ago."""
        self._deletions: set[bytes] = set()
        """Keys that a deletion was tried for which nobody knows the end of."""

    def _batch(self, serial: int) -> bytearray:
        rows: list[tuple[bytes, bytes | None]] = []
        for number in range(self.rng.choice([1, 1, 3])):
            gone = self.rng.random() < (0.2 if self._keys else 0.4)
            if self._keys:
                key = b"k%d" % self.rng.randrange(self._keys)
            else:
                key = b"k%d.%d" % (max(0, serial - self.rng.randrange(60)) if gone else serial, number)
            if gone:
                self._deletions.add(key)
            rows.append((key, None if gone else b"%d.%d:" % (serial, number) + b"x" * self.rng.choice([0, 10, 100])))
        return build_batch([(key, value, (), 0) for key, value in rows])

    def _check_contents(self, start: Offset) -> None:
        found = {name: self._records(node) for name, node in self.nodes.items()}
        merged: dict[Offset, Record] = {}
        for name, records in found.items():
            for record in records:
                if merged.setdefault(record.offset, record) != record:
                    self._fail(f"{name} has another record at {record.offset} than the others")
        tables = {name: self._table(records, start) for name, records in found.items()}
        first = next(iter(tables.values()))
        for name, table in tables.items():
            if table != first:
                keys = sorted(key for key in {*table, *first} if table.get(key) != first.get(key))
                self._fail(f"{name} differs from the others in {keys[:3]}")
        self._check_acknowledged(first, start)

    def _check_acknowledged(self, table: Table, start: Offset) -> None:
        last: dict[bytes, Record] = {}
        for offset, batch in self.acked.values():
            for record in read_records(batch):
                assert record.key is not None and record.offset >= offset
                if record.key not in last or record.offset > last[record.key].offset:
                    last[record.key] = record
        for key, record in last.items():
            there = table.get(key)
            if there is None:
                if key not in self._deletions and record.offset >= start:
                    self._fail(f"{key!r} is gone, {record.offset} was acknowledged")
            elif there[0] < record.offset:
                self._fail(f"{key!r} is as of {there[0]}, {record.offset} was acknowledged")
            elif there[0] == record.offset and there[1] != record.value:
                self._fail(f"{key!r} has another value at {record.offset} than was acknowledged")

    def _records(self, node: SimulatedNode) -> list[Record]:
        data = batches_from(node.replica.log, -1)
        end = 0
        found: list[Record] = []
        for at, header in walk(data):
            if end and header.base_offset != end:
                self._fail(f"{node.voter.node}: a hole before {header.base_offset}")
            end = header.end_offset
            if not header.is_control:
                found += read_records(data, at)
        return found

    def _table(self, records: list[Record], start: Offset) -> Table:
        values: Table = {}
        for record in records:
            assert record.key is not None
            if record.value is None:
                values.pop(record.key, None)
            elif record.offset >= start:
                values[record.key] = record.offset, record.value
        return values
