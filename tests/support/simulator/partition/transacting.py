"""Producers with transactions in a simulated partition, and readers that want only what was committed.

The coordinator is the world's own: its decisions are never lost, and it sends the end of a transaction until some
leader has committed it. What is checked: on every replica, leader or not, a reader with `read_committed` gets no record
of an open or aborted transaction, and misses no committed one. A replica's last stable offset never goes back, and
reaches the log's end when all transactions are over.
"""

import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.client.core.records.building import read
from nebula.model import InvalidBatch, NebulaError, Offset, TopicPartition
from nebula.records.batch import TRANSACTIONAL, crc_ok, read_header, walk
from nebula.records.control import TransactionEnd, end_batch
from nebula.records.record import Record, build_batch
from nebula.storage import CorruptLog
from tests.support.simulator.partition.compaction import CompactedWorld
from tests.support.simulator.partition.world import World

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica
    from tests.support.simulator.partition.node import SimulatedNode

PRODUCERS = 4
TAG = b"transaction "
"""The values of records in transactions begin so, and say which one it is."""
PATIENCE_S = 1.5
"""How long a producer or the coordinator waits for an answer before it tries again."""
PAUSE_S = 0.05
"""Between two steps of a producer, on average."""
READ_BYTES = 900
"""Of one fetch: readers are often in the midst of a transaction."""
PLACE = TopicPartition("p", 0)


class TransactionalProducer:
    """One transaction after the other, in one of the two dialects that clients speak."""

    def __init__(self, transacting: Transacting, number: int) -> None:
        self._transacting = transacting
        self._dice = transacting.dice
        self._number = number
        self._newer = self._dice.random() < 0.5
        """Each transaction has an epoch of its own."""
        self._epoch = self._sequence = self._count = self._tries = 0
        self._tag = b""
        self._stored: dict[Offset, bytes] = {}
        """The keys of this transaction's records."""
        self.idle = True

    def begin(self) -> None:
        """Begin a transaction, if there is time for it."""
        self.idle = self._transacting.over
        if not self.idle:
            self._count += 1
            self._tag = TAG + b"%d.%d" % (self._number, self._count)
            self._stored.clear()
            self._write(self._dice.choice((0, 1, 1, 2, 5)))

    def _write(self, left: int) -> None:
        """Store a batch, and then as many more.
        Now and then its producer gives up, and does not know what became of it."""
        if not left:
            return self._decide(self._dice.random() < 0.6, fenced=False)
        own = [b"%s, %d" % (self._tag, self._sequence + number) for number in range(self._dice.choice((1, 1, 3)))]
        keys = [self._dice.choice((b"shared", key)) for key in own]
        batch = build_batch(
            [(key, self._tag, (), 0) for key in keys],
            producer_id=self._number,
            producer_epoch=self._epoch,
            base_sequence=self._sequence,
            attributes=TRANSACTIONAL,
        )

        def send(replica: Replica) -> Deferred[Offset]:
            return replica.append(bytearray(batch), read_header(batch))

        def done(offset: Offset) -> None:
            self._stored.update(enumerate(keys, offset))
            self._sequence += len(keys)
            self._transacting.later(self._dice.expovariate(1 / PAUSE_S), lambda: self._write(left - 1))

        def again() -> None:
            if self._dice.random() < 0.2:
                self._decide(False, fenced=True)
            else:
                self._try(send, done, again)

        return self._try(send, done, again)

    def _decide(self, commit: bool, fenced: bool) -> None:
        """From here on this cannot change. A producer that gave up is fenced: it may have a batch on its way."""
        self._transacting.decided[self._tag] = commit
        if commit:
            self._transacting.committed.update(self._stored)
        epoch = self._epoch + (self._newer or fenced)

        def end(replica: Replica) -> Deferred[Offset]:
            answer: Deferred[Offset] = Deferred()
            batch = end_batch(self._number, epoch, TransactionEnd(commit, 1), 0)
            replica.appends.end_transaction(
                batch, lambda offset, error: answer.errback(error) if error is not None else answer.callback(offset)
            )
            return answer

        def done(_offset: Offset) -> None:
            self._epoch, self._sequence = epoch, 0 if epoch > self._epoch else self._sequence
            self._transacting.later(self._dice.expovariate(1 / PAUSE_S), self.begin)

        def again() -> None:
            self._try(end, done, again)

        again()

    def _try(
        self, ask: Callable[[Replica], Deferred[Offset]], done: Callable[[Offset], None], again: Callable[[], None]
    ) -> None:
        """Ask a replica that believes to lead.
        `done` gets its answer; `again` is called if it refuses, fails, or says nothing."""
        self._tries += 1
        tries, later = self._tries, self._transacting.later

        def go_on(call: Callable[[], None]) -> None:
            if tries == self._tries:
                self._tries += 1
                call()

        def failed(failure: Any) -> None:
            failure.trap(NebulaError)
            later(0.02, lambda: go_on(again))

        later(PATIENCE_S, lambda: go_on(again))
        replica = self._transacting.some_leader()
        if replica is None:
            return later(0.1, lambda: go_on(again))
        try:
            ask(replica).addCallbacks(lambda offset: go_on(lambda: done(offset)), failed)
        except NebulaError:
            later(0.02, lambda: go_on(again))
        return None


class CommittedReader:
    """A reader of one replica, like clients with `isolation.level=read_committed`."""

    def __init__(self, transacting: Transacting, who: str) -> None:
        self._transacting = transacting
        self._who = who
        self._begun = self._place = self._stable = 0
        self._seen: set[Offset] = set()

    def fetch(self, replica: Replica) -> bool:
        """Read on, as the call Fetch does. True if there was something."""
        blame, stable = self._transacting.world.blame, replica.producers.last_stable(replica.high_watermark)
        if stable < self._stable:
            blame(f"{self._who}: the last stable offset goes back from {self._stable} to {stable}")
        self._stable = stable
        if self._place < replica.log_start:
            self.check()
            self._begun = self._place = replica.log_start
        data, end = self._read(replica, stable) if self._place < stable else (b"", self._place)
        if not data:
            return False
        aborted = replica.producers.state.transactions.aborted.between(self._place, end)
        rows = [{"producer_id": each.producer_id, "first_offset": each.first} for each in aborted]
        for record in read(memoryview(data), self._place, PLACE, rows):
            self._seen.add(record.offset)
            value = record.value or b""
            if value.startswith(TAG) and not self._transacting.decided.get(value):
                blame(f"{self._who} reads {value!r} at {record.offset}, and that is not committed")
        self._place = end
        return True

    def _read(self, replica: Replica, stable: Offset) -> tuple[bytes, Offset]:
        """Whole batches up to the first that is damaged, and the offset behind them."""
        try:
            data = b"".join(map(bytes, replica.read(self._place, READ_BYTES, stable)))
        except CorruptLog as error:
            replica.read_failed(error)
            return b"", self._place
        end, size = self._place, 0
        with suppress(InvalidBatch):
            for at, header in walk(data):
                if not crc_ok(data, at):
                    break
                end, size = header.end_offset, at + header.size
        return data[:size], end

    def check(self) -> None:
        """Where it has read it must have got all that is committed."""
        for offset in self._transacting.lasting():
            if self._begun <= offset < self._place and offset not in self._seen:
                self._transacting.world.blame(f"{self._who} misses the committed record at {offset}")


class Transacting:
    """The producers, the coordinator and the readers of one world."""

    def __init__(self, world: World, compacted: bool) -> None:
        self.world = world
        self._compacted = compacted
        self.dice = random.Random(world.seed * 6151 + 3)
        self.later = world.clock.later
        self.decided: dict[bytes, bool] = {}
        """Which transactions are committed, and which are aborted."""
        self.committed: dict[Offset, bytes] = {}
        """The keys of all records in committed transactions."""
        self._producers = [TransactionalProducer(self, number) for number in range(1, PRODUCERS + 1)]
        self._readers: dict[tuple[str, int], CommittedReader] = {}

    def begin(self) -> None:
        """All producers and readers begin."""
        for producer in self._producers:
            producer.begin()
        self._read()

    @property
    def over(self) -> bool:
        """No more transactions begin."""
        return self.world.clock.now >= self.world.seconds

    @property
    def idle(self) -> bool:
        """All transactions are over, and their ends are committed."""
        return all(producer.idle for producer in self._producers)

    def some_leader(self) -> Replica | None:
        """A replica that believes to lead, perhaps a deposed one."""
        replicas = [node.replica for node in self.world.nodes.values() if node.up]
        leaders = [replica for replica in replicas if replica is not None and replica.leads]
        return self.dice.choice(leaders) if leaders else None

    def lasting(self) -> list[Offset]:
        """The committed records that a reader must get, whenever it reads: after compaction the last of each key."""
        return sorted(
            {key: offset for offset, key in sorted(self.committed.items())}.values()
            if self._compacted
            else self.committed
        )

    def _reader(self, node: SimulatedNode) -> CommittedReader:
        key = node.voter.node, node.boot
        return self._readers.get(key) or self._readers.setdefault(
            key, CommittedReader(self, f"{key[0]}, start {key[1]}")
        )

    def _read(self) -> None:
        """Somebody reads from some replica."""
        if not self.over:
            self.later(self.dice.expovariate(100.0), self._read)
            node = self.dice.choice(list(self.world.nodes.values()))
            if node.up and node.replica is not None:
                self._reader(node).fetch(node.replica)

    def check_end(self) -> None:
        """All is over: every replica has no transaction open, and readers get the rest."""
        for node in self.world.nodes.values():
            replica = node.replica
            assert replica is not None
            while self._reader(node).fetch(replica):
                pass
            stable, high = replica.producers.last_stable(replica.high_watermark), replica.high_watermark
            if stable != high:
                left = replica.producers.state.transactions.open
                self.world.blame(
                    f"{replica.name} of {node.voter.node} is stable up to {stable} of {high}; open: {left}"
                )
        for reader in self._readers.values():
            reader.check()


class TransactionWorld(World):
    """Producers with and without transactions write to one partition."""

    compacted = False

    def __init__(self, seed: int, **more: Any) -> None:
        super().__init__(seed, **more)
        # This world writes more than others.
        # Where messages overtake each other, many small appends would be refused again and again.
        self.settings = replace(self.settings, run_bytes=1 << 20)
        self.transacting = Transacting(self, self.compacted)
        self._begun = False

    def _publish(self) -> None:
        if not self._begun:
            self._begun = True
            self.transacting.begin()
        super()._publish()

    def _converged(self) -> bool:
        return self.transacting.idle and super()._converged()

    def _check_contents(self, start: Offset) -> None:
        super()._check_contents(start)
        self.transacting.check_end()
        if self.failure:
            self._fail(self.failure)


class CompactedTransactionWorld(TransactionWorld, CompactedWorld):
    """The same in a compacted topic: aborted records vanish, each replica compacts by itself."""

    compacted = True

    def _records(self, node: SimulatedNode) -> list[Record]:
        """What counts: some replicas have aborted records yet."""
        decided = self.transacting.decided
        return [record for record in super()._records(node) if decided.get(record.value or b"", True)]
