"""Backups of a real broker, and their way back into another one."""

import contextlib
import errno
import json
import os
import shutil
import tarfile
from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cached_property
from pathlib import Path
from tempfile import mkdtemp
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup.catalog import BackupFailed, Catalog, CatalogOffset, CatalogTopic
from nebula.backup.checking import verify_backup
from nebula.backup.cluster_access import ClusterAccess
from nebula.backup.making import BackupWriter
from nebula.backup.places import PARTIAL_SUFFIX, BackupDirectory, BackupFile, place_at
from nebula.backup.procedures import Restore, RestoreOptions, create_backup
from nebula.backup.restore_points import catalogs, choose_catalog, prune
from nebula.backup.restoring import Restorer, TopicToRestore
from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl
from nebula.client.core.administration.admin import TopicCalls
from nebula.client.core.consuming.offsets import Fetched
from nebula.errors.client import OutOfOrderSequence, UnsupportedByBroker
from nebula.model import DecodeError, TopicPartition
from nebula.testing import Broker
from tests.broker.mirrors.test_old_sources import message_set
from tests.cli.running import nebula
from tests.support.tiers import in_tier

TIER = "quick"


def ignore(_value):
    pass


class Interrupted(Exception):
    pass


def interrupted(_count):
    raise Interrupted


def back_up(client, place, topics=None, on_progress=ignore, now=None):
    cluster = ClusterAccess(client)
    return create_backup(cluster, place, topics or (), 100, ignore, lambda _total: nullcontext(on_progress), now)


def restore(client, place, topics=(), on_progress=ignore, configs=None, on_note=ignore):
    procedure = Restore(place, RestoreOptions(topics=topics, configs=configs or {}), client.cluster_id)
    return procedure.run(ClusterAccess(client), on_note, lambda _total: nullcontext(on_progress))


def records(client: NebulaClient, topic: str) -> dict:
    return {
        (each.partition, each.offset): (each.key, each.value, each.headers, each.timestamp)
        for each in client.consume(topic, until_end=True)
    }


class BackupCase(SynchronousTestCase):
    """The fixture of `BackupTests`, here and in other modules."""

    def setUp(self):
        self.directory = mkdtemp()
        self.addCleanup(shutil.rmtree, self.directory)
        self.place = BackupDirectory(os.path.join(self.directory, "kept"))
        self.start_clusters()

    def start_clusters(self):
        self.old, self.new = self.enterContext(Broker()), self.enterContext(Broker())
        self.client, self.other = self.old.client(), self.new.client()

    def fill(self, topic: str, count: int = 300, **configs: object) -> None:
        if topic not in self.client.topics():
            self.client.create_topic(topic, 2, 1, configs)
        for begin in range(0, count, 100):  # a batch for each partition
            rows = [(f"k{n}", f"v{n}" * 9, (("h", b"1"),), 1_700_000_000_000 + n) for n in range(begin, begin + 100)]
            self.client.publish_many(topic, rows)


class BackupTests(BackupCase):
    old = cached_property(lambda self: self.enterContext(Broker()))
    new = cached_property(lambda self: self.enterContext(Broker()))
    client = cached_property(lambda self: self.old.client())
    other = cached_property(lambda self: self.new.client())

    def start_clusters(self):
        """Each cluster starts at its first use, because few of these tests need both."""

    @in_tier("gate")
    def test_a_cluster_that_cannot_list_quotas(self):
        """Broken: Kafka before 2.6 could not be backed up at all."""
        self.fill("orders", 100)
        with mock.patch.object(self.client, "quotas", side_effect=UnsupportedByBroker("API 48")):
            making = back_up(self.client, self.place)
        self.assertIn("quotas are not backed up", " ".join(making.notes))
        self.assertEqual(choose_catalog(self.place, None).records, 100)

    @in_tier("gate")
    def test_a_topic_is_recreated(self):
        """Broken: a backup would have records of the new topic,
        with the configs and group offsets of the deleted one."""
        self.fill("orders", 100)
        self.fill("payments", 100)
        making = BackupWriter(ClusterAccess(self.client), self.place)
        making.read_metadata()
        self.client.delete_topic("orders")
        self.fill("orders", 200)
        making.read(ignore)
        catalog = choose_catalog(self.place, None)
        self.assertEqual(list(catalog.topics), ["payments"])
        self.assertEqual(catalog.incomplete, [["*", "topic orders (it was recreated during the backup)"]])
        self.assertEqual(back_up(self.client, self.place).catalog.records, 300)

    @in_tier("gate")
    def test_a_failover_to_another_cluster(self):
        """Broken: this backup and all later ones would have the records of a namesake in the other cluster."""
        self.fill("orders", 100)
        self.other.create_topic("orders", 2, 1)
        self.other.publish_many("orders", [(f"k{n}", "other") for n in range(200)])
        cluster = ClusterAccess(self.client)
        making = BackupWriter(cluster, self.place)
        making.read_metadata()
        self.patch(cluster, "fetch", ClusterAccess(self.other).fetch)
        self.patch(self.client, "cluster_id", self.other.cluster_id)
        self.assertRaises(BackupFailed, making.read, ignore)
        self.assertEqual(list(self.place.names()), [])

    def admin_and_bob(self):
        """Clients of a broker that has ACLs and the topic `orders`."""
        password = Path(self.directory, "password")
        password.write_text("password of admin")
        password.chmod(0o600)
        broker = self.enterContext(Broker(auth="on", admin_password_file=str(password)))
        admin = broker.client(user="admin", password="password of admin")
        admin.set_password("bob", "password of bob")
        admin.create_topic("orders", 1, 1)
        return admin, broker.client(user="bob", password="password of bob")

    def test_hidden_groups(self):
        """Broken: a backup of one topic would seem to have its groups' offsets,
        although ACLs hide the groups from its user."""
        admin, bob = self.admin_and_bob()
        for rule, is_warned in (
            (Acl("User:bob", "all", "topic", "orders"), True),
            (Acl("User:bob", "all", "group", "*"), False),
            (Acl("User:bob", "describe", "cluster"), False),
        ):
            admin.add_acls([rule])
            self.assertEqual(
                "groups that this user cannot see" in str(back_up(bob, self.place, ["orders"]).catalog.incomplete),
                is_warned,
            )

    @in_tier("gate")
    def test_a_restore_fails_over_to_another_cluster(self):
        """Broken: the restore would report success, and would reset the configs and group offsets of
        the other cluster."""
        self.fill("orders", 100)
        back_up(self.client, self.place)
        restoring = Restorer(ClusterAccess(self.other), self.place, choose_catalog(self.place, None))
        selected = [TopicToRestore("orders", "orders")]
        restoring.check_topics(selected)
        restoring.fill_topics(selected, ignore)
        with mock.patch.object(self.other, "cluster_id", self.client.cluster_id):
            self.assertRaises(BackupFailed, restoring.fill_topics, selected, ignore)
            self.assertRaises(BackupFailed, restoring.open, selected)
            for step in (restoring.groups, restoring.access, restoring.mirrors, restoring.reconcile_schedules):
                self.assertRaises(BackupFailed, step)

    def test_hidden_topics(self):
        """Broken: a backup would seem to have the whole cluster, although ACLs hide topics from its user."""
        admin, bob = self.admin_and_bob()
        for rule, topics, is_warned in (
            (Acl("User:bob", "all", "cluster"), [], True),
            (Acl("User:bob", "all", "topic", "*"), ["orders"], False),
            (Acl("User:eve", "all", "topic", "orders", allow=False), ["orders"], False),
            (Acl("User:bob", "all", "topic", "ord", prefix=True, allow=False), [], True),
        ):
            admin.add_acls([rule])
            making = back_up(bob, self.place)
            self.assertEqual(list(making.catalog.topics), topics)
            self.assertEqual("topics that this user cannot see" in str(making.catalog.incomplete), is_warned, rule)

    @in_tier("gate")
    def test_topics_without_ids(self):
        """Broken: a backup of Kafka before 2.8 would put the records of all topics into one folder,
        and could not be restored."""
        describe = self.client.describe_topic
        for reported in (b"", bytes(16)):
            place = BackupDirectory(self.mktemp())

            def without_id(name, reported=reported, **options):
                return describe(name, **options)._replace(id=reported)

            with mock.patch.object(self.client, "describe_topic", without_id):
                for is_continued in (False, True):
                    self.fill("orders", 100, **{"retention.ms": -1})
                    self.fill("payments", 200, **{"retention.ms": -1})
                    making = back_up(self.client, place)
                    self.assertEqual("no topic IDs" in " ".join(making.notes), is_continued)
            self.assertEqual((making.offsets_to_copy, making.catalog.incomplete), (300, []))
            self.assertEqual(restore(self.other, place).missing, [])
            for topic in ("orders", "payments"):
                self.assertEqual(records(self.other, topic), records(self.client, topic))
                self.other.delete_topic(topic)

    def test_old_message_formats(self):
        """Broken: a topic with records from before Kafka 0.11 would end the backup,
        with an error that does not name it."""
        self.client.create_topic("old", 1, 1, {"retention.ms": -1})
        for count in (5, 1):
            self.client.publish_many("old", [("k", "new")] * count)
        newest = ClusterAccess(self.client).fetch(TopicPartition("old", 0), 5).data
        log = {0: message_set(0, 0, [0, 1]), 2: message_set(1, 1, [2, 4]), 5: newest}

        async def fetch(_cluster, _place, offset, _size, _deadline, _isolation):
            data = b"".join(part for first, part in log.items() if first >= offset)
            return Fetched(memoryview(data if offset else data[: len(log[0]) + 70]), [])

        with mock.patch("nebula.backup.cluster_access.fetch_batches", fetch):
            back_up(self.client, self.place)
            log[2][-1] ^= 1
            failed = self.assertRaises(BackupFailed, back_up, self.client, BackupDirectory(self.mktemp()))
        self.assertIn("old-0 cannot be read from offset 2", str(failed))
        self.assertEqual(restore(self.other, self.place).missing, [])
        found = {offset: row[0] for (_number, offset), row in records(self.other, "old").items()}
        self.assertEqual(found, {0: b"k0", 1: b"k1", 2: b"k2", 4: b"k4", 5: b"k"})

    def test_all_comes_back(self):
        """Broken: after the loss of all nodes offsets, times, headers,
        configs or groups would not be what they were."""
        for place in (self.place, BackupFile(os.path.join(self.directory, "kept.tar"))):
            self.fill("orders", **{"retention.ms": -1})
            self.client.delete_records("orders", 0, 40)
            self.client.create_topic("emptied", 1, 1)
            self.client.publish("emptied", "k", "v")
            self.client.delete_records("emptied", 0, -1)
            self.client.reset_group("billing", "orders", 60)
            starts = {TopicPartition("orders", 0): 60, TopicPartition("orders", 1): 70}
            ClusterAccess(self.client).set_share_offsets("packing", starts)
            back_up(self.client, place)
            restore(self.other, place)
            self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))
            for topic in ("orders", "emptied"):
                self.assertEqual(self.other.offsets(topic), self.client.offsets(topic))
            self.assertEqual(self.other.group_offsets("billing"), self.client.group_offsets("billing"))
            self.assertEqual(ClusterAccess(self.other).share_starts("packing"), starts)
            own = {name: each.value for name, each in self.other.topic_configs("orders").items() if each.source == 1}
            self.assertEqual(own, {"retention.ms": "-1"})
            end = self.other.offsets("orders")[0][1]
            self.assertEqual(self.other.publish("orders", "k", "v", partition=0)["offset"], end)
            for client in (self.client, self.other):
                client.delete_group("billing")
                client.delete_group("packing")
                for topic in ("orders", "emptied"):
                    client.delete_topic(topic)

    @in_tier("gate")
    def test_only_what_is_new(self):
        """Broken: a nightly backup would copy everything each time, or an older moment could not be restored."""
        self.fill("orders")
        first = BackupWriter(ClusterAccess(self.client), self.place, datetime(2026, 1, 1, tzinfo=UTC))
        first.read_metadata()
        first.read(ignore)
        before = {name: self.place.read(name) for name in self.place.names()}
        self.client.publish("orders", "k", "late", partition=0)
        second = BackupWriter(ClusterAccess(self.client), self.place)
        second.read_metadata()
        self.assertEqual((first.offsets_to_copy, second.offsets_to_copy), (300, 1))
        second.read(ignore)
        new = set(self.place.names()) - set(before)
        self.assertEqual(len(new), 2)  # the record, and the catalog
        self.assertEqual(before, {name: self.place.read(name) for name in before})

    @in_tier("gate")
    def test_disks_that_fill_up(self):
        """Broken: a restoration ends with an error about sequences,
        because a majority has no room for what was sent last."""
        self.fill("orders")
        back_up(self.client, self.place)
        real, waits = ClusterAccess.restore_batches, OutOfOrderSequence("the log ends at 7, but the batch begins at 0")
        tries = [waits, waits]

        def late(cluster, place, batches):
            if tries:
                raise tries.pop()
            real(cluster, place, batches)

        self.enterContext(mock.patch.object(ClusterAccess, "pause"))
        with mock.patch.object(ClusterAccess, "restore_batches", late):
            restore(self.other, self.place)
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))
        with mock.patch.object(ClusterAccess, "restore_batches", side_effect=waits):
            failed = self.assertRaises(
                BackupFailed, restore, self.other, self.place, [TopicToRestore("orders", "again")]
            )
        self.assertIn("again-0 no longer accepts records. Run `nebula doctor` for the reason", str(failed))

    def test_one_topic_under_another_name(self):
        """Broken: a single topic could not be looked at as it was, beside the one that goes on."""
        self.fill("orders", **{"cleanup.policy": "compact"})
        back_up(self.client, self.place, ["orders"])
        text = self.assertRaises(BackupFailed, restore, self.client, self.place)
        self.assertIn("already has a topic 'orders'", str(text))
        self.assertIn(
            "no topic 'order'",
            str(self.assertRaises(BackupFailed, restore, self.client, self.place, [TopicToRestore("order", "x")])),
        )
        restore(self.client, self.place, [TopicToRestore("orders", "before")], configs={"retention.ms": "-1"})
        self.assertEqual(records(self.client, "before"), records(self.client, "orders"))
        self.assertEqual(self.client.topic_configs("before")["cleanup.policy"].value, "compact")

    @in_tier("gate")
    def test_another_cluster(self):
        """Broken: two clusters would mix their records in one place."""
        back_up(self.client, self.place)
        self.assertIn("another cluster", str(self.assertRaises(BackupFailed, back_up, self.other, self.place)))

    @in_tier("gate")
    def test_damage(self):
        """Broken: a damaged backup would be found when it is needed."""
        self.fill("orders")
        back_up(self.client, self.place)
        self.assertEqual(verify_backup(self.place, ignore), 6)
        name = next(name for name in self.place.names() if name.endswith(".batches"))
        data = bytearray(self.place.read(name))
        data[-1] ^= 1
        self.place.write(name, bytes(data))
        self.assertIn(name, str(self.assertRaises(BackupFailed, verify_backup, self.place, ignore)))
        self.assertIn(name, "".join(restore(self.other, self.place).missing))
        self.place.remove([name])
        self.assertIn("lacks offsets 0", str(self.assertRaises(BackupFailed, verify_backup, self.place, ignore)))
        self.place.write(self.place.names()[0], b"{}")
        self.assertRaises(DecodeError, catalogs, self.place)

    def test_corrupt_tar_headers(self):
        """If this failed, one corrupt header would hide all later restore points:
        `check` would pass, and `create` overwrite them."""
        path = Path(self.directory, "kept.tar")
        for day in (1, 2):
            self.fill("orders", 100, **{"retention.ms": -1})
            back_up(self.client, place_at(str(path)), now=datetime(2026, 1, day, tzinfo=UTC))
        intact = path.read_bytes()
        with tarfile.open(path) as archive:
            starts = [member.offset for member in archive]
        for at, fill in ((at, fill) for at in starts for fill in (b"?", bytes(512))):
            path.write_bytes(corrupt := intact[:at] + fill + intact[at + len(fill) :])
            place = place_at(str(path))
            self.assertEqual(len(place.names()), len(starts) - 1)
            for refused in (lambda place=place: verify_backup(place, ignore), place.write_lock().__enter__):
                self.assertRegex(str(self.assertRaises(BackupFailed, refused)), f"corrupt header at byte {at}[.;]")
            self.assertEqual(path.read_bytes(), corrupt)
        ran = nebula("backup", "restore", str(path), "-t", "orders=older", "-b", self.new.bootstrap)
        self.assertEqual((ran.code, "except for any newer restore point" in ran.err), (1, True))
        at = starts[2]  # the older catalog
        path.write_bytes(intact[:at] + b"?" + intact[at + 1 :])
        self.assertEqual(nebula("backup", "restore", str(path), "-b", self.new.bootstrap).code, 0)
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))

    @in_tier("gate")
    def test_compacted_topics_are_copied_anew(self):
        """Broken: a key comes back whose deletion was compacted away between two backups; or each backup copies all."""
        self.fill("users", 100, **{"cleanup.policy": "compact"})
        began = datetime(2026, 1, 1, tzinfo=UTC)
        for hours, new, left in ((0, 0, 100), (1, 1, 1), (30, 0, 0), (31, 1, 102), (32, 1, 1)):
            self.client.publish_many("users", [("k1", None)] * new)
            self.assertEqual(
                back_up(self.client, self.place, now=began + timedelta(hours=hours)).offsets_to_copy, left, hours
            )
        prune(self.place, 1)
        self.assertEqual(len({name.split("/")[1] for name in self.place.names() if name.startswith("topics")}), 1)
        restore(self.other, self.place)
        self.assertEqual(records(self.other, "users"), records(self.client, "users"))

    def test_moments(self):
        """Broken: words that are no moment restore the newest one,
        or a damaged catalog keeps the others from being used."""
        days = [datetime(2026, 1, day, 12).astimezone(UTC) for day in (1, 2, 3)]
        made = [back_up(self.client, self.place, now=day).catalog.made for day in days]
        for at, number in (
            (made[1], 1),
            ("2026-01-02", 1),
            ("2026-01-02 11:59:59", 0),
            ("2026-01-02T12:00", 1),
            ("2026-01", 2),
            (f"@{int(days[1].timestamp())}", 1),
            (days[1].isoformat(), 1),
            ("1s", 2),
        ):
            self.assertEqual(choose_catalog(self.place, at).made, made[number], at)
        for at in ("yesterday", "21.12.2026", "7", "", "2026-13-45"):
            self.assertIn("is not a valid time", str(self.assertRaises(BackupFailed, choose_catalog, self.place, at)))
        self.place.write(f"catalogs/{made[2]}.json", b"{")
        self.assertIn(f"--at {made[1]}", str(self.assertRaises(BackupFailed, choose_catalog, self.place, None)))
        self.assertEqual(choose_catalog(self.place, made[1]).made, made[1])
        ran = nebula("backup", "list", self.place.path)
        self.assertEqual((ran.code, made[0] in ran.out, made[2] in ran.err), (1, True, True))
        self.assertIn(made[2], back_up(self.client, self.place).notes[0])

    @in_tier("gate")
    def test_after_a_wrong_clock(self):
        """If this failed, one backup with a future date would be restored in place of all later ones,
        which `--keep` would delete."""
        self.fill("orders", 100)
        back_up(self.client, self.place, now=datetime(2999, 1, 1, tzinfo=UTC))
        self.fill("orders", 100)
        self.assertIn("this one is dated 2999-01-01T00-00-01Z", back_up(self.client, self.place).notes[0])
        prune(self.place, 1)
        self.assertEqual(choose_catalog(self.place, None).records, 200)

    @in_tier("gate")
    def test_into_a_smaller_open_cluster(self):
        """Broken: rights, or more replicas than there are nodes, leave the topics closed for good."""
        self.fill("orders", 100)
        catalog = back_up(self.client, self.place).catalog
        catalog.topics["orders"].configs["min.insync.replicas"] = "2"
        quota = {"entity": {"client-id": "app"}, "values": {"producer_byte_rate": 1e6}}
        catalog = replace(catalog, rules=[Acl("User:alice", "read", "topic", "orders")._asdict()], quotas=[quota])
        self.place.write(f"catalogs/{catalog.made}.json", catalog.encode())
        notes = []
        done = restore(
            self.other, self.place, configs={"min.insync.replicas": "1", "retention.ms": "-1"}, on_note=notes.append
        )
        self.assertEqual((notes, done.missing), ([], ["the ACLs (this cluster does not authenticate clients)"]))
        self.assertEqual([each.values for each in self.other.quotas()], [quota["values"]])
        self.other.publish("orders", "k", "open")

    @in_tier("gate")
    def test_interrupted_while_topics_are_opened(self):
        """Broken: the command cannot be typed again, for the cluster has some of the topics,
        and the others stay closed."""
        for topic in ("a", "b"):
            self.fill(topic, 100)
        back_up(self.client, self.place)
        real = Restorer.open
        with mock.patch.object(Restorer, "open", lambda restoring, selected: real(restoring, selected[:1])):
            restore(self.other, self.place)
        with mock.patch.object(TopicCalls, "ends", mock.AsyncMock(return_value=({}, {}))):  # as during an election
            restore(self.other, self.place)
        self.other.publish("b", "k", "open")
        self.assertIn("already", str(self.assertRaises(BackupFailed, restore, self.other, self.place)))

    def test_nothing_there(self):
        """Broken: a check of a wrong path, or of a backup that never became whole, says that all is in order."""
        self.fill("orders")
        for _time in range(2):
            for read in (lambda: verify_backup(self.place, ignore), lambda: choose_catalog(self.place, None)):
                self.assertIn("no complete backup", str(self.assertRaises(BackupFailed, read)))
            self.assertRaises(Interrupted, back_up, self.client, self.place, on_progress=interrupted)

    @in_tier("gate")
    def test_thinned_out(self):
        """Broken: a directory would grow for ever, or lose records that a moment needs."""
        self.fill("orders")
        self.fill("old")
        back_up(self.client, self.place)
        first = self.place.names()[0]
        self.place.write("catalogs/2000.json", replace(choose_catalog(self.place, None), made="2000").encode())
        self.client.delete_topic("old")
        self.place.remove([first])
        back_up(self.client, self.place)
        self.assertEqual(prune(self.place, 2), 0)
        self.assertEqual(prune(self.place, 1), 3)  # the catalog, and a chunk for each partition of "old"
        self.assertEqual(len(catalogs(self.place)), 1)
        restore(self.other, self.place)
        self.assertEqual(records(self.other, "orders"), records(self.client, "orders"))


class PlaceTests(SynchronousTestCase):
    def setUp(self):
        self.directory = mkdtemp()
        self.addCleanup(shutil.rmtree, self.directory)
        self.paths = [os.path.join(self.directory, name) for name in ("kept", "kept.tar")]

    def test_two_at_once(self):
        """Broken: of two commands one removes what the other has just written,
        or both write to the same place of a file."""
        for path in self.paths:
            first, second = place_at(path), place_at(path)
            with first.write_lock():
                self.assertIn("another", str(self.assertRaises(BackupFailed, second.write_lock().__enter__)))
                first.write("topics/a", b"1")
            with second.write_lock():
                second.write("topics/b", b"2")
            self.assertEqual([place_at(path).read(name) for name in place_at(path).names()], [b"1", b"2"])

    def test_a_full_disk(self):
        """Broken: nobody learns which disk is full, or half a file stays there for ever."""
        full = OSError(errno.ENOSPC, "No space left on device")
        for path in self.paths:
            place = place_at(path)
            with place.write_lock(), mock.patch("os.fsync", side_effect=full):
                text = str(self.assertRaises(BackupFailed, place.write, "a/b", b"1" * 1000))
            self.assertEqual(text, f"{path} cannot be written: No space left on device")
        self.assertEqual(os.listdir(os.path.join(self.paths[0], "a")), [])

    def test_what_a_killed_command_leaves(self):
        """Broken: each killed backup takes room for good."""
        place = place_at(self.paths[0])
        place.write("topics/a", b"1")
        left, other = (os.path.join(self.paths[0], name + PARTIAL_SUFFIX) for name in ("topics/b", "film"))
        for path in (left, other):
            with open(path, "wb") as file:
                file.write(b"half")
        with place.write_lock():
            self.assertEqual(
                (os.path.exists(left), os.path.exists(other)), (False, True), "the other is somebody else's"
            )
            self.assertEqual(place.names(), ["topics/a"])


class CatalogTests(SynchronousTestCase):
    catalog = Catalog("2026-01-01T00-00-00Z", "cluster", groups={"billing": [CatalogOffset("orders", 0, 40, "é")]})

    def test_bit_rot(self):
        """If this failed, a changed digit in a catalog would pass `check`, and a restored group would skip records."""
        data = self.catalog.encode()
        for bit in range(8 * len(data)):
            changed = bytearray(data)
            changed[bit // 8] ^= 1 << bit % 8
            with contextlib.suppress(DecodeError):
                self.assertEqual(Catalog.decode(bytes(changed)), self.catalog)

    def test_without_a_checksum(self):
        """If this failed, catalogs of earlier releases would be rejected,
        and so would one whose checksum line was deleted on purpose."""
        lines = self.catalog.encode().splitlines(keepends=True)
        plain = b"".join([lines[0], *lines[2:]])
        self.assertEqual(Catalog.decode(plain), self.catalog)
        self.assertEqual(json.loads(plain), json.loads(self.catalog.encode()))


class TopicNameTests(SynchronousTestCase):
    def test_an_unknown_topic(self):
        """If this failed, the message would list some of the backup's topics as if they were all."""
        for count, ending in ((6, "t04, t05"), (23, "t19, and 3 more")):
            topics = {f"t{n:02}": CatalogTopic("00", 1, {}, [(0, 0)]) for n in range(count)}
            cluster = mock.Mock(**{"client.topics.return_value": []})
            restorer = Restorer(cluster, BackupDirectory(self.mktemp()), Catalog("", "cluster", topics))
            failed = self.assertRaises(BackupFailed, restorer.check_topics, [TopicToRestore("t", "t")])
            self.assertTrue(str(failed).endswith(ending), failed)


class TarFileTests(SynchronousTestCase):
    def test_a_lost_end_is_reported(self):
        """If this failed, a truncated file would pass for a whole one, and an older restore point for the newest."""
        path = os.path.join(mkdtemp(), "kept.tar")
        self.addCleanup(shutil.rmtree, os.path.dirname(path))
        for made in ("2026-01-01T00-00-00Z", "2026-01-02T00-00-00Z"):
            place_at(path).write(f"catalogs/{made}.json", Catalog(made, "cluster").encode())
        self.assertEqual(nebula("backup", "check", path).err, "0 batches verified\n")
        for size in (1600, 1100, 1024):  # in the second member's data, in its header, and before it
            os.truncate(path, size)
            self.assertIn(f"warning: {path} is truncated", nebula("backup", "check", path).err)

    def test_an_interruption_is_no_corruption(self):
        """If this failed, `create` would refuse to continue a file after it was killed. A long name has two headers."""
        path = os.path.join(mkdtemp(), "kept.tar")
        self.addCleanup(shutil.rmtree, os.path.dirname(path))
        for name in ("a", "b" * 120):
            place_at(path).write(name, b"1" * 700)
        for size in range(5632, 1535, -64):
            os.truncate(path, size)
            self.assertEqual(BackupFile(path).corruption(), "", size)

    def test_cut_off(self):
        """Broken: after an interruption the file could not be added to, or a half member would count."""
        path = os.path.join(mkdtemp(), "kept.tar")
        self.addCleanup(shutil.rmtree, os.path.dirname(path))
        place = place_at(path)
        place.write("a", b"1" * 700)
        place.write("b", b"2" * 70_000)
        os.truncate(path, 30_000)
        place = place_at(path)
        self.assertEqual(place.names(), ["a"])
        place.write("b", b"3")
        for again in (place, place_at(path)):
            self.assertEqual([(name, again.read(name)) for name in again.names()], [("a", b"1" * 700), ("b", b"3")])
        with open(path, "wb") as file:
            file.write(b"no tar file" * 100)
        self.assertRaises(BackupFailed, place_at, path)
