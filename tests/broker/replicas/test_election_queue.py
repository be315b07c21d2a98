"""Many sleeping groups lose their leaders at once, or have none yet: how much is done for it, counted in messages."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control import replica_mover
from nebula.broker.control.replica_mover import BACK_FOR_S, ReplicaMover
from nebula.broker.replicas import election_queue
from nebula.broker.replicas.replica import Replica
from nebula.raft import messages as m
from tests.broker.replicas.test_dormancy import VOTERS, World

TIER = "full"

GROUPS = 120


class ElectionQueueTests(SynchronousTestCase):
    """Three nodes; every third group is led by each of them."""

    def setUp(self) -> None:
        self.patch(election_queue, "MAX_ELECTIONS", 15)
        self.world = World(GROUPS)
        for number, name in enumerate(self.world.nodes):
            for group in range(number, GROUPS, 3):
                self.world.nodes[name].replicas.groups[group].raft.campaign()
        self.world.run(6)
        self.world.kinds.clear()
        self.assertEqual([len(node.replicas.active) for node in self.world.nodes.values()], [1, 1, 1])

    def leaders(self) -> list[str]:
        """Who leads each group, as all nodes that are there see it."""
        there = [node for name, node in self.world.nodes.items() if name not in self.world.cut]
        seen = [[self._leader(node.replicas.groups[group]) for group in range(GROUPS)] for node in there]
        self.assertEqual(seen[1:], seen[:-1])
        return seen[0]

    def _leader(self, replica: Replica) -> str:
        leader = replica.raft.leader
        return leader.node if leader is not None else ""

    def lose(self, name: str) -> None:
        self.world.cut.add(name)
        for node in self.world.nodes.values():
            if node.me.node != name:
                node.died(name)

    def test_a_node_that_dies(self) -> None:
        """If this failed, the death of one node would wake every group of the cluster, and elections would get in each
        other's way: seconds without leaders where tenths would do."""
        before = self.leaders()
        self.lose("n3")
        awake = 0
        for _ in range(100):
            self.world.run(0.02)
            awake = max(awake, *(len(self.world.nodes[name].replicas.active) for name in ("n1", "n2")))
        after = self.leaders()
        lost = [group for group in range(GROUPS) if before[group] == "n3"]
        self.assertEqual(
            [after[group] for group in range(GROUPS) if group not in lost],
            [before[group] for group in range(GROUPS) if group not in lost],
        )
        self.assertEqual({after[group] for group in lost}, {"n1", "n2"})
        self.assertLessEqual(awake, len(lost) + 1, "groups of others' were woken")
        self.assertEqual(self.world.kinds[m.PreVote], len(lost), "each group has one candidate, and one election")
        self.assertEqual(self.world.kinds[m.Vote], len(lost))

    def test_they_sleep_again_without_it(self) -> None:
        """If this failed, groups elected after a node's death would stay awake until it is back, for most of a core."""
        self.lose("n3")
        self.world.run(4)
        self.assertEqual([len(self.world.nodes[name].replicas.active) for name in ("n1", "n2")], [1, 1])

    def test_a_node_that_returns(self) -> None:
        """If this failed, a node that comes back would wake all groups of the cluster,
        or would hold elections for them."""
        before = self.leaders()
        self.lose("n3")
        self.world.run(4)
        elected = [group for group in range(GROUPS) if before[group] == "n3"]
        self.world.kinds.clear()
        self.world.delivered.clear()
        self.world.restart("n3")
        self.world.run(4)
        self.assertNotIn("n3", self.leaders())
        self.assertEqual(self.world.kinds[m.Vote], 0)
        self.assertLessEqual(set(self.world.delivered), {0, *elected}, "the others had nothing to say")
        for group in range(1, GROUPS):
            leader = self.world.leader(group)
            self.assertEqual(leader.raft.progress(VOTERS[2]), leader.raft.end(), group)

    def test_a_leader_with_another_disk(self) -> None:
        """If this failed, whoever wipes a node and starts it again at once would leave idle partitions without a
        leader for ever."""
        led = [group for group, name in enumerate(self.leaders()) if name == "n3"]
        self.world.replace_disk("n3")
        self.world.run(6)
        others = [self.world.nodes[name].replicas.groups for name in ("n1", "n2")]
        for group in led:
            leaders = {self._leader(groups[group]) for groups in others}
            self.assertEqual(len(leaders), 1, group)
            self.assertIn(leaders.pop(), ("n1", "n2"), group)

    def test_all_nodes_start(self) -> None:
        """If this failed, a cluster whose nodes all start would hold several elections for each group, and with
        thousands of groups no end of them."""
        terms = [self.world.leader(group).raft.term for group in range(GROUPS)]
        self.world.restart("n1", "n2", "n3")
        for number, name in enumerate(self.world.nodes):
            for group in range(number, GROUPS, 3):
                self.world.nodes[name].dormancy.election_queue.first(self.world.nodes[name].replicas.groups[group])
        self.world.run(6)
        self.assertEqual(self.leaders()[1:4], ["n2", "n3", "n1"])
        self.assertEqual(
            [self.world.leader(group).raft.term - terms[group] for group in range(1, GROUPS)], [1] * (GROUPS - 1)
        )
        self.assertEqual([len(node.replicas.active) for node in self.world.nodes.values()], [1, 1, 1])

    def test_the_first_cannot_be_elected(self) -> None:
        """If this failed, a group whose next leader lacks something would stay without one."""
        first, second = self.world.nodes["n1"].me, self.world.nodes["n2"].me
        group = next(g for g in range(2, GROUPS, 2) if self.world.leader(g).raft.me.node == "n3")
        self.world.cut.add(first.node)
        self.successResultOf(self.world.publish(group))
        self.world.cut.clear()
        self.lose("n3")
        self.world.run(5)
        self.assertEqual(self.world.leader(group).raft.me, second)
        self.assertEqual(self.leaders()[group], second.node)

    def test_alone(self) -> None:
        """If this failed, the last node of three would ask for votes that nobody can give, for every
        group, all the time."""
        self.lose("n2")
        self.lose("n3")
        self.world.run(6)
        node = self.world.nodes["n1"]
        self.assertEqual([p.group for p in node.replicas.groups.values() if p.leads], [])
        self.assertEqual(len(node.replicas.active), 1)
        self.world.restart("n2")
        self.world.run(6)
        self.assertEqual(set(self.leaders()[1:]), {"n1", "n2"})

    def test_leaderships_are_given_back_in_order(self) -> None:
        """If this failed, a node that thousands of groups prefer would get them all in one turn,
        two seconds after its return."""
        self.patch(replica_mover, "HANDED_BACK", 5)
        node, goals = self.world.nodes["n2"], dict.fromkeys(range(1, GROUPS), VOTERS)
        looking = ReplicaMover(node.replicas, node.connected, lambda _group, _goal: None)
        looking.tick(0.0, goals)
        self.assertEqual(looking.handing, 0)
        looking.tick(BACK_FOR_S, goals)
        self.assertEqual(looking.handing, 5)
        self.world.run(1)
        self.assertEqual(self.leaders().count("n2"), GROUPS // 3 - 5)
