"""Presence: which nodes are there, by what they say, by their connections, and by gossip."""

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.replicas.environment import counts_as_member
from nebula.model import Voter
from tests.support.simulator.host import ManualHost

TIER = "quick"

HEARTBEAT = 0.1


class PresenceTests(SynchronousTestCase):
    """A node that hears n2 and n3 at each heartbeat, as long as they say something."""

    def setUp(self) -> None:
        self.host = ManualHost()
        self.presence = self.host.presence
        self.talking = {"n2", "n3"}
        self.changes: list[tuple[set[str], set[str]]] = []
        self.presence.watch(lambda lost, back: self.changes.append((lost, back)))
        self.pass_time(1.0)

    def pass_time(self, seconds: float) -> None:
        for _ in range(round(seconds / HEARTBEAT)):
            self.host.now += HEARTBEAT
            self.host.heard.update(dict.fromkeys(self.talking, self.host.now))
            self.presence.tick()

    def test_silence(self) -> None:
        """Broken: a node that hangs keeps what it leads, for its connections are still there."""
        self.talking = {"n3"}
        self.pass_time(0.9)
        self.assertEqual((self.presence.there("n2"), self.changes), (True, []))
        self.pass_time(0.3)
        self.assertEqual((self.presence.there("n2"), self.changes), (False, [({"n2"}, set())]))
        self.talking = {"n2", "n3"}
        self.pass_time(0.1)
        self.assertEqual((self.presence.there("n2"), self.changes[1:]), (True, [(set(), {"n2"})]))

    def test_a_death(self) -> None:
        """Broken: what a dead node led waits for an election timeout, although its port refuses connections."""
        self.presence.died("n2")
        self.assertEqual((self.presence.there("n2"), self.presence.there("n3")), (False, True))
        self.assertEqual((self.presence.hears("n2"), self.presence.hears("n3")), (False, True))

    def test_gossip_reports_a_death(self) -> None:
        """Broken: a few lost datagrams cost a living node what it leads."""
        self.host.gossip_lost("n2")
        self.assertTrue(self.presence.there("n2"))
        self.talking = {"n3"}
        self.host.now += 1.5
        self.host.gossip_lost("n2")
        self.assertFalse(self.presence.there("n2"))

    def test_this_node_was_away(self) -> None:
        """Broken: a process that slept takes all others for dead when it wakes, and stands in every group."""
        self.host.now += 5
        self.presence.tick()
        self.assertEqual(self.changes, [])

    def test_a_stranger(self) -> None:
        """Broken: a node that never said anything is listed to clients."""
        self.assertFalse(self.presence.there("n9"))

    def test_a_majority_needs_connected_voters_that_are_heard(self):
        """If this failed, a leader would count a silent or disconnected node, or take half for a majority."""
        voters = [Voter(f"n{number}", "i") for number in range(1, 6)]
        self.host.connected = lambda voter: voter.node in ("n2", "n3")
        self.presence.died("n3")
        self.assertEqual(
            [self.presence.reaches_majority(voters[0], voters[:size]) for size in (1, 2, 3, 4, 5)],
            [True, True, True, False, False],
        )
        self.assertFalse(self.presence.reaches_majority(voters[0], voters[1:4]))

    def test_whom_a_hello_names_as_a_member(self):
        """If this failed, a node would take a stranger's hello for proof that it belongs to that cluster."""
        hello = {"cluster": "c", "node": "n2", "voters": [], "members": ["n1", "n2"]}
        for change in (
            {},
            {"cluster": ""},
            {"node": "n1"},
            {"members": "n1"},
            {"members": ["n10"]},
            {"voters": [["n2", "i"]]},
        ):
            self.assertEqual(counts_as_member(hello | change, "n1"), not change, change)
