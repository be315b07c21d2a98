"""Cluster formation: the conditions for founding and joining, and the messages of a waiting node."""

import random
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.cluster_formation import (
    ClusterFormation,
    FormationDecision,
    FormationStep,
    build_hello,
    decide_formation,
)
from nebula.broker.control.identity import Identity
from nebula.broker.replicas.environment import Hello
from nebula.broker.security.trust.stage import SecurityStage
from nebula.levels import NEWEST, OLDEST, Level
from nebula.model import Voter
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"

THREE = frozenset({"n1", "n2", "n3"})


def hello(
    node: str = "n1", members: frozenset[str] = THREE, cluster: str = "", voters: Any = (), level: Level = OLDEST
) -> Hello:
    """Return a peer's hello."""
    return {
        "node": node, "incarnation": f"disk-{node}", "cluster": cluster, "voters": voters, "members": sorted(members),
        "host": node, "port": 5000, "level": level, "founded": level if cluster else 0,
    }  # fmt: skip


class DecisionTests(SynchronousTestCase):
    """An empty node's decision, on every hello."""

    def choice(self, node: str, hellos: Mapping[str, Hello], members: frozenset[str] = THREE) -> FormationDecision:
        return decide_formation(Voter(node, f"disk-{node}"), members, hellos)

    def test_alone(self) -> None:
        """If this fails, a single node waits indefinitely."""
        local_voter = Voter("n1", "disk-n1")
        self.assertEqual(
            self.choice("n1", {}, frozenset({"n1"})),
            FormationDecision(FormationStep.CREATE, voters=(local_voter,), founded=NEWEST),
        )

    def test_one_of_them_founds_it_when_all_are_there(self) -> None:
        """If this fails, two nodes found two clusters, or a majority founds one without the third's data."""
        alone = self.choice("n1", {"n2": hello("n2")})
        self.assertIs(alone.step, FormationStep.WAIT)
        self.assertRegex(alone.why, "n3 cannot be reached yet")
        everybody = {name: hello(name) for name in THREE}
        choices = {name: self.choice(name, {n: h for n, h in everybody.items() if n != name}) for name in THREE}
        wait = FormationDecision(FormationStep.WAIT, why="waiting for n1 to create the cluster")
        voters = tuple(Voter(name, f"disk-{name}") for name in sorted(THREE))
        create = FormationDecision(FormationStep.CREATE, voters=voters, founded=OLDEST)
        self.assertEqual(choices, {"n1": create, "n2": wait, "n3": wait})

    def test_a_founder_with_an_older_release(self) -> None:
        """If this fails, the new cluster uses from its first moment what one of its nodes does not know."""
        self.assertEqual(self.choice("n1", {"n2": hello("n2", level=NEWEST), "n3": hello("n3")}).founded, OLDEST)

    def test_other_lists_of_peers(self) -> None:
        """If this failed, a mistyped --peers would create two clusters,
        or a node would wait indefinitely without giving the reason."""
        chosen = self.choice("n1", {"n2": hello("n2"), "n3": hello("n3", frozenset({"n1", "n3"}))})
        self.assertEqual(
            chosen.why, "n3 is configured with the nodes n1, n3, but this node with n1, n2, n3: correct --peers"
        )

    def test_a_cluster_already_exists(self) -> None:
        """If this fails, two wiped nodes of three found a new cluster over the third's data."""
        old = [["n1", "an-older-disk"], ["n3", "disk-n3"]]
        other_hello = hello("n3", cluster="c", voters=old)
        self.assertEqual(
            self.choice("n1", {"n2": hello("n2"), "n3": other_hello}), FormationDecision(FormationStep.JOIN, "c")
        )
        self.assertEqual(self.choice("n1", {"n3": other_hello}), FormationDecision(FormationStep.JOIN, "c"))
        founders = Voter("n1", "an-older-disk"), Voter("n3", "disk-n3")
        self.assertEqual(
            self.choice("n3", {"n1": other_hello}), FormationDecision(FormationStep.TAKE_UP, "c", founders, OLDEST)
        )


class ClusterFormationTests(SynchronousTestCase):
    """An empty node."""

    def setUp(self) -> None:
        self.hellos: dict[str, Hello] = {}
        self.disk = SimulatedDisk()
        self.disk.makedirs("/d")
        self.identity = Identity(self.disk, "/d/identity.json", "n1", "disk-n1")
        self.formation = ClusterFormation(self.identity, THREE, lambda: self.hellos, random.Random(1))

    def test_a_waiting_node_gives_the_reason(self) -> None:
        """If this fails, a node that serves nobody does not say why."""
        self.assertFalse(self.formation.tick())
        self.assertEqual(
            self.formation.awaited, "its first start requires all of --peers, and n2, n3 cannot be reached yet"
        )
        self.assertEqual(self.identity.cluster, "")

    def test_founds_once(self) -> None:
        """If this fails, a hello that comes after the birth makes the node forget its cluster."""
        self.hellos = {name: hello(name) for name in ("n2", "n3")}
        self.assertTrue(self.formation.tick())
        cluster = self.identity.cluster
        self.assertRegex(cluster, "^[0-9a-f]{32}$")
        self.assertEqual([voter.node for voter in self.identity.voters], ["n1", "n2", "n3"])
        self.assertFalse(self.formation.tick())
        self.assertEqual(self.identity.cluster, cluster)

    def test_joins(self) -> None:
        """If this fails, a new node of an old cluster counts itself among its founders,
        and votes before it knows anything."""
        self.hellos = {"n2": hello("n2", cluster="c", voters=[["n2", "disk-n2"]])}
        self.assertTrue(self.formation.tick())
        self.assertEqual((self.identity.cluster, self.identity.voters), ("c", ()))

    def test_the_hello_has_the_current_state(self):
        """If this failed, peers would misjudge this node's level, disk or security stage."""
        self.identity.adopt("c", (self.identity.me,), OLDEST)
        self.identity.reach(NEWEST)
        self.identity.reach(OLDEST)
        addresses = SimpleNamespace(raft_address=("h", 6), gossip=("h", 5))
        hello_sent = build_hello(self.identity, THREE, addresses, Mock(stage=SecurityStage.READY), Mock(full=True))
        expected = {"level": NEWEST, "founded": OLDEST, "finalized": NEWEST, "full": True, "port": 5, "raft": 6}
        self.assertEqual(hello_sent, hello_sent | expected | {"secured": SecurityStage.READY, "run": self.identity.run})
        self.assertEqual(build_hello(self.identity, THREE, addresses)["secured"], SecurityStage.OPEN)

    def test_a_peer_with_more_peers_prevents_founding(self):
        """If this failed, nodes with overlapping --peers could found two clusters."""
        self.hellos = {"n2": hello("n2"), "n3": hello("n3", THREE | {"n0"})}
        self.assertFalse(self.formation.tick())


class WithoutPeersTests(SynchronousTestCase):
    """An empty node without peers, which other machines can reach."""

    def setUp(self):
        self.hellos, self.dialled = {}, False
        disk = SimulatedDisk()
        disk.makedirs("/d")
        self.identity = Identity(disk, "/d/identity.json", "n1", "disk-n1")
        self.formation = ClusterFormation(
            self.identity, frozenset({"n1"}), lambda: self.hellos, random.Random(1), lambda: self.dialled
        )
        self.formation.is_listening = True

    def test_a_node_joins_the_cluster_that_names_it(self):
        """If this fails, the first node of a cluster founds a second one after it has lost its disk."""
        self.assertFalse(self.formation.tick())
        self.hellos = {"n2": hello("n2", cluster="c")}
        self.assertTrue(self.formation.tick())
        self.assertEqual((self.identity.cluster, self.identity.voters), ("c", ()))

    def test_a_single_node_founds_alone_despite_other_connections(self):
        """If this fails, a new node joins a cluster that dials a former user of its address,
        or founds with a node that does not expect it."""
        self.hellos = {"n2": hello("n2"), "x": hello("x", cluster="c") | {"members": ["x", "y"]}}
        self.formation.is_listening = False
        self.assertTrue(self.formation.tick())
        self.assertEqual([voter.node for voter in self.identity.voters], ["n1"])

    def test_a_node_waits_if_a_secured_cluster_dials_it(self):
        """If this fails, a node that has lost the secret together with its disk founds a second cluster."""
        self.dialled, self.formation.is_listening = True, False
        self.assertFalse(self.formation.tick())
        self.assertIn("--join", self.formation.awaited)
