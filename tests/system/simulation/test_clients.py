"""Simulated clusters of one partition, as producers and readers see them."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.simulator.partition.observed import ObservedWorld
from tests.support.simulator.partition.world import World

TIER = "full"
ALSO_TESTS = ("broker/replicas", "raft")

PRODUCER_SEEDS = 40
CLIENT_SEEDS = 60


class ClientTests(SynchronousTestCase):
    """The responses to clients are correct, and remain so."""

    def test_producers_hold(self) -> None:
        """If this failed, a producer that tries again has a record stored twice,
        elsewhere than it was told, or never."""
        answered = 0
        for seed in range(PRODUCER_SEEDS):
            for world in (
                World(seed, seconds=6.0, producing=True),
                World(seed, producing=True, turmoil=True, seconds=4.0),
            ):
                world.run()
                assert world.producing is not None
                answered += world.producing.answered
        self.assertGreater(answered, PRODUCER_SEEDS * 100, "hardly anything was stored")

    def test_what_clients_see(self) -> None:
        """If this failed, a client gets an old answer from a deposed leader, or records that are not
        committed, or skips some."""
        answered = read = 0
        for seed in range(CLIENT_SEEDS):
            for extra in ({}, {"turmoil": True}, {"cleaning": True}, {"rot": True}):
                world = ObservedWorld(seed, seconds=5.0, **extra)
                world.run()
                answered, read = answered + world.answered, read + world.read
        self.assertGreater(answered, CLIENT_SEEDS * 100, "hardly a question was answered")
        self.assertGreater(read, CLIENT_SEEDS * 100, "hardly anything was stored")
