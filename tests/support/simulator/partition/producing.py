"""Idempotent producers in a simulated cluster.
They have up to five batches in flight, and send again until each is stored.

What is checked: every batch is stored once, in its producer's order, at the offset that its answer said. It was on the
disks of a majority when it was answered. When all faults are over, every producer can store its batches. No producer is
ever told that its sequence numbers are out of order, because some clients then give up, and others store twice. Leaders
hand over now and then.

A turn of the reactor takes time here. Everything that reaches a node during a turn is carried out together at its end.
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING

from nebula.broker.kafka.connection import RefusedBatches
from nebula.broker.kafka.refusals import code_of
from nebula.cluster.producers import SequenceGap
from nebula.model import NebulaError, Offset
from nebula.records.batch import read_header, walk
from nebula.records.record import build_batch

if TYPE_CHECKING:
    from nebula.broker.replicas.replica import Replica
    from tests.support.simulator.partition.world import World

PRODUCERS, IN_FLIGHT = 4, 5
CHECKED_FROM = 17
"""From here on a batch has its checksum and what that covers.
The leader does not change this part when it stores the batch."""
PLACE = ("t", 0)
HAND_OVERS = 0.02
"""The probability that leaders hand over when a producer sends a new batch."""
ANSWERS_S = (0.0, 0.02, 1.2)
"""How long a refusal takes until its producer gets it. That may be longer than a transfer that fails."""
PATIENCE = 1.5
"""How many seconds a producer waits for an answer before it sends again."""


class Producer:
    """One producer id. Like real clients it sends all unanswered batches again, in order, to one leader at a time."""

    def __init__(self, producing: Producing, number: int) -> None:
        self._producing = producing
        self._number = number
        self._next = 0
        self._leader: Replica | None = None
        """The leader that it sends to; None until it tries again."""
        self._refused = RefusedBatches()
        """What the leader remembers of this connection's refused batches."""
        self._tries = 0
        self.waiting: dict[int, bytes] = {}
        """The unanswered batches, by sequence number."""
        self.answered: dict[int, Offset] = {}

    def go_on(self) -> None:
        """Send a new batch, if fewer than `IN_FLIGHT` are unanswered."""
        if len(self.waiting) < IN_FLIGHT:
            sequence, self._next = self._next, self._next + 1
            value = b"%d/%d" % (self._number, sequence)
            batch = build_batch(
                [(None, value, (), 0)], producer_id=self._number, producer_epoch=0, base_sequence=sequence
            )
            self.waiting[sequence] = bytes(batch)
            if self._leader is not None:
                self._send([sequence], self._leader)
            elif not self._tries:
                self.try_again()

    def try_again(self) -> None:
        """Send all unanswered batches again, from the first on."""
        self._tries += 1
        leaders = self._producing.leaders()
        if leaders:
            self._leader = self._producing.rng.choice(leaders)
            self._refused = RefusedBatches()
            self._send(sorted(self.waiting), self._leader)
        else:
            self._producing.world.clock.later(0.1, self.try_again)

    def _send(self, sequences: list[int], leader: Replica) -> None:
        tries, clock = self._tries, self._producing.world.clock

        def give_up(_failure: object = None) -> None:
            if tries == self._tries and self._leader is not None:
                self._leader = None
                clock.later(self._producing.rng.choice([0.0, 0.02, 0.3]), self.try_again)

        clock.later(PATIENCE, lambda: give_up() if self.waiting.keys() & sequences else None)
        if leader not in self._producing.leaders():
            return give_up()
        for sequence in sequences:
            if not self._taken(sequence, leader, give_up):  # the next batches leave before the refusal arrives
                clock.later(self._producing.rng.choice(ANSWERS_S), give_up)

    def _taken(self, sequence: int, leader: Replica, give_up: Callable[[object], None]) -> bool:
        """Hand one batch to the leader, as the Produce call does. False if it is refused."""
        batch = bytearray(self.waiting[sequence])
        header = read_header(batch)
        self._refused.next_request()
        behind = self._refused.behind(PLACE, header)
        if behind:
            self._refused.note(PLACE, header, behind)
            return False
        try:
            waiter = leader.append(batch, header)
        except NebulaError as refused:
            if isinstance(refused, SequenceGap):
                self._producing.world.blame(f"producer {self._number}: {refused}")
            self._refused.note(PLACE, header, code_of(refused))
            return False
        waiter.addCallbacks(self._stored(sequence), lambda failure: give_up(failure.trap(NebulaError)))
        return True

    def _stored(self, sequence: int) -> Callable[[Offset], None]:
        def stored(offset: Offset) -> None:
            world, name = self._producing.world, f"{self._number}/{sequence}"
            batch = self.waiting.pop(sequence, None)
            if batch is not None:
                self.answered[sequence] = offset
                world.check_durable(name, offset, batch[CHECKED_FROM:])
            elif self.answered[sequence] != offset:
                world.blame(f"batch {name} is at {self.answered[sequence]}, and at {offset}")

        return stored


class Producing:
    """The producers of one world, drawn from a seed of their own."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rng = random.Random(world.seed * 104729 + 3)
        self.size = self.rng.choice([1, 2, 3, 3, 3, 4, 5])
        """The number of nodes in this world."""
        self._turn = self.rng.choice([0.0, 0.001, 0.02])
        self._producers = [Producer(self, number) for number in range(PRODUCERS)]

    def turn(self) -> float:
        """How long the turn takes that begins now."""
        return self.rng.uniform(0.0, self._turn)

    def begin(self) -> None:
        """Let the producers send until the world's time is up."""
        world = self.world
        if world.clock.now < world.seconds:
            world.clock.later(self.rng.expovariate(60.0), self.begin)
            self.rng.choice(self._producers).go_on()
            if self.rng.random() < HAND_OVERS:
                self._hand_over()

    def _hand_over(self) -> None:
        """Hand leadership to a random voter, as a leader does before it stops or when the preferred one is back."""
        for leader in self.leaders():
            leader.wake()
            leader.raft.transfer(self.rng.choice(leader.raft.voters))
            leader.touch()
        for producer in self._producers:
            for _ in range(self.rng.randrange(IN_FLIGHT)):
                producer.go_on()

    def leaders(self) -> list[Replica]:
        """The replicas that believe that they lead. There may be several."""
        partitions = [node.replica for node in self.world.nodes.values() if node.up]
        return [replica for replica in partitions if replica is not None and replica.leads]

    def unanswered(self) -> int:
        """How many batches are not stored yet, as far as their producers know."""
        return sum(len(producer.waiting) for producer in self._producers)

    @property
    def answered(self) -> int:
        """How many batches were answered with their offset."""
        return sum(len(producer.answered) for producer in self._producers)

    def check_end(self, content: bytes) -> str:
        """Check the log at the end. Returns what is wrong; empty if nothing is."""
        if self.unanswered():
            return f"{self.unanswered()} batches cannot be stored although all faults are over"
        stored: dict[int, list[tuple[int, Offset]]] = {number: [] for number in range(PRODUCERS)}
        for _at, header in walk(content):
            if header.producer_id >= 0:
                stored[header.producer_id].append((header.base_sequence, header.base_offset))
        for number, producer in enumerate(self._producers):
            answered = sorted(producer.answered.items())
            if stored[number] != answered:
                pairs = zip(stored[number], answered, strict=False)
                wrong = next((pair for pair in pairs if pair[0] != pair[1]), None)
                counts = f"{len(stored[number])} batches are stored, {len(answered)} answered"
                return f"producer {number}: {counts}; the first difference is {wrong}"
        return ""
