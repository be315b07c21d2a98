"""Groups of processes of every client, also mixed: they share partitions, and take over those of dead members."""

from confluent_kafka import Consumer, Producer, TopicPartition
from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.processes import ProcessCluster, eventually
from tests.support.apis import Api
from tests.support.shared_clusters import fresh, shared
from tests.system.interop.group_members import MEMBERS, SERVER_SIDE, MemberProcess

TIER = "full"
NEEDS = ("java", "kcat")

KINDS = ("confluent", "kafka-python", "aiokafka", "java", "kcat")
SETTINGS = {"GROUP_INITIAL_DELAY": "0.2", **MEMBERS}


class Base(SynchronousTestCase):
    """Members over three partitions."""

    cluster: ProcessCluster

    def produce(self, topic: str, numbers: range) -> None:
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0})
        for number in numbers:
            producer.produce(topic, b"%d" % number, partition=number % 3)
        self.assertEqual(producer.flush(30), 0)

    def member(self, kind: str, topic: str, group: str, instance: str = "", assignor: str = "range") -> MemberProcess:
        member = MemberProcess(kind, self.cluster.bootstrap, topic, group, instance, assignor)
        self.addCleanup(member.close)
        return member

    def spread(self, *members: MemberProcess, seconds: float = 120) -> None:
        """Wait until the three partitions are spread over exactly these members."""

        def done() -> bool:
            assignments = [member.partitions() or [] for member in members]
            return sorted(p for row in assignments for p in row) == [0, 1, 2] and all(assignments)

        try:
            eventually(f"three partitions over {[member.kind for member in members]}", done, seconds)
        except Exception as failed:
            raise AssertionError(
                "\n".join([str(failed), *(f"{member.kind}: {member.output()[-600:]}" for member in members)])
            ) from failed

    def committed(self, topic: str, group: str) -> list[int]:
        consumer = Consumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": group, "log_level": 0})
        self.addCleanup(consumer.close)
        return [
            row.offset
            for row in consumer.committed([TopicPartition(topic, partition) for partition in range(3)], timeout=20)
        ]


class ProcessTests(Base):
    """One cluster for all."""

    def setUp(self) -> None:
        self.cluster = shared(__name__, settings=SETTINGS)

    def sharing(self, kind: str) -> None:
        topic, group = fresh("t"), fresh("g")
        self.produce(topic, range(30))
        first = self.member(kind, topic, group)
        self.spread(first)
        second = self.member(kind, topic, group)
        self.spread(first, second)
        first.kill()
        self.spread(second)

    def test_confluent(self) -> None:
        """If this fails, librdkafka's members do not share, or a dead one keeps its partitions."""
        self.sharing("confluent")

    def test_kafka_python(self) -> None:
        """If this fails, kafka-python's members do not share partitions, or a dead one keeps its own."""
        self.sharing("kafka-python")

    def test_aiokafka(self) -> None:
        """If this fails, aiokafka's members do not share partitions, or a dead one keeps its own."""
        self.sharing("aiokafka")

    def test_java(self) -> None:
        """If this fails, the Java client's members do not share partitions, or a dead one keeps its own."""
        self.sharing("java")

    def test_kcat(self) -> None:
        """If this fails, kcat's members do not share partitions, or a dead one keeps its own."""
        self.sharing("kcat")

    def test_mixed(self) -> None:
        """If this fails, a Java, a librdkafka and a kafka-python member cannot be one group,
        though all know the range assignor."""
        topic, group = fresh("t"), fresh("g")
        self.produce(topic, range(30))
        members = [self.member(kind, topic, group) for kind in ("java", "confluent", "kafka-python")]
        self.spread(*members)
        members[0].kill()
        self.spread(*members[1:])
        eventually("everything read and committed", lambda: self.committed(topic, group) == [10, 10, 10])

    def with_ours(self, assignor: str, *kinds: str) -> None:
        """One member after the other, so the first one leads;
        `spread` sees that no partition is read twice or by nobody."""
        topic, group = fresh("t"), fresh("g")
        self.produce(topic, range(30))
        members: dict[str, MemberProcess] = {}
        for kind in kinds:
            members[kind] = self.member(kind, topic, group, assignor=assignor)
            self.spread(*members.values())
        members.pop("nebula").leave()
        self.spread(*members.values())
        members["nebula"] = self.member("nebula", topic, group, assignor=assignor)
        self.spread(*members.values())
        members.pop("java").kill()
        self.spread(*members.values())
        eventually("everything read and committed", lambda: self.committed(topic, group) == [10, 10, 10])

    def test_ours_with_java_and_confluent(self) -> None:
        """If this fails, Nebula's client, as leader of the group,
        divides it otherwise than Java's and librdkafka's understand."""
        self.with_ours("range", "nebula", "java", "confluent")

    def test_ours_cooperative(self) -> None:
        """If this fails, Nebula's client in a cooperative group that Java leads keeps what it should give,
        or reads nothing."""
        self.with_ours("cooperative-sticky", "java", "confluent", "nebula")

    def test_the_consumer_protocol(self) -> None:
        """If this fails, a Java and a librdkafka member with `group.protocol=consumer` do not share,
        or a dead one keeps its partitions."""
        topic, group = fresh("t"), fresh("g")
        self.produce(topic, range(30))
        members = [self.member(kind, topic, group, assignor=SERVER_SIDE) for kind in ("java", "confluent")]
        self.spread(*members)
        members[0].kill()
        self.spread(members[1])
        eventually("everything read and committed", lambda: self.committed(topic, group) == [10, 10, 10])

    def test_a_rolling_upgrade(self) -> None:
        """If this fails, a group has to stop to change its protocol, in either direction."""
        topic, group = fresh("t"), fresh("g")
        self.produce(topic, range(30))
        members = [self.member(kind, topic, group) for kind in ("java", "confluent")]
        self.spread(*members)
        for assignor in (SERVER_SIDE, "range"):
            for index, kind in enumerate(("java", "confluent")):
                members[index].leave()
                members[index] = self.member(kind, topic, group, assignor=assignor)
                self.spread(*members)
        eventually("everything read and committed", lambda: self.committed(topic, group) == [10, 10, 10])

    def test_static_members_restart(self) -> None:
        """If this fails, a static member's restart, process and all, costs the other one a rebalance (KIP-345)."""
        topic, group = fresh("t"), fresh("g")
        self.produce(topic, range(3))
        first, second = (self.member("confluent", topic, group, name) for name in ("one", "two"))
        self.spread(first, second)
        before, changes = second.partitions(), first.changes()
        second.kill()
        again = self.member("confluent", topic, group, "two")
        eventually("the same partitions again", lambda: again.partitions() == before)
        self.assertEqual(first.changes(), changes)


class DeathTests(Base):
    """A separate cluster, because the tests kill a node."""

    def test_the_coordinator_dies_in_a_rebalance(self) -> None:
        """If this fails, a rebalance that loses its coordinator is never finished,
        or loses what was committed before."""
        self.cluster = ProcessCluster(3, settings=SETTINGS)
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.produce("t", range(30))
        first = self.member("confluent", "t", "g")
        self.spread(first)
        eventually("everything committed", lambda: self.committed("t", "g") == [10, 10, 10])
        with self.cluster.any_client() as client:
            victim = self.cluster.node_of(client.call(Api.FindCoordinator, 3, {"key": "g", "key_type": 0})["node_id"])
        changes = first.changes()
        others = [self.member(kind, "t", "g") for kind in ("confluent", "kafka-python")]
        eventually("a rebalance", lambda: first.changes() > changes)
        self.cluster.kill(victim)
        self.spread(first, *others)
        self.assertEqual(self.committed("t", "g"), [10, 10, 10])
        self.produce("t", range(30, 60))
        eventually("the rest read and committed", lambda: self.committed("t", "g") == [20, 20, 20])

    def test_the_coordinator_of_the_consumer_protocol_dies(self) -> None:
        """If this fails, members with `group.protocol=consumer` stop, or read one partition together,
        when their coordinator dies."""
        self.cluster = ProcessCluster(3, settings=SETTINGS)
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.produce("t", range(30))
        first = self.member("java", "t", "g", assignor=SERVER_SIDE)
        self.spread(first)
        second = self.member("confluent", "t", "g", assignor=SERVER_SIDE)
        with self.cluster.any_client() as client:
            victim = self.cluster.node_of(client.call(Api.FindCoordinator, 3, {"key": "g", "key_type": 0})["node_id"])
        self.cluster.kill(victim)
        self.spread(first, second)
        self.produce("t", range(30, 60))
        eventually("all read and committed", lambda: self.committed("t", "g") == [20, 20, 20])


del Base
