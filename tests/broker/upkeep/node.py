"""A single node with a wall clock and with log maintenance, all under a test's control."""

from twisted.internet.defer import maybeDeferred
from twisted.python.failure import Failure

from nebula.broker.upkeep.upkeep import Upkeep
from nebula.cluster.cleaning import NeededOffsets
from nebula.cluster.commands import EditConfigs
from nebula.model import TopicPartition
from nebula.records.batch import read_header, walk
from nebula.records.record import build_batch, read_records
from tests.support.simulator.broker import ManualBroker
from tests.support.simulator.threads import JobsAtOnce

START_MS = 1_800_000_000_000


def records_in(chunks):
    data = b"".join(map(bytes, chunks))
    return [
        each for at, header in walk(data) if not header.is_control for each in read_records(data[at : at + header.size])
    ]


class DatedNode(ManualBroker):
    """The wall clock is at `now_ms`, which only the test changes."""

    def __init__(self):
        super().__init__()
        self.now_ms, self.doubt_ms = START_MS, 0
        self.clock.wall_ms, self.clock.doubt_ms = lambda: self.now_ms, lambda: self.doubt_ms
        self.clock.wall_s = lambda: self.now_ms / 1000
        self.arrival_ms = 0
        """The modification time of the files that are written now."""
        self.disk.now_ms = lambda: self.arrival_ms

    def settle(self):
        """Do all that needs no time."""
        for _ in range(10_000):
            self.clock.advance(0)
            if not self.turns:
                return
            self.turns.pop(0)()
        raise AssertionError("the node never becomes idle")

    def result(self, function, *arguments):
        """Call an asynchronous function that needs no time. Return its result, or raise its error."""
        outcomes = []
        maybeDeferred(function, *arguments).addBoth(outcomes.append)
        self.settle()
        if isinstance(outcomes[0], Failure):
            outcomes[0].raiseException()
        return outcomes[0]

    def replica(self, topic="t", partition=0):
        return self.replicas.by_name[TopicPartition(topic, partition)]

    def configure(self, topic="t", **configs):
        """Set configs of a topic, or without one of the cluster. "_" stands for ".", and None deletes a config."""
        edits = tuple(
            (key.replace("_", "."), "delete" if value is None else "set", value) for key, value in configs.items()
        )
        outcome = self.result(self.cluster.submit, EditConfigs("topic" if topic else "cluster", topic, edits))
        assert "error" not in outcome, outcome

    def write(self, batch, topic="t"):
        return self.result(self.replica(topic).append, memoryview(batch), read_header(batch))

    def segments(self, *times_ms, topic="t", key=b"k", value=b"v"):
        """Write a segment of two batches for each time, which is relative to `START_MS`."""
        for time_ms in times_ms:
            for _ in range(2):
                self.write(build_batch([(key, value, (), START_MS + time_ms)]), topic)
            self.replica(topic).roll()
            self.settle()


class JobsAtTurnEnd:
    def __init__(self, turns):
        self.turns = turns

    def run(self, job, done):
        self.turns.append(lambda: JobsAtOnce().run(job, done))
        return lambda: None


class UpkeepNode(DatedNode):
    """Retention and compaction are due every second."""

    def __init__(self):
        super().__init__()
        self.needed = NeededOffsets(True)
        """The response of the groups' coordinators, for each topic that they are asked about."""
        self.question, self.positions, self.arrived_elsewhere = [], [], 0
        self.upkeep = Upkeep(
            self,
            JobsAtTurnEnd(self.turns),
            self.clock,
            every_s=1,
            state=lambda: self.cluster.state,
            consumed=self._consumed,
        )

    async def _consumed(self, question):
        self.question = question
        return self

    def needs(self, idle_ms, tp):
        return self.needed if tp.topic in dict(self.question).get(idle_ms, ()) else NeededOffsets(True)

    def queues(self, tp):
        return self.positions if any(tp.topic in names for _idle_ms, names in self.question) else []

    def arrived(self, _group, _age_ms):
        return self.arrived_elsewhere

    def maintain(self, seconds=1, current=True):
        self.clock.advance(seconds)
        self.upkeep.tick(current)
        self.settle()
