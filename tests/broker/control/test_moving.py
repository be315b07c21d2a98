"""Partitions that move while disks are lost: no node leads a partition that has left it, and every move ends."""

from collections.abc import Iterator
from contextlib import contextmanager

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.storm.topics import OperatedTopic
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.restoring import PLACE, RestoringWorld
from tests.support.simulator.cluster.scene import Scene

TIER = "full"

SEEDS = 3
RESTORE_SEEDS = 10


@contextmanager
def on_the_way(seed: int, *goal: str) -> Iterator[tuple[Scene, OperatedTopic]]:
    """A partition with one replica, on n1, is written to all the time, and begins to move."""
    with Scene(seed, 4) as scene:
        topic = scene.create("t", on=("n1",))
        scene.keep_writing()
        scene.move(topic, *goal)
        yield scene, topic


class DyingTargetTests(SynchronousTestCase):
    """The new node's disk dies half-way, when both replicas vote and neither decides anything without the other."""

    def test_while_the_old_one_leads(self) -> None:
        """If this failed, a partition that is moved would be lost permanently with the disk it was to be moved to."""
        for seed in range(SEEDS):
            with on_the_way(seed, "n4") as (scene, topic):
                scene.wait("two vote", lambda: scene.leads(topic, voters=2) == "n1")
                scene.members["n4"].away_s = NEVER
                scene.members["n4"].wipe()
                scene.wait("n1 leads alone", lambda: scene.leads(topic, voters=1) == "n1")
                scene.members["n4"].start()
                scene.wait("n4 has it after all", lambda: scene.leads(topic, voters=1) == "n4")

    def test_while_the_new_one_leads(self) -> None:
        """If this failed, there would be no way back: the old replica has all records, and is never elected."""
        for seed in range(SEEDS):
            with on_the_way(seed, "n4") as (scene, topic):
                scene.wait("n4 leads", lambda: scene.leads(topic, voters=2) == "n4")
                scene.members["n4"].wipe()
                scene.move(topic)
                scene.wait("n1 leads", lambda: scene.leads(topic, voters=1) == "n1")

    def test_one_of_two(self) -> None:
        """If this failed, a partition with two replicas would have no leader any more once one disk was replaced."""
        for seed, (dead, left) in enumerate((("n1", "n4"), ("n4", "n1"))):
            with on_the_way(seed, "n1", "n4") as (scene, topic):
                scene.wait("both vote", lambda: scene.leads(topic, voters=2) and not scene.moves(topic))
                scene.members[dead].away_s = 3.0, 3.0
                scene.members[dead].wipe()
                scene.wait("it leads alone", lambda left=left: scene.leads(topic, voters=1) == left)
                scene.wait("both vote again", lambda: scene.leads(topic, voters=2))


class RestoreTests(SynchronousTestCase):
    """A partition moves again and again while it is restored, under the faults of whole nodes."""

    def test_seeds_hold(self) -> None:
        """If this failed, a move or a replaced disk would take the offset of a restored record,
        or break a rule of Raft."""
        changes = restored = 0
        for seed in range(RESTORE_SEEDS):
            world = RestoringWorld(seed)
            world.run()
            leader = world.leader(PLACE.topic)
            assert leader is not None
            changes += len(leader.log.configs()) - 1
            restored += world.restorer.acknowledged
        self.assertGreater(changes, RESTORE_SEEDS * 3, "the members hardly changed")
        self.assertGreater(restored, RESTORE_SEEDS * 20, "hardly anything was restored")
