"""Clients that write, read and ask in a simulated cluster, and the judge of what they saw (`nebula.testing.history`).

They use a replica as the calls Produce, Fetch and ListOffsets do, and turn to every replica that believes to lead. So
they notice what a comparison of logs cannot: a deposed leader's old answers, records that are read before they are
committed, refused ones that are stored.
"""

import random
from typing import TYPE_CHECKING, Any

from nebula.model import NebulaError, NotLeading, Offset
from nebula.records.batch import crc_ok, read_header, walk
from nebula.records.record import build_batch, read_records
from nebula.storage import CorruptLog
from nebula.testing.history.recorder import History, RecordedObserver, RecordedReader, RecordedTopic
from tests.support.simulator.partition.sleeping import Sleeping
from tests.support.simulator.partition.world import World

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica

READ_BYTES = 2000
"""Bytes of one fetch: a few batches, so that readers are often in the middle."""


class Consumer:
    """One reader. It goes on where it is, whichever replica it asks."""

    def __init__(self, world: ObservedWorld, name: str) -> None:
        self._world = world
        self._name = name
        self._begin(0)

    def _begin(self, offset: Offset) -> None:
        self._place = offset
        self._reader: RecordedReader = self._world.topic.reader(self._name, 0, offset)

    def fetch(self) -> None:
        """Read on from a replica that serves, as the call Fetch does."""
        replica = self._world.some_leader()
        if replica is None or not replica.serving:
            return
        if self._place < replica.log_start:
            self._begin(replica.log_start)
        if self._place > replica.end.offset:
            return  # a deposed leader; Fetch answers OFFSET_OUT_OF_RANGE
        for offset, name, number in read(replica, self._place):
            self._reader.got(offset, name, number)
            self._place = offset + 1

    def finish(self) -> None:
        """All faults are over: read the rest."""
        before = -1
        while before < self._place:
            before = self._place
            self.fetch()
        self._reader.finished()


class ObservedWorld(World):
    """A cluster of one partition whose clients tell the judge what they do and see."""

    def __init__(self, seed: int, **more: Any) -> None:
        super().__init__(seed, **more)
        self._dice = random.Random(seed * 7877 + 5)
        self.history = History(lambda: self.clock.now)
        self.topic: RecordedTopic = self.history.topic("t", retained=self.cleaning is not None)
        self._writer = self.history.writer("w", ordered=False)
        """It is several clients: each record is sent once, to any leader."""
        self._consumers = [Consumer(self, f"r{number}") for number in range(3)]
        self._observers: dict[str, RecordedObserver] = {}
        self._asked = 0
        self.answered = self.read = 0
        Sleeping(self, self._dice.choice([0.0, 1.0, 2.0]), self._dice)

    def some_leader(self) -> Replica | None:
        """A replica that believes to lead, perhaps a deposed one."""
        replicas = [node.replica for node in self.nodes.values() if node.up]
        leaders = [replica for replica in replicas if replica is not None and replica.leads]
        return self._dice.choice(leaders) if leaders else None

    # ── what clients do ─────────────────────────────────────────────────────────────────────────────────────────────

    def _publish(self) -> None:
        """In place of the world's own clients: one of them does something."""
        if self.clock.now < self.seconds:
            self.clock.later(self._dice.expovariate(150.0), self._publish)
            self._dice.choice((self._write, self._read, self._ask, self._look))()

    def _write(self) -> None:
        replica = self.some_leader()
        if replica is None:
            return
        numbers = [self._writer.send(self.topic) for _ in range(self._dice.choice((1, 1, 3)))]
        batch = build_batch(
            [(None, b"w %d " % number + b"x" * self._dice.choice((0, 200)), (), 0) for number in numbers]
        )

        def stored(base: Offset) -> None:
            self.check_durable(f"of {numbers}", base, bytes(batch))
            for offset, number in enumerate(numbers, base):
                self._writer.stored(number, 0, offset)

        try:
            replica.append(batch, read_header(batch)).addCallbacks(stored, lambda failure: failure.trap(NebulaError))
        except NebulaError:  # before anything was appended
            for number in numbers:
                self._writer.refused(number)

    def _read(self) -> None:
        self._dice.choice(self._consumers).fetch()

    def _ask(self) -> None:
        """Ask where the log begins and ends, as ListOffsets does."""
        replica = self.some_leader()
        if replica is None:
            return
        self._asked += 1
        observer = self.topic.observer(f"question {self._asked}", 0)
        observer.ask()

        def confirmed(_none: object) -> None:
            observer.ends(replica.high_watermark)
            self.answered += 1

        try:
            replica.confirmed().addCallbacks(confirmed, lambda failure: failure.trap(NebulaError))
        except NotLeading:
            pass

    def _look(self) -> None:
        """Note what each replica takes for committed. One that starts again is another one."""
        for name, node in self.nodes.items():
            if node.up and node.replica is not None:
                who = f"{name}, start {node.boot}"
                observer = self._observers.get(who) or self._observers.setdefault(who, self.topic.observer(who, 0))
                observer.high_watermark(node.replica.high_watermark)

    # ── the end ─────────────────────────────────────────────────────────────────────────────────────────────────────

    def _check_end(self) -> None:
        super()._check_end()
        for consumer in self._consumers:
            consumer.finish()
        replica = next(
            node.replica for node in self.nodes.values() if node.replica is not None and node.replica.serving
        )
        start, place, records = replica.log_start, replica.log_start, []
        while place < replica.high_watermark:
            found = read(replica, place)
            records += [self.history.record(offset, (name, number)) for offset, name, number in found]
            place = found[-1][0] + 1
        self.topic.read_back(0, start, replica.high_watermark, records)
        self.read = len(records)
        for violation in self.history.judge():
            self._fail(f"{violation.rule}: {violation.what}")


def read(replica: Replica, place: Offset) -> list[tuple[Offset, str, int]]:
    """(offset, writer, number) of the records from `place` on that a client would get."""
    found: list[tuple[Offset, str, int]] = []
    try:
        chunks = replica.read(place, READ_BYTES)
    except CorruptLog as error:
        replica.read_failed(error)
        return []
    for chunk in chunks:
        for at, header in walk(chunk):
            if not crc_ok(chunk, at):
                return found  # the next read begins with it
            for record in [] if header.is_control else read_records(chunk, at):
                if record.offset >= place:
                    name, number, _ = bytes(record.value or b"").split(b" ", 2)
                    found.append((record.offset, name.decode(), int(number)))
    return found
