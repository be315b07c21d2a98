"""Scenes of whole nodes with many partitions or many power cuts."""

from collections import Counter

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.membership import MAX_REOPENS_AT_ONCE
from tests.support.simulator.cluster.member import Member
from tests.support.simulator.cluster.scene import Scene
from tests.system.simulation.test_scenes import ASLEEP_S

TIER = "full"


def known(member: Member) -> list[tuple[str, int]]:
    """The leader and the term of each partition, as a node knows them."""
    replicas = member.node.replicas.by_name if member.node is not None else {}
    return [(r.leader.node if r.leader is not None else "", r.term) for _place, r in sorted(replicas.items())]


class DurabilityTests(SynchronousTestCase):
    """Acknowledged writes are on disk."""

    def test_power_cuts_after_snapshots(self) -> None:
        """If this failed, nodes would forget topics, because a snapshot of the cluster's state was not on disk."""
        with Scene() as scene:
            for number in range(6):
                topic = scene.create(f"t{number}")
                scene.run_for(1.0)  # time for a snapshot
                for member in scene.members.values():
                    member.cut_power()
                scene.wait("a node leads", lambda topic=topic: scene.leads(topic))


class ManyPartitionsTests(SynchronousTestCase):
    """Idle partitions in such numbers that a start takes several turns."""

    def test_a_node_that_comes_back(self) -> None:
        """If this failed, each start of a node with thousands of partitions would begin thousands of elections."""
        with Scene() as scene:
            topic = scene.create("t", 3 * MAX_REOPENS_AT_ONCE)
            scene.run_for(ASLEEP_S)
            back = scene.members["n2"]
            back.away_s = 4.0, 4.0
            back.kill()
            others = [scene.members["n1"], scene.members["n3"]]
            scene.wait("the others lead all", lambda: {leader for leader, _term in known(others[0])} == {"n1", "n3"})
            scene.run_for(ASLEEP_S)
            self.assertIsNone(back.node)
            before = known(others[0])
            awake = Counter[int]()
            scene.wait("it is back", lambda: back.node is not None)
            while known(back) != before:
                for member in others:
                    awake.update(member.node.replicas.active.keys())
                scene.run_for(0.02)
            self.assertEqual(len(before), topic.partitions)
            self.assertLess(len(awake), 10)
