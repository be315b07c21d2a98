"""A node's handling of the peers that it rejects."""

from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.network.foreign_peers import MAX_REPORTED_PEERS, RECENT_S, START_S, ForeignPeers
from nebula.levels import NEWEST, OLDEST, is_too_old, supports_level

TIER = "quick"


def hello(name, cluster="other", **more):
    return {
        "node": name, "incarnation": "i", "cluster": cluster, "voters": [], "members": [], "host": "h", "port": 1,
        "level": NEWEST, **more
    }  # fmt: skip


OWN = hello("n1", "mine", finalized=NEWEST)


class ForeignPeersTests(SynchronousTestCase):
    def node(self, contacts=("n2", "n3"), members=()):
        self.clock, self.refused, self.lines = Clock(), [], []
        peers = ForeignPeers("n1", contacts, lambda: members, "./data_n1", self.clock, self.refused.append)
        peers.log = SimpleNamespace(warn=lambda form, **fields: self.lines.append(form.format(**fields)))
        return peers

    def test_a_new_node_ends_if_all_its_peers_are_foreign(self):
        """Broken: a node on another cluster's directory runs beside its intended cluster,
        or the operator is told to erase it."""
        peers = self.node()
        peers.met(hello("n2"), OWN, "n2")
        peers.met(hello("n3"), OWN, None)  # anyone may connect
        self.assertEqual(self.refused, [])
        for _connection in range(2):
            peers.met(hello("x"), OWN, "n3")
        (refused,) = self.refused
        for said in ("NEB-1205", "keep ./data_n1", "mine", "other", "n2, n3", "--peers"):
            self.assertIn(said, str(refused))

    def test_a_running_node_continues(self):
        """Broken: whoever takes the addresses of a node's peers ends the node."""
        peers = self.node()
        peers.met(hello("n2"), OWN, "n2")
        self.clock.advance(START_S)
        peers.met(hello("n3"), OWN, "n3")
        self.assertEqual((self.refused, peers.refusals()), ([], []))

    def test_each_peer_is_logged_once(self):
        """Broken: a foreign peer that keeps connecting fills the log, or the list of health problems."""
        peers = self.node()
        for _ in range(100):
            peers.met(hello("n9"), OWN, None)
        self.assertEqual(len(self.lines), 1)
        for number in range(2 * MAX_REPORTED_PEERS):
            peers.met(hello(f"x{number}"), OWN, None)
        self.assertEqual((len(self.lines), list(peers.problems())), (MAX_REPORTED_PEERS, []))

    def test_a_member_that_founded_again_does_not_end_this_node(self):
        """Broken: a good node cannot restart because its only peer has lost its disk and founded a second cluster."""
        peers = self.node(contacts=["n2"], members={"n1", "n2", "n3"})
        peers.met(hello("n2", voters=[["n2", "i"]]), OWN, "n2")
        (problem,) = peers.problems()
        self.assertEqual((self.refused, problem.about), ([], "n2"))
        self.assertIn("Restart n2 with --peers", problem.todo)

    def test_a_lone_node_that_another_cluster_claims_ends(self):
        """Broken: a node that lost its disk acknowledges records in a second cluster."""
        peers = self.node(contacts=(), members={"n1"})
        peers.met(hello("n2", members=["n1", "n2"]), OWN, None)
        self.assertIn("--peers n2:h:1", str(self.refused[0]))

    def test_a_lone_node_that_is_claimed_later_is_not_ready(self):
        """Broken: a second cluster passes its readiness check, or fails it after the other cluster is gone."""
        peers = self.node(contacts=(), members={"n1"})
        self.clock.advance(START_S)
        peers.met(hello("n2", members=["n1", "n2"]), OWN, None)
        self.assertEqual((self.refused, len(peers.refusals())), ([], 1))
        self.clock.advance(RECENT_S)
        self.assertEqual((peers.refusals(), list(peers.problems())), ([], []))

    def test_a_misconfigured_peer_claims_nothing(self):
        """Broken: a node with a wrong directory, or with malformed hellos, makes a healthy node unready."""
        for members, stray in (
            ({"n1"}, hello("n2", members=["n1", "n2"], voters=[["n2", "i"]])),
            ({"n1"}, hello("n1", voters=[["n1", "i"]])),
            ({"n1", "n3"}, hello("n2", members=["n1", "n2"])),
            ({"n1"}, hello("n2", members=7, voters=[7, []])),
        ):
            peers = self.node(contacts=(), members=members)
            peers.met(stray, OWN, None)
            self.assertEqual((self.refused, peers.refusals()), ([], []))

    def test_an_empty_node_beside_an_old_cluster(self):
        """If this failed, a new node would join a cluster of an older release, and finalize it without an operator."""
        self.assertFalse(is_too_old(hello("n2", "", level=OLDEST, finalized=1)))
        for level in OLDEST - 1, OLDEST:
            self.node().met(hello("n2", level=level, finalized=OLDEST - 1), hello("n1", "", finalized=1), "n2")
            self.assertRegex(str(self.refused.pop()), "(?s)NEB-1212 n2 .*stop all nodes.*one node at a time")

    def test_an_older_release_is_named(self):
        """Broken: a replacement machine with an old release fails, and no node says why."""
        peers, old = self.node(), hello("n3", "", level=OLDEST - 1)
        self.assertEqual((supports_level(old, OWN), supports_level(OWN, old)), (False, True))
        peers.met(old, OWN, "n3")
        (problem,) = peers.problems()
        self.assertIn("release of Nebula on n3", problem.todo)
        self.assertIn("NEB-1212", self.lines[0])
        self.assertEqual(self.refused, [])

    def test_a_new_node_ends_if_its_release_is_too_old(self):
        """Broken: an empty node joins a cluster whose commands it cannot apply."""
        self.node().met(hello("n2", level=NEWEST + 1, finalized=NEWEST + 1), hello("n1", "", finalized=1), "n2")
        self.assertIn("NEB-1212", str(self.refused[0]))
