"""Identity: whose data directory it is, and the number that a node's name asks for."""

import contextlib
import json
import random

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.identity import Identity, preferred_id
from nebula.broker.disk.space import Space
from nebula.levels import NEWEST, OLDEST
from nebula.model import StartRefused
from tests.support.simulator.disk import SimulatedDisk

TIER = "quick"


class DirectoryTests(SynchronousTestCase):
    """Whose data directory it is."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.disk.makedirs("/d")

    def load(self, node: str = "n1") -> Identity:
        return Identity.load(self.disk, "/d", node, random.Random(1))

    def test_a_full_disk(self) -> None:
        """If this failed, a node whose disk is full would stop when it joins, or when an upgrade is finalized."""
        space = Space(self.disk, "/d", ballast=10_000)
        space.begin()
        identity = Identity.load(self.disk, "/d", "n1", random.Random(1), space)
        self.disk.capacity = self.disk.used()
        identity.adopt("c", ())
        self.assertEqual((self.load().cluster, space.full), ("c", True))

    def test_the_name_that_earlier_releases_read(self) -> None:
        """If this fails, an older release starts with data that it misreads, once there is no way back."""
        self.load()
        self.assertEqual(json.loads(self.disk.read_file("/d/identity.json"))["node"], "n1")
        self.load().adopt("c", ())
        self.assertIn("newer release", json.loads(self.disk.read_file("/d/identity.json"))["node"])
        self.assertEqual((self.load().node, self.load().level), ("n1", OLDEST))
        with self.assertRaisesRegex(StartRefused, "belongs to node n1 of cluster c. Start the node with --id n1,"):
            self.load("n2")

    def test_a_corrupt_file(self) -> None:
        """If this failed, a flipped bit would give the node another identity, turn off its security,
        or end it with a traceback."""
        identity = self.load()
        identity.adopt("c", ())
        identity.secure()
        inode, unstored = self.disk.inode("/d/identity.json"), {"run": "", "_space": None}
        for index in range(len(inode)):
            inode.flip(index, 0)
            with contextlib.suppress(StartRefused):
                self.assertEqual(vars(self.load()) | unstored, vars(identity) | unstored, index)
            inode.flip(index, 0)

    def test_a_newer_release(self) -> None:
        """If this fails, this release continues where a newer one has finished an upgrade."""
        self.load().reach(NEWEST + 1)
        with self.assertRaisesRegex(StartRefused, "NEB-1211"):
            self.load()


class NameTests(SynchronousTestCase):
    """The mapping of node names to node IDs."""

    def test_the_id_is_the_number_in_the_name(self) -> None:
        """If this failed, clients' tools would call n2 "node 1", and an operator would stop the wrong node."""
        names = {
            "n1": 1,
            "broker-12": 12,
            "node-03": 3,
            "nebula-0": 1000,
            "nebula-0.w2": 2000,
            "n1000": 0,
            "east": 0,
            "10.0.0.7": 7,
            "host-20261217": 0,
            "n2.w3": 2002,
            "east.w3": 0,
            "": 0,
        }
        self.assertEqual({name: preferred_id(name) for name in names}, names)
