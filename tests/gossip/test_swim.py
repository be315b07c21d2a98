"""SWIM in a simulated network of datagrams."""

import random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from nebula.gossip import MAX_DATAGRAM, GossipCluster, Member
from nebula.gossip.failure_detection import Table
from nebula.gossip.member import Claim, Status
from tests.support.tiers import in_tier

TIER = "quick"

Address = tuple[str, int]


class Net:
    """A simulated network of members."""

    def __init__(self, size: int, loss: float = 0.0) -> None:
        self.now, self.loss, self.rng = 0.0, loss, random.Random(1)
        self.nodes: dict[Address, GossipCluster] = {}
        self.cut: set[Address] = set()
        for i in range(size):
            self.add(f"n{i}", 5000 + i)

    def add(self, name: str, port: int, generation: int = 1) -> GossipCluster:
        member = Member(name, f"disk-{name}", "h", port, "1", {})
        node = GossipCluster(member, "c", [("h", 5000)], random.Random(port), self.now, generation)
        self.nodes["h", port] = node
        return node

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            self.now += 0.05
            for address, node in self.nodes.items():
                if address not in self.cut:
                    node.tick(self.now)
            for _ in range(3):
                for address, node in list(self.nodes.items()):
                    for data, to in node.outgoing():
                        assert len(data) <= MAX_DATAGRAM
                        lost = self.rng.random() < self.loss or address in self.cut or to in self.cut
                        if not lost and to in self.nodes:
                            self.nodes[to].receive(data, address, self.now)

    def seen(self, by: int, name: str) -> str:
        return self.nodes["h", 5000 + by].members()[name].status


class SwimTests(SynchronousTestCase):
    """Membership."""

    def test_everybody_is_known_and_stays_alive_under_loss(self) -> None:
        """If this failed, nodes that join through one seed would not find each other."""
        net = Net(6, loss=0.1)
        net.run(6)
        for node in net.nodes.values():
            self.assertEqual({n: s.status for n, s in node.members().items()}, {f"n{i}": "alive" for i in range(6)})

    def test_a_dead_member_is_found_and_a_returned_one_too(self) -> None:
        """If this failed, a node that comes back under a new address would stay dead for the others."""
        net = Net(4)
        net.run(3)
        net.cut.add(("h", 5003))
        net.run(8)
        self.assertEqual(net.seen(0, "n3"), "dead")
        net.add("n3", 5009, generation=50)
        net.run(4)
        self.assertEqual((net.seen(0, "n3"), net.nodes["h", 5000].members()["n3"].member.port), ("alive", 5009))

    def test_a_false_suspicion_is_refuted(self) -> None:
        """If this failed, a short silence would remove a healthy node."""
        net = Net(4)
        net.run(3)
        net.cut.add(("h", 5002))
        net.run(0.9)
        net.cut.clear()
        net.run(5)
        self.assertEqual(net.seen(0, "n2"), "alive")

    def test_leaving_is_no_death(self) -> None:
        """If this failed, a planned stop would look like a failure."""
        net = Net(3)
        net.run(3)
        net.nodes["h", 5002].leave(net.now)
        net.run(1)
        self.assertEqual(net.seen(0, "n2"), "left")

    @given(st.binary(max_size=1500))
    @in_tier("gate")
    def test_hostile_datagrams(self, data: bytes) -> None:
        """If this failed, one datagram could crash a node (scenario 78)."""
        net = Net(1)
        net.nodes["h", 5000].receive(data, ("evil", 1), 0.0)
        self.assertEqual(set(net.nodes["h", 5000].members()), {"n0"})

    def test_another_cluster_is_ignored(self) -> None:
        """If this failed, two clusters that meet would merge (scenario 55)."""
        net = Net(1)
        other = net.add("x", 5007)
        other.set_cluster("other")
        net.run(3)
        self.assertEqual(set(net.nodes["h", 5000].members()), {"n0"})


class TableTests(SynchronousTestCase):
    """One member's table of the others."""

    def test_the_dead_of_others_are_not_learned(self) -> None:
        """If this failed, members that are long gone would go round indefinitely (rule 2 of `gossip/cluster.py`)."""
        claims: list[Claim] = []
        table = Table(10, 1.0, 2.0, claims.append)
        for status in (Status.DEAD, Status.LEFT):
            self.assertFalse(table.apply(Claim(Member("n9", "i", "h", 1), status, 3), 0.0))
        self.assertEqual((len(table), claims), (0, []))
        self.assertTrue(table.apply(Claim(Member("n9", "i", "h", 1), Status.ALIVE, 4), 0.0))

    def table(self):
        """A full table of the live members a to d. A suspicion lasts from 1 to 2 seconds."""
        table = Table(4, 1.0, 2.0, lambda _claim: None)
        for name in "abcd":
            table.apply(self.claim(name, Status.ALIVE), 0)
        return table

    def claim(self, name, status, number=5, by="", port=1):
        return Claim(Member(name, "i", "h", port), status, number, by)

    def test_only_independent_confirmations_shorten_a_suspicion(self):
        """If this failed, one node's repeated or outdated suspicion would declare a member dead early."""
        for others, number, deadline in (("bb", 5, 2), ("cd", 4, 2), (["", ""], 5, 2), ("c", 5, 1.37), ("cd", 5, 1)):
            table = self.table()
            table.apply(self.claim("a", Status.SUSPECT, by="b"), 0)
            for name in others:
                table.apply(self.claim("a", Status.SUSPECT, number, name), 0.5)
            for now, status in ((deadline - 0.01, Status.SUSPECT), (deadline, Status.DEAD)):
                table.expire(now, 60, 6)
                self.assertEqual(table.get("a").status, status, others)

    def test_a_refutation_or_a_pause_prevents_a_death(self):
        """If this failed, a running member would be declared dead."""
        table = self.table()
        for name, number in (("a", 6), ("b", 5)):
            table.apply(self.claim(name, Status.SUSPECT), 0)
            table.apply(self.claim(name, Status.ALIVE, number), 0)
        table.shift(10)
        for now, expected in ((11, ["alive", "suspect"]), (12, ["alive", "dead"])):
            table.expire(now, 60, 6)
            self.assertEqual([table.get(name).status for name in "ab"], expected)

    def test_how_long_former_members_are_kept(self):
        """If this failed, a stale message could revive a member that was forgotten too early."""
        table = self.table()
        table.apply(self.claim("a", Status.DEAD), 90)
        table.apply(self.claim("b", Status.LEFT), 90)
        table.shift(10)
        self.assertEqual([table.expire(100 + age, 60, 6) for age in (6, 7, 60, 61)], [[], ["b"], [], ["a"]])

    def test_a_full_table_drops_only_the_longest_dead(self):
        """If this failed, new members would displace live ones, or the table would grow without limit."""
        table = self.table()
        for now, name in enumerate("cb", 1):
            table.apply(self.claim(name, Status.DEAD), now)
        table.apply(self.claim("a", Status.SUSPECT), 0)
        for name, expected in (("e", "abde"), ("f", "adef"), ("g", "adef")):
            table.apply(self.claim(name, Status.ALIVE), 3)
            self.assertEqual("".join(table.states()), expected)

    def test_only_a_higher_number_moves_a_member(self):
        """If this failed, another node's suspicion could change a member's address."""
        table = self.table()
        for number, port in ((5, 1), (6, 2)):
            table.apply(self.claim("a", Status.SUSPECT, number, port=2), 0)
            self.assertEqual(table.get("a").member.port, port)
