"""The atlas: which nodes may have a fault at the same time."""

import time
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from nebula.testing.storm.atlas import Atlas

TIER = "quick"

NODES = ("n1", "n2", "n3", "n4")


class ExclusiveTests(SynchronousTestCase):
    def test_a_partial_failure_is_alone(self) -> None:
        """If this failed, a storm would demand progress while a second fault leaves no healthy majority."""
        atlas, rng = Atlas(["n1", "n2", "n3", "n4"]), Random(1)
        other = atlas.take(rng)
        self.assertEqual(atlas.take(rng, exclusive=True), ())
        atlas.give(other)
        (name,) = atlas.take(rng, loses=True, exclusive=True)
        atlas.lost()
        stopped = next(node_name for node_name in ("n1", "n2") if atlas.take_this(node_name))
        atlas.give([stopped])
        self.assertEqual(atlas.take(rng), ())
        atlas.give([name])
        self.assertEqual(atlas.take(rng, exclusive=True), ())
        atlas.whole(name)
        self.assertEqual(len(atlas.take(rng, exclusive=True)), 1)


class AtlasTests(SynchronousTestCase):
    """Four nodes."""

    def setUp(self) -> None:
        self.atlas = Atlas(NODES)
        self.rng = Random(1)

    def test_wanted_nodes(self) -> None:
        """If this failed, a link outage would cut another link than the chosen one, or take a node that has a fault."""
        self.assertEqual(self.atlas.take(self.rng, wanted=["n3"]), ("n3",))
        self.assertEqual(self.atlas.take(self.rng, wanted=["n3"]), ())
        self.atlas.give(["n3"])
        self.assertEqual(sorted(self.atlas.take(self.rng, 2, wanted=["n4", "n2"])), ["n2", "n4"])

    def test_few_nodes_at_the_same_time(self) -> None:
        """If this failed, a storm would leave no majority for most of its time, and test nothing."""
        first, second = self.atlas.take(self.rng), self.atlas.take(self.rng)
        self.assertEqual((len(first), len(second), len({*first, *second})), (1, 1, 2))
        self.assertEqual(self.atlas.take(self.rng), ())
        self.assertEqual(self.atlas.take(self.rng, len(NODES)), ())
        self.atlas.give(first)
        self.assertEqual(len(self.atlas.take(self.rng)), 1)

    def test_all_nodes_at_once(self) -> None:
        """If this failed, no storm would show that a cluster survives the end of all its processes."""
        self.assertEqual(self.atlas.take(self.rng, 1000), NODES)
        self.assertEqual(self.atlas.take(self.rng), ())

    def test_one_lost_disk(self) -> None:
        """If this failed, a storm would destroy two copies of a record and blame the cluster."""
        (name,) = self.atlas.take(self.rng, loses=True)
        self.assertEqual(self.atlas.take(self.rng), ())  # the others must first have everything
        self.atlas.lost()
        (other,) = self.atlas.take(self.rng)
        self.atlas.give([name])
        self.atlas.give([other])
        self.assertEqual(self.atlas.take(self.rng, loses=True), ())
        self.atlas.whole(name)
        self.assertEqual(len(self.atlas.take(self.rng, loses=True)), 1)

    def test_no_disk_is_lost_amid_faults(self) -> None:
        """If this failed, a disk would be lost while another node lacks the newest records."""
        self.atlas.take(self.rng)
        self.assertEqual(self.atlas.take(self.rng, loses=True), ())

    def test_calm(self) -> None:
        """If this failed, an operation that a fault interrupted would count as a fault of the cluster,
        or the other way round."""
        started_at = time.monotonic()
        self.assertTrue(self.atlas.calm_since(started_at))
        names = self.atlas.take(self.rng)
        self.assertFalse(self.atlas.calm_since(time.monotonic()))
        self.atlas.give(names)
        self.assertFalse(self.atlas.calm_since(started_at))
        self.assertTrue(self.atlas.calm_since(time.monotonic()))

    def test_a_lost_disk_counts_until_its_own_node_has_recovered(self) -> None:
        """If this failed, a storm would destroy a second replica before the first is repaired."""
        self.atlas.give(self.atlas.take(self.rng, loses=True, wanted=["n1"]))
        self.atlas.whole("n2")
        self.assertEqual((self.atlas.take(self.rng, loses=True), self.atlas.calm_since(time.monotonic())), ((), False))
        self.atlas.take_this("n2")
        self.assertEqual(self.atlas.take(self.rng, alone=True), ())
