"""The work of whole nodes under steady traffic on many partitions, counted (hot path rule 4)."""

from collections import Counter
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.replicas.attached_replicas import AttachedReplicas
from nebula.broker.replicas.environment import CONTROLLER
from nebula.broker.replicas.replica import Replica
from nebula.raft import messages as m
from nebula.testing.storm.topics import OperatedTopic
from tests.native.test_functions import compiled_extension
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.scene import Scene

TIER = "full"

PARTITIONS = 12
RECORDS = 100


class WorkTests(SynchronousTestCase):
    """Each partition gets a record about twice a second: rarely enough to have fallen asleep in between."""

    def setUp(self) -> None:
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(reactor, "UNREST", (0.0,))
        self.work: Counter[Any] = Counter()
        self.count(Replica, "step", lambda _replica, _sender, message: type(message))
        self.count(Replica, "wake", lambda replica: "wake" if replica.dormant else None)
        self.count(Replica, "tick", lambda _replica, _now: "tick")
        self.count(AttachedReplicas, "_attach", lambda _fast_path, _replica: "attach")

    def count(self, owner: type, name: str, kind: Any) -> None:
        """Count the calls of a method for partitions, by what `kind` makes of their arguments."""
        method = getattr(owner, name)

        def counted(*args: Any) -> Any:
            replica = next(each for each in args if isinstance(each, Replica))
            if replica.group != CONTROLLER and (key := kind(*args)) is not None:
                self.work[key] += 1
            return method(*args)

        self.patch(owner, name, counted)

    def publish(self, scene: Scene, topic: OperatedTopic, records: int) -> None:
        for _ in range(records):
            scene.publish(topic, 1, scene.rng.randrange(PARTITIONS))
            scene.run_for(0.04)

    def measure(self) -> Counter[Any]:
        """Return the work for `RECORDS` records, and for a pause after them in which the followers
        learn the commits."""
        with Scene() as scene:
            topic = scene.create("t", PARTITIONS)
            for partition in 2 * list(range(PARTITIONS)):
                scene.publish(topic, 1, partition)
            scene.run_for(2.0)
            self.work.clear()
            self.publish(scene, topic, RECORDS)
            scene.run_for(0.5)
            for partition in range(PARTITIONS):
                replicas = [scene.replica(name, topic, partition) for name in scene.members]
                self.assertEqual(len({replica and replica.commit for replica in replicas}), 1)
            return self.work.copy()

    def test_on_the_fast_path(self) -> None:
        """If this failed, Python would handle Raft messages, or attach partitions again,
        for records that C can handle alone."""
        self.patch(reactor, "WITH_FAST_PATH", 1.0)
        work = self.measure()
        messages = sum(count for kind, count in work.items() if isinstance(kind, type))
        self.assertLess(messages / RECORDS, 0.05, work)
        self.assertEqual((work["attach"], work["wake"], work["tick"]), (0, 0, 0))

    def test_in_python(self) -> None:
        """If this failed, a node without the C extension would spend heartbeats and ticks on
        partitions with traffic."""
        self.patch(reactor, "WITH_FAST_PATH", 0.0)
        self.assertEqual(self.measure(), {m.Append: 2 * RECORDS, m.AppendReply: 2 * RECORDS})
