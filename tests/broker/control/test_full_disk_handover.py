"""A leader whose disk is full: others have room, and lead."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.membership import FullDiskHandover
from nebula.broker.replicas.environment import Hello
from nebula.model import NodeName
from tests.broker.control.test_cluster_formation import hello
from tests.broker.replicas.test_dormancy import World


class Links:
    """What the other nodes said last."""

    def __init__(self) -> None:
        self.said: dict[NodeName, Hello] = {name: {**hello(name), "incarnation": "i"} for name in ("n1", "n2", "n3")}

    def hellos(self) -> dict[NodeName, Hello]:
        return self.said

    def call(self, *_call: Any) -> Any:
        raise AssertionError("nobody is asked")


class Space:
    """A disk that somebody else fills."""

    full = False


class FullDiskHandoverTests(SynchronousTestCase):
    """Three replicas of one partition."""

    def setUp(self) -> None:
        self.world, self.links, self.space = World(2), Links(), Space()
        self.world.run(6)
        self.leader = self.world.leader(1)
        me = self.leader.raft.me.node
        self.others = sorted({"n1", "n2", "n3"} - {me})
        self.way: Any = FullDiskHandover(self.world.nodes[me].replicas, self.links, self.space)  # type: ignore[arg-type]

    def tick(self) -> bool:
        changed: bool = self.way.tick()
        self.world.run(2)
        return changed

    def test_somebody_with_room_leads(self) -> None:
        """If this failed, one full disk would stop publishes to a third of all partitions, though two nodes have room."""
        self.assertFalse(self.tick())
        self.assertTrue(self.leader.leads)
        self.space.full = True
        self.links.said[self.others[0]]["full"] = True
        self.assertTrue(self.tick(), "the others do not hear of it, and give leadership back")
        self.assertEqual(self.world.leader(1).raft.me.node, self.others[1])
        self.assertFalse(self.tick())
        self.space.full = False
        self.assertTrue(self.tick())

    def test_nobody_has_room(self) -> None:
        """If this failed, nodes without room would pass leadership round and round, and reads would stop with every turn."""
        self.space.full = True
        for name in self.others:
            self.links.said[name]["full"] = True
        term = self.leader.raft.term
        self.tick()
        self.assertEqual((self.leader.leads, self.leader.raft.term), (True, term))
