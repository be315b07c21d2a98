"""Whole nodes on disks with slow syncs: the fast path keeps turning while a thread syncs its batches."""

from contextlib import contextmanager
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula import native
from nebula.broker.disk import sync_modes
from nebula.broker.replicas import attached_replicas, fast_path
from nebula.storage.journal import NodeJournal
from tests.broker.replicas.test_fast_path import fast_path_of
from tests.native.test_functions import compiled_extension
from tests.support.simulator.cluster import reactor
from tests.support.simulator.cluster.scene import Scene

TIER = "full"

SYNC_S, PARTITIONS = 0.01, 12


class DeferredSyncCase(SynchronousTestCase):
    """The fixture of `DeferredSyncTests`."""

    def setUp(self):
        self.patch(native, "EXTENSION", compiled_extension())
        self.patch(reactor, "WITH_FAST_PATH", 1.0)
        self.patch(reactor, "UNREST", (0.0,))
        self.patch(attached_replicas, "FEW_STALE", 0)

    @contextmanager
    def slow_disks(self, latency_s=SYNC_S):
        """A cluster whose nodes have noticed that their syncs are slow."""
        with Scene() as self.scene:
            self.topic = self.scene.create("t", PARTITIONS)
            self.members = list(self.scene.members.values())
            self.scene.run_for(1.0)
            for member in self.members:
                member.machine.files.latency_s = latency_s
            for partition in range(PARTITIONS):
                self.scene.publish(self.topic, 1, partition)
            self.stream(PARTITIONS, within_s=1.0)
            yield self.scene

    def stream(self, count, between=lambda: None, within_s=5 * SYNC_S):
        """Publish a record every few milliseconds, and wait for all of them."""
        for number in range(count):
            self.scene.writer.publish(self.topic, number % PARTITIONS)
            self.scene.run_for(0.003)
            between()
        self.scene.wait("the records are acknowledged", lambda: not self.scene.writer.waiting, within_s)

    def total(self, counter):
        return sum(getattr(fast_path_of(member).partitions, counter) for member in self.members)

    def assert_a_power_loss_loses_nothing(self):
        acknowledged = self.scene.acks
        for member in self.members:
            member.cut_power()
        self.scene.heal()
        ends = [self.scene.leader("t", partition).end.offset for partition in range(PARTITIONS)]
        self.assertEqual(sum(ends), acknowledged)


class DeferredSyncTests(DeferredSyncCase):
    def test_python_does_no_work_for_each_partition(self):
        """Periodic checks refresh the replicas, but not each of the 600 appends."""
        with self.slow_disks():
            self.patch(Scene, "acknowledged", lambda *_: None)  # this check refreshes replicas too
            self.patch(Scene, "in_deleted", lambda *_: False)
            before = self.total("refreshes"), self.total("attachments")
            self.stream(200)
            self.assertLess(self.total("refreshes") - before[0], 200)
            self.assertEqual(self.total("attachments"), before[1])

    def test_the_reactor_does_not_wait_for_a_sync(self):
        with self.slow_disks() as scene:
            process, delays = self.members[0].machine.process, []

            def time_an_event():
                due = scene.clock.now
                process.later(0.0, lambda: delays.append(scene.clock.now - due))

            self.stream(30, time_an_event)
            self.assertLess(max(delays), SYNC_S / 5)

    def test_the_batches_of_a_detached_replica_are_synced(self):
        def detach_all():
            for member in self.members:
                member.machine.process.later(0.0, fast_path_of(member).partitions.detach_all)

        with self.slow_disks():
            self.stream(PARTITIONS, detach_all)

    def test_batches_that_the_journal_refuses_are_synced_in_their_segments(self):
        with self.slow_disks():
            self.patch(NodeJournal, "_is_large", lambda *_: True)
            self.stream(1)

    def test_batches_beyond_the_limit_are_synced_by_python(self):
        with self.slow_disks():
            self.patch(fast_path, "MAX_DEFERRED_BYTES", 150)
            before = self.total("refreshes")
            self.stream(30)
            self.assertGreater(self.total("refreshes"), before)

    def test_the_fast_path_writes_the_frames_of_a_disk_that_takes_a_millisecond(self):
        self.patch(sync_modes, "LOCAL_FLUSH_MEMORY", sync_modes.LATEST)  # the disks are quick while the cluster starts
        with self.slow_disks(0.001):
            self.stream(30)
            self.assertEqual([member.node.data.log_syncs.in_place()[3] for member in self.members], 3 * [True])
            with mock.patch.object(NodeJournal, "write", side_effect=AssertionError("Python wrote a frame")):
                self.stream(30)
            self.assert_a_power_loss_loses_nothing()
