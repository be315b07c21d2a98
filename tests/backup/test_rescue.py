"""`nebula log rescue`: retention, and the positions of groups at new offsets."""

import os
import shutil
import time
from glob import glob
from tempfile import mkdtemp
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.cluster_access import ClusterAccess, ShareProgress, StoredOffset
from nebula.backup.rescue import OffsetTranslation, Rescue
from nebula.backup.survivor import Survivor
from nebula.client.core.membership.commits import CommittedOffset
from nebula.cluster.shares.spans import StoredSpan
from nebula.model import TopicPartition
from nebula.records.committed_progress import WorkerCommit
from nebula.testing import Broker
from tests.backup.test_backup import Interrupted, interrupted
from tests.backup.test_schedule_reconciliation import ALL, all_delivered, schedule_four
from tests.broker.schedules.test_schedules import SCHEDULES, folder
from tests.cli.running import Ran, nebula

TIER = "full"

FIRST, SECOND = TopicPartition("orders", 0), TopicPartition("orders", 1)
MONTH_MS = 30 * 86_400_000


class RescueTests(SynchronousTestCase):
    """The lost node has the offsets 4 to 9 of two partitions, a month old."""

    def setUp(self) -> None:
        directory = mkdtemp()
        self.addCleanup(shutil.rmtree, directory)
        self.data = os.path.join(directory, "data_n1")
        with Broker(directory=directory) as old:
            client = old.client()
            client.create_topic("orders", 2, 1, {"retention.ms": 2 * MONTH_MS})
            rows = [(None, str(n), (), int(time.time() * 1000) - MONTH_MS) for n in range(10)]
            for partition in range(2):
                client.publish_many("orders", rows, partition=partition)
                client.delete_records("orders", partition, 4)
            client.alter_group_configs("middle", {"consumer.session.timeout.ms": "50000"})
            for group, offsets in {"middle": (7, 10), "behind": (1, 99), "unknown": (-1, 5)}.items():
                ClusterAccess(client).commit(
                    group, dict(zip((FIRST, SECOND), map(CommittedOffset, offsets), strict=True))
                )
        self.new = self.enterContext(Broker())
        self.client = self.new.client()

    def rescue(self, *words: str) -> Ran:
        ran = nebula("log", "rescue", *words, "-b", self.new.bootstrap)
        self.assertEqual(ran.code, 0, ran.err)
        return ran

    def test_groups_go_on_at_the_same_record(self) -> None:
        """If this failed, groups would skip or repeat records, or the unknown offset -1 would become a position."""
        self.assertNotIn("retention.ms", self.rescue(self.data, "--yes").err)
        found = {group.name: self.client.group_offsets(group.name) for group in self.client.groups()}
        wanted = {"middle": {FIRST: 3, SECOND: 6}, "behind": {FIRST: 0, SECOND: 6}, "unknown": {SECOND: 1}}
        self.assertEqual(found, wanted)

    def test_after_an_interruption(self) -> None:
        """If this failed, a rerun would succeed and leave the temporary configs for good, or publish the records
        twice."""
        first, cluster = Rescue(Survivor(self.data)), ClusterAccess(self.client)
        first.plan(cluster)
        self.assertRaises(Interrupted, first.run, cluster, interrupted)
        self.assertIn("orders: an earlier rescue was interrupted", self.rescue(self.data, "--yes").err)
        own = {name: each.value for name, each in self.client.topic_configs("orders").items() if each.source == 1}
        self.assertEqual(own, {"retention.ms": str(2 * MONTH_MS)})
        dry_run = self.rescue(self.data)
        self.assertNotIn("interrupted", dry_run.err)
        self.assertRegex(dry_run.out, r"orders +0 +6 +6\n")
        self.assertIn("skipped: 12 records that the cluster had already", self.rescue(self.data, "--yes").err)
        self.assertEqual(self.client.offsets("orders"), {0: (0, 6), 1: (0, 6)})
        self.assertEqual(self.client.group_offsets("middle"), {FIRST: 3, SECOND: 6})

    def test_into_a_topic_that_is_in_use(self) -> None:
        """If this failed, groups would skip the topic's own records."""
        self.client.create_topic("orders", 1, 1)
        self.client.publish_many("orders", [(None, "new")] * 2)
        self.client.reset_group("behind", "orders", 1)
        self.assertRegex(self.rescue(self.data).out, r"orders +0 +6 +0\n")  # its own records do not count
        self.assertIn("unknown", self.unknown_offsets().out)
        ran = self.rescue(self.data, "-c", "retention.ms=-1", "--yes")
        self.assertIn("orders-0 also has other records", ran.err)
        self.assertEqual(self.client.topic_configs("orders")["retention.ms"].value, "-1")
        self.assertEqual(self.client.group_offsets("middle"), {FIRST: 0, SECOND: 6})
        self.assertEqual(self.client.group_offsets("behind"), {FIRST: 1, SECOND: 6})

    def unknown_offsets(self) -> Ran:
        """A dry run while the new partition has no leader, which must not read as "0 records"."""
        with mock.patch.object(ClusterAccess, "available_offsets", return_value={}):
            return self.rescue(self.data)

    def test_groups_of_one_partition(self) -> None:
        """If this failed, groups would begin anew in a partition that a second survivor supplies,
        or nobody would hear of lost groups."""
        (directory,) = glob(f"{self.data}/partitions/*-orders-1")
        ran = self.rescue(directory, "--yes")
        self.assertNotIn("some groups", ran.err)
        self.assertIn("replace those in the cluster: middle", ran.err)
        self.assertEqual(self.client.group_offsets("unknown"), {SECOND: 1})
        shutil.rmtree(*glob(f"{self.data}/partitions/*-__consumer_offsets-0"))
        self.assertIn("will not be rescued: the positions of some groups", self.rescue(self.data).err)

    def test_one_partition(self) -> None:
        """If this failed, a partition that is rescued by itself would get default retention,
        with or without the controller's log."""
        (directory,) = glob(f"{self.data}/partitions/*-orders-0")
        self.assertIn("do not get a position in a: behind, middle", self.rescue(directory, "--to", "a", "--yes").err)
        shutil.rmtree(*glob(f"{self.data}/partitions/00000000-*"))
        self.assertIn("it is created with retention.ms=-1", self.rescue(directory, "--to", "b", "--yes").err)
        found = [
            (len(self.client.offsets(topic)), self.client.topic_configs(topic)["retention.ms"].value) for topic in "ab"
        ]
        self.assertEqual(found, [(2, str(2 * MONTH_MS)), (1, "-1")])
        self.assertEqual(self.client.groups(), [])


class ScheduleTests(SynchronousTestCase):
    def rescued(self, behind: str) -> list[str]:
        """The deliveries after the rescue of a node whose replicas of the topic `behind` lack the last delivery."""
        disk = folder(self)
        with Broker(directory=str(disk / "new")) as old:
            schedule_four(old)
        shutil.copytree(disk / "new", disk / "earlier")
        with Broker(directory=str(disk / "new")) as old:
            old.advance(hours=4)
        for path in (disk / "new").glob(f"data_n1/partitions/*[0-9]-{behind}-*"):
            shutil.rmtree(path)
            shutil.copytree(disk / "earlier" / path.relative_to(disk / "new"), path)
        with Broker() as new:
            ran = nebula("log", "rescue", str(disk / "new/data_n1"), "--yes", "-b", new.bootstrap)
            self.assertEqual((ran.code, f"some records of {behind}-" in ran.err), (1, True), ran)
            return all_delivered(new)

    def test_the_target_is_behind(self) -> None:
        """If this failed, a rescue would lose the last deliveries."""
        self.assertEqual(self.rescued("jobs"), ALL)

    def test_the_schedules_are_behind(self) -> None:
        """If this failed, a rescue would repeat the last deliveries."""
        self.assertEqual(self.rescued(SCHEDULES), ALL)


class TranslationTests(SynchronousTestCase):
    def test_a_workers_finished_records(self) -> None:
        """If this failed, a worker would skip unfinished records that have got the offsets of finished ones."""
        stored = StoredOffset(*WorkerCommit([0, 3], 5, {}, []).encode())
        for olds, metadata in (range(5), stored.metadata), ((0, 2, 3, 4), ""), (range(4), ""):
            translation = OffsetTranslation(0, [0, 5])
            for new, old in enumerate(olds):
                translation.published(old, new)
            self.assertEqual(translation.commit(stored), StoredOffset(0, metadata))

    def test_gaps_and_other_records(self) -> None:
        """If this failed, other jobs than the finished ones would count as finished,
        also those published during the rescue."""
        spans = [StoredSpan(11, 13, 4, 0), StoredSpan(13, 21, 2, 1), StoredSpan(21, 40, 2, 1)]
        translation = OffsetTranslation(0, [10, 11, 13, 21, 40])
        for old, new in ((10, 0), (13, 1), (20, 2), (21, 3), (30, 5)):
            translation.published(old, new)
        wanted = ShareProgress(0, [StoredSpan(1, 3, 2, 1), StoredSpan(3, 4, 2, 1)])
        self.assertEqual((translation.position(ShareProgress(10, spans)), translation.is_exact), (wanted, False))
