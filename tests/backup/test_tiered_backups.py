"""Backups of tiered topics, `nebula tier check` and `nebula topic describe`, with real tiers."""

import contextlib
import json
import shutil
import tracemalloc
from typing import Any

from nebula.client import NebulaClient
from nebula.client.core.administration.acls import Acl
from nebula.records.tier_objects import ObjectName, partition_prefix
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster, eventually
from tests.backup.test_backup import records
from tests.backup.test_bucket_backups import BucketCase
from tests.cli.running import Ran, nebula
from tests.support import s3_proxy

TIER = "full"
NEEDS = ("s3",)
ALSO_TESTS = ("broker/tiers",)

TIERED = {
    "remote.storage.enable": "true",
    "retention.ms": "-1",
    "local.retention.ms": "1",
    "segment.bytes": "20000",
    "nebula.tier.upload.ms": "1000",
}
LOCAL_FROM_NOW = {"local.retention.ms": "-2", "nebula.tier.upload.ms": "3600000", "segment.bytes": "10000000"}
"""Changes after which new records are neither uploaded nor deleted from the disk."""


class Abandoned(Exception):
    """Aborts a transaction."""


class TierCase(BucketCase):
    """A cluster with the topic `clicks`, whose first records are only in the bucket."""

    nodes = 1

    def setUp(self) -> None:
        super().setUp()
        self.old = self.tiered_broker(self.url, self.nodes)
        self.client = self.old.client()
        self.client.create_topic("clicks", 2, self.nodes, TIERED)
        self.publish(6)
        self.wait_for_uploads(self.old)

    def tiered_broker(self, url: str, nodes: int = 1) -> Broker:
        return self.enterContext(Broker(nodes, tier=url, tier_keys_file=self.server.keys_file, retention_check=0.2))

    def publish(self, rounds: int) -> None:
        for _ in range(rounds):
            self.client.publish_many("clicks", [(f"k{n}", f"{n:0500}") for n in range(60)])

    def describe(self, broker: Broker) -> list[dict[str, Any]]:
        return json.loads(nebula("topic", "describe", "clicks", "-o", "json", "-b", broker.bootstrap).out)

    def wait_for_uploads(self, broker: Broker) -> None:
        def is_done() -> bool:
            return all(row["uploaded"] == row["end"] and row["local_start"] for row in self.describe(broker))

        eventually("all records are uploaded, and old ones have left the disk", is_done)

    def backup(self, command: str, broker: Broker | None, *options: str, url: str = "", code: int = 0) -> Ran:
        brokers = ("-b", broker.bootstrap) if broker else ()
        ran = nebula("backup", command, url or self.url, "--s3-keys-file", self.server.keys_file, *brokers, *options)
        self.assertEqual(ran.code, code, ran.err)
        return ran


class TieredBackupTests(TierCase):
    def test_restore_from_the_bucket_alone(self) -> None:
        """If this failed, a lost cluster's committed records would be missing from a restore,
        or aborted ones would appear."""
        producer = self.old.client(transactional_id="writer")
        for value in ("aborted", "committed", "aborted"):
            with contextlib.suppress(Abandoned), producer.transaction():
                for _ in range(3):
                    producer.publish("clicks", "k", value * 1500, partition=0)
                if value == "aborted":
                    raise Abandoned
        self.client.delete_records("clicks", 1, 5)
        self.client.reset_group("billing", "clicks", 20)
        self.wait_for_uploads(self.old)
        self.assertRegex(self.backup("create", self.old).err, " 0 of them new; it refers to the tier")
        self.assertEqual(self.names("backup/topics"), [])
        self.backup("check", None)
        then = records(self.client, "clicks")
        self.publish(2)
        self.wait_for_uploads(self.old)
        now = records(self.client, "clicks")
        groups = self.client.group_offsets("billing")
        offsets = self.client.offsets("clicks")
        self.old.stop()
        before = self.store.list("")

        new = self.tiered_broker(self.server.new_url())
        self.assertIn("120 offsets that were uploaded", self.backup("restore", new).err)
        self.wait_for_uploads(new)
        client = new.client()
        self.assertEqual(records(client, "clicks"), now)
        self.assertEqual((client.offsets("clicks"), client.group_offsets("billing")), (offsets, groups))
        self.backup("restore", new, "--at", "latest", "-t", "clicks=then")
        self.assertEqual(records(client, "then"), then)
        self.assertEqual(self.store.list(""), before)

    def test_the_cluster_and_all_its_backups_are_deleted(self) -> None:
        """If this failed, an intact bucket could not be read back, or trimmed records would return from it."""
        self.backup("create", self.old)
        self.client.create_topic("later", 3, 1, TIERED | {"max.message.bytes": "54321"})
        self.client.publish("later", "k", "v", partition=1)
        self.client.delete_records("clicks", 1, 5)
        description = f"{self.client.describe_topic('clicks').id.hex()}/1.json"
        (path,) = (name for name in self.names("metadata") if name.endswith(description))
        eventually("the log start is described", lambda: json.loads(bytes(self.store.get(path)))["log_start"] == 5)
        eventually(
            "it is uploaded", lambda: self.client.describe_topic("later").id.hex() in " ".join(self.names("tiers"))
        )

        def content(client: NebulaClient) -> list[object]:
            configs = {name: each.value for name, each in client.topic_configs("later").items()}
            return [configs, *((records(client, name), client.offsets(name)) for name in ("clicks", "later"))]

        expected = content(self.client)
        self.old.stop()
        with_backup = self.tiered_broker(self.server.new_url())
        self.assertIn("later is not in the backup", self.backup("restore", with_backup, code=1).err)
        self.assertEqual(records(with_backup.client(), "later"), expected[2][0])

        self.store.delete(self.names("backup"))
        new = self.tiered_broker(self.server.new_url())
        self.assertRegex(
            self.backup("restore", new, "--tier-only").err, "(?s)no backup is used.*2 topics from tiered storage"
        )
        self.assertEqual(content(new.client()), expected)

        self.store.delete([path, path.replace("1.json", "0.json")])
        with Broker() as plain:
            said = self.backup("restore", plain, "-c", "remote.storage.enable=false", code=1).err
            self.assertIn(f"restore them with -t {description[:32]}=NEW_NAME", said)

    def test_the_newest_object_is_lost(self) -> None:
        """If this failed, a restore would not name those records,
        or its rerun into a cluster with the same tier would be refused."""
        self.publish(1)
        self.wait_for_uploads(self.old)
        end = self.client.offsets("clicks")[1][1]
        (path,) = (name for name in self.names("metadata") if name.endswith("/1.json"))
        eventually("the upload is described", lambda: json.loads(bytes(self.store.get(path)))["uploaded"] == end)
        self.old.stop()
        newest = max(self.names("tiers"))
        self.store.delete([newest])
        hole = f"offsets {ObjectName.parse(newest.rpartition('/')[2]).first} to {end - 1} of clicks-1"
        self.assertIn("`nebula backup restore`", self.backup("check", None, code=1).err)
        new = self.tiered_broker(self.url)
        self.assertIn(hole, self.backup("restore", new, "--keep-closed", code=1).err)
        eventually("the new cluster uses the bucket", lambda: len(self.store.folders("metadata")) == 2)
        self.assertIn(hole, self.backup("restore", new, code=1).err)

    def test_a_lost_object(self) -> None:
        """If this failed, one lost object would keep the records after it out of backups,
        or a backup would hide the loss."""
        before = self.names("tiers")
        for _ in range(2):
            self.publish(1)
            self.wait_for_uploads(self.old)
        eventually("none is local", lambda: all(row["local_start"] == row["end"] for row in self.describe(self.old)))
        path = min(set(self.names("tiers")) - set(before))
        lost, data = ObjectName.parse(path.rpartition("/")[2]), self.store.get(path)
        everything = records(self.client, "clicks")
        intact = {at: row for at, row in everything.items() if at[0] or not lost.first <= at[1] < lost.end}
        hole, at, full = (
            f"offsets {lost.first} to {lost.end - 1} of clicks-0",
            ("-b", self.old.bootstrap),
            self.server.new_url(),
        )
        self.store.delete([path])
        self.assertEqual(nebula("tier", "check", *at).code, 10)
        for url in (self.url, full):
            self.assertIn(hole, self.backup("create", self.old, url=url, code=1).err)
        self.assertEqual(self.names("backup/topics"), [])
        self.backup("restore", self.old, "-t", "clicks=intact", url=full, code=1)
        self.assertEqual(records(self.client, "intact"), intact)

        self.store.put(path, data)
        self.assertEqual(nebula("tier", "check", *at).code, 0)
        self.backup("create", self.old, url=full)
        self.backup("restore", self.old, "-t", "clicks=repaired", url=full)
        self.assertEqual(records(self.client, "repaired"), everything)

        self.store.delete([path])
        self.assertIn("--accept-missing", nebula("tier", "adopt", *at).err)
        self.assertIn("no missing or corrupt object", nebula("tier", "skip", "clicks", "1", "0", "--yes", *at).err)
        self.assertIn(f"would give up {hole}", nebula("tier", "skip", "clicks", "0", str(lost.first), *at).err)
        self.assertEqual(nebula("tier", "skip", "clicks", "0", str(lost.first), "--yes", *at).code, 0)
        self.assertEqual(records(self.client, "clicks"), intact)
        self.backup("create", self.old)
        self.assertIn(hole, self.backup("check", None).err)
        said = self.backup("restore", self.old, "-t", "clicks=skipped").err
        self.assertIn(hole.replace("clicks", "skipped"), said)
        self.assertEqual(records(self.client, "skipped"), intact)
        adopted = nebula("tier", "adopt", *at)
        self.assertEqual((adopted.code, nebula("tier", "check", *at).code), (0, 0))
        self.assertIn("not verified: the contents of the objects", adopted.err)

    def test_requests_and_memory_of_a_backup(self) -> None:
        """If this failed, each hourly backup would list the whole history, and keep all its objects in memory."""
        count = 20_000
        self.client.create_topic("long", 1, 1, TIERED)
        self.client.publish_many("long", [(None, b"")] * count)
        eventually(
            "it is uploaded", lambda: self.client.report("tier/topics/long")["partitions"][0]["uploaded"] == count
        )
        folder = partition_prefix(self.client.cluster_id(), self.client.describe_topic("long").id.hex(), 0)
        folder = f"{self.url.rpartition('/')[2]}/{folder}"
        names = [f"{folder}/{ObjectName(offset + 1, offset, 1, 1)}" for offset in range(count)]
        listings: list[str] = []
        rules = (
            lambda request: listings.append(request.key),
            s3_proxy.generated_listing(folder, lambda _prefix: names),
        )
        proxy = self.enterContext(s3_proxy.S3Proxy(self.server, *rules))

        def pages() -> int:
            listings.clear()
            ran = nebula(
                "backup", "create", self.url, "-t", "long", "--s3-keys-file", proxy.keys_file, "-b", self.old.bootstrap
            )
            self.assertIn(" 0 of them new", ran.err)
            return listings.count(f"{folder}/")

        self.backup("create", self.old, "-t", "clicks")  # imports everything
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertLessEqual(pages(), 22)
        self.assertLess(tracemalloc.get_traced_memory()[1], 150 * count)
        tracemalloc.stop()
        self.assertEqual(pages(), 0)
        self.client.publish("long", None, b"")
        eventually(
            "it is uploaded", lambda: self.client.report("tier/topics/long")["partitions"][0]["uploaded"] > count
        )
        names.append(f"{folder}/{ObjectName(count + 1, count, 1, 1)}")
        self.assertEqual(pages(), 1)

    def test_records_that_are_not_uploaded(self) -> None:
        """If this failed, a backup would lack the newest records,
        or a cluster without a tier could not take a tiered topic."""
        self.client.alter_topic_configs("clicks", LOCAL_FROM_NOW)
        self.publish(2)
        self.backup("create", self.old)
        self.assertNotEqual(self.names("backup/topics"), [])
        expected = records(self.client, "clicks")
        self.old.stop()
        with Broker() as new:
            said = self.backup("restore", new, code=1).err
            self.assertRegex(said, "except.* remote.storage.enable=true of topic clicks .*--tier")
            self.backup("restore", new, "-t", "clicks=plain", "-c", "remote.storage.enable=false")
            self.assertEqual(records(new.client(), "clicks"), expected)
            self.assertEqual(new.client().topic_configs("clicks")["remote.storage.enable"].value, "false")

    def test_full_copies_and_deletion(self) -> None:
        """If this failed, a backup to another place would lack cold records,
        or a deleted topic would seem to be restorable."""
        expected = records(self.client, "clicks")
        other = self.server.new_url()
        self.assertNotIn("refers to the tier", self.backup("create", self.old, url=other).err)
        directory = self.mktemp()
        self.assertEqual(nebula("backup", "create", directory, "-b", self.old.bootstrap).code, 0)
        self.backup("create", self.old)
        self.client.delete_topic("clicks")
        self.backup("check", None)
        self.assertEqual(nebula("tier", "purge", "clicks", "--yes", "-b", self.old.bootstrap).code, 0)
        self.assertEqual(self.names("tiers"), [])
        self.assertIn("no longer in the tier", self.backup("check", None, code=1).err)
        self.assertIn("no longer in the tier", self.backup("restore", self.old, "-t", "clicks=lost", code=1).err)
        self.backup("restore", self.old, "-t", "clicks=copied", url=other)
        self.assertEqual(nebula("backup", "restore", directory, "-b", self.old.bootstrap).code, 0)
        self.assertEqual((records(self.client, "copied"), records(self.client, "clicks")), (expected, expected))

    def test_tiering_switched_off(self) -> None:
        """If this failed, the next backup would lack local records that an earlier one had left to the tier."""
        self.client.alter_topic_configs("clicks", {"local.retention.ms": "-2"})
        for _ in range(2):
            self.publish(1)
            self.backup("create", self.old)
            self.wait_for_uploads(self.old)
        self.client.alter_topic_configs(
            "clicks", {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
        )
        eventually(
            "the log starts on the disk", lambda: all(low for low, _end in self.client.offsets("clicks").values())
        )
        self.backup("create", self.old)
        self.backup("restore", self.old, "-t", "clicks=again")
        self.assertEqual(records(self.client, "again"), records(self.client, "clicks"))

    def test_objects_of_another_history(self) -> None:
        """If this failed, a restore would take records from objects that the partition's leader has rejected."""
        self.client.create_topic("local", 1, 1, {"remote.storage.enable": "true"})
        self.client.publish_many("local", [("k", "v")] * 10)
        folder = partition_prefix(self.client.cluster_id(), self.client.describe_topic("local").id.hex(), 0)
        self.store.put(f"{folder}/{ObjectName(10, 0, 1, 1)}", b"other records")
        self.assertEqual(nebula("tier", "check", "-b", self.old.bootstrap).code, 10)
        self.assertIn("local-0 is copied", self.backup("create", self.old).err)
        self.backup("restore", self.old, "-t", "local=again")
        self.assertEqual(records(self.client, "again"), records(self.client, "local"))

    def test_rescue(self) -> None:
        """If this failed, `log rescue` would fail on a tiered partition,
        or would not say that it lacks the older records."""
        eventually(
            "no record is local", lambda: all(row["local_start"] == row["end"] for row in self.describe(self.old))
        )
        cold = records(self.client, "clicks")
        self.client.alter_topic_configs("clicks", LOCAL_FROM_NOW)
        self.publish(1)
        local = [row for place, row in records(self.client, "clicks").items() if place not in cold]
        directory = self.mktemp()
        ignored = shutil.ignore_patterns("*.sock", "*.tmp")  # the running node renames the latter
        shutil.copytree(self.old.cluster.node.settings.data_dir, directory, ignore=ignored)
        ran = nebula("log", "rescue", directory, "-t", "clicks", "--to", "rescued", "--yes", "-b", self.old.bootstrap)
        self.assertEqual(ran.code, 1, ran.err)
        self.assertIn("are only in tiered storage", ran.err)
        _nebula, *advised = ran.err.split("`")[1].split()
        self.assertEqual(nebula(*advised, "--s3-keys-file", self.server.keys_file, "-b", self.old.bootstrap).code, 0)
        self.assertEqual(records(self.client, "clicks-uploaded"), cold)
        self.assertEqual(sorted(records(self.client, "rescued").values()), sorted(local))


class TierCommandTests(TierCase):
    nodes = 3

    def check(self, code: int, *options: str) -> Ran:
        ran = nebula("tier", "check", "-b", self.old.bootstrap, *options)
        self.assertEqual(ran.code, code, ran)
        return ran

    def test_describe_and_check(self) -> None:
        """If this failed, an operator would see wrong sizes,
        or would be told that a tier with a hole or an outage works."""
        objects = self.store.list("tiers")
        for row in self.describe(self.old):
            stored = sum(each.size for each in objects if each.name.split("/")[3] == str(row["partition"]))
            self.assertApproximates(row["stored_bytes"], stored, stored / 10)
        self.assertRegex(nebula("topic", "describe", "clicks", "-b", self.old.bootstrap).out, "LOCAL START +UPLOADED")
        self.assertIn(f"{self.url} works on 3 nodes", self.check(0).err)
        self.assertEqual((self.store.list("tiers"), self.store.list("checks")), (objects, []))

        self.addCleanup(self.server.start)
        self.server.kill()
        self.assertTrue(all(row["problems"] for row in json.loads(self.check(10, "-o", "json").out)))
        self.server.start()
        self.store.delete([objects[0].name])
        self.assertIn("clicks-0", self.check(10).err)
        self.store.put(objects[-1].name, self.store.get(objects[-1].name)[:-5])
        self.assertIn(f"{objects[-1].name} is corrupt", self.check(10).err)

    def test_without_a_tier(self) -> None:
        """If this failed, the check would pass on a cluster that has no tier,
        or plain topics would get columns for tiers."""
        with Broker() as plain:
            plain.client().create_topic("clicks", 1, 1)
            self.assertNotIn("uploaded", self.describe(plain)[0])
            ran = nebula("tier", "check", "-b", plain.bootstrap)
        self.assertEqual(ran.code, 1)
        self.assertIn("no node has a tier", ran.err)


class PermissionTests(BucketCase):
    def test_acls(self) -> None:
        """If this failed, any user could make the nodes list the whole bucket,
        or read the sizes of other users' topics."""
        settings = {"TIER": self.url, "TIER_KEYS_FILE": self.server.keys_file}
        with ProcessCluster(1, settings=settings, password="first") as cluster:
            with NebulaClient(cluster.bootstrap, user="admin", password="first") as admin:
                for topic in ("mine", "other"):
                    admin.create_topic(topic, 1, 1, TIERED)
                admin.set_password("bob", "bob's own")
                admin.add_acls(
                    [
                        Acl("User:bob", "describe", "topic", "mine"),
                        Acl("User:bob", "describe-configs", "cluster", "kafka-cluster"),
                    ]
                )
                self.assertEqual(admin.report("tier/check")["problems"], [])
            with NebulaClient(cluster.bootstrap, user="bob", password="bob's own") as bob:
                eventually("bob sees his topic", lambda: bob.report("tier/topics/mine")["partitions"])
                self.assertEqual(
                    [list(bob.report(path)) for path in ("tier/topics/other", "tier/check")], [["error"]] * 2
                )
