"""Users of a simulated cluster: programs that publish and read, with this project's client, over Kafka's protocol."""

from collections import Counter
from collections.abc import Awaitable
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred

from nebula.broker.process.clock import pause
from nebula.client.deferred import Client
from nebula.errors.client import ClientError, DeliveryTimeout, OffsetOutOfRange
from nebula.model import TopicPartition
from nebula.testing.history.evidence import GroupReads
from nebula.testing.history.recorder import RecordedReader as HistoryReader
from nebula.testing.history.values import decode, encode
from nebula.testing.storm.topics import OperatedTopic
from tests.support.simulator.cluster.machine import Machine

if TYPE_CHECKING:
    from tests.support.simulator.cluster.cluster import SimulatedCluster

KEYS = 8
GIVEN_UP_S = 8.0
"""Seconds after which a writer gives a record up."""
MOST_WAITING = 200
"""Unanswered records that a writer may have."""


class User:
    """A program on a machine of its own."""

    def __init__(self, cluster: SimulatedCluster, name: str, **settings: Any) -> None:
        self.cluster = cluster
        self.name = name
        self.rng = cluster.rng
        self.works = False
        """Its program is not over."""
        number = len(cluster.users) + 1
        cluster.users.append(self)
        self.process = Machine(cluster.network, f"127.0.1.{number}", cluster.rng).boot()
        self.client = Client(self.process.reactor, cluster.bootstrap, client_id=name, **settings)

    def pause(self, seconds: float) -> Deferred[None]:
        return pause(self.process.reactor, seconds)

    def begin(self, program: Awaitable[None]) -> None:
        """Run it. An error that nobody expected fails the cluster."""
        self.works = True
        running = Deferred.fromCoroutine(program)  # type: ignore[arg-type,var-annotated]
        running.addErrback(lambda failure: self.cluster.fail(f"{self.name}: {failure.getTraceback()}"))
        running.addCallback(lambda _none: self._end())

    def _end(self) -> None:
        self.works = False


class Writer(User):
    """Publishes records that carry its name and their number."""

    def __init__(self, cluster: SimulatedCluster, name: str, once: bool = True, pause_s: float = 0.08) -> None:
        self._pause_s = pause_s
        super().__init__(
            cluster, name, idempotence=once, linger=cluster.rng.choice([0.0, 0.005]), delivery_timeout=GIVEN_UP_S
        )
        self.sender = cluster.history.writer(name, once=once)
        self.waiting = 0
        self.failed: Counter[str] = Counter()
        """Why records failed, and how many."""

    async def write(self) -> None:
        """Publish to any topic until time is up."""
        while self.cluster.clock.now < self.cluster.end:
            topic = self.cluster.topics.pick(self.rng)
            if topic is not None and self.waiting < MOST_WAITING:
                for _ in range(self.rng.choice([1, 1, 3, 10])):
                    self.publish(topic)
            await self.pause(self.rng.expovariate(1 / self._pause_s))

    def publish(self, topic: OperatedTopic, partition: int | None = None) -> None:
        """Send one record."""
        key = b"k%d" % self.rng.randrange(KEYS)
        number = self.sender.send(topic.recorded, key)
        value = encode(self.name, number, self.rng.choice([0, 50, 500]))
        self.waiting += 1
        now_ms = int(self.process.time() * 1000)
        sent = self.client.publish(topic.name, key, value, partition=partition, timestamp_ms=now_ms)
        sent.addCallbacks(self._stored, self._failed, (topic, number, value), errbackArgs=(topic, number))

    def _stored(self, place: Any, topic: OperatedTopic, number: int, value: bytes) -> None:
        self.waiting -= 1
        if self.cluster.in_deleted(topic, place["partition"], value):
            return self.sender.refused(number)
        self.sender.stored(number, place["partition"], place["offset"])
        self.cluster.acknowledged(topic, place["partition"], value)

    def _failed(self, failure: Any, topic: OperatedTopic, number: int) -> None:
        self.waiting -= 1
        failure.trap(ClientError)
        if failure.check(DeliveryTimeout):
            self.sender.refused(number)
        self.failed[failure.type.__name__] += 1


class PartitionReader(User):
    """Reads one partition from its beginning, again and again, at the nodes of one rack if there are racks."""

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        super().__init__(cluster, name, rack=cluster.rng.choice(cluster.racks))

    async def read(self) -> None:
        """Read until time is up."""
        while self.cluster.clock.now < self.cluster.end:
            live = self.cluster.topics.live()
            if live:
                topic = self.rng.choice(live)
                try:
                    await self._stint(topic, self.rng.randrange(topic.partitions))
                except ClientError as error:
                    self.cluster.note(f"{self.name} stops reading {topic.name}: {type(error).__name__}")
            await self.pause(self.rng.uniform(0.05, 1.0))

    async def _stint(self, topic: OperatedTopic, partition: int) -> None:
        reader = topic.recorded.reader(self.name, partition)
        records = await self.client.consume(topic.name, partition, timeout=5.0)
        until = self.cluster.clock.now + self.rng.choice([0.5, 2.0, 8.0])
        try:
            while self.cluster.clock.now < until and topic.ended is None:
                for record in await records.poll(timeout=0.5):
                    found = decode(record.offset, record.key, record.value)
                    reader.got(record.offset, found.writer, found.number, record.key)
        finally:
            await records.close()


class GroupReader(User):
    """Reads topics as a member of their groups, and commits what it got.

    Each time it chooses the members' protocol anew: so groups change it while they are used.
    """

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        super().__init__(cluster, name, session_timeout=6.0, heartbeat_interval=0.5, rebalance_timeout=6.0)

    async def read(self) -> None:
        """Read until time is up."""
        while self.cluster.clock.now < self.cluster.end:
            live = self.cluster.topics.live()
            if live:
                topic = self.rng.choice(live)
                try:
                    with topic.reading(True) as allowed:
                        if allowed:
                            await self.read_for(topic, self.rng.choice([1.0, 4.0, 8.0]))
                except ClientError as error:
                    self.cluster.note(f"{self.name} leaves the group of {topic.name}: {type(error).__name__}")
            await self.pause(self.rng.uniform(0.05, 1.0))

    async def read_for(self, topic: OperatedTopic, seconds: float) -> None:
        """Be a member of the topic's group for some time."""
        readers: dict[int, HistoryReader] = {}
        group = topic.group

        def told(assigned: list[TopicPartition], _revoked: list[TopicPartition]) -> None:
            readers.update({place.partition: group.reader(self.name, place.partition) for place in assigned})

        records = await self.client.consume(
            topic.name,
            group=group.name,
            auto_commit=False,
            listener=told,
            timeout=5.0,
            protocol=self.rng.choice(["classic", "consumer"]),
        )
        until = self.cluster.clock.now + seconds
        try:
            while self.cluster.clock.now < until and topic.ended is None and not topic.resting:
                got: dict[int, int] = {}
                for record in await records.poll(timeout=0.5):
                    found = decode(record.offset, record.key, record.value)
                    readers[record.partition].got(record.offset, found.writer, found.number, record.key)
                    got[record.partition] = record.offset + 1
                topic.read = topic.read or bool(got)
                if got and self.rng.random() < 0.7:
                    for partition, offset in got.items():
                        group.commits(partition, offset)
                    await records.commit({(topic.name, partition): offset for partition, offset in got.items()})
                    for partition, offset in got.items():
                        group.committed(self.name, partition, offset)
                        if (reads := group.reads_of(partition)).late:
                            self._allow_earlier_deletions(reads, TopicPartition(topic.name, partition))
        finally:
            await records.close()

    def _allow_earlier_deletions(self, reads: GroupReads, tp: TopicPartition) -> None:
        """A first commit keeps no records from the retention checks that began before it, even if one still runs."""
        leaders = [
            (member, node, node.upkeep.retention._began_at)
            for member in self.cluster.members.values()
            if (node := member.node) is not None and tp in node.replicas.leading.values()
        ]

        def have_checks_ended() -> bool:
            reads.asked = max(reads.asked, self._log_start(tp))
            return not any(
                member.node is node and node.upkeep.retention._running and node.upkeep.retention._began_at == began
                for member, node, began in leaders
            )

        if not have_checks_ended():
            self.cluster.watchers.append(have_checks_ended)

    def _log_start(self, tp: TopicPartition) -> int:
        """The furthest start that a replica has decided on. Reading `start_goal` would refresh the replica."""
        nodes = [member.node for member in self.cluster.members.values() if member.node is not None]
        replicas = filter(None, (node.replicas.by_name.get(tp) for node in nodes))
        return max((replica._raft.start_goal for replica in replicas), default=0)


class LastReader(User):
    """Reads everything back when all is over, for the judge."""

    async def read(self) -> None:
        for topic in self.cluster.topics.live():
            for partition in range(len((await self.client.describe_topic(topic.name)).partitions)):
                try:
                    while not await self._read(topic, partition):
                        """Retention goes on meanwhile."""
                except ClientError as error:
                    text = f"{topic.name}-{partition} cannot be read although all faults are over: {error}"
                    self.cluster.fail(text)

    async def _read(self, topic: OperatedTopic, partition: int) -> bool:
        """False if the beginning was deleted before it was read."""
        info = await self.client.describe_topic(topic.name)
        ends = next(each for each in info.partitions if each.partition == partition)
        reader = await self.client.consume(topic.name, partition, until_end=True)
        try:
            found = [decode(each.offset, each.key, each.value) async for each in reader]
        except OffsetOutOfRange:
            return False
        if topic.recorded.retained:  # the consumer has looked up the log start by itself, and later
            info = await self.client.describe_topic(topic.name)
            if next(each for each in info.partitions if each.partition == partition).low != ends.low:
                return False
        topic.recorded.read_back(partition, ends.low, ends.high, found)
        return True
