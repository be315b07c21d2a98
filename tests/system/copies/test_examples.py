"""Single examples of the state machines with their exact results, and the cases that the machines do not draw."""

import contextlib
import json
import os
import signal
from functools import partial
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from nebula.backup import making
from nebula.backup.cluster_access import ClusterAccess, StoredOffset
from nebula.backup.places import BackupDirectory
from nebula.backup.restore_points import choose_catalog
from nebula.broker.mirrors.service import Mirrors
from nebula.broker.tiers.partition import TieredPartition
from nebula.cli.commands import backup
from nebula.client.core.administration.acls import Acl
from nebula.cluster.configs import ORDINARY
from nebula.errors.client import TimedOut
from nebula.model import TopicPartition
from nebula.schemas.store import MIN_SKIPPED
from nebula.testing import Broker
from nebula.testing.processes import eventually
from tests.backup.test_state import PASSWORD
from tests.broker.mirrors.pair import Pair
from tests.cli.running import nebula
from tests.system.copies.contents import GROUP, QUEUE, SCHEMAS, differences, schemas_of
from tests.system.copies.machines import Backups, Targets, TieredBackups
from tests.system.copies.mirror_machines import Failovers, Switches
from tests.system.copies.world import ARCHIVE, LOG, TABLE, TIERED, Killed, World, at_call, kill

TIER = "full"
ALSO_TESTS = ("backup", "broker/mirrors", "broker/tiers")

OVERTAKE = [("update", TABLE), ("compact",)]


class MachineCase(SynchronousTestCase):
    def begin(self, kind, *arguments):
        self.machine = machine = kind()
        self.addCleanup(machine.teardown)
        machine.begin(*arguments)
        self.world = machine.world
        return machine

    def new_site(self, **settings):
        return self.world.start(self.world.new_site(**settings))


class BackupTests(MachineCase):
    def setUp(self) -> None:
        self.place = self.begin(Backups).place
        self.live = self.world.live

    def test_compaction_overtakes_both_passes(self) -> None:
        """If this failed, keys that are updated and compacted during a backup would have no value in it."""
        read = making.BackupWriter._read_topics

        def read_late(writer, on_progress):
            self.machine.apply(OVERTAKE)
            read(writer, on_progress)

        with mock.patch.object(making.BackupWriter, "_read_topics", read_late):
            self.assertEqual(self.live.run("backup", "create", self.place).code, 0)
        site = self.new_site()
        self.assertEqual(site.run("backup", "restore", self.place).code, 0)
        self.assertEqual(list(differences(self.live.contents(), site.contents())), [])

    def test_a_rollback_after_an_interrupted_backup(self) -> None:
        """If this failed, chunks that no catalog describes would join an abandoned history to the real one."""
        self.world.write(LOG)
        with contextlib.suppress(Killed), at_call(making.BackupWriter, "_is_recreated", 1, kill):
            self.live.run("backup", "create", self.place)
        self.world.copy_directory(self.world.folder / "saved", self.live.folder)
        self.world.write(LOG)
        result = self.live.run("backup", "create", self.place)
        self.assertEqual(
            (result.code, "except log-0 from offset 0 on (the cluster has lost" in result.err), (1, True), result
        )

    def test_a_migration_refuses_stale_keys(self) -> None:
        """If this failed, the second pass of a migration would keep keys whose tombstones have expired."""
        site = self.new_site()
        self.machine.create_backup()
        site.run("backup", "restore", self.place, "--keep-closed")
        self.machine.apply([("delete_keys", TABLE), ("expire_tombstones",)])
        self.machine.create_backup()
        result = site.run("backup", "restore", self.place)
        self.assertEqual((result.code, "table-0 has a record at offset 1 that" in result.err), (1, True), result)

    def test_a_migration_removes_configs(self) -> None:
        """If this failed, a config that the source has removed between the passes would still delete records in the
        copy, or one that the operator has set there would be removed or go unmentioned."""
        site = self.new_site()
        self.machine.create_backup()
        site.run("backup", "restore", self.place, "--keep-closed", "-c", "segment.ms=5000")
        self.machine.apply([("configure", LOG)])
        self.machine.create_backup()
        result = site.run("backup", "restore", self.place)
        self.assertEqual(site.contents()[LOG].configs, {"retention.ms": "-1", "segment.ms": "5000"})
        self.assertEqual((result.code, "log keeps segment.ms=5000, which this backup" in result.err), (0, True), result)

    def test_a_migration_names_deleted_topics(self) -> None:
        """If this failed, a topic that the source has deleted between the passes would stay closed unnoticed."""
        site = self.new_site()
        self.machine.create_backup()
        site.run("backup", "restore", self.place, "--keep-closed")
        self.live.client.delete_topic(TABLE)
        self.machine.create_backup()
        result = site.run("backup", "restore", self.place)
        self.assertEqual((result.code, "stay closed to producers: table." in result.err), (0, True), result)

    def test_positions_with_a_topic(self) -> None:
        """If this failed, a deleted topic would return without its groups, or a copy of it would not mention them."""
        self.machine.apply([("finish_jobs", LOG)])
        self.machine.create_backup()
        before = self.live.contents()
        self.live.client.delete_topic(LOG)
        self.assertEqual(self.live.run("backup", "restore", self.place, "-t", LOG).code, 0)
        self.assertEqual(self.live.contents(), before)
        result = self.live.run("backup", "restore", self.place, "-t", f"{LOG}=copy")
        self.assertIn("no positions of billing, mailers", result.err)
        self.assertEqual(self.live.contents()["copy"].positions, {})

    def test_one_backup_is_restored_twice(self) -> None:
        """If this failed, a restored registry would give out an ID that the source, or an earlier restore, has given
        out."""
        self.world.register()
        self.machine.create_backup()
        for _ in range(2):
            self.machine.apply([("register",)])
            self.world.live = site = self.new_site()
            with contextlib.suppress(Killed), at_call(ClusterAccess, "set_configs", 0, kill):
                site.run("backup", "restore", self.place)
            self.assertEqual(site.run("backup", "restore", self.place).code, 0)
        self.machine.apply([("register",)])
        self.assertEqual([schema_id > MIN_SKIPPED for schema_id in self.world.schema_ids], [False, False, True, True])

    def test_a_queue_that_has_not_started(self) -> None:
        """If this failed, a restore or a rescue would turn it into a consumer group, which refuses its workers."""
        self.machine.back_up([("position_queue", LOG)], 10, None, None)
        restored, rescued = self.new_site(), self.new_site()
        self.assertEqual(restored.run("backup", "restore", self.place).code, 0)
        self.world.stop(self.live)
        (folder,) = {path.parent for path in self.live.folder.rglob("identity.json")}
        self.assertEqual(rescued.run("log", "rescue", str(folder), "--yes").code, 0)
        for site in (restored, rescued):
            site.client.publish(LOG, "k", "job")
            with site.client.consume(LOG, group=QUEUE, protocol="share", timeout=60) as jobs:
                self.assertEqual(next(iter(jobs)).text(), "job")

    def test_a_rescue_and_cluster_defaults(self) -> None:
        """If this failed, a default of either cluster would delete rescued records, or those of another topic."""
        site = self.new_site()
        site.client.create_topic("other", 1, 1)
        ClusterAccess(self.live.client).set_configs(None, {"log.retention.ms": "86400000"})
        ClusterAccess(site.client).set_configs(None, {"log.retention.bytes": "1"})
        self.world.stop(self.live)
        (folder,) = {path.parent for path in self.live.folder.rglob("identity.json")}
        result = site.run("log", "rescue", str(folder), "--yes")
        self.assertEqual(
            (result.code, "delete records of other" in result.err, site.client.topics()), (1, True, ["other"])
        )
        site.client.alter_topic_configs("other", {"retention.ms": "-1"})
        self.assertEqual(site.run("log", "rescue", str(folder), "--yes").code, 0)
        self.assertEqual(site.client.topic_configs(LOG)["retention.bytes"].value, "-1")

    def test_strict_and_a_truncated_file(self) -> None:
        """If this failed, `--strict` would pass a file that may have lost restore points."""
        path = self.world.folder / "kept.tar"
        self.assertEqual(self.live.run("backup", "create", str(path), "--strict").code, 0)
        path.write_bytes(path.read_bytes().rstrip(b"\0")[:-10])
        result = self.live.run("backup", "create", str(path), "--strict")
        self.assertEqual((result.code, f"no warning: {path} is truncated" in result.err), (1, True), result)
        self.assertEqual(self.live.run("backup", "create", str(path), "--strict").code, 0)

    def test_a_dry_run_with_a_mistake(self) -> None:
        """If this failed, a dry run would pass a command that then fails."""
        self.machine.create_backup()
        for options, word in ((["-t", "log=a b"], "'a b'"), (["-t", "log=new", "-c", "nope=1"], "nope")):
            result = self.live.run("backup", "restore", self.place, "--dry-run", *options)
            self.assertEqual((result.code, word in result.err, result.out), (1, True, ""), result)

    def test_a_dry_run(self) -> None:
        """If this failed, a dry run would change the cluster."""
        self.live.client.create_topic("old", 1, 1)
        self.live.client.publish("old", "k", "v", timestamp_ms=1_700_000_000_000)
        self.machine.create_backup()
        site = self.new_site()
        result = site.run("backup", "restore", self.place, "--dry-run")
        self.assertRegex(
            result.out, f"would restore 9 offsets of the cluster {self.live.client.cluster_id()} as of .*old"
        )
        self.assertEqual((result.code, site.client.topics()), (0, []))

    def test_keep_counts_each_selection(self) -> None:
        """If this failed, backups of one topic would evict the only full one, or `create` would remove folders of
        others."""
        os.makedirs(other := os.path.join(self.place, "lost+found"))
        for options in ((), ("-t", LOG), ("-t", LOG), ("-t", LOG)):
            self.live.run("backup", "create", self.place, "--keep", "2", *options)
        listed = json.loads(nebula("backup", "list", self.place, "-o", "json").out)
        self.assertEqual(([backup["topics"] for backup in listed], os.path.isdir(other)), ([2, 1, 1], True))
        self.assertEqual(nebula("backup", "check", self.place, "--strict").code, 0)

    def test_strict(self) -> None:
        """If this failed, a scheduled job could not tell a whole backup from an incomplete or truncated one."""
        tar = self.place + ".tar"
        self.assertEqual(self.live.run("backup", "create", tar, "--strict").code, 0)
        with mock.patch.object(ClusterAccess, "hides_topics", return_value=True):
            self.assertEqual(
                [self.live.run("backup", "create", tar, *flags).code for flags in ((), ["--strict"])], [1, 1]
            )
        os.truncate(tar, len(Path(tar).read_bytes().rstrip(b"\0")) - 10)
        with mock.patch.object(ClusterAccess, "available_offsets", return_value={}):
            self.assertEqual(self.live.run("backup", "create", self.place).code, 1)
        for place in (tar, self.place):
            self.assertEqual([nebula("backup", "check", place, *flags).code for flags in ((), ["--strict"])], [1, 1])

    def test_the_addresses_of_two_clusters(self) -> None:
        """If this failed, a restore would fail over to another cluster in the middle of a step, and change that one."""
        self.machine.create_backup()
        sites = [self.new_site(), self.new_site()]

        def lose_the_target() -> None:
            self.world.stop(target := next(site for site in sites if site.client.topics()))
            sites.remove(target)
            sites[0].client.create_topic(LOG, 1, 1)

        with (
            at_call(ClusterAccess, "commit", 0, lose_the_target),
            mock.patch.object(backup, "connect", partial(backup.connect, timeout=3)),
        ):
            result = nebula("backup", "restore", self.place, "-b", ",".join(site.bootstrap for site in sites))
        self.assertEqual((bool(result.code), sites[0].client.groups()), (True, []), result)

    def test_the_age_of_the_last_backup(self) -> None:
        """If this failed, nobody would notice that backups have stopped, or a partial one would hide that."""

        def finding() -> str:
            rows = json.loads(self.live.run("doctor", "-o", "json").out)
            return next(row["status"] for row in rows if row["check"] == "backup")

        self.live.run("backup", "create", self.place, "-t", LOG)
        with mock.patch.object(ClusterAccess, "available_offsets", return_value={}):
            self.assertEqual(self.live.run("backup", "create", self.place).code, 1)
        self.assertEqual(finding(), "unknown")
        self.assertEqual(self.live.run("backup", "create", self.place).err.count("\n"), 1)
        self.assertEqual(finding(), "ok")
        self.live.broker.advance(days=3)
        self.assertIn("backup: the last complete backup is 3 days old", self.live.run("doctor").out)
        ((_name, _labels, age_s),) = self.live.broker.cluster.node.last_backup.samples()
        self.assertEqual(age_s // 86400, 3)

    def test_an_ordinary_topic_with_the_name_of_a_schedule_topic(self) -> None:
        """If this failed, such a topic of release 0.3.0 could not be restored, or would become an internal one."""
        names = {"__schedules.log": (1, {"cleanup.policy": "compact"}), "__schedules.wide": (2, {})}
        for name, (count, configs) in names.items():
            self.live.client.create_topic(name, count, 1, configs | {ORDINARY: "true"})
            self.live.client.publish(name, "k", "v")
        self.machine.create_backup()
        location = BackupDirectory(self.place)
        catalog = choose_catalog(location, None)
        for is_from_0_3 in (False, True):
            for name in names if is_from_0_3 else ():
                del catalog.topics[name].configs[ORDINARY]
                catalog.topics[name].sealed_from.clear()
            location.write(f"catalogs/{catalog.made}.json", catalog.encode())
            result = (site := self.new_site()).run("backup", "restore", self.place)
            self.assertEqual((result.code, site.client.topics()), (0, self.live.client.topics()), result)
            self.assertEqual(site.contents(), self.live.contents())

    def test_control_characters(self) -> None:
        """If this failed, the name of a group could steer the terminal of a user who restores a backup."""
        self.live.client.reset_group("a\x1b[2J\nb", LOG, "latest")
        self.live.run("backup", "create", self.place)
        self.assertIn(r"of a\x1b[2J\nb", self.live.run("backup", "restore", self.place, "-t", f"{LOG}=copy").err)
        with mock.patch.object(ClusterAccess, "stored_offsets", side_effect=TimedOut("no response")):
            self.assertIn(r"group a\x1b[2J\nb", self.live.run("backup", "create", self.place).err)

    def test_unlisted_groups(self) -> None:
        """If this failed, a continued restore would take a failed listing for an empty one."""
        self.machine.create_backup()
        (site := self.new_site()).run("backup", "restore", self.place, "--keep-closed")
        with mock.patch.object(ClusterAccess, "all_groups", side_effect=TimedOut("no response")):
            self.assertEqual(site.run("backup", "restore", self.place).code, 3)  # the groups may have members
        with mock.patch.object(ClusterAccess, "all_groups", side_effect=[[], [], TimedOut("no response")]):
            result = site.run("backup", "restore", self.place)
        self.assertEqual((result.code, result.err.count("not verified")), (0, 1), result)
        self.assertIn("not verified: whether this cluster has groups", result.err)

    def test_acls_refuse_the_groups(self) -> None:
        """If this failed, the topics would open without their offsets, and the restore could not be rerun."""
        self.machine.create_backup()
        password = self.world.folder / "password"
        password.touch(0o600)
        password.write_text(PASSWORD)
        broker = self.enterContext(Broker(auth="on", admin_password_file=str(password)))
        admin = broker.client(user="admin", password=PASSWORD)
        admin.set_password("bob", PASSWORD)
        admin.add_acls([Acl("User:bob", "all", "topic", "*"), Acl("User:bob", "all", "cluster")])
        with mock.patch.dict(os.environ, NEBULA_USER="bob", NEBULA_PASSWORD_FILE=str(password)):
            self.assertIn("the topics stay closed", nebula("backup", "restore", self.place, "-b", broker.bootstrap).err)
            admin.add_acls([Acl("User:bob", "all", "group", "*")])
            result = nebula("backup", "restore", self.place, "-b", broker.bootstrap)
        self.assertEqual(result.code, 0)
        self.assertRegex(result.err, "keeps what the backup does not have.*the ACL User:bob all topic.*user bob")
        self.assertEqual(admin.group_offsets(GROUP), self.live.client.group_offsets(GROUP))


class TargetTests(MachineCase):
    def setUp(self) -> None:
        self.begin(Targets)

    def test_the_defaults_of_the_target(self) -> None:
        """If this failed, a default of the new cluster would delete restored records."""
        defaults = {"log.retention.ms": "86400000", "log.cleanup.policy": "compact", "message.max.bytes": "2000000"}
        for is_whole in (True, False):
            self.machine.restore_with_defaults({}, defaults, is_whole, False)
            self.assertIn("get cleanup.policy=delete, retention.ms=-1\n", self.machine.first_run.err)

    def test_the_defaults_of_the_backup(self) -> None:
        """If this failed, a restore would delete records of a topic that is not in the backup."""
        self.machine.restore_with_defaults({"log.retention.ms": "86400000"}, {}, True, True)
        result = self.machine.first_run
        self.assertEqual((result.code, "alter TOPIC -c retention.ms=-1 -b " in result.err), (1, True), result)
        self.machine.restore_with_defaults({"log.retention.ms": "-1"}, {}, True, True)
        self.assertEqual(self.machine.first_run.code, 0)

    def test_a_shorter_grace_period(self) -> None:
        """If this failed, a restore or a rescue would remove the only copy of a topic that the target has deleted."""
        self.machine.restore_with_grace_period("0", "604800000", has_tier=True, is_rescue=False)
        self.assertRegex(self.machine.first_run.err, "grace period of 7 days.*`nebula tier grace 0ms( -b .*)?`")
        self.machine.restore_with_grace_period("1000", None, has_tier=True, is_rescue=True)

    def test_a_harmless_grace_period(self) -> None:
        """If this failed, a longer period would be lost, or each backup of an upgraded cluster would cause a note."""
        for period, has_tier in (("604800000", True), ("0", False)):
            self.machine.restore_with_grace_period(period, None, has_tier, is_rescue=False)
            self.assertNotIn("grace", self.machine.first_run.err)

    def test_a_cleanup_policy_for_all_topics(self) -> None:
        """If this failed, retention would delete the schemas, or the restore would stop at a schedule topic."""
        self.machine.restore_with_policy("delete")

    def test_a_group_of_an_interrupted_restore(self) -> None:
        """If this failed, a group that the source has deleted would keep its position without a note."""
        self.machine.resume_without_a_group()


class TierTests(MachineCase):
    def test_compacted_topics_are_not_tiered(self) -> None:
        """If this failed, a restore that enables tiered storage would open compacted topics with the policy `delete`,
        so that retention deletes their keys and the schemas, and would stop at the first schedule topic."""
        machine = self.begin(Backups)
        machine.apply([("schedule",), ("register",)])
        machine.create_backup()
        site = self.new_site(tier="s3://events/new")
        result = site.run("backup", "restore", machine.place, "-c", f"{TIERED}=true")
        expected = {topic: topic_contents.configs for topic, topic_contents in self.world.live.contents().items()}
        expected[LOG][TIERED] = "true"
        self.assertEqual({topic: topic_contents.configs for topic, topic_contents in site.contents().items()}, expected)
        self.assertEqual((result.code, "is not applied to compacted topics" in result.err), (0, True), result)

    def test_a_migration_refuses_to_compact_a_tiered_topic(self) -> None:
        """If this failed, a topic that the source has compacted since the first pass would open with the policy
        `delete`."""
        self.begin(TieredBackups, False)
        live, site = self.world.live, self.new_site(tier="s3://events/new")
        location = str(self.world.folder / "kept")
        live.run("backup", "create", location)
        site.run("backup", "restore", location, "--keep-closed")
        self.machine.apply([("switch_tier_off", ARCHIVE, None), ("enable_compaction", ARCHIVE)])
        live.run("backup", "create", location)
        result = site.run("backup", "restore", location)
        self.assertEqual((result.code, "archive is tiered here, and compacted in" in result.err), (1, True), result)
        self.assertEqual(site.contents()[ARCHIVE].configs["nebula.restoring"], "true")

    def test_a_migration_keeps_its_tier(self) -> None:
        """If this failed, a source that has switched tiered storage off between the passes would make the second one
        delete the records that the copy has only in its bucket."""
        self.begin(TieredBackups, False)
        live, site = self.world.live, self.new_site(tier="s3://events/new")
        location = str(self.world.folder / "kept")
        live.run("backup", "create", location)
        site.run("backup", "restore", location, "--keep-closed")
        site.delete_local_segments()
        self.world.switch_tier_off(ARCHIVE)
        live.run("backup", "create", location)
        result = site.run("backup", "restore", location)
        site.broker.advance(minutes=6)
        self.assertEqual(site.contents()[ARCHIVE].records, live.contents()[ARCHIVE].records, result)
        self.assertEqual((result.code, "this backup switches tiered storage off" in result.err), (1, True), result)
        result = site.run("backup", "restore", location, "-c", "remote.storage.enable=true")
        self.assertEqual((result.code, site.contents()[ARCHIVE].records), (0, live.contents()[ARCHIVE].records), result)

    def test_a_queue_that_has_not_started(self) -> None:
        """If this failed, a restore from the tier would turn it into a consumer group, which refuses its workers."""
        machine = self.begin(TieredBackups, False)
        machine.lose_the_cluster([("position_queue", ARCHIVE)], False)
        machine.require_queue("restore from the tier", self.world.live, ARCHIVE)

    def lose_with_a_schema(self, has_backup: bool, is_uploaded: bool):
        """Register a schema that no backup has, use it, and lose the cluster. Return the schemas before, and the
        bucket's URL."""
        machine = self.begin(TieredBackups, False)
        if has_backup:
            machine.change([("register",)])
            machine.create_backup()
        machine.change([("register",), ("write", ARCHIVE)])
        live, objects = self.world.live, self.world.stores[machine.url].objects
        path, before = f"metadata/{live.client.cluster_id()}/schemas", schemas_of(live.contents())
        live.wait(
            "the schemas", lambda: f'"end": {live.client.offsets(SCHEMAS)[0][1]}'.encode() in objects.get(path, b"")
        )
        self.world.stop(live)
        if not is_uploaded:
            del objects[path]
        self.world.live = self.new_site(tier="s3://events/second")
        return before, machine.url

    def check_uploaded_schemas(self, has_backup: bool) -> None:
        before, url = self.lose_with_a_schema(has_backup, is_uploaded=True)
        result = self.world.live.run("backup", "restore", url, *["--tier-only"] * (not has_backup))
        self.assertEqual(
            (result.code, "schema" in result.err, schemas_of(self.world.live.contents())), (0, False, before)
        )
        self.machine.apply([("register",)])

    def test_schemas_after_the_backup(self) -> None:
        """If this failed, records that were uploaded after the backup could not be decoded."""
        self.check_uploaded_schemas(has_backup=True)

    def test_schemas_without_a_backup(self) -> None:
        """If this failed, an archive could not be decoded without a backup."""
        self.check_uploaded_schemas(has_backup=False)

    def test_a_bucket_without_schemas(self) -> None:
        """If this failed, records in a bucket of release 0.4.0 would be decoded with the next schema that is
        registered."""
        _before, url = self.lose_with_a_schema(has_backup=False, is_uploaded=False)
        result = self.world.live.run("backup", "restore", url)
        self.assertEqual((result.code, "seem to name the IDs 1." in result.err), (1, True), result)
        self.machine.apply([("register",)])

    def test_a_cluster_with_its_own_registry(self) -> None:
        """If this failed, the uploaded schemas would keep an archive from being restored into a cluster that is in
        use."""
        _before, url = self.lose_with_a_schema(has_backup=False, is_uploaded=True)
        self.world.register()
        result = self.world.live.run("backup", "restore", url)
        self.assertEqual((result.code, "the topics stay closed" in result.err), (1, True), result)
        result = self.world.live.run("backup", "restore", url, "--ignore-schema-ids")
        self.assertEqual((result.code, "this cluster has a registry" in result.err), (1, True), result)

    def test_the_backup_of_a_predecessor(self) -> None:
        """If this failed, a restore would take a dead cluster's backup for the newest data, or invent a partition
        count."""
        self.begin(TieredBackups, True).lose_clusters([([("grow", ARCHIVE)], False), ([], True)])

    def test_a_restore_point_has_lost_its_topic(self) -> None:
        """If this failed, `check` and `list` would vouch for a restore point whose records are deleted."""
        machine = self.begin(TieredBackups, True)
        machine.check(is_deleted=True)
        listed = json.loads(nebula("backup", "list", machine.url, "-o", "json").out)
        self.assertEqual([backup["complete"] for backup in listed], [False, True])

    def test_a_deleted_topic_returns(self) -> None:
        """If this failed, a topic that is deleted by mistake would not return with its positions, a restore of
        everything would bring it back unasked, or `tier purge` would not remove it."""
        machine = self.begin(TieredBackups, False)
        machine.change([("commit", ARCHIVE), ("finish_jobs", ARCHIVE), ("write", ARCHIVE)])
        live, objects = self.world.live, self.world.stores[machine.url].objects
        before, topic_id = live.contents(), live.client.describe_topic(ARCHIVE).id.hex()
        live.client.delete_topic(ARCHIVE)
        live.wait("its time", lambda: any("/deleted/" in name for name in [*objects]))
        result = (site := self.new_site()).run("backup", "restore", machine.url)
        self.assertEqual((result.code, f"-t {topic_id}=NEW" in result.err, site.client.topics()), (0, True, []), result)
        self.assertEqual(live.run("backup", "restore", machine.url, "-t", ARCHIVE, "--tier-only").code, 0)
        self.assertEqual(live.contents(), before)
        machine.change([("trim", ARCHIVE)])
        listed = json.loads(live.run("tier", "purge", ARCHIVE, "-o", "json").out)
        self.assertIn((topic_id, None), [(row["topic_id"], row["partition"]) for row in listed])
        self.assertTrue(any(name.startswith("tiers") and topic_id in name for name in [*objects]))
        self.assertEqual(live.run("tier", "purge", ARCHIVE, "--yes").code, 0)
        self.assertFalse(any(name.startswith("tiers") and topic_id in name for name in [*objects]))
        self.assertEqual(live.run("tier", "purge", "-o", "json").out.strip(), "[]")

    def test_records_that_are_not_uploaded_are_counted(self) -> None:
        """If this failed, an operator would delete a topic in the belief that the bucket can bring all of it back."""
        self.begin(TieredBackups, False)
        live = self.world.live
        live.client.create_topic("fresh", 1, configs={"remote.storage.enable": "true"})
        live.client.publish_many("fresh", [(None, "a"), (None, "b")])
        live.wait("the listing", lambda: "lacks at most 2 records" in live.run("topic", "delete", "fresh").err)

    def test_the_advice_after_switching_the_tier_off(self) -> None:
        """If this failed, the warning would name a way back that does not bring the records back."""
        machine = self.begin(TieredBackups, False)
        live, before = self.world.live, self.world.live.contents()[ARCHIVE].records
        live.delete_local_segments()
        off = "-c", "remote.storage.enable=false", "-c", "remote.log.delete.on.disable=true"
        warning = live.run("topic", "alter", ARCHIVE, *off, "--yes").err
        self.assertEqual(("--with-deleted" in warning, "topic alter" in warning), (True, False), warning)
        live.wait("the deletion", lambda: ARCHIVE in live.run("tier", "purge").out)
        options = "-t", f"{ARCHIVE}={LOG}2", "--with-deleted"
        result = live.run("backup", "restore", machine.url, *options)
        self.assertEqual(live.contents()[f"{LOG}2"].records, before, result)

    def test_trimmed_records_return(self) -> None:
        """If this failed, a backup that runs after a mistaken trim would hide the records that are still kept."""
        self.begin(TieredBackups, True).undo([("write", ARCHIVE)], [], "trim", False, 0)

    def test_records_that_were_never_uploaded(self) -> None:
        """If this failed, a deleted topic would return without its last records, and nothing would name them."""
        machine = self.begin(TieredBackups, False)
        machine.undo([], [("write", ARCHIVE), ("grow", ARCHIVE)], "delete", True, None)
        self.assertEqual(machine.undone.code, 1)
        self.assertRegex(machine.undone.err, "offsets 8 to 11 of archive-0 .*; offsets 0 to 0 of archive-1 ")
        self.assertNotIn("not verified", machine.undone.err)

    def test_a_restore_point_is_whole_without_later_records(self) -> None:
        """If this failed, a script that restores a deleted topic from its backup would fail because of later writes."""
        machine = self.begin(TieredBackups, True)
        machine.undo([], [("write", ARCHIVE)], "delete", True, None)
        self.assertEqual(machine.undone.code, 0)
        self.assertIn("not restored: offsets 8 to 11 of archive-0 ", machine.undone.err)

    def test_records_that_were_trimmed_before_their_upload(self) -> None:
        """If this failed, --with-deleted would return a part of the trimmed records, and not name the others."""
        self.begin(TieredBackups, False).undo([], [("write", ARCHIVE), ("grow", ARCHIVE)], "trim", True, None)

    def test_the_grace_period_is_advised(self) -> None:
        """If this failed, a shorter period would delete objects without --yes, or nobody would learn that it is 0."""
        machine = self.begin(TieredBackups, False)
        live = self.world.live
        self.assertEqual([live.run("tier", "grace", grace).code for grace in ("soon", "0")], [2, 1])
        self.assertEqual(live.run("tier", "grace").out, "24 hours\n")
        self.assertNotIn("tier grace", live.run("doctor").out)
        self.assertEqual(live.run("backup", "create", machine.url).err.count("\n"), 1)
        live.run("tier", "grace", "0", "--yes")
        self.assertIn("`nebula tier grace 1d", live.run("doctor").out)

    def test_local_files_do_not_wait_for_a_retention_check(self) -> None:
        """If this failed, a restore would fill a disk that is large enough for the topic's local retention."""
        self.begin(TieredBackups, False)
        site = self.new_site(tier="s3://events/second", retention_check=3600)
        configs = {"remote.storage.enable": "true", "local.retention.bytes": "0", "segment.bytes": "1000000"}
        site.client.create_topic("large", 1, 1, configs)
        for _ in range(40):
            site.client.publish("large", None, os.urandom(500_000))
        site.wait("the deletion", lambda: site.client.report("tier/topics/large")["partitions"][0]["local_start"])

    def test_a_truncated_object(self) -> None:
        """If this failed, a copy of the bucket that has truncated an object would be adopted."""
        machine = self.begin(TieredBackups, False)
        machine.change([("write", ARCHIVE)])
        live, objects = self.world.live, self.world.stores[machine.url].objects
        self.assertEqual(live.run("tier", "check").code, 0)
        name = max(object_name for object_name in [*objects] if object_name.startswith("tiers"))
        complete, objects[name] = objects[name], objects[name][:-9]
        result = live.run("tier", "check")
        self.assertEqual((result.code, f"{name} is corrupt" in result.err), (10, True), result)
        objects[name] = complete
        self.assertEqual(live.run("tier", "check").code, 0)


class SwitchTests(MachineCase):
    def switch_back(self, method: str, drawn) -> tuple[list[str], str]:
        """Switch, make changes, and create the mirror for the way back. Return the topics that it refuses, and its
        status."""
        machine = self.begin(Switches)
        machine.switch([("update", TABLE), ("schedule",)], [], method)
        machine.apply(drawn)
        name = self.world.live.folder.name
        machine.standby.mirror("create", name)
        self.status = lambda: machine.standby.mirror("status", name)
        return machine.wait_for_mirror(), self.status()

    def test_expired_tombstones(self) -> None:
        """If this failed, a switch back would bring deleted keys back without an obstacle."""
        self.switch_back("planned", [("update", TABLE), ("delete_keys", TABLE), ("expire_tombstones",)])
        eventually("an obstacle", lambda: "[losses]" in self.status() or "table is not mirrored" in self.status())

    def test_tombstones_in_the_place_of_an_aborted_record(self) -> None:
        """If this failed, a switch back would skip those tombstones."""
        refused, status = self.switch_back("now in a transaction", [("delete_keys", TABLE)])
        self.assertEqual((refused, "only the source has the record at offset" in status), ([TABLE], True))

    def test_those_tombstones_have_expired(self) -> None:
        """If this failed, keys would come back whose tombstones had the offsets of an aborted record and its marker."""
        drawn = [("delete_keys", TABLE), ("expire_tombstones",)]
        self.assertEqual(self.switch_back("now in a transaction", drawn)[0], [TABLE])

    def test_a_compacted_tail(self) -> None:
        """If this failed, a topic would be refused because the source has compacted its last records."""
        self.assertEqual(self.switch_back("killed", OVERTAKE)[0], [])

    def test_older_records(self) -> None:
        """If this failed, `mirror create` would delete the records that the source has trimmed, or its advice would not
        work."""
        refused, status = self.switch_back("now", [("trim", LOG)])
        self.assertEqual((refused, "`nebula topic trim log 0 2" in status), ([LOG], True))
        self.assertEqual(self.machine.standby.run("topic", "trim", LOG, "0", "2", "--yes").code, 0)
        eventually("the topic is adopted", lambda: "is not mirrored" not in self.status())

    def test_a_request_for_promotion_ends_with_its_mirror(self) -> None:
        """If this failed, a mirror that is created soon after a promotion would be promoted without a command."""
        standby, name = self.begin(Switches).standby, self.world.live.folder.name
        standby.mirror("create", name)
        self.enterContext(mock.patch.object(Mirrors, "tick"))  # the next tick would end the promoted mirror's rounds
        standby.mirror("promote", name)
        standby.mirror("create", name, "--readopt")
        self.assertEqual(self.machine.wait_for_mirror(), [])
        self.assertEqual(self.machine.verify(name).code, 0)
        self.assertEqual(standby.status(name)["state"], "active")

    def test_schema_ids_after_a_failover(self) -> None:
        """If this failed, the standby would give out the IDs of schemas that it has not copied."""
        machine = self.begin(Switches)
        machine.switch([("register",)], [], "now")
        machine.apply([("register",)])
        self.assertGreater(max(self.world.schema_ids), MIN_SKIPPED)

    def test_a_queue_and_its_configs(self) -> None:
        """If this failed, a queue would repeat its jobs after a switch, or lose its configs."""
        machine = self.begin(Switches)
        for method in ("planned", "now"):
            machine.switch([("write", LOG), ("finish_jobs", LOG)], [("write", LOG)], method, lock_s=len(method) + 20)

    def test_a_queue_that_starts_after_it_was_copied(self) -> None:
        """If this failed, the standby would keep it as a consumer group, which refuses its workers."""
        machine = self.begin(Switches)
        ClusterAccess(self.world.live.client).commit(GROUP, {TopicPartition(LOG, 0): StoredOffset(1, "")})
        machine.switch([("position_queue", LOG)], [], "planned")
        result = self.world.live.run("group", "reset", GROUP, "-t", LOG, "--to", "latest", "--queue", "--yes")
        self.assertEqual(result.code, 1)  # a consumer group stays one
        machine.switch([("write", LOG), ("finish_jobs", LOG)], [], "planned")

    def test_other_defaults_of_queues(self) -> None:
        """If this failed, a queue would give up its jobs sooner after a switch silently."""
        machine, name = self.begin(Switches), self.world.live.folder.name
        machine.standby.mirror("create", name)
        machine.wait_for_mirror()
        for site, is_named in ((self.world.live, True), (machine.standby, False)):
            site.client.alter_group_configs(None, {"share.delivery.count.limit": 10})
            self.assertEqual("group.share.delivery.count.limit" in machine.verify(name).out, is_named)

    def test_the_nodes_finish_a_promotion(self) -> None:
        """If this failed, a killed command would leave the schedules stopped, or schema IDs would be reused."""
        machine = self.begin(Switches)
        for method in ("killed", "killed now"):
            machine.switch([("schedule",), ("register",)], [], method)

    def test_a_fence(self) -> None:
        """If this failed, the source would accept records after a promotion, or stay closed after the switch back."""
        machine = self.begin(Switches)
        for _ in range(2):
            machine.switch([("schedule",), ("write", LOG), ("register",)], [], "fenced")

    def test_hidden_names(self) -> None:
        """If this failed, a promotion would leave the topics and groups behind that ACLs hide silently."""
        password = Path(self.mktemp())
        password.touch(0o600)
        password.write_text(PASSWORD)
        pair = self.enterContext(Pair(auth="on", admin_password_file=str(password)))
        pair.sources.write_text(f'[old]\nbrokers = "{pair.old.bootstrap}"\nuser = "bob"\npassword = "{PASSWORD}"\n')
        old = pair.start(user="admin", password=PASSWORD).old.client
        old.set_password("bob", PASSWORD)
        old.create_topic("orders", 1)
        old.add_acls([Acl("User:bob", "all", "topic", "orders")])
        self.enterContext(mock.patch.dict(os.environ, NEBULA_USER="admin", NEBULA_PASSWORD_FILE=str(password)))
        pair.new.mirror("create", "old")
        self.assertRegex(
            pair.new.run("mirror", "verify", "old").out, r"every topic.*\[topics\]\n.*every group.*\[offsets\]"
        )
        old.add_acls([Acl("User:bob", "describe", "group", "*"), Acl("User:bob", "describe-configs", "cluster")])
        pair.new.mirror("create", "old", "--topics", "orders")
        self.assertIn("note: the source's user may not describe every topic", pair.new.mirror("promote", "old"))


class FailoverTests(MachineCase):
    def test_schema_ids(self) -> None:
        """If this failed, a standby or its backup would give out the IDs that its lost source has given out."""
        machine = self.begin(Failovers)
        for method in ("restore", "restore topics", "delete"):
            machine.lose_the_source([], method)
        machine.restore_with_own_registry([])
        machine.delete_and_resume([])

    def test_schedules_stay_with_their_topic(self) -> None:
        """If this failed, the source's scheduled records would be delivered to an unrelated topic, or to none."""
        self.begin(Failovers).promote_without_a_topic([])

    def test_schedules_of_a_topic_that_no_longer_matches(self) -> None:
        """If this failed, a promotion would open a topic without its pending schedules."""
        self.begin(Failovers).promote_some_topics([], is_narrowed=True)

    def test_a_selection_without_the_registry(self) -> None:
        """If this failed, a mirror of some topics would not say that it lacks the schemas that their records name."""
        self.begin(Failovers).promote_some_topics([], is_narrowed=False)

    def test_groups_that_no_longer_match(self) -> None:
        """If this failed, groups would continue at outdated positions after a promotion silently."""
        machine = self.begin(Failovers)
        for pattern in ("other", ""):
            machine.promote_some_groups([], pattern)

    def test_a_known_difference(self) -> None:
        """If this failed, `promote --now` would open the copy of a deleted topic, and report no lag."""
        self.begin(Failovers).promote_a_deleted_topic([], is_source_lost=True)

    def test_the_fence_holds(self) -> None:
        """If this failed, a second command or a topic's first schedule would get past the fence of a promotion."""
        self.begin(Failovers).promote_with_fence([], is_reopened=True)

    def test_an_unwritten_dead_letter(self) -> None:
        """If this failed, a rejected job would run again after a promotion silently."""
        machine = self.begin(Failovers)
        for _ in range(2):
            machine.promote_without_a_dead_letter([])

    def test_leftovers(self) -> None:
        """If this failed, topics would stay fenced after a promotion, or schedules paused silently."""
        self.begin(Failovers).promote_with_leftovers([])

    def test_an_abandoned_promotion(self) -> None:
        """If this failed, the nodes would promote a mirror after its operator has opened the source again."""
        machine = self.begin(Failovers)
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGKILL):
            machine.abandon_promotion([], number)


class SelectionTests(MachineCase):
    def test_a_selection_without_the_registry(self) -> None:
        """If this failed, a backup or a restore with `-t` would not say that it lacks the schemas."""
        machine = self.begin(Backups)
        for command in ("create", "restore"):
            machine.copy_one_topic([("register",), ("update", TABLE)], command)


class RolledBackTierTests(MachineCase):
    def test_a_backup_before_the_leader_has_listed_the_bucket(self):
        """If this failed, a backup soon after a rollback would refer to the objects of the abandoned history."""
        self.begin(TieredBackups, False)
        tick, held = TieredPartition.tick, []
        self.patch(TieredPartition, "tick", lambda partition: held or tick(partition))
        with (
            at_call(World, "copy_directory", 1, lambda: held.append(True)),
            at_call(ClusterAccess, "tier_status", 1, held.clear),
            at_call(World, "new_site", 0, held.clear),
        ):
            self.machine.roll_back([("write", ARCHIVE)], False, 4)
