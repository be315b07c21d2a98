"""write.caching: acknowledged from the page cache, on disk a little later, and as durable as said."""

import errno
import random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from nebula.broker.control.assigned_replicas import caches
from nebula.broker.replicas import drain
from nebula.cluster.topics import Topic
from nebula.records.batch import read_header
from nebula.records.record import build_batch
from tests.support.simulator.disk import SimulatedDisk
from tests.support.simulator.host import ManualHost

TIER = "quick"


class WriteCachingTests(SynchronousTestCase):
    """A cluster of one with one such topic."""

    def setUp(self) -> None:
        self.disk = SimulatedDisk()
        self.node = ManualHost(self.disk)
        self.replica = self.node.open(1, 1000)
        self.replica.configure(segment_bytes=1000, min_durable=1, caching=True)

    def publish(self, size: int = 50) -> Any:
        data = build_batch([(None, b"v" * size, (), 0)])
        done = self.replica.append(memoryview(data), read_header(data))
        self.node.run()
        return done

    def syncs(self) -> int:
        return sum(self.disk.operations.get(kind, 0) for kind in ("sync", "sync_dir", "replace"))

    def test_nobody_waits_for_the_disk(self) -> None:
        """Broken: the config is accepted and each publish waits for an fsync all the same."""
        before = self.syncs()
        self.assertEqual([self.successResultOf(self.publish()) for _ in range(30)], list(range(30)))
        self.assertEqual(self.syncs(), before)
        self.assertLess(self.replica.log.persisted, self.replica.log.end())

    def test_a_round_makes_it_durable(self) -> None:
        """Broken: it is on disk only when the kernel likes, or counts as durable when it is not."""
        for _ in range(30):
            self.publish()
        self.node.drain.sync_cached()
        self.assertEqual(self.replica.log.persisted, self.replica.log.end())
        end, before = self.replica.log.end(), self.syncs()
        self.node.drain.sync_cached()
        self.assertEqual(self.syncs(), before)  # nothing to do
        self.publish()
        for seed in range(5):
            self.disk.crash(random.Random(seed))
            self.assertGreaterEqual(ManualHost(self.disk).open(1, 1000).log.end().offset, end.offset)

    def test_much_is_not_left_for_later(self) -> None:
        """Broken: at 100 MB/s a second's worth is synced at once, and everybody's acknowledgement waits behind it."""
        self.patch(drain, "MAX_CACHED_BYTES", 500)
        before = self.syncs()
        for _ in range(10):
            self.publish(100)
        self.assertGreater(self.syncs(), before + 2)

    def test_a_failed_round_ends_the_node(self) -> None:
        """Broken: what was acknowledged is never on disk, and nobody hears of it (durability rule 3)."""
        self.publish()
        error = OSError(errno.EIO, "by this test")
        self.node.drain._log_syncs.request = lambda files, nbytes, done: done(error)
        self.assertRaises(OSError, self.node.drain.sync_cached)
        self.assertEqual(len(self.node.failures), 1)

    def test_switched_off(self) -> None:
        """Broken: what was cached before stays so, or the next publish is."""
        self.publish()
        self.replica.configure(segment_bytes=1000, min_durable=1, caching=False)
        before = self.syncs()
        self.publish()
        self.assertGreater(self.syncs(), before)
        self.assertEqual(self.replica.log.persisted, self.replica.log.end())

    def test_a_deleted_topic(self) -> None:
        """Broken: the round after a topic's end meets closed files and ends the node."""
        self.publish()
        self.replica.close()
        self.node.drain.sync_cached()
        self.assertEqual(self.node.failures, [])

    def test_never_for_internal_topics(self) -> None:
        """Broken: a power cut takes the offsets that groups have committed."""
        configs = {"write.caching": "true"}
        for name, wanted in (("t", True), ("__consumer_offsets", False)):
            self.assertEqual(caches(Topic(name, "id", (), configs)), wanted)
