"""Members of a group of the consumer protocol, as clients behave,
while answers are lost and members and coordinators die at random."""

from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.cluster.groups.assigned import MembershipResult
from nebula.cluster.groups.consumer import ConsumerGroup, ConsumerGroupSettings, ConsumerHeartbeat, TopicIdPartition
from nebula.wire import errors
from tests.cluster.consumer_story import Coordinator
from tests.cluster.outcomes import asked, code
from tests.support.tiers import in_tier

TIER = "quick"

SETTINGS = ConsumerGroupSettings()
AGAIN = (errors.FENCED_MEMBER_EPOCH, errors.UNKNOWN_MEMBER_ID)
"""Codes after which a client gives up all it reads, and joins again."""


class Reader:
    """A client. It reads `reads`, and goes over to `wanted` when it gets to it."""

    def __init__(self, member_id: str, topics: frozenset[str], patience_s: int) -> None:
        self.member_id, self.topics, self.patience_s = member_id, topics, patience_s
        self.epoch = 0
        self.reads: frozenset[TopicIdPartition] = frozenset()
        self.wanted: frozenset[TopicIdPartition] = frozenset()
        self.reported: frozenset[TopicIdPartition] | None = None
        """What its last heartbeat named as owned; None if the next one has to say everything."""

    def ask(self) -> ConsumerHeartbeat:
        extra: dict[str, Any] = {}
        if self.reported is None:
            self.reads = self.wanted  # what it was told before is done, or given up, before it says everything again
            extra = {"topics": self.topics, "rebalance_ms": self.patience_s * 1000}
        owned = self.reads if self.reads != self.reported else None
        self.reported = self.reads
        return ConsumerHeartbeat(self.member_id, self.epoch, owned=owned, **extra)

    def receive(self, answer: MembershipResult) -> None:
        if code(answer):
            self.reported = None
            if code(answer) in AGAIN:
                self.epoch, self.reads, self.wanted = 0, frozenset(), frozenset()
            return
        self.epoch = answer.epoch
        if answer.assigned is not None and frozenset(answer.assigned) != self.wanted:
            self.wanted, self.reported = frozenset(answer.assigned), frozenset((TopicIdPartition(b"", -1),))


class World:
    """A coordinator and its clients, all chance from one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.host = Coordinator()
        self.host.topics = {"t": 7, "u": 3}
        self.host.at_once = False
        if self.rng.random() < 0.5:
            self.host.beside = []
        self.group = ConsumerGroup("g", SETTINGS, self.host)
        self.readers: list[Reader] = []
        self.born = 0

    def run(self, steps: int) -> None:
        for _ in range(steps):
            self.rng.choices(
                (self.beat, self.settle, self.join, self.die, self.restart, self.grow, self.wait),
                (60, 30, 4, 2, 1, 1, 10),
            )[0]()
            self.check()

    def check(self) -> None:
        """No partition is read by two clients."""
        partitions = [tp for reader in self.readers for tp in reader.reads]
        assert len(partitions) == len(set(partitions)), f"read twice: {sorted(partitions)}"

    def join(self) -> None:
        self.born += 1
        topics = frozenset(self.rng.choice((("t",), ("t", "u"))))
        self.readers.append(Reader(f"m{self.born}", topics, self.rng.choice((30, 60))))

    def die(self) -> None:
        """A client dies, or leaves in order."""
        if self.readers:
            reader = self.readers.pop(self.rng.randrange(len(self.readers)))
            if self.rng.random() < 0.5:
                self.send(ConsumerHeartbeat(reader.member_id, -1))

    def restart(self) -> None:
        """Crash the coordinator with only some of its writes stored, and start the next one.
        Waiting members are notified."""
        for _ in range(self.rng.randint(0, len(self.host.in_flight))):
            self.host.batches.append(self.host.in_flight.pop(0)[0])
        self.host.in_flight = []
        self.host.beside = [] if self.host.beside is not None else None
        self.group = self.host.load(SETTINGS)

    def grow(self) -> None:
        self.host.set_topic("u", min(self.host.topics["u"] + 1, 6))

    def wait(self) -> None:
        """Time passes, but no living client falls silent for as long as its session."""
        self.host.time += self.rng.random() * 3
        self.group.tick(self.host.time)
        for reader in self.readers:
            if self.host.time - self.last_heard(reader) > 20:
                self.beat(reader)

    def last_heard(self, reader: Reader) -> float:
        member = self.group.roster.get(reader.member_id)
        return member.heard_at if member is not None else self.host.time

    def settle(self) -> None:
        """Release the revoked partitions, and start reading the newly assigned ones."""
        if self.readers:
            reader = self.rng.choice(self.readers)
            reader.reads = reader.wanted

    def send(self, ask: ConsumerHeartbeat) -> list[MembershipResult]:
        answers: list[MembershipResult] = []
        asked(self.group.heartbeat, ask, self.host.time, answers.append)
        for task, callback in self.host.beside or ():
            callback(task.run())
        self.host.beside = [] if self.host.beside is not None else None
        while self.host.in_flight and self.rng.random() < 0.95:
            self.host.commit()
        return answers

    def beat(self, reader: Reader | None = None) -> None:
        if reader is None and not self.readers:
            return
        reader = reader or self.rng.choice(self.readers)
        answers = self.send(reader.ask())
        if answers and self.rng.random() < 0.95:
            reader.receive(answers[0])
        else:
            reader.reported = None  # it tries again, and says everything

    def run_without_faults(self) -> None:
        """Run without faults until all partitions are read."""
        for _ in range(40):
            self.host.time += 2
            self.group.tick(self.host.time)
            for reader in self.readers:
                answers = self.send(reader.ask())
                while self.host.in_flight:
                    self.host.commit()
                reader.receive(answers[0])
                reader.reads = reader.wanted
                self.check()


class RandomTests(SynchronousTestCase):
    """Invariants under random events."""

    @in_tier("gate")
    def test_each_partition_has_one_reader(self) -> None:
        """If this fails, under some order of events two members read one partition, or nobody does indefinitely."""
        for seed in range(25):
            world = World(seed)
            try:
                world.run(250)
                world.join()
                world.run_without_faults()
                read = {tp.topic_id.strip().decode() for reader in world.readers for tp in reader.reads}
                subscribed = frozenset().union(*(reader.topics for reader in world.readers))
                self.assertEqual(read, subscribed)
                count = sum(len(reader.reads) for reader in world.readers)
                self.assertEqual(count, sum(world.host.topics[name] for name in subscribed))
                self.assertEqual(world.group.state, "Stable")
            except Exception as failed:
                failed.add_note(f"seed {seed}")
                raise
