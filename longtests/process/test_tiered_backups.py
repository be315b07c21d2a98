"""Backups of tiered topics, `nebula tier check` and `nebula topic describe`, with real tiers."""

from __future__ import annotations

import contextlib
import json
import shutil
from typing import Any

from longtests.process.test_bucket_backups import BucketCase
from nebula.client import NebulaClient
from nebula.client.core.acls import Acl
from nebula.records.tier_objects import ObjectName, partition_prefix
from nebula.testing import Broker
from nebula.testing.processes import ProcessCluster, eventually
from tests.backup.test_backup import records
from tests.cli.running import Ran, nebula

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
        """If this failed, a lost cluster's committed records would be missing from a restore, or aborted ones would appear."""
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
        self.assertRegex(self.backup("create", self.old).err, r"(?s)clicks are not copied.* 0 of them new")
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

    def test_records_that_are_not_uploaded(self) -> None:
        """If this failed, a backup would lack the newest records, or a cluster without a tier could not take a tiered topic."""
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
        """If this failed, a backup to another place would lack cold records, or a deleted topic would seem to be restorable."""
        expected = records(self.client, "clicks")
        other = self.server.new_url()
        self.assertNotIn("not copied", self.backup("create", self.old, url=other).err)
        directory = self.mktemp()
        self.assertEqual(nebula("backup", "create", directory, "-b", self.old.bootstrap).code, 0)
        self.backup("create", self.old)
        self.client.delete_topic("clicks")
        eventually("the topic's objects are deleted", lambda: not self.names("tiers"))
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
        """If this failed, `log rescue` would fail on a tiered partition, or would not say that it lacks the older records."""
        eventually(
            "no record is local", lambda: all(row["local_start"] == row["end"] for row in self.describe(self.old))
        )
        cold = records(self.client, "clicks")
        self.client.alter_topic_configs("clicks", LOCAL_FROM_NOW)
        self.publish(1)
        local = [row for place, row in records(self.client, "clicks").items() if place not in cold]
        directory = self.mktemp()
        shutil.copytree(self.old.cluster.node.settings.data_dir, directory, ignore=shutil.ignore_patterns("*.sock"))
        ran = nebula("log", "rescue", directory, "-t", "clicks", "--to", "rescued", "--yes", "-b", self.old.bootstrap)
        self.assertEqual(ran.code, 0, ran.err)
        self.assertIn("are only in tiered storage", ran.err)
        self.assertEqual(sorted(records(self.client, "rescued").values()), sorted(local))


class TierCommandTests(TierCase):
    nodes = 3

    def check(self, code: int, *options: str) -> Ran:
        ran = nebula("tier", "check", "-b", self.old.bootstrap, *options)
        self.assertEqual(ran.code, code, ran)
        return ran

    def test_describe_and_check(self) -> None:
        """If this failed, an operator would see wrong sizes, or would be told that a tier with a hole or an outage works."""
        objects = self.store.list("tiers")
        for row in self.describe(self.old):
            stored = sum(each.size for each in objects if each.name.split("/")[3] == str(row["partition"]))
            self.assertApproximates(row["stored_bytes"], stored, stored / 10)
        self.assertRegex(nebula("topic", "describe", "clicks", "-b", self.old.bootstrap).out, "LOCAL START +UPLOADED")
        self.assertIn(f"{self.url} works on 3 nodes", self.check(0).err)
        self.assertEqual(self.store.list(""), objects)

        self.addCleanup(self.server.start)
        self.server.kill()
        self.assertTrue(all(row["problems"] for row in json.loads(self.check(10, "-o", "json").out)))
        self.server.start()
        self.store.delete([objects[0].name])
        self.assertIn("clicks-0", self.check(10).err)

    def test_without_a_tier(self) -> None:
        """If this failed, the check would pass on a cluster that has no tier, or plain topics would get columns for tiers."""
        with Broker() as plain:
            plain.client().create_topic("clicks", 1, 1)
            self.assertNotIn("uploaded", self.describe(plain)[0])
            ran = nebula("tier", "check", "-b", plain.bootstrap)
        self.assertEqual(ran.code, 1)
        self.assertIn("no node has a tier", ran.err)


class PermissionTests(BucketCase):
    def test_acls(self) -> None:
        """If this failed, any user could make the nodes list the whole bucket, or read the sizes of other users' topics."""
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
