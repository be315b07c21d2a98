"""Whole nodes change the members of a topic that is being restored, and no step takes an offset (membership rule 4)."""

from collections.abc import Iterator
from contextlib import contextmanager

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.storm.topics import OperatedTopic
from tests.support.simulator.cluster.member import NEVER
from tests.support.simulator.cluster.restoring import PLACE, Restorer
from tests.support.simulator.cluster.scene import Scene

TIER = "full"


@contextmanager
def restoring(*nodes: str) -> Iterator[tuple[Scene, OperatedTopic]]:
    """A partition on `nodes` with some restored records, whose offsets are checked at the end."""
    with Scene() as scene:
        topic = OperatedTopic(PLACE.topic, 1, len(nodes), {}, scene.history.topic("unused"), scene.topics.groups)
        restorer = Restorer(scene, "restorer")
        scene.do(restorer.create(len(nodes)))
        scene.move(topic, *nodes)
        scene.wait("it is there", lambda: not scene.moves(topic), every=10)
        restorer.begin(restorer.restore())
        scene.wait("records are restored", lambda: restorer.acknowledged > 3)
        yield scene, topic
        before = restorer.acknowledged
        scene.wait("the restore goes on", lambda: restorer.acknowledged > before + 3)
        scene.heal()
        scene.wait("the restore ends", lambda: not restorer.works)
        scene.run_for(1.0)
    restorer.check()


class MoveTests(SynchronousTestCase):
    """Each path that changes members."""

    def test_the_new_replica_dies_as_it_is_promoted(self) -> None:
        """If this failed, the old replica would wait indefinitely for the commit of a marker that names a dead
        voter."""
        with restoring("n1") as (scene, topic):
            old = scene.replica("n1", topic)
            assert old is not None
            scene.move(topic, "n3")
            scene.wait(
                "n1 stands to promote n3",
                lambda: old.members.learners and old.members.changing_in_marker,
            )
            scene.members["n3"].away_s = NEVER
            scene.members["n3"].wipe()
            scene.wait("two vote", lambda: len(old.members.voters) == 2)
            scene.wait("n1 leads alone", lambda: scene.leads(topic, voters=1) == "n1", 5.0)
            scene.members["n3"].start()
            scene.wait("n3 has it after all", lambda: scene.leads(topic, voters=1) == "n3")

    def test_one_of_two_disks_is_replaced(self) -> None:
        """If this failed, going on alone or adding the new disk would cost a record its offset."""
        with restoring("n1", "n2") as (scene, topic):
            scene.members[scene.leader_of(topic).name].wipe()
            scene.wait("one leads alone", lambda: scene.leads(topic, voters=1))
            scene.wait("both vote again", lambda: scene.leads(topic, voters=2))
