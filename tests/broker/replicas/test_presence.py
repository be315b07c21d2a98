"""Presence: which nodes are there, by what they say, by their connections, and by gossip."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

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
