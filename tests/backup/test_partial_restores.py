"""Backups of a real broker that are interrupted, or restored in part."""

from contextlib import closing, contextmanager

from confluent_kafka import Consumer

from nebula.backup.catalog import BackupFailed
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.places import BackupDirectory
from nebula.backup.restore_points import choose_catalog
from nebula.client import NebulaClient
from nebula.client.core.membership.commits import CommittedOffset
from nebula.errors import ClientError
from nebula.model import TopicPartition
from nebula.testing.processes import eventually
from tests.backup.test_backup import BackupCase, Interrupted, back_up, interrupted, records, restore
from tests.cli.running import nebula

TIER = "full"


class BackupTests(BackupCase):
    def test_interruptions(self):
        """Broken: an interrupted backup or restoration would have to begin anew, or would double records."""
        self.fill("orders")
        self.assertRaises(Interrupted, back_up, self.client, self.place, on_progress=interrupted)
        self.assertRaises(BackupFailed, choose_catalog, self.place, None)
        back_up(self.client, self.place)
        self.assertRaises(Interrupted, restore, self.other, self.place, on_progress=interrupted)
        with NebulaClient(self.new.bootstrap, delivery_timeout=2) as producer:
            self.assertIn("being restored", str(self.assertRaises(ClientError, producer.publish, "orders", "k", "v")))
        other = back_up(self.other, BackupDirectory(self.directory + "/other"))
        self.assertIn("topic orders (it is being restored", str(other.catalog.incomplete))
        restore(self.other, self.place)
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))

    def test_consumers_that_start_during_a_restore(self):
        """If this failed, they would process the records before their groups' positions again."""
        self.client.create_topic("orders", 1, 1)
        self.client.publish_many("orders", [(None, str(number)) for number in range(10)])
        for group in ("python", "librdkafka"):
            self.client.reset_group(group, "orders", 7)
        ClusterAccess(self.client).set_share_offsets("queue", {TopicPartition("orders", 0): 7})
        back_up(self.client, self.place)
        restore = ("backup", "restore", self.place.path, "-b", self.new.bootstrap)
        self.assertEqual(nebula(*restore, "--keep-closed").code, 0)

        @contextmanager
        def consumers():
            """Yield a function that returns the offsets which each consumer gets within a moment."""
            settings = {"bootstrap.servers": self.new.bootstrap, "group.id": "librdkafka", "log_level": 0}
            with (
                NebulaClient(self.new.bootstrap, timeout=2) as client,
                client.consume("orders", group="python") as records,
                client.consume("orders", group="queue", protocol="share") as jobs,
                closing(Consumer(settings | {"auto.offset.reset": "earliest"})) as other,
            ):
                other.subscribe(["orders"])
                yield lambda: [
                    *([each.offset for each in reader.poll(timeout=0.3)] for reader in (records, jobs)),
                    [each.offset() for each in other.consume(10, 0.3)],
                ]

        with consumers() as poll:
            self.assertEqual([poll() for _ in range(8)], [[[], [], []]] * 8)
            self.assertIn("have members: librdkafka, python, queue.", nebula(*restore).err)
        self.assertEqual(nebula(*restore).code, 0)
        seen = [[], [], []]

        def has_all():
            for offsets, more in zip(seen, poll(), strict=True):
                offsets += more
            return all(9 in offsets for offsets in seen)

        with consumers() as poll:
            eventually("each consumer has the last record", has_all)
        self.assertEqual(seen, [[7, 8, 9]] * 3)

    def test_a_topic_that_someone_else_has_created(self):
        """If this failed, such a topic would pass for restored beside a closed one:
        its records and all groups would be lost."""
        self.fill("orders", 100)
        self.client.create_topic("audit", 1, 1)
        self.client.publish("audit", "k", "old")
        self.client.create_topic("idle", 1, 1, {"retention.ms": 10**10})
        self.client.reset_group("billing", "orders", 20)
        starts = {TopicPartition("orders", 0): 30}
        ClusterAccess(self.client).set_share_offsets("packing", starts)
        back_up(self.client, self.place)
        restore = ("backup", "restore", self.place.path, "-b", self.new.bootstrap)
        self.assertEqual(nebula(*restore, "-t", "orders", "--keep-closed").code, 0)
        for topic in ("audit", "idle"):
            self.other.create_topic(topic, 1, 1)
        self.other.publish("audit", "k", "new")
        self.assertIn("already has a topic 'audit'", nebula(*restore).err)
        self.other.delete_topic("audit")
        self.assertEqual(nebula(*restore, "-t", "audit").code, 0)
        moved = {TopicPartition("orders", 1): 25}
        ClusterAccess(self.other).commit("billing", {tp: CommittedOffset(at) for tp, at in moved.items()})
        ran = nebula(*restore)
        self.assertEqual((ran.code, "except for retention.ms=10000000000 of topic idle" in ran.err), (1, True))
        self.assertEqual(self.other.group_offsets("billing"), self.client.group_offsets("billing") | moved)
        self.assertEqual(ClusterAccess(self.other).share_starts("packing"), starts)

    def test_what_is_whole_comes_back(self):
        """Broken: one damaged file keeps all else from being restored,
        or a missing one is passed over without a word."""
        for topic in ("damaged", "missing", "whole"):
            self.fill(topic, **{"retention.ms": -1})
        self.client.reset_group("billing", "whole", 60)
        topics = back_up(self.client, self.place).catalog.topics
        damaged, missing = (
            next(name for name in self.place.names() if f"{topics[topic].id}/0/" in name)
            for topic in ("damaged", "missing")
        )
        data = bytearray(self.place.read(damaged))
        data[100] ^= 1
        self.place.write(damaged, bytes(data))
        self.place.remove([missing])
        self.assertRaises(
            Interrupted, restore, self.other, self.place, on_progress=lambda count: count and interrupted(count)
        )
        ran = nebula("backup", "restore", self.place.path, "-b", self.new.bootstrap)
        self.assertEqual(ran.code, 1)
        lost = records(self.client, "damaged").items() - records(self.other, "damaged").items()
        self.assertEqual(sorted(place for place, _record in lost), [(0, offset) for offset in range(len(lost))])
        self.assertIn(f"offsets 0 to {len(lost) - 1} of damaged-0 ({damaged} is corrupt at byte 0)", ran.err)
        self.assertLess(len(lost), 100, "the batches behind the damaged one are whole")
        self.assertIn("of missing-0 (their file is missing)", ran.err)
        self.assertNotIn("To resume", ran.err)
        self.assertEqual(records(self.other, "whole"), records(self.client, "whole"))
        self.assertEqual(self.other.group_offsets("billing"), self.client.group_offsets("billing"))
        for topic in topics:
            self.other.publish(topic, "k", "open")

    def test_groups_stay_within_their_topics(self):
        """Broken: a group that had read records of an open transaction skips as many new ones."""
        self.client.create_topic("orders", 1, 1)
        self.client.publish_many("orders", [("k", "old")] * 5)
        writer, place = self.old.client(transactional_id="t"), TopicPartition("orders", 0)
        with writer.transaction():
            writer.publish_many("orders", [("k", "in work")] * 20)
            self.client.reset_group("billing", "orders", 25)
            ClusterAccess(self.client).set_share_offsets("packing", {place: 25})
            back_up(self.client, self.place)
        restore(self.other, self.place)
        self.assertEqual(self.other.group_offsets("billing"), {place: 5})
        self.assertEqual(ClusterAccess(self.other).share_starts("packing"), {place: 5})
