"""A scene: a cluster of whole nodes in which nothing happens but what a test tells.

    with Scene() as scene:
        orders = scene.create("orders")
        scene.publish(orders, 20)
        scene.members["n1"].wipe()
        scene.wait("another node leads", lambda: scene.leads(orders))

The end of the block heals everything, waits until the cluster is whole, and judges what clients saw,
as in a `WholeWorld`. A scene takes half a second, and shows what random faults meet once in thousands of seeds.
"""

from collections.abc import Awaitable, Sequence
from contextlib import ExitStack
from types import TracebackType
from typing import Any

from nebula.broker.replicas.replica import Replica
from nebula.model import TopicPartition
from nebula.testing.storm.topics import OperatedTopic
from tests.support.simulator.cluster.cluster import SimulatedCluster
from tests.support.simulator.cluster.faults import heal
from tests.support.simulator.cluster.member import Member
from tests.support.simulator.cluster.operator import Operator
from tests.support.simulator.cluster.settled import unsettled
from tests.support.simulator.cluster.users import Writer


class Scene(SimulatedCluster):
    """It has an operator and a writer."""

    def __init__(self, seed: int = 1, size: int = 3) -> None:
        super().__init__(seed, size)
        self._running = ExitStack()

    def __enter__(self) -> Scene:
        self._running.enter_context(self.running())
        for member in self.members.values():
            member.start()
        self.wait("the cluster is born", lambda: not unsettled(self))
        self.operator, self.writer = Operator(self, "operator"), Writer(self, "writer")
        self.admin: Any = self.operator.client
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, tb: TracebackType | None) -> None:
        with self._running:
            if kind is None:
                self.heal()
                self.judge()

    def heal(self) -> None:
        """Everything works again, nobody writes any more, and the cluster is whole."""
        heal(self)
        self.end = self.clock.now
        self.wait("all records are answered", lambda: not (self.writer.works or self.writer.waiting), every=10)
        self.wait("the cluster is whole", lambda: not unsettled(self), every=10)

    # ── what users do ───────────────────────────────────────────────────────────────────────────────────────────────

    def do[T](self, *asked: Awaitable[T]) -> list[T]:
        """Let time pass until all of these are done, and return what came of them."""
        results: list[T] = []

        async def all_of_them() -> None:
            for each in asked:
                results.append(await each)

        self.operator.begin(all_of_them())
        self.wait("it is done", lambda: not self.operator.works)
        return results

    def create(self, name: str, partitions: int = 1, on: Sequence[str] = (), **configs: str) -> OperatedTopic:
        """A topic on all nodes, or on these. In the names of configs "_" stands for "."."""
        given = {key.replace("_", "."): value for key, value in configs.items()}
        topic = OperatedTopic(name, partitions, len(on) or 3, given, self.history.topic(name), self.topics.groups)
        self.do(self.admin.create_topic(name, partitions, topic.replicas, given))
        self.topics.add(topic)
        if on:
            self.move(topic, *on)
            self.wait("it is there", lambda: not unsettled(self))
        return topic

    def move(self, topic: OperatedTopic, *names: str) -> None:
        """Begin to move all partitions of a topic to these nodes; without names, give up the moves that stand still."""
        goal = [int(name[1:]) for name in names] or None
        self.do(self.admin.move_replicas({TopicPartition(topic.name, each): goal for each in range(topic.partitions)}))

    def publish(self, topic: OperatedTopic, count: int = 1, partition: int | None = None) -> None:
        """Publish records, and wait until all are acknowledged."""
        for _ in range(count):
            self.writer.publish(topic, partition)
        self.wait("the records are acknowledged", lambda: not self.writer.waiting)

    def keep_writing(self) -> None:
        """Publish all the time from now on, and go on when some records are stored."""
        self.writer.begin(self.writer.write())
        many = self.acks + 20
        self.wait("something is written", lambda: self.acks > many)

    # ── what there is ───────────────────────────────────────────────────────────────────────────────────────────────

    def replica(self, name: str, topic: OperatedTopic, partition: int = 0) -> Replica | None:
        """A node's replica of a partition, if it runs and has one."""
        node = self.members[name].node
        return node and node.replicas.by_name.get(TopicPartition(topic.name, partition))

    def moves(self, topic: OperatedTopic) -> bool:
        """Is a partition of the topic still on its way, as the controller knows it?"""
        nodes = [member.node for member in self.members.values() if member.node is not None]
        state = max(
            (node.view.controller for node in nodes if node.view.controller), key=lambda each: each.applied
        ).state
        return not all(each.settled for each in state.topics.topics[topic.name].partitions)

    def leads(self, topic: OperatedTopic, partition: int = 0, voters: int = 0) -> str:
        """The node that leads a partition, with so many voters if that matters; empty if none does."""
        found = [name for name in self.members if self._leads(self.replica(name, topic, partition), voters)]
        return found[0] if found else ""

    def _leads(self, replica: Replica | None, voters: int) -> bool:
        return replica is not None and replica.serving and voters in (0, len(replica.raft.voters))

    def leader_of(self, topic: OperatedTopic) -> Member:
        """The node that leads the topic's first partition, once there is one."""
        self.wait("a node leads", lambda: self.leads(topic))
        return self.members[self.leads(topic)]
