"""Deferred syncs on simulated nodes with slow disks: latency, checkpoints and power cuts."""

from statistics import median

from twisted.logger import capturedLogs, formatEvent

from tests.broker.replicas.test_deferred_syncs import PARTITIONS, SYNC_S, DeferredSyncCase
from tests.support.simulator.cluster.saturated import divided_sync_rounds

TIER = "full"


class DeferredSyncTests(DeferredSyncCase):
    def test_a_record_waits_for_one_to_two_syncs(self):
        with self.slow_disks() as scene:
            delays = []

            def publish():
                sent_at = scene.clock.now
                published = scene.writer.client.publish("other", value=b"v", partition=len(delays) % 3)
                published.addCallback(lambda _place: delays.append(scene.clock.now - sent_at))

            scene.do(scene.admin.create_topic("other", 3, 3))
            scene.do(scene.writer.client.publish("other", value=b"v"))
            scene.run_for(1.0)
            self.stream(60, publish)
            self.assertGreater(min(delays), SYNC_S)
            self.assertLess(median(delays), 2.2 * SYNC_S)

    def test_a_checkpoint_syncs_the_segments_of_deferred_batches(self):
        with self.slow_disks() as scene:
            journals = [member.node.drain.journal for member in self.members]
            for _ in range(2):
                self.stream(PARTITIONS)
                scene.run_for(2 * SYNC_S)
                for member in self.members:
                    for replica in member.node.replicas.groups.values():
                        replica.refresh()
                    member.machine.process.later(0.0, member.node.drain.journal.checkpoint)
                scene.wait("the journals are empty", lambda: not any(journal.ring.used for journal in journals))
            for member in self.members:
                segments = [
                    each for path, each in member.machine.files.walk() if "t-" in path and path.endswith(".log")
                ]
                self.assertEqual([inode.durable == inode.seen for inode in segments], PARTITIONS * [True])
                member.cut_power()

    def test_no_deferred_batch_overtakes_a_write_that_waits(self):
        """If this failed, a record would be acknowledged although an earlier one of its partition is on no disk."""
        with divided_sync_rounds(), self.slow_disks() as scene:
            for number in range(200):
                for partition in range(PARTITIONS) if number % 25 == 0 else [number % PARTITIONS]:
                    scene.writer.publish(self.topic, partition)
                scene.run_for(0.002)
            scene.wait("the records are acknowledged", lambda: not scene.writer.waiting)
            with capturedLogs() as events:
                self.assert_a_power_loss_loses_nothing()
            self.assertNotIn("NEB-1303", "".join(map(formatEvent, events)))

    def test_all_nodes_lose_power(self):
        """The replay of the journal restores the acknowledged records; the end of the scene checks them."""
        with self.slow_disks():
            self.stream(30)
            self.assert_a_power_loss_loses_nothing()
