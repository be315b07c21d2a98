"""Backups and mirrors of a topic and its schedule topic that end at different moments."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import place_at
from nebula.broker.mirrors.partition_copy import PartitionCopy
from nebula.broker.mirrors.promotion import PromotionFinisher
from nebula.cluster.configs import UNRECONCILED
from nebula.cluster.topics import TopicManager
from nebula.records.schedules import DUE
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_backup import back_up
from tests.backup.test_schedule_reconciliation import ALL, FIRST, OWN, SECOND, RestoreCase, all_delivered, schedule_four
from tests.broker.mirrors.pair import Pair
from tests.broker.schedules.test_schedules import SCHEDULES, folder, status
from tests.cli.running import nebula

TIER = "full"
ALSO_TESTS = ("broker/mirrors", "broker/schedules")


class RestoreTests(RestoreCase):
    def test_each_part_of_a_delivery_may_be_missing(self):
        """If this failed, a restore from a tier or from a mirror's backup would lose or repeat a scheduled record."""
        short = {FIRST: self.before[FIRST]}
        no_tombstones, no_receipt = {OWN: self.before[OWN]}, {OWN: (0, self.before[OWN][1] + 2)}
        for number, spans in enumerate((short, no_tombstones, short | no_tombstones, short | no_receipt)):
            ran = self.restore(spans, f"copy{number}")
            self.assertEqual((ran.code, all_delivered(self.new, f"copy{number}")), (0, ALL), ran)

    def test_a_recreated_target(self):
        """If this failed, a restore would bring back the records of a deleted topic."""
        with mock.patch.object(TopicManager, "schedules_of", return_value=None):  # 0.4.0 kept the schedules
            self.client.delete_topic("jobs")
        self.client.create_topic("jobs", 2)
        self.assertEqual((self.restore({}, "copy").code, all_delivered(self.new, "copy")), (0, ["pending"]))

    def test_a_backup_that_compaction_may_overtake(self):
        """If this failed, a slow backup would succeed without the schedules that were delivered and
        compacted meanwhile."""
        self.client.alter_topic_configs(SCHEDULES, {"min.compaction.lag.ms": 0})
        self.assertEqual(self.restore({}, "unchanged").code, 0)
        ran = self.restore(self.before, "changed")
        self.assertEqual((ran.code, "min.compaction.lag.ms" in ran.err), (1, True))


def declare_two(broker):
    """Each partition gets a record every two hours. The first are delivered."""
    client = broker.client()
    client.create_topic("jobs", 2)
    for partition in range(2):
        client.publish("jobs", "k", "v", partition=partition, every=7200, schedule_id=str(partition))
    broker.advance(hours=2)
    return client


def hours_delivered(broker, topic="jobs"):
    """For each partition, the times of its occurrences in hours after the first."""
    client, found = broker.client(), []
    eventually("the schedules run", lambda: client.schedules(topic)[0].state == "running")
    broker.advance(seconds=0)
    for partition in range(2):
        times = [int(dict(each.headers)[DUE]) for each in client.consume(topic, partition, until_end=True)]
        found.append([(each - times[0]) / 3_600_000 for each in times])
    return found


class RecurringRestoreTests(RestoreCase):
    schedule = staticmethod(declare_two)

    def test_each_part_of_a_delivery_may_be_missing(self):
        """If this failed, a restore would lose or repeat an occurrence, or end the recurrence."""
        short, no_progress = {FIRST: self.before[FIRST]}, {OWN: self.before[OWN]}
        cuts = {}, short, no_progress, short | no_progress, short | {OWN: (0, self.before[OWN][1] + 2)}
        self.new.advance(hours=4)
        for number, spans in enumerate(cuts):
            ran = self.restore(spans, f"copy{number}")
            self.assertEqual((ran.code, hours_delivered(self.new, f"copy{number}")), (0, [[0, 2]] * 2), ran)
        self.new.advance(hours=2)
        for number in range(len(cuts)):
            self.assertEqual(hours_delivered(self.new, f"copy{number}"), [[0, 2, 4]] * 2)


class MirrorTests(SynchronousTestCase):
    def mirror_without(self, *behind, schedule=schedule_four):
        """A mirror in which these partitions lack the source's last delivery."""
        pair = self.enterContext(Pair()).start()
        old, read = schedule(pair.old.broker), PartitionCopy.read
        pair.new.mirror("create", "old")
        for topic in ("jobs", SCHEDULES):
            pair.wait_for_copy(topic)

        def read_others(copy, row, pace):
            return read(copy, row | {"records": b""} if copy.tp in behind else row, pace)

        self.patch(PartitionCopy, "read", read_others)
        pair.old.broker.advance(hours=2)
        others = {FIRST, SECOND, OWN}.difference(behind)
        ends = ClusterAccess(old).offsets(others)
        eventually("the others are copied", lambda: ClusterAccess(pair.new.client).offsets(others) == ends)
        return pair

    def test_a_promotion_without_the_source(self):
        """If this failed, a failover would lose a record whose tombstone was copied first."""
        pair = self.mirror_without(FIRST)
        pair.old.stop()
        self.assertIn("scheduled 1 record again", pair.new.mirror("promote", "old", "--now"))
        self.assertEqual(all_delivered(pair.new.broker), ALL)

    def check_recurring(self, behind):
        pair = self.mirror_without(behind, schedule=declare_two)
        pair.old.stop()
        pair.new.broker.advance(hours=4)
        pair.new.mirror("promote", "old", "--now")
        self.assertEqual(hours_delivered(pair.new.broker), [[0, 2]] * 2)
        pair.new.broker.advance(hours=2)
        self.assertEqual(hours_delivered(pair.new.broker), [[0, 2, 4]] * 2)

    def test_an_occurrence_whose_record_was_not_copied(self):
        """If this failed, a failover would lose an occurrence."""
        self.check_recurring(FIRST)

    def test_an_occurrence_whose_progress_was_not_copied(self):
        """If this failed, a failover would repeat an occurrence."""
        self.check_recurring(OWN)

    def test_the_nodes_reconcile_after_a_restart(self):
        """If this failed, a promotion would be finished only while its command, and its node, keep running."""
        pair = self.mirror_without(OWN)
        with mock.patch.object(PromotionFinisher, "tick"):
            pair.new.client.order(1, "mirror-promote", '{"name": "old", "now": true}')
            self.assertEqual(pair.new.run("schedule", "reconcile", "jobs").code, 1)
            pair.new.stop()
        pair.new.start()
        self.assertEqual(all_delivered(pair.new.broker), ALL)
        self.assertIn("removed 2 schedules", pair.new.mirror("promote", "old"))

    def test_a_restored_mirror(self):
        """If this failed, a restored mirror would deliver beside its source,
        or repeat a record whose tombstone it never got."""
        pair, path = self.mirror_without(OWN), str(folder(self) / "kept")
        back_up(pair.new.client, place_at(path))
        third = self.enterContext(Broker(sources_file=str(pair.sources)))
        client = third.client()
        third.advance(hours=6)
        self.assertEqual(nebula("backup", "restore", path, "-b", third.bootstrap).code, 0)
        eventually("both are adopted", lambda: len(client.report("mirrors")["mirrors"][0]["partitions"]) == 3)
        self.assertEqual((status(client).state, status(client).pending), ("paused", 3))
        self.assertIn("removed 2 schedules", nebula("mirror", "delete", "old", "--yes", "-b", third.bootstrap).err)
        self.assertEqual((all_delivered(third), client.topic_configs(SCHEDULES)[UNRECONCILED].value), (ALL, ""))
