"""Gossip in large simulated clusters, and under long packet loss."""

from twisted.trial.unittest import SynchronousTestCase

from tests.gossip.world import World, all_alive

TIER = "full"


class Meeting(SynchronousTestCase):
    """Joining."""

    def test_newcomer_learns_of_all(self) -> None:
        """If this fails, the full state of a large cluster does not get into bounded datagrams, or is cut short."""
        world = World()
        nodes = [world.start(f"n{i}", i, [1]) for i in range(1, 61)]
        world.run_until(all_alive(nodes, 60), 20.0)
        newcomer = world.start("late", 99, [7])
        world.run_until(all_alive([newcomer], 61), 1.5)


class Death(SynchronousTestCase):
    """Failure detection."""

    def test_loss_kills_nobody(self) -> None:
        """If this fails, if a tenth of all datagrams is lost, healthy members are declared dead."""
        for seed in range(4):
            world = World(seed, loss=0.1)
            world.cluster(5)
            world.run(60.0)
            dead = [event for events in world.events.values() for event in events if event[1] == "dead"]
            self.assertEqual(dead, [])
