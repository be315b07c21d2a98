"""Reassignments in whole nodes take no offset (membership rule 4), also in logs in which earlier ones did."""

from contextlib import nullcontext
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.places import BackupDirectory
from nebula.broker.queues.led_partition import LedSharePartition
from nebula.cli import health
from nebula.model import TopicPartition
from nebula.testing.processes import eventually
from tests.backup.test_backup import back_up, records, restore
from tests.broker.mirrors.pair import Pair

TIER = "gate"
ALSO_TESTS = ("raft", "backup", "broker/mirrors")

TP = TopicPartition("orders", 0)


class MoveTests(SynchronousTestCase):
    """The partition is in `pair.new`, which has two nodes. `pair.old` gets its copies."""

    def setUp(self):
        self.pair = self.enterContext(Pair(nodes=2, retention_check=0.1)).start()
        self.client = self.pair.new.client
        self.client.create_topic("orders", 1, 1)
        self.first = self.client.leader(*TP).id
        self.second = 3 - self.first

    def move(self, *goal, takes_offsets=False):
        """Reassign the partition, and return its end offset."""
        earlier_level = mock.patch("nebula.cluster.state.ClusterState.changes_members_in_markers", return_value=False)
        with earlier_level if takes_offsets else nullcontext():
            self.client.move_replicas({TP: list(goal)})
            eventually("the reassignment ends", lambda: not self.client.moving() and self.replicas() == list(goal))
        return eventually("the end is known", lambda: max(0, self.client.offsets("orders")[0][1]))

    def replicas(self):
        return list(self.client.describe_topic("orders").partitions[0].replicas)

    def write_both_forms(self):
        """Leave records at the offsets 0, 3 and 4, with membership changes between them and after them."""
        self.client.publish("orders", "a", "first")
        self.assertEqual(self.move(self.first, self.second, takes_offsets=True), 3)
        self.client.publish("orders", "b", "second")
        self.assertEqual(self.move(self.second), 4)
        self.client.publish("orders", "b", "third")
        self.assertEqual(self.move(self.first), 5)

    def test_lag_agrees_with_the_metrics(self):
        """If this failed, a group would seem to lag behind the membership changes of an earlier release."""
        self.client.publish_many("orders", [(None, "job")] * 2)
        self.move(self.first, self.second, takes_offsets=True)
        self.assertEqual(self.move(self.second), 4)
        for offset, lag in ((1, 1), (2, 0), (3, 0)):
            self.client.reset_group("g", "orders", offset)
            (row,), (measured,) = self.client.group_lag("g", seconds=True), health.group_lag(self.client, "g")[0]
            self.assertEqual((row.end, row.lag, measured.end, measured.lag), (4, lag, 2, lag))
            self.assertApproximates(row.seconds, measured.seconds, 30)

    def test_workers_keep_their_jobs(self):
        """If this failed, jobs in progress would be delivered again at each step of a follower's reassignment."""
        self.client.publish("orders", None, "job")
        load = self.enterContext(
            mock.patch.object(LedSharePartition, "_load", autospec=True, side_effect=LedSharePartition._load)
        )
        with self.client.consume("orders", offset="earliest", group="g", protocol="share", timeout=60) as jobs:
            self.assertEqual(next(jobs).offset, 0)
            (led,) = load.call_args.args
            self.move(self.first, self.second)
            self.assertEqual((led.alive, led.machine.acquired_count), (True, 1))
            jobs.commit()
        self.assertEqual([row.lag for row in self.client.group_lag("g")], [0])

    def test_a_backup(self):
        """If this failed, a restore would shift the records of a partition that was moved."""
        self.write_both_forms()
        location, copy = BackupDirectory(str(self.pair.folder / "backup")), self.pair.old.client
        back_up(self.client, location)
        restore(copy, location)
        self.assertEqual(sorted(records(copy, "orders")), [(0, 0), (0, 3), (0, 4)])
        self.assertEqual(
            (records(copy, "orders"), copy.offsets("orders")), (records(self.client, "orders"), {0: (0, 5)})
        )

    def test_a_mirror(self):
        """If this failed, a mirror would shift records, or take the leader epochs without records for a divergence."""
        copy = self.pair.old
        copy.mirror("create", "new")
        self.write_both_forms()
        eventually("the copy is complete", lambda: copy.client.offsets("orders") == {0: (0, 5)})
        self.assertEqual(records(copy.client, "orders"), records(self.client, "orders"))
        copy.mirror("promote", "new", "--no-fence")

    def test_compaction_and_a_restart(self):
        """If this failed, compaction would remove a marker's members, and a start would find the earlier ones."""
        self.write_both_forms()
        configs = {"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0}
        self.client.alter_topic_configs("orders", configs)

        def is_compacted():
            self.client.publish("orders", "c", "later")
            return (0, 3) not in records(self.client, "orders")

        eventually("the log is compacted", is_compacted)
        end = self.client.offsets("orders")[0][1]
        self.pair.new.stop()
        self.pair.new.start()
        self.client = self.pair.new.client
        self.assertEqual(self.move(self.second), end)
        self.assertEqual(sorted(records(self.client, "orders"))[:2], [(0, 0), (0, 4)])
